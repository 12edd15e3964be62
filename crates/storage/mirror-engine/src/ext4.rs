//! The file system of a volume, through the programs of e2fsprogs.
//!
//! The kernel grows a mounted file system through its journal. `resize2fs` has none, so an unmounted one grows only as far as no
//! file and no inode has to move. It marks the superblock first, and writes the new size and clears the mark last. After a power
//! loss in between, every copy has that mark, and only tables that `e2fsck` can compute again are wrong. Rejected: the undo file
//! of `resize2fs`, which is not meant for power losses, and would not be on the machine that takes over.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use revoada_mirror::Extent;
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
/// The bytes whose groups one block of group descriptors describes.
const DESCRIPTOR_BLOCK_REACH_BYTES: u64 = 64 * GROUP_BYTES;
/// `EXT2_VALID_FS`, without `EXT2_ERROR_FS`.
const CLEAN_STATE: u16 = 1;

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
pub(crate) fn format(image: &Path, size_bytes: u64, is_thin: bool) -> io::Result<()> {
    // Lazy initialization would send all inode tables through the mirror later. After a discard they are holes, and need
    // none; but it would release reserved space. The usual journal of a large disk has 1 GiB.
    let extended: &[&str] = if is_thin {
        &["-E", "lazy_itable_init=0,lazy_journal_init=0,discard", "-J", "size=64"]
    } else {
        &["-E", "lazy_itable_init=0,lazy_journal_init=0,nodiscard"]
    };
    let layout = ["-t", "ext4", "-b", "4096", "-I", "256", "-i", "16384", "-m", "0"];
    let options = [&["-q", "-F", "-O", FEATURES], extended, &layout[..]].concat();
    run("mke2fs", &options, image, &[&format!("{}k", size_bytes >> 10)], 0)
}

/// Returns the ranges of the journal, from the copy of its extent tree in the first block of the file system.
pub(crate) fn journal_extents(first_block: &[u8]) -> Vec<Extent> {
    // `s_jnl_blocks`: a header with a magic number, the number of entries and the depth, and up to four entries.
    let (head, entries) = first_block[1024 + 0x10c..][..60].split_at(12);
    let short = |bytes: &[u8], at: usize| u64::from(u16::from_le_bytes([bytes[at], bytes[at + 1]]));
    let is_leaf = (short(head, 0), short(head, 6)) == (0xf30a, 0);
    let extent = |entry: &[u8]| Extent {
        offset: (short(entry, 6) << 32 | short(entry, 10) << 16 | short(entry, 8)) * 4096,
        length: short(entry, 4) * 4096,
    };
    let count = if is_leaf { short(head, 2) as usize } else { 0 };
    entries.chunks(12).take(count).map(extent).collect()
}

/// The fields of the superblock that decide about growth.
struct Superblock {
    size_bytes: u64,
    /// Number of blocks that are kept free for further group descriptors.
    spare_descriptor_blocks: u16,
    /// It is marked as having errors, and not by the kernel, which counts them.
    is_marked_by_program: bool,
}

impl Superblock {
    fn read(device: &File) -> io::Result<Self> {
        let mut bytes = [0; 0x198];
        device.read_exact_at(&mut bytes, 1024)?;
        let short = |at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
        let long = |at: usize| u64::from(short(at)) | (u64::from(short(at + 2)) << 16);
        Ok(Self {
            // `s_blocks_count_hi` and `s_blocks_count_lo`.
            size_bytes: ((long(0x150) << 32) | long(0x4)).saturating_mul(4096),
            // `s_reserved_gdt_blocks`.
            spare_descriptor_blocks: short(0xce),
            // `s_state` and `s_error_count`.
            is_marked_by_program: short(0x3a) != CLEAN_STATE && long(0x194) == 0,
        })
    }

    fn can_grow(&self, device_bytes: u64) -> bool {
        let slack = if self.size_bytes.is_multiple_of(GROUP_BYTES) {
            GROUP_OVERHEAD_BYTES_MAX
        } else {
            0
        };
        self.size_bytes.saturating_add(slack) < device_bytes
    }

    /// Returns the largest size for which nothing has to move. `resize2fs` leaves an error behind if it uses the last spare block.
    fn reach_bytes(&self) -> u64 {
        let used = self.size_bytes.div_ceil(DESCRIPTOR_BLOCK_REACH_BYTES);
        let spare = u64::from(self.spare_descriptor_blocks.saturating_sub(1));
        (used + spare).saturating_mul(DESCRIPTOR_BLOCK_REACH_BYTES)
    }
}

/// Returns true if the file system could use more of its device.
pub(crate) fn can_grow(device: &File, device_bytes: u64) -> io::Result<bool> {
    Ok(Superblock::read(device)?.can_grow(device_bytes))
}

/// Returns true if [`grow_unmounted`] was cut short, on any machine. The file system then needs [`repair_growth`].
pub(crate) fn has_unfinished_growth(device: &File, device_bytes: u64) -> io::Result<bool> {
    let superblock = Superblock::read(device)?;
    Ok(superblock.is_marked_by_program && superblock.can_grow(device_bytes))
}

/// Runs `e2fsck`, which must not rewrite the extents of files. Its exit code 1 means that it has corrected something.
fn check(device: &Path, answers: &str) -> io::Result<()> {
    run("e2fsck", &["-f", answers, "-E", "no_optimize_extents"], device, &[], 1)
}

/// Brings a file system that is not mounted back to its state before an unfinished growth.
pub(crate) fn repair_growth(device: &Path) -> io::Result<()> {
    check(device, "-y")
}

/// Grows a mounted file system. The kernel refuses that without `CAP_SYS_RESOURCE`.
pub(crate) fn grow_mounted(device: &Path) -> io::Result<()> {
    run("resize2fs", &[], device, &[], 0)
}

/// Grows a file system that is not mounted, as far as that is safe.
pub(crate) fn grow_unmounted(device: &Path, device_bytes: u64) -> io::Result<()> {
    let superblock = Superblock::read(&File::open(device)?)?;
    let size_bytes = device_bytes.min(superblock.reach_bytes());
    if !superblock.can_grow(size_bytes) {
        return Ok(());
    }
    check(device, "-p")?;
    run("resize2fs", &[], device, &[&format!("{}K", size_bytes >> 10)], 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Formats an image of 32 MiB with one file, and enlarges the image. Returns none without e2fsprogs.
    fn enlarged(folder: &Path, device_bytes: u64) -> Option<(PathBuf, File)> {
        find("debugfs")?;
        let (path, rows) = (folder.join("image"), folder.join("rows"));
        let image = File::create_new(&path).unwrap();
        image.set_len(32 * MIB).unwrap();
        format(&path, 32 * MIB, false).unwrap();
        std::fs::write(&rows, "apples").unwrap();
        debug(&path, &format!("write {} rows", rows.display()));
        image.set_len(device_bytes).unwrap();
        Some((path, image))
    }

    fn debug(image: &Path, request: &str) {
        run("debugfs", &["-w", "-R", request], image, &[], 0).unwrap();
    }

    fn is_consistent(image: &Path) -> bool {
        run("e2fsck", &["-f", "-n"], image, &[], 0).is_ok()
    }

    #[test]
    fn a_growth_that_has_lost_its_last_write_is_noticed_repaired_and_repeated() {
        let (folder, device_bytes) = (tempfile::tempdir().unwrap(), 300 * MIB);
        let Some((path, image)) = enlarged(folder.path(), device_bytes) else {
            return;
        };
        assert!(!has_unfinished_growth(&image, device_bytes).unwrap());
        // This is the first write of resize2fs.
        debug(&path, "ssv state 3");
        let mut marked = [0; 4096];
        image.read_exact_at(&mut marked, 0).unwrap();
        grow_unmounted(&path, device_bytes).unwrap();
        image.write_all_at(&marked, 0).unwrap();
        assert!(has_unfinished_growth(&image, device_bytes).unwrap() && !is_consistent(&path));

        repair_growth(&path).unwrap();
        assert!(!has_unfinished_growth(&image, device_bytes).unwrap() && is_consistent(&path));
        grow_unmounted(&path, device_bytes).unwrap();
        assert!(!can_grow(&image, device_bytes).unwrap() && is_consistent(&path));
        let copy = folder.path().join("copy");
        debug(&path, &format!("dump rows {}", copy.display()));
        assert_eq!(std::fs::read_to_string(copy).unwrap(), "apples");
    }

    #[test]
    fn an_unmounted_file_system_grows_only_as_far_as_nothing_moves() {
        let folder = tempfile::tempdir().unwrap();
        let Some((_, image)) = enlarged(folder.path(), 32 * MIB) else {
            return;
        };
        assert_eq!(Superblock::read(&image).unwrap().reach_bytes(), 24 << 30);
    }
}
