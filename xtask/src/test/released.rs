//! The program that was built, against released versions: it opens what they stored, and still has their commands, flags
//! and JSON fields.
//!
//! The archives and the scripts that judge are beside the checkout, because they hold the released programs. Rejected:
//! copies in the repository, 15 MB for each release.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::report::{NotRun, TestRunReport};
use super::step;
use crate::{cargo, peers};

/// The folder of all released versions, from the root of the workspace.
pub const BESIDE_CHECKOUT: &str = "../shared/released";

/// The name under which the manual runs a released program.
pub const OLD_PROGRAM: &str = "revoada-old";

/// Runs both scripts for each released version. What is missing for one of them is reported as not run.
pub fn check(report: &mut TestRunReport, binary: &Path) -> Result<()> {
    let released = cargo::root().join(BESIDE_CHECKOUT);
    if let Some(reason) = missing(&released, &["python3"]) {
        report.not_run.push(NotRun::new("released versions", reason));
        return Ok(());
    }
    for version in versions(&released)? {
        let [surface, files] = step_names(&version);
        step(report, &surface, || {
            let arguments = [binary, &version.join("surface.json")];
            judged(&released.join("surface"), &arguments)
        })?;
        if !report.wants(&files) {
            continue;
        }
        let etcdctl = missing(&released, &["zstd"]).map_or_else(etcdctl, Err);
        match etcdctl {
            Ok(etcdctl) => step(report, &files, || {
                judged(&released.join("open"), &[binary, &etcdctl, &version])
            })?,
            Err(reason) => report.not_run.push(NotRun::new(files, reason)),
        }
    }
    Ok(())
}

/// Returns the names of the steps of [`check`].
pub fn steps() -> Result<Vec<String>> {
    let released = cargo::root().join(BESIDE_CHECKOUT);
    if !released.is_dir() {
        return Ok(Vec::new());
    }
    Ok(versions(&released)?
        .iter()
        .flat_map(|version| step_names(version))
        .collect())
}

fn step_names(version: &Path) -> [String; 2] {
    let name = version.file_name().unwrap_or_default().to_string_lossy();
    [format!("surface of {name}"), format!("files of {name}")]
}

/// Puts the program of a released version among the peers, for the page about upgrades. Does nothing if there is none.
pub fn provide_old_program(peers: &Path) -> Result<()> {
    let released = cargo::root().join(BESIDE_CHECKOUT);
    if missing(&released, &["zstd"]).is_some() {
        return Ok(());
    }
    let Some(version) = versions(&released)?.pop() else {
        return Ok(());
    };
    let (archive, program) = (version.join("revoada.zst"), peers.join(OLD_PROGRAM));
    // Other runs share the folder, and may be running the program.
    let unfinished = peers.join(format!("{OLD_PROGRAM}.{}", std::process::id()));
    let unpacked = unpack(&archive, &unfinished).and_then(|()| {
        fs::rename(&unfinished, &program).with_context(|| format!("cannot replace {}", program.display()))
    });
    if unpacked.is_err() {
        // There may be no such file.
        let _ = fs::remove_file(&unfinished);
    }
    unpacked
}

fn unpack(archive: &Path, program: &Path) -> Result<()> {
    let mut command = Command::new("zstd");
    command.args(["--decompress", "--force", "--quiet", "-o"]);
    let status = command.args([program, archive]).status();
    let status = status.context("cannot start zstd")?;
    ensure!(status.success(), "cannot unpack {}", archive.display());
    fs::set_permissions(program, fs::Permissions::from_mode(0o755))
        .with_context(|| format!("cannot make {} executable", program.display()))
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

/// The folders of the versions, by name.
fn versions(released: &Path) -> Result<Vec<PathBuf>> {
    let failed = || format!("cannot list {}", released.display());
    let mut versions = Vec::new();
    for entry in fs::read_dir(released).with_context(failed)? {
        let path = entry.with_context(failed)?.path();
        versions.extend(path.is_dir().then_some(path));
    }
    versions.sort();
    Ok(versions)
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
