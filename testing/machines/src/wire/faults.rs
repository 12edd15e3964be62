//! What can go wrong on a wire. Cuts and losses need nftables, and a limit of speed needs `tc`.

use std::ops::RangeInclusive;

use anyhow::Result;

use super::Wire;
use crate::output_of;

impl Wire {
    /// Pulls the cable of a machine at the switch, or puts it in again. The machine does not notice.
    pub fn plug(&self, machine: usize, is_plugged: bool) -> Result<()> {
        let state = if is_plugged { "master br0" } else { "nomaster" };
        self.ip(&format!("link set {} {state}", Self::port(machine)))
    }

    /// Switches the port of a machine off or on. Its card reports that it has no link.
    pub fn set_carrier(&self, machine: usize, has_carrier: bool) -> Result<()> {
        let state = if has_carrier { "up" } else { "down" };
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

    /// Drops every frame of one machine to the others, and none to it.
    pub fn silence(&self, machine: usize) -> Result<()> {
        self.drop_frames(&[format!("iifname {}", ports(&[machine]))])
    }

    /// Drops every packet of a protocol, such as `udp`, between all machines.
    pub fn block(&self, protocol: &str) -> Result<()> {
        self.drop_frames(&[format!("ip protocol {protocol}")])
    }

    /// Drops every packet to a range of TCP ports, between all machines.
    pub fn block_tcp_ports(&self, ports: RangeInclusive<u16>) -> Result<()> {
        self.drop_frames(&[format!("tcp dport {}-{}", ports.start(), ports.end())])
    }

    /// Drops so many of a hundred frames between the machines.
    pub fn lose(&self, percent: u32) -> Result<()> {
        self.drop_frames(&[format!("numgen random mod 100 < {percent}")])
    }

    /// Drops so many of a hundred frames, at least one, from one of these machines to one of those.
    pub fn lose_frames(&self, from: &[usize], to: &[usize], percent: u32) -> Result<()> {
        // nftables refuses to compare with a number that cannot be drawn.
        let last = percent.clamp(1, 100) - 1;
        self.drop_frames(&[format!("{} numgen random mod 100 <= {last}", between(from, to))])
    }

    /// Ends all cuts and losses, if there are any. A pulled cable stays pulled.
    pub fn heal(&self) -> Result<()> {
        self.nft("add table bridge faults; delete table bridge faults")
    }

    /// Limits the speed of the cable of a machine in namespaces, in both directions.
    pub fn shape(&self, machine: usize, mbit_per_s: u32) -> Result<()> {
        let port = Self::port(machine);
        for (network, device) in [(self.network_of(machine), self.layout.card), (self.network(), &port)] {
            let line = format!("qdisc add dev {device} root tbf rate {mbit_per_s}mbit burst 256kb latency 100ms");
            output_of(network.command("tc").args(line.split(' ')))?;
        }
        Ok(())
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
        output_of(self.network().command("nft").arg(rules)).map(drop)
    }
}

/// The condition for frames from one of these machines to one of those.
fn between(from: &[usize], to: &[usize]) -> String {
    format!("iifname {} oifname {}", ports(from), ports(to))
}

fn ports(machines: &[usize]) -> String {
    let names = machines.iter().map(|machine| format!("\"{}\"", Wire::port(*machine)));
    format!("{{ {} }}", names.collect::<Vec<_>>().join(", "))
}
