//! The files that a Compose file refers to.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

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
        /// Its owner may run it.
        executable: bool,
    },
    /// A folder, with the sorted names in it.
    Folder(Vec<String>),
}

/// A reader of the files around a Compose file.
pub trait ComposeFiles {
    /// Reads a path that is absolute, or relative to the folder of the Compose file.
    ///
    /// # Errors
    /// It cannot be read, is too large, is neither a file nor a folder, or is a link although `follow_link` is false.
    fn read(&self, path: &str, follow_link: bool) -> io::Result<ComposeEntry>;
}

/// The folder of a Compose file on this machine.
#[derive(Debug, Clone)]
pub struct ComposeFolder(pub PathBuf);

impl ComposeFiles for ComposeFolder {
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
        if found.is_dir() {
            let name = |entry: io::Result<fs::DirEntry>| {
                let name = entry?.file_name().into_string();
                name.map_err(|name| io::Error::other(format!("the name {name:?} is not UTF-8")))
            };
            // One more than may travel, so that the caller notices the excess.
            let names = fs::read_dir(&path)?.take(SHIPPED_FILES_MAX + 1).map(name);
            let mut names = names.collect::<io::Result<Vec<_>>>()?;
            names.sort();
            return Ok(ComposeEntry::Folder(names));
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
        let executable = found.permissions().mode() & 0o100 != 0;
        Ok(ComposeEntry::File { bytes, executable })
    }
}

/// Reads a file; none if it does not exist.
pub fn read_file(files: &dyn ComposeFiles, path: &str) -> Result<Option<Vec<u8>>, String> {
    match files.read(path, true) {
        Ok(ComposeEntry::Missing) => Ok(None),
        Ok(ComposeEntry::File { bytes, .. }) => Ok(Some(bytes)),
        Ok(ComposeEntry::Folder(_)) => Err(format!("{path} is a folder")),
        Err(error) => Err(format!("cannot read {path}: {error}")),
    }
}
