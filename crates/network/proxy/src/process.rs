//! The start of the ingress process.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use revoada_system::helper;
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::limits::{TimeLimits, WORKERS_MAX};
use crate::server::{ServerSettings, serve};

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
    let by_hand = |error: io::Error| io::Error::other(format!("{error}; use `revoada ingress enable`"));
    let control = helper::inherited_listener().map_err(by_hand)?;
    rustix::io::ioctl_fionbio(&control, true)?;
    // Without root it could not pass the folders above.
    std::env::set_current_dir(network_folder)?;
    helper::raise_descriptor_limit();
    // Huge pages would multiply its memory. A kernel that does not know the call has none.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    helper::become_nobody()?;
    // Other processes of the same user must not read the keys of certificates from its memory.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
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
