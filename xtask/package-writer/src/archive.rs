//! The archives that packages are made of: tar (POSIX ustar) and ar.
//!
//! Rejected: the crates `tar` and `ar`. A header is a page of code, and dpkg wants names that begin with `./`, which `tar`
//! removes.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use super::files::PackagedFile;

const BLOCK_BYTES: usize = 512;
const NAME_BYTES_MAX: usize = 100;

/// One member of a tar archive.
struct TarMember<'a> {
    name: String,
    mode: u32,
    content: Option<&'a [u8]>,
}

/// Makes a tar archive of `files` and of the folders that they are in. Every name begins with `start`.
pub fn tar(files: &[PackagedFile], start: &str, time: u32) -> Result<Vec<u8>> {
    let mut members = BTreeMap::new();
    for file in files {
        for (at, _) in file.path.match_indices('/') {
            members.entry(&file.path[..at]).or_insert((0o755, None));
        }
        members.insert(&file.path, (file.mode, file.content.as_deref()));
    }
    let mut archive = Vec::new();
    for (path, (mode, content)) in members {
        let end = if content.is_none() { "/" } else { "" };
        let name = format!("{start}{path}{end}");
        append(&mut archive, &TarMember { name, mode, content }, time)?;
    }
    archive.resize(archive.len() + 2 * BLOCK_BYTES, 0);
    Ok(archive)
}

fn append(archive: &mut Vec<u8>, member: &TarMember<'_>, time: u32) -> Result<()> {
    ensure!(
        member.name.len() < NAME_BYTES_MAX,
        "{} is too long for an archive",
        member.name
    );
    let content = member.content.unwrap_or_default();
    let mut header = [0; BLOCK_BYTES];
    let mut put = |at: usize, text: &str| header[at..at + text.len()].copy_from_slice(text.as_bytes());
    put(0, &member.name);
    put(100, &format!("{:07o}", member.mode));
    put(108, "0000000");
    put(116, "0000000");
    put(124, &format!("{:011o}", content.len()));
    put(136, &format!("{time:011o}"));
    put(148, "        ");
    put(156, if member.content.is_none() { "5" } else { "0" });
    put(257, "ustar\x0000root");
    put(297, "root");
    let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
    header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    archive.extend(header);
    archive.extend(content);
    archive.resize(archive.len().next_multiple_of(BLOCK_BYTES), 0);
    Ok(())
}

/// Makes an ar archive, as a .deb is one.
pub fn ar(members: &[(&str, &[u8])], time: u32) -> Vec<u8> {
    let mut archive = b"!<arch>\n".to_vec();
    for (name, content) in members {
        let size = content.len();
        archive.extend(format!("{name:<16}{time:<12}{:<6}{:<6}{:<8}{size:<10}`\n", 0, 0, 100_644).bytes());
        archive.extend(*content);
        if size % 2 == 1 {
            archive.push(b'\n');
        }
    }
    archive
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::gzip;

    #[test]
    fn other_programs_read_the_archives() {
        let folder = tempfile::tempdir().unwrap();
        let file = |path: &str, mode, content: Option<&str>| PackagedFile {
            path: path.to_owned(),
            mode,
            content: content.map(|content| content.as_bytes().to_vec()),
        };
        let files = [file("a/b/c", 0o755, Some("odd")), file("a/d", 0o700, None)];
        let tar = tar(&files, "./", 86_400).unwrap();
        let archive = folder.path().join("x.a");
        std::fs::write(&archive, ar(&[("x.tar.gz", &gzip(&tar).unwrap()), ("y", b"y")], 0)).unwrap();
        let listing = "ar p x.a x.tar.gz | TZ=UTC tar -tvz --full-time; ar t x.a; ar p x.a y";
        let output = Command::new("sh")
            .args(["-c", listing])
            .current_dir(&folder)
            .output()
            .unwrap();
        let lines: Vec<String> = String::from_utf8(output.stdout)
            .unwrap()
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        let expected = [
            "drwxr-xr-x root/root 0 1970-01-02 00:00:00 ./a/",
            "drwxr-xr-x root/root 0 1970-01-02 00:00:00 ./a/b/",
            "-rwxr-xr-x root/root 3 1970-01-02 00:00:00 ./a/b/c",
            "drwx------ root/root 0 1970-01-02 00:00:00 ./a/d/",
            "x.tar.gz",
            "y",
            "y",
        ];
        assert_eq!(lines, expected, "{}", String::from_utf8_lossy(&output.stderr));
    }
}
