//! The mounts of this process, from `/proc/self/mountinfo` (proc_pid_mountinfo(5)).
//!
//! The kernel writes a path as its bytes, with blanks and backslashes as octal escapes. Rejected: reading the table as
//! text, which fails as soon as any mount point of the machine is not UTF-8.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// One line of the table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MountTableEntry {
    /// The mount point.
    pub point: PathBuf,
    /// The type of the file system, such as `ext4` or `fuse.sshfs`.
    pub kind: OsString,
    /// The device, or the name of a file system without one.
    pub source: OsString,
}

/// The mounts in the kernel's order, which is usually the oldest first.
#[derive(Debug, Clone, Default)]
pub struct MountTable(Vec<MountTableEntry>);

impl MountTable {
    /// Reads the table of this process.
    pub fn read() -> io::Result<Self> {
        fs::read("/proc/self/mountinfo").map(|table| Self::parse(&table))
    }

    /// Parses a table, and skips lines that are incomplete.
    pub fn parse(table: &[u8]) -> Self {
        Self(table.split(|byte| *byte == b'\n').filter_map(entry).collect())
    }

    /// Returns the mount points in the order for unmounting: the newest first, because it may be inside an older one.
    pub fn newest_first(&self) -> impl Iterator<Item = &Path> {
        self.0.iter().rev().map(|mount| mount.point.as_path())
    }

    /// Returns the mount that holds a path, which has to be absolute and free of links.
    pub fn holder_of(&self, path: &Path) -> Option<&MountTableEntry> {
        let above = self.0.iter().filter(|mount| path.starts_with(&mount.point));
        above.max_by_key(|mount| mount.point.as_os_str().len())
    }
}

fn entry(line: &[u8]) -> Option<MountTableEntry> {
    let mut fields = line.split(|byte| *byte == b' ');
    let point = unescape(fields.nth(4)?)?.into();
    // A hyphen ends the optional fields; the type of the file system follows it.
    let mut rest = fields.skip_while(|field| *field != b"-").skip(1);
    let (kind, source) = (unescape(rest.next()?)?, unescape(rest.next()?)?);
    Some(MountTableEntry { point, kind, source })
}

fn unescape(field: &[u8]) -> Option<OsString> {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut bytes = parts.next()?.to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(3)?;
        bytes.push(u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok()?);
        bytes.extend(rest);
    }
    Some(OsString::from_vec(bytes))
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt as _;

    use super::*;

    const TABLE: &[u8] = b"1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
        2 1 8:2 / /media/caf\xe9 rw shared:1 master:2 - vfat /dev/sdb1 rw\n\
        3 1 8:3 / /mnt/my\\040disk rw shared:3 - ext4 /dev/sdc rw\n\
        4 3 0:5 / /mnt/my\\040disk/a\\134040 rw - tmpfs  rw\n";

    #[test]
    fn mount_points_keep_their_bytes() {
        let table = MountTable::parse(TABLE);
        let points: Vec<&[u8]> = table.newest_first().map(|point| point.as_os_str().as_bytes()).collect();
        assert_eq!(
            points,
            [&br"/mnt/my disk/a\040"[..], b"/mnt/my disk", b"/media/caf\xe9", b"/"]
        );
    }

    #[test]
    fn the_innermost_mount_holds_a_path() {
        let table = MountTable::parse(TABLE);
        let source = |path: &str| table.holder_of(Path::new(path)).unwrap().source.clone();
        assert_eq!(source("/mnt/my disk/data"), "/dev/sdc");
        assert_eq!(source("/mnt/my disks"), "/dev/sda1");
    }
}
