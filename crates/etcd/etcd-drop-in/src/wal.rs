//! `--wal-dir`: the log in a folder of its own, for instance on another disk.
//!
//! `log` in the data-dir is then a symbolic link to that folder, so the data-dir records where its log is. Another flag
//! at the next start, or a disk that is not mounted, is reported before anything is written. Rejected: to open whatever
//! folder the flag names. A member would begin a new log there, and would have forgotten what it acknowledged.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use revoada_mesh::files::{NodeFileSystem as _, SystemFiles};
use revoada_system::durable_file::{self, FileReaders};

/// The log's folder, or a link to it, in the data-dir.
const LOG: &str = "log";
/// The file that every folder of a log has from its beginning on.
const LOCK: &str = "LOCK";

/// The folder that `--wal-dir` names cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WalFolderError {
    /// The member has its log somewhere else.
    #[error(
        "the log of this member is in {}: start it {flag}. To move the log, stop the member, move the files of that \
         folder, and make {} a link to the new one",
        log.display(),
        link.display()
    )]
    Elsewhere {
        /// The folder of the log.
        log: PathBuf,
        /// The flag with which the member starts.
        flag: String,
        /// The link in the data-dir.
        link: PathBuf,
    },
    /// The log is no longer where it was.
    #[error("the log of this member was in {}, where it is missing: is the disk mounted?", .0.display())]
    Missing(PathBuf),
    /// The folder has the log of another member.
    #[error("--wal-dir={} already has a log, which is not this member's: use an empty folder", .0.display())]
    Occupied(PathBuf),
    /// The folder cannot be read or written.
    #[error("cannot use the folder {}", path.display())]
    Folder {
        /// The folder.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
}

impl WalFolderError {
    fn of(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Folder { path, source }
    }
}

/// Returns true if the log of this data-dir has been written to.
pub fn has_log(data_dir: &Path) -> bool {
    holds(&data_dir.join(LOG), &["log"])
}

/// Returns true if the data-dir links to a log inside `folder`.
pub fn is_log_within(data_dir: &Path, folder: &Path) -> bool {
    linked_log(data_dir).is_some_and(|log| log.starts_with(resolved(folder)))
}

/// Returns the folder that the data-dir links to. An operator's own link may be relative, or pass through other links.
fn linked_log(data_dir: &Path) -> Option<PathBuf> {
    let target = fs::read_link(data_dir.join(LOG)).ok()?;
    Some(resolved(&data_dir.join(target)))
}

/// Makes the log's folder what `--wal-dir` asks for, if the member has no log yet, and checks it otherwise.
///
/// # Errors
/// [`WalFolderError`] says what to do; nothing was changed then.
pub fn prepare(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), WalFolderError> {
    let link = resolved(data_dir).join(LOG);
    let wanted = wal_dir.map_or_else(|| link.clone(), resolved);
    let linked = linked_log(data_dir);
    let log = match &linked {
        Some(log) => log.clone(),
        None if link.exists() => link.clone(),
        None if wanted == link => return Ok(()),
        None => return create(&wanted, &link),
    };
    if linked.is_some() && !log.join(LOCK).exists() {
        return Err(WalFolderError::Missing(log));
    }
    if log == wanted {
        return Ok(());
    }
    if linked.is_some() && !has_log(data_dir) {
        // An earlier start failed before it wrote anything.
        fs::remove_file(&link).map_err(WalFolderError::of(&link))?;
        return prepare(data_dir, wal_dir);
    }
    let flag = match linked {
        Some(_) => format!("with --wal-dir={}", log.display()),
        None => "without --wal-dir".to_owned(),
    };
    Err(WalFolderError::Elsewhere { log, flag, link })
}

/// Creates the folder of a new log, and the link to it.
fn create(folder: &Path, link: &Path) -> Result<(), WalFolderError> {
    let failed = || WalFolderError::of(folder);
    let made = durable_file::create_folder(folder, FileReaders::Owner);
    made.map_err(failed())?;
    // `wal` is the extension of etcd's own log.
    if holds(folder, &["log", "wal"]) {
        return Err(WalFolderError::Occupied(folder.to_owned()));
    }
    let folder = folder.canonicalize().map_err(failed())?;
    let files = SystemFiles::default();
    files.create(&folder.join(LOCK)).map_err(failed())?;
    files.sync_folder(&folder).map_err(failed())?;
    let linked = symlink(&folder, link).and_then(|()| link.parent().map_or(Ok(()), |above| files.sync_folder(above)));
    linked.map_err(WalFolderError::of(link))
}

/// Returns true if the folder has a file with one of these extensions.
fn holds(folder: &Path, extensions: &[&str]) -> bool {
    let names = SystemFiles::default().names(folder).unwrap_or_default();
    let extension = |name: &std::ffi::OsString| Path::new(name).extension().map(ToOwned::to_owned);
    let mut found = names.iter().filter_map(extension);
    found.any(|found| extensions.iter().any(|extension| found == *extension))
}

/// Returns the absolute path, without links as far as the path exists.
fn resolved(path: &Path) -> PathBuf {
    let absolute = || std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    path.canonicalize().unwrap_or_else(|_| absolute())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_only_used_where_the_member_left_it() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let path = |name: &str| dir.join(name);
        let (data, fast, other) = (path("data"), path("disk/fast"), path("other"));
        fs::create_dir(&data).unwrap();
        let refused = |wal_dir: Option<&Path>| prepare(&data, wal_dir).unwrap_err().to_string();

        // Nothing was written yet, so the folder may still change.
        prepare(&data, Some(&other)).unwrap();
        prepare(&data, None).unwrap();
        assert!(!data.join(LOG).exists());
        prepare(&data, Some(&other)).unwrap();
        prepare(&data, Some(&fast)).unwrap();
        assert!(!has_log(&data));
        fs::write(data.join("log/0000000000000001.log"), "entries").unwrap();
        assert!(fast.join("0000000000000001.log").exists() && has_log(&data));
        prepare(&data, Some(&fast)).unwrap();

        let with_flag = format!("start it with --wal-dir={}", fast.display());
        for wal_dir in [None, Some(other.as_path())] {
            let message = refused(wal_dir);
            assert!(message.contains(&with_flag), "{message}");
        }
        fs::rename(path("disk"), path("unmounted")).unwrap();
        for wal_dir in [None, Some(fast.as_path())] {
            let message = refused(wal_dir);
            assert!(message.contains("is the disk mounted?"), "{message}");
        }
        fs::create_dir_all(&fast).unwrap();
        assert!(refused(Some(&fast)).contains("is the disk mounted?"), "an empty folder");
        fs::remove_dir_all(path("disk")).unwrap();
        fs::rename(path("unmounted"), path("disk")).unwrap();
        prepare(&data, Some(&fast)).unwrap();

        let second = path("second");
        fs::create_dir(&second).unwrap();
        let message = prepare(&second, Some(&fast)).unwrap_err().to_string();
        assert!(message.contains("not this member's"), "{message}");
        assert!(!second.join(LOG).exists());
    }

    #[test]
    fn a_link_made_by_hand_may_be_relative_or_pass_through_another() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let (data, wal) = (path("data"), path("disk/wal"));
        fs::create_dir(&data).unwrap();
        prepare(&data, Some(&wal)).unwrap();
        fs::write(wal.join("0000000000000001.log"), "entries").unwrap();
        symlink("disk", path("alias")).unwrap();
        for target in [path("alias/wal"), PathBuf::from("../disk/wal")] {
            fs::remove_file(data.join(LOG)).unwrap();
            symlink(&target, data.join(LOG)).unwrap();
            prepare(&data, Some(&wal)).unwrap();
            assert!(is_log_within(&data, &path("disk")), "{target:?}");
        }
    }

    #[test]
    fn a_log_in_the_data_dir_stays_there() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        fs::create_dir(data.join(LOG)).unwrap();
        prepare(data, None).unwrap();
        prepare(data, Some(&data.join(LOG))).unwrap();
        let other = data.join("other");
        let message = prepare(data, Some(&other)).unwrap_err().to_string();
        assert!(message.contains("start it without --wal-dir"), "{message}");
        assert!(!other.exists());
    }
}
