//! The parts of a copy that both of its roles use: the header, the record, the disk's queue and the outputs.

pub(crate) mod stamps;

use std::collections::{BTreeSet, VecDeque};

use self::stamps::Stamps;
use crate::disk::{DiskQueue, DiskTask, Then};
use crate::header::{CopyHeader, StreamPosition};
use crate::ids::CopyId;
use crate::message::{LinkId, Message, RequestId};
use crate::planted::{Bug, is_planted};
use crate::promise::GivenPromises;
use crate::record::MirrorRecord;
use crate::settings::MirrorSettings;
use crate::space::DiskSpace;

/// The state in which a process finds its copy.
#[derive(Debug, Clone, Default)]
pub struct CopyStart {
    /// The stored header.
    pub header: CopyHeader,
    /// The stored stamp of each chunk. It may be shorter than the image.
    pub stamps: Vec<u64>,
    /// The time, after the end of any earlier process of this copy.
    pub now_ms: u64,
    /// A random number, from which the process draws its stamps.
    pub random: u64,
}

/// Something that the caller of the state machine has to do, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Connects to a copy. Messages for the link may follow before it is established.
    Dial(LinkId, CopyId),
    /// Sends a message. It must not be lost unless all later ones are lost too.
    Send(LinkId, Message),
    /// Closes a connection.
    HangUp(LinkId),
    /// Reports success to the file system.
    Acknowledge(RequestId),
    /// Reports an I/O error to the file system. This copy is no longer the writer.
    Reject(RequestId),
    /// A comparison of the whole volume with a copy has ended.
    Compared {
        /// The other copy.
        copy: CopyId,
        /// The size of the chunks that still differ.
        differing_bytes: u64,
    },
    /// A resync has sent its last repair.
    Resynced {
        /// The other copy.
        copy: CopyId,
        /// The bytes of all its repairs.
        sent_bytes: u64,
    },
}

#[derive(Debug)]
pub(crate) struct LocalCopy {
    pub settings: MirrorSettings,
    pub now_ms: u64,
    /// The newest committed record that the node has passed on.
    pub record: MirrorRecord,
    /// The header as it will be when the disk's queue is empty.
    pub header: CopyHeader,
    /// The header that the disk has confirmed last.
    pub stored: CopyHeader,
    /// The state of the volume that the image equals when the disk's queue is empty.
    pub position: Option<StreamPosition>,
    pub promises: GivenPromises,
    pub stamps: Stamps,
    /// None unless the volume is thin.
    pub space: Option<DiskSpace>,
    pub disk: DiskQueue,
    pub outputs: VecDeque<Output>,
    pub problem: Option<String>,
    /// The last resync failed because the disk had no room for the undo log, so the next one keeps none.
    pub has_no_room_for_undo: bool,
    /// The copies that cannot be dialed.
    pub without_address: BTreeSet<CopyId>,
    links: u64,
}

impl LocalCopy {
    pub fn new(start: CopyStart, settings: MirrorSettings) -> Self {
        let (header, mut disk) = (start.header, DiskQueue::default());
        if header.promise_ms.is_some() && !is_planted(Bug::TrustsUnsyncedClear) {
            // The process before this one may have cleared stamps without a sync.
            disk.push_clear(0..0);
        }
        Self {
            settings,
            now_ms: start.now_ms,
            promises: GivenPromises::at_start(&header, start.now_ms),
            stamps: Stamps::new(start.stamps, start.random),
            record: MirrorRecord::default(),
            position: header.token,
            stored: header.clone(),
            header,
            space: None,
            disk,
            outputs: VecDeque::new(),
            problem: None,
            has_no_room_for_undo: false,
            without_address: BTreeSet::new(),
            links: 0,
        }
    }

    pub fn new_link(&mut self) -> LinkId {
        self.links += 1;
        LinkId(self.links)
    }

    pub fn send(&mut self, link: LinkId, message: Message) {
        self.outputs.push_back(Output::Send(link, message));
    }

    pub fn hang_up(&mut self, link: LinkId) {
        self.outputs.push_back(Output::HangUp(link));
    }

    /// Stores the header after everything that is queued.
    pub fn store(&mut self, then: Then) {
        self.disk.push(DiskTask::Store(self.header.clone()), then);
    }

    /// Syncs the image, and then stores the header.
    pub fn sync_and_store(&mut self, then: Then) {
        self.disk.push(DiskTask::Sync, Then::Nothing);
        self.store(then);
    }

    /// Extends the image to the committed size. The caller stores the header.
    pub fn reserve(&mut self, size_bytes: u64) {
        if self.header.size_bytes < size_bytes {
            self.disk.push(DiskTask::Reserve(size_bytes), Then::Nothing);
            self.header.size_bytes = size_bytes;
        }
    }
}
