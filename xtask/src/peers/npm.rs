//! Peers from the npm registry: one file of a package, pinned by its digest.
//!
//! `npm pack` downloads the archive from the registry that the user has configured. Rejected: `npm install`, which runs the
//! scripts of packages.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use sha2::{Digest as _, Sha256};

use crate::cargo;

/// A file in the top folder of a package.
pub struct NpmFile {
    /// The package, as `NAME@VERSION`.
    pub package: &'static str,
    /// The SHA-256 of the file.
    pub sha256: &'static str,
}

impl NpmFile {
    /// Downloads the package into `folder`, and puts its file `name` into `bin`.
    pub fn fetch(&self, name: &str, folder: &Path, bin: &Path) -> Result<()> {
        let package = self.package;
        ensure!(
            cargo::on_path("npm").is_some(),
            "{package} comes from the npm registry, but `npm` is not in PATH"
        );
        eprintln!("downloading {package}");
        fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let (archive, member) = (format!("{}.tgz", package.replace('@', "-")), format!("package/{name}"));
        run(folder, "npm", &["pack", "--silent", "--ignore-scripts", package])?;
        run(folder, "tar", &["-xzf", &archive, &member])?;
        let file = folder.join(member);
        let bytes = fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?;
        let found: String = Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect();
        ensure!(
            found == self.sha256,
            "{name} of {package} has the SHA-256 {found}, not {}",
            self.sha256
        );
        super::put(&file, bin, name)
    }
}

fn run(folder: &Path, program: &str, arguments: &[&str]) -> Result<()> {
    let mut command = Command::new(program);
    command.args(arguments).current_dir(folder).stdout(Stdio::null());
    let status = command.status().with_context(|| format!("cannot start {program}"))?;
    ensure!(status.success(), "{command:?} exited with {status}");
    Ok(())
}
