//! The end of a node's named volumes.
//!
//! They are in the engine's store, so deleting the node's folder would leave them there for ever. The agent records the
//! beginning of their names with its own label, so that a copy of its folder deletes none. Rejected: labels on the volumes,
//! which cost one more call at each start.

use std::io;
use std::path::Path;

use revoada_net::durable_file::{self, FileReaders};

use super::engine::{CHANGE_TIME, EngineCallError, EngineClient};
use super::identity;
use crate::task::AllocationContext;

/// The file in the agent's folder with its label and the beginning of its volumes' names.
const RECORD_FILE: &str = "volume-prefix";

/// Records that the node of an allocation has named volumes. It blocks.
pub(super) fn record(of: &AllocationContext) -> io::Result<()> {
    let (folder, prefix) = (&of.settings.folder, identity::volume_prefix(of));
    if recorded_prefix(folder).as_ref() == Some(&prefix) {
        return Ok(());
    }
    let line = format!("{} {prefix}", identity::agent_label(folder));
    durable_file::write(&folder.join(RECORD_FILE), line.as_bytes(), FileReaders::Owner)
}

/// Returns the beginning of the names of the volumes that the agent with this folder has used.
pub(super) fn recorded_prefix(folder: &Path) -> Option<String> {
    let line = std::fs::read_to_string(folder.join(RECORD_FILE)).ok()?;
    let (label, prefix) = line.split_once(' ')?;
    (label == identity::agent_label(folder) && prefix.ends_with('.')).then(|| prefix.to_owned())
}

/// Deletes the volumes whose names begin with a prefix. It fails for one that a container uses.
pub(super) async fn remove(engine: &EngineClient, prefix: &str) -> Result<(), EngineCallError> {
    let listed = engine.ask(&["volume", "ls", "--quiet"]).await?;
    let own: Vec<&str> = listed.lines().filter(|name| name.starts_with(prefix)).collect();
    if own.is_empty() {
        return Ok(());
    }
    let command = engine.command(&[&["volume", "rm"], &own[..]].concat());
    engine.call(&command, CHANGE_TIME).await.map(drop)
}
