//! The API server backend against real API servers and etcds, which the tests start, kill, compact and lock.

mod conformance;
mod figures;
mod kills;
mod kinds;
#[path = "../shared/ports.rs"]
mod ports;
mod snapshots;
mod support;
mod troubles;
mod users;
