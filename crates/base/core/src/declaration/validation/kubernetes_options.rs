//! Validates the services of the Kubernetes API and the settings of its components.

use core::net::{IpAddr, SocketAddr};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::DeclarationValidator;
use crate::declaration::component_config::ComponentConfig;
use crate::declaration::duration;
use crate::declaration::finding::FindingCode;
use crate::declaration::kubernetes_options::{DeclaredDns, KubernetesOptions};
use crate::declaration::reader::join;
use crate::declaration::tree::quoted;

/// Upstream stores a lease in whole seconds, and a holder needs time for several attempts to renew it.
const LEASES: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(600);
/// CoreDNS refuses more servers for one zone.
const ZONE_SERVERS_MAX: usize = 15;

/// Fields of a component's configuration that a declaration must not set, and the reason.
type ReservedFields = (&'static [&'static str], &'static str);

const SET_BY_NODES: &str = "the nodes set it themselves";
const SCHEDULER: &[ReservedFields] = &[
    (&["apiVersion", "kind", "enableProfiling"], SET_BY_NODES),
    (&["clientConnection.kubeconfig"], "authentication relies on it"),
    (&["leaderElection"], "it follows from face.controllerLease"),
];
const KUBELET: &[ReservedFields] = &[
    (
        &[
            "apiVersion",
            "kind",
            "clusterDomain",
            "healthzBindAddress",
            "healthzPort",
            "port",
            "registerNode",
        ],
        SET_BY_NODES,
    ),
    (
        &[
            "authentication",
            "authorization",
            "featureGates.RotateKubeletServerCertificate",
            "readOnlyPort",
            "rotateCertificates",
            "serverTLSBootstrap",
            "tlsCertFile",
            "tlsPrivateKeyFile",
        ],
        "authentication relies on it",
    ),
    (
        &[
            "cgroupsPerQOS",
            "containerRuntimeEndpoint",
            "enableControllerAttachDetach",
        ],
        "fencing relies on it",
    ),
];
const KUBE_PROXY: &[ReservedFields] = &[
    (
        &[
            "apiVersion",
            "kind",
            "clusterCIDR",
            "enableProfiling",
            "healthzBindAddress",
            "hostnameOverride",
        ],
        SET_BY_NODES,
    ),
    (&["clientConnection.kubeconfig"], "authentication relies on it"),
    (&["metricsBindAddress"], "it follows from face.metrics.kubeProxy"),
];

impl DeclarationValidator<'_> {
    pub(super) fn kubernetes_options(&mut self, options: &KubernetesOptions, has_folder: bool) {
        if options.managed_programs && has_folder {
            let message = "with managedPrograms, the nodes get the binaries from the cluster";
            self.report(FindingCode::InvalidValue, "face.programs", message, "remove it");
        }
        let mut ports = options.services.privileged_ports.iter();
        if let Some(port) = ports.find(|port| !(1..1024).contains(*port)) {
            let (path, message) = (
                "face.services.privilegedPorts",
                format!("{port} is not between 1 and 1023"),
            );
            let remedy = "remove it; higher ports need no permission";
            self.report(FindingCode::NumberOutOfRange, path, message, remedy);
        }
        if let Some(lease) = options.controller_lease.filter(|lease| !LEASES.contains(lease)) {
            let message = format!("{} is not between 2s and 10m", duration::text(lease));
            let remedy = "write a duration such as 15s";
            self.report(FindingCode::NumberOutOfRange, "face.controllerLease", message, remedy);
        }
        if let Some(issuer) = options.service_account_issuer.as_ref().filter(|text| !is_issuer(text)) {
            let message = format!("{} is not an https URL without query and fragment", quoted(issuer));
            let remedy = "write it like https://id.example.org/lab";
            self.report(FindingCode::InvalidValue, "face.serviceAccountIssuer", message, remedy);
        }
        self.component_config("face.scheduler", &options.scheduler, SCHEDULER);
        self.component_config("face.kubelet", &options.kubelet, KUBELET);
        self.component_config("face.kubeProxy", &options.kube_proxy, KUBE_PROXY);
        if options.kube_proxy.has_text("mode", "ipvs") {
            let message =
                "the mode ipvs would give every machine the addresses of LoadBalancers, which are the nodes' own";
            self.report(
                FindingCode::InvalidValue,
                "face.kubeProxy.mode",
                message,
                "write nftables or iptables",
            );
        }
        self.dns(&options.dns);
    }

    fn component_config(&mut self, path: &str, config: &ComponentConfig, reserved: &[ReservedFields]) {
        for (fields, why) in reserved {
            for field in fields.iter().filter(|field| config.sets(field)) {
                let (path, message) = (format!("{path}.{field}"), format!("it cannot be declared: {why}"));
                self.report(FindingCode::InvalidValue, &path, message, "remove it");
            }
        }
    }

    fn dns(&mut self, dns: &DeclaredDns) {
        let is_address = |text: &str| text.parse::<IpAddr>().is_ok();
        let is_server = |text: &str| is_address(text) || text.parse::<SocketAddr>().is_ok_and(|at| at.port() > 0);
        self.dns_names(
            "face.dns.forward",
            &dns.forward,
            is_server,
            "10.0.0.53 or 10.0.0.53:5353",
        );
        self.dns_names("face.dns.hosts", &dns.hosts, is_address, "10.0.0.5");
        for (zone, _) in dns.forward.iter().filter(|(_, all)| all.len() > ZONE_SERVERS_MAX) {
            let message = format!("it has more than {ZONE_SERVERS_MAX} servers");
            let path = join("face.dns.forward", zone);
            self.report(FindingCode::InvalidValue, &path, message, "remove some");
        }
    }

    fn dns_names(
        &mut self,
        path: &str,
        names: &BTreeMap<String, Vec<String>>,
        is_valid: impl Fn(&str) -> bool,
        example: &str,
    ) {
        for (name, addresses) in names {
            let path = join(path, name);
            let (message, remedy) = if !is_dns_name(name) {
                let remedy = "write it like corp.example: in lower case, and without a dot at the end";
                (format!("{} is not a DNS name", quoted(name)), remedy.to_owned())
            } else if matches!(name.as_str(), "local" | "cluster.local") || name.ends_with(".cluster.local") {
                let message = "Kubernetes answers for cluster.local".to_owned();
                (message, "choose another name".to_owned())
            } else if let Some(address) = addresses.iter().find(|address| !is_valid(address)) {
                let message = format!("{} is not an IP address", quoted(address));
                (message, format!("write it like {example}"))
            } else if addresses.is_empty() && self.were_parsed(&[&format!("{path}[0]")]) {
                ("it has no address".to_owned(), format!("add one, like {example}"))
            } else {
                continue;
            };
            self.report(FindingCode::InvalidValue, &path, message, remedy);
        }
    }
}

/// Returns true for an issuer that OpenID Connect Discovery 1.0 §3 allows. It has no comma, at which the API server's
/// flags for audiences are split.
fn is_issuer(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._~:/".contains(c);
    text.strip_prefix("https://").is_some_and(|rest| {
        let authority = rest.split('/').next().unwrap_or_default();
        let (host, port) = authority.split_once(':').unwrap_or((authority, "443"));
        is_dns_name(&host.to_ascii_lowercase()) && port.parse::<u16>().is_ok() && rest.chars().all(is_plain)
    })
}

/// Returns true for a name of RFC 1123 §2.1 in lower case.
fn is_dns_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_label = |label: &str| {
        (1..=63).contains(&label.len()) && label.trim_matches('-') == label && label.bytes().all(is_plain)
    };
    name.len() <= 253 && name.split('.').all(is_label)
}
