//! A test's requirements on its machine, and the report when one is missing.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

use crate::{cache, is_root, output_of};

/// Reports that a test did not run, and why. With `CI` set that is a failure: nothing is skipped silently.
pub fn not_run(test: &str, reason: &str) {
    assert!(std::env::var_os("CI").is_none(), "{test} was not run: {reason}");
    left_out(test, reason);
}

/// The same for a requirement that no installation meets: the test runner decides if the test may be skipped.
pub fn left_out(test: &str, reason: &str) {
    println!("not run: {test}: {reason}");
    // The test runner collects the skipped tests in this file.
    if let Some(list) = std::env::var_os("REVOADA_NOT_RUN") {
        let list = OpenOptions::new().create(true).append(true).open(list);
        list.and_then(|mut list| list.write_all(format!("{test}\t{reason}\n").as_bytes()))
            .expect("the test runner names a file that tests can write");
    }
}

/// A real peer: from the folder that `REVOADA_PEERS` names, or where `cargo xtask peers` puts them; what is missing where it
/// is not there. `built_by` is what that command calls it.
pub fn peer(name: &str, built_by: &str) -> Result<PathBuf, String> {
    let cached = || Some(cache().ok()?.join("peers/bin"));
    let folder = std::env::var_os("REVOADA_PEERS").map(PathBuf::from).or_else(cached);
    let program = folder
        .map(|folder| folder.join(name))
        .filter(|program| program.is_file());
    program.ok_or_else(|| format!("it needs {name}: cargo xtask peers {built_by}"))
}

/// Returns the first missing requirement: root, one of the programs, or the permission to run `probe`, which leaves
/// nothing behind.
pub fn missing(programs: &[&str], probe: &[&str]) -> Option<String> {
    if !is_root() {
        return Some("it needs root".to_owned());
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let there = |program: &str| std::env::split_paths(&path).any(|folder| folder.join(program).is_file());
    if let Some(program) = programs.iter().find(|program| !there(program)) {
        return Some(format!("it needs {program}"));
    }
    let refused = output_of(Command::new(probe[0]).args(&probe[1..])).err();
    refused.map(|_| format!("`{}` is refused here", probe.join(" ")))
}
