//! `revoada task mounted ACCESS VOLUME PLACE COMMAND…`: runs restic with a volume at a place that only it can see.
//!
//! restic opens files by their paths, and a container can replace a folder by a link at any moment. On this mount the kernel
//! follows no link and opens no device (mount(2), `MS_NOSYMFOLLOW`).

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use revoada_system::mount_table::MountTable;
use rustix::mount::{MountFlags, MountPropagationFlags, mount_bind_recursive, mount_change, mount_remount};
use rustix::thread::UnshareFlags;

/// Access for a restore.
pub(super) const WRITE: &str = "write";
/// Access for a pass whose result is kept only if no container has changed a file meanwhile, or is replaced.
pub(super) const READ: &str = "read";
/// Access for a pass whose result is kept although containers run. It fails on a kernel that would follow links.
pub(super) const READ_LIVE: &str = "read-live";
/// The flag of statvfs(3) for a mount that follows no links.
const ST_NOSYMFOLLOW: u64 = 0x2000;

pub(crate) fn main(access: &OsString, volume: &Path, place: &Path, command: &[OsString]) -> io::Result<()> {
    let (program, arguments) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut flags =
        MountFlags::BIND | MountFlags::NOSYMFOLLOW | MountFlags::NODEV | MountFlags::NOSUID | MountFlags::NOEXEC;
    flags.set(MountFlags::RDONLY, access != WRITE);
    let mount = || {
        revoada_system::helper::unshare(UnshareFlags::NEWNS)?;
        mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
        // A container also sees the disks that are mounted below a host path.
        mount_bind_recursive(volume, place)?;
        mount_remount(place, flags, "")?;
        let table = MountTable::read()?;
        for below in table.newest_first().filter(|point| point.starts_with(place)) {
            // It fails for a mount that another one hides.
            mount_remount(below, flags, "").ok();
        }
        io::Result::Ok(())
    };
    mount().map_err(|error| io::Error::other(format!("cannot mount the volume for restic: {error}")))?;
    if access == READ_LIVE && rustix::fs::statvfs(place)?.f_flag.bits() & ST_NOSYMFOLLOW == 0 {
        return Err(io::Error::other("a backup without a pause needs Linux 5.10 or later"));
    }
    Err(Command::new(program).args(arguments).exec())
}
