//! The administrator's settings for the floating address, and its state as users see it.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The longest path of a program (`PATH_MAX`).
const PATH_BYTES_MAX: usize = 4_096;

/// The settings of the floating address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FloatingSettings {
    /// The address.
    pub address: IpAddr,
    /// The program that a node runs when it becomes the owner, for networks that ignore ARP and NDP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takeover_program: Option<PathBuf>,
}

/// Settings that cannot work.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidFloatingSettings {
    /// The address is of a kind that no interface can have, or that other machines cannot reach.
    #[error("{0} cannot be a floating address: choose a free unicast address of the nodes' network")]
    Address(IpAddr),
    /// The program's path is relative.
    #[error("--takeover-program needs an absolute path, at which every trusted node has the program")]
    Program,
    /// A node has the address for itself, or another machine answers for it.
    #[error("{address} is in use ({by}): choose a free address outside the range of your DHCP server")]
    InUse {
        /// The address.
        address: IpAddr,
        /// The finding of a node.
        by: String,
    },
    /// Every node has an obstacle.
    #[error("no node can hold {address}: {reasons}")]
    NoNode {
        /// The address.
        address: IpAddr,
        /// The obstacles, each with its nodes.
        reasons: String,
    },
}

impl FloatingSettings {
    /// Checks the settings, without asking any node.
    ///
    /// # Errors
    /// The first setting that cannot work.
    pub fn validate(&self) -> Result<(), InvalidFloatingSettings> {
        let address = self.address;
        let is_special = match address {
            IpAddr::V4(v4) => v4.is_link_local() || matches!(v4.octets()[0], 0 | 240..),
            IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.to_ipv4().is_some(),
        };
        if is_special || address.is_loopback() || address.is_multicast() {
            return Err(InvalidFloatingSettings::Address(address));
        }
        let is_program = |path: &PathBuf| path.is_absolute() && path.as_os_str().len() < PATH_BYTES_MAX;
        match self.takeover_program.as_ref().is_none_or(is_program) {
            true => Ok(()),
            false => Err(InvalidFloatingSettings::Program),
        }
    }
}

/// The state of the floating address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FloatingStatus {
    /// The address.
    pub address: IpAddr,
    /// The name of the node that the leader has chosen.
    pub node: Option<String>,
    /// That node has reported that it holds the address.
    pub is_held: bool,
    /// The number of the choice. It rises with each move.
    pub epoch: u64,
    /// The reasons why nodes cannot hold the address, and conflicts with other machines.
    #[serde(default)]
    pub problems: Vec<String>,
}

impl fmt::Display for FloatingStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.node, self.is_held) {
            (Some(node), true) => write!(f, "{} is on {node}", self.address),
            (Some(node), false) => write!(f, "{} is assigned to {node}, which has not confirmed it", self.address),
            (None, _) => write!(f, "{} is on no node", self.address),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_that_other_machines_can_reach_are_accepted() {
        let is_valid = |address: &str| {
            let address = address.parse().unwrap();
            FloatingSettings {
                address,
                takeover_program: None,
            }
            .validate()
            .is_ok()
        };
        assert!(is_valid("192.168.1.50") && is_valid("fd00::50"));
        let refused = "0.0.0.0 127.0.0.5 169.254.1.1 224.0.0.18 255.255.255.255 :: ::1 fe80::1 ff02::1 ::ffff:10.0.0.1";
        for address in refused.split(' ') {
            assert!(!is_valid(address), "{address}");
        }
    }
}
