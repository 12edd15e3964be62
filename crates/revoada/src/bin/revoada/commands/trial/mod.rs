//! The trial cluster that `up` runs on this machine.

pub mod down;
pub mod drill;
pub mod process;
pub mod ready;
pub mod reshape;
pub mod up;
