//! The end of a paused container that podman has missed.
//!
//! podman learns of an exit from a file that the container's monitor writes. If the monitor is gone, and the container dies during
//! the pause of a backup, podman calls it paused until the next reboot. None of its commands can resume, kill or delete it then,
//! and its volumes stay in use.

use std::io;
use std::path::{Path, PathBuf};

/// The arguments that list the paused containers for [`record`].
pub(super) const LIST_PAUSED: [&str; 4] = [
    "ps",
    "--no-trunc",
    "--filter=status=paused",
    "--format={{.ID}} {{.Names}} {{.Pid}}",
];
/// The exit code after SIGKILL, which is the only signal that ends a paused process.
const KILLED: &str = "137";

/// Returns the folder of the monitors' files, in the default `tmp_dir` of containers.conf(5).
pub(super) fn exits_folder() -> PathBuf {
    let user = rustix::process::geteuid();
    if user.is_root() {
        return "/run/libpod/exits".into();
    }
    let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    let runtime = runtime.unwrap_or_else(|| format!("/run/user/{}", user.as_raw()).into());
    runtime.join("libpod/tmp/exits")
}

/// Writes the monitor's file for those of `containers` that are `paused` and have no process. Returns true if there was one.
pub(super) fn record(exits: &Path, paused: &str, containers: &[&str]) -> io::Result<bool> {
    let mut has_recorded = false;
    for line in paused.lines() {
        let [id, name, pid] = line.split(' ').collect::<Vec<_>>()[..] else {
            continue;
        };
        let is_named = containers.iter().any(|one| id.starts_with(one) || name == *one);
        if is_named && !Path::new("/proc").join(pid).exists() {
            std::fs::write(exits.join(id), KILLED)?;
            has_recorded = true;
        }
    }
    Ok(has_recorded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_named_container_without_a_process_gets_an_exit() {
        let exits = tempfile::tempdir().unwrap();
        let (alive, gone) = (std::process::id(), u32::MAX);
        let paused = format!("aa11 db {gone}\nbb22 web {alive}\ncc33 foreign {gone}\n");
        assert!(!record(exits.path(), &paused, &["web"]).unwrap());
        assert!(record(exits.path(), &paused, &["aa", "web"]).unwrap());
        assert_eq!(std::fs::read_to_string(exits.path().join("aa11")).unwrap(), KILLED);
        assert_eq!(exits.path().read_dir().unwrap().count(), 1);
    }
}
