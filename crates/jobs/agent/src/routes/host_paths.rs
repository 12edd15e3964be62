//! The route that tells the leader what this machine has at the host paths of a job that is being submitted.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use axum::body::Body;
use revoada_net::http_body::read_within;
use revoada_scheduler::limits::HOST_PATHS_BYTES_MAX;
use revoada_scheduler::{HostPathState, HostPathStates};
use revoada_system::mount_table::MountTable;
use revoada_system::process_stat::boot_id;
use revoada_system::task;
use serde_json::json;

use super::limits::REQUEST_TIME_MAX;
use super::request::{ClientAnswer, ClientRefusal, json_answer};

/// The most entries below a path that are searched for a file. A larger tree counts as content.
const SEARCHED_ENTRIES_MAX: usize = 1_000;
/// The types of file systems whose files are not those of one machine.
const NETWORK_FILE_SYSTEMS: &str = "afs beegfs ceph cifs gfs2 gpfs lustre nfs nfs4 ocfs2 smb3 fuse.ceph-fuse fuse.gcsfuse \
    fuse.glusterfs fuse.juicefs fuse.rclone fuse.s3fs fuse.seaweedfs fuse.sshfs";

/// Answers a list of absolute paths with their states.
pub(super) async fn answer(body: Body) -> ClientAnswer {
    let bytes = read_within(body, HOST_PATHS_BYTES_MAX, REQUEST_TIME_MAX).await.ok();
    let paths: Option<Vec<String>> = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let paths = paths.ok_or_else(|| ClientRefusal::invalid("must provide a list of paths"))?;
    let with_state = |path: String| {
        let state = state_of(Path::new(&path)).unwrap_or(HostPathState::Unreadable);
        (path, state)
    };
    let states = task::blocking(move || HostPathStates::from_iter(paths.into_iter().map(with_state))).await;
    Ok(json_answer(&json!(states)))
}

fn state_of(path: &Path) -> io::Result<HostPathState> {
    let found = match fs::metadata(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => None,
        found => Some(found?),
    };
    if found.as_ref().is_some_and(|found| !found.is_dir() && !found.is_file()) {
        return Ok(HostPathState::Exempt);
    }
    // A database keeps other users out of its folder. The search also triggers an automount, before the table is read.
    let content = found.filter(|found| found.is_file() || has_files(path).unwrap_or(true));
    if is_on_network(path, &MountTable::read()?) {
        return Ok(HostPathState::Exempt);
    }
    Ok(match content {
        Some(found) => HostPathState::Content(format!("{}:{}:{}", boot_id()?, found.dev(), found.ino())),
        None => HostPathState::Empty,
    })
}

/// Returns true if a tree has a file or a link. Engines create empty folders for mounts, and a new disk has `lost+found`.
fn has_files(root: &Path) -> io::Result<bool> {
    let (mut ahead, mut searched) = (vec![root.to_owned()], 0);
    while let Some(folder) = ahead.pop() {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            searched += 1;
            if kind.is_file() || kind.is_symlink() || searched > SEARCHED_ENTRIES_MAX {
                return Ok(true);
            }
            if kind.is_dir() && entry.file_name() != "lost+found" {
                ahead.push(entry.path());
            }
        }
    }
    Ok(false)
}

/// Returns true if a path is in a network file system, or would be created in one.
fn is_on_network(path: &Path, mounts: &MountTable) -> bool {
    let nearest = path.ancestors().find_map(|above| fs::canonicalize(above).ok());
    let holder = nearest.and_then(|nearest| mounts.holder_of(&nearest));
    holder.is_some_and(|mount| NETWORK_FILE_SYSTEMS.split(' ').any(|kind| mount.kind == kind))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn only_files_are_content_and_two_names_of_a_folder_have_one_identity() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        for name in ["empty/below", "disk/lost+found", "one/below", "other"] {
            fs::create_dir_all(at(name)).unwrap();
        }
        for name in ["disk/lost+found/a", "one/below/a", "other/a"] {
            fs::write(at(name), "a").unwrap();
        }
        std::os::unix::fs::symlink(at("one"), at("link")).unwrap();
        let _listener = UnixListener::bind(at("empty/socket")).unwrap();
        let state = |name: &str| state_of(&at(name)).unwrap();
        for name in ["missing", "empty", "disk", "other/a/below"] {
            assert_eq!(state(name), HostPathState::Empty, "{name}");
        }
        for name in ["one", "other", "other/a"] {
            assert!(matches!(state(name), HostPathState::Content(_)), "{name}");
        }
        assert_eq!(state("empty/socket"), HostPathState::Exempt);
        assert_eq!(state("one"), state("link"));
        assert_ne!(state("one"), state("other"));
    }

    #[test]
    fn a_missing_path_has_the_file_system_of_the_folder_above_it() {
        let folder = tempfile::tempdir().unwrap();
        let point = folder.path().canonicalize().unwrap();
        for (kind, expected) in [("nfs4", true), ("fuse.sshfs", true), ("fuse.mergerfs", false)] {
            let table = format!("2 1 0:9 / {} rw - {kind} nas:/data rw\n", point.display());
            let mounts = MountTable::parse(table.as_bytes());
            assert_eq!(is_on_network(&point.join("new/db"), &mounts), expected, "{kind}");
        }
    }
}
