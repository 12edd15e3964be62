//! The section `registry` of a node's configuration. A build without content reads it too.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};

/// The image registry of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RegistryConfig {
    /// The node serves a registry. Without one it still stores content for the others.
    #[serde(skip_serializing_if = "Clone::clone")]
    pub enabled: bool,
    /// Its port on loopback, which the nodes on one machine take over from each other. It is a part of the names of images, so
    /// it has to be the same on every machine.
    pub port: u16,
}

impl RegistryConfig {
    /// The default port.
    pub const USUAL_PORT: u16 = 5555;
    /// No registry.
    pub const OFF: Self = Self {
        enabled: false,
        port: Self::USUAL_PORT,
    };

    /// Returns its address; none if it is off.
    pub fn address(&self) -> Option<SocketAddr> {
        self.enabled
            .then_some(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), self.port))
    }
}

impl Default for RegistryConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            ..Self::OFF
        }
    }
}
