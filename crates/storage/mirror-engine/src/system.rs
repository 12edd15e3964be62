//! The system calls that have no safe form: the ioctls of loop devices and of trimming, mapping memory, and waiting
//! for a signal.
//!
//! Rejected: the program `losetup`. It cannot reach a file in another mount namespace, and it leaks the device if its
//! caller dies before the mount.

#![allow(unsafe_code, reason = "see above")]

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;

use rustix::mm::{Advice, MapFlags, ProtFlags};

/// From `linux/loop.h`.
const LOOP_SET_CAPACITY: libc::Ioctl = 0x4C07;
const LOOP_CONFIGURE: libc::Ioctl = 0x4C0A;
const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4C82;
/// From `linux/fs.h`.
const FITRIM: libc::Ioctl = 0xC018_5879_u32 as libc::Ioctl;
const LO_FLAGS_AUTOCLEAR: u32 = 4;
const LO_FLAGS_DIRECT_IO: u32 = 16;
/// Another process can take a free loop device first.
const ATTACH_ATTEMPTS_MAX: usize = 64;
/// The size of a transparent huge page where ordinary pages have 4 KiB.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// `struct loop_config`, with the unused fields of `struct loop_info64` as padding.
#[repr(C)]
struct LoopConfig {
    fd: u32,
    block_size: u32,
    before_flags: [u32; 13],
    flags: u32,
    after_flags: [u64; 30],
}

const _: () = assert!(size_of::<LoopConfig>() == 304);

/// A loop device that clears itself once this value and its mounts are gone.
pub(crate) struct LoopDevice {
    pub path: PathBuf,
    pub file: File,
}

fn checked(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(result)
}

/// Attaches a free loop device to a file, with direct I/O.
pub(crate) fn attach_loop_device(backing: &File, block_bytes: u32) -> io::Result<LoopDevice> {
    let control = File::open("/dev/loop-control")?;
    let config = LoopConfig {
        fd: backing.as_raw_fd().cast_unsigned(),
        block_size: block_bytes,
        before_flags: [0; 13],
        flags: LO_FLAGS_AUTOCLEAR | LO_FLAGS_DIRECT_IO,
        after_flags: [0; 30],
    };
    for _ in 0..ATTACH_ATTEMPTS_MAX {
        // SAFETY: the request has no argument.
        let number = checked(unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE, 0) })?;
        let path = PathBuf::from(format!("/dev/loop{number}"));
        let file = File::options().read(true).write(true).open(&path)?;
        // SAFETY: the kernel only reads the argument, which has the layout and the size that it expects.
        match checked(unsafe { libc::ioctl(file.as_raw_fd(), LOOP_CONFIGURE, &raw const config) }) {
            Ok(_) => return Ok(LoopDevice { path, file }),
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::ErrorKind::ResourceBusy.into())
}

/// Makes a loop device as large as its file.
pub(crate) fn update_capacity(device: &File) -> io::Result<()> {
    // SAFETY: the request has no argument.
    checked(unsafe { libc::ioctl(device.as_raw_fd(), LOOP_SET_CAPACITY, 0) }).map(drop)
}

/// Discards the free blocks in a range of the file system that holds this folder.
pub(crate) fn trim(folder: &File, offset: u64, length: u64) -> io::Result<()> {
    // `struct fstrim_range`, whose last field is the shortest run that counts.
    let mut range = [offset, length, 0];
    // SAFETY: the argument has the layout and the size that the kernel reads and writes.
    checked(unsafe { libc::ioctl(folder.as_raw_fd(), FITRIM, &raw mut range) }).map(drop)
}

/// Returns memory that is never freed: one huge page if the kernel grants one, and otherwise ordinary pages.
///
/// It allows huge pages only during the call. They would inflate the stacks and the heap of an engine, which are locked.
pub(crate) fn map_huge_page() -> io::Result<&'static mut [u8]> {
    // Twice the size holds an aligned page. The rest is never touched, so it takes no memory.
    let (length, access) = (2 * HUGE_PAGE_BYTES, ProtFlags::READ | ProtFlags::WRITE);
    // SAFETY: the mapping is new, filled with zeros, and never removed. The advice does not change its content.
    let mapping = unsafe {
        let address = rustix::mm::mmap_anonymous(std::ptr::null_mut(), length, access, MapFlags::PRIVATE)?;
        let _ = rustix::mm::madvise(address, length, Advice::LinuxHugepage);
        std::slice::from_raw_parts_mut(address.cast::<u8>(), length)
    };
    let start = mapping.as_ptr().addr().wrapping_neg() % HUGE_PAGE_BYTES;
    let page = &mut mapping[start..][..HUGE_PAGE_BYTES];
    let _ = rustix::thread::disable_transparent_huge_pages(false);
    // The first write decides the size of the page.
    page[0] = 1;
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    Ok(page)
}

/// The signals that ask a process to exit.
pub(crate) struct StopSignals(libc::sigset_t);

impl StopSignals {
    /// Blocks them in this thread, and in all that it starts later.
    pub fn block() -> Self {
        let mut set = MaybeUninit::uninit();
        // SAFETY: `sigemptyset` initializes the set, which the other calls only use while they run.
        unsafe {
            libc::sigemptyset(set.as_mut_ptr());
            for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP] {
                libc::sigaddset(set.as_mut_ptr(), signal);
            }
            libc::pthread_sigmask(libc::SIG_BLOCK, set.as_ptr(), std::ptr::null_mut());
            Self(set.assume_init())
        }
    }

    /// Waits for one of them.
    pub fn wait(&self) {
        let mut signal = 0;
        // SAFETY: both pointers are valid during the call.
        unsafe { libc::sigwait(&raw const self.0, &raw mut signal) };
    }
}
