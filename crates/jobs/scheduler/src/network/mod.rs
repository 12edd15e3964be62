//! The decisions of the network between containers: addresses, networks, names, and who may reach whom.
//!
//! The scheduler leases addresses from one [`ContainerRange`]. The leader derives a [`NetworkView`] of the whole cluster from
//! the records, and a [`NetworkFeed`] sends each node its part as a series of changes. A node answers all questions from its
//! own copy, so names and connections work without a leader.
//!
//! A network is only a name in a namespace. Two allocations reach each other if they have one in common. Rejected: a subnet
//! for each network, which needs several addresses for one container, and a size that the user has to guess.

pub(crate) mod addresses;
mod connectivity;
mod directory;
mod feed;
mod names;
pub(crate) mod pod_services;
mod range;
mod records;
mod summary;
mod view;

pub use connectivity::*;
pub use feed::*;
pub use names::*;
pub use range::*;
pub use records::*;
pub use summary::*;
pub use view::*;
