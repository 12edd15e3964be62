//! The two processes of a switch: how they start, give up their privileges, and end.
//!
//! The node starts the *monitor*, whose only work is to start the switch again at once when that is killed. It does so also
//! while the node is down. The monitor keeps the node's user, because a new switch has to read the folder and reach the
//! holders. The switch becomes `nobody` before it reads a packet.
//!
//! Each of them locks a file, and the kernel names the owner of a lock.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::thread::sleep;
use std::time::{Duration, Instant};

use revoada_system::helper;
use rustix::fs::FlockOperation;
use rustix::process::{self, FlockType, Pid, Signal};

use crate::forwarder::Forwarder;
use crate::protocol::{PROTOCOL_VERSION, SwitchLaunch};
use crate::wireguard::SwitchKey;
use crate::{channel, journal};

/// The name of the switch's folder within the folder of the node's agent.
pub const FOLDER_NAME: &str = "switch";
/// The control socket.
pub(crate) const SOCKET_FILE: &str = "socket";
/// The file with the [`SwitchLaunch`].
const LAUNCH_FILE: &str = "launch.json";
/// The file with the errors of both processes.
const LOG_FILE: &str = "log";
const MONITOR_LOCK_FILE: &str = "monitor.lock";
const SWITCH_LOCK_FILE: &str = "switch.lock";
/// The last argument of the switch, which the monitor lacks.
const FORWARD: &str = "forward";
/// The nice value of the switch. All containers of the node wait while it does.
const PRIORITY: i32 = -10;
/// The shortest time between two starts by the monitor.
const START_INTERVAL: Duration = Duration::from_millis(100);
/// The longest wait for a killed process.
const KILL_TIME_MAX: Duration = Duration::from_secs(5);

/// Runs the hidden command `revoada task switch FOLDER`, with the arguments behind `switch`. The standard input is the
/// listener of the control socket. Call it before any thread is started, and before any file is opened.
pub fn switch_main(arguments: &[OsString]) -> ExitCode {
    let result = match arguments {
        [folder] => monitor(folder.as_ref()),
        [folder, role] if role == FORWARD => forward(folder.as_ref()),
        _ => Err(io::Error::other("only nodes run `revoada task switch`")),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn lock(path: &Path) -> io::Result<File> {
    let file = File::create(path)?;
    rustix::fs::fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive)?;
    Ok(file)
}

fn lock_owner(path: &Path) -> io::Result<Option<Pid>> {
    let file = match File::open(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
        file => file?,
    };
    let hidden = || io::Error::other("the switch runs in another PID namespace");
    let lock = process::fcntl_getlk(&file, &FlockType::WriteLock.into())?;
    lock.map(|lock| lock.pid.ok_or_else(hidden)).transpose()
}

fn monitor(folder: &Path) -> io::Result<()> {
    helper::detach(c"revoada-monitor");
    let _lock = lock(&folder.join(MONITOR_LOCK_FILE))?;
    let mut arguments = std::env::args_os();
    // This program, even if its file has been replaced.
    let mut switch = Command::new("/proc/self/exe");
    switch.arg0(arguments.next().unwrap_or_default());
    switch.args(arguments).arg(FORWARD);
    loop {
        let start = Instant::now();
        // It has no work left, or cannot start. A panic has another code, and a signal has none.
        if matches!(switch.status()?.code(), Some(0 | 1)) {
            return Ok(());
        }
        sleep(START_INTERVAL.saturating_sub(start.elapsed()));
    }
}

fn forward(folder: &Path) -> io::Result<()> {
    let _ = rustix::thread::set_name(c"revoada-switch");
    let _lock = lock(&folder.join(SWITCH_LOCK_FILE))?;
    let monitor = process::getppid();
    if lock_owner(&folder.join(MONITOR_LOCK_FILE))? != monitor {
        // `end_switch` has killed the monitor, and may have missed this process.
        return Ok(());
    }
    helper::raise_descriptor_limit();
    let launch: SwitchLaunch = serde_json::from_slice(&std::fs::read(folder.join(LAUNCH_FILE))?)?;
    if launch.protocol != PROTOCOL_VERSION {
        return Err(io::Error::other(
            "the program's file has another version than the node: restart the node",
        ));
    }
    let listener = helper::inherited_listener()?;
    let forwarder = Forwarder::start(launch, SwitchKey::read(folder)?, journal::read(folder), listener)?;
    // This fails for a user without privileges.
    let _ = process::setpriority_process(None, PRIORITY);
    helper::become_nobody()?;
    forwarder.run(|| process::getppid() == monitor)
}

/// Kills the switch with this folder, if one runs, and waits for that. It blocks.
///
/// # Errors
/// A process cannot be killed.
pub fn end_switch(folder: &Path) -> io::Result<()> {
    let deadline = Instant::now() + KILL_TIME_MAX;
    for file in [MONITOR_LOCK_FILE, SWITCH_LOCK_FILE] {
        while let Some(owner) = lock_owner(&folder.join(file))? {
            match process::kill_process(owner, Signal::KILL) {
                Ok(()) | Err(rustix::io::Errno::SRCH) if Instant::now() < deadline => sleep(Duration::from_millis(1)),
                Ok(()) => return Err(io::Error::other("the switch survives SIGKILL")),
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(())
}

/// Ends the old switch, and returns the command of a new one with a connection that waits for it. It blocks.
pub(crate) fn prepare(program: &Path, folder: &Path, launch: &SwitchLaunch) -> io::Result<(Command, OwnedFd)> {
    end_switch(folder)?;
    std::fs::write(folder.join(LAUNCH_FILE), serde_json::to_vec(launch)?)?;
    drop(std::fs::remove_file(folder.join(LOG_FILE)));
    let log = OpenOptions::new()
        .create(true)
        .append(true)
        .open(folder.join(LOG_FILE))?;
    let listener = channel::listen(&folder.join(SOCKET_FILE))?;
    let mut command = helper::command(program);
    command.args(["task", "switch"]).arg(folder).stdin(listener).stderr(log);
    Ok((command, channel::connect(&folder.join(SOCKET_FILE))?))
}

/// Returns the last error that the processes in this folder have printed. It blocks.
pub(crate) fn last_error(folder: &Path) -> Option<String> {
    let log = std::fs::read_to_string(folder.join(LOG_FILE)).ok()?;
    log.lines().next_back().map(str::to_owned)
}
