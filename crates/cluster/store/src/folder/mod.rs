//! A folder as a backend: one file per resource, in a tree that a person can read.
//!
//! ```text
//! folder.json                      format, generation, and a revision that was reached
//! lock                             held by the one process that has the folder
//! resources-GENERATION/KIND[@GROUP]/NAMESPACE/NAME.resource
//! ```
//!
//! The files are the data, and a keyspace in memory is their index: it is filled when the folder is opened, answers
//! every read, and takes a change only after the file is durable. A put replaces one file, which contains its revision.
//! A delete first writes its revision into `folder.json`, so that no crash makes a revision go back. A restore writes a
//! new generation beside the old one, and one replacement of `folder.json` switches to it.
//!
//! Files must not be edited: each contains a digest, and a folder with a file that does not match its digest is not
//! opened; the error names the file. Damage and a well-meant edit look the same, and treating one as the other would
//! lose data in silence; changes go through `apply`. History is in memory only: a watch cannot resume after a restart.
//!
//! Rejected: a journal beside the files. There would be two copies of the data, and the visible one would not be
//! authoritative.

mod disk;
mod error;
mod file;
mod load;
mod names;
#[cfg(test)]
mod pinned;
mod state;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use revoada_core::keyspace::{
    EventKind, KeyRange, KeyVersion, KeyspaceEvent, KeyspaceOperation, KeyspaceOutcome, KeyspaceView, RangeQuery,
    Revision,
};
use revoada_core::resource::{RESOURCE_PREFIX, ResourceRef, parse_key, stored};
use serde::{Deserialize, Serialize};

use self::disk::{FolderHandle, WriteFailed};
use self::file::ResourceFile;
use self::load::OpenedFolder;
use self::names::{ResourceFilePath, TEMPORARY};
use self::state::FolderState;
use crate::capability::{Capabilities, Capability};
use crate::error::{Exhausted, OutcomeUnknown, Unavailable};
use crate::health::HealthCheck;
use crate::keyspace::{Consistency, Keyspace, KeyspaceError};
use crate::keyspace_backend::KeyspaceBackend;
use crate::local::{Durability, LocalKeyspace};
use crate::locked_file::LockedFile;

pub use error::OpenFolderError;

/// Keeps resources in a folder on this machine, durably.
pub type FolderBackend = KeyspaceBackend<FolderKeyspace>;

/// Location of a [`FolderBackend`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FolderConfig {
    /// The folder: a new one (whose parent exists), an empty one, or one that this backend created.
    pub path: PathBuf,
}

impl FolderBackend {
    /// The name used in declarations.
    pub const NAME: &'static str = "folder";

    const CAPABILITIES: Capabilities = Capabilities::of(&Capability::ALL)
        .without(Capability::Transactions)
        .without(Capability::Leases)
        .without(Capability::Replicated);

    /// Opens or creates the folder, reads everything in it, and locks it for as long as this lives. Blocks while it
    /// reads.
    ///
    /// # Errors
    /// [`OpenFolderError`]; the folder is then as it was.
    pub fn open(config: &FolderConfig) -> Result<Self, OpenFolderError> {
        let OpenedFolder { files, view } = FolderFiles::open(&config.path)?;
        let keyspace = FolderKeyspace {
            local: Arc::new(LocalKeyspace::new(view, files)),
            path: config.path.clone(),
        };
        Ok(Self::on(Self::NAME, Self::CAPABILITIES, Arc::new(keyspace)))
    }
}

/// The keyspace of a folder. It holds only resources, and changes one at a time.
pub struct FolderKeyspace {
    local: Arc<LocalKeyspace<FolderFiles>>,
    path: PathBuf,
}

impl FolderKeyspace {
    /// The folder.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

#[async_trait]
impl Keyspace for FolderKeyspace {
    async fn execute(&self, operation: KeyspaceOperation) -> Result<KeyspaceOutcome, KeyspaceError> {
        match operation {
            KeyspaceOperation::Txn(_) | KeyspaceOperation::Restore(_) | KeyspaceOperation::Compact { .. } => {}
            KeyspaceOperation::LeaseGrant { .. }
            | KeyspaceOperation::LeaseRevoke { .. }
            | KeyspaceOperation::LeaseKeepAlive { .. }
            | KeyspaceOperation::LeasesRenew { .. }
            | KeyspaceOperation::LeaseExpire { .. } => return Err(unsupported("keep leases")),
        }
        let local = Arc::clone(&self.local);
        // Writing files blocks, so it has a thread of its own. Once started it is finished, even if nobody waits any
        // more.
        tokio::task::spawn_blocking(move || local.execute(operation))
            .await
            .unwrap_or_else(|panic| {
                Err(OutcomeUnknown::because("the write to the folder was interrupted", panic).into())
            })
    }

    async fn view(&self, _: Consistency) -> Result<KeyspaceView, KeyspaceError> {
        Ok(self.local.view())
    }

    fn view_at_hand(&self) -> KeyspaceView {
        self.local.view()
    }

    async fn changed(&self, revision: Revision) -> Option<Revision> {
        self.local.changed(revision).await
    }

    async fn checks(&self) -> Vec<HealthCheck> {
        let problem = self.local.with_durability(|files| files.problem(&self.path));
        vec![HealthCheck {
            name: "folder".to_owned(),
            ok: problem.is_none(),
            detail: problem.unwrap_or_else(|| format!("writes go to {}", self.path.display())),
        }]
    }
}

fn unsupported(what: &'static str) -> KeyspaceError {
    KeyspaceError::Unsupported {
        keyspace: FolderBackend::NAME.to_owned(),
        what,
    }
}

/// The open files of a folder, and its lock.
#[derive(Debug)]
struct FolderFiles {
    root: FolderHandle,
    resources: FolderHandle,
    state: FolderState,
    /// Set once the content of the disk is unknown: another write could contradict it.
    broken: Option<String>,
    _lock: LockedFile,
}

impl Durability for FolderFiles {
    fn commit(
        &mut self,
        before: &KeyspaceView,
        after: &KeyspaceView,
        operation: &KeyspaceOperation,
    ) -> Result<(), KeyspaceError> {
        if let Some(why) = &self.broken {
            let what = format_args!("the folder accepts no writes until revoada is restarted: {why}");
            return Err(Unavailable::new(what).into());
        }
        let done = match operation {
            KeyspaceOperation::Restore(restore) if restore.prefix == RESOURCE_PREFIX => self.replace_all(after),
            KeyspaceOperation::Txn(_) => {
                let events = after.events_after(before.revision(), 2);
                match events.as_deref() {
                    Ok([event]) => self.change(event),
                    _ => return Err(unsupported("change more than one resource at once")),
                }
            }
            _ => return Err(unsupported("keep anything but resources")),
        };
        done.map_err(|failed| self.failed(failed))
    }
}

/// Error of making a change durable.
enum ChangeFailed {
    NoResource,
    Write(WriteFailed),
}

impl From<WriteFailed> for ChangeFailed {
    fn from(failed: WriteFailed) -> Self {
        Self::Write(failed)
    }
}

/// For steps before the decisive one: their failure has changed nothing that is read.
fn not_done(error: io::Error) -> ChangeFailed {
    ChangeFailed::Write(WriteFailed::NotDone(error))
}

impl FolderFiles {
    /// Returns the reason why writes fail or would be lost at the next start. `path` is where the folder was opened.
    fn problem(&self, path: &Path) -> Option<String> {
        if let Some(why) = &self.broken {
            return Some(format!(
                "{} accepts no writes until revoada is restarted: {why}",
                path.display()
            ));
        }
        let resources = path.join(self.state.resources());
        (!self.resources.is_at(&resources)).then(|| {
            format!(
                "{} was deleted or moved: move it back, or run `revoada snapshot save` before the node stops",
                resources.display()
            )
        })
    }

    fn change(&mut self, event: &KeyspaceEvent) -> Result<(), ChangeFailed> {
        let reference = parse_key(&event.key).ok_or(ChangeFailed::NoResource)?;
        let place = ResourceFilePath::of(&reference);
        match &event.kind {
            EventKind::Put { version, .. } => {
                let file = file_of(&reference, version).ok_or(ChangeFailed::NoResource)?;
                let kind = self.resources.folder_or_new(&place.kind).map_err(not_done)?;
                let namespace = kind.folder_or_new(&place.namespace).map_err(not_done)?;
                namespace.replace(&place.file, TEMPORARY, &file.render())?;
            }
            EventKind::Delete { .. } => {
                let state = FolderState {
                    revision: event.revision,
                    ..self.state
                };
                // If a failed write took effect after all, it has only moved the revision, which nobody has seen.
                state
                    .write(&self.root)
                    .map_err(|(WriteFailed::NotDone(error) | WriteFailed::Unknown(error))| not_done(error))?;
                self.state = state;
                let kind = self.resources.folder(&place.kind).map_err(not_done)?;
                kind.folder(&place.namespace).map_err(not_done)?.remove(&place.file)?;
            }
        }
        Ok(())
    }

    /// Writes all resources of `after` as a new generation, and switches to it.
    fn replace_all(&mut self, after: &KeyspaceView) -> Result<(), ChangeFailed> {
        let state = FolderState {
            generation: self.state.generation + 1,
            revision: after.revision(),
            ..self.state
        };
        let name = state.resources();
        let written = self.write_generation(&name, after).and_then(|resources| {
            state.write(&self.root)?;
            Ok(resources)
        });
        match written {
            Ok(resources) => {
                let old = std::mem::replace(&mut self.state, state).resources();
                self.resources = resources;
                if let Err(error) = self.root.remove_folder(&old) {
                    tracing::warn!(%error, folder = old, "the files from before a restore could not be removed yet");
                }
                Ok(())
            }
            Err(failed) => {
                if !matches!(failed, ChangeFailed::Write(WriteFailed::Unknown(_)))
                    && let Err(error) = self.root.remove_folder(&name)
                {
                    tracing::warn!(%error, folder = name, "the files of a failed restore could not be removed yet");
                }
                Err(failed)
            }
        }
    }

    fn write_generation(&self, name: &str, after: &KeyspaceView) -> Result<FolderHandle, ChangeFailed> {
        self.root.remove_folder(name).map_err(not_done)?;
        let resources = self.root.folder_or_new(name).map_err(not_done)?;
        let query = RangeQuery::of(KeyRange::Prefix(Bytes::from_static(RESOURCE_PREFIX)));
        // The newest state of a keyspace can always be read.
        let entries = after
            .range(&query)
            .map_err(|error| not_done(io::Error::other(error)))?
            .entries;
        for entry in &entries {
            let reference = parse_key(&entry.key).ok_or(ChangeFailed::NoResource)?;
            let file = file_of(&reference, &entry.version).ok_or(ChangeFailed::NoResource)?;
            let place = ResourceFilePath::of(&reference);
            let kind = resources.folder_or_new_unsynced(&place.kind).map_err(not_done)?;
            let namespace = kind.folder_or_new_unsynced(&place.namespace).map_err(not_done)?;
            namespace
                .write_unsynced(&place.file, TEMPORARY, &file.render())
                .map_err(not_done)?;
        }
        resources.sync_everything().map_err(not_done)?;
        Ok(resources)
    }

    fn failed(&mut self, failed: ChangeFailed) -> KeyspaceError {
        match failed {
            ChangeFailed::NoResource => unsupported("keep anything but resources"),
            ChangeFailed::Write(WriteFailed::Unknown(error)) => {
                self.broken = Some(error.to_string());
                let what = "the write may not be durable, because the sync of the folder failed";
                OutcomeUnknown::because(what, error).into()
            }
            ChangeFailed::Write(WriteFailed::NotDone(error)) => match error.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                    Exhausted::because("the folder is full", error).into()
                }
                io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => {
                    Unavailable::because("the folder is read-only", error).into()
                }
                _ => Unavailable::because("the folder could not be written", error).into(),
            },
        }
    }
}

/// Returns the file of a resource; `None` if the value is not one.
fn file_of(reference: &ResourceRef, version: &KeyVersion) -> Option<ResourceFile> {
    let stored::UnparsedDocument { format, document } = stored::document(&version.value).ok()?;
    Some(ResourceFile {
        format,
        create_revision: version.create_revision,
        revision: version.mod_revision,
        version: version.version,
        namespace: reference.namespace.clone(),
        document,
    })
}
