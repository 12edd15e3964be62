//! Completes the copies that a Compose service has of its relative bind mounts.
//!
//! Templates write the text files of a copy. Its `bind_options` have the rest: `files` lists the other files, and the folders
//! that are empty or have their own mode; `chown` gives everything to the container's user, who could not read a file with
//! the mode 0600 otherwise. A task can change its copy, so no path leaves the task's folder `local`.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::path::{Component, Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use rustix::fs::{self, FileType, Mode, Uid};

use super::engine::EngineClient;
use super::options::ContainerOptions;
use super::{blocking, recoverable};
use crate::confined::{ConfinedFolder, kind_of};
use crate::driver::{TaskProgress, TaskSetupError};
use crate::task::TaskContext;

const LOCAL: &str = "local";

#[derive(Clone)]
struct CopiedFile {
    /// Relative to `local`.
    path: PathBuf,
    /// None for a folder.
    content: Option<Vec<u8>>,
    mode: u32,
}

/// The copies of one task.
#[derive(Default)]
pub(super) struct BindCopies {
    files: Vec<CopiedFile>,
    /// The files and folders for the container's user, relative to `local`.
    private: BTreeSet<PathBuf>,
}

/// Returns the rest of a path that is inside `local`.
fn inside_local(path: &Path) -> Option<PathBuf> {
    let rest = path.strip_prefix(LOCAL).ok()?;
    let is_plain = rest.components().all(|part| matches!(part, Component::Normal(_)));
    (is_plain && rest.file_name().is_some()).then(|| rest.components().collect())
}

pub(super) fn open_local(task: &TaskContext) -> io::Result<ConfinedFolder> {
    let allocation = ConfinedFolder::open(&task.of.folder)?;
    allocation.enter(task.spec.name.as_ref())?.enter(LOCAL.as_ref())
}

fn failed(error: &io::Error) -> TaskSetupError {
    recoverable(format!("Failed to write the files of a bind mount: {error}"))
}

impl BindCopies {
    pub fn parse(task: &TaskContext) -> Result<Self, String> {
        let mut copies = Self::default();
        for mount in ContainerOptions(&task.spec.config).blocks("mount")? {
            let Some(options) = mount.block("bind_options")? else {
                continue;
            };
            let (source, first) = (
                PathBuf::from(mount.text("source")?.unwrap_or_default()),
                copies.files.len(),
            );
            for file in options.blocks("files")? {
                let path = source.join(file.text("path")?.unwrap_or_default());
                let content = BASE64.decode(file.text("base64")?.unwrap_or_default());
                let content = content.map_err(|_| format!("the content of {path:?} is not in base64"))?;
                copies.files.push(CopiedFile {
                    path: inside_local(&path).ok_or_else(|| format!("the file {path:?} must be inside {LOCAL}"))?,
                    content: (!file.flag("folder")?).then_some(content),
                    mode: file.number("mode")?.map_or(0o644, |mode| (mode & 0o777) as u32),
                });
            }
            if options.flag("chown")? {
                let templates = task.spec.templates.iter();
                let rendered = templates.map(|template| PathBuf::from(task.interpolate(&template.dest_path)));
                let rendered = rendered.filter(|path| path.starts_with(&source));
                let listed = copies.files[first..].iter().map(|file| file.path.clone());
                for path in rendered.filter_map(|path| inside_local(&path)).chain(listed) {
                    let parts = path.ancestors().filter(|part| part.file_name().is_some());
                    copies.private.extend(parts.map(Path::to_owned));
                }
            }
        }
        Ok(copies)
    }

    /// Creates the listed files and folders. A file that exists stays, because the task may have changed it.
    pub async fn write(&self, task: &TaskContext) -> Result<(), TaskSetupError> {
        if self.files.is_empty() {
            return Ok(());
        }
        let (files, task) = (self.files.clone(), task.clone());
        let write = move || -> io::Result<()> {
            let local = open_local(&task)?;
            files.iter().try_for_each(|file| file.write(&local))
        };
        blocking(move || write().map_err(|error| failed(&error))).await
    }

    /// Lets the user of a container that was just created read the private files.
    pub async fn give_to_user(
        &self,
        engine: &EngineClient,
        task: &TaskContext,
        container: &str,
        progress: TaskProgress<'_>,
    ) -> Result<(), TaskSetupError> {
        if self.private.is_empty() {
            return Ok(());
        }
        let user = match user_of(engine, container).await? {
            Some(0) => {
                let advice = "Only root can read the private files of a bind mount; if the program changes to another \
                              user, make them readable by all, or set `user`";
                progress(advice.to_owned());
                return Ok(());
            }
            // Under rootless podman, the ids in a container are not those of the machine.
            user => user.filter(|_| !engine.is_podman || rustix::process::geteuid().is_root()),
        };
        let (paths, task) = (self.private.clone(), task.clone());
        let give = move || give(&open_local(&task)?, &paths, user);
        if !blocking(move || give().map_err(|error| failed(&error))).await? {
            progress(
                "The private files of a bind mount are readable by all users of the container, because the node cannot \
                 give them to the container's user; a node that runs as root can"
                    .to_owned(),
            );
        }
        Ok(())
    }
}

impl CopiedFile {
    fn write(&self, local: &ConfinedFolder) -> io::Result<()> {
        let Some(content) = &self.content else {
            // A node that is not root has to be able to delete the folder.
            let folder = local.make_folder(&self.path)?.opened;
            return Ok(fs::fchmod(folder.descriptor(), Mode::from_raw_mode(self.mode | 0o700))?);
        };
        let entry = local.place(&self.path)?;
        if entry.stat().is_ok() {
            return Ok(());
        }
        let mut file = entry.create()?;
        let written = file.write_all(content);
        let written = written.and_then(|()| Ok(fs::fchmod(&file, Mode::from_raw_mode(self.mode))?));
        // A file that a power loss has cut short would stay so.
        let written = written.and_then(|()| file.sync_data());
        written.inspect_err(|_| drop(entry.remove()))
    }
}

/// Gives files and folders to a user. Where that fails it makes them readable by all, and returns false. It blocks.
fn give(local: &ConfinedFolder, paths: &BTreeSet<PathBuf>, user: Option<u32>) -> io::Result<bool> {
    let open = |path: &Path| -> io::Result<OwnedFd> {
        let entry = local.find(path)?;
        match kind_of(&entry.stat()?) {
            FileType::Directory => local.make_folder(path)?.opened.descriptor().try_clone(),
            _ => entry.read().map(OwnedFd::from),
        }
    };
    let mut keeps_modes = true;
    // The task may have deleted or replaced some of them.
    for opened in paths.iter().filter_map(|path| open(path).ok()) {
        let stat = fs::fstat(&opened)?;
        let has_other_names = kind_of(&stat) != FileType::Directory && stat.st_nlink != 1;
        if has_other_names || user.is_some_and(|user| fs::fchown(&opened, Some(Uid::from_raw(user)), None).is_ok()) {
            continue;
        }
        let mode = stat.st_mode & 0o777;
        let readable = mode | 0o044 | if mode & 0o100 == 0 { 0 } else { 0o011 };
        keeps_modes &= readable == mode || fs::fchmod(&opened, Mode::from_raw_mode(readable)).is_err();
    }
    Ok(keeps_modes)
}

/// Returns the id of a container's user; none if its image does not list the user's name.
pub(super) async fn user_of(engine: &EngineClient, container: &str) -> Result<Option<u32>, TaskSetupError> {
    let question = ["container", "inspect", "--format={{.Config.User}}", container];
    let answer = engine.ask(&question).await;
    let answer = answer.map_err(|error| error.during("find the container's user"))?;
    let user = match answer.trim().split(':').next().unwrap_or_default() {
        "" | "root" => Some(0),
        name => match name.parse() {
            Ok(number) => Some(number),
            Err(_) => {
                let archive = engine.ask(&["cp", &format!("{container}:/etc/passwd"), "-"]).await;
                archive.ok().and_then(|archive| listed_user(&archive, name))
            }
        },
    };
    // To chown(2), the largest id means "no change".
    Ok(user.filter(|user| *user != u32::MAX))
}

/// Finds a user in a tar archive of `/etc/passwd`. The header before the file ends with null bytes.
fn listed_user(archive: &str, name: &str) -> Option<u32> {
    let mut lines = archive.split(['\0', '\n']);
    let fields = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    fields.split(':').nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use serde_json::{Value, json};

    use super::*;
    use crate::fixtures::SampleTask;

    fn sample(source: &str, files: Value) -> SampleTask {
        let options = json!([{"files": files, "chown": true}]);
        let mount = json!({"type": "bind", "source": source, "target": "/c", "bind_options": options});
        SampleTask::new(json!({"Config": {"mount": [mount]}}))
    }

    #[tokio::test]
    async fn a_copy_keeps_its_modes_unless_it_cannot_be_given_to_the_user() {
        let files = json!([
            {"folder": true, "mode": 0o700},
            {"path": "key", "base64": "/w==", "mode": 0o4600},
            {"path": "link", "base64": "/w==", "mode": 0o600},
        ]);
        let sample = sample("local/m", files);
        let (task, local) = (&sample.task, sample.task.folder.join(LOCAL));
        std::fs::create_dir_all(local.join("m")).unwrap();
        std::fs::write(task.folder.join("outside"), "").unwrap();
        fs::chmod(task.folder.join("outside"), Mode::RUSR).unwrap();
        symlink("../../outside", local.join("m/link")).unwrap();
        let copies = BindCopies::parse(task).unwrap();
        copies.write(task).await.unwrap();
        let modes = || ["m", "m/key", "m/link"].map(|path| local.join(path).metadata().unwrap().mode() & 0o7777);
        assert_eq!(std::fs::read(local.join("m/key")).unwrap(), [0xFF]);

        let (opened, own) = (open_local(task).unwrap(), rustix::process::geteuid().as_raw());
        assert!(give(&opened, &copies.private, Some(own)).unwrap());
        assert_eq!(modes(), [0o700, 0o600, 0o400]);
        assert!(!give(&opened, &copies.private, None).unwrap());
        assert_eq!(modes(), [0o755, 0o644, 0o400]);
    }

    #[test]
    fn no_file_is_outside_the_folder_local() {
        for (source, path) in [
            ("local/m", "../../a"),
            ("local/m", "/a"),
            ("secrets/m", "a"),
            ("local", ""),
        ] {
            let sample = sample(source, json!([{"path": path}]));
            assert!(BindCopies::parse(&sample.task).is_err(), "{source} {path}");
        }
    }

    #[test]
    fn a_user_is_found_by_its_whole_name() {
        let archive = "passwd\0mode\0\0git:x:998:99::/:/bin/sh\ngitea:x:1000:1000::/:/bin/sh\n\0\0";
        let found = ["git", "gitea", "gi"].map(|name| listed_user(archive, name));
        assert_eq!(found, [Some(998), Some(1000), None]);
    }
}
