//! The content of the packages: what `revoada install --root` writes, the folders of a node, and the licence.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use super::archive::gzip;
use crate::cargo;

/// A file or an empty folder, which belongs to root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackagedFile {
    /// The path, without the slash at its beginning.
    pub path: String,
    /// The permissions, without the type.
    pub mode: u32,
    /// The bytes; none for a folder.
    pub content: Option<Vec<u8>>,
}

impl PackagedFile {
    /// A file that everyone can read.
    pub fn readable(path: impl Into<String>, content: Vec<u8>) -> Self {
        Self {
            path: path.into(),
            mode: 0o644,
            content: Some(content),
        }
    }

    /// A folder that the package has even if it is empty.
    pub fn folder(path: &str, mode: u32) -> Self {
        Self {
            path: path.to_owned(),
            mode,
            content: None,
        }
    }

    /// The number of bytes; 0 for a folder.
    pub fn size(&self) -> usize {
        self.content.as_ref().map_or(0, Vec::len)
    }
}

const PROGRAM: &str = "usr/bin/revoada";
/// The configuration of a program that Ubuntu has.
pub const NEEDRESTART: &str = "etc/needrestart/conf.d/revoada.conf";
/// The beginning of the paths of podman's and containerd's files. The scripts write those, and spare an operator's own.
const ENGINE_FILES: &str = "etc/container";
/// The data of nodes.
pub const DATA: &str = "var/lib/revoada";
const MANUAL: &str = "usr/share/man/";

/// All files of the packages of `program`, sorted by path. `runnable` is a build of it that runs here, which writes them.
pub fn collect(program: &Path, runnable: &Path, target: &Path) -> Result<Vec<PackagedFile>> {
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
    if !status.success() {
        bail!("revoada install --root exited with {status}");
    }
    let mut files = vec![
        PackagedFile::folder("etc/revoada", 0o755),
        PackagedFile::folder(DATA, 0o700),
        PackagedFile::readable("usr/share/doc/revoada/copyright", copyright()?.into_bytes()),
    ];
    read(&stage, "", &mut files)?;
    files.retain(|file| !file.path.starts_with(ENGINE_FILES));
    for file in &mut files {
        finish(file, program)?;
    }
    files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(files)
}

/// Reads the files below `folder`, whose path in the package is `path`.
fn read(folder: &Path, path: &str, files: &mut Vec<PackagedFile>) -> Result<()> {
    let failed = || format!("cannot read {}", folder.display());
    for entry in fs::read_dir(folder).with_context(failed)? {
        let entry = entry.with_context(failed)?;
        let below = format!("{path}{}", entry.file_name().to_string_lossy());
        match entry.path().is_dir() {
            true => read(&entry.path(), &format!("{below}/"), files)?,
            false => files.push(PackagedFile::readable(
                below,
                fs::read(entry.path()).with_context(failed)?,
            )),
        }
    }
    Ok(())
}

/// Replaces the program by the one of the package, and compresses manual pages, as all distributions do.
fn finish(file: &mut PackagedFile, program: &Path) -> Result<()> {
    if file.path == PROGRAM {
        file.mode = 0o755;
        file.content = Some(fs::read(program).with_context(|| format!("cannot read {}", program.display()))?);
    } else if file.path.starts_with(MANUAL) {
        file.path.push_str(".gz");
        file.content = file.content.take().map(|page| gzip(&page)).transpose()?;
    }
    Ok(())
}

/// Debian's file of licences (https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/).
fn copyright() -> Result<String> {
    let licence = cargo::root().join("LICENSE-MIT");
    let text = fs::read_to_string(&licence).with_context(|| format!("cannot read {}", licence.display()))?;
    let holder = text.lines().find(|line| line.starts_with("Copyright"));
    let lines = text.lines().map(|line| match line.trim() {
        "" => " .\n".to_owned(),
        line => format!(" {line}\n"),
    });
    Ok(format!(
        "Format: https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/\n\
         Upstream-Name: {}\n\nFiles: *\nCopyright: {}\nLicense: Apache-2.0 or MIT\n\n\
         License: Apache-2.0\n The text is in /usr/share/common-licenses/Apache-2.0 and at\n \
         https://www.apache.org/licenses/LICENSE-2.0.\n\nLicense: MIT\n{}",
        super::NAME,
        holder
            .unwrap_or("the authors of revoada")
            .trim_start_matches("Copyright")
            .trim(),
        lines.collect::<String>()
    ))
}
