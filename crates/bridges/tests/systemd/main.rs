//! The systemd bridge with a real systemd, which each test boots for itself.

mod breaks;
mod changes;
mod conformance;
mod drift;
mod life;
mod speed;
mod support;
mod users;
