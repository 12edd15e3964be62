//! The build of CI's tests, in which clippy is the compiler of every test.
//!
//! A crate's unit tests contain all of its code, so clippy needs no pass of its own. rustc still compiles the libraries and
//! the program under test: clippy omits optimizations, and rustc's debug checks of raw pointers. Examples are compiled only
//! as tests, in which rustc does not ask for docs. Rejected: `cargo clippy` beside the tests, which checks each of our
//! crates twice more.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use serde_json::Value;

const WRAPPER: &str = include_str!("lint-tests.sh");

/// The settings that make `cargo test` lint what it compiles.
pub struct LintingBuild {
    wrapper: PathBuf,
}

impl LintingBuild {
    /// Prepares `target` for such a build. Returns none if clippy is not installed, so that the tests still run.
    pub fn prepare(target: &Path) -> Result<Option<Self>> {
        let version = Command::new("clippy-driver").arg("--version").output();
        if !version.is_ok_and(|output| output.status.success()) {
            return Ok(None);
        }
        // Cargo keeps one build for each path of a wrapper, so the path depends on the text and not on the checkout.
        let mut text = DefaultHasher::new();
        WRAPPER.hash(&mut text);
        let wrapper = target.join(format!("lint-tests-{:016x}.sh", text.finish()));
        if fs::read_to_string(&wrapper).ok().as_deref() != Some(WRAPPER) {
            fs::create_dir_all(target)
                .and_then(|()| fs::write(&wrapper, WRAPPER))
                .with_context(|| format!("cannot write {}", wrapper.display()))?;
        }
        fs::set_permissions(&wrapper, Permissions::from_mode(0o755))
            .with_context(|| format!("cannot make {} executable", wrapper.display()))?;
        Ok(Some(Self { wrapper }))
    }

    /// Makes a cargo command use this build. Cargo never mistakes a test from another build for a linted one.
    pub fn select(&self, cargo: &mut Command) {
        cargo.env("RUSTC_WORKSPACE_WRAPPER", &self.wrapper);
    }
}

/// Runs a cargo command that only builds, and returns the warnings and errors of rustc and clippy. Cargo repeats those of
/// a fresh build.
pub fn diagnostics(cargo: &mut Command) -> Result<BTreeSet<String>> {
    let output = cargo
        .arg("--message-format=json")
        .stderr(Stdio::inherit())
        .output()
        .context("cannot start cargo")?;
    let mut found = BTreeSet::new();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let message: Value = serde_json::from_str(line).with_context(|| format!("cargo's line is not JSON: {line}"))?;
        found.extend(message["message"]["rendered"].as_str().map(str::to_owned));
    }
    if !output.status.success() {
        found.insert(format!("cargo exited with {}\n", output.status));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANIFEST: &str = "[package]\nname = \"linted\"\nedition = \"2024\"\n[workspace]\n\
                            [[test]]\nname = \"plain\"\nharness = false\n";
    /// Code that clippy denies by default.
    const LINTED: &str = "pub fn one() -> f64 {\n    3.14159\n}\n";

    /// Returns the file of each diagnostic, or its text if it has none.
    fn lint(package: &Path) -> Vec<String> {
        let target = package.join("target");
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["test", "--offline", "--all-targets", "--no-run", "--target-dir"]);
        cargo.arg(&target).current_dir(package);
        let build = LintingBuild::prepare(&target).unwrap();
        build.expect("this test needs clippy").select(&mut cargo);
        let file = |text: &str| Some(text.split_once("--> ")?.1.split_once(':')?.0.to_owned());
        let found = diagnostics(&mut cargo).unwrap().into_iter();
        let mut files: Vec<_> = found.map(|text| file(&text).unwrap_or(text)).collect();
        files.sort();
        files
    }

    #[test]
    fn every_kind_of_target_is_linted_also_when_its_build_is_fresh() {
        let package = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = package.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let programs = ["examples/shown.rs", "src/main.rs", "tests/harness.rs", "tests/plain.rs"];
        write("Cargo.toml", MANIFEST);
        write("src/lib.rs", LINTED);
        for path in programs {
            write(path, &format!("{LINTED}pub fn main() {{\n    one();\n}}\n"));
        }
        let mut expected = [&programs[..], &["src/lib.rs"]].concat();
        expected.sort_unstable();
        assert_eq!(lint(package.path()), expected);
        assert_eq!(lint(package.path()), expected);
    }

    #[test]
    fn a_build_that_fails_without_a_message_is_not_clean() {
        assert_eq!(diagnostics(&mut Command::new("false")).unwrap().len(), 1);
        assert!(diagnostics(&mut Command::new("true")).unwrap().is_empty());
    }
}
