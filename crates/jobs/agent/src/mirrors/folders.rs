//! The folders of a node's copies, and the end of their engines without an agent. Everything here blocks.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use revoada_mirror_engine::CopyEngine;
use revoada_scheduler::{CopyId, CopyLabel, CopyReport, MirrorReport, ReportedCopy};
use revoada_system::durable_file::{self, FileReaders};
use revoada_system::mount_table::MountTable;

use crate::settings::AgentSettings;

/// The folder with the folder of each copy, in that of the agent.
const COPIES: &str = "mirrors";
/// The file in a copy's folder that names its volume.
const LABEL_FILE: &str = "volume.json";

/// Returns the folder with the copies of the agent with this folder. Whatever deletes a node has to keep it.
pub fn mirror_copies_folder(agent: &Path) -> PathBuf {
    agent.join(COPIES)
}

/// Returns the folder of a copy.
pub(crate) fn of_copy(agent: &Path, id: CopyId) -> PathBuf {
    mirror_copies_folder(agent).join(id.to_string())
}

/// Returns the client of a copy's engine.
pub(crate) fn engine_of(settings: &AgentSettings, id: CopyId) -> CopyEngine {
    CopyEngine::new(&settings.program, &of_copy(&settings.folder, id))
}

/// Returns the copies that have a folder.
pub(crate) fn copy_ids(agent: &Path) -> Vec<CopyId> {
    let entries = fs::read_dir(mirror_copies_folder(agent))
        .into_iter()
        .flatten()
        .flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

/// Returns the state of a copy whose engine does not run; none if it has no folder.
pub(super) fn read(folder: &Path) -> Option<ReportedCopy> {
    let label = fs::read(folder.join(LABEL_FILE)).unwrap_or_default();
    let header = revoada_mirror_engine::read_header(folder);
    folder.exists().then(|| ReportedCopy {
        label: serde_json::from_slice(&label).ok(),
        problem: header
            .as_ref()
            .err()
            .map(|error| format!("its header cannot be read: {error}")),
        report: header.ok().flatten().map(CopyReport::of_header),
        ..ReportedCopy::default()
    })
}

/// Does the same for all copies of an agent.
pub(super) fn read_all(agent: &Path) -> MirrorReport {
    let ids = copy_ids(agent).into_iter();
    ids.filter_map(|id| Some((id, read(&of_copy(agent, id))?))).collect()
}

/// Stores the name of a copy's volume beside it.
pub(super) fn write_label(folder: &Path, label: &CopyLabel) -> io::Result<()> {
    durable_file::write(
        &folder.join(LABEL_FILE),
        &serde_json::to_vec(label)?,
        FileReaders::Owner,
    )
}

/// Returns true if a volume is mounted from a copy, whether or not its engine still serves that mount.
pub(super) fn has_mount(folder: &Path) -> bool {
    let (folder, table) = (folder.canonicalize(), MountTable::read().unwrap_or_default());
    folder.is_ok_and(|folder| table.newest_first().any(|point| point.starts_with(&folder)))
}

/// Returns the folders of the copies from which volumes are mounted.
pub(crate) fn mounted_copies(agent: &Path) -> Vec<PathBuf> {
    let folders = copy_ids(agent).into_iter().map(|id| of_copy(agent, id));
    folders.filter(|folder| has_mount(folder)).collect()
}

/// Unmounts the volumes of these copies, and ends their engines, side by side. Without `gently`, it is a power loss.
pub(crate) fn stop_engines(folders: &[PathBuf], gently: bool) -> io::Result<()> {
    std::thread::scope(|scope| {
        let stops = folders
            .iter()
            .map(|folder| scope.spawn(move || revoada_mirror_engine::stop_blocking(folder, gently)));
        let results = Vec::from_iter(stops).into_iter().map(|stop| stop.join());
        let mut results = Vec::from_iter(results).into_iter();
        results.try_for_each(|one| one.unwrap_or_else(|_| Err(io::Error::other("the stop of a copy panicked"))))
    })
}

/// Does the same for all copies of an agent.
pub(crate) fn stop_all(agent: &Path, gently: bool) -> io::Result<()> {
    let folders = copy_ids(agent).into_iter().map(|id| of_copy(agent, id));
    stop_engines(&Vec::from_iter(folders), gently)
}
