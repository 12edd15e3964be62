//! Untrusted nodes: machines that joined with a token for many, and run work and nothing else.
//!
//! The leader commits their records ([`leader`]). A member that replicates the log admits their keys for the protocol of
//! work alone ([`crate::untrusted_peers`]). Such a node has no log and receives no gossip, so it asks a member for
//! its own standing and for the other members ([`standing`]), repeatedly ([`node`]).
//!
//! Rejected: a read-only copy of the log for them. The log has every secret of the cluster.

pub(crate) mod leader;
mod node;
mod standing;

pub use node::{UntrustedEnd, UntrustedNode, UntrustedOptions};
pub use standing::UntrustedMembership;
pub(crate) use standing::answer_standing;
