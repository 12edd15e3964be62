//! The package for Debian and Ubuntu: an ar archive of two tar archives (deb(5)).

use anyhow::Result;
use md5::{Digest as _, Md5};

use super::archive::{ar, tar};
use super::files::{NEEDRESTART, PackagedFile};
use super::{NAME, PackageContent, SUMMARY, gzip, scripts};

/// The folder in which Debian's zsh looks for the completions of packages; others look in [`ZSH_FOLDER`].
const DEBIAN_ZSH_FOLDER: &str = "usr/share/zsh/vendor-completions/";
const ZSH_FOLDER: &str = "usr/share/zsh/site-functions/";

/// Makes the package.
pub fn package(content: &PackageContent<'_>) -> Result<Vec<u8>> {
    let files = for_debian(content.files);
    let postrm = script("remove", scripts::REMOVED) + &branch("purge", &scripts::purged());
    let control = [
        part("conffiles", 0o644, format!("/{NEEDRESTART}\n")),
        part("control", 0o644, control(content)),
        part("md5sums", 0o644, sums(&files)),
        part("postinst", 0o755, script("configure", &scripts::installed())),
        part("postrm", 0o755, postrm),
        part("prerm", 0o755, script("remove", scripts::REMOVING)),
    ];
    // unattended-upgrades finds a configuration file only by a name that begins with `./`.
    let archive = |files: &[PackagedFile]| gzip(&tar(files, "./", content.time)?);
    let members: [(&str, &[u8]); 3] = [
        ("debian-binary", b"2.0\n"),
        ("control.tar.gz", &archive(&control)?),
        ("data.tar.gz", &archive(&files)?),
    ];
    Ok(ar(&members, content.time))
}

fn for_debian(files: &[PackagedFile]) -> Vec<PackagedFile> {
    let mut files = files.to_vec();
    for file in &mut files {
        file.path = file.path.replace(ZSH_FOLDER, DEBIAN_ZSH_FOLDER);
    }
    files
}

fn part(name: &str, mode: u16, text: String) -> PackagedFile {
    PackagedFile {
        mode,
        ..PackagedFile::readable(name, text.into_bytes())
    }
}

/// The fields of the package (deb-control(5)).
fn control(content: &PackageContent<'_>) -> String {
    let kib: usize = content.files.iter().map(|file| file.size().div_ceil(1024)).sum();
    let (version, architecture) = (content.version, content.architecture);
    let description = scripts::DESCRIPTION.trim().replace('\n', "\n ");
    format!(
        "Package: {NAME}\nVersion: {version}\nArchitecture: {architecture}\nMaintainer: The revoada authors\n\
         Installed-Size: {kib}\nDepends: passwd\nRecommends: restic\nSection: admin\nPriority: optional\n\
         Description: {SUMMARY}\n {description}\n"
    )
}

/// The digests with which `dpkg --verify` finds changed files.
fn sums(files: &[PackagedFile]) -> String {
    let contents = files.iter().filter_map(|file| Some((file, file.content.as_ref()?)));
    contents
        .map(|(file, content)| format!("{}  {}\n", hex::encode(Md5::digest(content)), file.path))
        .collect()
}

/// A script that does something only when dpkg calls it for `action`.
fn script(action: &str, body: &str) -> String {
    format!("#!/bin/sh\nset -e\n{}", branch(action, body))
}

fn branch(action: &str, body: &str) -> String {
    format!("if [ \"$1\" = {action} ]; then\n{body}fi\n")
}
