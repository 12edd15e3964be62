//! Hosts with a network of their own that can be taken apart.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::TestCluster;
use super::tools::missing;

/// Hosts `10.99.0.1` and on, in namespaces of their own, joined by a bridge in one more. Gone when it is dropped.
pub struct Hosts {
    prefix: String,
    count: usize,
}

static NEXT: AtomicUsize = AtomicUsize::new(0);

impl Hosts {
    /// Returns the missing requirement for such hosts, if there is one.
    pub fn missing() -> Option<String> {
        let probe = ["unshare", "-n", "nft", "add table bridge probe"];
        missing(&["ip", "nft", "unshare"], &probe)
    }

    /// Returns the missing requirement for hosts that are never cut off from each other.
    pub fn missing_without_cuts() -> Option<String> {
        missing(&["ip", "unshare"], &["unshare", "-n", "ip", "link"])
    }

    pub fn new(count: usize) -> Self {
        let hosts = Self {
            prefix: format!("rv{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::SeqCst)),
            count,
        };
        let switch = hosts.switch();
        ip(&["netns", "add", &switch]);
        ip(&["-n", &switch, "link", "add", "br0", "type", "bridge"]);
        ip(&["-n", &switch, "link", "set", "br0", "up"]);
        for host in 0..count {
            let (name, port) = (hosts.name(host), format!("p{host}"));
            ip(&["netns", "add", &name]);
            ip(&["-n", &name, "link", "set", "lo", "up"]);
            ip(&[
                "-n", &name, "link", "add", "e0", "type", "veth", "peer", "name", &port, "netns", &switch,
            ]);
            ip(&[
                "-n",
                &name,
                "addr",
                "add",
                &format!("{}/24", Self::address(host)),
                "dev",
                "e0",
            ]);
            ip(&["-n", &name, "link", "set", "e0", "up"]);
            ip(&["-n", &switch, "link", "set", &port, "master", "br0", "up"]);
        }
        hosts
    }

    fn switch(&self) -> String {
        format!("{}-sw", self.prefix)
    }

    pub fn name(&self, host: usize) -> String {
        format!("{}-h{host}", self.prefix)
    }

    pub fn address(host: usize) -> IpAddr {
        Ipv4Addr::new(10, 99, 0, u8::try_from(host + 1).unwrap()).into()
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
        for host in 0..self.count {
            let folder = self.own_files(host);
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join("hosts"), &lines).unwrap();
        }
    }

    /// Files that `ip netns exec` shows to the programs of a host in the place of those in `/etc`.
    fn own_files(&self, host: usize) -> PathBuf {
        Path::new("/etc/netns").join(self.name(host))
    }

    /// Gives a host another address in the place of the one that it has.
    pub fn readdress(&self, host: usize, from: IpAddr, to: IpAddr) {
        let name = self.name(host);
        ip(&["-n", &name, "addr", "del", &format!("{from}/24"), "dev", "e0"]);
        ip(&["-n", &name, "addr", "add", &format!("{to}/24"), "dev", "e0"]);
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

    /// Limits the speed of each host's link, in both directions.
    pub fn shape(&self, mbit_per_s: u32) {
        for host in 0..self.count {
            for (namespace, device) in [(self.name(host), "e0".to_owned()), (self.switch(), format!("p{host}"))] {
                let queue = format!("tbf rate {mbit_per_s}mbit burst 256kb latency 100ms");
                let line = format!("netns exec {namespace} tc qdisc add dev {device} root {queue}");
                ip(&line.split(' ').collect::<Vec<_>>());
            }
        }
    }

    /// Pulls the cable of a host at the switch, or puts it in again. The host does not notice.
    pub fn plug(&self, host: usize, is_plugged: bool) {
        let (switch, port) = (self.switch(), format!("p{host}"));
        let state: &[&str] = if is_plugged { &["master", "br0"] } else { &["nomaster"] };
        ip(&[&["-n", &switch, "link", "set", &port], state].concat());
    }

    /// Drops every frame between one side and the other.
    pub fn cut(&self, side: &[usize]) {
        let others: Vec<usize> = (0..self.count).filter(|host| !side.contains(host)).collect();
        self.rules(&[drops(side, &others, ""), drops(&others, side, "")]);
    }

    /// Drops every frame between two hosts, which still reach all others.
    pub fn cut_between(&self, one: usize, other: usize) {
        self.rules(&[drops(&[one], &[other], ""), drops(&[other], &[one], "")]);
    }

    /// Drops every frame of one host to the others, and none to it.
    pub fn silence(&self, host: usize) {
        let others: Vec<usize> = (0..self.count).filter(|other| *other != host).collect();
        self.rules(&[drops(&[host], &others, "")]);
    }

    /// Drops every packet of a protocol, such as `udp`, between all hosts.
    pub fn block(&self, protocol: &str) {
        let all: Vec<usize> = (0..self.count).collect();
        self.rules(&[drops(&all, &all, &format!("ip protocol {protocol} "))]);
    }

    /// Drops so many of a hundred frames, whosever they are.
    pub fn lose(&self, percent: u32) {
        let all: Vec<usize> = (0..self.count).collect();
        self.rules(&[drops(&all, &all, &format!("numgen random mod 100 < {percent} "))]);
    }

    fn rules(&self, rules: &[String]) {
        let chain = "add table bridge part; add chain bridge part f { type filter hook forward priority 0; }";
        self.filter(&[&[chain.to_owned()], rules].concat().join("; "));
    }

    pub fn heal(&self) {
        // Whether or not there is anything to heal.
        self.filter("add table bridge part; delete table bridge part");
    }

    fn filter(&self, rules: &str) {
        ip(&["netns", "exec", &self.switch(), "nft", rules]);
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for host in 0..self.count {
            // Only hosts with names have such a folder.
            drop(fs::remove_dir_all(self.own_files(host)));
        }
        for name in (0..self.count).map(|host| self.name(host)).chain([self.switch()]) {
            // What is left of it is a name in /run/netns, and nobody can do more about it here.
            drop(Command::new("ip").args(["netns", "del", &name]).status());
        }
    }
}

fn ip(arguments: &[&str]) {
    let done = Command::new("ip").args(arguments).output().unwrap();
    assert!(
        done.status.success(),
        "ip {arguments:?}: {}",
        String::from_utf8_lossy(&done.stderr)
    );
}

/// A rule that drops frames from one of these hosts to one of those.
fn drops(from: &[usize], to: &[usize], which: &str) -> String {
    let ports = |hosts: &[usize]| {
        hosts
            .iter()
            .map(|host| format!("\"p{host}\""))
            .collect::<Vec<_>>()
            .join(", ")
    };
    format!(
        "add rule bridge part f iifname {{ {} }} oifname {{ {} }} {which}drop",
        ports(from),
        ports(to)
    )
}
