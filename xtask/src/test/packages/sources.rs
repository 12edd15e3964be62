//! The repository as others build it: `cargo install --path`, and the crates as a registry would have them.
//!
//! All are built without optimizations into a folder that they share, so that a second run compiles only this
//! repository's crates again. Cargo would keep those too: it takes a packaged crate of one version for unchanged.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cargo;
use crate::test::passed;

/// Installs the program from a clone, and runs it.
pub fn install(target: &Path) -> Result<Result<String, String>> {
    let folder = OutsideFolder::prepare(target)?;
    let root = folder.path.join("installed");
    let mut command = folder.cargo(&["install", "--debug", "--locked", "--force", "--path"]);
    command.arg(folder.checkout().join("crates/revoada"));
    // The workspace optimizes its dependencies, and no variable overrides that.
    command.args(["--config", r#"profile.dev.package."*".opt-level=0"#]);
    let status = command.arg("--root").arg(&root).status();
    if !status.context("cannot start cargo install")?.success() {
        return Ok(Err("cargo install failed".to_owned()));
    }
    let output = Command::new(root.join("bin/revoada")).arg("--version").output();
    let version = String::from_utf8_lossy(&output.context("cannot start the installed program")?.stdout).into_owned();
    Ok(match version.trim() == concat!("revoada ", env!("CARGO_PKG_VERSION")) {
        true => Ok(version.trim().to_owned()),
        false => Err(format!("the installed program prints {version:?}")),
    })
}

/// Packages all crates of a clone, which makes cargo build each from its package.
pub fn crates(target: &Path) -> Result<Result<String, String>> {
    let folder = OutsideFolder::prepare(target)?;
    let mut command = folder.cargo(&["package", "--workspace", "--locked"]);
    // These are never published, and depend on `test-machines`, which no registry has.
    command.args(["--exclude=xtask", "--exclude=mirror-lab", "--manifest-path"]);
    let status = command.arg(folder.checkout().join("Cargo.toml")).status();
    Ok(passed(status.context("cannot start cargo package")?.success()))
}

fn git_clone(from: &Path, to: &Path) -> Result<()> {
    let mut command = Command::new("git");
    command.args(["clone", "--quiet"]).args([from, to]);
    let status = command.status().context("cannot start git")?;
    ensure!(status.success(), "git clone exited with {status}");
    Ok(())
}

/// A folder with a clone, and with a home of cargo for the crates that are packaged from it.
pub struct OutsideFolder {
    pub path: PathBuf,
}

impl OutsideFolder {
    /// Makes the folder, with a clone of the last commit.
    pub fn prepare(target: &Path) -> Result<Self> {
        let folder = Self {
            path: target.join("outside"),
        };
        let (home, clone) = (folder.path.join("home"), folder.checkout());
        for old in [&clone, &home] {
            if old.is_dir() {
                fs::remove_dir_all(old).with_context(|| format!("cannot delete {}", old.display()))?;
            }
        }
        fs::create_dir_all(home.join("registry")).with_context(|| format!("cannot create {}", home.display()))?;
        // The downloads of other people's crates, and the settings with which this machine gets them. Not the unpacked
        // sources: `cargo package` would leave ours there, and use them for later commits.
        let users = users_home()?;
        for shared in ["registry/index", "registry/cache", "config.toml"] {
            if users.join(shared).exists() {
                symlink(users.join(shared), home.join(shared)).context("cannot share cargo's registry")?;
            }
        }
        git_clone(&cargo::root(), &clone)?;
        let mut clean = folder.cargo(&["clean", "--workspace", "--locked", "--manifest-path"]);
        let status = clean.arg(cargo::root().join("Cargo.toml")).status();
        let status = status.context("cannot start cargo clean")?;
        ensure!(status.success(), "cargo clean exited with {status}");
        Ok(folder)
    }

    /// The clone, under the name by which docs/library.md finds it from a package beside it.
    fn checkout(&self) -> PathBuf {
        self.path.join("revoada")
    }

    /// Returns a cargo command that uses the home and the build of this folder.
    pub fn cargo(&self, arguments: &[&str]) -> Command {
        let mut command = cargo::command(&self.path.join("target"), arguments);
        command
            .current_dir(&self.path)
            .env("CARGO_HOME", self.path.join("home"))
            .env("CARGO_PROFILE_DEV_OPT_LEVEL", "0")
            .env("CARGO_PROFILE_DEV_DEBUG", "false");
        command
    }
}

/// The folder of the user's cargo.
fn users_home() -> Result<PathBuf> {
    if let Some(home) = std::env::var_os("CARGO_HOME") {
        return Ok(home.into());
    }
    Ok(PathBuf::from(std::env::var_os("HOME").context("HOME is not set")?).join(".cargo"))
}
