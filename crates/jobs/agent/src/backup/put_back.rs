//! `revoada task put-back STEP WORK PATH`: replaces a host path by the files that restic has restored into the folder `WORK`.
//!
//! `WORK` is inside a folder, which may be a mount point, and beside a file. So each replacement is a rename. The old files are
//! deleted only after all new ones are in place.

use std::ffi::OsString;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::Path;
use std::{fs, io};

use revoada_volume_archive::ArchiveSummary;

use super::store::ROOT;

/// Creates the folders.
pub(super) const PREPARE: &str = "prepare";
/// Replaces the path, and deletes the folders.
pub(super) const REPLACE: &str = "replace";
/// Only deletes the folders.
pub(super) const ABANDON: &str = "abandon";
/// The folder in `WORK` into which restic restores.
pub(super) const NEW: &str = "new";

fn move_entries(from: &Path, to: &Path, except: &Path) -> io::Result<()> {
    let entries = from.read_dir()?.collect::<io::Result<Vec<_>>>()?;
    for entry in entries.iter().filter(|entry| entry.path() != except) {
        fs::rename(entry.path(), to.join(entry.file_name()))?;
    }
    Ok(())
}

fn replace(work: &Path, path: &Path) -> io::Result<ArchiveSummary> {
    let (restored, old) = (work.join(NEW).join(ROOT), work.join("old"));
    let mut summary = revoada_volume_archive::finish_restore(&work.join(NEW)).map_err(io::Error::other)?;
    let (wanted, is_folder) = (restored.symlink_metadata()?, work.parent() == Some(path));
    if is_folder && wanted.is_dir() {
        fs::create_dir(&old)?;
        move_entries(path, &old, work)?;
        move_entries(&restored, path, work)?;
        chown(path, Some(wanted.uid()), Some(wanted.gid()))?;
        fs::set_permissions(path, wanted.permissions())?;
        summary.files -= 1;
    } else if !is_folder && wanted.is_file() {
        // An engine creates a missing path as a folder.
        if path.is_dir() {
            fs::rename(path, &old)?;
        }
        fs::rename(&restored, path)?;
    } else {
        return Err(io::Error::other(
            "the snapshot has another kind of file than its tags say",
        ));
    }
    rustix::fs::syncfs(fs::File::open(work)?)?;
    fs::remove_dir_all(work)?;
    Ok(summary)
}

fn run(step: &str, work: &Path, path: &Path) -> io::Result<ArchiveSummary> {
    match step {
        PREPARE => {
            fs::create_dir_all(work.parent().unwrap_or(work))?;
            crate::folders::create_private(&work.join(NEW))?;
        }
        REPLACE => return replace(work, path),
        ABANDON => fs::remove_dir_all(work)?,
        _ => return Err(io::ErrorKind::InvalidInput.into()),
    }
    Ok(ArchiveSummary::default())
}

pub(crate) fn main(step: &OsString, work: &Path, path: &Path) -> io::Result<()> {
    let summary = run(&step.to_string_lossy(), work, path)?;
    Ok(serde_json::to_writer(io::stdout(), &summary)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(folder: &Path) -> Vec<OsString> {
        folder
            .read_dir()
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect()
    }

    #[test]
    fn a_folder_keeps_only_the_restored_files() {
        let temporary = tempfile::tempdir().unwrap();
        let (path, work) = (temporary.path().join("db"), temporary.path().join("db/work"));
        run(PREPARE, &work, &path).unwrap();
        fs::write(path.join("later-log"), "x").unwrap();
        fs::create_dir(work.join("new/data")).unwrap();
        fs::write(work.join("new/data/rows"), "123").unwrap();
        let summary = run(REPLACE, &work, &path).unwrap();
        assert_eq!((summary.files, summary.bytes), (1, 3));
        assert_eq!(names(&path), ["rows"]);
    }

    #[test]
    fn a_file_replaces_the_empty_folder_that_an_engine_has_made() {
        let temporary = tempfile::tempdir().unwrap();
        let (path, work) = (temporary.path().join("app.db"), temporary.path().join("work"));
        fs::create_dir(&path).unwrap();
        run(PREPARE, &work, &path).unwrap();
        fs::write(work.join("new/data"), "rows").unwrap();
        run(REPLACE, &work, &path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "rows");
        assert_eq!(names(temporary.path()), ["app.db"]);
    }
}
