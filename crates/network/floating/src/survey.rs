//! Whether a node can hold the address, and on which interface.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use revoada_system::search_path::is_program;
use rustix::thread::{CapabilitySet, capabilities};
use serde::{Deserialize, Serialize};

use crate::holding::{PROBE_INTERVAL, PROBES};
use crate::interfaces::{Interface, InterfaceAddress, Netlink, bits_of};
use crate::packet_socket::PacketSocket;
use crate::{FloatingSettings, InvalidFloatingSettings};

/// The reason why a node cannot hold the floating address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum FloatingObstacle {
    /// No interface with ARP or NDP is in the address's subnet.
    #[error("the address is not a host's address in any of its subnets (in a cloud, pass --takeover-program)")]
    NoSubnet,
    /// The node lacks a capability.
    #[error("the node needs root, or the capabilities CAP_NET_ADMIN and CAP_NET_RAW")]
    NoPrivilege,
    /// The interface with this name has the address, and no keeper has added it.
    #[error("it is configured on the interface {0}")]
    Configured(String),
    /// The machine with this hardware address answers for it.
    #[error("the machine {0} answers for it")]
    Answered(String),
    /// The interface with this name is down.
    #[error("the interface {0} is down")]
    InterfaceDown(String),
    /// The takeover program is missing, or has failed.
    #[error("the takeover program {0}")]
    Takeover(String),
    /// The node's ingress does not run, or does not answer.
    #[error("its ingress does not answer")]
    NoIngress,
    /// A call to the kernel or to the keeper has failed.
    #[error("{0}")]
    Failed(String),
}

impl FloatingObstacle {
    pub(crate) fn failed(what: &'static str) -> impl Fn(io::Error) -> Self {
        move |error| Self::Failed(format!("cannot {what}: {error}"))
    }
}

/// The interface for the floating address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AddressPlace {
    pub interface: Interface,
    /// The address is in a subnet of the interface, so ARP or NDP decides where its packets go.
    pub is_in_subnet: bool,
}

/// Returns true if `address` can be that of a host in the subnet of `own`.
fn is_host_of(own: &InterfaceAddress, address: IpAddr) -> bool {
    let (own_bits, bits) = match (own.address, address) {
        (IpAddr::V4(own), IpAddr::V4(address)) => (own.to_bits().into(), address.to_bits().into()),
        (IpAddr::V6(own), IpAddr::V6(address)) => (own.to_bits(), address.to_bits()),
        _ => return false,
    };
    let host_length = bits_of(address).saturating_sub(own.prefix_length);
    let host_mask = u128::MAX.checked_shr(128 - u32::from(host_length)).unwrap_or(0);
    let is_broadcast = address.is_ipv4() && bits & host_mask == host_mask;
    own_bits & !host_mask == bits & !host_mask && bits & host_mask != 0 && !is_broadcast
}

/// Returns true if `address` is in the subnet of `own`, an address of this machine.
pub async fn is_in_subnet_of(own: IpAddr, address: IpAddr) -> bool {
    let Ok(netlink) = Netlink::open() else { return false };
    let all = netlink.addresses().await.unwrap_or_default();
    all.iter()
        .any(|found| found.address == own && is_host_of(found, address))
}

/// Finds the interface for the address: the one in its subnet, or else the one that has the address `fallback`.
pub(crate) async fn find_place(
    netlink: &Netlink,
    address: IpAddr,
    fallback: Option<IpAddr>,
) -> Result<AddressPlace, FloatingObstacle> {
    let failed = FloatingObstacle::failed("read the interfaces");
    let mut all = netlink.addresses().await.map_err(&failed)?;
    // Renewing that one would give it a short lifetime, and the machine would lose it.
    if let Some(own) = all.iter().find(|own| own.address == address && !own.is_floating) {
        let interface = netlink.interface(own.interface).await.map_err(&failed)?;
        return Err(FloatingObstacle::Configured(interface.name));
    }
    all.sort_by_key(|own| std::cmp::Reverse(own.prefix_length));
    let in_subnet = all.iter().filter(|own| is_host_of(own, address)).map(|own| (own, true));
    let others = all
        .iter()
        .filter(|own| Some(own.address) == fallback)
        .map(|own| (own, false));
    let mut obstacle = FloatingObstacle::NoSubnet;
    for (own, is_in_subnet) in in_subnet.chain(others) {
        let interface = netlink.interface(own.interface).await.map_err(&failed)?;
        if !interface.is_connected {
            obstacle = FloatingObstacle::InterfaceDown(interface.name);
        } else if interface.mac.is_some() || !is_in_subnet {
            return Ok(AddressPlace {
                interface,
                is_in_subnet,
            });
        }
    }
    Err(obstacle)
}

/// Checks that this machine could hold the address. Other nodes reach this one at `own`.
pub(crate) async fn survey(settings: &FloatingSettings, own: IpAddr) -> Result<AddressPlace, FloatingObstacle> {
    let netlink = Netlink::open().map_err(FloatingObstacle::failed("read the interfaces"))?;
    let program = settings.takeover_program.as_ref();
    let place = find_place(&netlink, settings.address, program.map(|_| own)).await?;
    let needed = CapabilitySet::NET_ADMIN | CapabilitySet::NET_RAW;
    if !capabilities(None).is_ok_and(|sets| sets.effective.contains(needed)) {
        return Err(FloatingObstacle::NoPrivilege);
    }
    match program.filter(|program| !is_program(program)) {
        Some(missing) => Err(FloatingObstacle::Takeover(format!(
            "{} is not an executable file",
            missing.display()
        ))),
        None => Ok(place),
    }
}

/// Checks that this machine could hold an address. Unless it `is_present` already as the cluster's floating address, or a
/// takeover program will move it, it also asks the network whether another machine has it. That takes about a second.
pub async fn survey_new_address(
    settings: &FloatingSettings,
    own: IpAddr,
    is_present: bool,
) -> Result<(), FloatingObstacle> {
    let interface = survey(settings, own).await?.interface;
    let Some(mac) = interface
        .mac
        .filter(|_| !is_present && settings.takeover_program.is_none())
    else {
        return Ok(());
    };
    let failed = FloatingObstacle::failed("ask the network for the address");
    let socket = PacketSocket::open(interface.index, mac, settings.address).map_err(&failed)?;
    for _ in 0..PROBES {
        socket.probe().map_err(&failed)?;
        tokio::time::sleep(PROBE_INTERVAL).await;
        if let Some(other) = socket.last_claimant() {
            return Err(FloatingObstacle::Answered(other.to_string()));
        }
    }
    Ok(())
}

/// Decides about a new address, from each node's name and its result of [`survey_new_address`].
///
/// # Errors
/// The address is in use, or no node can hold it.
pub fn admit(
    address: IpAddr,
    surveys: &[(String, Result<(), FloatingObstacle>)],
) -> Result<(), InvalidFloatingSettings> {
    let mut nodes_by_reason = BTreeMap::<String, Vec<&str>>::new();
    for (node, obstacle) in surveys
        .iter()
        .filter_map(|(node, result)| Some((node, result.as_ref().err()?)))
    {
        if let FloatingObstacle::Configured(_) | FloatingObstacle::Answered(_) = obstacle {
            let by = format!("{node} reports that {obstacle}");
            return Err(InvalidFloatingSettings::InUse { address, by });
        }
        nodes_by_reason.entry(obstacle.to_string()).or_default().push(node);
    }
    if surveys.iter().any(|(_, result)| result.is_ok()) {
        return Ok(());
    }
    let reasons = nodes_by_reason
        .iter()
        .map(|(reason, nodes)| format!("{}: {reason}", nodes.join(", ")));
    let reasons = reasons.collect::<Vec<_>>().join("; ");
    Err(InvalidFloatingSettings::NoNode { address, reasons })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subnet_has_neither_its_own_nor_its_broadcast_address_for_a_host() {
        let is_host = |own: &str, prefix_length, address: &str| {
            let own = InterfaceAddress {
                interface: 2,
                address: own.parse().unwrap(),
                prefix_length,
                is_floating: false,
            };
            is_host_of(&own, address.parse().unwrap())
        };
        assert!(is_host("10.0.0.7", 24, "10.0.0.50") && is_host("10.0.0.7", 23, "10.0.0.255"));
        assert!(is_host("fd00::7", 64, "fd00::50"));
        for address in ["10.0.0.0", "10.0.0.255", "10.0.1.50", "fd00::50"] {
            assert!(!is_host("10.0.0.7", 24, address), "{address}");
        }
        assert!(!is_host("10.0.0.7", 32, "10.0.0.7") && !is_host("fd00::7", 64, "fd01::50"));
    }

    #[test]
    fn an_address_needs_one_able_node_and_no_other_user() {
        let decide = |results: [Result<(), FloatingObstacle>; 2]| {
            let surveys: Vec<_> = ["a", "b"].map(str::to_owned).into_iter().zip(results).collect();
            admit([10, 0, 0, 50].into(), &surveys).map_err(|error| error.to_string())
        };
        assert_eq!(decide([Err(FloatingObstacle::NoSubnet), Ok(())]), Ok(()));
        let refusal = decide([Ok(()), Err(FloatingObstacle::Configured("eth0".to_owned()))]).unwrap_err();
        assert!(
            refusal.contains("in use (b reports that it is configured on the interface eth0)"),
            "{refusal}"
        );
        let refusal = decide([Err(FloatingObstacle::NoPrivilege), Err(FloatingObstacle::NoPrivilege)]).unwrap_err();
        assert!(
            refusal.starts_with("no node can hold 10.0.0.50: a, b: the node needs root"),
            "{refusal}"
        );
    }
}
