//! The DNS of the cluster: a CoreDNS on each machine that runs Pods, for the Pods of that machine.
//!
//! All of them listen on the same addresses, which are local to each machine. So the queries of a Pod never leave its
//! machine, and are answered from memory even if all others are down. CoreDNS learns of Services through the machine's
//! local API endpoint, as a user that may read them and nothing else.
//!
//! Rejected: Pods behind a Service, as in most clusters. They need images, which the cluster does not have, and a
//! machine that fails takes some of the answers with it until that is noticed.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};

use axum::http::StatusCode;
use revoada_core::declaration::{DeclaredDns, KubernetesOptions};
use revoada_supervise::FoundBinary;
use serde_json::{Value, json};

use super::api::{KubernetesClient, KubernetesClientError};
use super::declared_settings::metrics_address;
use super::files;
use super::programs::KubernetesBinaries;

/// The component that answers DNS queries.
pub(super) const COREDNS: &str = "coredns";
/// Its Kubernetes user.
pub(super) const USER: &str = "revoada:dns";
/// Its configuration and its credentials, in the folder of files for the machine's components.
pub(super) const COREFILE: &str = "Corefile";
pub(super) const KUBECONFIG: &str = "coredns.kubeconfig";
/// Port of its readiness endpoint, on loopback.
pub(super) const HEALTH: u16 = 10_253;

/// Address of the DNS for Pods. No router forwards it (RFC 3927). It is also the default of NodeLocal DNSCache, so that
/// users can run that instead.
pub(super) const ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 20, 10);
/// The Service that some charts look up by name. Its address is one of the Service range.
const SERVICE: &str = "kube-dns";

/// Address of its metrics, unless they are declared for another one than loopback.
const METRICS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9153);

/// The settings of a machine's DNS that follow from the declaration.
pub(super) struct DnsSettings {
    /// The address of the Service.
    service: Ipv4Addr,
    metrics: Option<SocketAddr>,
    declared: DeclaredDns,
}

impl DnsSettings {
    /// Returns those of the node at the address `node`.
    pub fn of(options: &KubernetesOptions, node: IpAddr, service: Ipv4Addr) -> Self {
        let metrics = options.metrics.core_dns;
        Self {
            service,
            metrics: metrics.is_some().then(|| metrics_address(metrics, node, METRICS)),
            declared: options.dns.clone(),
        }
    }

    /// Renders the lines that the blocks of all zones have: a query reaches only one of them.
    fn common_lines(&self) -> String {
        let mut lines = format!("    bind {ADDRESS} {}\n    errors\n", self.service);
        lines.extend(self.metrics.map(|address| format!("    prometheus {address}\n")));
        if !self.declared.hosts.is_empty() {
            // Without a file, it would also answer from the machine's /etc/hosts.
            lines.push_str("    hosts /dev/null {\n");
            for (name, addresses) in &self.declared.hosts {
                lines.extend(addresses.iter().map(|address| format!("        {address} {name}\n")));
            }
            lines.push_str("        ttl 30\n        fallthrough\n    }\n");
        }
        lines
    }

    /// Renders a block for each declared zone. It never forwards to this DNS itself, which would be a loop.
    fn zone_blocks(&self) -> String {
        let block = |(zone, servers): (&String, &Vec<String>)| {
            let servers = servers.iter().filter_map(|server| {
                let with_port = server.parse::<IpAddr>().map(|address| SocketAddr::new(address, 53));
                let server = with_port.or_else(|_| server.parse()).ok()?;
                (![ADDRESS, self.service].map(IpAddr::V4).contains(&server.ip())).then(|| server.to_string())
            });
            let forward = forward_lines(&servers.collect::<Vec<_>>());
            format!("{zone}:53 {{\n{}{forward}    cache 30\n}}\n", self.common_lines())
        };
        self.declared.forward.iter().map(block).collect()
    }
}

/// Finds the binary, and prepares everything else that it needs on its machine. Blocks for a moment.
pub(super) fn find(
    programs: Option<&KubernetesBinaries>,
    folder: &Path,
    settings: &DnsSettings,
) -> Result<FoundBinary, String> {
    let found = programs.and_then(|programs| programs.find_any(COREDNS));
    let found =
        found.ok_or_else(|| format!("the binary {COREDNS} is missing, or has not printed its version in time"))?;
    for address in [ADDRESS, settings.service] {
        give(address)?;
    }
    let file = folder.join(COREFILE);
    let resolver = fs::read_to_string(resolver()).unwrap_or_default();
    let text = corefile(&folder.join(KUBECONFIG), &resolver, settings);
    if !fs::read_to_string(&file).is_ok_and(|there| there == text) {
        let written = files::put(&file, &text);
        written.map_err(|error| format!("cannot write {}: {error}", file.display()))?;
    }
    Ok(found)
}

/// Adds a local address to this machine, unless it has that already.
fn give(address: Ipv4Addr) -> Result<(), String> {
    // A socket that connects to a local address gets the same address itself. Nothing is sent for that.
    let source_address = || {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.connect((address, 53))?;
        socket.local_addr()
    };
    if source_address().is_ok_and(|from| from.ip() == address) {
        return Ok(());
    }
    let words = format!("address replace {address}/32 dev lo scope host");
    let done = Command::new("ip").args(words.split(' ')).stdin(Stdio::null()).output();
    let why = match done {
        Ok(done) if done.status.success() => return Ok(()),
        Ok(done) => String::from_utf8_lossy(&done.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    Err(format!("cannot add the DNS address to this machine: ip {words}: {why}"))
}

/// Returns the file with the DNS servers of this machine. With systemd-resolved, the usual file names a server that
/// only the machine itself reaches, and that may ask CoreDNS in turn.
pub(super) fn resolver() -> &'static Path {
    let resolved = Path::new("/run/systemd/resolve/resolv.conf");
    if resolved.exists() {
        resolved
    } else {
        Path::new("/etc/resolv.conf")
    }
}

/// Renders the configuration. CoreDNS answers names of the cluster, and forwards all others to the machine's own DNS
/// servers, which are in the text `resolver`. It reloads the configuration when that changes.
fn corefile(kubeconfig: &Path, resolver: &str, settings: &DnsSettings) -> String {
    let mut forward = forward_lines(&servers(resolver, settings.service));
    if !forward.is_empty() {
        forward.push_str("    loop\n");
    }
    let (common, zones) = (settings.common_lines(), settings.zone_blocks());
    format!(
        ".:53 {{
{common}    ready {}:{HEALTH}
    kubernetes cluster.local in-addr.arpa ip6.arpa {{
        kubeconfig \"{}\"
        pods insecure
        fallthrough in-addr.arpa ip6.arpa
    }}
{forward}    cache 30
    loadbalance
    reload 10s
}}
{zones}",
        Ipv4Addr::LOCALHOST,
        kubeconfig.display()
    )
}

fn forward_lines(servers: &[String]) -> String {
    if servers.is_empty() {
        return String::new();
    }
    let servers = servers.join(" ");
    format!("    forward . {servers} {{\n        policy sequential\n        max_concurrent 1000\n    }}\n")
}

/// Returns the servers in the text of a resolv.conf(5), without this one.
fn servers(resolver: &str, service: Ipv4Addr) -> Vec<String> {
    let named = resolver.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        let address = words.next().filter(|word| *word == "nameserver").and(words.next())?;
        address.parse::<IpAddr>().ok()
    });
    let others = named.filter(|address| ![ADDRESS, service].map(IpAddr::V4).contains(address));
    others.map(|address| address.to_string()).collect()
}

/// Grants CoreDNS the right to read Services and their endpoints.
pub(super) async fn permit(api: &KubernetesClient) -> Result<(), KubernetesClientError> {
    const PATH: &str = "/apis/rbac.authorization.k8s.io/v1";
    let reads = |group: &str, resources: Value| json!({"apiGroups": [group], "resources": resources, "verbs": ["list", "watch"]});
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": USER},
        "rules": [reads("", json!(["services", "namespaces"])), reads("discovery.k8s.io", json!(["endpointslices"]))],
    });
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": USER},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": USER},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": USER}],
    });
    api.put(&format!("{PATH}/clusterroles"), &role).await?;
    api.put(&format!("{PATH}/clusterrolebindings"), &binding).await
}

/// Creates the Service by which charts look for the DNS, unless somebody else has one of that name. Its endpoint is its
/// own address, which each machine answers itself, because Kubernetes accepts no link-local address as an endpoint.
pub(super) async fn announce(api: &KubernetesClient, address: Ipv4Addr) -> Result<(), KubernetesClientError> {
    const SERVICES: &str = "/api/v1/namespaces/kube-system/services";
    const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices";
    const OWNER: (&str, &str) = ("app.kubernetes.io/managed-by", "revoada");
    let ports =
        json!([{"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "dns-tcp", "port": 53, "protocol": "TCP"}]);
    let service = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": SERVICE, "labels": {"k8s-app": SERVICE, "kubernetes.io/name": "CoreDNS", OWNER.0: OWNER.1}},
        "spec": {"clusterIP": address, "ports": ports},
    });
    let there = match api.get(&format!("{SERVICES}/{SERVICE}")).await {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => api.post(SERVICES, &service).await?,
        found => found?,
    };
    if there["metadata"]["labels"][OWNER.0] != OWNER.1 {
        return Ok(());
    }
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": SERVICE, "labels": {"kubernetes.io/service-name": SERVICE}},
        "addressType": "IPv4", "ports": ports,
        "endpoints": [{"addresses": [address], "conditions": {"ready": true}}],
    });
    api.put(SLICES, &slice).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::declared_settings::options_of;

    fn settings(fields: &str) -> DnsSettings {
        let node = Ipv4Addr::new(10, 0, 0, 7).into();
        DnsSettings::of(&options_of(fields), node, Ipv4Addr::new(10, 96, 0, 10))
    }

    #[test]
    fn each_declared_zone_has_a_block_with_the_declared_names_and_metrics() {
        let settings = settings(
            "metrics: {coreDNS: node}, \
             dns: {forward: {lan: [169.254.20.10, 'fd00::1', '10.0.0.53:5353']}, hosts: {nas.lan: [10.0.0.5]}}",
        );
        let text = corefile(Path::new("/f/k"), "", &settings);
        let (main, zone) = text.split_once("}\nlan:53 {\n").unwrap();
        for line in [
            "prometheus 10.0.0.7:9153\n",
            " 10.0.0.5 nas.lan\n",
            "bind 169.254.20.10",
        ] {
            assert!(main.contains(line) && zone.contains(line), "{line} in {text}");
        }
        assert!(zone.contains("forward . [fd00::1]:53 10.0.0.53:5353 {"), "{text}");
    }

    #[test]
    fn external_names_are_forwarded_to_the_hosts_resolvers_and_never_to_the_cluster_dns() {
        let resolver =
            "# by hand\nsearch lan\nnameserver 10.0.0.1\nnameserver  fd00::1 \nnameserver 169.254.20.10\nnameserver\n";
        let service = Ipv4Addr::new(10, 96, 0, 10);
        assert_eq!(servers(resolver, service), ["10.0.0.1", "fd00::1"]);
        let corefile = |resolver| corefile(Path::new("/f/k"), resolver, &settings(""));
        assert!(corefile(resolver).contains("forward . 10.0.0.1 fd00::1 {"));
        // A machine without DNS servers still resolves names of the cluster.
        let alone = corefile("nameserver 10.96.0.10\n");
        assert!(
            !alone.contains("forward") && alone.contains("kubernetes cluster.local"),
            "{alone}"
        );
    }
}
