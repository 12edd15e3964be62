//! The linters and the type checker for the repository's shell scripts and Python programs.

use std::process::Command;

use anyhow::{Context, Result};

use super::report::{NotRun, TestRunReport};
use super::tools::{self, SystemTool};
use super::{passed, step};
use crate::{cargo, source};

pub const STEP: &str = "scripts";

const TOOLS: [SystemTool; 3] = [
    SystemTool::new("shellcheck", "shellcheck"),
    SystemTool::new("flake8", "flake8"),
    SystemTool::new("mypy", "mypy"),
];

/// Each checker with its options, and the end of the paths that it reads.
const CHECKS: [(&[&str], &str); 3] = [
    (&["shellcheck"], ".sh"),
    (&["flake8", "--max-line-length=120"], ".py"),
    (
        &["mypy", "--strict", "--ignore-missing-imports", "--cache-dir=/dev/null"],
        ".py",
    ),
];

/// The folders whose scripts are checked.
const FOLDERS: [&str; 6] = [
    "crates/revoada/tests/processes/support/",
    "examples/",
    "testing/machines/",
    "xtask/src/application/",
    "xtask/src/conformance/",
    "xtask/src/test/",
];

pub fn check(report: &mut TestRunReport) -> Result<()> {
    if !report.wants(STEP) {
        return Ok(());
    }
    tools::install_missing(&TOOLS);
    if let Some(missing) = tools::first_missing(&TOOLS) {
        report.not_run.push(NotRun::new(STEP, format!("needs {missing}")));
        return Ok(());
    }
    step(report, STEP, || Ok(passed(are_clean()?)))
}

fn are_clean() -> Result<bool> {
    let (files, mut are_clean) = (source::files(&cargo::root())?, true);
    for (checker, extension) in CHECKS {
        let paths = files.iter().map(|file| &file.path);
        let paths: Vec<_> = paths
            .filter(|path| FOLDERS.iter().any(|folder| path.starts_with(folder)) && path.ends_with(extension))
            .collect();
        if !paths.is_empty() {
            let mut command = Command::new(checker[0]);
            let status = command
                .args(&checker[1..])
                .args(paths)
                .current_dir(cargo::root())
                .status();
            are_clean &= status
                .with_context(|| format!("cannot start {}", checker[0]))?
                .success();
        }
    }
    Ok(are_clean)
}
