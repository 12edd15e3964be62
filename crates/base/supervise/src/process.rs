//! Child processes that end with this one.

use std::io;

use rustix::process::{Pid, Signal, getpid, getppid, set_parent_process_death_signal, setsid};
use tokio::process::{Child, Command};

use crate::reservation::{Demotion, Tenant};

/// Starts a process that the kernel kills when this one ends for any reason (`PR_SET_PDEATHSIG`, prctl(2)).
///
/// The kernel counts the end of the *thread* that starts it: call this on one that lasts as long as the process, as the
/// runtime's are.
pub(super) fn spawn(command: &mut Command) -> io::Result<Child> {
    let node = getpid();
    Demotion::of(Tenant::Program).apply_to(command.as_std_mut());
    // SAFETY: between fork and exec only system calls are made, which allocate nothing and take no locks.
    unsafe {
        command.pre_exec(move || end_with(node));
    }
    command.spawn()
}

/// Runs in the new process before it becomes the component. In a session of its own it receives no Ctrl-C, which is
/// meant for the node; the node then stops it in order.
fn end_with(node: Pid) -> io::Result<()> {
    setsid()?;
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // The node may have exited before the parent-death signal was set.
    if getppid() == Some(node) {
        Ok(())
    } else {
        Err(io::ErrorKind::NotFound.into())
    }
}
