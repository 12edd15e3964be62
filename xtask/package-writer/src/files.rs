//! The content of the packages: what `revoada install --root` writes, the folders of a node, and the licence.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::gzip;

/// A file or an empty folder, which belongs to root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackagedFile {
    /// The path, without the slash at its beginning.
    pub path: String,
    /// The permissions, without the type.
    pub mode: u16,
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
    pub fn folder(path: &str, mode: u16) -> Self {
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

/// Returns the files of a package, sorted by path. `installed` is the folder of `revoada install --root`.
pub fn collect(installed: &Path) -> Result<Vec<PackagedFile>> {
    let mut files = vec![
        PackagedFile::folder("etc/revoada", 0o755),
        PackagedFile::folder(DATA, 0o700),
        PackagedFile::readable("usr/share/doc/revoada/copyright", copyright().into_bytes()),
    ];
    read(installed, "", &mut files)?;
    files.retain(|file| !file.path.starts_with(ENGINE_FILES));
    for file in &mut files {
        finish(file)?;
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

/// Makes the program executable, and compresses manual pages, as all distributions do.
fn finish(file: &mut PackagedFile) -> Result<()> {
    if file.path == PROGRAM {
        file.mode = 0o755;
    } else if file.path.starts_with(MANUAL) {
        file.path.push_str(".gz");
        file.content = file.content.take().map(|page| gzip(&page)).transpose()?;
    }
    Ok(())
}

/// Debian's file of licences (https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/).
fn copyright() -> String {
    let text = include_str!("../../../LICENSE-MIT");
    let holder = text.lines().find(|line| line.starts_with("Copyright"));
    let lines = text.lines().map(|line| match line.trim() {
        "" => " .\n".to_owned(),
        line => format!(" {line}\n"),
    });
    format!(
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
    )
}
