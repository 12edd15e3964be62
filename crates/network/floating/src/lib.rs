//! A floating address: one node holds it, and announces it by ARP or NDP.
//!
//! The leader chooses the owner ([`choose_owner`]), commits it with an epoch, and tells every node its [`FloatingAssignment`]. On the
//! owner, a [`FloatingNode`] starts the *keeper*, a small process that outlives the node's own. The keeper gives the address a
//! lifetime of two seconds and renews it, so a dead process cannot leave the address behind.
//!
//! Two owners for a moment harm no data, because every ingress serves all routes. So the address needs no lease, and it stays
//! where it is while the cluster has no leader. Rejected: the lease that fences work. It takes half a minute to expire, and
//! would take every site down with the majority.

#![warn(clippy::unwrap_used)]

mod frames;
mod holding;
mod ingress_probe;
mod interfaces;
mod keeper;
mod keeper_link;
mod node;
#[expect(
    unsafe_code,
    reason = "rustix can neither bind a packet socket nor attach a filter to it"
)]
mod packet_socket;
mod plan;
mod ports;
mod protocol;
mod settings;
mod survey;
mod takeover;

pub use ingress_probe::IngressEndpoint;
pub use keeper::{KEEPER_COMMAND, keeper_main};
pub use keeper_link::{KeeperCommand, end_keeper};
pub use node::{FLOATING_FOLDER, FloatingAssignment, FloatingNode, FloatingReport, FloatingRole, known_address};
pub use plan::{FloatingCandidate, SILENCE_MIN, choose_owner};
pub use ports::{ClosedPortCount, PortVerdict};
pub use settings::{FloatingSettings, FloatingStatus, InvalidFloatingSettings};
pub use survey::{FloatingObstacle, admit, is_in_subnet_of, survey_new_address};
