//! The file system of a volume, through the programs of e2fsprogs.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use revoada_system::search_path::find_program;

use crate::error::Doing as _;

/// The programs that a node needs.
pub(crate) const PROGRAMS: [&str; 3] = ["mke2fs", "e2fsck", "resize2fs"];
/// The features are listed in full, because the defaults of a new machine may be unknown to the kernel of an old one.
const FEATURES: &str = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,\
                        large_file,huge_file,dir_nlink,extra_isize,metadata_csum";
/// The size of a block group.
const GROUP_BYTES: u64 = 128 << 20;
/// ext4 leaves out a last group that is too small for its own tables. Those are smaller than this.
const GROUP_OVERHEAD_BYTES_MAX: u64 = 8 << 20;

/// Returns the folders in which the programs are searched.
pub(crate) fn search_path() -> OsString {
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    path.push(":/usr/sbin:/sbin");
    path
}

pub(crate) fn find(program: &str) -> Option<PathBuf> {
    find_program(program, &search_path())
}

/// Runs a program on a device. Exit codes up to `code_max` are a success.
fn run(program: &str, options: &[&str], device: &Path, more: &[&str], code_max: i32) -> io::Result<()> {
    let path = find(program).ok_or_else(|| io::Error::other(format!("{program} is missing; install e2fsprogs")))?;
    let mut command = Command::new(path);
    command.args(options).arg(device).args(more).stdin(Stdio::null());
    let output = command.output().doing(format_args!("start {program}"))?;
    if output.status.code().is_some_and(|code| code <= code_max) {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    let text: Vec<&str> = text.split_whitespace().collect();
    Err(io::Error::other(format!(
        "{program} failed with {}: {}",
        output.status,
        text.join(" ")
    )))
}

/// Creates the file system in an image.
pub(crate) fn format(image: &Path, size_bytes: u64) -> io::Result<()> {
    // Lazy initialization would send all inode tables through the mirror later. A discard would release the space.
    let extended = "lazy_itable_init=0,lazy_journal_init=0,nodiscard";
    let layout = ["-t", "ext4", "-b", "4096", "-I", "256", "-i", "16384", "-m", "0"];
    let options = [&["-q", "-F", "-O", FEATURES, "-E", extended], &layout[..]].concat();
    run("mke2fs", &options, image, &[&format!("{}k", size_bytes >> 10)], 0)
}

/// Returns true if the file system could use more of its device.
pub(crate) fn can_grow(device: &File, device_bytes: u64) -> io::Result<bool> {
    // `s_blocks_count_lo` and `s_blocks_count_hi` of the superblock, which begins at byte 1024.
    let mut superblock = [0; 0x154];
    device.read_exact_at(&mut superblock, 1024)?;
    let field = |at: usize| u64::from(u32::from_le_bytes(std::array::from_fn(|index| superblock[at + index])));
    let bytes = (field(0x150) << 32 | field(0x4)).saturating_mul(4096);
    let slack = if bytes % GROUP_BYTES == 0 {
        GROUP_OVERHEAD_BYTES_MAX
    } else {
        0
    };
    Ok(bytes.saturating_add(slack) < device_bytes)
}

/// Grows a mounted file system. The kernel refuses that without `CAP_SYS_RESOURCE`.
pub(crate) fn grow_mounted(device: &Path) -> io::Result<()> {
    run("resize2fs", &[], device, &[], 0)
}

/// Grows a file system that is not mounted.
pub(crate) fn grow_unmounted(device: &Path) -> io::Result<()> {
    // 1 means that it has corrected something harmless.
    run("e2fsck", &["-f", "-p"], device, &[], 1)?;
    run("resize2fs", &[], device, &[], 0)
}
