//! Tells the addresses of this machine from those of others.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

/// Returns true if this machine has an address, or the address stands for all of them.
///
/// The kernel routes to an address of its own from that same address. No packet is sent. Binding alone is no
/// proof: with `ip_nonlocal_bind` it succeeds for any address.
pub(crate) fn is_own_address(address: IpAddr) -> bool {
    let any = match address {
        IpAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    let source = || {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect((address, 9))?;
        socket.local_addr()
    };
    // The second address in a subnet is reached from the first, so binding has to tell those from a neighbour's.
    let is_bound = || !allows_foreign_binds(address) && UdpSocket::bind((address, 0)).is_ok();
    address.is_loopback() || address.is_unspecified() || source().is_ok_and(|from| from.ip() == address) || is_bound()
}

fn allows_foreign_binds(address: IpAddr) -> bool {
    let family = if address.is_ipv4() { "ipv4" } else { "ipv6" };
    let setting = std::fs::read_to_string(format!("/proc/sys/net/{family}/ip_nonlocal_bind"));
    !setting.is_ok_and(|value| value.trim() == "0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_for_documentation_is_not_this_machines() {
        let is_own = |address: &str| is_own_address(address.parse().unwrap());
        assert!(is_own("127.0.0.5") && is_own("0.0.0.0"));
        assert!(!is_own("203.0.113.7") && !is_own("2001:db8::7"));
    }
}
