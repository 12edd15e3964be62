//! The container image, with the commands of the manual.
//!
//! The commands use the host's network and a named volume, so they get a network and a storage of their own (`image.sh`).
//! Rejected: the bare machines of the .deb, which have no network to install podman from.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::docs;
use crate::test::{passed, tools};

/// Returns what this machine lacks to run the image; none if it has all.
pub fn reason_not_to_run() -> Option<String> {
    if !tools::is_root() {
        return Some("needs root".to_owned());
    }
    let needs = ["podman", "runc", "unshare", "ip"];
    let missing = needs.into_iter().find(|program| !tools::is_there(program));
    missing.map(|program| format!("needs {program}"))
}

/// Types the commands of the page beside `image`. Podman stores its files below `target`.
pub fn one_container(image: &Path, target: &Path) -> Result<Result<String, String>> {
    let [commands] = docs::commands_of("docs/install.md", "one_container")?;
    // The page names the file for x86-64.
    let architecture = if cfg!(target_arch = "aarch64") {
        "arm64"
    } else {
        "amd64"
    };
    let commands = commands.join("\n").replace("amd64", architecture);
    let folder = target.join(format!("podman-{}", std::process::id()));
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let output = Command::new("unshare")
        .args(["--fork", "--kill-child", "-mpn", "--mount-proc"])
        .args(["sh", "-c", include_str!("image.sh"), "image.sh"])
        .args([
            &folder,
            image.parent().context("the image's path has no parent folder")?,
        ])
        .arg(commands)
        .stdin(Stdio::null())
        .output();
    fs::remove_dir_all(&folder).with_context(|| format!("cannot delete {}", folder.display()))?;
    let output = output.context("cannot start unshare")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(passed(true))
}
