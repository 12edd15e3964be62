//! Files and images that the nodes share.

mod files;
mod rollout;
