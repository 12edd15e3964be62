//! The HTTP proxies of a node, and the addresses of its cluster, which it reaches without them.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::FaceSpec;
use revoada_net::proxy_settings::ProxySettings;
use revoada_rpc::NodeRoster;

use crate::config::NodeConfig;
use crate::floating_address::KnownFloatingAddress;

/// Reads the variables of this process. They do not apply to the nodes that the roster has at the time of a request, to the
/// address of this node's ports, to the floating address, and to the ranges of Kubernetes.
pub(crate) fn of_node(config: &NodeConfig, cluster_file: &ClusterFile, roster: Arc<dyn NodeRoster>) -> ProxySettings {
    let mut fixed = match &cluster_file.declaration().face().spec {
        spec @ FaceSpec::Kubernetes { .. } => spec.addresses().map(IpNet::from).to_vec(),
        _ => Vec::new(),
    };
    fixed.extend(config.jobs.as_ref().and_then(|jobs| jobs.address).map(IpNet::from));
    let floating = KnownFloatingAddress::of(&config.folder);
    ProxySettings::from_environment().bypassed_for(move || {
        let nodes = roster.nodes().into_iter().filter_map(|node| roster.address(&node));
        let addresses = nodes.map(|address| address.ip()).chain(floating.get());
        let single = |address: IpAddr| IpNet::from(address.to_canonical());
        addresses.map(single).chain(fixed.iter().copied()).collect()
    })
}
