//! The FUSE file under the loop device.
//!
//! A session belongs to one epoch. Once the state machine has left that epoch, every request fails.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Config, Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, InitFlags,
    KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite, Request, Session,
    SessionACL, WriteFlags,
};
use parking_lot::MutexGuard;
use revoada_mirror::{Extent, ImageWrite, Input, RequestId};
use rustix::mount::{MountFlags, UnmountFlags};

use super::{DiskWork, Engine, State, spawn};
use crate::buffers::{self, BLOCK_BYTES, Buffer, TRANSFER_BYTES_MAX};
use crate::error::Doing as _;
use crate::fencing::FUSE_TYPE;
use crate::{folder, store};

const THREADS: usize = 4;
/// The requests that the kernel may have outstanding.
const BACKGROUND_REQUESTS_MAX: u16 = 128;
/// The bytes of unanswered writes above which further ones stay in the kernel.
const UNANSWERED_BYTES_MAX: usize = 4 << 20;

/// The mounted FUSE file.
pub(super) struct FuseSession {
    pub epoch: u64,
    /// A loop device, or the helper that attaches one, has the file open.
    pub is_open: bool,
    /// 0 until a helper has mounted the file system.
    pub mounted_size_bytes: u64,
    pub growth_needs_remount: bool,
}

/// A request that the state machine has not answered.
pub(super) enum PendingRequest {
    Write(ReplyWrite, u32),
    /// A flush or a discard.
    Plain(ReplyEmpty),
}

impl PendingRequest {
    pub fn bytes(&self) -> usize {
        match self {
            Self::Write(_, bytes) => *bytes as usize,
            Self::Plain(_) => 0,
        }
    }

    pub fn answer(self, is_done: bool) {
        match self {
            Self::Write(reply, bytes) if is_done => reply.written(bytes),
            Self::Write(reply, _) => reply.error(Errno::EIO),
            Self::Plain(reply) if is_done => reply.ok(),
            Self::Plain(reply) => reply.error(Errno::EIO),
        }
    }
}

impl Engine {
    /// Mounts the FUSE file for the open epoch, unless that is done.
    pub(super) fn start_session(self: &Arc<Self>) -> io::Result<()> {
        let _mounting = self.mounting.lock();
        if self.state.lock().live_session().is_some() {
            return Ok(());
        }
        self.remove_session();
        let epoch = self.state.lock().machine.open_epoch();
        let epoch = epoch.ok_or_else(|| io::Error::other("the copy is no longer the writer"))?;
        buffers::preallocate();
        let point = self.folder.join(folder::DEVICE);
        File::options().append(true).create(true).open(&point)?;
        let device = File::options()
            .read(true)
            .write(true)
            .open("/dev/fuse")
            .doing("open /dev/fuse")?;
        let options = CString::new(format!(
            "fd={},rootmode=100600,user_id=0,group_id=0",
            device.as_raw_fd()
        ))?;
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        rustix::mount::mount("revoada-mirror", &point, FUSE_TYPE, flags, options.as_c_str())
            .doing("mount the FUSE file")?;
        self.state.lock().session = Some(FuseSession {
            epoch,
            is_open: false,
            mounted_size_bytes: 0,
            growth_needs_remount: false,
        });
        let mut config = Config::default();
        config.n_threads = Some(THREADS);
        let engine = self.clone();
        let file = BlockFile {
            engine: engine.clone(),
            epoch,
        };
        let started = Session::from_fd(file, device.into(), SessionACL::Owner, config).and_then(|session| {
            spawn("mirror-fuse", move || {
                drop(session.run());
                engine.end_session(epoch);
            })
        });
        started
            .inspect_err(|_| self.remove_session())
            .doing("serve the FUSE file")
    }

    /// Stops writing after the connection of this epoch was aborted.
    fn end_session(self: &Arc<Self>, epoch: u64) {
        let _mounting = self.mounting.lock();
        let mut state = self.state.lock();
        if state.session.as_ref().is_some_and(|session| session.epoch == epoch) {
            if state.machine.open_epoch() == Some(epoch) {
                self.feed(&mut state, Input::Abort, DiskWork::Background);
            }
            drop(state);
            self.remove_session();
        }
    }

    /// Aborts the connection and unmounts the FUSE file. The caller holds `mounting`.
    pub(super) fn remove_session(&self) {
        if self.state.lock().session.take().is_some() {
            let _ = rustix::mount::unmount(
                self.folder.join(folder::DEVICE),
                UnmountFlags::FORCE | UnmountFlags::DETACH,
            );
            self.status_changed.notify_all();
        }
    }
}

struct BlockFile {
    engine: Arc<Engine>,
    epoch: u64,
}

impl BlockFile {
    fn is_current(&self) -> bool {
        self.engine.open_epoch.load(Ordering::Acquire) == self.epoch
    }

    /// Registers a request. Returns none if it has been refused.
    fn admit(&self, state: &mut MutexGuard<'_, State>, request: PendingRequest) -> Option<RequestId> {
        if !self.is_current() {
            request.answer(false);
            return None;
        }
        state.last_request += 1;
        state.unanswered_bytes += request.bytes();
        let id = RequestId(state.last_request);
        state.requests.insert(id, request);
        Some(id)
    }

    /// Notes whether the file is open. Returns false if that is no change.
    fn set_open(&self, is_open: bool) -> bool {
        let mut state = self.engine.state.lock();
        let session = state.session.as_mut().filter(|session| session.epoch == self.epoch);
        self.engine.status_changed.notify_all();
        session.is_some_and(|session| {
            session.mounted_size_bytes *= u64::from(is_open);
            std::mem::replace(&mut session.is_open, is_open) != is_open
        })
    }
}

impl Filesystem for BlockFile {
    /// Sets no request timeout: a flush may wait for a copy or for Raft for as long as it takes.
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let _ = config.add_capabilities(InitFlags::FUSE_ASYNC_DIO);
        let _ = config.set_max_write(TRANSFER_BYTES_MAX as u32);
        let _ = config.set_max_background(BACKGROUND_REQUESTS_MAX);
        Ok(())
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let size = self.engine.state.lock().machine.record().size_bytes;
        let attributes = FileAttr {
            ino,
            size,
            blocks: size / 512,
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
        reply.attr(&Duration::ZERO, &attributes);
    }

    /// Allows one user, because two loop devices would mount the file system twice and destroy it.
    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        if !self.set_open(true) {
            return reply.error(Errno::EBUSY);
        }
        let flags = FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_NOFLUSH | FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES;
        reply.opened(FileHandle(0), flags);
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.set_open(false);
        reply.ok();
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
        let length = u64::from(size);
        let read = || self.engine.image.read(Extent { offset, length });
        match self.engine.watching_disk(read).doing("read the image") {
            // Checked after the read, because another writer may have begun to overwrite the image.
            _ if !self.is_current() => reply.error(Errno::EIO),
            Ok(bytes) => reply.data(&bytes),
            Err(error) => {
                self.engine
                    .handle(Input::ReadFailed(store::fault(&error)), DiskWork::Background);
                reply.error(Errno::EIO);
            }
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
        let mut buffer = Buffer::new(data.len());
        buffer.copy_from_slice(data);
        let mut state = self.engine.state.lock();
        self.engine
            .has_room
            .wait_while(&mut state, |state| state.unanswered_bytes >= UNANSWERED_BYTES_MAX);
        if let Some(id) = self.admit(&mut state, PendingRequest::Write(reply, data.len() as u32)) {
            let write = ImageWrite::of_data(offset, buffer.freeze());
            self.engine
                .feed(&mut state, Input::Write(id, write), DiskWork::for_write(data.len()));
        }
    }

    /// This must never answer `ENOSYS`, as the library does by default. The kernel would report success for this and all
    /// later flushes without asking again.
    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let mut state = self.engine.state.lock();
        if let Some(id) = self.admit(&mut state, PendingRequest::Plain(reply)) {
            self.engine.feed(&mut state, Input::Flush(id), DiskWork::Inline);
        }
    }

    /// Discards a range of a thin volume. Any other volume refuses, because that would release its reserved space.
    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        if !self.engine.is_thin || !mode.contains(FallocateFlags::FALLOC_FL_PUNCH_HOLE) {
            return reply.error(Errno::EOPNOTSUPP);
        }
        // After each mount, ext4 trims all its free space again.
        match self.engine.image.without_outer_holes(Extent { offset, length }) {
            None if self.is_current() => reply.ok(),
            None => reply.error(Errno::EIO),
            Some(extent) => {
                let mut state = self.engine.state.lock();
                if let Some(id) = self.admit(&mut state, PendingRequest::Plain(reply)) {
                    let input = Input::Write(id, ImageWrite::of_hole(extent));
                    self.engine.feed(&mut state, input, DiskWork::Background);
                }
            }
        }
    }
}
