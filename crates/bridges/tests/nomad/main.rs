//! The Nomad backend with a mock agent that follows Nomad's protocol, and with a real one.

mod agent;
mod conformance;
mod figures;
mod kills;
mod misfortunes;
mod operators;
#[path = "../shared/ports.rs"]
mod ports;
mod real;
mod support;
