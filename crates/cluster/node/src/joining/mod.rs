//! Machines that join a running cluster.
//!
//! A machine asks any member ([`machine`], [`message`]), and proves with its [`token`] that it may. That member checks the
//! proof and that it reaches the machine, and forwards the request to the leader ([`crate::join_handler`]). The leader commits the new node
//! together with the permit that it uses, and returns what the machine needs to start as a member ([`admit`]). Nodes that
//! replicate no log learn from the others who is a member ([`crate::directory`]).

pub(crate) mod admit;
pub(crate) mod authors;
pub mod machine;
pub mod message;
pub(crate) mod shared_permit;
pub mod token;
