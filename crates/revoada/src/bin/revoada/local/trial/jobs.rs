//! The jobs of the cluster's nodes: their addresses for Nomad's API, and the tasks that outlive their processes.
//!
//! Each node of `up` has an address of its own, and all share one more, which is `NOMAD_ADDR`: it keeps working when a node is
//! killed. Rejected: printing the first node's address.

use std::net::SocketAddr;

use futures::future::join_all;
use revoada::node::config::{JobsConfig, NodeConfig};
use revoada_system::socket_table;

use super::folder::LocalClusterFolder;
use super::record::{LocalClusterRecord, NodeEntry};
use crate::failure::CliError;
use crate::local::ports;
use crate::local::process::LocalNodeProcess;
use crate::local::tasks::end_tasks;

/// Returns the processes of the nodes that run.
pub fn running_pids(folder: &LocalClusterFolder, record: &LocalClusterRecord) -> Vec<u32> {
    let pid = |node: &NodeEntry| Some(LocalNodeProcess::find(folder, &node.name)?.pid());
    record.nodes.iter().filter_map(pid).collect()
}

/// Gives the nodes the addresses that they lack, and replaces a shared one that another program has taken. Returns true if
/// the record has changed; a running node uses its new addresses from its next start on.
pub fn give_addresses(folder: &LocalClusterFolder, record: &mut LocalClusterRecord) -> Result<bool, CliError> {
    let (before, pids) = (record.nodes.clone(), running_pids(folder, record));
    let taken: Vec<SocketAddr> = before.iter().flat_map(NodeEntry::addresses).collect();
    let mut free = ports::choose(folder.root(), before.len() + 1, &taken)?.into_iter();
    let former = before.iter().find_map(|node| node.jobs.as_ref()?.shared_listen);
    let is_usable = |address: &SocketAddr| ports::is_free(*address) || socket_table::listens_on(&pids, address.port());
    let shared = Some(former.unwrap_or(JobsConfig::USUAL_ADDRESS)).filter(is_usable);
    let shared = shared.or_else(|| free.next());
    for node in &mut record.nodes {
        let jobs = node.jobs.get_or_insert_default();
        jobs.listen = jobs.listen.or_else(|| free.next());
        jobs.shared_listen = shared;
    }
    Ok(record.nodes != before)
}

/// Returns an address at which a node of this cluster serves Nomad's API now, a shared one if possible. Another cluster may
/// listen at a configured address, and must not receive the token of this one.
pub fn served_address(folder: &LocalClusterFolder, record: &LocalClusterRecord) -> Option<SocketAddr> {
    let jobs = |node: &NodeEntry| {
        Some(
            NodeConfig::load(&folder.config(&node.name))
                .ok()?
                .jobs
                .unwrap_or_default(),
        )
    };
    let configs: Vec<JobsConfig> = record.nodes.iter().filter_map(jobs).collect();
    let shared = configs.iter().filter_map(JobsConfig::shared_address);
    let pids = running_pids(folder, record);
    let mut all = shared.chain(configs.iter().filter_map(|config| config.listen));
    all.find(|address| socket_table::listens_on(&pids, address.port()))
}

/// Ends the tasks of these nodes gently, all at once.
pub async fn stop_tasks(folder: &LocalClusterFolder, names: &[&str]) -> Result<(), CliError> {
    // A mirrored volume is unmounted while its copies on the other nodes still answer. A failure shows again below.
    let unmounting = names.iter().map(|name| {
        let folder = folder.node(name).join(JobsConfig::FOLDER);
        tokio::task::spawn_blocking(move || revoada_agent::stop_writers(&folder))
    });
    join_all(unmounting).await;
    let stopping = names.iter().map(async |name| end_tasks(&folder.node(name), true).await);
    join_all(stopping).await.into_iter().collect()
}
