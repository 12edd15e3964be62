//! Opening a folder: its owner, its lock, its format, and every file in it.

use std::io;
use std::path::Path;

use revoada_core::keyspace::{KeyEntry, KeyVersion, KeyspaceView, NO_LEASE};
use revoada_core::limits::DOCUMENT_BYTES_MAX;
use revoada_core::resource::{Resource, key, stored};
use rustix::fs::FileType;
use serde::Deserialize;

use super::FolderFiles;
use super::disk::{FolderEntry, FolderHandle, WriteFailed};
use super::error::OpenFolderError;
use super::file::{LINE_BYTES_MAX, ResourceFile};
use super::names::{ResourceFilePath, SUFFIX, TEMPORARY};
use super::state::{FILE, FILE_TEMPORARY, FORMAT, FolderState, RESOURCES};
use crate::durable_name::sync_parent;
use crate::locked_file::{LockRefusal, LockedFile};

/// The file that the process holds locked while it uses the folder.
const LOCK: &str = "lock";
/// The longest `folder.json`.
const STATE_BYTES_MAX: usize = 4_096;

/// A folder that is locked and has been read.
pub(super) struct OpenedFolder {
    pub(super) files: FolderFiles,
    /// The resources in its files.
    pub(super) view: KeyspaceView,
}

impl FolderFiles {
    /// Opens or creates the folder at `path` and reads everything in it.
    pub(super) fn open(path: &Path) -> Result<OpenedFolder, OpenFolderError> {
        let root = open_root(path)?;
        let names = root.names().map_err(failed(path, "read"))?;
        let is_new = !names.iter().any(|entry| entry.name == FILE);
        let known = |name: &str| name == LOCK || name == FILE_TEMPORARY;
        if is_new && names.iter().any(|entry| !known(&entry.name)) {
            return Err(OpenFolderError::NotOurs { path: path.to_owned() });
        }
        if !is_new {
            // Before anything is written, even the lock.
            read_state(&root, path)?;
        }
        let lock = take_lock(&root, path)?;
        // Only from here on does nobody else change the folder.
        let state = if root
            .names()
            .map_err(failed(path, "read"))?
            .iter()
            .any(|entry| entry.name == FILE)
        {
            read_state(&root, path)?
        } else {
            FolderState::NEW
                .write(&root)
                .map_err(|(WriteFailed::NotDone(error) | WriteFailed::Unknown(error))| {
                    failed(&path.join(FILE), "written")(error)
                })?;
            FolderState::NEW
        };
        let name = state.resources();
        let folder = path.join(&name);
        let resources = match root.folder(&name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if state != FolderState::NEW {
                    let what = "the folder of its resources is missing".to_owned();
                    return Err(OpenFolderError::Damaged {
                        path: folder,
                        what,
                        source: None,
                    });
                }
                root.folder_or_new(&name).map_err(failed(&folder, "created"))?
            }
            Err(error) => return Err(not_plain_or(&folder, error)),
            Ok(resources) => resources,
        };
        let entries = read_all(&resources, &folder)?;
        let view = KeyspaceView::load(state.revision, entries).map_err(|refused| OpenFolderError::Damaged {
            path: folder,
            what: "its files contradict each other".to_owned(),
            source: Some(refused.into()),
        })?;
        remove_leftovers(&root, path, &name)?;
        Ok(OpenedFolder {
            files: Self {
                root,
                resources,
                state,
                broken: None,
                _lock: lock,
            },
            view,
        })
    }
}

fn failed(path: &Path, did: &'static str) -> impl FnOnce(io::Error) -> OpenFolderError {
    let path = path.to_owned();
    move |source| OpenFolderError::File { path, did, source }
}

/// Returns `NotPlain` if the open failed because of the file's type.
fn not_plain_or(path: &Path, error: io::Error) -> OpenFolderError {
    // With NOFOLLOW a symlink fails with ELOOP, or with ENOTDIR if a folder was expected.
    match rustix::io::Errno::from_io_error(&error) {
        Some(rustix::io::Errno::LOOP | rustix::io::Errno::NOTDIR) => {
            OpenFolderError::NotPlain { path: path.to_owned() }
        }
        _ => failed(path, "opened")(error),
    }
}

fn open_root(path: &Path) -> Result<FolderHandle, OpenFolderError> {
    use std::os::unix::fs::DirBuilderExt;

    match std::fs::DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(failed(path, "created")(error)),
        Err(_) => {}
        // Otherwise a power loss can take the new folder, with every write in it.
        Ok(()) => match sync_parent(path) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            synced => synced.map_err(failed(path, "created"))?,
        },
    }
    let root = FolderHandle::open(path).map_err(failed(path, "opened"))?;
    let owner = root.owner().map_err(failed(path, "read"))?;
    let user = rustix::process::geteuid().as_raw();
    if owner != user {
        return Err(OpenFolderError::OtherUser {
            path: path.to_owned(),
            owner,
            user,
        });
    }
    Ok(root)
}

/// Locks the folder for this process.
fn take_lock(root: &FolderHandle, path: &Path) -> Result<LockedFile, OpenFolderError> {
    let lock_path = path.join(LOCK);
    let file = root.lock_file(LOCK).map_err(failed(&lock_path, "opened"))?;
    let lock = LockedFile::take(file).map_err(|refusal| match refusal {
        LockRefusal::Held { owner } => OpenFolderError::InUse {
            path: path.to_owned(),
            owner: if owner.is_empty() {
                "another process".to_owned()
            } else {
                owner
            },
        },
        LockRefusal::Failed(source) => failed(&lock_path, "locked")(source),
    })?;
    let owner = format!("process {}", std::process::id());
    lock.write_owner(&owner).map_err(failed(&lock_path, "written"))?;
    Ok(lock)
}

fn read_state(root: &FolderHandle, path: &Path) -> Result<FolderState, OpenFolderError> {
    #[derive(Deserialize)]
    struct Format {
        format: u64,
    }

    let file = path.join(FILE);
    let bytes = root
        .read(FILE, STATE_BYTES_MAX)
        .map_err(|error| not_plain_or(&file, error))?;
    let damaged = |source: serde_json::Error| OpenFolderError::Damaged {
        path: file.clone(),
        what: "it does not describe a revoada folder".to_owned(),
        source: Some(source.into()),
    };
    // The format is read alone first: a newer one may have more fields.
    let Format { format } = serde_json::from_slice(&bytes).map_err(damaged)?;
    if format > FORMAT {
        return Err(OpenFolderError::NewerFormat {
            path: path.to_owned(),
            found: format,
            known: FORMAT,
        });
    }
    let state: FolderState = serde_json::from_slice(&bytes).map_err(damaged)?;
    if state.format == 0 || state.generation == 0 {
        let what = "its format and generation must not be 0".to_owned();
        return Err(OpenFolderError::Damaged {
            path: file,
            what,
            source: None,
        });
    }
    Ok(state)
}

fn read_all(resources: &FolderHandle, path: &Path) -> Result<Vec<KeyEntry>, OpenFolderError> {
    let mut entries = Vec::new();
    for (kind, folder) in folders(resources, path)? {
        let path = path.join(&kind);
        for (namespace, folder) in folders(&folder, &path)? {
            let path = path.join(&namespace);
            for FolderEntry { name: file, file_type } in folder.names().map_err(failed(&path, "read"))? {
                let path = path.join(&file);
                if file == TEMPORARY {
                    folder.unlink(&file).map_err(failed(&path, "removed"))?;
                    continue;
                }
                if !file.ends_with(SUFFIX) {
                    tracing::warn!(file = %path.display(), "the file belongs to no resource and is ignored");
                    continue;
                }
                if file_type != FileType::RegularFile {
                    return Err(OpenFolderError::NotPlain { path });
                }
                let place = ResourceFilePath {
                    kind: kind.clone(),
                    namespace: namespace.clone(),
                    file,
                };
                entries.push(read_one(&folder, &place, &path)?);
            }
        }
    }
    Ok(entries)
}

/// Opens the folders in a folder. A regular file is skipped with a warning, and anything else is an error.
fn folders(folder: &FolderHandle, path: &Path) -> Result<Vec<(String, FolderHandle)>, OpenFolderError> {
    let mut folders = Vec::new();
    for FolderEntry { name, file_type } in folder.names().map_err(failed(path, "read"))? {
        let inner = path.join(&name);
        match file_type {
            FileType::Directory => {
                folders.push((
                    name.clone(),
                    folder.folder(&name).map_err(|error| not_plain_or(&inner, error))?,
                ));
            }
            FileType::RegularFile => {
                tracing::warn!(file = %inner.display(), "the file is ignored, because a folder is expected at its path");
            }
            _ => return Err(OpenFolderError::NotPlain { path: inner }),
        }
    }
    Ok(folders)
}

fn read_one(folder: &FolderHandle, place: &ResourceFilePath, path: &Path) -> Result<KeyEntry, OpenFolderError> {
    let damaged = |what: &str, source| OpenFolderError::Damaged {
        path: path.to_owned(),
        what: what.to_owned(),
        source,
    };
    let bytes = folder
        .read(&place.file, DOCUMENT_BYTES_MAX + LINE_BYTES_MAX)
        .map_err(|error| not_plain_or(path, error))?;
    let file = ResourceFile::parse(&bytes).map_err(|what| damaged(&what, None))?;
    let resource = Resource::parse_stored(file.document, file.format)
        .and_then(|resource| resource.with_default_namespace(&file.namespace))
        .map_err(|error| damaged("its document cannot be read", Some(error.into())))?;
    if ResourceFilePath::of(&resource.reference) != *place {
        return Err(damaged(
            &format!("it holds {}, which belongs in another file", resource.reference),
            None,
        ));
    }
    let version = KeyVersion {
        create_revision: file.create_revision,
        mod_revision: file.revision,
        version: file.version,
        lease: NO_LEASE,
        value: stored::encode(&resource),
    };
    Ok(KeyEntry {
        key: key(&resource.reference),
        version,
    })
}

/// Removes what an interrupted restore left behind.
fn remove_leftovers(root: &FolderHandle, path: &Path, counts: &str) -> Result<(), OpenFolderError> {
    for FolderEntry { name, file_type } in root.names().map_err(failed(path, "read"))? {
        let is_generation = name
            .strip_prefix(RESOURCES)
            .is_some_and(|number| number.parse::<u64>().is_ok());
        if is_generation && name != counts && file_type == FileType::Directory {
            root.remove_folder(&name)
                .map_err(failed(&path.join(&name), "removed"))?;
        }
    }
    Ok(())
}
