//! Atomic edits of many unit files at once, with their undo.
//!
//! A sync waits for the disk's journal, and syncs that wait at the same time share one write. So the new files are
//! written under temporary names, synced in parallel, and renamed in order. Each edit returns its inverse, for a change
//! that systemd refuses. Rejected: one file after the other, as `durable_file` writes them; a thousand take four seconds.

use std::fs::{self, File, OpenOptions};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use revoada_system::durable_file::sync_folder;
use tempfile::TempPath;

use super::units::{UnitFile, UnitFileError, UnitFileOwnership, UnitFolder, disk, folder_of};
use crate::limits::{SYSTEMD_FILES_MAX, SYSTEMD_SYNCS_MAX};

/// Suffix of temporary files.
const UNFINISHED: &str = ".revoada-new";

/// Edit of this bridge's unit files.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UnitFileEdit {
    /// Files to write.
    pub write: Vec<UnitFile>,
    /// Names of files to remove.
    pub remove: Vec<String>,
}

impl UnitFileEdit {
    /// Returns true if the edit changes nothing.
    pub const fn is_empty(&self) -> bool {
        self.write.is_empty() && self.remove.is_empty()
    }
}

/// A file under a temporary name, which is removed if the file does not get its own.
struct UnfinishedFile {
    file: File,
    temporary: TempPath,
    path: PathBuf,
}

/// An edit whose files are written under temporary names.
struct PreparedEdit {
    unfinished: Vec<UnfinishedFile>,
    remove: Vec<PathBuf>,
    undo: UnitFileEdit,
}

impl UnitFolder {
    /// Applies these edits. Each is applied as a whole or fails without a change, and returns its inverse, which is
    /// empty if nothing had to change. Successful edits are durable.
    ///
    /// # Errors
    /// Returns a [`UnitFileError`] for each edit that failed; after a failed `sync` of a folder its edits may or may
    /// not be durable.
    pub fn edit(&self, edits: &[UnitFileEdit]) -> Vec<Result<UnitFileEdit, UnitFileError>> {
        let mut done = Vec::with_capacity(edits.len());
        for edits in edits.chunks(SYSTEMD_FILES_MAX) {
            let mut begun: Vec<Result<PreparedEdit, UnitFileError>> =
                edits.iter().map(|edit| self.begin(edit)).collect();
            let files = begun
                .iter()
                .flatten()
                .flat_map(|one| one.unfinished.iter().map(|unfinished| &unfinished.file));
            let mut synced = sync_all(&files.collect::<Vec<_>>()).into_iter();
            for one in &mut begun {
                let Ok(PreparedEdit { unfinished, .. }) = one else {
                    continue;
                };
                let results: Vec<io::Result<()>> = synced.by_ref().take(unfinished.len()).collect();
                let failed = results.into_iter().zip(&*unfinished).find_map(|(result, unfinished)| {
                    let error = result.err()?;
                    Some(disk("write", &unfinished.path, error))
                });
                if let Some(error) = failed {
                    *one = Err(error);
                }
            }
            done.extend(begun.into_iter().map(|one| one.and_then(finish)));
        }
        self.sync_folders(edits, &mut done);
        done
    }

    /// Writes the new files under temporary names, after a check of the present ones.
    fn begin(&self, edit: &UnitFileEdit) -> Result<PreparedEdit, UnitFileError> {
        let mut begun = PreparedEdit {
            unfinished: Vec::new(),
            remove: Vec::new(),
            undo: UnitFileEdit::default(),
        };
        for name in &edit.remove {
            match self.look(name)? {
                UnitFileOwnership::Free => {}
                UnitFileOwnership::Ours(there) => {
                    begun.remove.push(self.place(name)?);
                    begun.undo.write.push(there);
                }
                UnitFileOwnership::Theirs => return Err(self.not_ours(name)),
            }
        }
        for file in &edit.write {
            let there = match self.look(&file.name)? {
                UnitFileOwnership::Ours(there) if there == *file => continue,
                UnitFileOwnership::Theirs => return Err(self.not_ours(&file.name)),
                UnitFileOwnership::Free => None,
                UnitFileOwnership::Ours(there) => Some(there),
            };
            let path = self.place(&file.name)?;
            let text = self.render(file)?;
            let unfinished = write(&path, text.as_bytes()).map_err(|error| disk("write", &path, error))?;
            begun.unfinished.push(unfinished);
            match there {
                Some(there) => begun.undo.write.push(there),
                None => begun.undo.remove.push(file.name.clone()),
            }
        }
        Ok(begun)
    }

    /// Syncs the changed folders: a rename is durable only when its folder is.
    fn sync_folders(&self, edits: &[UnitFileEdit], done: &mut [Result<UnitFileEdit, UnitFileError>]) {
        let changed = done.iter().flatten();
        let names = changed.flat_map(|undo| undo.remove.iter().chain(undo.write.iter().map(|file| &file.name)));
        let mut folders: Vec<&str> = names.map(|name| folder_of(name)).collect();
        if folders.is_empty() {
            return;
        }
        // A drop-in folder may have been created or removed.
        folders.push("");
        folders.sort_unstable();
        folders.dedup();
        let folders: Vec<PathBuf> = folders.into_iter().map(|below| self.path().join(below)).collect();
        for folder in folders {
            let synced = match sync_folder(&folder) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => error,
                _ => continue,
            };
            for (one, _) in done.iter_mut().zip(edits).filter(|(one, _)| one.is_ok()) {
                *one = Err(disk("sync", &folder, io::Error::new(synced.kind(), synced.to_string())));
            }
        }
    }

    fn not_ours(&self, name: &str) -> UnitFileError {
        UnitFileError::NotOurs {
            path: self.path().join(name),
        }
    }
}

/// Returns the temporary path of a file. The name is hidden, so that nobody takes it for a unit, and short, because the
/// unit's own may already have the maximum length. It is always the same: what a killed process left is overwritten.
fn temporary(path: &Path) -> PathBuf {
    let mut hasher = DefaultHasher::new();
    path.file_name().hash(&mut hasher);
    path.with_file_name(format!(".{:016x}{UNFINISHED}", hasher.finish()))
}

fn write(path: &Path, text: &[u8]) -> io::Result<UnfinishedFile> {
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    let temporary = TempPath::try_from_path(temporary(path))?;
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o644)
        .open(&temporary)?;
    file.write_all(text)?;
    Ok(UnfinishedFile {
        file,
        temporary,
        path: path.to_owned(),
    })
}

/// Renames the temporary files, and removes the old ones.
fn finish(begun: PreparedEdit) -> Result<UnitFileEdit, UnitFileError> {
    for UnfinishedFile { temporary, path, .. } in begun.unfinished {
        temporary
            .persist(&path)
            .map_err(|error| disk("write", &path, error.error))?;
    }
    for path in &begun.remove {
        fs::remove_file(path).map_err(|error| disk("remove", path, error))?;
        if let Some(folder) = path
            .parent()
            .filter(|folder| folder.extension().is_some_and(|end| end == "d"))
        {
            // Fails, as it should, if the folder is not empty.
            let _ = fs::remove_dir(folder);
        }
    }
    Ok(begun.undo)
}

/// Syncs files in parallel; the results are in the order of the files.
fn sync_all(files: &[&File]) -> Vec<io::Result<()>> {
    let share = files.len().div_ceil(SYSTEMD_SYNCS_MAX).max(1);
    if files.len() <= share {
        return files.iter().map(|file| file.sync_data()).collect();
    }
    std::thread::scope(|scope| {
        let sync = |files: &[&File]| files.iter().map(|file| file.sync_data()).collect::<Vec<_>>();
        let parts: Vec<_> = files
            .chunks(share)
            .map(|files| scope.spawn(move || sync(files)))
            .collect();
        let join = |part: std::thread::ScopedJoinHandle<'_, _>| part.join().expect("a sync returns its error");
        parts.into_iter().flat_map(join).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_that_fails_leaves_no_temporary_files() {
        let folder = tempfile::tempdir().unwrap();
        let units = UnitFolder::new(folder.path(), "systemd-dbus");
        let file = |name: &str, note: &str| UnitFile {
            name: name.to_owned(),
            notes: vec![note.to_owned()],
            text: String::new(),
        };
        fs::create_dir(folder.path().join("theirs.service")).unwrap();
        for bad in [
            file("../b.service", ""),
            file("b.service", "two\nlines"),
            file("theirs.service", ""),
        ] {
            let edit = UnitFileEdit {
                write: vec![file("a.service", ""), bad],
                remove: Vec::new(),
            };
            assert!(units.edit(&[edit]).remove(0).is_err());
            let names: Vec<_> = fs::read_dir(folder.path())
                .unwrap()
                .map(|entry| entry.unwrap().file_name())
                .collect();
            assert_eq!(names, ["theirs.service"]);
        }
    }
}
