//! The decisions about the liveness of nodes and the leases of exclusive work, for nodes and for the simulation.
//!
//! Three parties take part. The agent of each node sends heartbeats ([`HeartbeatReporter`]). The leader answers them with
//! leases ([`answer_heartbeat`]), and decides about nodes that fall silent ([`NodeMonitor`]). The supervisor of each task
//! stops it when the lease runs out or the agent is gone ([`StopSchedule`]).
//!
//! A supervisor counts a lease from the time at which the heartbeat was sent. The leader counts from its arrival, which is
//! later, and waits longer. So the task is dead before the leader lets a replacement start. Neither needs the other's clock,
//! only one that runs at about the same rate.
//!
//! This crate reads no clock, opens no socket and starts no task. Time is an argument, and the leader's functions reach the
//! log through traits.

#![warn(clippy::unwrap_used)]

mod deadlines;
mod heartbeat;
mod lease;
pub mod limits;
mod monitor;
mod reporter;
mod storage;
mod timing;
mod writers;

pub use deadlines::{StopAction, StopSchedule, StopTerms, TaskEndCause};
pub use heartbeat::{Heartbeat, HeartbeatAnswer, HeartbeatLeader, HeartbeatSender, LeaseOffer, answer_heartbeat};
pub use lease::{HeldLease, LeaseDeadlines, since_boot_ms};
pub use monitor::{LivenessOrders, MachineAnswer, NodeMonitor};
pub use reporter::{AnsweringLeader, HeartbeatReporter, state_without_runner};
pub use storage::{LoadedWork, TakenWorkStorage, WorkStorage};
pub use timing::HeartbeatTiming;
