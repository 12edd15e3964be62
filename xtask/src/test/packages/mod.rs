//! Tests of each installation: the .deb on two bare machines, the container image, `cargo install`, and the library
//! from a program of their own.
//!
//! Cargo reads a clone of the last commit, so that a file that is not committed is missed as a user would miss it.

mod cluster;
mod image;
mod library;
mod sources;

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use test_machines::{Debian, SystemdMachine};

use super::report::{NotRun, TestRunReport};
use super::tools::{self, SystemTool};
use super::{needed_step, passed, step};
use crate::package::{self, Architecture, BuiltPackages};

// The names of the steps share a prefix, so that `--only packages` runs them all.
const WRITER: &str = "packages: the writer";
const BUILD: &str = "packages: build";
const DEB: &str = "packages: the .deb";
const IMAGE: &str = "packages: the image";
const INSTALL: &str = "packages: cargo install";
pub const LIBRARY: &str = "packages: the library";
const CRATES: &str = "packages: the crates";
/// The steps that build all that they need. [`LIBRARY`] also needs the program.
pub const SELF_CONTAINED_STEPS: [&str; 6] = [WRITER, BUILD, DEB, IMAGE, INSTALL, CRATES];

/// Programs that these steps need, and the Debian packages that bring them.
const TOOLS: [SystemTool; 3] = [
    SystemTool::new("musl-gcc", "musl-tools"),
    SystemTool::new("debootstrap", "debootstrap"),
    SystemTool::new("ip", "iproute2"),
];

/// The programs with which the tests of the writer read its packages.
const WRITER_TOOLS: [SystemTool; 2] = [SystemTool::new("dpkg", "dpkg"), SystemTool::new("rpm", "rpm")];

/// Runs all of it, building to `target`. What cannot run here is reported with the reason.
pub fn check(report: &mut TestRunReport, target: &Path, program: Option<&Path>) -> Result<()> {
    writer(report, target)?;
    if [BUILD, DEB, IMAGE].iter().any(|name| report.wants(name)) {
        built_packages(report, target)?;
    }
    step(report, INSTALL, || judged(sources::install(target)))?;
    if let Some(program) = program {
        step(report, LIBRARY, || judged(library::check(target, program)))?;
    }
    step(report, CRATES, || judged(sources::crates(target)))
}

/// Checks the formatting and the lints of the writer of packages, and runs its tests.
fn writer(report: &mut TestRunReport, target: &Path) -> Result<()> {
    if !report.wants(WRITER) {
        return Ok(());
    }
    tools::install_missing(&WRITER_TOOLS);
    if let Some(missing) = tools::first_missing(&WRITER_TOOLS) {
        report.not_run.push(NotRun::new(WRITER, format!("needs {missing}")));
        return Ok(());
    }
    let checks: [(&str, &[&str]); 3] = [
        ("fmt", &["--check"]),
        ("clippy", &["--locked", "--all-targets", "--", "--deny", "warnings"]),
        ("test", &["--locked"]),
    ];
    step(report, WRITER, || {
        let mut have_passed = true;
        for (subcommand, arguments) in checks {
            let status = package::writer_cargo(target, subcommand).args(arguments).status();
            have_passed &= status.context("cannot start cargo")?.success();
        }
        Ok(passed(have_passed))
    })
}

/// Builds the packages, and installs those whose steps are wanted.
fn built_packages(report: &mut TestRunReport, target: &Path) -> Result<()> {
    tools::install_missing(&TOOLS);
    let Some(built) = packages(report, target)? else {
        return Ok(());
    };
    if report.wants(DEB) {
        match SystemdMachine::reason_not_to_boot(&Debian::BARE) {
            Some(reason) => report.not_run.push(NotRun::new(DEB, reason)),
            None => step(report, DEB, || judged(cluster::check(&built.deb, target)))?,
        }
    }
    if report.wants(IMAGE) {
        match image::reason_not_to_run() {
            Some(reason) => report.not_run.push(NotRun::new(IMAGE, reason)),
            None => step(report, IMAGE, || judged(image::one_container(&built.image, target)))?,
        }
    }
    Ok(())
}

/// Makes an error one of the step, so that the run continues.
fn judged(outcome: Result<Result<String, String>>) -> Result<Result<String, String>> {
    Ok(outcome.unwrap_or_else(|error| Err(format!("{error:#}"))))
}

/// Builds the packages of this machine's architecture. None where that is not possible.
fn packages(report: &mut TestRunReport, target: &Path) -> Result<Option<BuiltPackages>> {
    let Some(architecture) = Architecture::of_machine() else {
        report
            .not_run
            .push(NotRun::new(BUILD, "there are no packages for this architecture"));
        return Ok(None);
    };
    // Where rustup manages the toolchain. Otherwise the next lines report what is missing.
    let _ = Command::new("rustup")
        .args(["target", "add", &architecture.triple()])
        .status();
    if let Err(error) = architecture.check_toolchain() {
        report.not_run.push(NotRun::new(BUILD, format!("{error:#}")));
        return Ok(None);
    }
    let mut built = None;
    needed_step(report, BUILD, || {
        let packages = package::build(architecture, target, &target.join("package"));
        judged(packages.map(|packages| {
            built = Some(packages);
            passed(true)
        }))
    })?;
    Ok(built)
}
