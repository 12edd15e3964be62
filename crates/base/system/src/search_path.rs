//! Finds programs in the folders of `PATH`.
//!
//! As in a shell, a file that is not executable does not hide a later one. Unlike there, relative folders are skipped:
//! they would differ between nodes, and systemd runs programs only by absolute path. Rejected: leaving the search to
//! `execvp`, which does not return the path.

use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// Returns the first program with this name in the folders of `search_path`. An absolute `name` stands for itself.
pub fn find_program(name: impl AsRef<Path>, search_path: &OsStr) -> Option<PathBuf> {
    let folders = std::env::split_paths(search_path).filter(|folder| folder.is_absolute());
    folders.map(|folder| folder.join(&name)).find(|file| is_program(file))
}

/// Returns true for an executable file.
pub fn is_program(file: &Path) -> bool {
    let found = file.metadata();
    found.is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};

    use super::*;

    #[test]
    fn the_first_executable_file_of_an_absolute_folder_is_found() {
        let root = tempfile::tempdir().unwrap();
        let put = |folder: &str, mode: u32| {
            let folder = root.path().join(folder);
            fs::create_dir(&folder).unwrap();
            fs::write(folder.join("docker"), "").unwrap();
            fs::set_permissions(folder.join("docker"), Permissions::from_mode(mode)).unwrap();
            folder
        };
        let up: PathBuf = std::env::current_dir().unwrap().iter().map(|_| "..").collect();
        let relative = up.join(put("relative", 0o755).strip_prefix("/").unwrap());
        let folders = [relative, put("text", 0o644), put("local", 0o755), put("usual", 0o755)];
        let search_path = std::env::join_paths(&folders).unwrap();
        assert_eq!(find_program("docker", &search_path), Some(folders[2].join("docker")));
        assert_eq!(find_program("podman", &search_path), None);
    }
}
