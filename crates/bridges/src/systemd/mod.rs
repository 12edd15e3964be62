//! systemd as a backend: a resource is a unit file, and its status is the state of the unit.
//!
//! `document` translates between resources and unit files, `units` writes the files, `manager` is the D-Bus client.
//! Above them the follower (`follow`) observes systemd, and the `writer` changes it; both record their knowledge in
//! `unit_records`, which writes it into the mirror that serves all reads.

mod backend;
mod connection;
mod deferred_jobs;
pub mod document;
pub mod edits;
mod follow;
mod foreign_units;
pub mod ini;
pub mod manager;
pub mod names;
mod peer;
pub mod properties;
pub mod refusal;
mod resource_locks;
pub mod signals;
mod state_file;
mod status;
mod unit_records;
pub mod units;
mod writer;

pub use backend::{OpenSystemdError, SystemdConfig, SystemdDbusBackend};
pub use manager::SystemdBus;
pub use peer::SystemdPeer;

/// Name of the backend, which also marks its unit files.
const NAME: &str = "systemd-dbus";
