//! Settings of the Kubernetes API beside its version: the IP ranges of the cluster, and flags of the Kubernetes
//! components.

use core::net::Ipv4Addr;
use std::fmt;
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net};

use crate::cidr::parse_cidr;

/// The default IP range of Pods, as in the examples of Kubernetes.
pub const PODS: AddressRange = AddressRange(Ipv4Net::new_assert(Ipv4Addr::new(10, 244, 0, 0), 16));
/// The default IP range of Services.
pub const SERVICES: AddressRange = AddressRange(Ipv4Net::new_assert(Ipv4Addr::new(10, 96, 0, 0), 16));

/// A range of IPv4 addresses, such as `10.244.0.0/16` (RFC 4632 §3.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddressRange(Ipv4Net);

impl AddressRange {
    /// Returns the length of the prefix in bits.
    pub const fn bits(self) -> u8 {
        self.0.prefix_len()
    }

    /// Returns true if the range contains the address.
    pub fn contains(self, address: Ipv4Addr) -> bool {
        self.0.contains(&address)
    }

    /// Returns true if the ranges have an address in common.
    pub fn overlaps(self, other: Self) -> bool {
        self.0.contains(&other.0) || other.0.contains(&self.0)
    }

    /// Returns the address at this offset from the first one.
    pub const fn nth(self, number: u32) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.0.addr().to_bits().wrapping_add(number))
    }

    /// Returns the subrange with this number among those with a prefix of `bits` bits; none if there are fewer.
    pub fn part(self, number: u32, bits: u8) -> Option<Self> {
        let more = bits.checked_sub(self.bits()).filter(|_| bits <= 32)?;
        let first = self.nth((u64::from(number) << (32 - bits)) as u32);
        (u64::from(number) < 1 << more).then(|| Self(Ipv4Net::new_assert(first, bits)))
    }
}

impl From<AddressRange> for IpNet {
    fn from(range: AddressRange) -> Self {
        Self::V4(range.0)
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The string is not a range of IPv4 addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoAddressRange;

impl FromStr for AddressRange {
    type Err = NoAddressRange;

    fn from_str(text: &str) -> Result<Self, NoAddressRange> {
        match parse_cidr(text) {
            // The bits of the first address after the prefix must be zero.
            Some(IpNet::V4(range)) if range == range.trunc() => Ok(Self(range)),
            _ => Err(NoAddressRange),
        }
    }
}

/// The flags that the nodes set themselves, by component, and those on which authentication, fencing or the nodes rely.
const SET: [(&str, &[&str]); 4] = [
    (
        "kube-apiserver",
        &[
            "advertise-address",
            "allow-privileged",
            "anonymous-auth",
            "authorization-config",
            "authorization-mode",
            "bind-address",
            "cert-dir",
            "client-ca-file",
            "endpoint-reconciler-type",
            "etcd-prefix",
            "etcd-servers",
            "kubelet-certificate-authority",
            "kubelet-client-certificate",
            "kubelet-client-key",
            "kubelet-preferred-address-types",
            "profiling",
            "proxy-client-cert-file",
            "proxy-client-key-file",
            "requestheader-allowed-names",
            "requestheader-client-ca-file",
            "requestheader-extra-headers-prefix",
            "requestheader-group-headers",
            "requestheader-username-headers",
            "secure-port",
            "service-account-issuer",
            "service-account-key-file",
            "service-account-signing-key-file",
            "service-cluster-ip-range",
            "shutdown-delay-duration",
            "shutdown-send-retry-after",
            "tls-cert-file",
            "tls-private-key-file",
        ],
    ),
    (
        "kube-controller-manager",
        &[
            "authentication-kubeconfig",
            "authorization-kubeconfig",
            "bind-address",
            "kubeconfig",
            "leader-elect",
            "leader-elect-lease-duration",
            "leader-elect-renew-deadline",
            "leader-elect-retry-period",
            "profiling",
            "root-ca-file",
            "secure-port",
            "service-account-private-key-file",
            "tls-cert-file",
            "tls-private-key-file",
            "use-service-account-credentials",
        ],
    ),
    (
        "kube-scheduler",
        &[
            "authentication-kubeconfig",
            "authorization-kubeconfig",
            "bind-address",
            "config",
            "kubeconfig",
            "leader-elect",
            "leader-elect-lease-duration",
            "leader-elect-renew-deadline",
            "leader-elect-retry-period",
            "profiling",
            "secure-port",
            "tls-cert-file",
            "tls-private-key-file",
        ],
    ),
    (
        "kubelet",
        &[
            "anonymous-auth",
            "authentication-token-webhook",
            "authentication-token-webhook-cache-ttl",
            "authorization-mode",
            "authorization-webhook-cache-authorized-ttl",
            "authorization-webhook-cache-unauthorized-ttl",
            "bootstrap-kubeconfig",
            "cert-dir",
            "cgroups-per-qos",
            "client-ca-file",
            "cluster-domain",
            "config",
            "config-dir",
            "container-runtime-endpoint",
            "enable-controller-attach-detach",
            "healthz-bind-address",
            "healthz-port",
            "hostname-override",
            "kubeconfig",
            "node-ip",
            "port",
            "read-only-port",
            "register-node",
            "root-dir",
            "rotate-certificates",
            "rotate-server-certificates",
            "tls-cert-file",
            "tls-private-key-file",
        ],
    ),
];

/// Returns the field of the API that sets a flag which [`is_set_by_nodes`] reserves, if there is one.
pub(super) fn field_for(program: &str, flag: &str) -> Option<&'static str> {
    match (program, flag) {
        (_, "service-account-issuer") => Some("serviceAccountIssuer"),
        (_, "leader-elect-lease-duration" | "leader-elect-renew-deadline" | "leader-elect-retry-period") => {
            Some("controllerLease")
        }
        ("kube-controller-manager", "bind-address") => Some("metrics.controllerManager"),
        ("kube-scheduler", "bind-address") => Some("metrics.scheduler"),
        ("kube-scheduler", "config") => Some("scheduler"),
        ("kubelet", "config" | "config-dir") => Some("kubelet"),
        _ => None,
    }
}

/// Returns the names of the components that accept flags.
pub fn programs_with_flags() -> impl Iterator<Item = &'static str> {
    SET.into_iter().map(|(program, _)| program)
}

/// Returns true if a declaration must not set this flag of a component.
pub fn is_set_by_nodes(program: &str, flag: &str) -> bool {
    let own = SET.iter().find(|(name, _)| *name == program);
    own.is_some_and(|(_, flags)| flags.contains(&flag))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(text: &str) -> AddressRange {
        text.parse().unwrap()
    }

    #[test]
    fn a_range_parses_only_from_an_ipv4_cidr_without_host_bits() {
        for text in ["10.244.0.0/16", "0.0.0.0/0", "10.0.0.1/32", "10.96.0.16/28"] {
            assert_eq!(range(text).to_string(), text);
        }
        for text in [
            "10.244.1.0/16",
            "10.0.0.0",
            "10.0.0.0/33",
            "fd00::/8",
            "10.0.0.0/-1",
            "",
        ] {
            assert_eq!(text.parse::<AddressRange>(), Err(NoAddressRange), "{text}");
        }
    }

    #[test]
    fn ranges_overlap_where_one_is_in_the_other() {
        let [all, pods, one, services] = [range("0.0.0.0/0"), PODS, range("10.244.7.0/24"), SERVICES];
        assert!(all.overlaps(services) && pods.overlaps(one) && one.overlaps(pods) && !pods.overlaps(services));
        assert!(one.contains(Ipv4Addr::new(10, 244, 7, 255)) && !one.contains(Ipv4Addr::new(10, 244, 8, 0)));
    }

    #[test]
    fn a_range_yields_its_nth_subnet_and_address() {
        assert_eq!(PODS.part(7, 24), Some(range("10.244.7.0/24")));
        assert_eq!(PODS.part(255, 24), Some(range("10.244.255.0/24")));
        assert_eq!((PODS.part(256, 24), PODS.part(0, 8)), (None, None));
        assert_eq!(SERVICES.nth(10), Ipv4Addr::new(10, 96, 0, 10));
    }
}
