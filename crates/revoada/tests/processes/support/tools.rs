//! Programs and libraries that only some tests need.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use revoada_sim::client_history::{self, ClientOperation};
use test_machines::peer;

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
