//! The switch of a revoada node: packets between containers, encrypted between nodes by WireGuard.
//!
//! ```text
//!  node ── SwitchHandle ── control socket ──┐       monitor: starts the switch again
//!               │                           │          │
//!          table on disk ─ read at start ─ switch ─────┘
//!                                         │      │
//!                  TUN devices of the holders   UDP to other switches, or the node's TLS links
//! ```
//!
//! The holder of an allocation's network namespace creates a [`TunDevice`] and lends its descriptor. The switch is a
//! process of its own, which reads packets from those devices and checks them against its table. It has no state that
//! is worth saving: the devices belong to the holders, and the table to the node. So a switch can be killed at any time,
//! and TCP retransmits the packets that it held. ADR 0018 has the reasons.

#![warn(clippy::unwrap_used)]

mod channel;
mod device;
mod forwarder;
mod handle;
mod journal;
mod limits;
mod packet;
mod path;
mod peer_id;
#[cfg(test)]
mod pinned;
#[cfg(test)]
mod pinned_file;
mod process;
mod protocol;
#[expect(
    unsafe_code,
    reason = "the ioctls of devices and the offloads of UDP have no safe form"
)]
mod system;
mod table;
mod wireguard;

pub use device::{DEVICE_NAME, TunDevice};
pub use handle::{SwitchError, SwitchHandle, SwitchSettings, SwitchStatus};
pub use limits::MTU;
pub use peer_id::PeerId;
pub use process::{FOLDER_NAME, end_switch, switch_main};
pub use protocol::{DropCounts, PeerProbe, RelayedDatagrams, SwitchReport};
pub use table::{Endpoint, PeerRecord};
pub use wireguard::{KeyProof, PublicKey, SwitchKey};
