//! Ends tasks without an agent, and cleans up after a supervisor that was killed. Everything here blocks.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use revoada_scheduler::WorkId;
use revoada_scheduler::limits::TASKS_OUTLIVE_NODE;
use revoada_system::unix_socket::ShortSocketPath;
use rustix::process::Signal;

use super::protocol::{RECORD, SOCKET, SupervisorOrder, TaskEndCause, TaskExit, TaskRun, line};
use super::{REMOVE_MS_MAX, command_of};
use crate::{cgroups, folders, process_table};

/// Time for which supervisors may take to kill their tasks, before those are killed without them.
const KILL_TIME_MAX: Duration = Duration::from_secs(3);
/// The pause between two checks of processes that have to end.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Kills the processes of a run whose supervisor is dead, and deletes its container and cgroups. Returns false if some
/// are left.
pub(crate) fn clean_up(run: &TaskRun) -> bool {
    if run.boot != process_table::boot_id() {
        return true;
    }
    let has_mirrors = run
        .container
        .as_ref()
        .is_some_and(|container| !container.copies.is_empty());
    let is_dead = holds_within(KILL_TIME_MAX, &mut || !run.kill())
        || (has_mirrors && holds_within(KILL_TIME_MAX, &mut || !run.fence()));
    if let Some(Ok(mut engine)) = run
        .container
        .as_ref()
        .map(|container| command_of(&container.remove).spawn())
    {
        holds_within(Duration::from_millis(REMOVE_MS_MAX), &mut || {
            !matches!(engine.try_wait(), Ok(None))
        });
        drop(engine.kill());
        drop(engine.wait());
    }
    cgroups::remove(&run.cgroups);
    is_dead
}

/// Polls a condition. The last check begins after the limit, since a single one may take longer than that.
fn holds_within(limit: Duration, condition: &mut dyn FnMut() -> bool) -> bool {
    let (start, mut is_last) = (Instant::now(), false);
    while !condition() {
        if std::mem::replace(&mut is_last, start.elapsed() >= limit) {
            return false;
        }
        sleep(POLL_INTERVAL);
    }
    true
}

fn supervisor_folders(agent: &Path, allocations: &[WorkId]) -> Vec<PathBuf> {
    let parents = allocations
        .iter()
        .map(|id| folders::of_runtime(agent, *id).join(folders::SUPERVISORS));
    parents
        .flat_map(fs::read_dir)
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect()
}

/// Sends SIGCONT to the supervisors of an allocation that no runner monitors, so that they enforce their deadlines.
pub(crate) fn wake(agent: &Path, allocation: WorkId) {
    for folder in supervisor_folders(agent, &[allocation]) {
        if let Some(run) = TaskRun::read(&folder).filter(|run| run.boot == process_table::boot_id()) {
            run.supervisor.signal(Signal::CONT);
        }
    }
}

/// Ends the tasks of these allocations, so that the next agent may start them again. Returns the number of those that
/// ran.
pub(crate) fn halt(agent: &Path, allocations: &[WorkId], gently: bool) -> io::Result<usize> {
    let supervisors = supervisor_folders(agent, allocations);
    // All get the order first, so that they stop side by side.
    let mut links = Vec::new();
    for folder in &supervisors {
        match order(folder, gently) {
            Err(error) if super::link::is_absent(&error) => {}
            link => links.push(link),
        }
    }
    let limit = Instant::now() + KILL_TIME_MAX + if gently { TASKS_OUTLIVE_NODE } else { Duration::ZERO };
    for link in links.iter_mut().flatten() {
        drop(link.set_read_timeout(Some(limit.saturating_duration_since(Instant::now()).max(POLL_INTERVAL))));
        drop(io::copy(link, &mut io::sink()));
    }
    let mut result = Ok(links.len());
    for folder in &supervisors {
        result = finish(folder).and(result);
    }
    for id in allocations {
        folders::unmount_below(&folders::of_allocation(agent, *id));
    }
    result
}

fn order(folder: &Path, gently: bool) -> io::Result<UnixStream> {
    let mut link = UnixStream::connect(ShortSocketPath::of(&folder.join(SOCKET))?.path())?;
    link.write_all(&line(&SupervisorOrder::Halt { gently }))?;
    Ok(link)
}

/// Does the work of a supervisor that hangs or was killed.
fn finish(folder: &Path) -> io::Result<()> {
    let Some(mut run) = TaskRun::read(folder).filter(|run| run.exit.is_none() && run.boot == process_table::boot_id())
    else {
        return Ok(());
    };
    run.supervisor.signal(Signal::KILL);
    if !clean_up(&run) {
        let task = folder.file_name().unwrap_or_default();
        return Err(io::Error::other(format!(
            "a process of the task {task:?} survives SIGKILL"
        )));
    }
    run.exit = Some(TaskExit {
        cause: TaskEndCause::Halted,
        ..TaskExit::default()
    });
    // Without it, the next agent counts the end as a failure, and no worse.
    drop(fs::write(folder.join(RECORD), line(&run)));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_that_takes_longer_than_its_limit_is_checked_once_more() {
        let mut answers = [false, true].into_iter();
        assert!(holds_within(Duration::ZERO, &mut || answers.next().unwrap()));
        assert!(!holds_within(Duration::ZERO, &mut || false));
    }
}
