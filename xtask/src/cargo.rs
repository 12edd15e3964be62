//! Cargo as this crate calls it: its folders, its metadata, its commands.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, bail};
use serde_json::Value;
use test_machines::cache;

use crate::shared_target;

/// The root of the workspace.
pub fn root() -> PathBuf {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest
        .parent()
        .expect("xtask is a folder of the workspace")
        .to_owned()
}

/// Returns true in continuous integration.
pub fn in_ci() -> bool {
    std::env::var_os("CI").is_some_and(|value| !value.is_empty() && value != "false" && value != "0")
}

/// Returns the folder that this run builds to: the user's choice; in CI the cache folder, so that the next clone finds
/// it; else cargo's own choice.
pub fn target() -> Result<PathBuf> {
    if std::env::var_os("CARGO_TARGET_DIR").is_none() && in_ci() {
        let target = cache()?.join("target");
        // Reserved until this process ends.
        static RESERVED: Mutex<Option<File>> = Mutex::new(None);
        let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
        if reserved.is_none() {
            *reserved = Some(shared_target::take_over(&target, &root())?);
        }
        return Ok(target);
    }
    let metadata = metadata(&["--no-deps"])?;
    let target = metadata["target_directory"]
        .as_str()
        .context("cargo metadata reports no target directory")?;
    Ok(PathBuf::from(target))
}

/// A cargo command in the root of the workspace, building to `target`.
pub fn command(target: &Path, arguments: &[&str]) -> Command {
    let mut command = bare();
    command.args(arguments).env("CARGO_TARGET_DIR", target);
    if in_ci() {
        // Nobody edits or debugs there. A panic still names its line.
        command
            .env("CARGO_INCREMENTAL", "0")
            .env("CARGO_PROFILE_DEV_DEBUG", "false");
    }
    command
}

/// Runs `cargo metadata` with the lock file as it is.
pub fn metadata(arguments: &[&str]) -> Result<Value> {
    let output = bare()
        .args(["metadata", "--format-version", "1", "--locked"])
        .args(arguments)
        .output()
        .context("cannot start cargo metadata")?;
    if !output.status.success() {
        bail!(
            "cargo metadata failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    serde_json::from_slice(&output.stdout).context("cargo metadata is not JSON")
}

/// The names of all tests that stand beside the crates.
pub fn test_targets() -> Result<BTreeSet<String>> {
    let metadata = metadata(&["--no-deps"])?;
    let packages = metadata["packages"]
        .as_array()
        .context("cargo metadata reports no packages")?;
    let targets = packages
        .iter()
        .flat_map(|package| package["targets"].as_array())
        .flatten();
    let tests = targets.filter(|target| {
        target["kind"]
            .as_array()
            .is_some_and(|kinds| kinds.contains(&"test".into()))
    });
    Ok(tests
        .filter_map(|test| test["name"].as_str())
        .map(str::to_owned)
        .collect())
}

/// An optimized profile of `Cargo.toml`.
#[derive(Debug, Clone, Copy)]
pub enum Profile {
    /// For long tests: what `cargo build --release` gives.
    Release,
    /// For packages and published figures.
    Dist,
}

impl Profile {
    /// The name in `Cargo.toml`, which is also that of its folder in the target folder.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Release => "release",
            Self::Dist => "dist",
        }
    }
}

/// Builds the program and returns its path; none if the build fails.
pub fn build_binary(target: &Path, profile: Profile) -> Result<Option<PathBuf>> {
    let status = command(target, &["build", "--profile", profile.name(), "--package", "revoada"])
        .status()
        .context("cannot start cargo build")?;
    Ok(status.success().then(|| target.join(profile.name()).join("revoada")))
}

/// The binary that `REVOADA_BIN` names, or else the one of `profile`, built if need be.
pub fn binary(target: &Path, profile: Profile) -> Result<PathBuf> {
    if let Some(given) = std::env::var_os("REVOADA_BIN") {
        return Ok(PathBuf::from(given));
    }
    build_binary(target, profile)?.with_context(|| format!("the {} build failed", profile.name()))
}

/// The program `name` as the search path finds it.
pub fn on_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|folder| folder.join(name))
        .find(|file| file.is_file())
}

/// Cargo by the path that started this crate, without what `cargo run` set for this crate alone.
fn bare() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root());
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
    command
}
