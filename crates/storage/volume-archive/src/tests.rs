//! Round trips, GNU tar as the other end, and bad archives.

use std::fs::{self, File};
use std::io::{self, Read as _, Write};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FileType, Mode, XattrFlags};
use tar::{EntryType, Header};
use tempfile::TempDir;

use crate::pack::pack;
use crate::*;

const GIB: u64 = 1 << 30;

fn folder(top: &TempDir, name: &str) -> PathBuf {
    let path = top.path().join(name);
    fs::create_dir(&path).unwrap();
    path
}

fn run(folder: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(folder).output();
    let output = output.unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{script}: {errors}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Makes the folder `source` with every kind of file and attribute.
fn sample(top: &TempDir) -> PathBuf {
    let root = folder(top, "source");
    let long = root.join("a".repeat(200)).join("b".repeat(120));
    fs::create_dir_all(&long).unwrap();
    fs::write(long.join("new\nline"), "text").unwrap();
    fs::write(root.join("empty"), "").unwrap();
    let bytes: Vec<u8> = (0..700_001_u32).map(|number| (number % 251) as u8).collect();
    fs::write(root.join("data"), bytes).unwrap();
    fs::hard_link(root.join("data"), long.join("again")).unwrap();
    symlink("/etc/hostname", root.join("absolute")).unwrap();
    symlink("../".repeat(60), root.join("up")).unwrap();
    rustix::fs::mknodat(rustix::fs::CWD, root.join("fifo"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    let sparse = File::create(long.join("sparse")).unwrap();
    for number in 1..40 {
        sparse.write_all_at(b"island", number * (GIB / 4) + 7).unwrap();
    }
    sparse.set_len(11 * GIB).unwrap();
    File::create(root.join("hole")).unwrap().set_len(GIB).unwrap();
    if rustix::process::geteuid().is_root() {
        lchown(root.join("data"), Some(3_000_000), Some(70)).unwrap();
        lchown(root.join("up"), Some(5), Some(6)).unwrap();
        lchown(&root, Some(999), Some(998)).unwrap();
        rustix::fs::lsetxattr(root.join("up"), "trusted.link", b"own", XattrFlags::empty()).ok();
    }
    for (path, mode) in [(root.join("data"), 0o6750), (long, 0o2770), (root.clone(), 0o710)] {
        rustix::fs::setxattr(&path, "user.a=b%3D", b"\0two\nlines", XattrFlags::empty()).ok();
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }
    run(&root, "touch -d @-1.25 empty; touch -h -d @1000000000.123456789 up .");
    root
}

/// Describes the files without the code under test. `time` is a directive of `find`.
fn listing(root: &Path, time: &str) -> String {
    let script =
        format!("find . -printf '%p %y %m %U:%G %n {time} %l\\n' -type f -printf '%p %s\\n' | sort; cksum data");
    run(root, &script)
}

fn digest(root: &Path) -> String {
    pack(root, FileChanges::Refused, &mut io::sink()).unwrap().digest
}

fn sent(root: &Path) -> Vec<u8> {
    let mut stream = Vec::new();
    send(root, FileChanges::Refused, &mut stream).unwrap();
    stream
}

fn exported(root: &Path) -> Vec<u8> {
    let mut archive = Vec::new();
    FrameReader::new(&mut &sent(root)[..])
        .read_to_end(&mut archive)
        .unwrap();
    archive
}

fn is_small(root: &Path) -> bool {
    run(root, "du -sm . | cut -f1").trim().parse::<u32>().unwrap() < 100
}

fn has_gnu_tar() -> bool {
    let version = Command::new("tar").arg("--version").output();
    version.is_ok_and(|output| output.stdout.starts_with(b"tar (GNU tar)"))
}

#[test]
fn a_copy_has_the_owners_modes_times_links_holes_and_attributes_of_the_original() {
    let top = TempDir::new().unwrap();
    let (source, copy) = (sample(&top), folder(&top, "copy"));
    let summary = receive(&copy, &mut &sent(&source)[..]).unwrap();
    assert_eq!((summary.files, summary.left_out), (11, 0));
    assert_eq!(listing(&copy, "%T@"), listing(&source, "%T@"));
    assert!(is_small(&copy));
    let attribute = |root: &Path| {
        let mut value = [0; 16];
        rustix::fs::getxattr(root.join("data"), "user.a=b%3D", &mut value[..]).map(|length| value[..length].to_vec())
    };
    assert_eq!(attribute(&copy), attribute(&source));
}

#[test]
fn gnu_tar_reads_an_export() {
    if !has_gnu_tar() {
        return;
    }
    let top = TempDir::new().unwrap();
    let (source, copy) = (sample(&top), folder(&top, "copy"));
    fs::write(top.path().join("export.tar"), exported(&source)).unwrap();
    run(&copy, "tar --xattrs --xattrs-include='*' -xpf ../export.tar");
    assert_eq!(listing(&copy, "%T@"), listing(&source, "%T@"));
    assert_eq!(digest(&copy), digest(&source));
    assert!(is_small(&copy));
}

#[test]
fn an_import_reads_the_formats_of_gnu_tar() {
    if !has_gnu_tar() {
        return;
    }
    let top = TempDir::new().unwrap();
    let source = sample(&top);
    for (number, flags) in [
        "--xattrs --acls --sparse-version=1.0",
        "--xattrs --sparse-version=0.1 --gzip",
        "--xattrs --sparse-version=0.0 --label=name",
        "--format=gnu --label=name",
        "--format=oldgnu",
    ]
    .into_iter()
    .enumerate()
    {
        run(&source, &format!("tar --sparse {flags} -cf ../archive ."));
        let copy = folder(&top, &number.to_string());
        import(&copy, &mut File::open(top.path().join("archive")).unwrap()).expect(flags);
        assert_eq!(listing(&copy, "%Ts"), listing(&source, "%Ts"), "{flags}");
        assert!(!flags.contains("xattrs") || digest(&copy) == digest(&source), "{flags}");
        assert!(is_small(&copy), "{flags}");
    }
}

#[test]
fn the_digest_notices_every_difference_but_the_place_of_holes() {
    let top = TempDir::new().unwrap();
    let digest_after = |number: usize, change: &str| {
        let root = folder(&top, &number.to_string());
        let files = "printf x > a; truncate -s 1M a; printf y >> a; ln a b; ln -s a c";
        run(&root, &format!("{files}; {change}; touch -h -d @5 . *"));
        digest(&root)
    };
    let original = digest_after(0, "true");
    assert_eq!(
        digest_after(1, "cp --sparse=never a d; rm a b; mv d a; ln a b"),
        original
    );
    let moved_page = "printf x > a; truncate -s 8K a; printf y >> a; truncate -s 1048577 a";
    let changes = [
        "chmod +x a",
        "rm b; cp a b",
        "mv b d",
        "ln -sf b c",
        "printf '\\0' >> a",
        moved_page,
    ];
    for (number, change) in changes.into_iter().enumerate() {
        assert_ne!(digest_after(number + 2, change), original, "{change}");
    }
}

/// A path, a type and a link's target.
type CraftedEntry<'a> = (&'a str, EntryType, &'a str);

fn crafted(entries: &[CraftedEntry<'_>]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (path, kind, target) in entries {
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_link_name_literal(target).unwrap();
        header.set_entry_type(*kind);
        header.set_size(0);
        header.set_mode(0o777);
        header.set_uid(rustix::process::geteuid().as_raw().into());
        header.set_gid(rustix::process::getegid().as_raw().into());
        header.set_cksum();
        builder.append(&header, io::empty()).unwrap();
    }
    builder.into_inner().unwrap()
}

#[test]
fn an_archive_changes_nothing_outside_the_volume() {
    use EntryType::{Char, Directory, Link, Regular, Symlink};
    let top = TempDir::new().unwrap();
    let outside = folder(&top, "outside");
    fs::write(outside.join("data"), "kept").unwrap();
    let (before, absolute) = (listing(&outside, "%T@"), format!("{}/data", outside.display()));
    let (link, through) = (("l", Symlink, "../outside"), "leads through a symbolic link");
    let cases: [(&[CraftedEntry<'_>], &str); 9] = [
        (&[("../outside/data", Regular, "")], "leads outside"),
        (&[(&absolute, Regular, "")], "leads outside"),
        (&[link, ("l/data", Regular, "")], through),
        (&[link, ("l", Directory, "")], through),
        (&[link, ("h", Link, "l/data")], through),
        (&[("h", Link, "../outside/data")], "a file outside"),
        (&[("h", Link, &absolute)], "a file outside"),
        (
            &[("l", Symlink, &absolute), ("h", Link, "l"), ("l", Regular, "")],
            "3 files, 0 left out",
        ),
        (&[("null", Char, "")], "0 files, 1 left out"),
    ];
    for (number, (entries, expected)) in cases.into_iter().enumerate() {
        let root = folder(&top, &number.to_string());
        let outcome = match import(&root, &mut &crafted(entries)[..]) {
            Ok(summary) => format!("{} files, {} left out", summary.files, summary.left_out),
            Err(error) => error.to_string(),
        };
        assert!(outcome.contains(expected), "{entries:?}: {outcome}");
        assert!(!root.join("null").exists());
        assert_eq!(listing(&outside, "%T@"), before, "{entries:?}");
    }
}

#[test]
fn a_truncated_or_damaged_stream_is_an_error() {
    let top = TempDir::new().unwrap();
    let source = folder(&top, "source");
    fs::write(source.join("a"), "content").unwrap();
    let (archive, mut stream) = (exported(&source), sent(&source));
    let fresh = || TempDir::new_in(&top).unwrap();
    for length in (0..archive.len()).step_by(256) {
        let error = import(fresh().path(), &mut &archive[..length]).unwrap_err();
        assert!(matches!(error, ArchiveError::Truncated), "{length}: {error}");
    }
    for length in [0, 3, 600, archive.len() + 5, stream.len() - 1] {
        assert!(receive(fresh().path(), &mut &stream[..length]).is_err(), "{length}");
    }
    let at = stream.windows(7).position(|bytes| bytes == b"content").unwrap();
    stream[at] ^= 1;
    assert!(matches!(
        receive(fresh().path(), &mut &stream[..]),
        Err(ArchiveError::Differs)
    ));
    for (bytes, expected) in [
        (vec![b'x'; 2048], "wrong checksum"),
        (archive.repeat(2), "data behind its end"),
        (b"\x28\xb5\x2f\xfd".to_vec(), "zstd -d"),
    ] {
        let error = import(fresh().path(), &mut &bytes[..]).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn endless_zeros_are_no_archive() {
    let error = import(TempDir::new().unwrap().path(), &mut io::repeat(0)).unwrap_err();
    assert!(error.to_string().ends_with("of zeros behind its end"), "{error}");
}

/// Runs a script in a folder when the archive's data begins.
struct Meddler<'a>(Option<(&'a Path, &'a str)>, Vec<u8>);

impl Write for Meddler<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some((root, script)) = self.0.take_if(|_| bytes.len() >= 512) {
            run(root, script);
        }
        self.1.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_file_that_shrinks_or_vanishes_is_an_error_unless_changes_are_allowed() {
    for changes in [FileChanges::Refused, FileChanges::Allowed] {
        let top = TempDir::new().unwrap();
        let (source, copy) = (folder(&top, "source"), folder(&top, "copy"));
        for name in ["a", "b"] {
            fs::write(source.join(name), vec![1; 1 << 20]).unwrap();
        }
        let mut output = Meddler(Some((source.as_path(), "truncate -s 5 *; rm *")), Vec::new());
        send(&source, changes, &mut output).unwrap();
        let mut stream = &output.1[..];
        let mut frames = FrameReader::new(&mut stream);
        match (changes, import(&copy, &mut frames)) {
            (FileChanges::Refused, Err(ArchiveError::Sender(failure))) => assert!(failure.is_change),
            (FileChanges::Allowed, Ok(summary)) => {
                assert_eq!((summary.files, frames.finish().unwrap().changed), (1, 3))
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_change_of_a_file_that_is_not_being_read_is_an_error_and_leaves_the_archive_without_its_end() {
    let top = TempDir::new().unwrap();
    let source = folder(&top, "source");
    fs::write(source.join("large"), vec![1; 1 << 20]).unwrap();
    run(&source, "mkdir below; echo old > below/small");
    for script in ["echo new > below/small", "touch below/more"] {
        let mut output = Meddler(Some((source.as_path(), script)), Vec::new());
        send(&source, FileChanges::Refused, &mut output).unwrap();
        let (mut stream, mut archive) = (&output.1[..], Vec::new());
        let error = FrameReader::new(&mut stream).read_to_end(&mut archive).unwrap_err();
        assert!(error.downcast::<ArchiveFailure>().unwrap().is_change, "{script}");
        let imported = import(TempDir::new_in(&top).unwrap().path(), &mut &archive[..]);
        assert!(matches!(imported, Err(ArchiveError::Truncated)), "{script}");
    }
}

#[test]
fn a_socket_is_left_out_and_reading_keeps_the_time_of_access() {
    let top = TempDir::new().unwrap();
    let source = folder(&top, "source");
    let _socket = std::os::unix::net::UnixListener::bind(source.join("socket")).unwrap();
    run(&source, "echo text > a; touch -a -d @7 a");
    let copy = folder(&top, "copy");
    let summary = receive(&copy, &mut &sent(&source)[..]).unwrap();
    assert_eq!((summary.files, summary.left_out), (1, 1));
    assert_eq!(
        [&source, &copy].map(|root| root.join("a").metadata().unwrap().atime()),
        [7, 7]
    );
}
