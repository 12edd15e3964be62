//! Hosts on a [`Wire`] as the tests of clusters use them: a step that fails ends the test.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use test_machines::{NetworkNamespace, Wire, WireLayout, missing};

use super::TestCluster;

const LAYOUT: WireLayout = WireLayout {
    first: Ipv4Addr::new(10, 99, 0, 1),
    bridge: None,
    card: "e0",
};

/// Hosts `10.99.0.1` and on, which are only network namespaces. Gone when it is dropped.
pub struct Hosts {
    wire: Wire,
    count: usize,
}

impl Hosts {
    /// Returns the missing requirement for such hosts, if there is one.
    pub fn missing() -> Option<String> {
        let probe = ["unshare", "-n", "nft", "add table bridge probe"];
        missing(&["ip", "nft", "nsenter", "unshare"], &probe)
    }

    /// Returns the missing requirement for hosts that are never cut off from each other.
    pub fn missing_without_cuts() -> Option<String> {
        missing(&["ip", "nsenter", "unshare"], &["unshare", "-n", "ip", "link"])
    }

    pub fn new(count: usize) -> Self {
        let wire = Wire::with(LAYOUT).unwrap();
        for host in 0..count {
            wire.attach(host).unwrap();
        }
        Self { wire, count }
    }

    /// The name of a host's network namespace.
    pub fn name(&self, host: usize) -> String {
        self.wire.namespace_of(host)
    }

    pub fn network(&self, host: usize) -> NetworkNamespace {
        self.wire.network_of(host)
    }

    pub fn address(host: usize) -> IpAddr {
        LAYOUT.address(host).into()
    }

    /// The name by which hosts find each other once [`Self::name_all`] was called.
    pub fn host_name(host: usize) -> String {
        format!("node-{}.example", host + 1)
    }

    /// Sets the addresses of all host names on every host, as a name server does.
    pub fn name_all(&self, addresses: &[IpAddr]) {
        let lines = addresses.iter().enumerate();
        let lines: String = lines
            .map(|(host, address)| format!("{address} {}\n", Self::host_name(host)))
            .collect();
        (0..self.count).for_each(|host| self.wire.set_hosts_file(host, &lines).unwrap());
    }

    /// Gives a host another address in the place of the one that it has.
    pub fn readdress(&self, host: usize, from: IpAddr, to: IpAddr) {
        for change in [format!("delete {from}"), format!("add {to}")] {
            self.network(host)
                .ip(&format!("address {change}/24 dev {}", LAYOUT.card))
                .unwrap();
        }
    }

    /// Puts each node of a cluster that was prepared for it on its host.
    pub fn house(&self, cluster: &mut TestCluster) {
        for (number, node) in cluster.nodes.iter_mut().enumerate() {
            node.launcher = ["ip", "netns", "exec", &self.name(number)].map(str::to_owned).to_vec();
        }
    }

    /// A cluster of five of these, one on each of `hosts`. Nothing runs yet.
    pub fn prepare(&self, topology: &str) -> TestCluster {
        let mut cluster = TestCluster::prepare_at(topology, &self.addresses());
        self.house(&mut cluster);
        cluster
    }

    /// The addresses of all of them.
    pub fn addresses(&self) -> Vec<IpAddr> {
        (0..self.count).map(Self::address).collect()
    }

    pub fn shape(&self, mbit_per_s: u32) {
        (0..self.count).for_each(|host| self.wire.shape(host, mbit_per_s).unwrap());
    }

    pub fn plug(&self, host: usize, is_plugged: bool) {
        self.wire.plug(host, is_plugged).unwrap();
    }

    /// Drops every frame between one side and all other hosts.
    pub fn cut(&self, side: &[usize]) {
        let others: Vec<usize> = (0..self.count).filter(|host| !side.contains(host)).collect();
        self.wire.cut(side, &others).unwrap();
    }

    pub fn cut_between(&self, one: usize, other: usize) {
        self.wire.cut_between(one, other).unwrap();
    }

    pub fn silence(&self, host: usize) {
        self.wire.silence(host).unwrap();
    }

    pub fn block(&self, protocol: &str) {
        self.wire.block(protocol).unwrap();
    }

    pub fn block_tcp_ports(&self, ports: RangeInclusive<u16>) {
        self.wire.block_tcp_ports(ports).unwrap();
    }

    pub fn lose(&self, percent: u32) {
        self.wire.lose(percent).unwrap();
    }

    pub fn heal(&self) {
        self.wire.heal().unwrap();
    }
}
