//! The paths that every machine has for itself, and that services often mount without `:ro`.
//!
//! They are no data of a job: they keep no service on a node, tie no services together, and are in no backup.

use std::path::{Component, Path, PathBuf};

/// Each stands for everything below it too.
const SYSTEM_PATHS: [&str; 27] = [
    "/bin",
    "/boot",
    "/dev",
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/etc/timezone",
    "/lib",
    "/lib64",
    "/proc",
    "/run",
    "/sbin",
    "/sys",
    "/usr/bin",
    "/usr/lib",
    "/usr/lib64",
    "/usr/sbin",
    "/usr/share/zoneinfo",
    "/var/lib/containerd",
    "/var/lib/containers/storage",
    "/var/lib/docker",
    "/var/run",
];

/// The folders among those below which users have their data: removable disks, and the volumes of Docker and podman.
const DATA_FOLDERS: [&str; 3] = [
    "/run/media",
    "/var/lib/containers/storage/volumes",
    "/var/lib/docker/volumes",
];

/// Returns true if a path belongs to the machine, and holds no data of a job. It has to be absolute, and free of `..`.
pub fn is_system_path(path: &str) -> bool {
    let path = Path::new(path);
    let is_data = |folder: &&str| path.parent().is_some_and(|parent| parent.starts_with(folder));
    let is_listed = SYSTEM_PATHS.iter().any(|system| path.starts_with(system));
    path == Path::new("/") || (is_listed && !DATA_FOLDERS.iter().any(is_data))
}

/// The folder with the files of all time zones.
pub const TIME_ZONE_FOLDER: &str = "/usr/share/zoneinfo";

/// Returns true for the files of the machine's time zone, and for [`TIME_ZONE_FOLDER`] and the plain names below it.
pub fn is_time_zone_path(path: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/_+-".contains(c);
    matches!(path, "/etc/localtime" | "/etc/timezone")
        || (Path::new(path).starts_with(TIME_ZONE_FOLDER) && path.chars().all(is_plain))
}

/// Resolves `.` and `..` as if no part of the path were a link.
pub(crate) fn normalized(source: &str) -> PathBuf {
    let mut path = PathBuf::new();
    for part in Path::new(source).components() {
        if part == Component::ParentDir {
            path.pop();
        } else {
            path.push(part);
        }
    }
    path
}

/// Returns true unless the source of a mount is a system path, or has the name of a socket.
pub(crate) fn may_hold_data(source: &str) -> bool {
    let is_socket = source.ends_with(".sock") || source.ends_with(".socket");
    !is_socket && !normalized(source).to_str().is_some_and(is_system_path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_and_volumes_below_a_system_path_are_data() {
        for (source, expected) in [
            ("/", false),
            ("/etc/localtime", false),
            ("/run/dbus/", false),
            ("/run/media", false),
            ("/var/lib/docker/containers", false),
            ("/var/lib/docker/volumes/", false),
            ("/srv/../proc/1", false),
            ("/srv/db.sock", false),
            ("/etc/letsencrypt", true),
            ("/library", true),
            ("/run/../srv", true),
            ("/run/media/ada/disk", true),
            ("/var/lib/docker/volumes/db", true),
            ("/var/lib/containers/storage/volumes/db/_data", true),
        ] {
            assert_eq!(may_hold_data(source), expected, "{source}");
        }
    }
}
