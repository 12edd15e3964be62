//! The build folder that all checkouts of a CI machine share, so that dependencies are compiled once.
//!
//! Cargo identifies our crates by their path in the workspace, and calls a build fresh if it is newer than the sources.
//! It would therefore test what another checkout has built since this one was made. Rejected: `cargo clean --workspace`,
//! which cleans only one of the profiles, platforms and subfolders that xtask builds to.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, Result};

use crate::source;

/// The file with the path of the checkout that built last.
const LAST_CHECKOUT: &str = "last-checkout";

/// Reserves `target` until the returned file is closed, and makes cargo compile the crates of `checkout` again if another
/// checkout has built there last.
pub fn take_over(target: &Path, checkout: &Path) -> Result<File> {
    let (record, name) = (target.join(LAST_CHECKOUT), checkout.as_os_str().as_bytes());
    let reserved = lock(&record).with_context(|| format!("cannot lock {}", record.display()))?;
    if fs::read(&record).is_ok_and(|last| last == name) {
        return Ok(reserved);
    }
    let now = SystemTime::now();
    for source in source::files(checkout)?.iter().filter(|file| file.is_rust()) {
        let path = checkout.join(&source.path);
        let touched = File::open(&path).and_then(|file| file.set_modified(now));
        touched.with_context(|| format!("cannot mark {} as changed", path.display()))?;
    }
    fs::write(&record, name).with_context(|| format!("cannot write {}", record.display()))?;
    Ok(reserved)
}

fn lock(path: &Path) -> io::Result<File> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let file = File::options().create(true).append(true).open(path)?;
    if file.try_lock().is_err() {
        eprintln!("waiting for the run that has locked {}", path.display());
        file.lock()?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Creates a package whose program prints `text`.
    fn create_checkout(folder: &Path, text: &str) {
        let manifest = "[package]\nname = \"same\"\nedition = \"2024\"\n[workspace]\n";
        fs::create_dir_all(folder.join("src")).unwrap();
        fs::write(folder.join("Cargo.toml"), manifest).unwrap();
        fs::write(folder.join("src/main.rs"), format!("fn main() {{ print!({text:?}) }}")).unwrap();
    }

    fn run(checkout: &Path, target: &Path) -> String {
        let _reserved = take_over(target, checkout).unwrap();
        assert!(File::open(target.join(LAST_CHECKOUT)).unwrap().try_lock().is_err());
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["run", "--offline", "--target-dir"]).arg(target);
        let output = cargo.current_dir(checkout).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn each_checkout_runs_its_own_code_and_keeps_its_build() {
        let folder = tempfile::tempdir().unwrap();
        let [first, second, target] = ["first", "second", "target"].map(|name| folder.path().join(name));
        create_checkout(&first, "first");
        create_checkout(&second, "second");
        assert_eq!(run(&first, &target), "first");
        assert_eq!(run(&second, &target), "second");
        assert_eq!(run(&first, &target), "first");

        let built_at = || target.join("debug/same").metadata().unwrap().modified().unwrap();
        let before = built_at();
        run(&first, &target);
        assert_eq!(built_at(), before);
    }
}
