//! The Pod network for machines on the same network: a link from each Pod to its machine, and a route to the Pods of
//! each other machine.
//!
//! The Pod addresses of each node follow from the cluster file, so no node has to ask for them, and Pods of two nodes
//! reach each other even without an API server. Machines with routers in between need a Pod network that knows about
//! those. Such a cluster declares `ownPodNetwork`, and this module does nothing.
//!
//! Rejected: a bridge on each machine, as in most examples. Packets between two of its Pods pass kube-proxy's rules
//! only if the kernel has `br_netfilter` loaded and enabled. Without it, a Pod gets no answer from a Service whose
//! endpoint is on the same machine. With a link for each Pod, all packets are routed, and need no such module.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use revoada_attest::NodeId;
use revoada_core::declaration::AddressRange;
use revoada_core::limits;
use serde_json::json;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::{KubernetesHost, machine};

/// Name of the condition that reports a problem with the Pod network.
const NETWORK: &str = "pod-network";

/// The folder in which container runtimes look for a network. They use the first file.
pub(super) const CNI: &str = "/etc/cni/net.d";
pub(super) const CNI_FILE: &str = "10-revoada.conflist";
/// The file with the addresses of all Pods, in the folder of the node's Kubernetes. `leave` finds the rules by it.
pub(super) const NOTE: &str = "pod-network";

/// The kernel's switch for forwarding packets between networks.
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
/// The kernel's switch for proxy ARP on a bridge, if there is one. With it, the machine answers for Pods that are not
/// on the bridge.
const BRIDGE_ANSWERS: &str = "/proc/sys/net/ipv4/conf/cni0/proxy_arp";

/// Returns the rules for the packets of Pods, as arguments of iptables after `-A`. The packets leave with the machine's
/// address, and pass a firewall that drops unknown ones, as Docker's does.
pub(super) fn rules(pods: AddressRange) -> [(&'static str, String); 3] {
    [
        ("nat", format!("POSTROUTING -s {pods} ! -d {pods} -j MASQUERADE")),
        ("filter", format!("FORWARD -s {pods} -j ACCEPT")),
        ("filter", format!("FORWARD -d {pods} -j ACCEPT")),
    ]
}

/// Keeps the Pod network configured for as long as the node runs.
pub(super) async fn keep(host: Arc<KubernetesHost>) {
    let mut routes = BTreeMap::new();
    let mut checked: Option<Instant> = None;
    loop {
        if machine::runtime(&host.place).is_some() {
            // Other programs that change the machine's network may remove parts of it.
            let is_due = checked.is_none_or(|checked| checked.elapsed() >= limits::POD_NETWORK_POLL);
            let mut done = Ok(());
            if is_due {
                routes.clear();
                done = connect_pods(&host).await;
                checked = done.is_ok().then(Instant::now);
            }
            let done = done.and(set_routes(&host, &mut routes).await);
            match done {
                Ok(()) => host.conditions.works(NETWORK),
                Err(why) => host.conditions.fails(NETWORK, &why),
            }
        }
        sleep(limits::KUBERNETES_NODES_POLL).await;
    }
}

/// Connects the Pods of this machine to the network.
async fn connect_pods(host: &KubernetesHost) -> Result<(), String> {
    let number = host.number_of(&host.me);
    let number = number.ok_or("this node has no Pod CIDR yet: it has not reached the leader")?;
    let pods = host.place.pods_of(number).ok_or_else(|| {
        format!(
            "{} has no Pod addresses left for this node: Pods need a cluster with a larger face.podCIDR",
            host.place.pods
        )
    })?;
    let note = host.folder.join(NOTE);
    if !note.exists() {
        let noted =
            fs::create_dir_all(&host.folder).and_then(|()| super::files::put(&note, &host.place.pods.to_string()));
        noted.map_err(|error| format!("cannot write {}: {error}", note.display()))?;
    }
    let written = write_cni(Path::new(CNI), pods);
    written.map_err(|error| format!("cannot write {CNI}/{CNI_FILE}: {error}"))?;
    switch_on(Path::new(FORWARDING))?;
    if Path::new(BRIDGE_ANSWERS).exists() {
        switch_on(Path::new(BRIDGE_ANSWERS))?;
    }
    for (table, rule) in rules(host.place.pods) {
        let is_there = run("iptables", &format!("-w -t {table} -C {rule}")).await;
        if is_there.is_err() {
            // Before the rule that drops all other packets, which firewalls have at the end.
            run("iptables", &format!("-w -t {table} -I {rule}")).await?;
        }
    }
    Ok(())
}

impl KubernetesHost {
    /// Returns the number of a node, from which the addresses of its Pods follow. That of a node that joined comes from
    /// the leader, because most nodes of a large cluster do not have the log.
    fn number_of(&self, node: &NodeId) -> Option<u32> {
        let joined = self.received.borrow().numbers.get(node).copied();
        let position = || self.cluster_file.initial_members().keys().position(|id| id == node);
        joined.or_else(|| position()?.try_into().ok())
    }
}

/// Sets the routes to the other nodes' Pods that are not in `routes` yet.
async fn set_routes(host: &KubernetesHost, routes: &mut BTreeMap<u32, IpAddr>) -> Result<(), String> {
    let members = host.received.borrow().addresses.clone();
    let mut failed = Ok(());
    for (id, address) in members.iter().filter(|(id, _)| **id != host.me) {
        let Some(number) = host.number_of(id) else { continue };
        let Some(pods) = host.place.pods_of(number) else {
            continue;
        };
        if routes.get(&number) != Some(address) {
            match run("ip", &format!("route replace {pods} via {address}")).await {
                Ok(()) => drop(routes.insert(number, *address)),
                Err(error) => failed = Err(error),
            }
        }
    }
    failed
}

/// Enables a switch of the kernel, if it is off.
fn switch_on(switch: &Path) -> Result<(), String> {
    let set = match fs::read_to_string(switch) {
        Ok(found) if found.trim() != "0" => Ok(()),
        Ok(_) => fs::write(switch, "1"),
        Err(error) => Err(error),
    };
    set.map_err(|error| format!("cannot set {} to 1: {error}", switch.display()))
}

/// Runs a program with these arguments, and returns its error output if it fails.
async fn run(program: &str, words: &str) -> Result<(), String> {
    let done = Command::new(program)
        .args(words.split(' '))
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await;
    match done {
        Ok(done) if done.status.success() => Ok(()),
        Ok(done) => {
            let stderr = String::from_utf8_lossy(&done.stderr);
            Err(format!("{program} {words}: {}", stderr.trim()))
        }
        Err(error) => Err(format!("{program} {words}: {error}")),
    }
}

/// Writes the CNI configuration for the Pods of this node. It uses only plugins that every distribution has.
fn write_cni(folder: &Path, pods: AddressRange) -> io::Result<()> {
    let network = json!({
        "cniVersion": "1.0.0",
        "name": "revoada",
        "plugins": [
            {
                "type": "ptp",
                "ipam": {
                    "type": "host-local",
                    "ranges": [[{"subnet": pods.to_string()}]],
                    "routes": [{"dst": "0.0.0.0/0"}],
                },
            },
            {"type": "portmap", "capabilities": {"portMappings": true}},
        ],
    });
    let (file, text) = (folder.join(CNI_FILE), network.to_string());
    if fs::read_to_string(&file).is_ok_and(|there| there == text) {
        return Ok(());
    }
    fs::create_dir_all(folder)?;
    super::files::put(&file, &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cni_configuration_has_the_nodes_pod_cidr() {
        let folder = tempfile::tempdir().unwrap();
        write_cni(folder.path(), "10.244.7.0/24".parse().unwrap()).unwrap();
        let written = fs::read(folder.path().join(CNI_FILE)).unwrap();
        let written: serde_json::Value = serde_json::from_slice(&written).unwrap();
        assert_eq!(written["plugins"][0]["ipam"]["ranges"][0][0]["subnet"], "10.244.7.0/24");
    }
}
