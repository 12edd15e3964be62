//! Files and images that the nodes share.

mod files;
mod images;
mod registry;
mod work;
