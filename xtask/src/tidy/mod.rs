//! Checks the repository itself: its crate graph, import circles, purity, texts, links and licences.
//!
//! Each check is a function from files or cargo's metadata to findings, so that a test can give it a bad repository.
//! All of them run before anything is reported, so that one round of repairs is enough. Rejected: only clippy's
//! configuration, which knows types and methods, but neither edges between crates nor texts.

mod circles;
mod graph;
mod licences;
mod links;
mod purity;
mod text;

use std::fmt;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::source::SourceFile;
use crate::{cargo, source};

/// One thing that has to be repaired.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TidyFinding {
    path: String,
    line: Option<usize>,
    what: String,
}

impl TidyFinding {
    fn of(path: impl Into<String>, what: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            line: None,
            what: what.into(),
        }
    }

    fn at(path: impl Into<String>, line: usize, what: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            line: Some(line),
            what: what.into(),
        }
    }
}

impl fmt::Display for TidyFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "{}:{line}: {}", self.path, self.what),
            None => write!(f, "{}: {}", self.path, self.what),
        }
    }
}

/// Runs all checks, formatting and lints included, prints the findings, and tells whether there are none.
pub fn run() -> Result<bool> {
    let target = cargo::target()?;
    let findings = check()?;
    let formatted = formatting(&target)?;
    let linted = clippy(&target).status().context("cannot start cargo clippy")?.success();
    let tidy = findings && formatted && linted;
    if tidy {
        println!("tidy");
    }
    Ok(tidy)
}

/// Runs the checks of files and metadata.
pub fn check() -> Result<bool> {
    let root = cargo::root();
    let files = source::files(&root)?;
    let mut findings = Vec::new();
    let printed = fs::read_to_string(root.join("ARCHITECTURE.md")).context("cannot read ARCHITECTURE.md")?;
    findings.extend(graph::check(&cargo::metadata(&["--no-deps"])?, &printed));
    let allowed = fs::read_to_string(root.join("deny.toml")).context("cannot read deny.toml")?;
    findings.extend(licences::check(&cargo::metadata(&[])?, &allowed));
    findings.extend(purity::check(&files));
    findings.extend(text::check(&files));
    findings.extend(links::check(&files, |path| root.join(path).exists()));
    let own: Vec<&SourceFile> = files.iter().filter(|file| is_own_code(file)).collect();
    findings.extend(circles::check(&own));
    findings.sort();
    for finding in &findings {
        println!("{finding}");
    }
    if !findings.is_empty() {
        println!("{} errors; {} files checked", findings.len(), files.len());
    }
    Ok(findings.is_empty())
}

/// True for Rust code of the workspace, without tests.
fn is_own_code(file: &SourceFile) -> bool {
    let is_own = ["crates/", "xtask/"].iter().any(|folder| file.path.starts_with(folder));
    is_own && file.is_rust() && !file.is_test()
}

/// `cargo fmt --check`.
pub fn formatting(target: &Path) -> Result<bool> {
    let status = cargo::command(target, &["fmt", "--all", "--", "--check"])
        .status()
        .context("cannot start cargo fmt")?;
    Ok(status.success())
}

/// Returns the command that runs clippy on everything, with warnings denied.
pub fn clippy(target: &Path) -> Command {
    let arguments = [
        "clippy",
        "--workspace",
        "--all-targets",
        "--locked",
        "--",
        "--deny",
        "warnings",
    ];
    // In a folder of its own, it does not hold the lock that `cargo test` waits for.
    cargo::command(&target.join("clippy"), &arguments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_and_patches_are_not_own_code() {
        let is_own = |path: &str| {
            is_own_code(&SourceFile {
                path: path.to_owned(),
                text: String::new(),
            })
        };
        assert!(is_own("crates/base/core/src/lib.rs") && is_own("xtask/src/main.rs"));
        for path in [
            "crates/base/core/src/roles/tests.rs",
            "patches/x/src/lib.rs",
            "crates/x/README.md",
        ] {
            assert!(!is_own(path), "{path}");
        }
    }
}
