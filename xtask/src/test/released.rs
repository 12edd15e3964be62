//! The program that was built, against released versions: it opens what they stored, and still has their commands, flags
//! and JSON fields.
//!
//! The scripts that judge are beside the checkout, with the released versions.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use super::report::{NotRun, TestRunReport};
use super::step;
use crate::released::{self, BESIDE_CHECKOUT, Release};
use crate::{cargo, peers};

/// Runs both scripts for each released version. What is missing for one of them is reported as not run.
pub fn check(report: &mut TestRunReport, binary: &Path) -> Result<()> {
    let released = cargo::root().join(BESIDE_CHECKOUT);
    if let Some(reason) = missing(&released, &["python3"]) {
        report.not_run.push(NotRun::new("released versions", reason));
        return Ok(());
    }
    for version in released::all()? {
        let [surface, files] = step_names(&version);
        step(report, &surface, || {
            let arguments = [binary, &version.folder.join("surface.json")];
            judged(&released.join("surface"), &arguments)
        })?;
        if !report.wants(&files) {
            continue;
        }
        let etcdctl = missing(&released, &["zstd"]).map_or_else(etcdctl, Err);
        match etcdctl {
            Ok(etcdctl) => step(report, &files, || {
                judged(&released.join("open"), &[binary, &etcdctl, &version.folder])
            })?,
            Err(reason) => report.not_run.push(NotRun::new(files, reason)),
        }
    }
    Ok(())
}

/// Returns the names of the steps of [`check`].
pub fn steps() -> Result<Vec<String>> {
    Ok(released::all()?.iter().flat_map(step_names).collect())
}

fn step_names(Release { commit, .. }: &Release) -> [String; 2] {
    [format!("surface of {commit}"), format!("files of {commit}")]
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
fn judged(script: &Path, arguments: &[&Path]) -> Result<Result<String, String>> {
    let output = Command::new("python3")
        .arg(script)
        .args(arguments)
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot start {}", script.display()))?;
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
    use std::fs;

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
        let folder = tempfile::tempdir().unwrap();
        let script = folder.path().join("script");
        fs::write(
            &script,
            "import sys\nprint('a')\nprint('b')\nsys.exit(int(sys.argv[1]))",
        )
        .unwrap();
        let verdict = |code: &str| judged(&script, &[Path::new(code)]).unwrap();
        assert_eq!(verdict("0"), Ok("b".to_owned()));
        assert_eq!(verdict("1"), Err("b".to_owned()));
    }
}
