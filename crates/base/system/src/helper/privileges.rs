//! The end of root's rights, for helpers that read what strangers send.

use std::io;

use rustix::io::Errno;
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{self, CapabilitySet, CapabilitySets};

/// The id of the user `nobody` and of its group.
const NOBODY: u32 = 65_534;

/// Gives up all capabilities for good, and makes root the user `nobody`. It changes the calling thread and those that it starts
/// later, so the process must have no other.
///
/// # Errors
/// The kernel refuses a step. The process may still be root then, so it must exit.
pub fn become_nobody() -> io::Result<()> {
    if geteuid().is_root() {
        let (user, group) = (Uid::from_raw(NOBODY), Gid::from_raw(NOBODY));
        let changed = thread::set_thread_res_gid(group, group, group)
            .and_then(|()| thread::set_thread_groups(&[]))
            .and_then(|()| thread::set_thread_res_uid(user, user, user));
        match changed {
            // The root of a user namespace with only one user is an ordinary user of the machine.
            Ok(()) | Err(Errno::INVAL) => {}
            Err(error) => {
                return Err(io::Error::other(format!(
                    "cannot become the user nobody: {error}; give the node the capabilities SETUID and SETGID"
                )));
            }
        }
    }
    let none = CapabilitySets {
        effective: CapabilitySet::empty(),
        permitted: CapabilitySet::empty(),
        inheritable: CapabilitySet::empty(),
    };
    thread::set_capabilities(None, none)?;
    Ok(thread::set_no_new_privs(true)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_keeps_no_capability_and_gets_none_again() {
        let check = || {
            become_nobody().unwrap();
            assert!(thread::capabilities(None).unwrap().permitted.is_empty());
            assert!(thread::no_new_privs().unwrap());
        };
        std::thread::spawn(check).join().unwrap();
    }

    #[test]
    fn root_that_may_not_change_its_user_gets_an_error() {
        let check = || {
            let mut own = thread::capabilities(None).unwrap();
            own.effective -= CapabilitySet::SETUID;
            thread::set_capabilities(None, own).unwrap();
            // In a user namespace without `nobody`, root has no other user to become.
            let users = std::fs::read_to_string("/proc/self/uid_map").unwrap();
            let is_root = geteuid().is_root() && users.split_whitespace().collect::<Vec<_>>()[2..] != ["1"];
            assert_eq!(become_nobody().is_err(), is_root);
        };
        std::thread::spawn(check).join().unwrap();
    }
}
