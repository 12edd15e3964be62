//! The start of the ingress process.

use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::ExitCode;

use rustix::io::Errno;
use rustix::process::{self, DumpableBehavior, Gid, Resource, Uid};
use rustix::thread::{self, CapabilitySet, CapabilitySets};
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::limits::{TimeLimits, WORKERS_MAX};
use crate::server::{ServerSettings, serve};

/// The user and the group `nobody`.
const NOBODY: u32 = 65_534;

/// Runs the ingress process. Its standard input is the listening socket of the [control protocol](crate::control), and
/// `network_folder` has the sockets that lead to containers.
///
/// The process must have no other thread, because only the calling thread and its children give up root.
pub fn process_main(network_folder: &Path) -> ExitCode {
    match run(network_folder) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the ingress cannot start: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(network_folder: &Path) -> io::Result<()> {
    let control = io::stdin().as_fd().try_clone_to_owned()?;
    if rustix::net::sockopt::socket_acceptconn(&control) != Ok(true) {
        return Err(io::Error::other(
            "only nodes run this command; use `revoada ingress enable`",
        ));
    }
    rustix::io::ioctl_fionbio(&control, true)?;
    // Without root it could not pass the folders above.
    std::env::set_current_dir(network_folder)?;
    let mut files = process::getrlimit(Resource::Nofile);
    files.current = files.maximum;
    // A lower limit only means fewer connections.
    let _ = process::setrlimit(Resource::Nofile, files);
    // Huge pages would multiply its memory. A kernel that does not know the call has none.
    let _ = thread::disable_transparent_huge_pages(true);
    give_up_privileges()?;
    // The other half of the processors is left to the services.
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let settings = ServerSettings {
        network_folder: ".".into(),
        workers: (processors / 2).clamp(1, WORKERS_MAX),
        limits: TimeLimits::default(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let stop = async move { terminate.recv().await.unwrap_or_default() };
        serve(UnixListener::from_std(control.into())?, settings, stop).await
    });
    // The check of a password is not waited for.
    runtime.shutdown_background();
    result
}

fn give_up_privileges() -> io::Result<()> {
    if process::geteuid().is_root() {
        let (user, group) = (Uid::from_raw(NOBODY), Gid::from_raw(NOBODY));
        let changed = thread::set_thread_res_gid(group, group, group)
            .and_then(|()| thread::set_thread_groups(&[]))
            .and_then(|()| thread::set_thread_res_uid(user, user, user));
        match changed {
            // The root of a user namespace with only one user is an ordinary user of the machine.
            Ok(()) | Err(Errno::INVAL) => {}
            Err(error) => return Err(io::Error::other(format!("cannot become the user nobody: {error}"))),
        }
    }
    let none = CapabilitySets {
        effective: CapabilitySet::empty(),
        permitted: CapabilitySet::empty(),
        inheritable: CapabilitySet::empty(),
    };
    thread::set_capabilities(None, none)?;
    thread::set_no_new_privs(true)?;
    // Other processes of the same user must not read the keys of certificates from its memory.
    Ok(process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}
