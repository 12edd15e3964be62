//! Machines for tests and benchmarks, the wire between them, and the ways to wait and to run a command.
//!
//! xtask builds this crate before anything else, so it has few dependencies and none on the product.

mod bare_systemd;
mod command;
mod control_group;
mod debian;
mod host;
mod kubelet_machines;
mod machine;
mod namespace;
mod process;
mod requirements;
mod systemd_machine;
mod virtual_machine;
mod wait;
mod wire;

pub use bare_systemd::BareSystemd;
pub use command::{MachineOutput, output_of};
pub use debian::Debian;
pub use host::{cache, is_root, is_there};
pub use kubelet_machines::KubeletMachines;
pub use machine::Machine;
pub use namespace::{EnteredNamespace, NetworkNamespace, isolated};
pub use process::{BackgroundProcess, HelperProcess, child_of};
pub use requirements::{left_out, missing, not_run, peer};
pub use systemd_machine::SystemdMachine;
pub use virtual_machine::{MachineImage, Processor, VirtualMachine};
#[cfg(feature = "tokio")]
pub use wait::until;
pub use wait::{Observation, wait_until};
pub use wire::{Wire, WireLayout};
