//! The hidden command `revoada task mirror`: an engine, or one of its helpers.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;

use revoada_system::helper;

use crate::mounting::{self, MountOutcome};
use crate::{engine, thin_mount, trial};

/// The exit code of the helper `mount` for [`MountOutcome::OpenAgain`].
pub(crate) const OPEN_AGAIN: u8 = 3;

/// Runs `revoada task mirror ARGUMENTS`. Call it before any thread is started, and before any file is opened: it closes
/// all descriptors but the standard three.
pub fn engine_main(arguments: &[OsString]) -> ExitCode {
    let done = |()| ExitCode::SUCCESS;
    let (command, folder) = match arguments {
        [command, folder] => (command.to_str(), Path::new(folder)),
        _ => (None, Path::new("")),
    };
    if command == Some("serve") {
        helper::detach(c"revoada-mirror");
    } else {
        helper::close_inherited();
        // A restart of the node must not cut a mount or a check of the file system short.
        helper::cgroup::leave_service();
    }
    let result = match command {
        Some("serve") => engine::serve(folder).map(done),
        Some("trial") => trial::run(folder).map(done),
        Some("trial-engine") => engine::serve_trial(folder).map(done),
        Some("mount") => mounting::mount(folder).map(|outcome| match outcome {
            MountOutcome::Mounted => ExitCode::SUCCESS,
            MountOutcome::OpenAgain => ExitCode::from(OPEN_AGAIN),
        }),
        Some("resize") => mounting::resize(folder).map(done),
        Some("trim") => thin_mount::trim(folder).map(done),
        Some("unmount") => mounting::unmount(folder).map(done),
        Some("stop") => mounting::stop_blocking(folder, true).map(done),
        _ => Err(io::Error::other(
            "only nodes run `revoada task mirror`; see `revoada volume --help`",
        )),
    };
    result.unwrap_or_else(|error| {
        drop(writeln!(io::stderr(), "{error}"));
        ExitCode::FAILURE
    })
}
