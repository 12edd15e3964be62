//! The systemd drop-in of a node that runs Kubernetes: its kubelet and Pods outlive a restart of the service.
//!
//! Its name sorts before the `override.conf` of `systemctl edit`, so the administrator's settings win. A file of this
//! name that somebody has changed is neither replaced nor deleted.

use std::fs;
use std::path::{Path, PathBuf};

use revoada_core::declaration::{FaceKind, FaceSpec};
use revoada_system::durable_file::{self, FileReaders};

use crate::failure::CliError;

const NAME: &str = "10-revoada-kubernetes.conf";
const HEAD: &str =
    "# Written by `revoada init` or `revoada join`. For your own settings, run `systemctl edit revoada`.\n";
/// For a node that uses its machine's containerd.
const AFTER_RUNTIME: &str = "[Unit]\nWants=containerd.service\nAfter=containerd.service\n\n";
const SERVICE: &str = "[Service]\nKillMode=process\nDelegate=yes\n";

fn path_of(unit: &Path) -> PathBuf {
    unit.with_extension("service.d").join(NAME)
}

fn text(has_own_runtime: bool) -> String {
    [HEAD, if has_own_runtime { "" } else { AFTER_RUNTIME }, SERVICE].concat()
}

fn is_unchanged(path: &Path) -> bool {
    fs::read_to_string(path).is_ok_and(|found| [true, false].map(text).contains(&found))
}

/// Writes the drop-in beside `unit` if the API needs it.
pub fn write(unit: &Path, face: &FaceSpec) -> Result<(), CliError> {
    let path = path_of(unit);
    if face.kind() != FaceKind::Kubernetes || path.symlink_metadata().is_ok() && !is_unchanged(&path) {
        return Ok(());
    }
    let text = text(face.kubernetes_options().managed_programs);
    durable_file::create_folder(durable_file::folder_of(&path), FileReaders::Everyone)
        .and_then(|()| durable_file::write(&path, text.as_bytes(), FileReaders::Everyone))
        .map_err(|error| CliError::file(format!("cannot write {}", path.display()), &error))
}

/// Returns the drop-in beside `unit`, if it is as [`write`] left it.
pub fn own(unit: &Path) -> Option<PathBuf> {
    Some(path_of(unit)).filter(|path| is_unchanged(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_drop_in_is_written_beside_the_users_and_never_over_their_changes() {
        let folder = tempfile::tempdir().unwrap();
        let (unit, face) = (folder.path().join("revoada.service"), FaceSpec::kubernetes("1.34"));
        write(&unit, &face).unwrap();
        let path = own(&unit).unwrap();
        assert!(path.ends_with("revoada.service.d/10-revoada-kubernetes.conf"));
        let written = fs::read_to_string(&path).unwrap();
        assert!(written.contains("KillMode=process\n") && written.contains("After=containerd.service\n"));

        let users = path.with_file_name("override.conf");
        for path in [&path, &users] {
            fs::write(path, "[Service]\nNice=1\n").unwrap();
        }
        write(&unit, &face).unwrap();
        assert_eq!(own(&unit), None);
        for path in [&path, &users] {
            assert_eq!(fs::read_to_string(path).unwrap(), "[Service]\nNice=1\n");
        }
    }
}
