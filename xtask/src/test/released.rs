//! The program that was built, against released versions: it opens what each of them stored, and still has the commands,
//! flags and JSON fields of the newest.
//!
//! The scripts that judge are beside the checkout, with the released versions.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use super::report::{NotRun, TestRunReport};
use super::{step, tools};
use crate::released::{self, BESIDE_CHECKOUT, Release};
use crate::{cargo, peers};

/// The file of a release that holds a Compose application with its volumes.
const APPLICATION_ARCHIVE: &str = "application.tar.zst";

/// A promise that a release has made, and that a script checks.
#[derive(Debug, Clone, Copy)]
enum Promise {
    Surface,
    Files,
    Application,
}

impl Promise {
    fn all_of(release: &Release) -> impl Iterator<Item = Self> + use<> {
        let has_application = release.folder.join(APPLICATION_ARCHIVE).exists();
        let surface = release.is_newest().then_some(Self::Surface);
        let application = has_application.then_some(Self::Application);
        [surface, Some(Self::Files), application].into_iter().flatten()
    }

    fn step(self, Release { commit, .. }: &Release) -> String {
        match self {
            Self::Surface => format!("surface of {commit}"),
            Self::Files => format!("files of {commit}"),
            Self::Application => format!("application of {commit}"),
        }
    }

    /// Returns the command that checks it, or what this machine lacks for that.
    fn command(self, scripts: &Path, release: &Release, binary: &Path) -> Result<Command, String> {
        let (interpreter, script, needs): (_, _, &[&str]) = match self {
            Self::Surface => ("python3", "surface", &["python3"]),
            Self::Files => ("python3", "open", &["python3", "zstd"]),
            Self::Application => ("bash", "application", &["zstd", "podman", "runc", "restic", "curl"]),
        };
        missing(scripts, needs).map_or(Ok(()), Err)?;
        let mut command = Command::new(interpreter);
        command.arg(scripts.join(script));
        match self {
            Self::Surface => command.arg(binary).arg(release.folder.join("surface.json")),
            Self::Files => command.args([binary, &etcdctl()?, &release.folder]),
            Self::Application if !tools::is_root() => return Err("needs root".to_owned()),
            Self::Application => command.arg("open").args([binary, &release.folder]),
        };
        Ok(command)
    }
}

/// Checks the promises of each released version. What is missing for one of them is reported as not run.
pub fn check(report: &mut TestRunReport, binary: &Path) -> Result<()> {
    let scripts = cargo::root().join(BESIDE_CHECKOUT);
    if let Some(reason) = missing(&scripts, &[]) {
        report.not_run.push(NotRun::new("released versions", reason));
        return Ok(());
    }
    for release in released::all()? {
        for promise in Promise::all_of(&release) {
            let name = promise.step(&release);
            if !report.wants(&name) {
                continue;
            }
            match promise.command(&scripts, &release, binary) {
                Ok(command) => step(report, &name, || judged(command))?,
                Err(reason) => report.not_run.push(NotRun::new(name, reason)),
            }
        }
    }
    Ok(())
}

/// Returns the names of the steps of [`check`].
pub fn steps() -> Result<Vec<String>> {
    let steps_of = |release: Release| Promise::all_of(&release).map(move |promise| promise.step(&release));
    Ok(released::all()?.into_iter().flat_map(steps_of).collect())
}

fn etcdctl() -> Result<PathBuf, String> {
    let built = peers::build(&["etcd"]).map(|bin| bin.join("etcdctl"));
    built.map_err(|error| format!("needs etcdctl: {error:#}"))
}

/// Returns what the scripts need and do not find: their folder, or one of these programs.
fn missing(released: &Path, programs: &[&str]) -> Option<String> {
    if !released.is_dir() {
        return Some(format!("needs {BESIDE_CHECKOUT}"));
    }
    let missing = programs.iter().find(|program| cargo::on_path(program).is_none());
    missing.map(|program| format!("needs {program}"))
}

/// Runs a script to its end: whether it succeeded, with the last line that it printed.
fn judged(mut script: Command) -> Result<Result<String, String>> {
    let output = script
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot start {script:?}"))?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let verdict = printed.lines().last().unwrap_or("no result").to_owned();
    Ok(if output.status.success() {
        Ok(verdict)
    } else {
        Err(verdict)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_folders_and_programs_are_named() {
        let folder = tempfile::tempdir().unwrap();
        let named = missing(&folder.path().join("nothing"), &[]).unwrap();
        assert!(named.contains(BESIDE_CHECKOUT), "{named}");
        let named = missing(folder.path(), &["no-such-program"]);
        assert_eq!(named.as_deref(), Some("needs no-such-program"));
        assert_eq!(missing(folder.path(), &[]), None);
    }

    #[test]
    fn the_last_line_of_a_script_is_its_verdict() {
        let verdict = |code: &str| {
            let mut script = Command::new("sh");
            script.args(["-c", "echo a; echo b; exit $0", code]);
            judged(script).unwrap()
        };
        assert_eq!(verdict("0"), Ok("b".to_owned()));
        assert_eq!(verdict("1"), Err("b".to_owned()));
    }
}
