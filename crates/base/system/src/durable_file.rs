//! Files that are complete and on the disk when a call returns.
//!
//! The content goes to a temporary file in the same folder, which is synced and renamed, and then the folder is synced:
//! after a power loss the path has the old content or the new one, never a part of either (rename(2), fsync(2)). Rejected: to
//! write in place. Half a certificate keeps a node from every later start.
//!
//! Five writers need more than a path, and have their own steps: `revoada_mesh::files`, for the Raft log and a node's
//! other state, because the simulation replaces its disk; the audit log, which appends; the store of blobs, which resumes
//! partial files; the folder backend, which never follows a symlink; and the systemd bridge, which replaces several units
//! together. `revoada-store` does not depend on this crate, and syncs folders in its module `durable_name`.

use std::ffi::OsStr;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use tempfile::{NamedTempFile, TempPath};

/// The name of a temporary file: this prefix, and this number of random letters and digits.
const TEMPORARY_PREFIX: &str = ".revoada-";
const RANDOM_CHARACTERS: usize = 6;

/// The users who may read a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileReaders {
    /// The owner alone.
    Owner,
    /// Everyone whom the process's umask allows.
    Everyone,
}

/// A file that is being written. Nothing of it stays if it is dropped before [`DurableFile::commit`].
#[derive(Debug)]
pub struct DurableFile {
    file: NamedTempFile,
    path: PathBuf,
}

impl DurableFile {
    /// Starts a file that will replace the one at `path`. The folder must exist.
    pub fn create(path: &Path, readers: FileReaders) -> io::Result<Self> {
        let mode = match readers {
            FileReaders::Owner => 0o600,
            FileReaders::Everyone => 0o666,
        };
        // Opened here, because the library's own errors name the temporary file instead of the system's error.
        let file = tempfile::Builder::new()
            .prefix(TEMPORARY_PREFIX)
            .rand_bytes(RANDOM_CHARACTERS)
            .make_in(folder_of(path), |path| {
                let mut options = OpenOptions::new();
                options.read(true).write(true).create_new(true).mode(mode).open(path)
            })?;
        Ok(Self {
            file,
            path: path.to_owned(),
        })
    }

    /// Takes over `file`, which the caller has opened at `temporary`, in the folder of `path`. This is for callers that
    /// recognize what a killed process has left by its name or its lock.
    pub fn adopt(file: File, temporary: &Path, path: &Path) -> io::Result<Self> {
        Ok(Self {
            file: NamedTempFile::from_parts(file, TempPath::try_from_path(temporary)?),
            path: path.to_owned(),
        })
    }

    /// Returns the file, to be read back or given another owner before it is committed.
    pub fn file(&self) -> &File {
        self.file.as_file()
    }

    /// Returns the path of the temporary file.
    pub fn temporary_path(&self) -> &Path {
        self.file.path()
    }

    /// Syncs the file, gives it its name and syncs the folder.
    pub fn commit(self) -> io::Result<()> {
        self.file.as_file().sync_all()?;
        self.file.persist(&self.path)?;
        sync_folder(folder_of(&self.path))
    }

    /// Commits the file, but never replaces another: fails with [`io::ErrorKind::AlreadyExists`] if the name is taken.
    pub fn commit_new(self) -> io::Result<()> {
        self.file.as_file().sync_all()?;
        self.file.persist_noclobber(&self.path)?;
        sync_folder(folder_of(&self.path))
    }

    /// Commits the file under another name in the same folder, for a name that depends on the content.
    pub fn commit_as(mut self, path: &Path) -> io::Result<()> {
        path.clone_into(&mut self.path);
        self.commit()
    }

    /// Gives the file its name without waiting for the disk. A power loss can leave it empty, so this is for files that
    /// are checked or written again before they are used.
    pub fn commit_without_sync(self) -> io::Result<()> {
        self.file.persist(&self.path)?;
        Ok(())
    }
}

impl Write for DurableFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.as_file_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.as_file_mut().flush()
    }
}

/// Replaces the file at `path`, or creates it.
pub fn write(path: &Path, bytes: &[u8], readers: FileReaders) -> io::Result<()> {
    let mut file = DurableFile::create(path, readers)?;
    file.write_all(bytes)?;
    file.commit()
}

/// Returns true for the name of a temporary file of [`DurableFile::create`], which stays if its process is killed.
pub fn is_temporary(name: &OsStr) -> bool {
    let random = name.to_str().and_then(|name| name.strip_prefix(TEMPORARY_PREFIX));
    random.is_some_and(|random| {
        random.len() == RANDOM_CHARACTERS && random.bytes().all(|byte| byte.is_ascii_alphanumeric())
    })
}

/// Creates a folder and its missing parents, durably. A synced file is still lost with a folder whose own name is not.
pub fn create_folder(folder: &Path, readers: FileReaders) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let missing: Vec<&Path> = folder.ancestors().take_while(is_missing).collect();
    let mode = match readers {
        FileReaders::Owner => 0o700,
        FileReaders::Everyone => 0o755,
    };
    DirBuilder::new().recursive(true).mode(mode).create(folder)?;
    for created in missing {
        match sync_folder(folder_of(created)) {
            // A parent that this user may write to but not read cannot be opened.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            synced => synced?,
        }
    }
    Ok(())
}

/// Makes the names in a folder durable: files that were created, renamed or removed there.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Returns the folder that `path` is in.
pub fn folder_of(path: &Path) -> &Path {
    match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_file_is_replaced_as_a_whole_or_not_at_all() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("f");
        write(&path, b"old", FileReaders::Everyone).unwrap();
        let mut unfinished = DurableFile::create(&path, FileReaders::Owner).unwrap();
        unfinished.write_all(b"ne").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        drop(unfinished);
        assert_eq!(
            fs::read_dir(folder.path()).unwrap().count(),
            1,
            "the temporary file is gone"
        );
        write(&path, b"new", FileReaders::Owner).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        let mut newest = DurableFile::create(&path, FileReaders::Owner).unwrap();
        newest.write_all(b"newest").unwrap();
        newest.commit_without_sync().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"newest");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_temporary_file_is_recognized_by_its_name() {
        let folder = tempfile::tempdir().unwrap();
        let unfinished = DurableFile::create(&folder.path().join("f"), FileReaders::Owner).unwrap();
        assert!(is_temporary(unfinished.temporary_path().file_name().unwrap()));
        for other in [".revoada-deleted.yaml", ".revoada-a.yaml", ".revoada-", "a1B2c3"] {
            assert!(!is_temporary(other.as_ref()), "{other}");
        }
    }

    #[test]
    fn a_new_file_never_replaces_another() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("f");
        let commit = |bytes: &[u8]| {
            let mut file = DurableFile::create(&path, FileReaders::Owner).unwrap();
            file.write_all(bytes).unwrap();
            file.commit_new()
        };
        commit(b"first").unwrap();
        assert_eq!(commit(b"second").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"first");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_file_is_committed_under_another_name() {
        let folder = tempfile::tempdir().unwrap();
        let mut file = DurableFile::create(&folder.path().join("f"), FileReaders::Owner).unwrap();
        file.write_all(b"content").unwrap();
        file.commit_as(&folder.path().join("g")).unwrap();
        assert_eq!(fs::read(folder.path().join("g")).unwrap(), b"content");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn an_adopted_file_is_deleted_unless_it_is_committed() {
        let folder = tempfile::tempdir().unwrap();
        let (part, path) = (folder.path().join("f.part"), folder.path().join("f"));
        let adopt = || DurableFile::adopt(File::create(&part).unwrap(), &part, &path).unwrap();
        drop(adopt());
        assert!(!part.exists() && !path.exists());
        adopt().commit().unwrap();
        assert!(!part.exists() && path.exists());
    }

    #[test]
    fn a_write_returns_the_os_error_unchanged() {
        let folder = tempfile::tempdir().unwrap();
        let error = write(&folder.path().join("missing/f"), b"", FileReaders::Owner).unwrap_err();
        assert_eq!(
            error.to_string(),
            File::open(folder.path().join("missing")).unwrap_err().to_string()
        );
    }

    #[test]
    fn a_bare_name_is_in_the_current_folder() {
        assert_eq!(folder_of(Path::new("f")), Path::new("."));
        assert_eq!(folder_of(Path::new("a/f")), Path::new("a"));
    }
}
