//! Finds, starts and stops the processes of the cluster's nodes.

use std::fs;
use std::time::Duration;

use revoada_system::durable_file::{self, FileReaders};
use rustix::process::Signal;
use tokio::process::Child;

use super::config;
use super::folder::LocalClusterFolder;
use super::record::{LocalClusterRecord, NodeEntry};
use crate::failure::CliError;
use crate::local::ports;
use crate::local::process::LocalNodeProcess;
use crate::local::spawn::{kill, spawn_node};

/// Time limit for a node to stop gracefully, before it is killed.
const STOP_LIMIT: Duration = Duration::from_secs(10);

/// The process of a node that this command has started.
#[derive(Debug)]
pub struct SpawnedNode {
    pub name: String,
    pub child: Child,
}

impl LocalNodeProcess {
    /// The process of the node called `name`; none where none runs.
    pub fn find(folder: &LocalClusterFolder, name: &str) -> Option<Self> {
        let config = folder.config(name);
        [folder.pid(name), folder.spawned(name)]
            .iter()
            .find_map(|file| Self::of_file(file, &config))
    }
}

/// Starts the process of a node that does not run; see [`spawn_node`].
pub fn start(folder: &LocalClusterFolder, record: &LocalClusterRecord, node: &NodeEntry) -> Result<Child, CliError> {
    for address in node.listeners() {
        ports::check_free(&node.name, address)?;
    }
    folder.prepare_sockets(&node.name)?;
    config::write(folder, record, node)?;
    let child = spawn_node(
        &folder.config(&node.name),
        &folder.node(&node.name),
        &folder.log(&node.name),
    )?;
    if let Some(pid) = child.id() {
        // The node writes it down itself when it begins; until then it can be found by this.
        let path = folder.spawned(&node.name);
        durable_file::write(&path, format!("{pid}\n").as_bytes(), FileReaders::Owner)
            .map_err(|error| CliError::file(format!("cannot write {}", path.display()), &error))?;
    }
    Ok(child)
}

/// Stops nodes gracefully: signals all of them, waits, and kills those that take too long. Returns the names of the
/// killed ones.
pub async fn stop(folder: &LocalClusterFolder, names: &[&str]) -> Result<Vec<String>, CliError> {
    let running: Vec<(&str, LocalNodeProcess)> = names
        .iter()
        .filter_map(|name| Some((*name, LocalNodeProcess::find(folder, name)?)))
        .collect();
    for (_, process) in &running {
        process.signal(Signal::TERM)?;
        // A paused node handles the signal when it continues.
        process.signal(Signal::CONT)?;
    }
    let deadline = tokio::time::Instant::now() + STOP_LIMIT;
    let mut killed = Vec::new();
    for (name, process) in running {
        let left = deadline.saturating_duration_since(tokio::time::Instant::now());
        if !process.ended_within(left).await {
            kill(name, &process).await?;
            killed.push(name.to_owned());
        }
        forget(folder, name);
    }
    Ok(killed)
}

/// Deletes the recorded pid of a process that has exited. The node's own pid file is its lock, and stays.
fn forget(folder: &LocalClusterFolder, name: &str) {
    if LocalNodeProcess::find(folder, name).is_none() {
        // A file that stays is recognised as stale.
        let _ = fs::remove_file(folder.spawned(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pid_that_belongs_to_somebody_else_is_no_node() {
        let dir = tempfile::tempdir().unwrap();
        let folder = LocalClusterFolder::new(dir.path()).unwrap();
        fs::create_dir_all(folder.node("node-1")).unwrap();
        assert!(LocalNodeProcess::find(&folder, "node-1").is_none());
        fs::write(folder.pid("node-1"), format!("{}\n", std::process::id())).unwrap();
        assert!(LocalNodeProcess::find(&folder, "node-1").is_none());
        fs::write(folder.pid("node-1"), "-1").unwrap();
        assert!(LocalNodeProcess::find(&folder, "node-1").is_none());
    }
}
