//! The APIs of a cluster.
//!
//! An API is a tower service built on a store. It translates one wire format; it stores nothing and opens no sockets,
//! so a test needs none, and the node decides where the API listens.

#![warn(clippy::unwrap_used)]

pub mod etcd;
pub mod native;
#[cfg(test)]
mod pinned_file;
