//! Nodes that a cluster on this machine gains and loses after its start.
//!
//! A new node is in the record before it asks to join, so that an interrupted `up` is completed by the next one: its
//! folder has the file `joining` until the node can start. The folder of a removed node is moved aside and stays until
//! `down --purge`.

use std::fs;
use std::io;
use std::path::PathBuf;

use revoada::node::config::{JobsConfig, KubernetesConfig};
use revoada::node::joining::{JoinedNode, StoredDirectory};
use revoada::node::{JOINED_AT, REMOVED_FILE};
use revoada_core::error::ErrorKind;
use revoada_system::durable_file::{self, FileReaders, sync_folder};

use super::folder::LocalClusterFolder;
use super::make::make_key;
use super::record::{LocalClusterRecord, NodeEntry};
use crate::failure::CliError;
use crate::local::ports;
use crate::local::process::LocalNodeProcess;

/// Number of listeners that a node has at most.
const LISTENERS_MAX: usize = 6;

fn joining(folder: &LocalClusterFolder, name: &str) -> PathBuf {
    folder.node(name).join("joining")
}

/// Returns true if a node is in the record and has not joined yet.
pub fn is_joining(folder: &LocalClusterFolder, name: &str) -> bool {
    joining(folder, name).exists()
}

/// Adds a node to the record, with a key, and with ports that no other node of the cluster has.
pub fn add(folder: &LocalClusterFolder, record: &mut LocalClusterRecord, name: String) -> Result<NodeEntry, CliError> {
    let id = make_key(&folder.node(&name))?;
    let marker = joining(folder, &name);
    durable_file::write(&marker, b"", FileReaders::Owner)
        .map_err(|error| CliError::file(format!("cannot write {}", marker.display()), &error))?;
    let taken: Vec<_> = record.nodes.iter().flat_map(NodeEntry::addresses).collect();
    let mut free = ports::choose(folder.root(), LISTENERS_MAX, &taken)?.into_iter();
    let mut next = || {
        free.next()
            .ok_or_else(|| CliError::new(ErrorKind::Exhausted, "there are not enough free ports"))
    };
    // Every node has the same listeners.
    let other = record.nodes.first();
    let (mesh, http) = (next()?, next()?);
    let etcd = other.and_then(|other| other.etcd).map(|_| next()).transpose()?;
    let shared = other
        .and_then(|other| other.kubernetes.as_ref())
        .map(|shared| shared.address);
    let kubernetes = |address| -> Result<KubernetesConfig, CliError> {
        Ok(KubernetesConfig {
            address,
            api_server: Some(next()?),
            controller_manager: next()?,
            scheduler: next()?,
            ..KubernetesConfig::default()
        })
    };
    let kubernetes = shared.map(kubernetes).transpose()?;
    let mut jobs: Option<JobsConfig> = other.and_then(|other| other.jobs.clone());
    if let Some(jobs) = &mut jobs {
        jobs.listen = Some(next()?);
    }
    let entry = NodeEntry {
        name,
        id,
        mesh,
        http,
        etcd,
        kubernetes,
        jobs,
    };
    record.nodes.push(entry.clone());
    record.write(&folder.record())?;
    Ok(entry)
}

/// Stores what a node needs to start as a member.
pub fn store(folder: &LocalClusterFolder, node: &NodeEntry, joined: &JoinedNode) -> Result<(), CliError> {
    let at = folder.node(&node.name);
    let failed = |error: &io::Error| CliError::file(format!("cannot write to {}", at.display()), error);
    let directory = serde_json::to_vec(&joined.directory)
        .map_err(|error| CliError::because(ErrorKind::Invalid, "the list of members cannot be written", &error))?;
    let joined_at = format!("{}\n", joined.address);
    let files = [(StoredDirectory::FILE, directory), (JOINED_AT, joined_at.into_bytes())];
    for (file, content) in files {
        durable_file::write(&at.join(file), &content, FileReaders::Owner).map_err(|error| failed(&error))?;
    }
    fs::remove_file(joining(folder, &node.name)).map_err(|error| failed(&error))
}

/// Takes the nodes that the cluster has removed out of the record, and moves their folders aside.
pub fn retire_removed(folder: &LocalClusterFolder, record: &mut LocalClusterRecord) -> Result<(), CliError> {
    let is_removed = |node: &&NodeEntry| {
        folder.node(&node.name).join(REMOVED_FILE).exists() && LocalNodeProcess::find(folder, &node.name).is_none()
    };
    let removed: Vec<String> = record
        .nodes
        .iter()
        .filter(is_removed)
        .map(|node| node.name.clone())
        .collect();
    retire(folder, record, &removed)
}

/// Takes nodes that no longer run out of the record, and moves their folders aside.
pub fn retire(folder: &LocalClusterFolder, record: &mut LocalClusterRecord, names: &[String]) -> Result<(), CliError> {
    let (gone, stay): (Vec<NodeEntry>, Vec<NodeEntry>) = record
        .nodes
        .iter()
        .cloned()
        .partition(|node| names.contains(&node.name));
    // A cluster has a node, whatever its folders say.
    if gone.is_empty() || stay.is_empty() {
        return Ok(());
    }
    record.nodes = stay;
    record.write(&folder.record())?;
    let aside = folder.nodes().join(".removed");
    let moved = || -> io::Result<()> {
        fs::create_dir_all(&aside)?;
        for node in &gone {
            let key = node.id.to_string();
            fs::rename(
                folder.node(&node.name),
                aside.join(format!("{}-{}", node.name, &key[..8])),
            )?;
        }
        sync_folder(&aside)?;
        sync_folder(&folder.nodes())
    };
    moved().map_err(|error| CliError::file(format!("cannot move removed nodes to {}", aside.display()), &error))
}
