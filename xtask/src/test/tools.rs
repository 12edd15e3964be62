//! The machine's own programs that some process tests look through or act with: installed where that is possible.
//!
//! A test whose program is missing says so by itself and stands in the report; this only spares a person, or a fresh
//! machine of CI, the reading of it. Nothing else of the machine is touched.

use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

/// A program or the path of a file, and the Debian package that brings it.
const TOOLS: &[(&str, &str)] = &[
    ("strace", "strace"),
    ("nft", "nftables"),
    ("ip", "iproute2"),
    ("faketime", "faketime"),
    ("busctl", "systemd"),
    ("dbus-daemon", "dbus-daemon"),
    ("unshare", "util-linux"),
    ("setpriv", "util-linux"),
    ("podman", "podman"),
    ("skopeo", "skopeo"),
    ("containerd", "containerd"),
    ("ctr", "containerd"),
    ("runc", "runc"),
    ("busybox", "busybox-static"),
    ("dockerd", "docker.io"),
    ("docker-registry", "docker-registry"),
    ("iptables", "iptables"),
    ("host-local", "containernetworking-plugins"),
    ("ssh-keygen", "openssh-client"),
    ("zstd", "zstd"),
    ("jq", "jq"),
    ("minisign", "minisign"),
    ("python3", "python3"),
    ("nsenter", "util-linux"),
    ("flock", "util-linux"),
    ("git", "git"),
    ("chromium", "chromium"),
    ("chromedriver", "chromium-driver"),
    ("npm", "npm"),
    ("/usr/share/zoneinfo/Asia/Tokyo", "tzdata"),
];

/// Installs what is missing, as root on a machine with apt; says what it does and what it could not do.
pub fn install() {
    install_missing(TOOLS);
}

/// Installs those of `tools` that are missing, in the same way.
pub fn install_missing(tools: &[(&str, &str)]) {
    let missing: Vec<_> = tools.iter().filter(|(program, _)| !is_there(program)).collect();
    if missing.is_empty() {
        return;
    }
    let names: Vec<_> = missing.iter().map(|(program, _)| *program).collect();
    let packages: Vec<_> = missing.iter().map(|(_, package)| *package).collect();
    if !is_root() || !is_there("apt-get") {
        eprintln!(
            "missing: {}; the tests that need them are reported as not run",
            names.join(", ")
        );
        return;
    }
    eprintln!("installing {}", packages.join(", "));
    if apt(&["install"], &packages) {
        return;
    }
    // A fresh machine has no list of packages yet.
    if !(update_lists() && apt(&["install"], &packages)) {
        eprintln!(
            "cannot install {}; the tests that need them are reported as not run",
            packages.join(", ")
        );
    }
}

/// Returns true if a program is where root finds it.
pub fn is_there(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin", "/usr/lib/cni"].map(Into::into));
    folders.into_iter().any(|folder| folder.join(program).is_file())
}

/// Returns true if this process may change the machine.
pub fn is_root() -> bool {
    // The owner of a process's folder is its user.
    std::fs::metadata(Path::new("/proc/self")).is_ok_and(|own| std::os::unix::fs::MetadataExt::uid(&own) == 0)
}

/// Updates the lists of packages, in a few attempts: apt waits for dpkg's lock, but not for that of the lists.
fn update_lists() -> bool {
    [0, 5, 15, 40].into_iter().any(|pause_s| {
        thread::sleep(Duration::from_secs(pause_s));
        apt(&["update"], &[])
    })
}

fn apt(verb: &[&str], packages: &[&str]) -> bool {
    let status = Command::new("apt-get")
        .args(["-y", "-q", "--no-install-recommends"])
        // A fresh machine is often busy with its own updates.
        .args(["-o", "DPkg::Lock::Timeout=300"])
        .args(verb)
        .args(packages)
        .env("DEBIAN_FRONTEND", "noninteractive")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .status();
    status.is_ok_and(|status| status.success())
}
