//! Ending a mount without the help of its engine.
//!
//! A process that waits for a stalled volume survives SIGKILL. It ends once the FUSE connection is aborted. The number of
//! the connection is read from the mounts of the running engine. Rejected: storing it, because the kernel gives the number
//! to another connection as soon as this one is gone.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use rustix::process::{Flock, FlockType, Pid, Signal};

use crate::folder;

/// The type of the FUSE file in the table of mounts.
pub(crate) const FUSE_TYPE: &str = "fuse.revoada-mirror";

/// Returns the process that holds the engine's lock. The engine itself must not call this: it would lose the lock.
pub(crate) fn engine_pid(folder: &Path) -> Option<Pid> {
    let lock = File::open(folder.join(folder::ENGINE_LOCK)).ok()?;
    rustix::process::fcntl_getlk(&lock, &Flock::from(FlockType::WriteLock))
        .ok()??
        .pid
}

/// Returns the path by which this process reaches a file of the copy in the engine's mount namespace.
pub(crate) fn in_engine(engine: Pid, folder: &Path, name: &str) -> io::Result<PathBuf> {
    let mut path = PathBuf::from(format!("/proc/{}/root", engine.as_raw_pid())).into_os_string();
    path.push(folder.canonicalize()?.join(name));
    Ok(path.into())
}

/// Returns the number of the engine's FUSE connection, which is the minor device number of its mount.
fn connection(engine: Pid) -> Option<u32> {
    let table = fs::read(format!("/proc/{}/mountinfo", engine.as_raw_pid())).ok()?;
    let (table, marker) = (String::from_utf8_lossy(&table), format!(" - {FUSE_TYPE} "));
    let line = table.lines().find(|line| line.contains(&marker))?;
    line.split(' ').nth(2)?.strip_prefix("0:")?.parse().ok()
}

/// Makes all I/O on the mounted volume of this copy fail, at once and for good. To the volume, that is a crash of its
/// writer. Returns false if the copy is not mounted.
///
/// It does not wait for the engine, so it also works if that hangs.
pub fn abort(folder: &Path) -> bool {
    let Some((engine, number)) = engine_pid(folder).and_then(|engine| Some((engine, connection(engine)?))) else {
        return false;
    };
    let switch = in_engine(engine, folder, folder::CONNECTIONS).and_then(|connections| {
        File::options()
            .write(true)
            .open(connections.join(format!("{number}/abort")))
    });
    // The file belongs to the connection that had the number when it was opened.
    if connection(engine) == Some(number) && switch.and_then(|mut switch| switch.write_all(b"1")).is_err() {
        let _ = rustix::process::kill_process(engine, Signal::KILL);
    }
    true
}
