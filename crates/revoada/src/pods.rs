//! The options and messages for the logs of Pods, and for commands in them.

pub use revoada_client::pods::{EXEC_PROTOCOL, wire};
pub use revoada_store::LogOptions;
