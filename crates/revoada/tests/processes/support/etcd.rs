//! Clusters that speak etcd, and where clients find them.

use std::net::Ipv4Addr;

use revoada::core::declaration::{DraftDeclaration, FabricFace};
use revoada::node::config::{EtcdApiConfig, Quota};

use super::{EtcdEndpoint, Hosts, TestCluster, free_address, steady};

/// The room that keys of these clusters have, which is not what they would have by themselves.
pub const ETCD_QUOTA_BYTES: u64 = 3 << 30;

impl TestCluster {
    /// The same as [`TestCluster::start`], with the etcd API without TLS on every node.
    pub async fn start_with_etcd(topology: &str, count: usize) -> Self {
        let mut cluster = Self::prepare_with_etcd(topology, count);
        cluster.start_all();
        cluster.settled().await;
        cluster
    }

    /// The same, before its first start.
    pub fn prepare_with_etcd(topology: &str, count: usize) -> Self {
        Self::prepare_with_etcd_as(topology, count, |_| {})
    }

    /// The same as [`Self::start_with_etcd`], of a cluster that is [`steady`].
    pub async fn start_steady_with_etcd(topology: &str, count: usize) -> Self {
        let mut cluster = Self::prepare_with_etcd_as(topology, count, steady);
        cluster.start_all();
        cluster.settled().await;
        cluster
    }

    /// The same as [`Self::prepare_with_etcd`], of a declaration that is not quite the prescribed one.
    pub fn prepare_with_etcd_as(topology: &str, count: usize, change: fn(&mut DraftDeclaration)) -> Self {
        let mut cluster = Self::prepare_as(topology, count, |draft| {
            draft.face = FabricFace::etcd();
            change(draft);
        });
        for node in &mut cluster.nodes {
            let listen = free_address(node.config.listen.ip()).unwrap();
            node.config.etcd = Some(EtcdApiConfig {
                quota: Some(Quota::Bytes(ETCD_QUOTA_BYTES)),
                ..EtcdApiConfig::at(listen)
            });
        }
        cluster
    }

    /// The same as [`Hosts::prepare`], with the etcd API without TLS on the loopback address of every host.
    pub fn prepare_with_etcd_on(hosts: &Hosts, topology: &str) -> Self {
        let etcd = |draft: &mut DraftDeclaration| draft.face = FabricFace::etcd();
        let mut cluster = Self::prepare_as_at(topology, &hosts.addresses(), etcd);
        for node in &mut cluster.nodes {
            node.config.etcd = Some(EtcdApiConfig::at((Ipv4Addr::LOCALHOST, 2379).into()));
        }
        hosts.house(&mut cluster);
        cluster
    }

    /// Returns the addresses of the etcd API on all nodes.
    pub fn etcd_endpoints(&self) -> Vec<EtcdEndpoint> {
        let endpoints = self.nodes.iter().filter_map(|node| {
            Some(EtcdEndpoint {
                address: node.config.etcd.as_ref()?.listen,
                namespace: node.namespace().map(str::to_owned),
            })
        });
        endpoints.collect()
    }

    /// Returns the URLs of the etcd API on all nodes, separated by commas.
    pub fn etcd_endpoint_list(&self) -> String {
        let urls = self
            .nodes
            .iter()
            .filter_map(|node| Some(node.config.etcd.as_ref()?.url()));
        urls.collect::<Vec<_>>().join(",")
    }
}
