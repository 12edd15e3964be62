//! A helper's first steps, by which it stops sharing things with its node. Take them before any thread is started.

use std::ffi::CStr;
use std::{fs, io};

use rustix::thread::UnshareFlags;

use super::cgroup;

/// Makes this process independent of its node, and gives it a name in lists of processes. It then survives Ctrl-C, the end of
/// the terminal, and a restart of the node's service. Call it before the process opens any file.
pub fn detach(name: &CStr) {
    close_inherited();
    // This fails for the leader of a process group, which Ctrl-C does not reach either.
    let _ = rustix::process::setsid();
    let _ = rustix::thread::set_name(name);
    cgroup::leave_service();
}

/// Closes all descriptors but the standard three. Call it before the process opens any.
pub fn close_inherited() {
    let open = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let numbers: Vec<i32> = open
        .filter_map(|file| file.file_name().to_str()?.parse().ok())
        .collect();
    for number in numbers.into_iter().filter(|number| *number > 2) {
        // SAFETY: no value that is used again owns the descriptor.
        unsafe { libc::close(number) };
    }
}

/// Moves this process to new namespaces.
///
/// # Errors
/// The process may not create them.
pub fn unshare(namespaces: UnshareFlags) -> io::Result<()> {
    // SAFETY: the table of descriptors stays shared.
    Ok(unsafe { rustix::thread::unshare_unsafe(namespaces - UnshareFlags::FILES) }?)
}
