//! A disk that loses power: ext4 on a FUSE file whose process keeps unflushed blocks in its memory.
//!
//! Killing processes alone keeps the page cache, so even a program that never flushes would lose nothing. Here a random
//! third of the blocks reaches the image at once, and the rest only with a flush.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use fuser::{
    Config, Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, LockOwner,
    OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite, Request, Session, SessionACL, WriteFlags,
};
use parking_lot::Mutex;
use revoada_net::random::insecure_random_u64;
use revoada_system::mount_table::MountTable;
use rustix::mount::MountFlags;

use crate::tools;

const BLOCK_BYTES: usize = 4096;

/// Mounts the disk in `image` on `folder`, and returns its process. That exits when the disk is unmounted.
///
/// The file `IMAGE.connection` gets the number of its FUSE connection, by which `fusectl` can abort it.
pub fn mount(image: &Path, folder: &Path, size_bytes: u64) -> Result<Child> {
    if !image.exists() {
        File::create(image)?.set_len(size_bytes)?;
        let options = [
            "-q",
            "-t",
            "ext4",
            "-b",
            "4096",
            "-m",
            "0",
            "-E",
            "lazy_itable_init=0,lazy_journal_init=0",
        ];
        tools::run(Command::new("mke2fs").args(options).arg(image))?;
    }
    let point = image.with_added_extension("fuse");
    File::create(&point)?;
    let connection = File::options().read(true).write(true).open("/dev/fuse")?;
    let options = CString::new(format!(
        "fd={},rootmode=100600,user_id=0,group_id=0",
        connection.as_raw_fd()
    ))?;
    rustix::mount::mount("volatile-disk", &point, "fuse", MountFlags::empty(), options.as_c_str())?;
    let process = Command::new("unshare")
        .args(["--mount", "--propagation", "private"])
        .arg(std::env::current_exe()?)
        .arg("serve-disk")
        .arg(image.canonicalize()?)
        .current_dir("/")
        .stdin(connection)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    let number = rustix::fs::minor(point.metadata()?.dev());
    std::fs::write(image.with_added_extension("connection"), format!("{number}\n"))?;
    let mounted = tools::mount_image(&point, folder);
    tools::detach(&point)?;
    mounted?;
    Ok(process?)
}

/// Serves the FUSE connection on the input, in a mount namespace of its own.
pub fn serve(image: &Path) -> Result<()> {
    let image = File::options().read(true).write(true).open(image)?;
    // The last user of a mount flushes it when it exits. Two disks that held each other's would wait for each other.
    for point in MountTable::read()?
        .newest_first()
        .filter(|point| point.parent().is_some())
    {
        drop(tools::detach(point));
    }
    let disk = VolatileDisk {
        size_bytes: image.metadata()?.len(),
        image,
        unflushed: Mutex::default(),
    };
    let connection = io::stdin().as_fd().try_clone_to_owned()?;
    Ok(Session::from_fd(disk, connection, SessionACL::Owner, Config::default())?.run()?)
}

struct VolatileDisk {
    image: File,
    size_bytes: u64,
    /// Blocks by their offsets.
    unflushed: Mutex<BTreeMap<u64, Vec<u8>>>,
}

impl VolatileDisk {
    fn read_blocks(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.image.read_exact_at(&mut bytes, offset)?;
        for (at, block) in self.unflushed.lock().range(offset..offset + length as u64) {
            bytes[(at - offset) as usize..][..BLOCK_BYTES].copy_from_slice(block);
        }
        Ok(bytes)
    }

    fn write_blocks(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut unflushed = self.unflushed.lock();
        for (block, at) in data.chunks(BLOCK_BYTES).zip((offset..).step_by(BLOCK_BYTES)) {
            if insecure_random_u64().is_multiple_of(3) {
                self.image.write_all_at(block, at)?;
                unflushed.remove(&at);
            } else {
                unflushed.insert(at, block.to_vec());
            }
        }
        Ok(())
    }
}

/// The loop device has blocks of this size, and passes whole pages.
fn is_aligned(offset: u64, length: usize) -> bool {
    offset.is_multiple_of(BLOCK_BYTES as u64) && length.is_multiple_of(BLOCK_BYTES)
}

impl Filesystem for VolatileDisk {
    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = FileAttr {
            ino,
            size: self.size_bytes,
            blocks: self.size_bytes / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: BLOCK_BYTES as u32,
            flags: 0,
        };
        reply.attr(&Duration::MAX, &attributes);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_NOFLUSH);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let skipped = offset as usize % BLOCK_BYTES;
        match self.read_blocks(
            offset - skipped as u64,
            (skipped + size as usize).next_multiple_of(BLOCK_BYTES),
        ) {
            Ok(bytes) => reply.data(&bytes[skipped..][..size as usize]),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        if is_aligned(offset, data.len()) && self.write_blocks(offset, data).is_ok() {
            return reply.written(data.len() as u32);
        }
        reply.error(Errno::EIO);
    }

    /// It needs no real sync, because only this process dies.
    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let unflushed = std::mem::take(&mut *self.unflushed.lock());
        match unflushed
            .iter()
            .try_for_each(|(at, block)| self.image.write_all_at(block, *at))
        {
            Ok(()) => reply.ok(),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    fn fallocate(&self, _: &Request, _: INodeNo, _: FileHandle, _: u64, _: u64, _: FallocateFlags, reply: ReplyEmpty) {
        reply.error(Errno::EOPNOTSUPP);
    }
}
