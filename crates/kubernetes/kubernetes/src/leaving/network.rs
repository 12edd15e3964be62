//! Removes the Pod network, the rules of kube-proxy and the kubelet, and the addresses of the DNS.
//!
//! Rejected: `kube-proxy --cleanup`. Its binary may be gone, and it leaves the kubelet's chains.

use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;

use revoada_core::declaration::AddressRange;
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::network::{CNI, CNI_FILE, NOTE, rules};
use crate::{dns, machine};

/// The folder in which the plugin host-local records the addresses of the built-in network's Pods.
const LEASES: &str = "/var/lib/cni/networks/revoada";
/// The begin of the names of the chains of kube-proxy and the kubelet.
const CHAINS: &str = "KUBE-";
/// Those of kube-router begin in the same way.
const FOREIGN_CHAINS: [&str; 3] = ["KUBE-ROUTER-", "KUBE-NWPLCY-", "KUBE-POD-FW-"];

/// What a node has added to its machine's network.
pub(super) struct LeftNetwork {
    /// The addresses of all Pods, if the node has set up the built-in network.
    pods: Option<AddressRange>,
    /// The mode of its kube-proxy, if it has had one; empty for the default.
    proxy_mode: Option<String>,
    dns: Vec<Ipv4Addr>,
}

impl LeftNetwork {
    /// Reads it from the folder of the node's Kubernetes, and the settings of its kube-proxy.
    pub fn read(folder: &Path, proxy: &Value) -> Self {
        let noted = fs::read_to_string(folder.join(NOTE)).ok();
        // Nodes of 0.7.0 wrote no note.
        let has_cni_file = || Path::new(CNI).join(CNI_FILE).exists();
        let pods = noted
            .as_deref()
            .or_else(|| proxy["clusterCIDR"].as_str().filter(|_| has_cni_file()));
        let corefile = fs::read_to_string(folder.join(machine::FOLDER).join(dns::COREFILE)).unwrap_or_default();
        Self {
            pods: pods.and_then(|pods| pods.parse().ok()),
            proxy_mode: proxy
                .is_object()
                .then(|| proxy["mode"].as_str().unwrap_or_default().to_owned()),
            dns: bound_addresses(&corefile),
        }
    }

    /// Removes it, and returns a warning for each part that stays. With `is_shared`, another cluster uses the machine's
    /// rules, routes and addresses.
    pub async fn remove(&self, is_shared: bool) -> Vec<String> {
        let mut steps = Vec::new();
        if !is_shared && (self.pods.is_some() || self.proxy_mode.is_some()) {
            steps.push(("the addresses of the DNS", remove_addresses(&self.dns).await));
            for program in ["iptables", "ip6tables"] {
                steps.push(("the firewall rules", self.remove_rules(program).await));
            }
            if self.proxy_mode.as_deref() == Some("nftables") {
                steps.push(("the nftables rules", remove_proxy_tables().await));
            }
        }
        if let Some(pods) = self.pods {
            if !is_shared {
                steps.push(("the records of the Pods' addresses", fs::remove_dir_all(LEASES)));
                steps.push(("the routes to Pods", remove_routes(pods).await));
            }
            // Last, because the next attempt may know the built-in network only by it.
            steps.push(("the CNI file", fs::remove_file(Path::new(CNI).join(CNI_FILE))));
        }
        // Without a program, nothing was added with it either.
        let warning = |(what, done): (&str, io::Result<()>)| {
            let error = done.err().filter(|error| error.kind() != io::ErrorKind::NotFound)?;
            Some(format!("cannot remove {what} of Kubernetes: {error}"))
        };
        steps.into_iter().filter_map(warning).collect()
    }

    async fn remove_rules(&self, program: &str) -> io::Result<()> {
        let saved = run(&format!("{program}-save"), "").await?;
        let script = removal(&saved, self.pods, self.proxy_mode.is_some());
        if !script.is_empty() {
            run(&format!("{program}-restore --wait --noflush"), &script).await?;
        }
        Ok(())
    }
}

/// Removes the tables of kube-proxy's mode `nftables`.
async fn remove_proxy_tables() -> io::Result<()> {
    // To delete a table that is missing is an error.
    let script = ["ip", "ip6"].map(|ip| format!("add table {ip} kube-proxy\ndelete table {ip} kube-proxy\n"));
    run("nft -f -", &script.concat()).await.map(drop)
}

/// Returns the addresses in the `bind` lines of a Corefile.
fn bound_addresses(corefile: &str) -> Vec<Ipv4Addr> {
    let lines = corefile.lines().filter_map(|line| line.trim().strip_prefix("bind "));
    let words = lines.flat_map(str::split_whitespace);
    words.filter_map(|word| word.parse().ok()).collect()
}

async fn remove_addresses(addresses: &[Ipv4Addr]) -> io::Result<()> {
    let shown = run("ip -4 address show dev lo", "").await?;
    let mut there: Vec<&str> = shown.split_whitespace().collect();
    there.retain(|word| addresses.iter().any(|address| *word == format!("{address}/32")));
    for address in there {
        run(&format!("ip address delete {address} dev lo"), "").await?;
    }
    Ok(())
}

async fn remove_routes(pods: AddressRange) -> io::Result<()> {
    let shown = run(&format!("ip -4 route show root {pods} proto boot"), "").await?;
    for line in shown.lines() {
        if let [range, "via", address, ..] = line.split_whitespace().collect::<Vec<_>>()[..] {
            run(&format!("ip route delete {range} via {address}"), "").await?;
        }
    }
    Ok(())
}

/// Returns the input for `iptables-restore --noflush` that removes the rules of the Pod network from the output of
/// `iptables-save`, and `with_chains` those of Kubernetes too. It touches no other rule.
fn removal(saved: &str, pods: Option<AddressRange>, with_chains: bool) -> String {
    let own: Vec<_> = pods.into_iter().flat_map(rules).collect();
    let is_ours = |chain: &str| {
        with_chains && chain.starts_with(CHAINS) && !FOREIGN_CHAINS.iter().any(|name| chain.starts_with(name))
    };
    let mut script = String::new();
    for section in saved.split("\nCOMMIT") {
        let Some(table) = section.lines().find_map(|line| line.strip_prefix('*')) else {
            continue;
        };
        let chains = section
            .lines()
            .filter_map(|line| line.strip_prefix(':')?.split(' ').next());
        let chains: Vec<&str> = chains.filter(|chain| is_ours(chain)).collect();
        let goes = |rule: &&str| {
            let target = rule.rsplit_once(" -j ").map(|(_, target)| target);
            !is_ours(rule) && target.is_some_and(is_ours) || own.iter().any(|own| own.0 == table && own.1 == *rule)
        };
        let deleted = section.lines().filter_map(|line| line.strip_prefix("-A ")).filter(goes);
        // To declare a chain empties it.
        let lines: String = (chains.iter().map(|chain| format!(":{chain} - [0:0]\n")))
            .chain(deleted.map(|rule| format!("-D {rule}\n")))
            .chain(chains.iter().map(|chain| format!("-X {chain}\n")))
            .collect();
        if !lines.is_empty() {
            script += &format!("*{table}\n{lines}COMMIT\n");
        }
    }
    script
}

/// Runs a command with this input, and returns its output.
async fn run(command: &str, input: &str) -> io::Result<String> {
    let mut words = command.split(' ');
    let mut child = Command::new(words.next().unwrap_or_default())
        .args(words)
        // That of the components, so that these are the same programs. `su` keeps a user's.
        .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // A command that exits early explains why.
        drop(stdin.write_all(input.as_bytes()).await);
    }
    let done = child.wait_with_output().await?;
    match done.status.success() {
        true => Ok(String::from_utf8_lossy(&done.stdout).into_owned()),
        false => Err(io::Error::other(format!(
            "{command}: {}",
            String::from_utf8_lossy(&done.stderr).trim()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAVED: &str = "\
# a comment
*raw
:PREROUTING ACCEPT [0:0]
COMMIT
*filter
:FORWARD DROP [0:0]
:DOCKER - [0:0]
:KUBE-A - [0:0]
:KUBE-ROUTER-INPUT - [0:0]
-A FORWARD -m comment --comment \"not -j KUBE-A\" -j DOCKER
-A FORWARD -m comment --comment \"kubernetes rules\" -j KUBE-A
-A FORWARD -s 10.244.0.0/16 -j ACCEPT
-A FORWARD -s 10.245.0.0/16 -j ACCEPT
-A KUBE-A -j KUBE-A
COMMIT
";

    #[test]
    fn only_the_rules_of_kubernetes_and_of_the_pod_network_are_removed() {
        let pods = "10.244.0.0/16".parse().ok();
        let own = "-D FORWARD -s 10.244.0.0/16 -j ACCEPT\n";
        let jump = "-D FORWARD -m comment --comment \"kubernetes rules\" -j KUBE-A\n";
        let expected = format!("*filter\n:KUBE-A - [0:0]\n{jump}{own}-X KUBE-A\nCOMMIT\n");
        assert_eq!(removal(SAVED, pods, true), expected);
        assert_eq!(removal(SAVED, pods, false), format!("*filter\n{own}COMMIT\n"));
        assert_eq!(removal(SAVED, None, true), expected.replace(own, ""));
    }

    #[test]
    fn the_addresses_of_the_dns_are_read_from_its_configuration() {
        let bound = bound_addresses(".:53 {\n    bind 169.254.20.10 10.96.0.10\n    forward . 10.0.0.1\n}\n");
        assert_eq!(bound, [dns::ADDRESS, Ipv4Addr::new(10, 96, 0, 10)]);
    }
}
