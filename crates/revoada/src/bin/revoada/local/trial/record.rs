//! `cluster.json`: the record of a cluster that `up` created, which later commands follow.

use std::fs;
use std::io;
use std::net::SocketAddr;

use revoada::node::config::{JobsConfig, KubernetesConfig};
use revoada_core::error::ErrorKind;
use revoada_core::{Digest, NodeId};
use revoada_system::durable_file::{self, FileReaders};
use serde::{Deserialize, Serialize};

use super::folder::LocalClusterFolder;
use crate::failure::CliError;

/// The format that this build writes, and the newest that it reads.
const VERSION: u32 = 1;

/// A cluster that `up` made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalClusterRecord {
    /// The format of this file.
    pub version: u32,
    /// The cluster's declared name.
    pub name: String,
    /// The declared topology's name.
    pub topology: String,
    /// The digest of the declaration it was made from.
    pub declaration: Digest,
    /// The digest of the cluster file, which is the cluster's identity.
    #[serde(rename = "genesis")]
    pub cluster_file: Digest,
    /// Fields that are set in every node's config, as `K=V`.
    #[serde(default)]
    pub node_args: Vec<String>,
    /// The port of the registry that all nodes share; none if a version without one has made the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry_port: Option<u16>,
    /// The nodes, in the order of their numbers.
    pub nodes: Vec<NodeEntry>,
}

/// One node of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEntry {
    /// Its name.
    pub name: String,
    /// Its key.
    pub id: NodeId,
    /// The address for other nodes.
    pub mesh: SocketAddr,
    /// The address of the native API over TLS.
    pub http: SocketAddr,
    /// The address of the etcd API; none in a cluster that does not serve it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<SocketAddr>,
    /// The listeners of its Kubernetes; none in a cluster that does not run one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<KubernetesConfig>,
    /// Its addresses for Nomad's API; none in a cluster that does not serve it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jobs: Option<JobsConfig>,
}

impl NodeEntry {
    /// Returns all of its addresses.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        let kubernetes = self.kubernetes.iter().flat_map(KubernetesConfig::addresses);
        let shared = self.jobs.as_ref().and_then(|jobs| jobs.shared_listen);
        self.listeners()
            .chain(kubernetes.map(|(_, address)| address))
            .chain(shared)
    }

    /// Returns the addresses that only this node's own process listens on, so that nobody has them while it does not
    /// run. Those of its Kubernetes are shared, or belong to processes that may outlive it.
    pub fn listeners(&self) -> impl Iterator<Item = SocketAddr> {
        let jobs = self.jobs.as_ref().and_then(|jobs| jobs.listen);
        let all = [self.mesh, self.http].into_iter().chain(self.etcd).chain(jobs);
        all.filter(|address| address.port() != 0)
    }
}

impl LocalClusterRecord {
    /// Returns the format version for a new record.
    pub const fn version() -> u32 {
        VERSION
    }

    /// The record in `folder`; none where no cluster was made.
    pub fn read(folder: &LocalClusterFolder) -> Result<Option<Self>, CliError> {
        Self::read_file(&folder.record())
    }

    /// The record in the file `path`; none where it does not exist.
    pub fn read_file(path: &std::path::Path) -> Result<Option<Self>, CliError> {
        let bytes = match fs::read(path) {
            Ok(bytes) => bytes,
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            Err(error) => return Err(CliError::unreadable(path, &error)),
        };
        let what = || format!("{} is damaged, or was not written by `up`", path.display());
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let Versioned { version } =
            serde_json::from_slice(&bytes).map_err(|error| CliError::because(ErrorKind::Invalid, what(), &error))?;
        if version > VERSION {
            let message = format!(
                "{} has version {version}, and this build reads up to {VERSION}",
                path.display()
            );
            return Err(CliError::new(ErrorKind::Unsupported, message).hint("use a newer revoada"));
        }
        serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|error| CliError::because(ErrorKind::Invalid, what(), &error))
    }

    /// Writes the record.
    pub fn write(&self, path: &std::path::Path) -> Result<(), CliError> {
        let mut text = serde_json::to_vec_pretty(self)
            .map_err(|error| CliError::because(ErrorKind::Invalid, "cannot write the cluster record", &error))?;
        text.push(b'\n');
        durable_file::write(path, &text, FileReaders::Owner)
            .map_err(|error| CliError::file(format!("cannot write {}", path.display()), &error))
    }

    /// Reads the record in `folder`; if there is no cluster, the error suggests what to do.
    pub fn of(folder: &LocalClusterFolder) -> Result<Self, CliError> {
        Self::read(folder)?.ok_or_else(|| {
            CliError::new(
                ErrorKind::Unavailable,
                format!("there is no cluster in {}", folder.root().display()),
            )
            .hint("`revoada up` creates one; `--dir DIR` selects another folder, `--endpoint URL|SOCKET` a node")
        })
    }

    /// The node called `name`.
    pub fn node(&self, name: &str) -> Result<&NodeEntry, CliError> {
        self.nodes.iter().find(|node| node.name == name).ok_or_else(|| {
            let names: Vec<&str> = self.nodes.iter().map(|node| node.name.as_str()).collect();
            CliError::new(ErrorKind::NotFound, format!("the cluster has no node named {name:?}"))
                .hint(format!("its nodes are {}", names.join(", ")))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_of_a_newer_version_is_refused_and_a_malformed_one_is_named_in_the_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.json");
        assert!(LocalClusterRecord::read_file(&path).unwrap().is_none());
        fs::write(&path, r#"{"version":2,"shape":"round"}"#).unwrap();
        assert_eq!(
            LocalClusterRecord::read_file(&path).unwrap_err().kind(),
            ErrorKind::Unsupported
        );
        fs::write(&path, "{").unwrap();
        let error = LocalClusterRecord::read_file(&path).unwrap_err();
        assert!(error.failure.message.contains("cluster.json"), "{error:?}");
        assert_eq!(error.code(), 2);
    }

    #[test]
    fn the_record_of_a_cluster_is_pinned() {
        let text = r#"{
  "version": 1,
  "name": "homelab",
  "topology": "solo",
  "declaration": "d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1d1",
  "genesis": "c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1",
  "node_args": [
    "backup.keep=3"
  ],
  "nodes": [
    {
      "name": "node-1",
      "id": "e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1e1",
      "mesh": "127.0.0.1:7101",
      "http": "127.0.0.1:7201",
      "etcd": "127.0.0.1:2379",
      "kubernetes": {
        "address": "127.0.0.1:6443",
        "controller_manager": "127.0.0.1:10257",
        "scheduler": "127.0.0.1:10259"
      }
    }
  ]
}
"#;
        let record = LocalClusterRecord {
            version: 1,
            name: "homelab".to_owned(),
            topology: "solo".to_owned(),
            declaration: Digest::from_bytes([0xd1; 32]),
            cluster_file: Digest::from_bytes([0xc1; 32]),
            node_args: vec!["backup.keep=3".to_owned()],
            registry_port: None,
            nodes: vec![NodeEntry {
                name: "node-1".to_owned(),
                id: NodeId::from_bytes([0xe1; 32]),
                mesh: "127.0.0.1:7101".parse().unwrap(),
                http: "127.0.0.1:7201".parse().unwrap(),
                etcd: Some("127.0.0.1:2379".parse().unwrap()),
                kubernetes: Some(KubernetesConfig::default()),
                jobs: None,
            }],
        };
        let listeners: Vec<u16> = record.nodes[0].listeners().map(|address| address.port()).collect();
        assert_eq!(listeners, [7101, 7201, 2379]);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.json");
        record.write(&path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
        assert_eq!(LocalClusterRecord::read_file(&path).unwrap(), Some(record));
    }
}
