//! The process that serves one copy of a mirrored volume, and the node's interface to it.
//!
//! ```text
//!   task ── ext4 ── loop device ── FUSE file ── engine ══ TLS ══ engine of another copy
//!           └── the node's mount namespace       │                │
//!                                              image            image
//! ```
//!
//! The engine runs the state machine of [`revoada_mirror`] with real disks and sockets. It is a process of its own, so
//! it keeps serving while its node restarts. The node passes it committed records, and forwards its proposals, through a
//! [`CopyEngine`].
//!
//! Two rules prevent deadlocks in the kernel. The engine never holds the file system that it serves, neither as a mount
//! nor through the loop device: it would wait for itself when it exits. And the node never waits for that file system
//! itself, because the engine may be waiting for the node. Short-lived helper processes mount and unmount it.

mod buffers;
mod client;
mod control;
mod deadline_feed;
mod engine;
mod error;
mod ext4;
mod fencing;
mod folder;
mod header_file;
mod isolation;
mod mounting;
#[cfg(test)]
mod pinned;
#[cfg(test)]
mod pinned_file;
mod program;
mod selinux;
mod store;
mod system;
mod thin_mount;
mod tls;
mod trial;
mod wire;

pub use self::client::{CopyEngine, check_machine};
pub use self::control::{EngineOrders, EnginePeer, EngineStatus, ThinSpace};
pub use self::deadline_feed::DeadlineFeed;
pub use self::error::EngineError;
pub use self::fencing::abort;
pub use self::folder::image_path;
pub use self::header_file::read_header;
pub use self::mounting::stop_blocking;
pub use self::program::engine_main;
