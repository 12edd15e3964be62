//! A relative folder of a Compose file on its way into a volume, and the list that a deploy leaves there.
//!
//! The list is in the volume, so that it arrives with the files in one import, and follows them through moves and restores. A
//! container that forges it can only lose its own files. A service may serve the list with its folder, so it holds no name, and no
//! digest that can be checked without the name.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, OsStr};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, Stat, Uid};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::entry::{ArchiveEntry, BLOCK_BYTES, CHUNK_BYTES, DEPTH_MAX, EntryKind, FileAttributes, times_of};
use crate::error::{ArchiveError, failed, shown};
use crate::pack::{FileChanges, pack};
use crate::transfer::{receive, send};
use crate::writer::TarWriter;

/// The name of the [`DeployList`], in the root of a volume.
pub const DEPLOY_LIST_FILE: &str = ".revoada-files";

const FOLDER: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC);
/// The length of the zeros that end an archive.
const END_BYTES: usize = 2 * BLOCK_BYTES;
/// The hexadecimal digits that stand for one name in a [`listed_key`].
const KEY_DIGITS: usize = 16;

/// The files that deploys have put into a volume. The other fields share the object of the digests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployList {
    /// The [`listed_digest`] of each file of a job, by its [`listed_key`].
    #[serde(flatten)]
    pub written: BTreeMap<String, String>,
    /// The keys of those that were there before a job had them.
    #[serde(rename = "/found", default, skip_serializing_if = "BTreeSet::is_empty")]
    pub found: BTreeSet<String>,
    /// The folder that an import has filled the volume from.
    #[serde(rename = "/sent", default, skip_serializing_if = "Option::is_none")]
    pub sent: Option<FolderIdentity>,
    /// The container's user who has got the files.
    #[serde(rename = "/user", default, skip_serializing_if = "Option::is_none")]
    pub user: Option<u32>,
    /// The time of the newest version of a job that has written files. An older one writes none.
    #[serde(rename = "/submitted", default, skip_serializing_if = "Option::is_none")]
    pub submit_ns: Option<u64>,
}

impl DeployList {
    /// Lists files, which are given as paths with their [`file_digest`].
    pub fn add(&mut self, files: impl IntoIterator<Item = (String, String)>) {
        for (path, digest) in files {
            self.written.insert(listed_key(&path), listed_digest(&path, &digest));
        }
    }

    /// Converts the entries of 0.8.0, whose keys are paths. Returns true if there were any.
    pub fn hide_names(&mut self) -> bool {
        let named: Vec<_> = self.written.extract_if(.., |key, _| !key.starts_with('/')).collect();
        let had_names = !named.is_empty();
        self.add(named);
        had_names
    }
}

/// The regular files and symbolic links below a folder, without the [`DeployList`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FolderIdentity {
    /// Their number.
    pub files: u64,
    /// A digest of their paths, sizes and times, which a copy keeps.
    pub stamp: String,
    /// A digest of their paths and contents, which a new checkout keeps too; empty if they were not read.
    pub digest: String,
}

/// The result of a look at a folder.
#[derive(Debug, Clone, Default)]
pub struct FolderSurvey {
    /// Its files.
    pub identity: FolderIdentity,
    /// Their size.
    pub bytes: u64,
    /// Number of the folders below it.
    pub folders: u64,
    /// The newest time of modification below it, in seconds since 1970.
    pub modified_s: i64,
    /// A link to a file or a folder outside, if the contents were read. A link that leads nowhere may work in a container.
    pub outward_link: Option<String>,
}

/// A name below the root of a walk.
struct FoundName<'a> {
    folder: BorrowedFd<'a>,
    name: &'a CStr,
    path: &'a [u8],
    stat: Stat,
}

/// Returns false to end the walk.
type Visitor<'a> = &'a mut dyn FnMut(&FoundName<'_>) -> Result<bool, ArchiveError>;

/// Visits everything below a folder but the list, without following links. Returns false if the visitor has ended that.
fn walk(folder: OwnedFd, path: &[u8], depth: usize, visit: Visitor<'_>) -> Result<bool, ArchiveError> {
    let unreadable = failed::<Errno>("list", path);
    if depth >= DEPTH_MAX {
        let reason = io::Error::other(format!("it is below {DEPTH_MAX} folders"));
        return Err(failed("list", path)(reason));
    }
    let mut names = fs::Dir::new(folder).map_err(&unreadable)?;
    while let Some(child) = names.read() {
        let (child, folder) = (child.map_err(&unreadable)?, names.fd().map_err(&unreadable)?);
        let name = child.file_name();
        let separator: &[u8] = if path.is_empty() { b"" } else { b"/" };
        let below = [path, separator, name.to_bytes()].concat();
        if name == c"." || name == c".." || below == DEPLOY_LIST_FILE.as_bytes() {
            continue;
        }
        let stat = match fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => stat,
            Err(Errno::NOENT) => continue,
            Err(error) => return Err(failed("read", &below)(error)),
        };
        let found = FoundName {
            folder,
            name,
            path: &below,
            stat,
        };
        if !visit(&found)? {
            return Ok(false);
        }
        if FileType::from_raw_mode(stat.st_mode).is_dir() {
            let inner = fs::openat(folder, name, FOLDER | OFlags::NOFOLLOW, Mode::empty());
            if !walk(inner.map_err(failed("list", &below))?, &below, depth + 1, visit)? {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

fn open_root(root: &Path) -> Result<OwnedFd, ArchiveError> {
    fs::open(root, FOLDER, Mode::empty()).map_err(failed("open", b""))
}

/// Returns one term of a sum, which does not depend on the order of names.
fn term(path: &[u8], facts: &[u8]) -> u128 {
    let mut bytes = [0; 16];
    let mut hasher = blake3::Hasher::new();
    hasher.update(path).update(&[0]).update(facts);
    hasher.finalize_xof().fill(&mut bytes);
    u128::from_le_bytes(bytes)
}

/// Returns the target of a link, or the digest of a regular file.
fn content_of(found: &FoundName<'_>) -> io::Result<Vec<u8>> {
    if FileType::from_raw_mode(found.stat.st_mode).is_symlink() {
        return Ok(fs::readlinkat(found.folder, found.name, Vec::new())?.into_bytes());
    }
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = File::from(fs::openat(found.folder, found.name, flags, Mode::empty())?);
    let size = found.stat.st_size.cast_unsigned();
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(io::Read::take(file, size))?;
    Ok(hasher.finalize().as_bytes().to_vec())
}

fn leads_out(root: &Path, link: &[u8]) -> bool {
    let target = root.join(OsStr::from_bytes(link)).canonicalize();
    let is_outside = |target: &Path| root.canonicalize().is_ok_and(|root| !target.starts_with(root));
    target.is_ok_and(|target| (target.is_file() || target.is_dir()) && is_outside(&target))
}

fn survey(root: &Path, files_max: u64, has_read: Option<&dyn Fn(u64)>) -> Result<FolderSurvey, ArchiveError> {
    let (mut result, mut stamp, mut digest) = (FolderSurvey::default(), 0_u128, 0_u128);
    walk(open_root(root)?, b"", 0, &mut |found| {
        let (stat, kind) = (&found.stat, FileType::from_raw_mode(found.stat.st_mode));
        result.modified_s = result.modified_s.max(times_of(stat).last_modification.tv_sec);
        result.folders += u64::from(kind.is_dir());
        if !kind.is_file() && !kind.is_symlink() {
            return Ok(true);
        }
        result.identity.files += 1;
        result.bytes += stat.st_size.cast_unsigned();
        let facts = format!("{} {} {}", stat.st_size, stat.st_mtime, stat.st_mtime_nsec);
        stamp = stamp.wrapping_add(term(found.path, facts.as_bytes()));
        if let Some(has_read) = has_read {
            let content = content_of(found).map_err(failed("read", found.path))?;
            digest = digest.wrapping_add(term(found.path, &content));
            if kind.is_symlink() && result.outward_link.is_none() && leads_out(root, found.path) {
                result.outward_link = Some(shown(found.path));
            }
            has_read(stat.st_size.cast_unsigned());
        }
        Ok(result.identity.files <= files_max)
    })?;
    result.identity.stamp = format!("{stamp:032x}");
    if has_read.is_some() {
        result.identity.digest = format!("{digest:032x}");
    }
    Ok(result)
}

/// Looks at a folder without reading its files. It stops as soon as it has found more than `files_max`.
///
/// # Errors
/// A folder cannot be listed.
pub fn stamp_folder(root: &Path, files_max: u64) -> Result<FolderSurvey, ArchiveError> {
    survey(root, files_max, None)
}

/// Reads all files of a folder, and calls `has_read` with the size of each.
///
/// # Errors
/// A file or a folder cannot be read.
pub fn read_folder(root: &Path, has_read: &dyn Fn(u64)) -> Result<FolderSurvey, ArchiveError> {
    survey(root, u64::MAX, Some(has_read))
}

/// Passes an archive on without its end, so that more entries can follow, and a failure leaves it incomplete.
struct WithoutEnd<'a> {
    output: &'a mut dyn Write,
    held: Vec<u8>,
}

impl Write for WithoutEnd<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.held.extend_from_slice(bytes);
        let ready = self.held.len().saturating_sub(END_BYTES);
        self.output.write_all(&self.held[..ready])?;
        self.held.drain(..ready);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// Adds a file of root, with the times of another one.
fn add_file(archive: &mut TarWriter<'_>, name: &str, content: &[u8], mode: u32, like: &Stat) -> io::Result<()> {
    let size = content.len() as u64;
    archive.begin(&ArchiveEntry {
        path: name.as_bytes().to_vec(),
        kind: EntryKind::File {
            size,
            extents: std::iter::once(0..size).collect(),
        },
        attributes: FileAttributes {
            mode,
            uid: 0,
            gid: 0,
            times: times_of(like),
            extended: BTreeMap::new(),
        },
    })?;
    archive.write(content)
}

fn finish(mut archive: TarWriter<'_>, list: &DeployList, like: &Stat) -> io::Result<()> {
    add_file(&mut archive, DEPLOY_LIST_FILE, &serde_json::to_vec(list)?, 0o644, like)?;
    archive.finish()
}

/// Writes the tar archive of a folder that [`read_folder`] has identified, with a list that says so.
///
/// # Errors
/// [`ArchiveError::Changed`] if the folder has changed since. After any error the archive lacks its end, so no import takes it.
pub fn write_folder_archive(
    root: &Path,
    identity: &FolderIdentity,
    output: &mut dyn Write,
) -> Result<(), ArchiveError> {
    let mut output = BufWriter::with_capacity(CHUNK_BYTES, output);
    let mut open_ended = WithoutEnd {
        output: &mut output,
        held: Vec::new(),
    };
    pack(root, FileChanges::Refused, &mut open_ended)?;
    if stamp_folder(root, identity.files)?.identity.stamp != identity.stamp {
        return Err(ArchiveError::Changed(shown(b"")));
    }
    let list = DeployList {
        sent: Some(identity.clone()),
        ..DeployList::default()
    };
    let stat = fs::stat(root).map_err(failed("open", b""))?;
    finish(TarWriter::new(&mut output), &list, &stat).map_err(ArchiveError::Stream)?;
    output.flush().map_err(ArchiveError::Stream)
}

/// Writes a tar archive that has one small file as `name`, as if a version of a job with this time had written it.
///
/// # Errors
/// The file cannot be read, or the archive cannot be written.
pub fn write_file_archive(file: &Path, name: &str, submit_ns: u64, output: &mut dyn Write) -> Result<(), ArchiveError> {
    let path = file.as_os_str().as_bytes();
    let stat = fs::stat(file).map_err(failed("read", path))?;
    let content = std::fs::read(file).map_err(failed("read", path))?;
    let mut list = DeployList {
        submit_ns: Some(submit_ns),
        ..DeployList::default()
    };
    list.add([(name.to_owned(), file_digest(&content))]);
    let mut archive = TarWriter::new(output);
    add_file(&mut archive, name, &content, stat.st_mode & 0o777, &stat).map_err(ArchiveError::Stream)?;
    finish(archive, &list, &stat).map_err(ArchiveError::Stream)
}

/// Returns the digest of the content of a file.
pub fn file_digest(content: &[u8]) -> String {
    blake3::hash(content).to_hex().to_string()
}

/// Returns the key of a path in a [`DeployList`]: for each of its names, a slash and a digest of the path up to there. So the key
/// of a folder begins those of its files.
pub fn listed_key(path: &str) -> String {
    let (mut key, mut hasher) = (String::new(), blake3::Hasher::new());
    for name in Path::new(path) {
        hasher.update(b"/").update(name.as_bytes());
        key.push('/');
        key.push_str(&hasher.finalize().to_hex()[..KEY_DIGITS]);
    }
    key
}

/// Binds a [`file_digest`] to the path of its file, as a [`DeployList`] has it.
pub fn listed_digest(path: &str, digest: &str) -> String {
    format!("{:032x}", term(path.as_bytes(), digest.as_bytes()))
}

/// Gives a user those folders, and those files of the list, that belong to the owner of the root. The root comes last, so the
/// next call completes one that was interrupted.
///
/// # Errors
/// A folder cannot be listed, or an owner cannot be changed.
pub fn give_deployed_files(root: &Path, list: &DeployList, user: u32) -> Result<(), ArchiveError> {
    let (opened, user) = (open_root(root)?, Some(Uid::from_raw(user)));
    let owner = fs::fstat(&opened).map_err(failed("open", b""))?.st_uid;
    walk(open_root(root)?, b"", 0, &mut |found| {
        let is_listed = list.sent.is_some()
            || list
                .written
                .contains_key(&listed_key(&String::from_utf8_lossy(found.path)));
        if found.stat.st_uid == owner && (is_listed || FileType::from_raw_mode(found.stat.st_mode).is_dir()) {
            let given = fs::chownat(found.folder, found.name, user, None, AtFlags::SYMLINK_NOFOLLOW);
            given.map_err(failed("set the owner of", found.path))?;
        }
        Ok(true)
    })?;
    fs::fchown(&opened, user, None).map_err(failed("set the owner of", b""))
}

/// Replaces the files of a folder that nobody uses by those of another one, which may change meanwhile.
///
/// # Errors
/// [`ArchiveError`]. The folder may then have a part of the files.
pub fn copy_folder(from: &Path, to: &Path) -> Result<(), ArchiveError> {
    let clear = || -> io::Result<()> {
        for entry in to.read_dir()? {
            let entry = entry?;
            match entry.file_type()?.is_dir() {
                true => std::fs::remove_dir_all(entry.path())?,
                false => std::fs::remove_file(entry.path())?,
            }
        }
        Ok(())
    };
    clear().map_err(failed("empty", b""))?;
    let (mut reader, mut writer) = io::pipe().map_err(ArchiveError::Stream)?;
    std::thread::scope(move |scope| {
        // The receiver reports the sender's failures, and its own end releases the sender.
        scope.spawn(move || drop(send(from, FileChanges::Allowed, &mut writer)));
        let received = receive(to, &mut reader);
        drop(reader);
        received.map(drop)
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;
    use crate::import;

    /// Returns a folder with `data/sub/file` and `outside`.
    fn project() -> tempfile::TempDir {
        let top = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(top.path().join("data/sub")).unwrap();
        std::fs::write(top.path().join("data/sub/file"), "one").unwrap();
        std::fs::write(top.path().join("outside"), "").unwrap();
        top
    }

    #[test]
    fn a_list_of_digests_alone_keeps_its_form() {
        let text = r#"{"a/b":"12"}"#;
        let list: DeployList = serde_json::from_str(text).unwrap();
        assert_eq!(list.written["a/b"], "12");
        assert_eq!(serde_json::to_string(&list).unwrap(), text);
        let whole = DeployList {
            user: Some(7),
            submit_ns: Some(u64::MAX),
            sent: Some(FolderIdentity::default()),
            ..list
        };
        let text = serde_json::to_string(&whole).unwrap();
        assert_eq!(serde_json::from_str::<DeployList>(&text).unwrap(), whole);
    }

    #[test]
    fn a_list_holds_no_name_and_no_digest_of_a_content_alone() {
        let (mut list, digest) = (DeployList::default(), file_digest(b"same"));
        list.add(["uploads/secret", "uploads/other"].map(|path| (path.to_owned(), digest.clone())));
        let text = serde_json::to_string(&list).unwrap();
        for hidden in ["uploads", "secret", "other", &digest[..16]] {
            assert!(!text.contains(hidden), "{text}");
        }
        assert_eq!(list.written.values().collect::<BTreeSet<_>>().len(), 2);
        assert!(!list.hide_names());
    }

    #[test]
    fn an_imported_folder_has_the_identity_that_its_list_names() {
        if !rustix::process::geteuid().is_root() {
            // The list belongs to root.
            return;
        }
        let (top, volume, mut archive) = (project(), tempfile::tempdir().unwrap(), Vec::new());
        let data = top.path().join("data");
        std::fs::set_permissions(data.join("sub/file"), std::fs::Permissions::from_mode(0o640)).unwrap();
        let identity = read_folder(&data, &drop).unwrap().identity;
        write_folder_archive(&data, &identity, &mut archive).unwrap();
        import(volume.path(), &mut archive.as_slice()).unwrap();
        let list = std::fs::read(volume.path().join(DEPLOY_LIST_FILE)).unwrap();
        let list: DeployList = serde_json::from_slice(&list).unwrap();
        assert_eq!(list.sent.as_ref(), Some(&identity));
        assert_eq!(read_folder(volume.path(), &drop).unwrap().identity, identity);

        let file = volume.path().join("sub/file");
        give_deployed_files(volume.path(), &list, 1).unwrap();
        let stat = fs::stat(&file).unwrap();
        assert_eq!((stat.st_uid, stat.st_mode & 0o777), (1, 0o640));
    }

    #[test]
    fn no_import_takes_the_archive_of_a_folder_that_has_changed() {
        let (top, volume, mut archive) = (project(), tempfile::tempdir().unwrap(), Vec::new());
        let data = top.path().join("data");
        let identity = read_folder(&data, &drop).unwrap().identity;
        std::fs::write(data.join("sub/file"), "longer").unwrap();
        let written = write_folder_archive(&data, &identity, &mut archive);
        assert!(matches!(written, Err(ArchiveError::Changed(_))));
        assert!(import(volume.path(), &mut archive.as_slice()).is_err());
    }

    #[test]
    fn a_copy_has_the_same_digest_and_only_a_link_to_something_outside_is_named() {
        let (top, copy) = (project(), tempfile::tempdir().unwrap());
        let data = top.path().join("data");
        symlink("sub/file", data.join("inside")).unwrap();
        symlink("/no/such/socket", data.join("dangling")).unwrap();
        std::fs::write(copy.path().join("former"), "").unwrap();
        copy_folder(&data, copy.path()).unwrap();
        let original = read_folder(&data, &drop).unwrap();
        assert_eq!(read_folder(copy.path(), &drop).unwrap().identity, original.identity);
        assert_eq!(original.outward_link, None);
        symlink("../../outside", data.join("sub/out")).unwrap();
        let outward = read_folder(&data, &drop).unwrap().outward_link;
        assert_eq!(outward.as_deref(), Some("sub/out"));
    }
}
