//! The section `kubernetes` of a node's configuration.
//!
//! A build without Kubernetes reads the configuration too, so this is apart from the code that runs it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::quota::Quota;

/// Addresses of the Kubernetes components on this machine. The ports are upstream's by default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KubernetesConfig {
    /// The local endpoint of the Kubernetes API, which forwards to any ready API server of the cluster. Nodes on the
    /// same machine may share it.
    #[serde(default = "api_address")]
    pub address: SocketAddr,
    /// Address of this node's API server, which runs while the node is in the control plane. The default is port 6444
    /// of the address under which other nodes reach this one. If each node has its own server, all of them use the same
    /// port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_server: Option<SocketAddr>,
    /// Address of its kube-controller-manager, which answers health checks there.
    #[serde(default = "controller_manager_address")]
    pub controller_manager: SocketAddr,
    /// Address of its kube-scheduler, which answers health checks there.
    #[serde(default = "scheduler_address")]
    pub scheduler: SocketAddr,
    /// Size limit for the objects and their history, above which the API refuses writes. The default is a quarter of
    /// the machine's memory, shared by all nodes on it, and at most 8 GiB. The smallest quota of all nodes counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<Quota>,
    /// Socket of the container runtime. With one, a node that has its own server runs Pods. The default is containerd's
    /// usual socket, if that exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime: Option<PathBuf>,
}

const fn loopback(port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

const fn api_address() -> SocketAddr {
    loopback(6443)
}

const fn controller_manager_address() -> SocketAddr {
    loopback(10_257)
}

const fn scheduler_address() -> SocketAddr {
    loopback(10_259)
}

impl Default for KubernetesConfig {
    fn default() -> Self {
        Self {
            address: api_address(),
            api_server: None,
            controller_manager: controller_manager_address(),
            scheduler: scheduler_address(),
            quota: None,
            runtime: None,
        }
    }
}

impl KubernetesConfig {
    /// Its addresses, by the names of their fields.
    pub fn addresses(&self) -> impl Iterator<Item = (&'static str, SocketAddr)> {
        let all = [
            ("address", Some(self.address)),
            ("api_server", self.api_server),
            ("controller_manager", Some(self.controller_manager)),
            ("scheduler", Some(self.scheduler)),
        ];
        all.into_iter().filter_map(|(name, address)| Some((name, address?)))
    }
}
