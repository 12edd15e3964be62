//! The files that a Compose file refers to.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::fields::ComposeField;
use super::limits::{FILE_BYTES_MAX, SHIPPED_FILES_MAX};

/// The content of a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ComposeEntry {
    /// Nothing has the path.
    Missing,
    /// A regular file.
    File {
        /// Its content.
        bytes: Vec<u8>,
        /// Its permissions, without setuid, setgid and sticky.
        mode: u32,
    },
    /// A folder.
    Folder {
        /// The names in it, sorted.
        names: Vec<String>,
        /// Its permissions, without setuid, setgid and sticky.
        mode: u32,
    },
}

/// A reader of the files around a Compose file.
pub trait ComposeFiles {
    /// Reads a path that is absolute, or relative to the folder of the Compose file.
    ///
    /// # Errors
    /// It cannot be read, is too large, is neither a file nor a folder, or is a link although `follow_link` is false.
    fn read(&self, path: &str, follow_link: bool) -> io::Result<ComposeEntry>;

    /// Returns the absolute path of the folder of the Compose file.
    fn folder(&self) -> &Path;
}

/// The folder of a Compose file on this machine.
#[derive(Debug, Clone)]
pub struct ComposeFolder(pub PathBuf);

impl ComposeFiles for ComposeFolder {
    fn folder(&self) -> &Path {
        &self.0
    }

    fn read(&self, path: &str, follow_link: bool) -> io::Result<ComposeEntry> {
        let path = self.0.join(path);
        let found = match if follow_link {
            fs::metadata(&path)
        } else {
            fs::symlink_metadata(&path)
        } {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(ComposeEntry::Missing),
            found => found?,
        };
        let mode = found.permissions().mode() & 0o777;
        if found.is_dir() {
            let name = |entry: io::Result<fs::DirEntry>| {
                let name = entry?.file_name().into_string();
                name.map_err(|name| io::Error::other(format!("the name {name:?} is not UTF-8")))
            };
            // One more than may travel, so that the caller notices the excess.
            let names = fs::read_dir(&path)?.take(SHIPPED_FILES_MAX + 1).map(name);
            let mut names = names.collect::<io::Result<Vec<_>>>()?;
            names.sort();
            return Ok(ComposeEntry::Folder { names, mode });
        }
        if !found.is_file() {
            return Err(io::Error::other("it is a link, a socket or a device"));
        }
        let mut bytes = Vec::new();
        File::open(&path)?
            .take(FILE_BYTES_MAX as u64 + 1)
            .read_to_end(&mut bytes)?;
        if bytes.len() > FILE_BYTES_MAX {
            return Err(io::Error::other(format!("it has more than {FILE_BYTES_MAX} bytes")));
        }
        Ok(ComposeEntry::File { bytes, mode })
    }
}

/// Reads a file; none if it does not exist.
pub fn read_file(files: &dyn ComposeFiles, path: &str) -> Result<Option<Vec<u8>>, String> {
    match files.read(path, true) {
        Ok(ComposeEntry::Missing) => Ok(None),
        Ok(ComposeEntry::File { bytes, .. }) => Ok(Some(bytes)),
        Ok(ComposeEntry::Folder { .. }) => Err(format!("{path} is a folder")),
        Err(error) => Err(format!("cannot read {path}: {error}")),
    }
}

/// Warns of an absolute path inside the project's folder, which `docker compose config` and `${PWD}` make of a relative one.
/// It stays a path of the node, because a project that is applied on a node may have its data there.
pub fn warn_of_project_path(files: &dyn ComposeFiles, field: &ComposeField<'_>, path: &str, remedy: &str) {
    let (folder, real) = (files.folder(), fs::canonicalize(path));
    let is_inside = Path::new(path).starts_with(folder) || real.is_ok_and(|real| real.starts_with(folder));
    if is_inside && folder.parent().is_some() {
        field.warn(format!(
            "{path} is absolute, so it is a path of the node, and is not copied from the project's folder; {remedy}"
        ));
    }
}
