//! Folders with stand-ins for the makers' files.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::checksums::FileDigests;
use crate::{
    FolderRequest, KubernetesRelease, ProgramFolder, ProgramFolderError, ReleaseArchitecture, ReleaseFolderError,
    ReleasePart, read_folder,
};

const AMD64: ReleaseArchitecture = ReleaseArchitecture::Amd64;

type FolderChange<'a> = &'a dyn Fn(&Path);

fn archive(entries: &[(&str, &[u8])]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (path, bytes) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o755);
        archive.append_data(&mut header, path, *bytes).unwrap();
    }
    archive.into_inner().unwrap()
}

fn compressed(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    std::io::Write::write_all(&mut encoder, bytes).unwrap();
    encoder.finish().unwrap()
}

fn publish(folder: &Path, part: ReleasePart, name: &str, bytes: &[u8]) {
    fs::write(folder.join(name), bytes).unwrap();
    let digest = FileDigests::of(&folder.join(name)).unwrap().sha256;
    fs::write(
        folder.join(part.checksum_name(name).unwrap()),
        format!("{digest}  {name}\n"),
    )
    .unwrap();
}

fn publish_part(folder: &Path, part: ReleasePart, version: &str) {
    let script = format!("#!/bin/sh\necho '{part} v{version}'\n").into_bytes();
    let entries: Vec<_> = part.needed().iter().map(|name| (*name, &script[..])).collect();
    let bytes = match part.is_archive() {
        true => compressed(&archive(&entries)),
        false => script.clone(),
    };
    for name in part.file_names(version, AMD64) {
        publish(folder, part, &name, &bytes);
    }
}

fn complete_folder() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (part, version) in ReleasePart::PINNED {
        publish_part(folder.path(), part, &version.to_string());
    }
    let image = archive(&[
        ("1.json", br#"{"architecture": "amd64", "rootfs": {}}"#),
        ("manifest.json", br#"[{"RepoTags": ["localhost/pause:1"]}]"#),
    ]);
    fs::write(folder.path().join("pause.tar"), image).unwrap();
    folder
}

fn read(folder: &Path, current: Option<&KubernetesRelease>) -> Result<KubernetesRelease, ReleaseFolderError> {
    let scratch = tempfile::tempdir().unwrap();
    let request = FolderRequest {
        architecture: AMD64,
        versions: &[].into(),
        sandbox_image: None,
        current,
        scratch: Some(scratch.path()),
    };
    read_folder(folder, &request)
}

fn install(programs: &ProgramFolder, from: &Path, release: &KubernetesRelease) -> Result<(), ProgramFolderError> {
    let mut staged = programs.stage(release.clone())?;
    for part in programs.lacks(release) {
        for file in &release.parts[&part].files {
            fs::copy(from.join(&file.name), staged.path_of(file)).unwrap();
            staged.unpack(part, file)?;
        }
    }
    staged.commit()
}

#[test]
fn a_folder_yields_the_versions_of_its_files_and_the_name_of_its_image() {
    let release = read(complete_folder().path(), None).unwrap();
    assert_eq!(release.versions(), ReleasePart::PINNED.into());
    assert_eq!(release.sandbox_image, "localhost/pause:1");
    assert_eq!(release.files().count(), 11);
}

#[test]
fn each_defect_of_a_folder_is_named() {
    let refusal = |change: FolderChange<'_>| {
        let folder = complete_folder();
        change(folder.path());
        let error = read(folder.path(), None).unwrap_err();
        let cause = std::error::Error::source(&error).map(ToString::to_string);
        format!("{error}: {}", cause.unwrap_or_default())
    };
    let for_arm = [&b"\x7fELF"[..], &[0; 14], &[183, 0]].concat();
    let (kubernetes, coredns) = (ReleasePart::Kubernetes, ReleasePart::Coredns);
    let cases: [(FolderChange<'_>, &str); 9] = [
        (
            &|at| fs::write(at.join("kubelet"), "x").unwrap(),
            "kubelet has a wrong checksum",
        ),
        (
            &|at| fs::remove_file(at.join("runc.sha256sum")).unwrap(),
            "lacks runc.sha256sum",
        ),
        (&|at| fs::remove_file(at.join("pause.tar")).unwrap(), "lacks pause.tar"),
        (
            &|at| {
                let configuration = br#"{"architecture": "arm64", "rootfs": {}}"#;
                fs::write(at.join("pause.tar"), archive(&[("blobs/sha256/1", configuration)])).unwrap();
            },
            "pause.tar is for another architecture than amd64",
        ),
        (
            &|at| fs::rename(at.join("runc.amd64"), at.join("runc.arm64")).unwrap(),
            "runc.arm64 is for another",
        ),
        (
            &|at| publish(at, kubernetes, "kubelet", &for_arm),
            "kubelet is a program for another",
        ),
        (
            &|at| publish(at, kubernetes, "kubelet", b"#!/bin/sh\necho v1.2.3"),
            "kubelet has the version 1.2.3",
        ),
        (
            &|at| publish_part(at, coredns, "1.0.0"),
            "several versions of the part CoreDNS",
        ),
        (
            &|at| {
                publish(
                    at,
                    coredns,
                    "coredns_1.15.0_linux_amd64.tgz",
                    &compressed(&archive(&[])),
                )
            },
            "has no program coredns",
        ),
    ];
    for (change, expected) in cases {
        let refusal = refusal(change);
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn a_release_with_a_path_in_a_file_name_is_invalid() {
    let mut release = read(complete_folder().path(), None).unwrap();
    release.parts.get_mut(&ReleasePart::Runc).unwrap().files[0].name = "../runc".to_owned();
    assert_eq!(
        release.validate(),
        Err(crate::InvalidRelease::Incomplete(ReleasePart::Runc))
    );
}

#[test]
fn an_upgrade_replaces_only_the_changed_parts_and_nothing_if_a_file_is_wrong() {
    let (first, [second, node]) = (complete_folder(), [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let (programs, old) = (ProgramFolder::of(node.path()), read(first.path(), None).unwrap());
    install(&programs, first.path(), &old).unwrap();
    assert_eq!(programs.lacks(&old), [].into());
    let inodes = || ["kube-apiserver", "containerd"].map(|name| fs::metadata(programs.bin().join(name)).unwrap().ino());
    let before = inodes();

    publish_part(second.path(), ReleasePart::Kubernetes, "1.37.0");
    let new = read(second.path(), Some(&old)).unwrap();
    fs::write(second.path().join("kubelet"), "damaged").unwrap();
    let refused = install(&programs, second.path(), &new);
    assert!(
        matches!(refused, Err(ProgramFolderError::WrongChecksum { .. })),
        "{refused:?}"
    );
    assert_eq!((inodes(), programs.installed()), (before, Some(old)));

    publish_part(second.path(), ReleasePart::Kubernetes, "1.37.0");
    install(&programs, second.path(), &new).unwrap();
    assert!(inodes()[0] != before[0] && inodes()[1] == before[1]);
    fs::remove_file(programs.cni().join("ptp")).unwrap();
    assert_eq!(programs.lacks(&new), [ReleasePart::CniPlugins].into());
}
