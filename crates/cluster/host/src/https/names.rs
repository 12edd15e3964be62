//! The names and addresses for a node's certificate.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr};

use revoada_core::limits;
use revoada_store::access::login::CLUSTER_SERVER_NAME;
use revoada_system::ipv6_table::{self, Ipv6InterfaceAddress};
use rustls::pki_types::ServerName;

use crate::boot::BootError;
use crate::config::HttpConfig;
use crate::floating_address::KnownFloatingAddress;

/// The kernel's IPv4 routes as a tree, in which `/32 host LOCAL` follows each address of this machine.
const IPV4_ROUTES: &str = "/proc/net/fib_trie";

/// The names that a node's configuration gives it.
#[derive(Debug)]
pub(super) struct CertificateNames {
    configured: Vec<String>,
    listen: IpAddr,
    floating: Option<KnownFloatingAddress>,
}

/// Returns true for an IP address, a host name, or a host name after `*.`.
fn is_certifiable(name: &str) -> bool {
    !name.ends_with('.') && ServerName::try_from(name.strip_prefix("*.").unwrap_or(name)).is_ok()
}

impl CertificateNames {
    /// Validates the configured names. The node's name counts only if it is a host name.
    pub fn validate(node: &str, http: &HttpConfig) -> Result<Self, BootError> {
        if let Some(name) = http.names.iter().find(|name| !is_certifiable(name)) {
            return Err(BootError::Certificate {
                what: format!("http.names: {name:?} is not a host name such as api.example.org, nor an IP address"),
            });
        }
        let always = [node, "localhost", CLUSTER_SERVER_NAME].map(str::to_owned);
        Ok(Self {
            configured: always.into_iter().chain(http.names.iter().cloned()).collect(),
            listen: http.listen.ip(),
            floating: None,
        })
    }

    /// Adds the floating address. Every node has it in its certificate all the time, so that it can take over at once.
    pub fn with_floating(self, floating: KnownFloatingAddress) -> Self {
        let floating = Some(floating);
        Self { floating, ..self }
    }

    /// Returns all names and addresses that the node has now, sorted. Reads files of the kernel.
    pub fn present(&self, announced: IpAddr) -> Vec<String> {
        let mut addresses = vec![self.listen, announced, Ipv4Addr::LOCALHOST.into()];
        addresses.extend(self.floating.as_ref().and_then(KnownFloatingAddress::get));
        if self.listen.is_unspecified() {
            let ipv4 = fs::read_to_string(IPV4_ROUTES).unwrap_or_default();
            // A listener on all IPv6 addresses has those of IPv4 as well.
            let ipv6 = self.listen.is_ipv6().then(ipv6_table::read);
            let found = interface_addresses(&ipv4, &ipv6.unwrap_or_default());
            addresses.extend(found.into_iter().take(limits::HTTPS_INTERFACE_ADDRESSES_MAX));
        }
        addresses.retain(|address| !address.is_unspecified());
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let names = self.configured.iter().cloned().chain([host]);
        let names = names.chain(addresses.iter().map(ToString::to_string));
        let names = names.filter(|name| is_certifiable(name));
        let names: BTreeSet<String> = names.map(|name| name.to_ascii_lowercase()).collect();
        names.into_iter().collect()
    }
}

/// Returns the addresses in the text of [`IPV4_ROUTES`] and in `ipv6`, but for those of a single link.
fn interface_addresses(ipv4: &str, ipv6: &[Ipv6InterfaceAddress]) -> BTreeSet<IpAddr> {
    let (mut addresses, mut last) = (BTreeSet::new(), None);
    for line in ipv4.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            last = address.parse::<IpAddr>().ok();
        } else if line == "/32 host LOCAL" {
            addresses.extend(last);
        }
    }
    let ipv6 = ipv6.iter().map(|entry| entry.address);
    addresses.extend(ipv6.filter(|address| !address.is_unicast_link_local()).map(IpAddr::V6));
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_of_interfaces_are_read_from_the_kernels_tables() {
        let ipv4 = "Main:\n  +-- 0.0.0.0/0 3 0 5\n     |-- 0.0.0.0\n        /0 universe UNICAST\n     \
                    |-- 10.0.0.7\n        /32 host LOCAL\n     |-- 10.0.0.255\n        /32 link BROADCAST\n     \
                    |-- 127.0.0.0\n        /8 host LOCAL\nLocal:\n     |-- 10.0.0.7\n        /32 host LOCAL\n";
        let ipv6 =
            "fe800000000000000000000000000001 02 40 20 80 eth0\nfd000000000000000000000000000007 02 40 00 80 eth0\n";
        let found: Vec<_> = interface_addresses(ipv4, &ipv6_table::parse(ipv6))
            .iter()
            .map(IpAddr::to_string)
            .collect();
        assert_eq!(found, ["10.0.0.7", "fd00::7"]);
    }

    #[test]
    fn a_name_that_no_certificate_can_have_is_refused_or_left_out() {
        let mut http = HttpConfig::at("0.0.0.0:7200".parse().unwrap());
        http.names = vec!["*.Example.org".to_owned()];
        let names = CertificateNames::validate("node one", &http).unwrap();
        let names = names.present([192, 0, 2, 1].into());
        let has = |name: &str| names.iter().any(|found| found == name);
        assert!(
            has("*.example.org") && has("192.0.2.1") && has("localhost"),
            "{names:?}"
        );
        assert!(!has("node one") && !has("0.0.0.0"), "{names:?}");
        http.names = vec!["a\nb".to_owned()];
        let error = CertificateNames::validate("node-1", &http).unwrap_err();
        assert!(error.to_string().contains(r#"http.names: "a\nb""#), "{error}");
    }
}
