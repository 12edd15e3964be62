//! The writer's view of one other copy, and its stream to that copy.

use std::collections::VecDeque;

use bytes::Bytes;

use super::changes::ChangeLog;
use super::promises::PeerPromises;
use super::resync::{Pace, Piece, Resync};
use super::stamping::share_stamps;
use crate::disk::{DiskTask, Then, WriterStep};
use crate::header::StreamPosition;
use crate::ids::{CopyId, ImageId};
use crate::local::{LocalCopy, Output};
use crate::message::{Hello, ImageWrite, LinkId, Message, Welcome};

/// The writer asks for an answer this often per window, so that a slow copy still shows progress.
const PINGS_PER_WINDOW: u64 = 8;
/// The pause after a timeout doubles this often. Each return of a copy that is too slow stalls the volume again.
const REST_DOUBLINGS_MAX: u32 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// The greeting is unanswered.
    Greeting,
    /// The copy waits to be kept, or for its drop to commit so that it can join.
    Greeted,
    /// It receives writes and repairs.
    Joining,
    /// It has received everything, and is syncing. Flushes wait for it from here on.
    Finishing,
    /// It is identical, and may be a member.
    Whole,
}

/// An unanswered question.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Question {
    Hello,
    Whole { sequence: u64 },
    Flush { sequence: u64 },
    Ping,
    Members,
    Hash,
    Stamps,
    Seal,
}

/// A connection to a copy.
#[derive(Debug)]
pub(super) struct Stream {
    pub link: LinkId,
    pub stage: Stage,
    pub image: ImageId,
    pub size_bytes: u64,
    /// The copy's position when it answered the greeting.
    pub position: Option<StreamPosition>,
    /// The space by which a thin volume may grow on the copy's disk.
    pub room_bytes: Option<u64>,
    pub resync: Option<Resync>,
    /// The copy has been asked for a promise since it answered the greeting.
    pub is_asked: bool,
    /// The open questions, each with the bytes that were sent between it and the one before.
    questions: VecDeque<(Question, u64)>,
    /// The time of the last answer, or of the first question after it.
    progress_at_ms: u64,
    /// The bytes that no answer has covered yet.
    pub unanswered_bytes: u64,
    /// The part of them that was sent after the last question.
    unasked_bytes: u64,
    /// The number of writes before the last marker.
    marked: u64,
}

impl Stream {
    fn ask(&mut self, local: &mut LocalCopy, question: Question, message: Message) {
        if self.questions.is_empty() {
            self.progress_at_ms = local.now_ms;
        }
        self.questions
            .push_back((question, std::mem::take(&mut self.unasked_bytes)));
        local.send(self.link, message);
    }

    /// Sends a write or a repair.
    pub fn send_data(&mut self, local: &mut LocalCopy, bytes: u64, message: Message) {
        local.send(self.link, message);
        self.unanswered_bytes += bytes;
        self.unasked_bytes += bytes;
        if self.unasked_bytes * PINGS_PER_WINDOW >= local.settings.window_bytes {
            self.ask(local, Question::Ping, Message::Ping);
        }
    }

    pub fn announce_members(&mut self, local: &mut LocalCopy) {
        self.ask(local, Question::Members, Message::Members(local.header.members.clone()));
    }

    pub fn has_stored_members(&self) -> bool {
        self.questions
            .iter()
            .all(|(question, _)| *question != Question::Members)
    }

    pub fn seal(&mut self, local: &mut LocalCopy, releases: bool) {
        self.resync = None;
        if releases {
            local.send(self.link, Message::Release);
        }
        self.ask(local, Question::Seal, Message::Seal);
    }

    /// Returns the time at which the writer gives up; none if the copy has answered everything.
    pub fn deadline_ms(&self, local: &LocalCopy) -> Option<u64> {
        (!self.questions.is_empty()).then_some(self.progress_at_ms + local.settings.patience_ms)
    }

    /// Returns true if only the rate limit can hold up the resync. Its share of the window is larger than that of writes,
    /// so they cannot starve it.
    pub fn can_resync(&self, local: &LocalCopy) -> bool {
        self.resync.as_ref().is_some_and(Resync::can_continue)
            && self.unanswered_bytes < 2 * local.settings.window_bytes
    }

    /// Sends a range that the writer's disk has read. Returns the bytes that are not holes.
    pub fn repair(&mut self, local: &mut LocalCopy, data: Bytes) -> u64 {
        let writes = match self.resync.as_mut().and_then(Resync::finish_read) {
            None => Vec::new(),
            Some(extent) if local.record.is_thin => {
                ImageWrite::sparse(extent.offset, &data, local.settings.range_bytes)
            }
            Some(extent) => vec![ImageWrite::of_data(extent.offset, data)],
        };
        let sent_bytes = writes.iter().map(|write| write.data.len() as u64).sum();
        for write in writes {
            self.send_data(local, write.extent().length, Message::Repair(write));
        }
        sent_bytes
    }
}

#[derive(Debug, Default)]
pub(super) struct Peer {
    pub stream: Option<Stream>,
    /// The copy durably holds this number of writes.
    pub durable: u64,
    /// Kept from the moment at which the copy is whole, also while it is absent.
    pub changes: Option<ChangeLog>,
    pub promises: PeerPromises,
    pub dial_at_ms: u64,
    /// The timeouts of its streams in a row.
    timeouts: u32,
}

impl Peer {
    pub fn stage(&self) -> Option<Stage> {
        self.stream.as_ref().map(|stream| stream.stage)
    }

    /// Returns its stream if that has reached a stage.
    pub fn stream_from(&mut self, stage: Stage) -> Option<&mut Stream> {
        self.stream.as_mut().filter(|stream| stream.stage >= stage)
    }

    pub fn dial(&mut self, local: &mut LocalCopy, to: CopyId, promise_ms: Option<u64>) {
        let link = local.new_link();
        local.outputs.push_back(Output::Dial(link, to));
        let hello = Hello {
            volume: local.header.volume,
            writer: local.header.copy,
            to,
            epoch: local.header.epoch,
            members: local.header.members.clone(),
            promise_ms,
            used_bytes: local.space.map(|space| space.used_bytes),
        };
        let stream = self.stream.insert(Stream {
            link,
            stage: Stage::Greeting,
            image: ImageId::default(),
            size_bytes: 0,
            position: None,
            room_bytes: None,
            resync: None,
            is_asked: false,
            questions: VecDeque::new(),
            progress_at_ms: 0,
            unanswered_bytes: 0,
            unasked_bytes: 0,
            marked: 0,
        });
        stream.ask(local, Question::Hello, Message::Hello(hello));
    }

    pub fn disconnect(&mut self, local: &mut LocalCopy) {
        if let Some(stream) = self.stream.take() {
            local.hang_up(stream.link);
            self.dial_at_ms = local.now_ms + local.settings.redial_ms;
        }
    }

    /// Disconnects a copy that has not answered for too long.
    pub fn check_patience(&mut self, local: &mut LocalCopy) {
        let Some(stream) = &self.stream else { return };
        if stream
            .deadline_ms(local)
            .is_some_and(|deadline| deadline <= local.now_ms)
        {
            let has_stalled_writes = stream.stage >= Stage::Joining;
            self.disconnect(local);
            if has_stalled_writes {
                if let Some(doublings) = self.timeouts.checked_sub(1) {
                    self.dial_at_ms += local.settings.rest_ms << doublings.min(REST_DOUBLINGS_MAX);
                }
                self.timeouts += 1;
            }
        }
    }

    /// Continues with a member that is identical at the start of the epoch.
    pub fn keep(&mut self, local: &mut LocalCopy) {
        let Some(stream) = &mut self.stream else { return };
        (stream.stage, self.promises.has_hung_up) = (Stage::Whole, false);
        local.send(stream.link, Message::Keep);
        self.changes = Some(ChangeLog::since(0));
    }

    /// Begins the resync of a copy that is certainly not a member.
    pub fn join(&mut self, local: &mut LocalCopy) {
        let Some(stream) = &mut self.stream else { return };
        let size_bytes = local.record.size_bytes;
        let position = stream.position.filter(|position| position.epoch == local.header.epoch);
        let changes = self.changes.take().zip(position);
        stream.resync = Some(match changes.and_then(|(log, at)| log.missed_after(at.sequence)) {
            Some(ranges) => Resync::of_ranges(ranges, local.settings.range_bytes),
            None if local.record.promise_ms.is_some() => Resync::by_stamps(size_bytes),
            None => Resync::comparison(size_bytes, true),
        });
        stream.stage = Stage::Joining;
        stream.size_bytes = stream.size_bytes.max(size_bytes);
        (self.durable, self.promises.has_hung_up) = (0, false);
        local.send(stream.link, Message::Join { size_bytes });
    }

    /// Sends a marker, unless one follows the last write already.
    pub fn flush(&mut self, local: &mut LocalCopy, sequence: u64) {
        if let Some(stream) = &mut self.stream
            && let Some(changes) = &mut self.changes
            && stream.stage >= Stage::Finishing
            && stream.marked < sequence
        {
            stream.marked = sequence;
            changes.mark(sequence);
            stream.ask(local, Question::Flush { sequence }, Message::Flush);
        }
    }

    /// Continues a resync or a comparison as far as the limits allow. `sequence` is the number of writes so far.
    /// Returns the chunks that the periodic comparison has just found to differ.
    pub fn continue_resync(&mut self, local: &mut LocalCopy, copy: CopyId, pace: &mut Pace, sequence: u64) -> Vec<u64> {
        let Some(stream) = &mut self.stream else {
            return Vec::new();
        };
        let link = stream.link;
        let differing = stream.resync.as_mut().map(|resync| resync.compare(local, link));
        let differing = differing.unwrap_or_default();
        while stream.can_resync(local)
            && pace.next_at_ms() <= local.now_ms
            && let Some(resync) = &mut stream.resync
            && let Some(piece) = resync.next_piece(local)
        {
            match piece {
                Piece::Send(extent) => resync.read(local, link, extent),
                Piece::ListStamps(chunks) => stream.ask(local, Question::Stamps, Message::ListStamps(chunks)),
                Piece::Compare(extent) => {
                    let then = Then::Writer(local.header.epoch, WriterStep::Hashed(link, extent));
                    let (task, question) = if extent.length > local.settings.chunk_bytes {
                        (DiskTask::Probe(extent), Message::Probe(extent))
                    } else {
                        (DiskTask::Hash(extent), Message::Hash(extent))
                    };
                    local.disk.push(task, then);
                    stream.ask(local, Question::Hash, question);
                }
            }
        }
        let Some(resync) = stream.resync.take_if(|resync| resync.is_done()) else {
            return differing;
        };
        if resync.is_comparison() {
            let differing_bytes = resync.differing_bytes;
            local.outputs.push_back(Output::Compared { copy, differing_bytes });
        }
        if resync.repairs {
            let sent_bytes = resync.progress.sent_bytes;
            local.outputs.push_back(Output::Resynced { copy, sent_bytes });
            (stream.stage, stream.marked) = (Stage::Finishing, sequence);
            self.changes = Some(ChangeLog::since(sequence));
            stream.ask(local, Question::Whole { sequence }, Message::Whole { sequence });
            if local.record.promise_ms.is_some() {
                share_stamps(local, stream);
            }
        }
        differing
    }

    /// Handles an answer. One that does not fit the oldest question ends the stream.
    pub fn receive(&mut self, local: &mut LocalCopy, message: Message) {
        let Some(stream) = &mut self.stream else { return };
        if let Message::Reserved { size_bytes } = message {
            stream.size_bytes = size_bytes;
            return;
        }
        if let Message::Room { room_bytes } = message {
            stream.room_bytes = Some(room_bytes);
            return;
        }
        let Some((question, bytes)) = stream.questions.pop_front() else {
            return self.disconnect(local);
        };
        stream.unanswered_bytes -= bytes;
        stream.progress_at_ms = local.now_ms;
        match (question, message) {
            (
                Question::Hello,
                Message::Welcome(Welcome {
                    image,
                    size_bytes,
                    position,
                }),
            ) => {
                (stream.image, stream.size_bytes, stream.position) = (image, size_bytes, position);
                stream.stage = Stage::Greeted;
            }
            (Question::Whole { sequence }, Message::Done) => {
                stream.stage = Stage::Whole;
                self.durable = sequence;
            }
            (Question::Flush { sequence }, Message::Done) => {
                (self.durable, self.timeouts) = (sequence, 0);
                if let Some(changes) = &mut self.changes {
                    changes.confirm(sequence);
                }
            }
            (Question::Hash, Message::Digest(digest)) => {
                if let Some(resync) = &mut stream.resync {
                    resync.push_theirs(digest);
                }
            }
            (Question::Stamps, Message::Stamps(stamps)) => {
                if let Some(resync) = &mut stream.resync {
                    resync.push_stamps(local, &stamps);
                }
            }
            (Question::Ping | Question::Members | Question::Seal, Message::Done) => {}
            _ => self.disconnect(local),
        }
    }
}
