//! The package for Fedora and its relatives: two headers and a cpio archive
//! (https://rpm-software-management.github.io/rpm/manual/format_v4.html).
//!
//! Rejected: the crate `rpm`, which brings thirty others to every user of `cargo xtask`.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use md5::{Digest as _, Md5};

use super::files::{DATA, NEEDRESTART, PackagedFile};
use super::rpm_header::{RpmValue as V, render};
use super::{LICENCE, NAME, PackageContent, SUMMARY, gzip, scripts, sha256};

/// The number of the package among those of one version.
const RELEASE: &str = "1";

/// The tags of the regions, and numbers of the format.
const SIGNATURES: u32 = 62;
const IMMUTABLE: u32 = 63;
const SHA256: u32 = 8;
const EQUAL: u32 = 1 << 3;
const LESS_OR_EQUAL: u32 = EQUAL | 1 << 1;
const OF_RPM: u32 = 1 << 24;
const FOR_SCRIPTS: u32 = 1 << 10;
const DOCUMENTATION: u32 = 1 << 1;
const FOLDER: u32 = 0o040_000;
const FILE: u32 = 0o100_000;

/// The needs of the package: a name, the way to compare, and a version. Sorted.
const NEEDS: [(&str, u32, &str); 5] = [
    ("/bin/sh", FOR_SCRIPTS, ""),
    ("rpmlib(CompressedFileNames)", LESS_OR_EQUAL | OF_RPM, "3.0.4-1"),
    ("rpmlib(FileDigests)", LESS_OR_EQUAL | OF_RPM, "4.6.0-1"),
    ("rpmlib(PayloadFilesHavePrefix)", LESS_OR_EQUAL | OF_RPM, "4.0-1"),
    ("shadow-utils", FOR_SCRIPTS, ""),
];

/// Makes the package.
pub fn package(content: &PackageContent<'_>) -> Result<Vec<u8>> {
    // An upgrade would take the folder of the data from the user as whom the node runs: rpm resets the owner of what it
    // contains. The script after the installation creates it.
    let is_for_rpm = |file: &&PackagedFile| file.path != DATA && file.path != NEEDRESTART;
    let files: Vec<PackagedFile> = content.files.iter().filter(is_for_rpm).cloned().collect();
    let content = &PackageContent {
        files: &files,
        ..*content
    };
    let archive = cpio(content.files, content.time)?;
    let payload = gzip(&archive)?;
    let mut tags = fields(content);
    tags.extend(script_tags());
    tags.extend(file_tags(content)?);
    tags.extend([(5092, V::Texts(vec![sha256(&payload)])), (5093, V::integer(SHA256))]);
    let header = render(IMMUTABLE, &tags);
    let body = [header.as_slice(), &payload].concat();
    let signatures = BTreeMap::from([
        (273, V::text(sha256(&header))),
        (1000, V::integer(size(body.len())?)),
        (1004, V::Bytes(Md5::digest(&body).to_vec())),
        (1007, V::integer(size(archive.len())?)),
    ]);
    let mut package = lead(content);
    package.extend(render(SIGNATURES, &signatures));
    package.resize(package.len().next_multiple_of(8), 0);
    package.extend(body);
    Ok(package)
}

fn size(bytes: usize) -> Result<u32> {
    u32::try_from(bytes).context("the package is larger than 4 GB")
}

/// The beginning of the file, by which `file` knows it.
fn lead(content: &PackageContent<'_>) -> Vec<u8> {
    let processor = match content.architecture {
        "x86_64" => 1,
        _ => 19,
    };
    let mut lead = vec![0xed, 0xab, 0xee, 0xdb, 3, 0, 0, 0, 0, processor];
    lead.extend(format!("{NAME}-{}-{RELEASE}", content.version).bytes());
    lead.resize(76, 0);
    lead.extend([0, 1, 0, 5]);
    lead.resize(96, 0);
    lead
}

fn fields(content: &PackageContent<'_>) -> BTreeMap<u32, V> {
    let machine = content.architecture;
    let version = format!("{}-{RELEASE}", content.version);
    let names = |column: fn(&(&str, u32, &str)) -> String| V::Texts(NEEDS.iter().map(column).collect());
    BTreeMap::from([
        (100, V::Texts(vec!["C".to_owned()])),
        (1000, V::text(NAME)),
        (1001, V::text(content.version)),
        (1002, V::text(RELEASE)),
        (1004, V::Translated(SUMMARY.to_owned())),
        (1005, V::Translated(scripts::DESCRIPTION.trim().to_owned())),
        (1006, V::integer(content.time)),
        (1014, V::text(LICENCE)),
        (1016, V::Translated("System Environment/Daemons".to_owned())),
        (1021, V::text("linux")),
        (1022, V::text(machine)),
        // Without it the package counts as one of sources.
        (1044, V::text(format!("{NAME}-{version}.src.rpm"))),
        (
            1047,
            V::Texts(vec![NAME.to_owned(), format!("{NAME}({})", machine.replace('_', "-"))]),
        ),
        (
            1048,
            V::Integers(NEEDS.iter().map(|(_, comparison, _)| *comparison).collect()),
        ),
        (1049, names(|(name, ..)| (*name).to_owned())),
        (1050, names(|(.., version)| (*version).to_owned())),
        (1112, V::Integers(vec![EQUAL; 2])),
        (1113, V::repeated(&version, 2)),
        (1124, V::text("cpio")),
        (1125, V::text("gzip")),
        (1126, V::text("6")),
        // The recommended packages, with their versions and the ways to compare those.
        (5046, V::Texts(vec!["restic".to_owned()])),
        (5047, V::Texts(vec![String::new()])),
        (5048, V::integer(0)),
    ])
}

/// The scripts, each with its interpreter. rpm passes the number of versions that will be installed: 0 is a removal.
fn script_tags() -> [(u32, V); 6] {
    let removal = |body: &str| V::text(format!("if [ \"$1\" = 0 ]; then\n{body}fi\n"));
    [
        (1024, V::text(scripts::installed())),
        (1086, V::text("/bin/sh")),
        (1025, removal(scripts::REMOVING)),
        (1087, V::text("/bin/sh")),
        (1026, removal(scripts::REMOVED)),
        (1088, V::text("/bin/sh")),
    ]
}

/// The list of the files: one array for each property.
fn file_tags(content: &PackageContent<'_>) -> Result<Vec<(u32, V)>> {
    let (files, count) = (content.files, content.files.len());
    let mut folders: Vec<String> = Vec::new();
    let (mut folder_of, mut names, mut sizes) = (Vec::new(), Vec::new(), Vec::new());
    for file in files {
        let path = format!("/{}", file.path);
        let (folder, name) = path.rsplit_once('/').context("a path begins with a slash")?;
        let folder = format!("{folder}/");
        let known = folders.iter().position(|known| *known == folder);
        folder_of.push(size(known.unwrap_or(folders.len()))?);
        if known.is_none() {
            folders.push(folder);
        }
        names.push(name.to_owned());
        sizes.push(size(file.size())?);
    }
    let digest = |file: &PackagedFile| file.content.as_deref().map(sha256).unwrap_or_default();
    let flags =
        |file: &PackagedFile| match file.path.starts_with("usr/share/doc") || file.path.starts_with("usr/share/man") {
            true => DOCUMENTATION,
            false => 0,
        };
    let modes: Result<Vec<u16>> = files.iter().map(|file| Ok(u16::try_from(mode(file))?)).collect();
    Ok(vec![
        (1009, V::integer(sizes.iter().sum())),
        (1028, V::Integers(sizes)),
        (1030, V::Shorts(modes?)),
        (1033, V::Shorts(vec![0; count])),
        (1034, V::Integers(vec![content.time; count])),
        (1035, V::Texts(files.iter().map(digest).collect())),
        (1036, V::repeated("", count)),
        (1037, V::Integers(files.iter().map(flags).collect())),
        (1039, V::repeated("root", count)),
        (1040, V::repeated("root", count)),
        (1045, V::Integers(vec![u32::MAX; count])),
        (1095, V::Integers(vec![1; count])),
        (1096, V::Integers((1..=size(count)?).collect())),
        (1097, V::repeated("", count)),
        (1116, V::Integers(folder_of)),
        (1117, V::Texts(names)),
        (1118, V::Texts(folders)),
        (5011, V::integer(SHA256)),
    ])
}

const fn mode(file: &PackagedFile) -> u32 {
    file.mode | if file.content.is_none() { FOLDER } else { FILE }
}

/// Makes a cpio archive of the format "newc" (cpio(5)), with names that begin with `./`.
fn cpio(files: &[PackagedFile], time: u32) -> Result<Vec<u8>> {
    let mut archive = Vec::new();
    let mut append = |name: &str, number: u32, mode: u32, time: u32, content: &[u8]| -> Result<()> {
        let links = u32::from(number != 0);
        let name_bytes = size(name.len() + 1)?;
        let fields = [
            number,
            mode,
            0,
            0,
            links,
            time,
            size(content.len())?,
            0,
            0,
            0,
            0,
            name_bytes,
            0,
        ];
        archive.extend(b"070701");
        archive.extend(fields.iter().flat_map(|field| format!("{field:08x}").into_bytes()));
        for part in [[name.as_bytes(), b"\0"].concat().as_slice(), content] {
            archive.extend(part);
            archive.resize(archive.len().next_multiple_of(4), 0);
        }
        Ok(())
    };
    for (number, file) in (1..).zip(files) {
        let content = file.content.as_deref().unwrap_or_default();
        append(&format!("./{}", file.path), number, mode(file), time, content)?;
    }
    append("TRAILER!!!", 0, 0, 0, &[])?;
    Ok(archive)
}
