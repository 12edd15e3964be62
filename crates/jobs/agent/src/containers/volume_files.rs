//! Writes the files of a job into a volume, without destroying what its users have written.
//!
//! A list in the volume has the digest of each file that a job has written. A file is replaced only while it has that digest.
//! The list is in the volume so that it moves with it; a container that forges it can only lose its own files. Containers
//! may change the volume at any moment, so each step opens one name and follows no link. Everything here blocks.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use parking_lot::Mutex;
use rustix::fs::{self, AtFlags, Gid, Mode, Stat, Uid};
use rustix::io::Errno;

use super::options::ContainerOptions;
use crate::confined::ConfinedFolder;

/// The list of written files, in the root of the volume.
const LIST_FILE: &str = ".revoada-files";
/// The name of a file until it is complete.
const PARTIAL_FILE: &str = ".revoada-partial";
/// The most bytes that are read of a file in a volume. No job is that large.
const READ_BYTES_MAX: u64 = 2 << 20;
/// The mode of new folders: the users of the containers are unknown, and may differ.
const FOLDER_MODE: Mode = Mode::from_raw_mode(0o777);

/// Tasks that share a volume start at the same time. A lock on the volume itself could be held by a container.
static FILLING: Mutex<()> = Mutex::new(());

/// A file or an empty folder of a job.
#[derive(Debug, Clone, PartialEq)]
struct JobFile {
    /// Relative to the root of the volume.
    path: PathBuf,
    /// None for a folder.
    content: Option<Vec<u8>>,
    mode: u32,
}

/// The options `subpath` and `files` of a mounted volume.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct VolumeContent {
    /// The folder that is mounted; empty for the whole volume.
    pub subpath: PathBuf,
    files: Vec<JobFile>,
}

impl VolumeContent {
    /// Reads `volume_options`. Like all readers of options, it describes a wrong one in a sentence.
    pub fn parse(options: ContainerOptions<'_>) -> Result<Self, String> {
        let beneath = |path: Option<String>| {
            let path = PathBuf::from(path.unwrap_or_default());
            if !path.components().all(|part| matches!(part, Component::Normal(_))) {
                return Err(format!(
                    "the path {path:?} must be relative to its volume, without . and .."
                ));
            }
            Ok(path)
        };
        let subpath = beneath(options.text("subpath")?)?;
        let mut files = Vec::new();
        for file in options.blocks("files")? {
            let path = beneath(Some(file.text("path")?.ok_or("each of a volume's files needs a path")?))?;
            let content = BASE64.decode(file.text("base64")?.unwrap_or_default());
            let content = content.map_err(|_| format!("the content of {path:?} is not in base64"))?;
            files.push(JobFile {
                path: subpath.join(path).components().collect(),
                content: (!file.flag("folder")?).then_some(content),
                mode: file.number("mode")?.map_or(0o644, |mode| (mode & 0o777) as u32),
            });
        }
        Ok(Self { subpath, files })
    }

    /// Returns true if the engine can mount the volume without any help.
    pub fn is_empty(&self) -> bool {
        self.files.is_empty() && !self.has_subpath()
    }

    pub fn has_subpath(&self) -> bool {
        !self.subpath.as_os_str().is_empty()
    }

    /// Creates the mounted folder in the volume at `root`, and writes the files.
    pub fn fill(&self, root: &Path) -> io::Result<FilledVolume> {
        let _alone = FILLING.lock();
        let volume = ConfinedFolder::open(root)?;
        if std::fs::read_dir(root)?.next().is_none() {
            // The engine gives only an empty volume to the container's user.
            fs::chmod(root, FOLDER_MODE)?;
        }
        let mounted = open_folder(&volume, &self.subpath, true)?;
        let listed = read(&volume, LIST_FILE.as_ref()).ok();
        let before: WrittenFiles = listed
            .and_then(|list| serde_json::from_slice(&list).ok())
            .unwrap_or_default();
        let (mut written, mut kept) = (before.clone(), Vec::<PathBuf>::new());
        for file in self.files.iter().filter(|file| file.path != Path::new(LIST_FILE)) {
            // The journal of another copy of a database would corrupt the one that is kept.
            if kept.iter().any(|other| is_journal_of(&file.path, other)) {
                kept.push(file.path.clone());
                continue;
            }
            match file.write(&volume, &mut written) {
                Ok(true) => {}
                Err(error) if !is_in_the_way(&error) => return Err(error),
                Ok(false) | Err(_) => kept.push(file.path.clone()),
            }
        }
        if written != before {
            let list = serde_json::to_vec(&written)?;
            let owner = fs::fstat(volume.descriptor())?;
            put(&volume, LIST_FILE.as_ref(), &list, 0o644, &owner, true)?;
        }
        Ok(FilledVolume { mounted, kept })
    }
}

/// The result of [`VolumeContent::fill`].
pub(super) struct FilledVolume {
    /// The folder at the subpath.
    pub mounted: ConfinedFolder,
    /// The job's files in whose place the volume has something else, or which were deleted there.
    pub kept: Vec<PathBuf>,
}

/// The digests of files, by their paths in the volume.
type WrittenFiles = BTreeMap<PathBuf, String>;

fn digest(content: &[u8]) -> String {
    blake3::hash(content).to_hex().to_string()
}

impl JobFile {
    /// Returns false if the volume keeps another content.
    fn write(&self, volume: &ConfinedFolder, written: &mut WrittenFiles) -> io::Result<bool> {
        let (Some(content), Some(parent), Some(name)) = (&self.content, self.path.parent(), self.path.file_name())
        else {
            return open_folder(volume, &self.path, true).map(|_| true);
        };
        let (last, wanted) = (written.get(&self.path), digest(content));
        let folder = open_folder(volume, parent, last.is_none())?;
        let mode = self.mode;
        match read(&folder, name).map(|found| digest(&found)) {
            // A database with a journal has changed, even if its own file has not.
            Ok(found) if found != wanted && has_journal(&folder, name) => return Ok(false),
            Ok(found) if found == wanted || Some(&found) == last => {
                let old = folder.place(name.as_ref())?.stat()?;
                let keeps_mode = old.st_mode & 0o100 == mode & 0o100;
                if found != wanted || (!keeps_mode && last.is_some()) {
                    put(
                        &folder,
                        name,
                        content,
                        if keeps_mode { old.st_mode & 0o777 } else { mode },
                        &old,
                        true,
                    )?;
                }
            }
            Ok(_) => return Ok(false),
            Err(error) if error.kind() == io::ErrorKind::NotFound && last.is_none() => {
                put(&folder, name, content, mode, &fs::fstat(folder.descriptor())?, false)?;
            }
            Err(error) => return Err(error),
        }
        written.insert(self.path.clone(), wanted);
        Ok(true)
    }
}

/// Returns true for the files that SQLite keeps beside a database. A job lists them after it.
fn is_journal_of(path: &Path, database: &Path) -> bool {
    let suffix = path
        .as_os_str()
        .as_bytes()
        .strip_prefix(database.as_os_str().as_bytes());
    matches!(suffix, Some(b"-journal" | b"-shm" | b"-wal"))
}

/// Returns true if SQLite keeps changes of this file beside it.
fn has_journal(folder: &ConfinedFolder, database: &OsStr) -> bool {
    ["-journal", "-wal"].into_iter().any(|suffix| {
        let mut journal = database.to_owned();
        journal.push(suffix);
        fs::statat(folder.descriptor(), &journal, AtFlags::SYMLINK_NOFOLLOW).is_ok()
    })
}

/// Returns true for the errors that a container causes by what it has done to a path, as opposed to those of the disk.
fn is_in_the_way(error: &io::Error) -> bool {
    use io::ErrorKind::{AlreadyExists, InvalidInput, IsADirectory, NotADirectory, NotFound, PermissionDenied};
    matches!(
        error.kind(),
        AlreadyExists | InvalidInput | IsADirectory | NotADirectory | NotFound | PermissionDenied
    ) || Errno::from_io_error(error) == Some(Errno::LOOP)
}

fn open_folder(volume: &ConfinedFolder, path: &Path, creates: bool) -> io::Result<ConfinedFolder> {
    let mut folder = volume.enter(".".as_ref())?;
    for name in path {
        let is_new = creates
            && match fs::mkdirat(folder.descriptor(), name, Mode::RWXU) {
                Ok(()) => true,
                Err(Errno::EXIST) => false,
                Err(error) => return Err(error.into()),
            };
        let inner = folder.enter(name)?;
        if is_new {
            give(inner.descriptor(), &fs::fstat(folder.descriptor())?);
            fs::fchmod(inner.descriptor(), FOLDER_MODE)?;
            fs::fsync(folder.descriptor())?;
        }
        folder = inner;
    }
    Ok(folder)
}

fn read(folder: &ConfinedFolder, name: &OsStr) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    folder
        .place(name.as_ref())?
        .read()?
        .take(READ_BYTES_MAX)
        .read_to_end(&mut content)?;
    Ok(content)
}

/// Gives a new file the owner of another one. A node without root cannot, and keeps it.
fn give(file: impl std::os::fd::AsFd, like: &Stat) {
    let _ = fs::fchown(file, Some(Uid::from_raw(like.st_uid)), Some(Gid::from_raw(like.st_gid)));
}

/// Writes a file durably and at once. Unless it `replaces`, it fails if something has taken the name meanwhile.
fn put(
    folder: &ConfinedFolder,
    name: &OsStr,
    content: &[u8],
    mode: u32,
    owner: &Stat,
    replaces: bool,
) -> io::Result<()> {
    let (partial, inside) = (folder.place(PARTIAL_FILE.as_ref())?, folder.descriptor());
    let write = || -> io::Result<()> {
        let mut file = partial.create()?;
        file.write_all(content)?;
        give(&file, owner);
        fs::fchmod(&file, Mode::from_raw_mode(mode))?;
        file.sync_all()?;
        if replaces {
            Ok(fs::renameat(inside, PARTIAL_FILE, inside, name)?)
        } else {
            Ok(fs::linkat(inside, PARTIAL_FILE, inside, name, AtFlags::empty())?)
        }
    };
    write().and(partial.remove())?;
    Ok(fs::fsync(inside)?)
}

#[cfg(test)]
mod tests {
    use std::fs::{create_dir, read_to_string, remove_file, write};
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use serde_json::{Value, json};

    use super::*;

    fn content(subpath: &str, files: &[(&str, &str)]) -> Result<VolumeContent, String> {
        let file = |(path, text): &(&str, &str)| json!({"path": path, "base64": BASE64.encode(text)});
        let options = json!({"subpath": subpath, "files": files.iter().map(file).collect::<Value>()});
        VolumeContent::parse(ContainerOptions(options.as_object().unwrap()))
    }

    fn fill(root: &Path, subpath: &str, files: &[(&str, &str)]) -> Vec<String> {
        let kept = content(subpath, files).unwrap().fill(root).unwrap().kept;
        kept.iter().map(|path| path.display().to_string()).collect()
    }

    #[test]
    fn only_files_that_a_job_wrote_and_nobody_changed_are_replaced() {
        let volume = tempfile::tempdir().unwrap();
        let (root, at) = (volume.path(), |path: &str| volume.path().join("in").join(path));
        let first = ["in/a/same", "in/changed", "in/deleted", "in/dropped"].map(|path| (path, "1"));
        assert_eq!(fill(root, "", &first), [""; 0]);
        std::fs::set_permissions(at("a/same"), std::fs::Permissions::from_mode(0o600)).unwrap();
        write(at("changed"), "theirs").unwrap();
        write(at("foreign"), "theirs").unwrap();
        remove_file(at("deleted")).unwrap();

        let second = ["a/same", "changed", "deleted", "foreign", "new"].map(|path| (path, "2"));
        for _ in 0..2 {
            assert_eq!(fill(root, "in", &second), ["in/changed", "in/deleted", "in/foreign"]);
        }
        let found = [
            "a/same",
            "changed",
            "deleted",
            "dropped",
            "foreign",
            "new",
            PARTIAL_FILE,
        ];
        let found = found.map(|path| read_to_string(at(path)).unwrap_or_default());
        assert_eq!(found, ["2", "theirs", "", "1", "theirs", "2", ""]);
        assert_eq!(at("a/same").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_database_that_is_kept_gets_no_journal_of_another_copy() {
        let volume = tempfile::tempdir().unwrap();
        write(volume.path().join("app.db"), "theirs").unwrap();
        let files = ["app.db", "app.db-wal", "app.db.txt"].map(|path| (path, "ours"));
        assert_eq!(fill(volume.path(), "", &files), ["app.db", "app.db-wal"]);
        assert!(!volume.path().join("app.db-wal").exists());
    }

    #[test]
    fn a_database_is_not_replaced_under_its_journal() {
        let volume = tempfile::tempdir().unwrap();
        fill(volume.path(), "", &[("app.db", "1")]);
        write(volume.path().join("app.db-wal"), "committed rows").unwrap();
        assert_eq!(fill(volume.path(), "", &[("app.db", "2")]), ["app.db"]);
        assert_eq!(read_to_string(volume.path().join("app.db")).unwrap(), "1");
    }

    #[test]
    fn no_link_is_followed_and_no_fifo_is_opened() {
        let top = tempfile::tempdir().unwrap();
        let (root, outside) = (top.path().join("volume"), top.path().join("outside"));
        create_dir(&root).unwrap();
        create_dir(&outside).unwrap();
        write(outside.join("file"), "1").unwrap();
        fill(&root, "", &[("soft", "1"), ("hard", "1"), ("real/file", "1")]);
        for name in ["soft", "hard"] {
            remove_file(root.join(name)).unwrap();
        }
        std::fs::hard_link(outside.join("file"), root.join("hard")).unwrap();
        for (target, name) in [
            ("../outside/file", "soft"),
            ("../outside/file", PARTIAL_FILE),
            ("../outside", "out"),
            ("real", "near"),
        ] {
            symlink(target, root.join(name)).unwrap();
        }
        fs::mkfifoat(fs::CWD, root.join("fifo"), Mode::RWXU).unwrap();

        let files = ["hard", "soft", "out/new", "near/new", "fifo"].map(|path| (path, "2"));
        assert_eq!(fill(&root, "", &files), ["soft", "out/new", "near/new", "fifo"]);
        assert_eq!(read_to_string(outside.join("file")).unwrap(), "1");
        assert!(!outside.join("new").exists() && !root.join("real/new").exists());
        for subpath in ["out", "near", "out/deeper"] {
            assert!(content(subpath, &[]).unwrap().fill(&root).is_err(), "{subpath}");
        }
    }

    #[test]
    fn a_path_that_could_leave_the_volume_is_refused() {
        for path in ["..", "a/../../b", "/etc"] {
            assert!(
                content(path, &[]).is_err() && content("", &[(path, "")]).is_err(),
                "{path}"
            );
        }
    }
}
