//! The released versions beside the checkout: a folder for each, named after its commit, with its program and its data.
//!
//! They are not in the repository, because each program has 15 MB.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cargo;

/// The folder of all released versions, from the root of the workspace.
pub const BESIDE_CHECKOUT: &str = "../shared/released";

/// The name under which the manual runs a released program.
pub const OLD_PROGRAM: &str = "revoada-old";

/// The commit of the newest release, 0.8.0. Only it binds by its commands, and runs in clusters of mixed versions.
const NEWEST: &str = "2e236c06";

/// One released version.
pub struct Release {
    pub commit: String,
    pub folder: PathBuf,
}

/// Lists the released versions by commit; none if their folder is missing.
pub fn all() -> Result<Vec<Release>> {
    let released = cargo::root().join(BESIDE_CHECKOUT);
    if !released.is_dir() {
        return Ok(Vec::new());
    }
    let failed = || format!("cannot list {}", released.display());
    let mut releases = Vec::new();
    for entry in fs::read_dir(&released).with_context(failed)? {
        let entry = entry.with_context(failed)?;
        let (commit, folder) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
        releases.extend(folder.is_dir().then_some(Release { commit, folder }));
    }
    releases.sort_by(|a, b| a.commit.cmp(&b.commit));
    Ok(releases)
}

/// Returns the newest release; none if its folder is missing.
pub fn newest() -> Result<Option<Release>> {
    Ok(all()?.into_iter().find(Release::is_newest))
}

impl Release {
    /// Returns true for the release from which a cluster can be upgraded node by node.
    pub fn is_newest(&self) -> bool {
        self.commit == NEWEST
    }

    /// Unpacks the program as [`OLD_PROGRAM`] into a folder of its own below `target`, and returns that folder.
    pub fn unpack_program(&self, target: &Path) -> Result<PathBuf> {
        let folder = target.join("xtask/released").join(&self.commit);
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let (archive, program) = (self.folder.join("revoada.zst"), folder.join(OLD_PROGRAM));
        let status = Command::new("zstd")
            .args(["--decompress", "--force", "--quiet", "-o"])
            .args([&program, &archive])
            .status()
            .context("cannot start zstd")?;
        ensure!(status.success(), "cannot unpack {}", archive.display());
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755))
            .with_context(|| format!("cannot make {} executable", program.display()))?;
        Ok(folder)
    }
}
