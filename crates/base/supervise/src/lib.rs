//! Third-party components that a node runs for its role: starts them, probes their readiness, restarts and stops them.
//!
//! `revoada_core::payloads` decides which of them should run, and the crate of their system what they are started with;
//! this crate has what is common to all. A control-plane component ends with its node's process, whatever ended that:
//! the node may have been replaced meanwhile, and an API server must not outlive it. A component that Pods need keeps
//! running, and the node's next process adopts it. Rejected: systemd as the supervisor. Not every machine has it, and
//! it knows no roles.

#![warn(clippy::unwrap_used)]

mod binary;
mod detached;
mod fingerprint;
pub mod guard;
mod log;
mod log_reader;
mod port_holder;
mod probe;
#[expect(
    unsafe_code,
    reason = "what runs between fork and exec is not checked by the compiler"
)]
mod process;
mod program;
#[expect(
    unsafe_code,
    reason = "what runs between fork and exec is not checked by the compiler"
)]
pub mod reservation;
mod retry;

pub use binary::{FindBinary, FoundBinary};
pub use detached::stop_detached;
pub use log_reader::{LogPart, LogPosition, log_begin, log_part};
pub use probe::{ComponentProbe, ReadinessProbe, greet};
pub use program::{ComponentLaunch, ComponentLifetime, ProcessObserver, SupervisedComponent};
pub use retry::RetryBackoff;
