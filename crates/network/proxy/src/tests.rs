//! The process as its node and its clients see it, on loopback.

mod changes;
mod middlewares;
mod pinned;
mod ports;
mod protocols;
mod requests;
mod rig;
