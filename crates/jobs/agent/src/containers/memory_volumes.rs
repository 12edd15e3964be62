//! A Pod's `emptyDir` in memory: a tmpfs on its folder in the allocation's, which is unmounted when the allocation ends.
//!
//! Rejected: always the engine's tmpfs, which containers cannot share, and which a restart empties. Only a node that may not
//! mount uses that.

use std::ffi::CString;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;

use parking_lot::Mutex;
use rustix::fs::{CWD, fstat};
use rustix::mount::{MountFlags, mount};

use super::options::ContainerOptions;
use crate::folders;
use crate::task::TaskContext;

/// Held while a volume is mounted, so that two containers do not each get their own.
static MOUNTING: Mutex<()> = Mutex::new(());

/// Puts the relative source of a mount into memory, if the task asks for that. Returns the options of the engine's tmpfs if
/// that has to take its place. It blocks.
pub(super) fn provide(task: &TaskContext, source: &Path) -> Result<Option<Vec<String>>, String> {
    let mut volumes = task.spec.meta.memory_volumes.iter();
    let found = volumes.find_map(|volume| {
        let folder = format!("volume.{}", volume.name);
        let is_source = !folder.contains('/') && source.starts_with(Path::new("..").join(&folder));
        is_source.then_some((volume, folder))
    });
    let Some((volume, folder)) = found else { return Ok(None) };
    let mut options = vec!["mode=777".to_owned()];
    options.extend((volume.size_bytes > 0).then(|| format!("size={}", volume.size_bytes)));
    match mount_once(&task.of.folder, &folder, &options.join(",")) {
        Ok(()) => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && mount_count(task, &folder) == 1 => {
            options.push("exec".to_owned());
            Ok(Some(options))
        }
        Err(error) => Err(format!(
            "cannot put the emptyDir {:?} into memory: {error}; the node has to run as root for a Pod that mounts it twice",
            volume.name
        )),
    }
}

/// Returns the number of mounts of a folder of the allocation, in all its tasks.
fn mount_count(task: &TaskContext, folder: &str) -> usize {
    let (tasks, source) = (task.of.group.tasks.iter(), format!("../{folder}"));
    let mounts = tasks.flat_map(|spec| ContainerOptions(&spec.config).list("volumes").unwrap_or_default());
    let is_of_folder = |item: &String| {
        item.strip_prefix(&source)
            .is_some_and(|rest| rest.starts_with([':', '/']))
    };
    mounts.filter(is_of_folder).count()
}

fn mount_once(allocation: &Path, name: &str, options: &str) -> io::Result<()> {
    let _alone = MOUNTING.lock();
    let top = folders::open(CWD, allocation)?;
    let folder = folders::provide(top.as_fd(), Path::new(name), 0o777)?;
    if fstat(&folder)?.st_dev == fstat(&top)?.st_dev {
        let (flags, options) = (MountFlags::NOSUID | MountFlags::NODEV, CString::new(options)?);
        mount("tmpfs", folders::path_of(folder.as_fd()), "tmpfs", flags, &*options)?;
    }
    Ok(())
}
