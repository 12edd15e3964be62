//! Peers that Go builds.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::cargo;

/// The programs that are built from a module in `peers/`.
pub struct GoModule {
    /// The Go packages, one for each program.
    pub packages: &'static [&'static str],
    /// A program whose name ends in `.test` is built from the tests of its package, with this tag.
    pub tests: Option<&'static str>,
    /// The folder that those tests need, in the module of this path, as `fixtures` beside them.
    pub fixtures: Option<&'static str>,
    /// The files that pin the versions of each program instead of `go.mod`, if there are several.
    pub pins: &'static [&'static str],
    /// The programs say their version, as those do that their makers build.
    pub expected: Option<GoVersionVariables>,
    /// The compiler optimizes them, which takes it longer.
    pub is_optimized: bool,
}

/// Variables of a package in which the linker writes the version of a program.
#[derive(Clone, Copy)]
pub struct GoVersionVariables {
    /// The module whose version it is.
    pub module: &'static str,
    /// The package that has the variables `gitVersion`, `gitMajor` and `gitMinor`.
    pub package: &'static str,
}

impl GoModule {
    /// A module of programs.
    pub const fn of(packages: &'static [&'static str]) -> Self {
        Self {
            packages,
            tests: None,
            fixtures: None,
            pins: &[],
            expected: None,
            is_optimized: true,
        }
    }

    /// Builds the programs `names`, in the folder `module`.
    pub fn build(&self, module: &Path, names: &[&str], bin: &Path) -> Result<()> {
        if cargo::on_path("go").is_none() {
            bail!("{} needs a Go toolchain, but `go` is not in PATH", module.display());
        }
        let version = self.expected.map(|expected| expected.flags(module)).transpose()?;
        let flags = format!("-w {}", version.unwrap_or_default());
        for (at, (name, package)) in names.iter().zip(self.packages).enumerate() {
            let mut words = match self.tests.filter(|_| name.ends_with(".test")) {
                None => vec!["build"],
                // `go vet` would analyse every dependency of other people's tests.
                Some(tag) => vec!["test", "-c", "-vet=off", "-tags", tag],
            };
            // Nobody debugs a peer, and its panics name their lines without DWARF.
            let compiler = match self.is_optimized {
                true => "-gcflags=all=-dwarf=false",
                false => "-gcflags=all=-dwarf=false -N -l",
            };
            words.extend(["-ldflags", &flags, compiler]);
            if let Some(pin) = self.pins.get(at) {
                words.extend(["-modfile", pin]);
            }
            compile(module, bin, name, &words, package)?;
        }
        match self.fixtures {
            None => Ok(()),
            Some(path) => copy_fixtures(module, path, &bin.join("fixtures")),
        }
    }
}

impl GoVersionVariables {
    /// Returns the linker's flags.
    fn flags(self, module: &Path) -> Result<String> {
        let version = listed(module, "{{.Version}}", self.module)?;
        let mut numbers = version.trim_start_matches('v').split('.');
        let (major, minor) = (numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default());
        let set = |name: &str, value: &str| format!("-X {}.{name}={value}", self.package);
        let all = [
            set("gitVersion", &version),
            set("gitMajor", major),
            set("gitMinor", minor),
        ];
        Ok(all.join(" "))
    }
}

fn compile(module: &Path, bin: &Path, name: &str, verb: &[&str], package: &str) -> Result<()> {
    eprintln!("building {name}");
    let part = bin.join(format!(".{name}.part"));
    let status = Command::new("go")
        .args(verb)
        .args(["-trimpath", "-o"])
        .arg(&part)
        .arg(package)
        .current_dir(module)
        .env("CGO_ENABLED", "0")
        .env("GOFLAGS", "-mod=readonly")
        .status()
        .context("cannot start go")?;
    if !status.success() {
        bail!("go {} {package} exited with {status}", verb.join(" "));
    }
    fs::rename(&part, bin.join(name)).with_context(|| format!("cannot install {name}"))
}

/// Copies the files of the folder `fixtures` in the module of this path, which Go keeps read-only.
fn copy_fixtures(module: &Path, path: &str, to: &Path) -> Result<()> {
    let folder = source(module, path)?.join("fixtures");
    let failed = || format!("cannot copy {} to {}", folder.display(), to.display());
    fs::create_dir_all(to).with_context(failed)?;
    for entry in fs::read_dir(&folder).with_context(failed)? {
        let entry = entry.with_context(failed)?;
        let bytes = fs::read(entry.path()).with_context(failed)?;
        fs::write(to.join(entry.file_name()), bytes).with_context(failed)?;
    }
    Ok(())
}

/// Returns the folder with the source of the module of this path.
pub fn source(module: &Path, path: &str) -> Result<PathBuf> {
    let folder = listed(module, "{{.Dir}}", path)?;
    if folder.is_empty() {
        bail!(
            "Go's cache lacks {path}; run `go mod download {path}` in {}",
            module.display()
        );
    }
    Ok(folder.into())
}

/// Asks Go for the module of this path.
fn listed(module: &Path, what: &str, path: &str) -> Result<String> {
    let output = Command::new("go")
        .args(["list", "-m", "-f", what, path])
        .current_dir(module)
        .env("GOFLAGS", "-mod=readonly")
        .output()
        .context("cannot start go")?;
    if !output.status.success() {
        bail!("go list -m {path}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
