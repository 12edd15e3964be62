//! The signals of a helper that has no async runtime. Set them up before any thread is started, which inherits the mask.

use std::fs::File;
use std::io::{self, Read as _};
use std::mem::MaybeUninit;
use std::os::fd::{FromRawFd as _, OwnedFd};
use std::ptr;

use rustix::process::Signal;

/// The highest number of a signal.
const SIGNAL_MAX: i32 = 64;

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
///
/// # Errors
/// The process is out of descriptors.
pub fn receive_signals(signals: &[Signal]) -> io::Result<File> {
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
pub fn next_signal(mut signals: &File) -> Option<i32> {
    let mut info = [0; size_of::<libc::signalfd_siginfo>()];
    signals.read_exact(&mut info).ok()?;
    info.first_chunk().copied().map(i32::from_ne_bytes)
}

/// Gives all signals their default action, and blocks none.
pub fn reset_signals() {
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
