//! `cargo xtask package`: the program without shared libraries, and packages of it for Debian, Fedora and containers.
//!
//! The same commit gives the same bytes in any folder: every time is the commit's, and the program has no path of this
//! machine. The content is what `revoada install` writes. The program in `xtask/package-writer` makes the archives.

pub mod program;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use sha2::{Digest as _, Sha256};

use crate::cargo;
pub use program::Architecture;

/// The arguments, for `--help`.
pub const USAGE: &str = "\
usage: cargo xtask package [--only x86-64|arm64] [--out DIR]

Builds a static binary, a .deb, an .rpm and a container image for each
architecture whose Rust target is installed, with the profile `dist`. The same
commit produces the same files.

  --only ARCH  builds for one architecture
  --out DIR    output folder (default: `package` in cargo's target folder)

Prerequisites:
  rustup target add x86_64-unknown-linux-musl
  rustup target add aarch64-unknown-linux-musl  # for ARM64
  apt install musl-tools                        # Fedora: dnf install musl-gcc

To cross-compile for ARM64, set CC_aarch64_unknown_linux_musl to a C compiler
for that target.
";

const NAME: &str = "revoada";
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The arguments of the command.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PackageArguments {
    only: Option<Architecture>,
    out: Option<PathBuf>,
}

impl PackageArguments {
    /// Reads the arguments; none where one is unknown.
    pub fn parse(words: &[&str]) -> Option<Self> {
        let mut arguments = Self::default();
        let mut words = words.iter();
        while let Some(option) = words.next() {
            match (*option, words.next()?) {
                ("--only", name) => arguments.only = Some(Architecture::named(name)?),
                ("--out", folder) => arguments.out = Some(PathBuf::from(folder)),
                _ => return None,
            }
        }
        Some(arguments)
    }
}

/// The packages of one architecture.
pub struct BuiltPackages {
    /// For Debian and Ubuntu.
    pub deb: PathBuf,
    /// For Fedora and its relatives.
    pub rpm: PathBuf,
    /// An archive for `podman load` and `docker load`.
    pub image: PathBuf,
}

/// Builds the packages, and prints their digests.
pub fn run(arguments: &PackageArguments) -> Result<bool> {
    let target = cargo::target()?;
    let out = match &arguments.out {
        Some(out) => std::path::absolute(out).context("--out is not a valid path")?,
        None => target.join("package"),
    };
    let architectures = match arguments.only {
        Some(only) => vec![only],
        None => program::installed()?,
    };
    for architecture in architectures {
        let began = Instant::now();
        build(architecture, &target, &out)?;
        eprintln!("{} took {:.0} s", architecture.name(), began.elapsed().as_secs_f64());
    }
    print!("{}", sums(&out)?);
    Ok(true)
}

/// Builds the program and the packages of one architecture into the folder `out`.
pub fn build(architecture: Architecture, target: &Path, out: &Path) -> Result<BuiltPackages> {
    let time = commit_time()?.to_string();
    let program = program::build(architecture, target)?;
    let installed = install(&program, &program::runnable(architecture, &program, target)?, target)?;
    fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
    let (debian, machine) = (architecture.debian(), architecture.machine());
    let packages = BuiltPackages {
        deb: out.join(format!("{NAME}_{VERSION}_{debian}.deb")),
        rpm: out.join(format!("{NAME}-{VERSION}-1.{machine}.rpm")),
        image: out.join(format!("{NAME}-{VERSION}-{debian}.oci.tar")),
    };
    let bare = out.join(format!("{NAME}-{VERSION}-linux-{debian}"));
    fs::copy(&program, &bare).with_context(|| format!("cannot write {}", bare.display()))?;
    for (format, architecture, package) in [
        ("deb", debian, &packages.deb),
        ("rpm", machine, &packages.rpm),
        ("image", debian, &packages.image),
    ] {
        let status = writer_cargo(target, "run")
            .args(["--release", "--locked", "--", format, VERSION, architecture, &time])
            .args([&installed, package])
            .status()
            .context("cannot start cargo run")?;
        ensure!(status.success(), "cannot write {}", package.display());
    }
    Ok(packages)
}

/// Returns a cargo command for the writer of packages, which is outside the workspace.
pub fn writer_cargo(target: &Path, subcommand: &str) -> Command {
    let manifest = "--manifest-path=xtask/package-writer/Cargo.toml";
    cargo::command(&target.join("package-writer"), &[subcommand, manifest])
}

/// Installs `program` into a new folder, and returns that folder. `runnable` is a build of it that runs here.
fn install(program: &Path, runnable: &Path, target: &Path) -> Result<PathBuf> {
    let stage = target.join("package-stage");
    if stage.is_dir() {
        fs::remove_dir_all(&stage).with_context(|| format!("cannot delete {}", stage.display()))?;
    }
    // Nothing of this user's environment may get into a help text.
    let status = Command::new(runnable)
        .args(["install", "--root"])
        .arg(&stage)
        .env_clear()
        .stdout(Stdio::null())
        .status()
        .with_context(|| format!("cannot start {}", runnable.display()))?;
    ensure!(status.success(), "revoada install --root exited with {status}");
    let installed = stage.join("usr/bin").join(NAME);
    fs::copy(program, &installed).with_context(|| format!("cannot write {}", installed.display()))?;
    Ok(stage)
}

/// Returns the time of the commit, or the one that `SOURCE_DATE_EPOCH` names where there is no commit. Warns about changes
/// that are not committed.
fn commit_time() -> Result<u32> {
    if let Ok(given) = std::env::var("SOURCE_DATE_EPOCH") {
        return given.parse().context("SOURCE_DATE_EPOCH is not a number of seconds");
    }
    let git = |arguments: &[&str]| -> Result<String> {
        let output = Command::new("git").args(arguments).current_dir(cargo::root()).output();
        let output = output.context("cannot start git")?;
        if !output.status.success() {
            bail!("this is not a git checkout: set SOURCE_DATE_EPOCH to the time of the release");
        }
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    if !git(&["status", "--porcelain", "--untracked-files=no"])?.is_empty() {
        eprintln!("warning: the packages include uncommitted changes");
    }
    git(&["log", "-1", "--format=%ct"])?
        .parse()
        .context("git printed no commit time")
}

/// The digests of the files in `out`, as `sha256sum` prints them. They are in the file `SHA256SUMS` as well.
fn sums(out: &Path) -> Result<String> {
    const SUMS: &str = "SHA256SUMS";
    let failed = || format!("cannot read {}", out.display());
    let mut lines = Vec::new();
    for entry in fs::read_dir(out).with_context(failed)? {
        let entry = entry.with_context(failed)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with(NAME) {
            lines.push((name, sha256(&fs::read(entry.path()).with_context(failed)?)));
        }
    }
    lines.sort();
    let text: String = lines.iter().map(|(name, sum)| format!("{sum}  {name}\n")).collect();
    let file = out.join(SUMS);
    fs::write(&file, &text).with_context(|| format!("cannot write {}", file.display()))?;
    Ok(text)
}

/// The SHA-256 of `bytes`, in hexadecimal.
fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_have_values_that_are_known() {
        let parsed = PackageArguments::parse(&["--only", "arm64", "--out", "x"]).unwrap();
        assert_eq!((parsed.only, parsed.out), (Some(Architecture::Arm64), Some("x".into())));
        assert_eq!(PackageArguments::parse(&[]), Some(PackageArguments::default()));
        for wrong in [&["--only"][..], &["--only", "vax"], &["x", "y"]] {
            assert_eq!(PackageArguments::parse(wrong), None, "{wrong:?}");
        }
    }
}
