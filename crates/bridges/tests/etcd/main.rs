//! The etcd backend against real etcds, which the tests start, kill, restore and compact.

mod certificates;
mod conformance;
mod figures;
mod history;
mod kills;
#[path = "../shared/ports.rs"]
mod ports;
mod support;
mod users;
