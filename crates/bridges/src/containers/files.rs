//! Writing the folders and files of a plan, and checking the host paths that it needs.
//!
//! A file that is given to containers is written beside its place and renamed, so that a program in a running container
//! reads the old value or the new one.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, chown, fchown};
use std::path::{Path, PathBuf};

use revoada_system::durable_file::{DurableFile, FileReaders};

use super::translate::{HostEntry, PlannedFile, PodPlan};

/// Error of preparing a Pod's files.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PodFilesError {
    /// A file system operation failed.
    #[error("cannot {verb} {}", path.display())]
    Disk {
        verb: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A host path is not of the type that the manifest asks for.
    #[error("{field}: {} is not of type {kind}", path.display())]
    Other { field: String, path: PathBuf, kind: String },
}

fn disk<'a>(verb: &'static str, path: &'a Path) -> impl Fn(io::Error) -> PodFilesError + 'a {
    move |source| PodFilesError::Disk {
        verb,
        path: path.to_owned(),
        source,
    }
}

/// Creates the folders and files of `plan`. Blocks on the disk.
pub(crate) fn carry_out(plan: &PodPlan) -> Result<(), PodFilesError> {
    plan.host.iter().try_for_each(host_entry)?;
    for folder in &plan.folders {
        let path = &folder.path;
        let is_new = !path.exists();
        fs::create_dir_all(path).map_err(disk("create", path))?;
        if is_new || folder.is_ours {
            fs::set_permissions(path, Permissions::from_mode(folder.mode))
                .map_err(disk("set the permissions of", path))?;
            if let Some(group) = folder.group {
                chown(path, None, Some(group)).map_err(disk("set the group of", path))?;
                // New files in the folder inherit the group.
                let mode = Permissions::from_mode(folder.mode | 0o2000);
                fs::set_permissions(path, mode).map_err(disk("set the permissions of", path))?;
            }
        }
    }
    plan.files.iter().try_for_each(write)?;
    let wanted: BTreeSet<&Path> = plan.files.iter().map(|file| &*file.path).collect();
    let ours = plan.folders.iter().filter(|folder| folder.is_ours);
    ours.map(|folder| &*folder.path)
        .try_for_each(|folder| clear(folder, &wanted))
}

pub(crate) fn write(file: &PlannedFile) -> Result<(), PodFilesError> {
    let path = &file.path;
    let is_of = |there: &fs::Metadata| {
        there.permissions().mode() & 0o777 == file.mode
            && file.user.is_none_or(|user| there.uid() == user)
            && file.group.is_none_or(|group| there.gid() == group)
    };
    let is_so = fs::metadata(path).is_ok_and(|there| is_of(&there))
        && fs::read(path).is_ok_and(|content| content == file.content);
    if is_so {
        return Ok(());
    }
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder).map_err(disk("create", folder))?;
    }
    let written = || {
        let mut new = DurableFile::create(path, FileReaders::Owner)?;
        new.write_all(&file.content)?;
        if file.user.is_some() || file.group.is_some() {
            fchown(new.file(), file.user, file.group)?;
        }
        new.file().set_permissions(Permissions::from_mode(file.mode))?;
        // Each start of a Pod compares the files with the plan, and writes what a power loss has damaged again.
        new.commit_without_sync()
    };
    written().map_err(disk("write", path))
}

/// Removes everything from one of our folders that the plan does not contain.
fn clear(folder: &Path, wanted: &BTreeSet<&Path>) -> Result<(), PodFilesError> {
    for entry in fs::read_dir(folder).map_err(disk("read", folder))? {
        let entry = entry.map_err(disk("read", folder))?;
        let path = entry.path();
        let is_wanted = wanted.iter().any(|file| file.starts_with(&path));
        // Links are not followed: their targets are not ours.
        let is_folder = entry.file_type().map_err(disk("read", &path))?.is_dir();
        if is_folder && is_wanted {
            clear(&path, wanted)?;
        } else if !is_wanted {
            remove(&path)?;
        }
    }
    Ok(())
}

/// Removes a file or a whole folder; one that is not there is no error.
pub(crate) fn remove(path: &Path) -> Result<(), PodFilesError> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(disk("remove", path)(error)),
        _ => Ok(()),
    }
}

/// Checks that a host path exists with the type that the manifest asks for, and creates it where the type allows that.
fn host_entry(entry: &HostEntry) -> Result<(), PodFilesError> {
    let path = &entry.path;
    match &*entry.kind {
        "DirectoryOrCreate" if !path.exists() => fs::create_dir_all(path).map_err(disk("create", path))?,
        "FileOrCreate" if !path.exists() => {
            OpenOptions::new()
                .create(true)
                .append(true)
                .open(path)
                .map_err(disk("create", path))?;
        }
        _ => {}
    }
    let found = fs::metadata(path).map_err(disk("find", path))?.file_type();
    let is_so = match &*entry.kind {
        "DirectoryOrCreate" | "Directory" => found.is_dir(),
        "FileOrCreate" | "File" => found.is_file(),
        "Socket" => found.is_socket(),
        "CharDevice" => found.is_char_device(),
        "BlockDevice" => found.is_block_device(),
        _ => true,
    };
    if is_so {
        return Ok(());
    }
    Err(PodFilesError::Other {
        field: entry.field.clone(),
        path: path.clone(),
        kind: entry.kind.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_may_have_the_longest_name_that_there_is() {
        let folder = tempfile::tempdir().unwrap();
        let file = PlannedFile {
            path: folder.path().join("k".repeat(255)),
            mode: 0o400,
            user: None,
            group: None,
            content: b"value".to_vec(),
        };
        write(&file).unwrap();
        write(&file).unwrap();
        assert_eq!(fs::read(&file.path).unwrap(), b"value");
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
    }
}
