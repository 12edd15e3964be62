//! The files of a copy, which perform the disk tasks of the protocol.

mod image;
mod stamps;
#[cfg(test)]
mod tests;
pub(crate) mod thin;
pub(crate) mod undo;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use revoada_mirror::{
    CopyHeader, CopyId, CopyState, Digest, DiskAnswer, DiskFault, DiskTask, ImageId, MirrorRecord, MirrorSettings,
};
use revoada_net::random::random_bytes;
use revoada_system::durable_file::sync_folder;

pub(crate) use self::image::Image;
use self::stamps::StampFile;
use self::undo::UndoLog;
use crate::error::Doing as _;
use crate::folder::image_path;
use crate::{ext4, header_file};

#[derive(Debug)]
pub(crate) struct CopyStore {
    folder: PathBuf,
    pub image: Arc<Image>,
    undo: Option<UndoLog>,
    stamps: StampFile,
    is_thin: bool,
    /// A resync may punch holes into the journal of a thin copy, and a new one has never had it.
    has_journal: bool,
}

/// Returns an error as the protocol sees it.
pub(crate) fn fault(error: &io::Error) -> DiskFault {
    DiskFault {
        is_full: matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded),
        message: error.to_string(),
    }
}

fn grow(image: &Image, size_bytes: u64, is_thin: bool) -> io::Result<()> {
    if is_thin {
        image.extend(size_bytes)
    } else {
        image.reserve(size_bytes)
    }
}

impl CopyStore {
    /// Opens the copy in a folder, or creates a blank one. It never takes over files that are not this copy's.
    pub fn open(folder: &Path, copy: CopyId, record: &MirrorRecord) -> io::Result<(Self, CopyHeader)> {
        let path = image_path(folder);
        let refusal = |what: &str| {
            let message = format!("{} {what}; move that folder aside to get a new copy", folder.display());
            Err(io::Error::new(io::ErrorKind::InvalidData, message))
        };
        let mut header = match header_file::read_header(folder)? {
            Some(header) if (header.volume, header.copy) == (record.id, copy) => header,
            Some(_) => return refusal("holds another copy"),
            None if path.try_exists()? => return refusal("has an image without a header"),
            None => {
                let header = CopyHeader {
                    volume: record.id,
                    copy,
                    image: ImageId(u64::from_le_bytes(random_bytes()?)),
                    is_thin: record.is_thin,
                    ..CopyHeader::default()
                };
                header_file::create(folder, &header).doing("create the header")?;
                header
            }
        };
        let is_new = header.state == CopyState::Blank && header.size_bytes == 0;
        if !is_new && !path.try_exists()? {
            return refusal("has lost its image");
        }
        let image = Image::open(&path, is_new).doing("open the image")?;
        if is_new {
            grow(&image, record.size_bytes, header.is_thin).doing("reserve the space of the copy")?;
            if header.is_thin {
                let action = "punch holes into the image, as a volume without a size needs";
                image.punch_hole(thin::FIRST_BLOCK).doing(action)?;
            }
            sync_folder(folder)?;
            header.size_bytes = record.size_bytes;
            header_file::store(folder, &header).doing("store the header")?;
        } else if image.size_bytes()? < header.size_bytes {
            return refusal("has a truncated image");
        }
        let store = Self {
            folder: folder.to_owned(),
            image: Arc::new(image),
            undo: None,
            stamps: StampFile::open(folder, header.promise_ms.is_some()).doing("open the stamps")?,
            is_thin: header.is_thin,
            has_journal: false,
        };
        Ok((store, header))
    }

    pub fn read_stamps(&self) -> io::Result<Vec<u64>> {
        self.stamps.read().doing("read the stamps")
    }

    pub fn perform(&mut self, task: &DiskTask) -> io::Result<DiskAnswer> {
        match task {
            DiskTask::Write { writes, keeps_undo } => {
                if *keeps_undo {
                    let mut undo = self.take_undo()?;
                    undo.keep(&self.image, writes).doing("write the undo log")?;
                    self.undo = Some(undo);
                }
                let mut written = self.image.write(writes);
                if written.as_ref().is_err_and(|error| fault(error).is_full) && thin::release_ballast(&self.folder) {
                    written = self.image.write(writes);
                }
                written.doing("write the image")?;
            }
            DiskTask::Sync => self.image.sync().doing("sync the image")?,
            DiskTask::Store(header) => {
                header_file::store(&self.folder, header).doing("store the header")?;
                let may_have_journal = self.is_thin && header.state.is_whole();
                self.has_journal =
                    may_have_journal && (self.has_journal || thin::allocate_journal(&self.image).is_ok());
            }
            DiskTask::Probe(extent) if self.image.is_hole(*extent) => return Ok(DiskAnswer::Digest(Digest::ZEROS)),
            DiskTask::Probe(_) => return Ok(DiskAnswer::Digest(Digest::UNREAD)),
            DiskTask::Read(extent) => return self.image.read(*extent).map(DiskAnswer::Data).doing("read the image"),
            DiskTask::Hash(extent) => return self.image.hash(*extent).map(DiskAnswer::Digest).doing("read the image"),
            DiskTask::Reserve(size_bytes) => grow(&self.image, *size_bytes, self.is_thin).doing("grow the copy")?,
            DiskTask::Format(size_bytes) => {
                ext4::format(&image_path(&self.folder), *size_bytes, self.is_thin).doing("format the volume")?;
                // Some versions of mke2fs zero a range by releasing it.
                grow(&self.image, *size_bytes, self.is_thin).doing("reserve the space of the copy")?;
                self.image.forget_cache();
            }
            DiskTask::Undo => self.take_undo()?.apply(&self.image).doing("undo the resync")?,
            DiskTask::DiscardUndo => {
                self.undo = None;
                UndoLog::discard(&self.folder).doing("delete the undo log")?;
            }
            DiskTask::ClearStamps(chunks) => self.stamps.clear(chunks).doing("clear stamps")?,
            DiskTask::Stamp(runs) => {
                let chunks = self.image.size_bytes()? / MirrorSettings::default().chunk_bytes;
                self.stamps.stamp(runs, chunks).doing("store stamps")?;
            }
        }
        Ok(DiskAnswer::Done)
    }

    fn take_undo(&mut self) -> io::Result<UndoLog> {
        let open = || UndoLog::open(&self.folder).doing("open the undo log");
        self.undo.take().map_or_else(open, Ok)
    }
}
