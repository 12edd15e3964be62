//! Mounts, grows and unmounts the file system of a writer, in the mount namespace of the calling process.
//!
//! The order up is engine, loop device, ext4; the order down is the reverse. These functions wait for the volume, so the
//! node runs them in helper processes.

use std::fs::{self, File};
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use revoada_system::durable_file::sync_folder;
use revoada_system::mount_table::MountTable;
use rustix::mount::{MountFlags, UnmountFlags};
use rustix::process::Signal;

use crate::buffers::BLOCK_BYTES;
use crate::control::{Request, ask};
use crate::error::Doing as _;
use crate::fencing::{abort, engine_pid, in_engine};
use crate::{ext4, folder, selinux, system, thin_mount};

/// The time for a clean unmount, after which the mount is aborted. It allows for dropping a copy that has died.
const UNMOUNT_TIME_MAX: Duration = Duration::from_secs(11);
/// The time for which an engine may take to exit.
const EXIT_TIME_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The most dead mounts on top of each other that are removed.
const STACKED_MOUNTS_MAX: usize = 8;

/// The result of [`mount`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MountOutcome {
    Mounted,
    /// An earlier mount was in the way and has been aborted. The engine has to open a new epoch.
    OpenAgain,
}

/// Returns true if something is mounted on the copy's mount point. It does not wait for that file system.
pub(crate) fn is_mount_point(folder: &Path) -> bool {
    let device = |path: &Path| path.metadata().map(|metadata| metadata.dev());
    match (device(&folder.join(folder::MOUNT)), device(folder)) {
        (Ok(inner), Ok(outer)) => inner != outer,
        // A file system that has shut down refuses even this.
        (Err(error), _) => error.kind() != io::ErrorKind::NotFound,
        (_, Err(_)) => false,
    }
}

fn lock_file(folder: &Path, name: &str) -> io::Result<File> {
    File::options().append(true).create(true).open(folder.join(name))
}

fn locked(folder: &Path, name: &str) -> io::Result<File> {
    let file = lock_file(folder, name)?;
    file.lock()?;
    Ok(file)
}

/// Removes the mounts of the copy, also if they are still in use.
fn detach(folder: &Path) {
    for _ in 0..STACKED_MOUNTS_MAX {
        if rustix::mount::unmount(
            folder.join(folder::MOUNT),
            UnmountFlags::DETACH | UnmountFlags::NOFOLLOW,
        )
        .is_err()
        {
            break;
        }
    }
}

/// Mounts with `dirsync`, so that a change of a folder is on all copies when its system call returns. By default, SQLite
/// commits by deleting its journal, and does not sync the folder. A failover would otherwise roll that commit back.
fn mount_ext4(device: &Path, point: &Path) -> io::Result<()> {
    selinux::mount_with_label(selinux::is_enabled(), |options| {
        rustix::mount::mount(device, point, "ext4", MountFlags::NODEV | MountFlags::DIRSYNC, options)
    })
    .doing("mount the volume")
}

/// Attaches a loop device of the same size to the engine's FUSE file.
fn attach(backing: &File) -> io::Result<system::LoopDevice> {
    // Before Linux 6.17 the loop driver takes the size that the kernel has cached, which is 0 until somebody asks.
    let file_bytes = backing
        .metadata()
        .doing("read the size of the engine's FUSE file")?
        .len();
    let device = system::attach_loop_device(backing, BLOCK_BYTES as u32).doing("attach a loop device")?;
    let device_bytes = (&device.file).seek(SeekFrom::End(0))?;
    if device_bytes != file_bytes {
        let problem = format!("the loop device has {device_bytes} bytes instead of {file_bytes}");
        return Err(io::Error::other(problem));
    }
    Ok(device)
}

/// Mounts the volume of an engine that is the writer, and finishes its growth.
pub(crate) fn mount(folder: &Path) -> io::Result<MountOutcome> {
    let _lock = locked(folder, folder::MOUNT_LOCK)?;
    let (status, size_bytes) = ask(folder, &Request::Serve)?;
    if status.is_mounted && is_mount_point(folder) {
        return Ok(MountOutcome::Mounted);
    }
    let engine = engine_pid(folder).ok_or_else(|| io::Error::other("the engine has exited"))?;
    let backing = match File::options()
        .read(true)
        .write(true)
        .open(in_engine(engine, folder, folder::DEVICE)?)
    {
        // Another mount namespace, or a mount that was not completed, still has a loop device on it.
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
            abort(folder);
            return Ok(MountOutcome::OpenAgain);
        }
        opened => opened.doing("open the engine's FUSE file")?,
    };
    detach(folder);
    let point = folder.join(folder::MOUNT);
    fs::create_dir_all(&point)?;
    let device = attach(&backing)?;
    let repair = || -> io::Result<()> {
        if !ext4::has_unfinished_growth(&device.file, size_bytes)? {
            return Ok(());
        }
        let _resizing = locked(folder, folder::RESIZE_LOCK)?;
        ext4::repair_growth(&device.path).doing("repair the volume after an unfinished growth")
    };
    repair()?;
    mount_ext4(&device.path, &point)?;
    let mut growth_needs_remount = false;
    if ext4::can_grow(&device.file, size_bytes)? && ext4::grow_mounted(&device.path).is_err() {
        let resizing = locked(folder, folder::RESIZE_LOCK)?;
        rustix::mount::unmount(&point, UnmountFlags::empty()).doing("unmount the volume to grow it")?;
        // The service should start even if the volume cannot grow.
        drop(ext4::grow_unmounted(&device.path, size_bytes));
        drop(resizing);
        repair()?;
        growth_needs_remount = ext4::can_grow(&device.file, size_bytes)?;
        mount_ext4(&device.path, &point)?;
    }
    let data = point.join(folder::DATA);
    if !data.try_exists()? {
        fs::create_dir(&data).doing("create the volume's folder")?;
        fs::set_permissions(&data, fs::Permissions::from_mode(0o755))?;
        sync_folder(&point)?;
    }
    if let Some(space) = status.space {
        thin_mount::limit(folder, space.room_bytes, None)?;
    }
    ask(
        folder,
        &Request::Mounted {
            size_bytes,
            growth_needs_remount,
        },
    )?;
    Ok(MountOutcome::Mounted)
}

/// Grows the loop device and the mounted file system to the committed size.
pub(crate) fn resize(folder: &Path) -> io::Result<()> {
    let _lock = locked(folder, folder::MOUNT_LOCK)?;
    let (status, size_bytes) = ask(folder, &Request::Status)?;
    if !status.is_mounted || status.mounted_size_bytes >= size_bytes {
        return Ok(());
    }
    let growth_needs_remount = grow_mounted(folder).is_err();
    ask(
        folder,
        &Request::Mounted {
            size_bytes,
            growth_needs_remount,
        },
    )
    .map(drop)
}

fn grow_mounted(folder: &Path) -> io::Result<()> {
    let point = folder.canonicalize()?.join(folder::MOUNT);
    let table = MountTable::read()?;
    let mount = table.holder_of(&point).filter(|mount| mount.point == point);
    let device = Path::new(&mount.ok_or(io::ErrorKind::NotFound)?.source);
    // This makes the kernel ask for the new size of the FUSE file.
    in_engine(
        engine_pid(folder).ok_or(io::ErrorKind::NotFound)?,
        folder,
        folder::DEVICE,
    )?
    .metadata()?;
    system::update_capacity(&File::open(device)?)?;
    ext4::grow_mounted(device)
}

/// Unmounts the volume, and stops its writer cleanly. If that takes too long, it aborts the mount.
pub(crate) fn unmount(folder: &Path) -> io::Result<()> {
    if !folder.try_exists()? {
        return Ok(());
    }
    let (finished, is_finished) = mpsc::channel::<()>();
    thread::scope(|scope| {
        scope.spawn(move || {
            if is_finished.recv_timeout(UNMOUNT_TIME_MAX) == Err(RecvTimeoutError::Timeout) && !is_resizing(folder) {
                abort(folder);
            }
        });
        let _finished = finished;
        // A failing disk must not keep its volume mounted.
        let _lock = locked(folder, folder::MOUNT_LOCK);
        if is_mount_point(folder) {
            // Unmounting flushes nothing while a container's namespace has the file system too.
            drop(File::open(folder.join(folder::MOUNT)).map(rustix::fs::syncfs));
            detach(folder);
        }
        if ask(folder, &Request::Close).is_err() {
            abort(folder);
        }
    });
    if is_mount_point(folder) {
        return Err(io::Error::other(format!(
            "cannot unmount {}",
            folder.join(folder::MOUNT).display()
        )));
    }
    Ok(())
}

fn is_resizing(folder: &Path) -> bool {
    lock_file(folder, folder::RESIZE_LOCK).is_ok_and(|lock| lock.try_lock().is_err())
}

fn has_exited(folder: &Path) -> bool {
    let deadline = Instant::now() + EXIT_TIME_MAX;
    while engine_pid(folder).is_some() {
        if Instant::now() > deadline {
            return false;
        }
        thread::sleep(POLL_INTERVAL);
    }
    true
}

/// Unmounts the copy in this folder and ends its engine: cleanly if `gently`, and otherwise as a crash does. Nothing
/// happens if neither exists. It waits for the volume, so a running node uses [`crate::CopyEngine::stop`] instead.
///
/// # Errors
/// The volume stays mounted, or the engine survives SIGKILL.
pub fn stop_blocking(folder: &Path, gently: bool) -> io::Result<()> {
    if gently {
        unmount(folder)?;
        if ask(folder, &Request::Stop).is_ok() && has_exited(folder) {
            return Ok(());
        }
    }
    abort(folder);
    if let Some(engine) = engine_pid(folder) {
        let _ = rustix::process::kill_process(engine, Signal::KILL);
    }
    detach(folder);
    if !has_exited(folder) {
        return Err(io::Error::other(
            "the engine of the copy does not exit; its disk may hang",
        ));
    }
    Ok(())
}
