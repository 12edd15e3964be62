//! A test's requirements on its machine, and the report when one is missing.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use revoada_sim::client_history::{self, ClientOperation};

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
        let mut list = OpenOptions::new().create(true).append(true).open(list).unwrap();
        writeln!(list, "{test}\t{reason}").unwrap();
    }
}

/// A real peer: from the folder that `REVOADA_PEERS` names, or where `cargo xtask peers` puts them; what is missing where it
/// is not there. `built_by` is what that command calls it.
pub fn peer(name: &str, built_by: &str) -> Result<PathBuf, String> {
    let cached = || {
        let home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache"));
        let cache = std::env::var_os("XDG_CACHE_HOME").filter(|cache| !cache.is_empty());
        Some(cache.map(PathBuf::from).or_else(home)?.join("revoada/peers/bin"))
    };
    let folder = std::env::var_os("REVOADA_PEERS").map(PathBuf::from).or_else(cached);
    let program = folder
        .map(|folder| folder.join(name))
        .filter(|program| program.is_file());
    program.ok_or_else(|| format!("it needs {name}: cargo xtask peers {built_by}"))
}

/// Returns true if porcupine finds a history linearizable; an error if the checker is not installed.
pub fn judged_by_porcupine(operations: &[ClientOperation]) -> Result<bool, String> {
    let checker = peer("checker", "checker")?;
    let file = tempfile::Builder::new()
        .prefix("rv")
        .suffix(".jsonl")
        .tempfile()
        .unwrap();
    fs::write(file.path(), client_history::render(operations).unwrap()).unwrap();
    let output = Command::new(&checker).arg(file.path()).output().unwrap();
    let message: serde_json::Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{} said no verdict: {error}: {output:?}", checker.display()));
    match message["verdict"].as_str() {
        Some("linearizable") => Ok(true),
        Some("violated") => Ok(false),
        _ => panic!("{} came to no verdict: {message}", checker.display()),
    }
}

/// libfaketime, which gives one process a clock of its own; what is missing where it is not there.
pub fn library_for_clocks() -> Result<PathBuf, String> {
    let folders = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    let libraries = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
    let found = libraries.chain([PathBuf::from("/usr/lib64/faketime/libfaketimeMT.so.1")]);
    let mut found = found.filter(|library| library.is_file());
    found.next().ok_or_else(|| "it needs libfaketime".to_owned())
}

/// Returns the first missing requirement: root, one of the programs, or the permission to run `probe`, which leaves
/// nothing behind.
pub fn missing(programs: &[&str], probe: &[&str]) -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("it needs root".to_owned());
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let there = |program: &str| std::env::split_paths(&path).any(|folder| folder.join(program).is_file());
    if let Some(program) = programs.iter().find(|program| !there(program)) {
        return Some(format!("it needs {program}"));
    }
    let tried = Command::new(probe[0])
        .args(&probe[1..])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    let allowed = tried.is_ok_and(|status| status.success());
    (!allowed).then(|| format!("`{}` is refused here", probe.join(" ")))
}
