//! A switch, the machines' cables, and the faults between them.

use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Result;

use crate::output_of;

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

/// A switch in a network namespace of its own, which leads nowhere else. It is removed when this is dropped.
///
/// Its bridge is `br0`. The faults act on the bridge's ports by their names: see [`Self::port`].
pub struct Wire {
    switch: String,
    layout: WireLayout,
}

impl Wire {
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
        ip(&format!("netns add {switch}"))?;
        let wire = Self { switch, layout };
        wire.ip("link set lo up")?;
        // Without an address of its own, a bridge takes that of a port, and changes it when the port goes.
        wire.ip("link add br0 address 02:00:00:00:01:00 up type bridge")?;
        if let Some(address) = layout.bridge {
            wire.ip(&format!("address add {address}/24 dev br0"))?;
        }
        Ok(wire)
    }

    /// The name of the switch's network namespace.
    pub fn namespace(&self) -> &str {
        &self.switch
    }

    /// Returns a command that runs a program of the host on the wire, beside the machines.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.switch]).arg(program);
        command
    }

    /// The name of a machine's network namespace.
    pub fn namespace_of(&self, machine: usize) -> String {
        format!("{}-{machine}", self.switch)
    }

    /// Makes the network namespace of a machine, with a card that is plugged into the switch.
    pub(crate) fn attach(&self, machine: usize) -> Result<()> {
        let (network, port) = (self.namespace_of(machine), Self::port(machine));
        let (address, card) = (self.layout.address(machine), self.layout.card);
        ip(&format!("netns add {network}"))?;
        self.ip(&format!(
            "link add {port} type veth peer name {card} address 02:00:00:00:00:{machine:02x} netns {network}"
        ))?;
        self.ip(&format!("link set {port} master br0 up"))?;
        ip(&format!("-n {network} address add {address}/24 dev {card}"))?;
        ip(&format!("-n {network} link set lo up"))?;
        ip(&format!("-n {network} link set {card} up"))
    }

    /// Removes the card and the network namespace of a machine.
    pub(crate) fn detach(&self, machine: usize) -> Result<()> {
        self.ip(&format!("link delete {}", Self::port(machine)))?;
        ip(&format!("netns delete {}", self.namespace_of(machine)))
    }

    /// Pulls the cable of a machine at the switch, or puts it in again. The machine does not notice.
    pub fn plug(&self, machine: usize, is_plugged: bool) -> Result<()> {
        let state = if is_plugged { "master br0" } else { "nomaster" };
        self.ip(&format!("link set {} {state}", Self::port(machine)))
    }

    /// Drops every frame between two machines, which still reach all others.
    pub fn cut_between(&self, one: usize, other: usize) -> Result<()> {
        self.cut(&[one], &[other])
    }

    /// Drops every frame between one side and the other.
    pub fn cut(&self, side: &[usize], others: &[usize]) -> Result<()> {
        self.drop_frames(&[between(side, others), between(others, side)])
    }

    /// Ends all cuts and losses, if there are any. A pulled cable stays pulled.
    pub fn heal(&self) -> Result<()> {
        self.nft("add table bridge faults; delete table bridge faults")
    }

    /// Drops the frames between machines that meet one of these conditions of nftables.
    fn drop_frames(&self, conditions: &[String]) -> Result<()> {
        let mut rules =
            "add table bridge faults; add chain bridge faults f { type filter hook forward priority 0; }".to_owned();
        for condition in conditions {
            rules.push_str(&format!("; add rule bridge faults f {condition} drop"));
        }
        self.nft(&rules)
    }

    fn nft(&self, rules: &str) -> Result<()> {
        output_of(self.command("nft").arg(rules)).map(drop)
    }

    fn ip(&self, line: &str) -> Result<()> {
        ip(&format!("-n {} {line}", self.switch))
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        if let Err(error) = ip(&format!("netns delete {}", self.switch)) {
            eprintln!("warning: {error:#}");
        }
    }
}

fn ip(line: &str) -> Result<()> {
    output_of(Command::new("ip").args(line.split(' '))).map(drop)
}

/// The condition for frames from one of these machines to one of those.
fn between(from: &[usize], to: &[usize]) -> String {
    let ports = |machines: &[usize]| {
        let names = machines.iter().map(|machine| format!("\"{}\"", Wire::port(*machine)));
        names.collect::<Vec<_>>().join(", ")
    };
    format!("iifname {{ {} }} oifname {{ {} }}", ports(from), ports(to))
}
