//! Machines for tests and benchmarks, the wire between them, and the ways to wait and to run a command.
//!
//! xtask builds this crate before anything else, so it has few dependencies and none on the product.

mod command;
mod debian;
mod host;
mod machine;
mod systemd_machine;
mod wait;
mod wire;

pub use command::{MachineOutput, output_of};
pub use debian::Debian;
pub use host::{cache, is_root, is_there};
pub use machine::Machine;
pub use systemd_machine::SystemdMachine;
pub use wait::wait_until;
pub use wire::{Wire, WireLayout};
