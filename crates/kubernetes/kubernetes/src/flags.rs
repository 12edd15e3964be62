//! Command-line flags of upstream's components, with the reasons for them.
//!
//! The components run in the folder `kubernetes` of their node, so paths are relative to that.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use revoada_core::declaration::{AddressRange, FaceSpec};
use revoada_core::host_port::HostAndPort;

use crate::config::KubernetesPlace;

/// The folder of keys and certificates.
pub(super) const KEYS: &str = "keys";
/// The files in that folder which lead an API server to the node's webhook for users.
pub(super) const WEBHOOK_KUBECONFIG: &str = "webhook.kubeconfig";
pub(super) const AUTHORIZERS: &str = "authorization.json";
/// The file in that folder with the declared configuration of the scheduler.
pub(super) const SCHEDULER_CONFIG: &str = "scheduler.json";
/// The domain of the server names in users' kubeconfigs. The certificates of API servers have a wildcard for it.
pub(super) const USERS_DOMAIN: &str = ".users.revoada.internal";
/// The socket on which the node serves the etcd API to its API server.
pub(super) const ETCD_SOCKET: &str = "etcd.sock";

/// Prefix length of the addresses for a node's Pods, which leaves 256 of them.
const POD_BITS: u8 = 24;

/// Returns the flags for leader election among controller managers or schedulers: how long a silent leader keeps its
/// lease, how long it tries to renew the lease before it exits, and how often it tries. The next leader takes over
/// after at most the sum of the first and the last.
///
/// Their ratio is upstream's, 15 : 10 : 2.
fn lease(duration: Duration) -> [String; 3] {
    let ms = duration.as_millis();
    [
        format!("--leader-elect-lease-duration={ms}ms"),
        format!("--leader-elect-renew-deadline={}ms", ms * 10 / 15),
        format!("--leader-elect-retry-period={}ms", ms * 2 / 15),
    ]
}

/// Default port of the API server on a machine with a single node. The port before it is that of the local endpoint.
const API_SERVER_PORT: u16 = 6444;

/// Addresses and name of this node's part of Kubernetes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KubernetesAddresses {
    /// The node's name.
    pub name: String,
    /// Address under which other nodes reach the machine.
    pub node: IpAddr,
    /// The local endpoint of the API.
    pub api: SocketAddr,
    /// Address under which others reach the node's API server.
    pub api_server: SocketAddr,
    /// Address under which others reach the node's HTTPS API, which also forwards the connections of users.
    pub https: Option<SocketAddr>,
    /// Address of its controller manager.
    pub controller_manager: SocketAddr,
    /// Address of its scheduler.
    pub scheduler: SocketAddr,
    /// The socket of the container runtime, where the config names one.
    pub runtime: Option<PathBuf>,
    /// Declared address of the API for clients outside of the cluster, as `HOST:PORT`.
    pub outside: Option<String>,
    /// The addresses of Pods.
    pub pods: AddressRange,
    /// The addresses of Services. The first one belongs to the API, and the tenth to the DNS.
    pub services: AddressRange,
}

impl KubernetesAddresses {
    /// Reads the addresses from a node's configuration, or returns the problem with them.
    pub fn of(here: &KubernetesPlace) -> Result<Self, String> {
        let kubernetes = here.config.clone().unwrap_or_default();
        let node = here.address;
        let [pods, services] = FaceSpec::PureRaft.addresses();
        let reachable = |listen: SocketAddr| match listen.ip().is_unspecified() {
            true => SocketAddr::new(node, listen.port()),
            false => listen,
        };
        let place = Self {
            https: here.https.map(reachable),
            name: here.name.clone(),
            node,
            api: kubernetes.address,
            api_server: kubernetes.api_server.unwrap_or(SocketAddr::new(node, API_SERVER_PORT)),
            controller_manager: kubernetes.controller_manager,
            scheduler: kubernetes.scheduler,
            runtime: kubernetes.runtime,
            outside: None,
            pods,
            services,
        };
        let for_itself = [
            ("address", place.api),
            ("controller_manager", place.controller_manager),
            ("scheduler", place.scheduler),
        ];
        if let Some((name, address)) = for_itself.iter().find(|(_, address)| !address.ip().is_loopback()) {
            return Err(format!(
                "kubernetes.{name} is {address}, but only this machine uses it: set a loopback address"
            ));
        }
        let server = place.api_server.ip();
        if server.is_unspecified() || server.is_loopback() != node.is_loopback() {
            return Err(format!(
                "the API server would listen on {server}, but other nodes reach this one at {node}: set \
                 kubernetes.api_server to an address that they can reach"
            ));
        }
        let is_label = |label: &str| !label.is_empty() && !label.starts_with('-') && !label.ends_with('-');
        let is_known = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '.');
        if place.has_own_machine() && !(place.name.chars().all(is_known) && place.name.split('.').all(is_label)) {
            return Err(format!(
                "{:?} is not a valid name for a Kubernetes node: use lower-case letters, digits, - and . (RFC 1123)",
                place.name
            ));
        }
        Ok(place)
    }

    /// Adds the addresses that the cluster declares, or returns the reason why the node does not fit them.
    pub fn with(mut self, face: &FaceSpec, nodes: usize) -> Result<Self, String> {
        if let FaceSpec::Kubernetes { outside, .. } = face {
            // An IPv6 address may lack the brackets that the URLs of kubeconfigs need.
            let address = outside.as_deref().and_then(HostAndPort::split);
            self.outside = address
                .filter(|address| !address.is_split_address())
                .map(|address| address.to_string());
        }
        [self.pods, self.services] = face.addresses();
        if !self.has_own_machine() {
            return Ok(self);
        }
        for (range, of, name) in [
            (self.pods, "Pods", "podCIDR"),
            (self.services, "Services", "serviceCIDR"),
        ] {
            if let IpAddr::V4(node) = self.node
                && range.contains(node)
            {
                return Err(format!(
                    "this machine has the address {node}, which is in the range {range} of {of}: declare another range \
                     as face.{name}, in a new cluster"
                ));
            }
        }
        if nodes > 1 << (POD_BITS - self.pods.bits()) {
            return Err(format!(
                "the cluster has {nodes} nodes, but {} has Pod addresses for fewer: declare a larger range as \
                 face.podCIDR, in a new cluster",
                self.pods
            ));
        }
        Ok(self)
    }

    /// Returns the Pod addresses of the node with this number; none if the range is too small for it.
    pub fn pods_of(&self, number: u32) -> Option<AddressRange> {
        self.pods.part(number, POD_BITS)
    }

    /// Returns the address of the Service by which charts look for the DNS.
    pub const fn dns_service(&self) -> Ipv4Addr {
        self.services.nth(10)
    }

    /// Returns true if the node is alone on its machine and others reach it there. Only such a node can run Pods.
    pub fn has_own_machine(&self) -> bool {
        !self.node.is_loopback()
    }
}

/// Returns the names and addresses under which clients reach the API server, for its certificate.
pub(super) fn api_hosts(place: &KubernetesAddresses) -> Vec<String> {
    let mut hosts: Vec<String> = [
        "localhost",
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
        "kubernetes.default.svc.cluster.local",
        "127.0.0.1",
        &format!("*{USERS_DOMAIN}"),
        // The first of the Services is the API.
        &place.services.nth(1).to_string(),
    ]
    .map(str::to_owned)
    .into();
    let addresses = [place.api_server, place.api, place.controller_manager, place.scheduler];
    // Controller manager and scheduler show the same certificate, also on the node's address.
    let addresses = addresses.map(|address| address.ip()).into_iter().chain([place.node]);
    let addresses = addresses.map(|address| address.to_string());
    let outside = place.outside.as_deref().and_then(HostAndPort::split);
    let outside = outside.map(|address| address.bare_host().to_owned());
    for host in addresses.chain([place.name.clone()]).chain(outside) {
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    hosts
}

/// Returns the flags of an API server, which asks its node about the cluster's users if `serves_users` is set. It
/// signs tokens as the first of the `issuers`.
pub(super) fn api_server(place: &KubernetesAddresses, serves_users: bool, issuers: &[String]) -> Vec<String> {
    let address = place.api_server;
    let of_machines = [
        format!("--kubelet-certificate-authority={KEYS}/ca.crt"),
        format!("--kubelet-client-certificate={KEYS}/kubelet-client.crt"),
        format!("--kubelet-client-key={KEYS}/kubelet-client.key"),
        "--kubelet-preferred-address-types=InternalIP".to_owned(),
    ];
    let mut flags = if place.has_own_machine() {
        Vec::from(of_machines)
    } else {
        Vec::new()
    };
    flags.extend([
        // The node itself, which has the cluster's state in memory. A socket needs no certificates, because only the
        // node's own user and root may connect.
        format!("--etcd-servers=unix://{ETCD_SOCKET}"),
        format!("--bind-address={}", address.ip()),
        format!("--secure-port={}", address.port()),
        format!("--advertise-address={}", address.ip()),
        // The cluster's leader writes the endpoints of the Service `kubernetes`. It notices within a second or two that
        // a server is down; the API servers themselves would take up to 25 s. Without Pods there are no endpoints.
        "--endpoint-reconciler-type=none".to_owned(),
        format!("--cert-dir={KEYS}"),
        format!("--tls-cert-file={KEYS}/server.crt"),
        format!("--tls-private-key-file={KEYS}/server.key"),
        format!("--client-ca-file={KEYS}/ca.crt"),
        format!("--requestheader-client-ca-file={KEYS}/front-proxy-ca.crt"),
        "--requestheader-allowed-names=front-proxy-client".to_owned(),
        "--requestheader-username-headers=X-Remote-User".to_owned(),
        "--requestheader-group-headers=X-Remote-Group".to_owned(),
        "--requestheader-extra-headers-prefix=X-Remote-Extra-".to_owned(),
        format!("--proxy-client-cert-file={KEYS}/front-proxy.crt"),
        format!("--proxy-client-key-file={KEYS}/front-proxy.key"),
        format!("--service-account-key-file={KEYS}/accounts.pub"),
        format!("--service-account-signing-key-file={KEYS}/accounts.key"),
        format!("--service-cluster-ip-range={}", place.services),
        "--enable-admission-plugins=NodeRestriction".to_owned(),
        "--allow-privileged=true".to_owned(),
        "--profiling=false".to_owned(),
        // These features identify an API server by the name of its machine, which several share here.
        "--feature-gates=APIServerIdentity=false,UnknownVersionInteroperabilityProxy=false".to_owned(),
        // A server that stops keeps serving for a moment, until all nodes know that it is not ready. Then it sends
        // clients elsewhere, and exits after the last answer.
        "--shutdown-delay-duration=1s".to_owned(),
        "--shutdown-send-retry-after=true".to_owned(),
    ]);
    flags.extend(
        issuers
            .iter()
            .map(|issuer| format!("--service-account-issuer={issuer}")),
    );
    if serves_users {
        flags.extend([
            format!("--authorization-config={KEYS}/{AUTHORIZERS}"),
            format!("--authentication-token-webhook-config-file={KEYS}/{WEBHOOK_KUBECONFIG}"),
            "--authentication-token-webhook-version=v1".to_owned(),
            "--authentication-token-webhook-cache-ttl=0s".to_owned(),
        ]);
    } else {
        flags.push("--authorization-mode=Node,RBAC".to_owned());
    }
    flags
}

pub(super) fn controller_manager(address: SocketAddr, lease: Duration) -> Vec<String> {
    let own = [
        format!("--service-account-private-key-file={KEYS}/accounts.key"),
        format!("--root-ca-file={KEYS}/ca.crt"),
        "--use-service-account-credentials=true".to_owned(),
    ];
    let mut flags = client("controller-manager", address, lease);
    flags.extend(own);
    flags
}

pub(super) fn scheduler(address: SocketAddr, lease: Duration, has_config: bool) -> Vec<String> {
    let mut flags = client("scheduler", address, lease);
    flags.extend(has_config.then(|| format!("--config={KEYS}/{SCHEDULER_CONFIG}")));
    flags
}

/// The flags that a declaration adds for a component.
#[derive(Debug, Default, PartialEq)]
pub(super) struct DeclaredFlags {
    pub arguments: Vec<String>,
    /// The files that they name. The component restarts when those change.
    pub reads: Vec<PathBuf>,
}

/// Returns the declared flags of a component.
pub(super) fn declared(face: &FaceSpec, program: &str) -> DeclaredFlags {
    let FaceSpec::Kubernetes { flags, .. } = face else {
        return DeclaredFlags::default();
    };
    let flags = || flags.get(program).into_iter().flatten();
    let is_read = |(flag, value): &(&String, &String)| {
        (flag.ends_with("-file") || flag.ends_with("-config")) && value.starts_with('/')
    };
    let arguments = flags().map(|(flag, value)| format!("--{flag}={value}")).collect();
    let reads = flags().filter(is_read).map(|(_, value)| PathBuf::from(value)).collect();
    DeclaredFlags { arguments, reads }
}

/// Returns the flags that controller manager and scheduler have in common: both use the local endpoint of the API, and
/// answer health checks.
fn client(name: &str, address: SocketAddr, lease_duration: Duration) -> Vec<String> {
    let kubeconfig = format!("{KEYS}/{name}.kubeconfig");
    let mut flags = vec![
        format!("--kubeconfig={kubeconfig}"),
        format!("--authentication-kubeconfig={kubeconfig}"),
        format!("--authorization-kubeconfig={kubeconfig}"),
        format!("--bind-address={}", address.ip()),
        format!("--secure-port={}", address.port()),
        format!("--tls-cert-file={KEYS}/server.crt"),
        format!("--tls-private-key-file={KEYS}/server.key"),
        "--profiling=false".to_owned(),
        "--leader-elect=true".to_owned(),
    ];
    flags.extend(lease(lease_duration));
    flags
}

#[cfg(test)]
mod tests {
    use revoada_core::declaration::is_set_by_nodes;

    use super::*;

    fn place(name: &str, listen: &str, kubernetes: &str) -> Result<KubernetesAddresses, String> {
        KubernetesAddresses::of(&KubernetesPlace {
            name: name.to_owned(),
            folder: PathBuf::new(),
            address: listen.parse::<SocketAddr>().unwrap().ip(),
            https: None,
            watchdog: None,
            config: Some(serde_saphyr::from_str(&format!("{{{kubernetes}}}")).unwrap()),
        })
    }

    #[test]
    fn a_node_with_a_non_loopback_address_has_its_own_machine_and_lists_its_api_hosts() {
        let alone = place("a", "10.0.0.1:7100", "").unwrap();
        assert!(alone.has_own_machine());
        assert_eq!(alone.api_server, "10.0.0.1:6444".parse().unwrap());
        assert_eq!(alone.api, "127.0.0.1:6443".parse().unwrap());
        assert!(api_hosts(&alone).contains(&"10.0.0.1".to_owned()));
        for (outside, host) in [
            ("api.example.org:6444", "api.example.org"),
            ("[2001:db8::1]:1", "2001:db8::1"),
        ] {
            let outside = Some(outside.to_owned());
            let place = KubernetesAddresses {
                outside,
                ..alone.clone()
            };
            assert!(api_hosts(&place).contains(&host.to_owned()));
        }
        let among_others = place("A_1", "127.0.0.1:7100", "api_server: '127.0.0.1:7'").unwrap();
        assert!(!among_others.has_own_machine());
    }

    #[test]
    fn an_outside_ipv6_address_gets_brackets_and_is_ignored_without_a_port() {
        for (declared, used) in [("fd00::1:6444", Some("[fd00::1]:6444")), ("fd00::1", None)] {
            let mut face = FaceSpec::kubernetes("1.36");
            if let FaceSpec::Kubernetes { outside, .. } = &mut face {
                *outside = Some(declared.to_owned());
            }
            let place = place("a", "10.0.0.1:7100", "").unwrap().with(&face, 1).unwrap();
            assert_eq!(place.outside.as_deref(), used);
        }
    }

    #[test]
    fn flags_that_the_nodes_set_are_reserved() {
        const ADDED: [&str; 2] = ["enable-admission-plugins", "feature-gates"];
        let place = place("a", "10.0.0.1:7100", "").unwrap();
        let lease = Duration::from_secs(8);
        for (program, flags) in [
            ("kube-apiserver", api_server(&place, false, &["https://a".to_owned()])),
            (
                "kube-controller-manager",
                controller_manager(place.controller_manager, lease),
            ),
            ("kube-scheduler", scheduler(place.scheduler, lease, true)),
        ] {
            for flag in flags {
                let name = flag.trim_start_matches('-').split('=').next().unwrap();
                // Of these, upstream takes several.
                assert!(
                    is_set_by_nodes(program, name) || ADDED.contains(&name),
                    "{program} {flag}"
                );
            }
        }
    }

    #[test]
    fn declared_flags_become_arguments_and_their_input_files_are_listed() {
        let mut face = FaceSpec::kubernetes("1.36");
        if let FaceSpec::Kubernetes { flags, .. } = &mut face {
            let given = [
                ("audit-log-path", "/var/log/a"),
                ("audit-policy-file", "/etc/p"),
                ("v", "4"),
            ];
            let given = given.map(|(flag, value)| (flag.to_owned(), value.to_owned()));
            flags.insert("kube-apiserver".to_owned(), given.into());
        }
        let DeclaredFlags { arguments, reads } = declared(&face, "kube-apiserver");
        assert_eq!(
            arguments,
            ["--audit-log-path=/var/log/a", "--audit-policy-file=/etc/p", "--v=4"]
        );
        assert_eq!(reads, [PathBuf::from("/etc/p")]);
        assert_eq!(declared(&face, "kube-scheduler"), DeclaredFlags::default());
    }

    #[test]
    fn cidrs_are_refused_if_they_contain_a_node_address_or_are_too_small() {
        let place = |listen| place("a", listen, "").unwrap();
        let face = FaceSpec::kubernetes("1.36");
        let alone = place("10.0.0.1:7100").with(&face, 256).unwrap();
        assert_eq!(alone.pods_of(7).unwrap().to_string(), "10.244.7.0/24");
        assert_eq!(alone.dns_service(), Ipv4Addr::new(10, 96, 0, 10));
        for (listen, nodes, expected) in [
            ("10.96.3.4:7100", 3, "serviceCIDR"),
            ("10.244.0.9:7100", 3, "podCIDR"),
            ("10.0.0.1:7100", 257, "podCIDR"),
        ] {
            let refused = place(listen).with(&face, nodes).unwrap_err();
            assert!(refused.contains(expected), "{refused}");
        }
    }

    #[test]
    fn leader_election_timeouts_of_controllers_follow_the_lease() {
        let lease = lease(Duration::from_secs(15));
        assert!(lease[0].ends_with("=15000ms") && lease[1].ends_with("=10000ms") && lease[2].ends_with("=2000ms"));
    }

    #[test]
    fn unusable_addresses_and_invalid_node_names_are_refused() {
        for (name, listen, kubernetes, what) in [
            ("a", "10.0.0.1:7100", "address: '10.0.0.1:6443'", "kubernetes.address"),
            ("a", "10.0.0.1:7100", "scheduler: '0.0.0.0:1'", "kubernetes.scheduler"),
            (
                "a",
                "10.0.0.1:7100",
                "api_server: '127.0.0.1:6444'",
                "kubernetes.api_server",
            ),
            ("a", "0.0.0.0:7100", "", "kubernetes.api_server"),
            ("A_1", "10.0.0.1:7100", "", "A_1"),
        ] {
            let refused = place(name, listen, kubernetes).unwrap_err();
            assert!(refused.contains(what), "{refused}");
        }
    }
}
