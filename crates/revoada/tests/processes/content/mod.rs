//! Files and images that the nodes share.

mod files;
mod images;
mod mirror;
mod registry;
mod rollout;
mod work;
