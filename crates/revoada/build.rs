//! Asks the linker for a smaller release program.
//!
//! Linkers and C libraries differ in what they support, so a tiny program tries each option first. Rejected: `rustflags`
//! in `.cargo/config.toml`, which would break the build with GNU ld, and the program with glibc before 2.36.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

const LINKER_OPTIONS: [&str; 3] = [
    // Keeps one copy of identical functions. A backtrace may name any of them.
    "-Wl,--icf=all",
    // Stores the addresses that the loader adjusts as a bitmap, in place of 24 bytes each.
    "-Wl,-z,pack-relative-relocs",
    // Stores equal names of symbols once.
    "-Wl,-O2",
];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    // A program for another target cannot be tried here.
    let is_native = env::var_os("HOST") == env::var_os("TARGET");
    if !is_release || !is_native || env::var_os("CARGO_FEATURE_PROGRAM").is_none() {
        return;
    }
    let folder = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    for option in LINKER_OPTIONS {
        if links_and_runs(option, &folder).unwrap_or(false) {
            println!("cargo::rustc-link-arg-bins={option}");
        }
    }
}

/// Builds an empty program in `folder` with the user's linker and flags and with `option`, and runs it.
fn links_and_runs(option: &str, folder: &Path) -> std::io::Result<bool> {
    let (source, program) = (folder.join("probe.rs"), folder.join("probe"));
    fs::write(&source, "fn main() {}")?;
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    let mut rustc = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    rustc
        .args(flags.split('\x1f').filter(|flag| !flag.is_empty()))
        .args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .arg(format!("-Clink-arg={option}"))
        .arg(&source)
        .arg("-o")
        .arg(&program);
    Ok(succeeds(&mut rustc)? && succeeds(&mut Command::new(&program))?)
}

fn succeeds(command: &mut Command) -> std::io::Result<bool> {
    Ok(command.stdout(Stdio::null()).stderr(Stdio::null()).status()?.success())
}
