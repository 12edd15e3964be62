//! Peers from conda-forge, which micromamba installs into a folder of the cache without any right of root.
//!
//! A program is linked, not copied: it finds its libraries beside itself.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{fs, io};

use anyhow::{Context, Result, bail};

use crate::cargo;

/// The text of the stamp for these packages.
pub fn pinned_text(packages: &[&str]) -> String {
    format!("{}\n", packages.join(" "))
}

/// Installs packages, each as `NAME=VERSION`, into `folder`.
pub fn install(packages: &[&str], folder: &Path) -> Result<()> {
    let wanted = packages.join(", ");
    if cargo::on_path("micromamba").is_none() {
        bail!("{wanted} comes from conda-forge, but `micromamba` is not in PATH");
    }
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("cannot remove {}", folder.display()));
        }
        _ => eprintln!("installing {wanted}"),
    }
    let status = Command::new("micromamba")
        .args([
            "create",
            "--yes",
            "--quiet",
            "--override-channels",
            "-c",
            "conda-forge",
            "-p",
        ])
        .arg(folder)
        .args(packages)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .status()
        .context("cannot start micromamba")?;
    if !status.success() {
        bail!("micromamba exited with {status}, and did not install {wanted}");
    }
    Ok(())
}

/// Links a program into the folder of the peers, in place of an earlier one.
pub fn link(program: &Path, bin: &Path, name: &str) -> Result<()> {
    if !program.is_file() {
        bail!("the packages have no program {name}");
    }
    let part = bin.join(format!(".{name}.part"));
    let _ = fs::remove_file(&part);
    symlink(program, &part)
        .and_then(|()| fs::rename(&part, bin.join(name)))
        .with_context(|| format!("cannot link {} into {}", program.display(), bin.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_replaces_the_earlier_one_and_needs_its_program() {
        let folder = tempfile::tempdir().unwrap();
        let linked = |program: &str| link(&folder.path().join(program), folder.path(), "peer");
        for program in ["old", "new"] {
            fs::write(folder.path().join(program), program).unwrap();
            linked(program).unwrap();
        }
        assert!(linked("missing").is_err());
        assert_eq!(fs::read_to_string(folder.path().join("peer")).unwrap(), "new");
    }
}
