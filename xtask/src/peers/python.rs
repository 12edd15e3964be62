//! Peers in Python: an interpreter with the packages that are pinned, in a folder of its own.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

/// Puts an interpreter called `name` into `bin`, with the packages that `module` asks for.
pub fn build(module: &Path, name: &str, peers: &Path, bin: &Path) -> Result<()> {
    eprintln!("building {name}");
    let home = peers.join(name);
    if home.exists() {
        fs::remove_dir_all(&home).with_context(|| format!("cannot remove {}", home.display()))?;
    }
    run(Command::new("python3").args(["-m", "venv"]).arg(&home))?;
    let wanted = module.join("requirements.txt");
    run(Command::new(home.join("bin/pip"))
        .args(["install", "--quiet", "--disable-pip-version-check", "-r"])
        .arg(wanted))?;
    let part = bin.join(format!(".{name}.part"));
    let text = format!("#!/bin/sh\nexec {} \"$@\"\n", home.join("bin/python").display());
    fs::write(&part, text)
        .and_then(|()| fs::set_permissions(&part, fs::Permissions::from_mode(0o755)))
        .and_then(|()| fs::rename(&part, bin.join(name)))
        .with_context(|| format!("cannot install {name} in {}", bin.display()))
}

fn run(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot start {command:?}"))?;
    if !status.success() {
        bail!("{command:?} exited with {status}");
    }
    Ok(())
}
