//! The program for a package: without shared libraries, and without a trace of the machine that built it.
//!
//! It is linked with musl, by the linker of the Rust toolchain. musl looks names up in `/etc/hosts` and by DNS only; its
//! slow allocator and `memcmp` are not used, because the program has its own. Rejected: a static glibc. To look a name up
//! it loads the modules that `/etc/nsswitch.conf` names, and fails where they belong to another glibc.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::cargo::{self, Profile};

/// The processors for which there are packages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Architecture {
    /// Intel and AMD.
    X86_64,
    /// ARM with 64 bits.
    Arm64,
}

/// The time in C programs that print when they were compiled: one for all commits, because objects are reused.
const C_TIME: &str = "0";

impl Architecture {
    const ALL: [Self; 2] = [Self::X86_64, Self::Arm64];

    /// The one with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|one| one.name() == name)
    }

    /// The one of this machine.
    pub fn of_machine() -> Option<Self> {
        let machine = std::env::consts::ARCH;
        Self::ALL.into_iter().find(|one| one.machine() == machine)
    }

    /// The name for people.
    pub const fn name(self) -> &'static str {
        match self {
            Self::X86_64 => "x86-64",
            Self::Arm64 => "arm64",
        }
    }

    /// The name in Debian and in images of containers.
    pub const fn debian(self) -> &'static str {
        match self {
            Self::X86_64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// The name in the kernel, in Rust and in .rpm files.
    pub const fn machine(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    /// The target of the Rust toolchain.
    pub fn triple(self) -> String {
        format!("{}-unknown-linux-musl", self.machine())
    }

    fn is_installed(self) -> Result<bool> {
        let libraries = rustc(&["--print", "target-libdir", "--target", &self.triple()])?;
        Ok(Path::new(libraries.trim()).is_dir())
    }

    /// Reports what is missing for a build, which would take minutes to find out.
    pub fn check_toolchain(self) -> Result<()> {
        let triple = self.triple();
        if !self.is_installed()? {
            bail!("needs the Rust target {triple}: run `rustup target add {triple}`");
        }
        let variable = format!("CC_{}", triple.replace('-', "_"));
        let compiler = match Self::of_machine() == Some(self) {
            true => "musl-gcc".to_owned(),
            false => format!("{}-linux-musl-gcc", self.machine()),
        };
        if std::env::var_os(&variable).is_none() && cargo::on_path(&compiler).is_none() {
            bail!("needs the C compiler {compiler}: see `cargo xtask package --help`, or set {variable}");
        }
        Ok(())
    }
}

/// The architectures whose targets are installed, or else this machine's, whose build then reports what is missing.
pub fn installed() -> Result<Vec<Architecture>> {
    let mut installed = Vec::new();
    for architecture in Architecture::ALL {
        if architecture.is_installed()? {
            installed.push(architecture);
        }
    }
    match installed.is_empty() {
        true => Ok(vec![Architecture::of_machine().unwrap_or(Architecture::X86_64)]),
        false => Ok(installed),
    }
}

/// Builds the program.
pub fn build(architecture: Architecture, target: &Path) -> Result<PathBuf> {
    let triple = architecture.triple();
    architecture.check_toolchain()?;
    let arguments = [
        "build",
        "--profile",
        Profile::Dist.name(),
        "--locked",
        "--package",
        "revoada",
        "--bin",
        "revoada",
    ];
    let linker = format!("CARGO_TARGET_{}_LINKER", triple.replace('-', "_").to_uppercase());
    let status = cargo::command(target, &arguments)
        .args(["--target", &triple])
        .env(linker, "rust-lld")
        .env("CARGO_ENCODED_RUSTFLAGS", remapped_paths()?.join("\x1f"))
        .env("SOURCE_DATE_EPOCH", C_TIME)
        .status()
        .context("cannot start cargo build")?;
    if !status.success() {
        bail!("the build for {triple} failed");
    }
    Ok(target.join(triple).join(Profile::Dist.name()).join("revoada"))
}

/// The flags by which messages of the program name sources as `/revoada/…`, `/cargo/…` and `/rustc/…`.
fn remapped_paths() -> Result<Vec<String>> {
    let flag = |from: &Path, to: &str| format!("--remap-path-prefix={}={to}", from.display());
    let mut flags = vec![flag(&cargo::root(), "/revoada")];
    flags.extend(registries()?.iter().map(|folder| flag(folder, "/cargo")));
    // Named only where the sources of the standard library are installed.
    let version = rustc(&["-vV"])?;
    let commit = version.lines().find_map(|line| line.strip_prefix("commit-hash: "));
    let sources = Path::new(rustc(&["--print", "sysroot"])?.trim()).join("lib/rustlib/src/rust");
    flags.push(flag(&sources, &format!("/rustc/{}", commit.unwrap_or("unknown"))));
    Ok(flags)
}

/// The folders in which cargo has the sources of other people's crates.
fn registries() -> Result<Vec<PathBuf>> {
    let metadata = cargo::metadata(&[])?;
    let packages = metadata["packages"]
        .as_array()
        .context("cargo metadata reports no packages")?;
    let foreign = packages.iter().filter(|package| !package["source"].is_null());
    let manifests = foreign.filter_map(|package| package["manifest_path"].as_str());
    let mut folders: Vec<PathBuf> = manifests
        .filter_map(|manifest| Some(Path::new(manifest).parent()?.parent()?.to_owned()))
        .collect();
    folders.sort();
    folders.dedup();
    Ok(folders)
}

/// A build of the program that runs on this machine: `program`, if it is one.
pub fn runnable(architecture: Architecture, program: &Path, target: &Path) -> Result<PathBuf> {
    match Architecture::of_machine() == Some(architecture) {
        true => Ok(program.to_owned()),
        false => cargo::binary(target, Profile::Release),
    }
}

fn rustc(arguments: &[&str]) -> Result<String> {
    let program = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let output = Command::new(program)
        .args(arguments)
        .output()
        .context("cannot start rustc")?;
    if !output.status.success() {
        bail!(
            "rustc {} failed: {}",
            arguments.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
