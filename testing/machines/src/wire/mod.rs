//! A switch and the machines' cables.

mod faults;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};

use crate::{NetworkNamespace, output_of};

/// The addresses on a [`Wire`], and the name of the machines' network card.
#[derive(Debug, Clone, Copy)]
pub struct WireLayout {
    /// The address of machine 0, in a /24. The others follow it.
    pub first: Ipv4Addr,
    /// The address of the bridge itself, if it has one.
    pub bridge: Option<Ipv4Addr>,
    /// The name of the card.
    pub card: &'static str,
}

impl WireLayout {
    const USUAL: Self = Self {
        first: Ipv4Addr::new(10, 98, 0, 1),
        bridge: Some(Ipv4Addr::new(10, 98, 0, 254)),
        card: "eth0",
    };

    /// The address of a machine, by its number.
    pub fn address(&self, machine: usize) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.first.to_bits() + machine as u32)
    }
}

/// A switch in a network namespace of its own, which leads nowhere else. Dropping it removes that and the machines'.
///
/// Its bridge is `br0`. The faults act on the bridge's ports by their names: see [`Self::port`].
pub struct Wire {
    switch: String,
    layout: WireLayout,
    /// The machines that have a network namespace.
    attached: Mutex<BTreeSet<usize>>,
}

impl Wire {
    /// The hardware address of the bridge. Without one of its own it would take that of a port, and change with the ports.
    pub const BRIDGE_HARDWARE_ADDRESS: &str = "02:00:00:00:01:00";

    /// The address of a machine on a wire from [`Self::new`], by its number.
    pub fn address(machine: usize) -> String {
        WireLayout::USUAL.address(machine).to_string()
    }

    /// The name of the bridge's port for a machine.
    pub fn port(machine: usize) -> String {
        format!("port{machine}")
    }

    /// Makes a wire for machines at 10.98.0.1 and on, whose bridge has 10.98.0.254.
    pub fn new() -> Result<Self> {
        Self::with(WireLayout::USUAL)
    }

    /// Makes a wire with other addresses.
    pub fn with(layout: WireLayout) -> Result<Self> {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let switch = format!("rv{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        add_namespace(&switch)?;
        let wire = Self {
            switch,
            layout,
            attached: Mutex::default(),
        };
        wire.ip("link set lo up")?;
        wire.ip(&format!(
            "link add br0 address {} up type bridge",
            Self::BRIDGE_HARDWARE_ADDRESS
        ))?;
        if let Some(address) = layout.bridge {
            wire.ip(&format!("address add {address}/24 dev br0"))?;
        }
        Ok(wire)
    }

    /// The name of the switch's network namespace.
    pub fn namespace(&self) -> &str {
        &self.switch
    }

    /// The switch's network namespace.
    pub fn network(&self) -> NetworkNamespace {
        NetworkNamespace::named(&self.switch)
    }

    /// Returns a command that runs a program of the host on the wire, beside the machines.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.switch]).arg(program);
        command
    }

    /// The name of a machine's network namespace.
    pub fn namespace_of(&self, machine: usize) -> String {
        format!("{}-{machine}", self.switch)
    }

    /// The folder in `below` that has the disk of a machine.
    pub fn disk_folder(&self, below: &Path, machine: usize) -> PathBuf {
        below.join(self.namespace_of(machine))
    }

    /// The folder in `below` that all machines mount as `/mnt/shared`.
    pub(crate) fn shared_folder(&self, below: &Path) -> PathBuf {
        below.join(format!("{}-shared", self.namespace()))
    }

    /// A machine's network namespace.
    pub fn network_of(&self, machine: usize) -> NetworkNamespace {
        NetworkNamespace::named(&self.namespace_of(machine))
    }

    /// Makes the network namespace of a machine, with a card that is plugged into the switch.
    pub fn attach(&self, machine: usize) -> Result<NetworkNamespace> {
        add_namespace(&self.namespace_of(machine))?;
        self.attached().insert(machine);
        let (network, port, card) = (self.network_of(machine), Self::port(machine), self.layout.card);
        self.network().link(&port, &network, card)?;
        self.ip(&format!("link set {port} master br0 up"))?;
        // The others still know it by this address after a power cut.
        network.ip(&format!("link set {card} address 02:00:00:00:00:{machine:02x}"))?;
        network.ip("link set lo up")?;
        network.bring_up(card, &self.layout.address(machine).to_string())?;
        Ok(network)
    }

    /// Removes the card and the network namespace of a machine.
    pub fn detach(&self, machine: usize) -> Result<()> {
        // The kernel takes its time with the interfaces of a namespace, and the next boot needs the port's name.
        self.ip(&format!("link delete {}", Self::port(machine)))?;
        self.attached().remove(&machine);
        self.delete_namespace_of(machine)
    }

    /// Sets the `/etc/hosts` of the programs that `ip netns exec` starts on a machine, also of those that run already.
    pub fn set_hosts_file(&self, machine: usize, text: &str) -> Result<()> {
        let folder = self.own_files(machine);
        let written = fs::create_dir_all(&folder).and_then(|()| fs::write(folder.join("hosts"), text));
        written.with_context(|| format!("cannot write to {}", folder.display()))
    }

    /// Files that `ip netns exec` shows to the programs of a machine in the place of those in `/etc`.
    fn own_files(&self, machine: usize) -> PathBuf {
        Path::new("/etc/netns").join(self.namespace_of(machine))
    }

    fn delete_namespace_of(&self, machine: usize) -> Result<()> {
        // Only machines with a hosts file have such a folder.
        drop(fs::remove_dir_all(self.own_files(machine)));
        delete_namespace(&self.namespace_of(machine))
    }

    fn attached(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        self.attached.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn ip(&self, line: &str) -> Result<()> {
        self.network().ip(line).map(drop)
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        let machines = self.attached().clone().into_iter();
        let mut results: Vec<_> = machines.map(|machine| self.delete_namespace_of(machine)).collect();
        results.push(delete_namespace(&self.switch));
        for error in results.into_iter().filter_map(Result::err) {
            eprintln!("warning: {error:#}");
        }
    }
}

fn add_namespace(name: &str) -> Result<()> {
    output_of(Command::new("ip").args(["netns", "add", name])).map(drop)
}

fn delete_namespace(name: &str) -> Result<()> {
    output_of(Command::new("ip").args(["netns", "delete", name])).map(drop)
}
