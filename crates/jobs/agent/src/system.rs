//! The system calls of supervisors that have no safe form.
//!
//! Only the processes of `revoada task` call these. They have a single thread, so a child may run any code after
//! `fork`. Rejected: a second program between the supervisor and the task, which would run as root with the task's
//! environment.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::ptr;

use rustix::process::{Pid, Signal, set_parent_process_death_signal};
use rustix::thread::UnshareFlags;

/// The highest number of a signal.
const SIGNAL_MAX: i32 = 64;

/// Closes all descriptors but the standard three. Call it before the process opens any.
pub(crate) fn close_inherited() {
    let open = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let numbers: Vec<i32> = open
        .filter_map(|file| file.file_name().to_str()?.parse().ok())
        .collect();
    for number in numbers.into_iter().filter(|number| *number > 2) {
        // SAFETY: no value that is used again owns the descriptor.
        unsafe { libc::close(number) };
    }
}

/// Blocks exactly these signals, and returns their set.
fn block(signals: &[Signal]) -> libc::sigset_t {
    let mut set = MaybeUninit::uninit();
    // SAFETY: `sigemptyset` initializes the set, which the other calls only use while they run.
    unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        for signal in signals {
            libc::sigaddset(set.as_mut_ptr(), signal.as_raw());
        }
        libc::sigprocmask(libc::SIG_SETMASK, set.as_ptr(), ptr::null_mut());
        set.assume_init()
    }
}

/// Blocks these signals, and returns a descriptor from which they are read instead (signalfd(2)).
pub(crate) fn receive_signals(signals: &[Signal]) -> io::Result<File> {
    let set = block(signals);
    // SAFETY: the default action runs no code of this process, and the new descriptor has no other owner.
    unsafe {
        // An ignored SIGCHLD is inherited, and would discard the exit codes of children.
        libc::signal(libc::SIGCHLD, libc::SIG_DFL);
        match libc::signalfd(-1, &set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK) {
            -1 => Err(io::Error::last_os_error()),
            number => Ok(OwnedFd::from_raw_fd(number).into()),
        }
    }
}

/// Returns the number of the next signal from [`receive_signals`], if one has arrived.
pub(crate) fn next_signal(mut signals: &File) -> Option<i32> {
    let mut info = [0; size_of::<libc::signalfd_siginfo>()];
    signals.read_exact(&mut info).ok()?;
    info.first_chunk().copied().map(i32::from_ne_bytes)
}

/// Gives all signals their default action, and blocks none.
pub(crate) fn reset_signals() {
    // Not by the C library, which refuses the two signals that its own `posix_spawn` leaves ignored.
    let (default, mask_bytes) = ([0_u64; 4], size_of::<u64>());
    for signal in 1..=SIGNAL_MAX {
        // SAFETY: a `struct sigaction` of zeros is the default action, which runs no code of this process.
        unsafe {
            libc::syscall(
                libc::SYS_rt_sigaction,
                signal,
                default.as_ptr(),
                ptr::null::<u64>(),
                mask_bytes,
            )
        };
    }
    block(&[]);
}

/// Starts a child that the kernel kills when this process ends. `prepare` runs in the child, before it becomes the
/// program. The caller reaps it.
pub(crate) fn spawn(
    mut command: Command,
    prepare: Box<dyn Fn() -> Result<(), String> + Send + Sync>,
) -> Result<Pid, String> {
    let (mut reasons, reason) = io::pipe().map_err(|error| format!("cannot create a pipe: {error}"))?;
    let before_exec = move || {
        if let Err(text) = prepare() {
            (&reason).write_all(&text.as_bytes()[..text.len().min(libc::PIPE_BUF)])?;
            return Err(io::ErrorKind::Other.into());
        }
        reset_signals();
        // Last, because a change of the user clears it.
        Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
    };
    // SAFETY: this process has one thread, so no lock is held in the child.
    let started = unsafe { command.pre_exec(before_exec) }.spawn();
    let program = command.get_program().to_owned();
    drop(command);
    started.map(|child| Pid::from_child(&child)).map_err(|error| {
        let mut text = Vec::new();
        match reasons.read_to_end(&mut text) {
            Ok(1..) => String::from_utf8_lossy(&text).into_owned(),
            _ if error.kind() == io::ErrorKind::NotFound => {
                format!("cannot run {program:?}: it or its interpreter does not exist on this node; check `command`")
            }
            _ => format!("cannot run {program:?}: {error}"),
        }
    })
}

/// Moves this process to new namespaces.
pub(crate) fn unshare(namespaces: UnshareFlags) -> io::Result<()> {
    // SAFETY: the table of descriptors stays shared.
    Ok(unsafe { rustix::thread::unshare_unsafe(namespaces - UnshareFlags::FILES) }?)
}

/// Puts all further children into a new PID namespace. Its first process only reaps orphans, and ends with this
/// process; the kernel then kills all others. A task as the first process would ignore each signal that it does not
/// handle.
pub(crate) fn start_pid_namespace() -> io::Result<()> {
    use std::io::{Read as _, Write as _};
    let (mut reader, mut writer) = io::pipe()?;
    unshare(UnshareFlags::NEWPID)?;
    // SAFETY: this process has one thread, and the child never returns to the owners of the descriptors that it closes.
    unsafe {
        match libc::fork() {
            -1 => Err(io::Error::last_os_error()),
            0 => {
                let _ = set_parent_process_death_signal(Some(Signal::KILL));
                // No signal comes if the parent has ended before that. Then nobody reads.
                drop(reader);
                if writer.write_all(&[0]).is_err() {
                    libc::_exit(0);
                }
                close_inherited();
                for standard in 0..=2 {
                    libc::close(standard);
                }
                libc::signal(libc::SIGCHLD, libc::SIG_IGN);
                loop {
                    libc::pause();
                }
            }
            _ => {
                drop(writer);
                reader.read_exact(&mut [0])
            }
        }
    }
}

/// Makes a mount and all mounts below it read-only (mount_setattr(2), since Linux 5.12).
pub(crate) fn make_read_only(mount: BorrowedFd<'_>) -> io::Result<()> {
    // `struct mount_attr`, which sets `MOUNT_ATTR_RDONLY` and `MOUNT_ATTR_NOSUID`.
    let attributes: [u64; 4] = [0x1 | 0x2, 0, 0, 0];
    let flags = libc::AT_EMPTY_PATH | libc::AT_RECURSIVE;
    // SAFETY: the kernel reads the path and the struct, whose size it is given.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            c"".as_ptr(),
            flags,
            attributes.as_ptr(),
            size_of_val(&attributes),
        )
    };
    if result == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}
