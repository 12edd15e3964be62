//! The package for Debian and Ubuntu: an ar archive of two tar archives (deb(5)).

use anyhow::Result;
use md5::{Digest as _, Md5};

use super::archive::{ar, tar};
use super::files::{NEEDRESTART, PackagedFile};
use super::{NAME, PackageContent, SUMMARY, gzip, hex, scripts};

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

fn part(name: &str, mode: u32, text: String) -> PackagedFile {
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
        .map(|(file, content)| format!("{}  {}\n", hex(&Md5::digest(content)), file.path))
        .collect()
}

/// A script that does something only when dpkg calls it for `action`.
fn script(action: &str, body: &str) -> String {
    format!("#!/bin/sh\nset -e\n{}", branch(action, body))
}

fn branch(action: &str, body: &str) -> String {
    format!("if [ \"$1\" = {action} ]; then\n{body}fi\n")
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::read_to_string;
    use std::process::Command;

    use flate2::read::GzDecoder;

    use super::*;

    /// Returns the script `postrm` from the first archive of a package.
    fn packaged_postrm() -> String {
        let content = PackageContent {
            version: "1.2.3",
            architecture: "amd64",
            time: 0,
            files: &[],
        };
        let deb = package(&content).unwrap();
        let start = deb.windows(2).position(|bytes| bytes == b"\x1f\x8b").unwrap();
        let archive = read_to_string(GzDecoder::new(&deb[start..])).unwrap();
        let member = &archive[archive.find("./postrm").unwrap()..];
        let size = usize::from_str_radix(&member[124..135], 8).unwrap();
        member[512..512 + size].to_owned()
    }

    #[test]
    fn a_purge_leaves_the_restart_rule_to_an_installation_in_usr_local() {
        let root = tempfile::tempdir().unwrap();
        let postrm = packaged_postrm().replace("/etc/", "etc/").replace("/usr/", "usr/");
        let rule = root.path().join(NEEDRESTART);
        let rule_after_purge = || {
            let mut shell = Command::new("sh");
            shell.args(["-c", postrm.as_str(), "postrm", "purge"]);
            assert!(shell.current_dir(root.path()).status().unwrap().success());
            fs::read_to_string(&rule).unwrap_or_default()
        };
        fs::create_dir_all(rule.parent().unwrap()).unwrap();
        assert_eq!(rule_after_purge(), "");

        let units = root.path().join("usr/local/lib/systemd/system");
        fs::create_dir_all(&units).unwrap();
        fs::write(units.join("revoada.service"), "").unwrap();
        assert!(rule_after_purge().ends_with("$nrconf{override_rc}->{q(^revoada\\.service)} = 0;\n"));

        fs::remove_dir_all(rule.parent().unwrap()).unwrap();
        assert_eq!(rule_after_purge(), "", "the machine has no needrestart");
    }
}
