//! The machine's own programs that some process tests look through or act with: installed where that is possible.
//!
//! A test whose program is missing says so by itself and stands in the report; this only spares a person, or a fresh
//! machine of CI, the reading of it. Nothing else of the machine is touched.

use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

pub use test_machines::{is_root, is_there};

/// A program or file that tests need.
pub struct SystemTool {
    /// The name of a program, or the absolute path of a file.
    program: &'static str,
    /// The Debian package that provides it.
    package: &'static str,
}

impl SystemTool {
    /// Describes `program`, which the Debian package `package` provides.
    pub const fn new(program: &'static str, package: &'static str) -> Self {
        Self { program, package }
    }
}

const TOOLS: &[SystemTool] = &[
    SystemTool::new("strace", "strace"),
    SystemTool::new("nft", "nftables"),
    SystemTool::new("ip", "iproute2"),
    SystemTool::new("faketime", "faketime"),
    SystemTool::new("busctl", "systemd"),
    SystemTool::new("dbus-daemon", "dbus-daemon"),
    SystemTool::new("unshare", "util-linux"),
    SystemTool::new("setpriv", "util-linux"),
    SystemTool::new("podman", "podman"),
    SystemTool::new("skopeo", "skopeo"),
    SystemTool::new("containerd", "containerd"),
    SystemTool::new("ctr", "containerd"),
    SystemTool::new("runc", "runc"),
    SystemTool::new("busybox", "busybox-static"),
    SystemTool::new("dockerd", "docker.io"),
    SystemTool::new("docker-registry", "docker-registry"),
    SystemTool::new("iptables", "iptables"),
    SystemTool::new("host-local", "containernetworking-plugins"),
    SystemTool::new("ssh-keygen", "openssh-client"),
    SystemTool::new("restic", "restic"),
    SystemTool::new("/usr/bin/sqlite3", "sqlite3"),
    SystemTool::new("zstd", "zstd"),
    SystemTool::new("jq", "jq"),
    SystemTool::new("resize2fs", "e2fsprogs"),
    SystemTool::new("curl", "curl"),
    SystemTool::new("minisign", "minisign"),
    SystemTool::new("python3", "python3"),
    SystemTool::new("nsenter", "util-linux"),
    SystemTool::new("flock", "util-linux"),
    SystemTool::new("git", "git"),
    SystemTool::new("chromium", "chromium"),
    SystemTool::new("chromedriver", "chromium-driver"),
    SystemTool::new("npm", "npm"),
    SystemTool::new("/usr/share/zoneinfo/Asia/Tokyo", "tzdata"),
];

/// The programs that only the long tests need.
pub const LONG_TOOLS: &[SystemTool] = &[
    SystemTool::new("pg_ctlcluster", "postgresql"),
    SystemTool::new("nginx", "nginx-light"),
    SystemTool::new("keepalived", "keepalived"),
];

/// Installs what is missing, as root on a machine with apt; says what it does and what it could not do.
pub fn install() {
    install_missing(TOOLS);
}

/// Installs those of `tools` that are missing, in the same way.
pub fn install_missing(tools: &[SystemTool]) {
    let missing: Vec<_> = tools.iter().filter(|tool| !is_there(tool.program)).collect();
    if missing.is_empty() {
        return;
    }
    let names: Vec<_> = missing.iter().map(|tool| tool.program).collect();
    let packages: Vec<_> = missing.iter().map(|tool| tool.package).collect();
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

/// Returns the program of the first of `tools` that this machine lacks.
pub fn first_missing(tools: &[SystemTool]) -> Option<&'static str> {
    tools.iter().map(|tool| tool.program).find(|program| !is_there(program))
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
