//! Writes the files of a job into a volume, without destroying what its users have written.
//!
//! The [`DeployList`] in the volume has the digest of each file that a job has written. A file is replaced or deleted only while
//! it has that digest. Containers may change the volume at any moment, so each step opens one name and follows no link.
//! Everything here blocks, and [`super::files_program`] runs what needs root's access.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use revoada_scheduler::{DEPLOYED_OPTION, DeployedFiles, SINGLE_FILE};
use revoada_volume_archive::{DEPLOY_LIST_FILE, DeployList, file_digest, listed_digest, listed_key, stamp_folder};
use rustix::fs::{self, AtFlags, FileType, Gid, Mode, Stat, Uid};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::options::ContainerOptions;
use crate::confined::{ConfinedFolder, kind_of};

/// The name of a file until it is complete.
const PARTIAL_FILE: &str = ".revoada-partial";
/// The most bytes that are read of a file in a volume. No job is that large.
const READ_BYTES_MAX: u64 = 2 << 20;
/// The mode of new folders without one of their own: the users of the containers are unknown, and may differ.
const FOLDER_MODE: Mode = Mode::from_raw_mode(0o777);
/// The mode of new files without one of their own.
const FILE_MODE: u32 = 0o644;

/// The numeric owner of a file.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct FileOwner {
    uid: u32,
    gid: u32,
}

impl FileOwner {
    fn of(stat: &Stat) -> Self {
        let (uid, gid) = (stat.st_uid, stat.st_gid);
        Self { uid, gid }
    }

    fn of_folder(folder: &ConfinedFolder) -> io::Result<Self> {
        Ok(Self::of(&fs::fstat(folder.descriptor())?))
    }

    /// Reads `UID:GID`. To chown(2), the largest id means "no change".
    fn parse(text: &str) -> Option<Self> {
        let id = |text: &str| text.parse::<u32>().ok().filter(|id| *id != u32::MAX);
        let (uid, gid) = text.split_once(':')?;
        Some(Self {
            uid: id(uid)?,
            gid: id(gid)?,
        })
    }

    /// Gives it a new file. That stays as it is if the user namespace lacks these ids.
    fn take(self, file: impl std::os::fd::AsFd) {
        let _ = fs::fchown(file, Some(Uid::from_raw(self.uid)), Some(Gid::from_raw(self.gid)));
    }
}

/// A file or a folder of a job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct JobFile {
    /// Relative to the root of the volume.
    path: PathBuf,
    /// None for a folder.
    content: Option<Vec<u8>>,
    mode: Option<u32>,
    /// By default, that of the folder in which it is created.
    owner: Option<FileOwner>,
}

/// The options of a mounted volume that concern its files.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct VolumeContent {
    /// The folder or the file that is mounted; empty for the whole volume.
    pub subpath: PathBuf,
    files: Vec<JobFile>,
    /// The files are all that the job has for this mount, so those of other versions are deleted.
    pub is_deployed: bool,
    /// The container's user gets the files of deploys.
    pub is_for_user: bool,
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
            let (path, is_folder) = (beneath(file.text("path")?)?, file.flag("folder")?);
            let content = BASE64.decode(file.text("base64")?.unwrap_or_default());
            let content = content.map_err(|_| format!("the content of {path:?} is not in base64"))?;
            let owner = match file.text("owner")? {
                Some(text) => Some(FileOwner::parse(&text).ok_or_else(|| format!("{text:?} is not UID:GID"))?),
                None => None,
            };
            let allowed_bits = if is_folder { 0o3777 } else { 0o777 };
            files.push(JobFile {
                path: subpath.join(path).components().collect(),
                content: (!is_folder).then_some(content),
                mode: file.number("mode")?.map(|mode| (mode & allowed_bits) as u32),
                owner,
            });
        }
        Ok(Self {
            subpath,
            files,
            is_deployed: options.flag(DEPLOYED_OPTION)?,
            is_for_user: options.flag("chown")?,
        })
    }

    pub fn add_file(&mut self, path: &Path, content: Vec<u8>, mode: Option<u32>) {
        self.files.push(JobFile {
            path: path.to_owned(),
            content: Some(content),
            mode,
            owner: None,
        });
    }

    /// Turns the files of a private copy into those of the volume in which it is kept.
    pub fn of_copy(mut self) -> Self {
        if self.is_single_file() {
            self.subpath = SINGLE_FILE.into();
            self.files.truncate(1);
            self.files[0].path = SINGLE_FILE.into();
        }
        self.is_deployed = true;
        self
    }

    /// Returns true if the engine can mount the volume without any help.
    pub fn is_empty(&self) -> bool {
        !self.has_files() && !self.has_subpath() && !self.is_for_user
    }

    pub fn has_files(&self) -> bool {
        !self.files.is_empty()
    }

    pub fn has_subpath(&self) -> bool {
        !self.subpath.as_os_str().is_empty()
    }

    /// Returns true if the mount is a file of the job, and no folder.
    pub fn is_single_file(&self) -> bool {
        let first = self.files.first();
        first.is_some_and(|file| file.content.is_some() && file.path == self.subpath)
    }

    /// Returns the digests of its files, by their paths.
    pub fn digests(&self) -> BTreeMap<String, String> {
        let digest = |file: &JobFile| Some((text_of(&file.path), file_digest(file.content.as_ref()?)));
        self.files.iter().filter_map(digest).collect()
    }

    /// Opens the mounted folder in the volume at `root`, and creates it if it is missing.
    pub fn open_mounted(&self, root: &Path) -> io::Result<ConfinedFolder> {
        open_to_all_if_empty(root)?;
        open_folder(&ConfinedFolder::open(root)?, &self.subpath, true)
    }

    /// Writes the files of the version of a job with this time into the volume at `root`. Returns those in whose place the
    /// volume has something else, or which were deleted there.
    pub fn fill(&self, root: &Path, submit_ns: u64) -> io::Result<Vec<PathBuf>> {
        let volume = ConfinedFolder::open(root)?;
        let mut list = read_stored_list(&volume).unwrap_or_default();
        if list.hide_names() {
            write_list(&volume, &list)?;
        }
        // A replica that restarts during an update must not undo it.
        let is_current = list.sent.is_none() && list.submit_ns <= Some(submit_ns);
        let kept = match is_current {
            true => self.write_all(&volume, open_to_all_if_empty(root)?, list, submit_ns)?,
            false => Vec::new(),
        };
        if self.is_single_file() && kind_of(&volume.place(&self.subpath)?.stat()?) != FileType::RegularFile {
            return Err(io::Error::other(format!("{:?} is not a regular file", self.subpath)));
        }
        Ok(kept)
    }

    fn write_all(
        &self,
        volume: &ConfinedFolder,
        is_new: bool,
        mut list: DeployList,
        submit_ns: u64,
    ) -> io::Result<Vec<PathBuf>> {
        let (before, mut kept) = (list.clone(), Vec::<PathBuf>::new());
        if self.is_deployed {
            list.submit_ns = Some(submit_ns);
            self.delete_others(volume, &mut list)?;
        }
        let is_list = |file: &JobFile| file.path == Path::new(DEPLOY_LIST_FILE);
        for file in self.files.iter().filter(|file| !is_list(file)) {
            // The journal of another copy of a database would corrupt the one that is kept.
            if kept.iter().any(|other| is_journal_of(&file.path, other)) {
                kept.push(file.path.clone());
                continue;
            }
            let written = match &file.content {
                Some(content) => file.write(content, volume, &mut list, self.is_deployed),
                None => file.make_folder(volume, is_new).map(|()| true),
            };
            match written {
                Ok(true) => {}
                Err(error) if !is_in_the_way(&error) => return Err(error),
                Ok(false) | Err(_) => kept.push(file.path.clone()),
            }
        }
        if self.is_single_file() {
            // The user has chosen the service's file over this one, and is asked again only about another one.
            list.add(self.digests());
        }
        if list != before {
            write_list(volume, &list)?;
        }
        Ok(kept)
    }

    /// Deletes the files that other versions have written into the mounted folder and nobody has changed, and forgets the rest.
    fn delete_others(&self, volume: &ConfinedFolder, list: &mut DeployList) -> io::Result<()> {
        let own: BTreeSet<String> = self.digests().keys().map(|path| listed_key(path)).collect();
        let mounted = listed_key(&text_of(&self.subpath));
        let is_other = |key: &&String| key.starts_with(&mounted) && !own.contains(*key);
        let keys: BTreeSet<String> = list.written.keys().filter(is_other).cloned().collect();
        if keys.is_empty() {
            return Ok(());
        }
        let before = list.clone();
        for key in &keys {
            list.written.remove(key);
            list.found.remove(key);
        }
        // A file that is listed and missing would count as deleted by the service.
        write_list(volume, list)?;
        let mut others = find_paths(volume, Path::new(""), &keys);
        others.retain(|path| is_deletable(volume, &before, path));
        for path in others.iter().map(Path::new) {
            let (folder, name) = open_parent(volume, path)?;
            folder.place(name.as_ref())?.remove()?;
            let is_unused = |above: &&Path| self.files.iter().all(|file| !file.path.starts_with(above));
            for above in path.ancestors().skip(1).take_while(is_unused) {
                // A folder that is not empty stays.
                if let Ok((outer, name)) = open_parent(volume, above) {
                    let _ = fs::unlinkat(outer.descriptor(), name, AtFlags::REMOVEDIR);
                }
            }
        }
        Ok(())
    }
}

fn text_of(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// Returns the paths that have these keys below the folder at `path`. It enters only the folders that lead to them.
fn find_paths(folder: &ConfinedFolder, path: &Path, keys: &BTreeSet<String>) -> Vec<String> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(path_of(folder))
        .into_iter()
        .flatten()
        .map_while(Result::ok)
    {
        let name = entry.file_name();
        let below = path.join(&name);
        let key = listed_key(&text_of(&below));
        if keys.contains(&key) {
            paths.push(text_of(&below));
        }
        let inside = format!("{key}/");
        let next = keys.range(inside.clone()..).next();
        if next.is_some_and(|next| next.starts_with(&inside))
            && let Ok(inner) = folder.enter(&name)
        {
            paths.extend(find_paths(&inner, &below, keys));
        }
    }
    paths
}

/// Returns true if a volume is empty. The engine gives only such a volume to the container's user, so it is opened to all.
fn open_to_all_if_empty(root: &Path) -> io::Result<bool> {
    let is_empty = std::fs::read_dir(root)?.next().is_none();
    if is_empty {
        fs::chmod(root, FOLDER_MODE)?;
    }
    Ok(is_empty)
}

fn read_list(volume: &ConfinedFolder) -> Option<DeployList> {
    let mut list = read_stored_list(volume)?;
    list.hide_names();
    Some(list)
}

fn read_stored_list(volume: &ConfinedFolder) -> Option<DeployList> {
    serde_json::from_slice(&read(volume, DEPLOY_LIST_FILE.as_ref()).ok()?).ok()
}

fn write_list(volume: &ConfinedFolder, list: &DeployList) -> io::Result<()> {
    let (json, owner) = (serde_json::to_vec(list)?, FileOwner::of_folder(volume)?);
    put(
        volume,
        DEPLOY_LIST_FILE.as_ref(),
        &mut json.as_slice(),
        FILE_MODE,
        owner,
        true,
    )
}

fn open_parent<'a>(volume: &ConfinedFolder, path: &'a Path) -> io::Result<(ConfinedFolder, &'a OsStr)> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    Ok((open_folder(volume, parent, false)?, name))
}

fn present_digest(volume: &ConfinedFolder, path: &str) -> Option<String> {
    let (folder, name) = open_parent(volume, path.as_ref()).ok()?;
    Some(listed_digest(path, &file_digest(&read(&folder, name).ok()?)))
}

/// Returns true for a listed file that a job has added, and that nobody has changed.
fn is_deletable(volume: &ConfinedFolder, list: &DeployList, path: &str) -> bool {
    let key = listed_key(path);
    !list.found.contains(&key)
        && present_digest(volume, path).as_ref() == list.written.get(&key)
        && open_parent(volume, path.as_ref()).is_ok_and(|(folder, name)| !has_journal(&folder, name))
}

fn compare(folder: &ConfinedFolder, list: DeployList) -> DeployedFiles {
    let (mut files, root) = (DeployedFiles::default(), path_of(folder));
    if let Some(sent) = list.sent {
        files.is_touched = !stamp_folder(&root, sent.files).is_ok_and(|found| found.identity.stamp == sent.stamp);
        (files.sent_stamp, files.sent_digest) = (sent.stamp, sent.digest);
        return files;
    }
    let keys: BTreeSet<String> = list.written.keys().cloned().collect();
    for path in &find_paths(folder, Path::new(""), &keys) {
        files
            .written
            .insert(path.clone(), list.written[&listed_key(path)].clone());
        if let Some(digest) = present_digest(folder, path) {
            files.present.insert(path.clone(), digest);
        }
        if is_deletable(folder, &list, path) {
            files.deletable.insert(path.clone());
        }
    }
    let listed = list.written.len() as u64;
    files.is_touched = files.present != files.written
        || files.written.len() != keys.len()
        || !list.found.is_empty()
        || !stamp_folder(&root, listed).is_ok_and(|found| found.identity.files == listed);
    files
}

/// Returns a path that leads to exactly this folder while it is open.
fn path_of(folder: &ConfinedFolder) -> PathBuf {
    format!("/proc/self/fd/{}", folder.descriptor().as_raw_fd()).into()
}

/// Compares the volume at `root` with its list.
pub(super) fn examine(root: &Path) -> io::Result<DeployedFiles> {
    let volume = ConfinedFolder::open(root)?;
    Ok(compare(&volume, read_list(&volume).unwrap_or_default()))
}

/// Gives the first user who is to write a volume the files that belonged to the owner of their folder, or a volume that nobody
/// has used. A second one would take them away from the first.
pub(super) fn give_to(root: &Path, user: u32) -> io::Result<()> {
    let volume = ConfinedFolder::open(root)?;
    let give =
        |list: &DeployList| revoada_volume_archive::give_deployed_files(root, list, user).map_err(io::Error::other);
    match read_list(&volume) {
        Some(list) if list.user.is_none() => {
            give(&list)?;
            let user = Some(user);
            write_list(&volume, &DeployList { user, ..list })
        }
        // It gets no list: `initdb` accepts only an empty folder.
        None if FileOwner::of_folder(&volume)?.uid == 0 && std::fs::read_dir(root)?.next().is_none() => {
            give(&DeployList::default())
        }
        _ => Ok(()),
    }
}

/// The private copy of a relative mount, in the folder `local` of a task.
#[derive(Serialize, Deserialize)]
pub(super) struct CopyToSave {
    /// The folder of the allocation.
    pub allocation: PathBuf,
    pub task: String,
    /// Its name in `local`.
    pub name: String,
    pub is_single_file: bool,
    /// The digests of the files with which it began, by their paths in its volume.
    pub written: BTreeMap<String, String>,
}

impl CopyToSave {
    fn open_local(&self) -> io::Result<ConfinedFolder> {
        let task = ConfinedFolder::open(&self.allocation)?.enter(self.task.as_ref())?;
        task.enter("local".as_ref())
    }

    fn list(&self) -> DeployList {
        let mut list = DeployList::default();
        list.add(self.written.clone());
        list
    }

    /// Returns true unless it is as it began, or does not exist. One that the task has made unreadable counts as changed.
    pub fn is_changed(&self) -> bool {
        let differs = self.open_local().and_then(|local| match self.is_single_file {
            true => Ok(Some(&file_digest(&read(&local, self.name.as_ref())?)) != self.written.get(SINGLE_FILE)),
            false => Ok(compare(&local.enter(self.name.as_ref())?, self.list()).is_touched),
        });
        differs.unwrap_or_else(|error| error.kind() == io::ErrorKind::PermissionDenied)
    }

    /// Returns its digest, and the time of its last change in seconds since 1970.
    pub fn identify(&self) -> io::Result<(String, i64)> {
        let local = self.open_local()?;
        if self.is_single_file {
            let file = local.place(self.name.as_ref())?.read()?;
            let modified_s = std::os::unix::fs::MetadataExt::mtime(&file.metadata()?);
            let digest = blake3::Hasher::new().update_reader(file)?.finalize();
            return Ok((digest.to_hex().to_string(), modified_s));
        }
        let folder = local.enter(self.name.as_ref())?;
        let found = revoada_volume_archive::read_folder(&path_of(&folder), &drop).map_err(io::Error::other)?;
        Ok((found.identity.digest, found.modified_s))
    }

    /// Replaces the files of the volume at `root`, which no container uses, by it.
    pub fn save(&self, root: &Path) -> io::Result<()> {
        let (local, volume) = (self.open_local()?, ConfinedFolder::open(root)?);
        if self.is_single_file {
            let mut file = local.place(self.name.as_ref())?.read()?;
            let stat = fs::fstat(&file)?;
            let (mode, owner) = (stat.st_mode & 0o777, FileOwner::of(&stat));
            put(&volume, SINGLE_FILE.as_ref(), &mut file, mode, owner, true)?;
        } else {
            let folder = local.enter(self.name.as_ref())?;
            revoada_volume_archive::copy_folder(&path_of(&folder), root).map_err(io::Error::other)?;
        }
        write_list(&volume, &self.list())
    }
}

impl JobFile {
    /// Creates a folder. One that exists keeps its mode and its owner, except for the root of a new volume.
    fn make_folder(&self, volume: &ConfinedFolder, is_new_volume: bool) -> io::Result<()> {
        let is_new = is_new_volume || open_folder(volume, &self.path, false).is_err();
        let folder = open_folder(volume, &self.path, true)?;
        if let Some(owner) = self.owner.filter(|_| is_new) {
            owner.take(folder.descriptor());
        }
        if let Some(mode) = self.mode.filter(|_| is_new) {
            fs::fchmod(folder.descriptor(), Mode::from_raw_mode(mode))?;
        }
        Ok(())
    }

    /// Returns false if the volume keeps another content. With `notes_found`, the list gets a file that no job has added.
    fn write(
        &self,
        mut content: &[u8],
        volume: &ConfinedFolder,
        list: &mut DeployList,
        notes_found: bool,
    ) -> io::Result<bool> {
        let (Some(parent), Some(name)) = (self.path.parent(), self.path.file_name()) else {
            return Ok(false);
        };
        let path = text_of(&self.path);
        let digest_of = |bytes: &[u8]| listed_digest(&path, &file_digest(bytes));
        let (key, wanted) = (listed_key(&path), digest_of(content));
        let last = list.written.get(&key).cloned();
        let folder = open_folder(volume, parent, last.is_none())?;
        let mode = self.mode.unwrap_or(FILE_MODE);
        match read(&folder, name).map(|found| digest_of(&found)) {
            // A database with a journal has changed, even if its own file has not.
            Ok(found) if found != wanted && has_journal(&folder, name) => return Ok(false),
            Ok(found) if found == wanted || Some(&found) == last.as_ref() => {
                let old = folder.place(name.as_ref())?.stat()?;
                let keeps_mode = old.st_mode & 0o100 == mode & 0o100;
                if found != wanted || (!keeps_mode && last.is_some()) {
                    let mode = if keeps_mode { old.st_mode & 0o777 } else { mode };
                    put(&folder, name, &mut content, mode, FileOwner::of(&old), true)?;
                }
                if notes_found && last.is_none() {
                    list.found.insert(key.clone());
                }
            }
            Ok(_) => return Ok(false),
            Err(error) if error.kind() == io::ErrorKind::NotFound && last.is_none() => {
                let owner = self.owner.unwrap_or(FileOwner::of_folder(&folder)?);
                put(&folder, name, &mut content, mode, owner, false)?;
            }
            Err(error) => return Err(error),
        }
        list.written.insert(key, wanted);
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
            FileOwner::of_folder(&folder)?.take(inner.descriptor());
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

/// Writes a file durably and at once. Unless it `replaces`, it fails if something has taken the name meanwhile.
fn put(
    folder: &ConfinedFolder,
    name: &OsStr,
    content: &mut dyn Read,
    mode: u32,
    owner: FileOwner,
    replaces: bool,
) -> io::Result<()> {
    let (partial, inside) = (folder.place(PARTIAL_FILE.as_ref())?, folder.descriptor());
    let mut write = || -> io::Result<()> {
        let mut file = partial.create()?;
        io::copy(&mut *content, &mut file)?;
        owner.take(&file);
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
mod tests;
