//! The entry points of processes that have no agent: the hidden command `revoada task`, and the end of a node's tasks.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use revoada_core::error::ErrorChain;
use revoada_supervise::reservation::{Demotion, Tenant};
use revoada_system::helper::cgroup;

use crate::supervisor::{self, guard, halt};
use crate::{backup, confinement, containers, folders, mirrors, volumes};

/// Runs a supervisor or another process of the agent, by the arguments behind `revoada task`. Call it before any thread is
/// started, and before any file is opened: most of them close all descriptors but the standard three.
pub fn helper_main(arguments: &[OsString]) -> ExitCode {
    let (name, rest) = arguments.split_first().unzip();
    let result = match (name.and_then(|name| name.to_str()), rest.unwrap_or_default()) {
        (Some("tenant"), [program, rest @ ..]) => {
            cgroup::leave_service();
            Demotion::of(Tenant::Program).apply();
            Err(Command::new(program).args(rest).exec())
        }
        (Some("enter"), rest) => return confinement::enter_main(rest),
        (Some("supervise"), [folder]) => supervisor::supervise_main(folder.as_ref()),
        (Some("guard"), [device]) => guard::guard_main(device.as_ref()),
        (Some("mirror-guard"), [folder]) => mirrors::guard::process::main(folder.as_ref()),
        (Some("sync"), [folder]) => mirrors::syncing::main(folder.as_ref()),
        (Some("volume"), [mode, folder]) => crate::volume_program::main(mode, folder.as_ref()),
        (Some("files"), [folder]) => containers::files_program::main(folder.as_ref(), None),
        (Some("files"), [folder, order]) => containers::files_program::main(folder.as_ref(), Some(order.as_ref())),
        (Some("survey"), [mode, folder, since_ns, skipped @ ..]) => {
            crate::volume_program::survey_main(mode, folder.as_ref(), since_ns, skipped)
        }
        (Some("mounted"), [access, volume, place, command @ ..]) => {
            backup::mount::main(access, volume.as_ref(), place.as_ref(), command)
        }
        (Some("put-back"), [step, work, path]) => backup::put_back::main(step, work.as_ref(), path.as_ref()),
        (Some("pause"), [folder, limit_ms, containers @ ..]) => {
            backup::pause::main(folder.as_ref(), limit_ms, containers)
        }
        (Some("freeze"), [folder, limit_ms, uids @ ..]) => backup::freeze::main(folder.as_ref(), limit_ms, uids),
        (Some("probe"), [folder]) => confinement::probe_main(folder.as_ref()).map_err(io::Error::other),
        _ => {
            eprintln!("only nodes run `revoada task`; to run a job, use `revoada apply -f FILE`");
            return ExitCode::from(2);
        }
    };
    result.map_or_else(
        |error| {
            eprintln!("{}", ErrorChain(&error));
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

/// Ends all tasks, containers, supervisors and engines of copies and the switch of the agent with this folder, whose node
/// does not run, and waits for that: as their jobs say if `gently`, for 30 s at most, otherwise as a power loss does. Returns
/// their number; 0 without the folder.
///
/// # Errors
/// A process survives SIGKILL, or the engine does not delete a container.
pub fn kill_tasks(folder: &Path, gently: bool) -> io::Result<usize> {
    // A task that waits for a stalled volume survives SIGKILL.
    let cut = if gently {
        Ok(())
    } else {
        mirrors::folders::stop_all(folder, false)
    };
    let count = halt::halt(folder, &folders::allocation_ids(folder), gently);
    let switch = revoada_switch::end_switch(&folder.join(revoada_switch::FOLDER_NAME));
    revoada_holder::lender::stop(folder);
    let removed = containers::remove_all(folder).and(mirrors::binding::unbind_all(folder));
    let stopped = mirrors::folders::stop_all(folder, gently);
    mirrors::guard::forget_all(folder);
    cut.and(removed).and(switch).and(stopped).and(count)
}

/// Makes all I/O fail on the mirrored volumes that the agent with this folder has mounted. It waits for no engine.
pub fn abort_mirrors(folder: &Path) {
    for id in mirrors::folders::copy_ids(folder) {
        revoada_mirror_engine::abort(&mirrors::folders::of_copy(folder, id));
    }
}

/// Stops the tasks of the agent with this folder gently, and unmounts its mirrored volumes, if it has any mounted. Its other
/// copies keep answering their writers, until [`kill_tasks`].
///
/// # Errors
/// As for [`kill_tasks`].
pub fn stop_writers(folder: &Path) -> io::Result<()> {
    let mounted = mirrors::folders::mounted_copies(folder);
    if mounted.is_empty() {
        return Ok(());
    }
    halt::halt(folder, &folders::allocation_ids(folder), true)?;
    containers::remove_all(folder)?;
    mirrors::binding::unbind_all(folder)?;
    mirrors::folders::stop_engines(&mounted, true)
}

/// Deletes the named volumes of the agent with this folder from the container engine, after [`kill_tasks`] and before
/// the folder is deleted.
///
/// # Errors
/// The engine does not answer, or a container uses one of them.
pub fn delete_volumes(folder: &Path) -> io::Result<()> {
    volumes::remove_all(folder)
}
