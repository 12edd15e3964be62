//! A host path on this machine, and the places that no backup reads.

use std::io;
use std::path::{Path, PathBuf};

use revoada_scheduler::is_system_path;

use super::VolumeBackupError;

/// The folders that hold both data and system paths, and the most parts of such a system path.
const MIXED_FOLDERS: [&str; 3] = ["/etc", "/usr", "/var"];
const SYSTEM_PATH_PARTS_MAX: usize = 4;

/// The places that no backup reads, beside system paths.
#[derive(Clone)]
pub(super) struct UnreadPlaces {
    pub node: PathBuf,
    /// The engine's images and containers. Its volumes are data.
    pub engine: Option<PathBuf>,
    pub repository: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HostPathKind {
    Missing,
    Folder,
    File,
}

/// A host path that may be read.
#[derive(Debug)]
pub(super) struct HostPath {
    /// Its path without links.
    pub path: PathBuf,
    pub kind: HostPathKind,
    /// The paths from there that are never read.
    pub skipped: Vec<PathBuf>,
}

fn is_system(path: &Path) -> bool {
    path.to_str().is_some_and(is_system_path)
}

fn add_system_paths_below(folder: &Path, found: &mut Vec<PathBuf>) {
    // The root counts as a component.
    let is_shallow = folder.components().count() <= SYSTEM_PATH_PARTS_MAX;
    if !is_shallow || !MIXED_FOLDERS.iter().any(|mixed| folder.starts_with(mixed)) {
        return;
    }
    for entry in folder.read_dir().into_iter().flatten().flatten() {
        if is_system(&entry.path()) {
            found.push(entry.path());
        } else if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            add_system_paths_below(&entry.path(), found);
        }
    }
}

impl UnreadPlaces {
    /// Follows the links of a host path, as the engine does. It blocks.
    pub fn locate(&self, path: &Path) -> Result<HostPath, VolumeBackupError> {
        let (path, kind) = match path.canonicalize() {
            Ok(real) if real.is_dir() => (real, HostPathKind::Folder),
            Ok(real) if real.is_file() => (real, HostPathKind::File),
            Ok(_) => return Err(VolumeBackupError::LeftOut("it is neither a folder nor a file")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => (path.to_owned(), HostPathKind::Missing),
            Err(error) => return Err(error.into()),
        };
        if is_system(&path) {
            return Err(VolumeBackupError::LeftOut("it is a system path"));
        }
        let real = |place: &PathBuf| place.canonicalize().ok();
        let engine = self.engine.as_ref().and_then(real);
        let is_in_volume = |store: &PathBuf| {
            path.parent()
                .is_some_and(|parent| parent.starts_with(store.join("volumes")))
        };
        let places = [
            (real(&self.node), "it is in the node's folder"),
            (
                engine.filter(|store| !is_in_volume(store)),
                "it is among the engine's images and containers",
            ),
            (self.repository.as_ref().and_then(real), "it is in the repository"),
        ];
        let mut unread = Vec::new();
        for (place, reason) in places {
            if place.as_ref().is_some_and(|place| path.starts_with(place)) {
                return Err(VolumeBackupError::LeftOut(reason));
            }
            unread.extend(place);
        }
        add_system_paths_below(&path, &mut unread);
        let skipped = unread.iter().filter_map(|place| place.strip_prefix(&path).ok());
        let skipped = skipped.map(Path::to_owned).collect();
        Ok(HostPath { path, kind, skipped })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_the_engine_and_the_repository_are_never_read_also_through_a_link() {
        let temporary = tempfile::tempdir().unwrap();
        let top = temporary.path().canonicalize().unwrap();
        for folder in ["a/node/jobs", "store/overlay", "store/volumes/db", "repository", "data"] {
            std::fs::create_dir_all(top.join(folder)).unwrap();
        }
        std::os::unix::fs::symlink(top.join("a/node"), top.join("link")).unwrap();
        let unread = UnreadPlaces {
            node: top.join("a/node"),
            engine: Some(top.join("store")),
            repository: Some(top.join("repository")),
        };
        assert_eq!(
            unread.locate(&top).unwrap().skipped,
            ["a/node", "store", "repository"].map(PathBuf::from)
        );
        let kind = |name: &str| unread.locate(&top.join(name)).ok().map(|found| found.kind);
        assert_eq!(
            ["link/jobs", "store/overlay", "repository", "/proc"].map(kind),
            [None; 4]
        );
        let (folder, missing) = (Some(HostPathKind::Folder), Some(HostPathKind::Missing));
        assert_eq!(["data", "store/volumes/db", "new"].map(kind), [folder, folder, missing]);
    }
}
