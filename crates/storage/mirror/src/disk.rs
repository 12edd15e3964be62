//! The work of a copy's disk: one queue, of which one task runs at a time.
//!
//! The order is the protocol's only means of durability: a header is stored after the sync that it relies on, and an
//! answer is sent after both. A failure empties the queue, so nothing ever builds on a task that failed.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use crate::header::CopyHeader;
use crate::message::{Digest, Extent, ImageWrite, LinkId, Message, RequestId, StampRun};

/// The most writes in one task.
const BATCH_WRITES_MAX: usize = 64;

/// A task for the disk of a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskTask {
    /// Writes to the image, in order. The writes need not be durable.
    Write {
        /// The writes.
        writes: Vec<ImageWrite>,
        /// The former bytes have to be durable in the undo log first, unless it has them already.
        keeps_undo: bool,
    },
    /// Makes the image durable.
    Sync,
    /// Replaces the header, atomically and durably.
    Store(CopyHeader),
    /// Returns [`DiskAnswer::Data`].
    Read(Extent),
    /// Returns [`DiskAnswer::Digest`].
    Hash(Extent),
    /// Returns [`Digest::ZEROS`] if the range is a hole, and otherwise [`Digest::UNREAD`].
    Probe(Extent),
    /// Extends the image with zeros to this size, durably. Unless the volume is thin, it also reserves the space.
    Reserve(u64),
    /// Creates a file system of this size in the image.
    Format(u64),
    /// Writes the undo log back to the image.
    Undo,
    /// Deletes the undo log, durably.
    DiscardUndo,
    /// Clears the stamps of these chunks, which may reach beyond the image, and makes all stamps durable.
    ClearStamps(Vec<Range<u64>>),
    /// Stores stamps, durably. A disk without room for them may leave them out.
    Stamp(Vec<StampRun>),
}

/// The result of a [`DiskTask`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskAnswer {
    /// The task has no other result.
    Done,
    /// The bytes that were read.
    Data(Bytes),
    /// The hash of the bytes that were read.
    Digest(Digest),
}

/// The failure of a [`DiskTask`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskFault {
    /// The disk has no space left.
    pub is_full: bool,
    /// A sentence for people.
    pub message: String,
}

/// The step that follows a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Then {
    Nothing,
    /// Sends an answer to the writer.
    Answer(LinkId, Message),
    /// Sends the digest to the writer.
    AnswerDigest(LinkId),
    /// The copy works again, and tells the writer that it is whole.
    AnswerWhole(LinkId),
    /// Stores the larger size, and tells the writer if there is a link. A failure only postpones the growth.
    Grown(Option<LinkId>),
    /// A step of the writer of this epoch.
    Writer(u64, WriterStep),
}

/// The steps of a writer that wait for its own disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriterStep {
    EpochStored,
    Written(RequestId),
    Synced { sequence: u64 },
    MembersStored,
    Hashed(LinkId, Extent),
    Read(LinkId),
    Sealed,
}

/// The task that runs, and the steps that follow it.
#[derive(Debug)]
pub(crate) struct RunningTask {
    pub task: DiskTask,
    pub steps: Vec<Then>,
}

/// The queue. An entry without a task only waits for the entries before it.
#[derive(Debug, Default)]
pub(crate) struct DiskQueue {
    waiting: VecDeque<(Option<DiskTask>, Then)>,
    running: Option<RunningTask>,
}

impl DiskQueue {
    pub fn push(&mut self, task: DiskTask, then: Then) {
        self.waiting.push_back((Some(task), then));
    }

    pub fn push_write(&mut self, write: ImageWrite, keeps_undo: bool, then: Then) {
        let writes = vec![write];
        self.push(DiskTask::Write { writes, keeps_undo }, then);
    }

    /// Clears stamps as early as possible, so that one sync serves all writes that wait. Returns true if it takes a sync
    /// of its own.
    pub fn push_clear(&mut self, chunks: Range<u64>) -> bool {
        let mut tasks = self.waiting.iter_mut().filter_map(|(task, _)| task.as_mut());
        let last = tasks.rfind(|task| matches!(task, DiskTask::ClearStamps(_) | DiskTask::Stamp(_)));
        if let Some(DiskTask::ClearStamps(earlier)) = last {
            earlier.push(chunks);
            return false;
        }
        self.push(DiskTask::ClearStamps(vec![chunks]), Then::Nothing);
        true
    }

    /// Adds a step that follows all tasks so far.
    pub fn push_step(&mut self, then: Then) {
        self.waiting.push_back((None, then));
    }

    /// Returns a step that has nothing left to wait for.
    pub fn pop_step(&mut self) -> Option<Then> {
        let is_idle = self.running.is_none();
        let (_, then) = self.waiting.pop_front_if(|(task, _)| is_idle && task.is_none())?;
        Some(then)
    }

    /// Returns true if [`Self::start`] would return a task.
    pub fn can_start(&self) -> bool {
        self.running.is_none() && self.waiting.front().is_some_and(|(task, _)| task.is_some())
    }

    /// Starts the next task, unless one runs. Adjacent writes become one task.
    pub fn start(&mut self) -> Option<DiskTask> {
        if !self.can_start() {
            return None;
        }
        let (task, then) = self.waiting.pop_front()?;
        let (mut task, mut steps) = (task?, vec![then]);
        while let DiskTask::Write { writes, keeps_undo } = &mut task
            && writes.len() < BATCH_WRITES_MAX
            && let Some((
                Some(DiskTask::Write {
                    writes: more,
                    keeps_undo: also,
                }),
                then,
            )) = self.waiting.front_mut()
            && also == keeps_undo
        {
            writes.append(more);
            steps.push(std::mem::replace(then, Then::Nothing));
            self.waiting.pop_front();
        }
        self.running = Some(RunningTask {
            task: task.clone(),
            steps,
        });
        Some(task)
    }

    pub fn finish(&mut self) -> Option<RunningTask> {
        self.running.take()
    }

    /// Forgets everything that waits, and the steps after the task that runs. Returns the header that this task stores.
    pub fn clear(&mut self) -> Option<CopyHeader> {
        self.waiting.clear();
        let running = self.running.as_mut()?;
        running.steps.clear();
        match &running.task {
            DiskTask::Store(header) => Some(header.clone()),
            _ => None,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.running.is_none() && self.waiting.is_empty()
    }
}
