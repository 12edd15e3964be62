//! Pods as containers that the machine's systemd supervises, by podman or by Docker.
//!
//! A Pod's manifest becomes systemd units: one that holds the network, and one for each container. systemd starts them
//! in order, restarts them when they exit, and stops them within their grace period; this process writes the units,
//! observes their state, and reports it as the Pod's status. So containers do not depend on this process: it can exit,
//! restart or be replaced, and finds them running. Rejected: containers as children of this process, which die with it
//! or are orphaned.
//!
//! [`translate`] is a function from manifests to plans; [`keeper`] carries out the plan of one Pod; [`follower`] listens to
//! systemd for all of them.

pub mod attach;
mod backend;
mod config;
mod crash_backoff;
mod engine;
mod files;
mod follower;
mod keeper;
mod marked_processes;
mod pause;
mod peer;
mod prober;
mod reconcile;
mod shared;
mod status;
mod store;
mod translate;

pub use backend::{OpenSupervisedSystemdError, SupervisedSystemdBackend};
pub use config::SupervisedSystemdConfig;
pub use peer::ContainersPeer;
pub use translate::setting::{EngineProgram, PodFolders};
