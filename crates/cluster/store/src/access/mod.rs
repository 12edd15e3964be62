//! Access control on a node: who calls, and what that caller may do.
//!
//! A listener turns a credential into an [`AuthenticatedCaller`]. The caller keeps the credential, and every operation
//! checks it again against the [`AccessControl`] of the node, so that a revocation also ends what is open. Core's
//! [`AccessPolicy`](revoada_core::access::AccessPolicy) makes each decision. Rejected: sessions, which outlive the
//! permission behind them.

mod backend;
mod caller;
mod change;
mod control;
mod journal;
pub mod login;
mod page_token;
mod recording;
mod state;
pub mod testing;
pub mod users;

pub use backend::{CallerBackend, CallerBackends};
pub use caller::{AuthenticatedCaller, CallerApi, CallerStanding, Credential};
pub use change::{AccessWrite, PlannedAccessChange};
pub use control::{AccessControl, AccessSurroundings};
pub use journal::AccessFileWrite;
pub use state::AccessState;
