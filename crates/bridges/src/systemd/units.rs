//! Unit files of a bridge, in the folder where systemd reads them.
//!
//! The first line of a unit file names the bridge that wrote it; only such files are ever changed or removed. A file is
//! written under a temporary name, synced and renamed, so that systemd reads either the old or the new one. Below the
//! first line are the writer's notes, as comments, then the unit. Rejected: a separate list of our files. It is wrong
//! as soon as somebody replaces one of them.

use std::fs;
use std::io;
use std::io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
use std::path::{Path, PathBuf};

use revoada_core::error::ErrorChain;
use revoada_store::{Denied, StoreError};

use super::edits::UnitFileEdit;

/// Beginning of the first line, before the name of the bridge.
const MARK: &str = "# Written by revoada (";
/// End of the first line, after the name of the bridge.
const MARK_END: &str = "); changes made here are overwritten.";
/// Prefix of a line with a note.
const NOTE: &str = "#: ";
/// Line between the notes and the unit.
const END_OF_NOTES: &str = "#\n";

/// A unit file that a bridge wrote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnitFile {
    /// Name of the unit with its suffix, or a path below the folder: `web.service`, `ssh.service.d/50-limits.conf`.
    pub name: String,
    /// Notes of the writer, one line each. They must hold no secrets: every user of the machine can read unit files.
    pub notes: Vec<String>,
    /// Text of the unit.
    pub text: String,
}

/// Error of reading, writing or removing a unit file.
#[derive(Debug, thiserror::Error)]
pub enum UnitFileError {
    /// The file exists, and this bridge did not write it.
    #[error("{} already exists, and was not written by this backend", path.display())]
    NotOurs {
        /// Path of the file.
        path: PathBuf,
    },
    /// The name leads out of the folder, or a note has more than one line.
    #[error("{name:?} is not a valid name for a unit file")]
    BadName {
        /// The name.
        name: String,
    },
    /// A file system operation failed.
    #[error("cannot {verb} {}", path.display())]
    Disk {
        /// The operation.
        verb: &'static str,
        /// Path of the file or folder.
        path: PathBuf,
        /// Cause of the failure.
        #[source]
        source: io::Error,
    },
}

/// Present state of a path for a unit file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnitFileOwnership {
    /// There is no file.
    Free,
    /// A file that this bridge wrote.
    Ours(UnitFile),
    /// Any other file.
    Theirs,
}

/// The folder of unit files, for one bridge. All functions block on the disk.
#[derive(Debug, Clone)]
pub struct UnitFolder {
    path: PathBuf,
    mark: String,
}

impl UnitFolder {
    /// Returns the folder `path`, for files of the bridge `owner`, which is the name of its backend. The folder need
    /// not exist.
    pub fn new(path: impl Into<PathBuf>, owner: &str) -> Self {
        Self {
            path: path.into(),
            mark: format!("{MARK}{owner}{MARK_END}"),
        }
    }

    /// Returns the path of the folder.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the present state of a path.
    ///
    /// # Errors
    /// Returns [`UnitFileError::BadName`] or [`UnitFileError::Disk`].
    pub fn look(&self, name: &str) -> Result<UnitFileOwnership, UnitFileError> {
        let path = self.place(name)?;
        match fs::symlink_metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(UnitFileOwnership::Free),
            Err(error) => return Err(disk("read", &path, error)),
            // Symbolic links are aliases or masks.
            Ok(found) if !found.is_file() => return Ok(UnitFileOwnership::Theirs),
            Ok(_) => {}
        }
        match fs::read(&path) {
            Ok(bytes) => Ok(String::from_utf8(bytes)
                .ok()
                .and_then(|text| self.parse(name, &text))
                .map_or(UnitFileOwnership::Theirs, UnitFileOwnership::Ours)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(UnitFileOwnership::Free),
            Err(error) => Err(disk("read", &path, error)),
        }
    }

    /// Writes unit files durably. Returns true for each that has changed.
    ///
    /// # Errors
    /// Returns the first [`UnitFileError`]; the other files are written.
    pub fn write(&self, files: &[UnitFile]) -> Result<Vec<bool>, UnitFileError> {
        let edit = |file: &UnitFile| UnitFileEdit {
            write: vec![file.clone()],
            ..UnitFileEdit::default()
        };
        let edits: Vec<UnitFileEdit> = files.iter().map(edit).collect();
        let done = self.edit(&edits).into_iter();
        done.map(|undo| undo.map(|undo| !undo.is_empty())).collect()
    }

    /// Removes a unit file, and its drop-in folder if that is empty then. Returns true if the file existed.
    ///
    /// # Errors
    /// [`UnitFileError`].
    pub fn remove(&self, name: &str) -> Result<bool, UnitFileError> {
        let edit = UnitFileEdit {
            remove: vec![name.to_owned()],
            ..UnitFileEdit::default()
        };
        let done = self.edit(&[edit]).into_iter().next();
        done.map_or(Ok(false), |undo| undo.map(|undo| !undo.is_empty()))
    }

    /// Returns all unit files and drop-ins of this bridge, sorted by name.
    ///
    /// # Errors
    /// [`UnitFileError::Disk`].
    pub fn ours(&self) -> Result<Vec<UnitFile>, UnitFileError> {
        let mut ours = Vec::new();
        self.collect("", &mut ours)?;
        ours.sort_by(|a: &UnitFile, b| a.name.cmp(&b.name));
        Ok(ours)
    }

    fn collect(&self, below: &str, ours: &mut Vec<UnitFile>) -> Result<(), UnitFileError> {
        let folder = self.path.join(below);
        let entries = match fs::read_dir(&folder) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(disk("read", &folder, error)),
        };
        for entry in entries {
            let entry = entry.map_err(|error| disk("read", &folder, error))?;
            let Ok(name) = entry.file_name().into_string() else {
                continue;
            };
            // A temporary file of an editor or of this bridge.
            if name.starts_with('.') {
                continue;
            }
            let kind = entry.file_type().map_err(|error| disk("read", &folder, error))?;
            if kind.is_dir() && below.is_empty() && name.ends_with(".d") {
                self.collect(&format!("{name}/"), ours)?;
            } else if kind.is_file()
                && let UnitFileOwnership::Ours(file) = self.look(&format!("{below}{name}"))?
            {
                ours.push(file);
            }
        }
        Ok(())
    }

    /// Returns the complete text of a file.
    pub(super) fn render(&self, file: &UnitFile) -> Result<String, UnitFileError> {
        let mut text = format!("{}\n", self.mark);
        for note in &file.notes {
            if note.contains(['\n', '\r', '\0']) {
                let name = file.name.clone();
                return Err(UnitFileError::BadName { name });
            }
            for part in [NOTE, note, "\n"] {
                text.push_str(part);
            }
        }
        text.push_str(END_OF_NOTES);
        text.push_str(&file.text);
        Ok(text)
    }

    fn parse(&self, name: &str, text: &str) -> Option<UnitFile> {
        let mut rest = text.strip_prefix(&self.mark)?.strip_prefix('\n')?;
        let mut notes = Vec::new();
        while let Some((note, behind)) = rest.strip_prefix(NOTE).and_then(|rest| rest.split_once('\n')) {
            notes.push(note.to_owned());
            rest = behind;
        }
        Some(UnitFile {
            name: name.to_owned(),
            notes,
            text: rest.strip_prefix(END_OF_NOTES)?.to_owned(),
        })
    }

    /// Returns the path for a name, which may contain one folder.
    pub(super) fn place(&self, name: &str) -> Result<PathBuf, UnitFileError> {
        let fits = |part: &str| !part.is_empty() && !part.starts_with('.') && !part.contains('\0');
        let parts: Vec<&str> = name.split('/').collect();
        let is_good = parts.iter().all(|part| fits(part)) && (parts.len() == 1 || parts.len() == 2);
        if is_good {
            Ok(self.path.join(name))
        } else {
            Err(UnitFileError::BadName { name: name.to_owned() })
        }
    }
}

impl From<UnitFileError> for StoreError {
    fn from(error: UnitFileError) -> Self {
        match &error {
            UnitFileError::NotOurs { .. } => Self::Denied(Denied {
                what: error.to_string(),
                source: None,
            }),
            UnitFileError::BadName { .. } => Self::invalid(error),
            // The change may or may not survive a crash.
            UnitFileError::Disk { verb: "sync", .. } => Self::outcome_unknown(ErrorChain(&error).to_string()),
            UnitFileError::Disk { source, .. } => match source.kind() {
                PermissionDenied | ReadOnlyFilesystem => Self::Denied(Denied {
                    what: error.to_string(),
                    source: Some(error.into()),
                }),
                StorageFull | QuotaExceeded => Self::exhausted(ErrorChain(&error).to_string()),
                _ => Self::unavailable_because("a unit file was not written", error),
            },
        }
    }
}

pub(super) fn disk(verb: &'static str, path: &Path, source: io::Error) -> UnitFileError {
    UnitFileError::Disk {
        verb,
        path: path.to_owned(),
        source,
    }
}

/// Returns the drop-in folder in a name; empty for a unit.
pub(super) fn folder_of(name: &str) -> &str {
    name.split_once('/').map_or("", |(folder, _)| folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(name: &str, text: &str) -> UnitFile {
        UnitFile {
            name: name.to_owned(),
            notes: vec!["{\"name\":\"web\"}".to_owned()],
            text: text.to_owned(),
        }
    }

    #[test]
    fn what_is_written_is_found_again_and_goes_when_it_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let units = UnitFolder::new(folder.path().join("system"), "systemd-dbus");
        assert_eq!(units.ours().unwrap(), []);
        let files = [
            file("a.service", "#: no note, but a comment\n[Service]\n"),
            file("ssh.service.d/50-a.conf", ""),
        ];
        assert_eq!(units.write(&files).unwrap(), [true, true]);
        assert_eq!(units.write(&files).unwrap(), [false, false]);
        assert_eq!(units.ours().unwrap(), files);
        let theirs = UnitFolder::new(units.path(), "supervised-systemd");
        assert_eq!(theirs.ours().unwrap(), []);
        assert!(matches!(theirs.remove("a.service"), Err(UnitFileError::NotOurs { .. })));
        assert!(units.remove("ssh.service.d/50-a.conf").unwrap());
        assert!(!units.remove("ssh.service.d/50-a.conf").unwrap());
        assert!(!units.path().join("ssh.service.d").exists());
    }

    #[test]
    fn a_unit_may_have_the_longest_name_that_there_is_beside_files_of_editors() {
        let folder = tempfile::tempdir().unwrap();
        let units = UnitFolder::new(folder.path(), "systemd-dbus");
        let longest = file(&format!("{}.service", "n".repeat(255 - ".service".len())), "");
        units.write(std::slice::from_ref(&longest)).unwrap();
        fs::write(folder.path().join(".web.service.swp"), "").unwrap();
        assert_eq!(units.ours().unwrap(), [longest]);
    }

    #[test]
    fn an_edit_is_undone_by_what_it_returns() {
        let folder = tempfile::tempdir().unwrap();
        let units = UnitFolder::new(folder.path(), "systemd-dbus");
        let before = [file("a.service", "1"), file("x.service.d/b.conf", "1")];
        units.write(&before).unwrap();
        let edits = [
            UnitFileEdit {
                write: vec![file("a.service", "2"), file("c.service", "2")],
                remove: Vec::new(),
            },
            UnitFileEdit {
                write: vec![file("y.service.d/b.conf", "1")],
                remove: vec!["x.service.d/b.conf".to_owned()],
            },
        ];
        let undo: Vec<UnitFileEdit> = units.edit(&edits).into_iter().map(Result::unwrap).collect();
        let names = |units: &UnitFolder| {
            units
                .ours()
                .unwrap()
                .into_iter()
                .map(|file| file.name)
                .collect::<Vec<_>>()
        };
        assert_eq!(names(&units), ["a.service", "c.service", "y.service.d/b.conf"]);
        let redo: Vec<UnitFileEdit> = units.edit(&undo).into_iter().map(Result::unwrap).collect();
        assert_eq!(units.ours().unwrap(), before);
        assert_eq!(redo.iter().map(|edit| edit.write.len()).collect::<Vec<_>>(), [2, 1]);
        assert!(!folder.path().join("y.service.d").exists());
    }

    #[test]
    fn a_file_of_somebody_else_is_never_touched() {
        let folder = tempfile::tempdir().unwrap();
        let units = UnitFolder::new(folder.path(), "systemd-dbus");
        fs::write(folder.path().join("a.service"), "[Service]\n").unwrap();
        std::os::unix::fs::symlink("/dev/null", folder.path().join("b.service")).unwrap();
        for name in ["a.service", "b.service"] {
            assert_eq!(units.look(name).unwrap(), UnitFileOwnership::Theirs);
            let refused = units.write(&[file(name, "")]);
            assert!(matches!(refused, Err(UnitFileError::NotOurs { .. })), "{refused:?}");
            assert!(matches!(units.remove(name), Err(UnitFileError::NotOurs { .. })));
        }
        assert_eq!(units.look("new.service").unwrap(), UnitFileOwnership::Free);
        for name in ["", "../a.service", "a/b/c", "/etc/passwd", ".hidden"] {
            assert!(
                matches!(units.look(name), Err(UnitFileError::BadName { .. })),
                "{name:?}"
            );
        }
    }
}
