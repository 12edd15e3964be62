//! Bridges: backends for other systems (systemd, container engines, Kubernetes, Nomad, etcd), and readers for their
//! files. They translate, and make no decisions.

#![warn(clippy::unwrap_used)]

mod bridge;
#[cfg(feature = "containers")]
pub mod containers;
#[cfg(feature = "etcd")]
pub mod etcd;
#[cfg(feature = "kube")]
pub mod kube;
pub mod limits;
#[cfg(feature = "nomad")]
pub mod nomad;
#[cfg(feature = "systemd")]
pub mod systemd;

pub use bridge::{Bridge, BridgePeer, BridgeWriteOptions};
pub use revoada_store::LogOptions;
