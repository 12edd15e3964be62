//! A copy that follows a writer: it applies one stream in order, and answers only what its disk has confirmed.

use crate::disk::{DiskTask, Then};
use crate::header::{CopyState, StreamPosition};
use crate::local::LocalCopy;
use crate::message::{Extent, Hello, ImageWrite, LinkId, Message, PromiseRequest, Welcome};
use crate::planted::{Bug, is_planted};
use crate::promise::PromiseTerm;
use crate::space::DiskSpace;

/// A message that the protocol does not allow at this point. Its stream is closed.
#[derive(Debug)]
pub(crate) struct Violation;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The writer has not yet said whether this copy stays or joins.
    Greeted,
    Joining,
    Whole,
    Sealed,
}

/// The stream of the present writer.
#[derive(Debug)]
pub(crate) struct Replica {
    pub link: LinkId,
    epoch: u64,
    stage: Stage,
    /// The free space at which a thin copy gives up its resync.
    floor_bytes: u64,
    /// The room that the writer was told last.
    room_bytes: Option<u64>,
}

/// Returns true if the copy follows the sender of this greeting.
pub(crate) fn accepts(local: &LocalCopy, hello: &Hello) -> bool {
    let header = &local.header;
    let is_current = hello.epoch > header.epoch || (hello.epoch == header.epoch && header.writer == Some(hello.writer));
    // A copy that an operator has set aside may know a higher epoch.
    let is_placed = local.record.copies.contains(&hello.writer) && hello.writer != header.copy;
    (hello.volume, hello.to) == (header.volume, header.copy)
        && is_placed
        && (is_current || is_planted(Bug::SkipsEpochCheck))
}

/// Promises to the writer of the copy's own epoch, and ignores any other. It never waits for the disk.
pub(crate) fn promise(local: &mut LocalCopy, link: LinkId, request: PromiseRequest) {
    let header = &local.header;
    let is_current = (request.epoch, Some(request.writer)) == (header.epoch, header.writer)
        && request.epoch >= local.record.epoch
        && request.epoch != local.promises.released_epoch;
    let may_promise = (request.volume, request.to) == (header.volume, header.copy)
        && (is_current || is_planted(Bug::PromisesToLowerEpoch))
        && local.stored.promise_ms >= Some(request.duration_ms);
    if may_promise {
        let (term, image, sent_ms) = (PromiseTerm(request.duration_ms), header.image, request.sent_ms);
        local.promises.bind(local.now_ms.saturating_add(term.wait_ms()));
        local.promises.hears_until_ms = local.now_ms.saturating_add(term.0 / 2);
        local.send(link, Message::Promise { image, sent_ms });
    }
}

/// Returns the problem of a thin copy that would have to join, but has no room for the writer's data.
pub(crate) fn misfit(local: &LocalCopy, hello: &Hello) -> Option<String> {
    let fits = local.space?.fits(hello.used_bytes?);
    let is_member = local.record.in_sync.get(&local.header.copy) == Some(&local.header.image);
    (!fits && !is_member).then(|| "its disk has no room for the volume's data; free some space there".to_owned())
}

impl Replica {
    /// Follows a new stream. The caller has closed the old one, whose writes are finished and synced before the answer.
    pub fn greet(local: &mut LocalCopy, link: LinkId, hello: Hello) -> Self {
        local.clear_doubted_stamps();
        local.header.promise_ms = local.header.promise_ms.max(hello.promise_ms);
        if hello.epoch > local.header.epoch {
            local.header.epoch = hello.epoch;
            local.header.writer = Some(hello.writer);
            local.header.members = hello.members;
        }
        let welcome = Welcome {
            image: local.header.image,
            size_bytes: local.header.size_bytes,
            position: local.position,
        };
        local.sync_and_store(Then::Answer(link, Message::Welcome(welcome)));
        Self {
            link,
            epoch: hello.epoch,
            stage: Stage::Greeted,
            floor_bytes: 0,
            room_bytes: None,
        }
    }

    /// Tells the writer of a thin volume about the disk. Returns true if the copy has to leave for lack of space.
    pub fn watch_space(&mut self, local: &mut LocalCopy) -> bool {
        let Some(space) = local.space else { return false };
        let (room_bytes, record) = (space.room_bytes(), &local.record);
        let is_needed = record.in_sync.contains_key(&local.header.copy) && !record.can_spare_a_member();
        if self.room_bytes.replace(room_bytes) != Some(room_bytes) {
            local.send(self.link, Message::Room { room_bytes });
        }
        match self.stage {
            Stage::Whole => space.is_short() && !is_needed,
            Stage::Joining if space.free_bytes < self.floor_bytes => {
                local.has_no_room_for_undo = true;
                true
            }
            _ => false,
        }
    }

    pub fn receive(&mut self, local: &mut LocalCopy, message: Message) -> Result<(), Violation> {
        let done = Then::Answer(self.link, Message::Done);
        match (self.stage, message) {
            (Stage::Greeted, Message::Keep) if local.header.state.is_whole() => {
                self.become_whole(local, 0);
                local.store(Then::Nothing);
                local.problem = None;
            }
            (Stage::Greeted, Message::Join { size_bytes }) => self.join(local, size_bytes),
            (Stage::Greeted | Stage::Sealed, _) => return Err(Violation),
            (_, Message::Write { sequence, write }) => {
                if local.position.is_some_and(|position| position.sequence + 1 != sequence) {
                    return Err(Violation);
                }
                apply(local, write)?;
                if let Some(position) = &mut local.position {
                    position.sequence = sequence;
                }
            }
            (Stage::Joining, Message::Repair(write)) => apply(local, write)?,
            (Stage::Joining, Message::Whole { sequence }) => {
                self.become_whole(local, sequence);
                local.sync_and_store(Then::AnswerWhole(self.link));
                local.disk.push(DiskTask::DiscardUndo, Then::Nothing);
            }
            (_, Message::Hash(extent)) => {
                check_bounds(local, extent)?;
                local.disk.push(DiskTask::Hash(extent), Then::AnswerDigest(self.link));
            }
            (_, Message::Probe(extent)) => {
                check_bounds(local, extent)?;
                local.disk.push(DiskTask::Probe(extent), Then::AnswerDigest(self.link));
            }
            (_, Message::Flush) => local.disk.push(DiskTask::Sync, done),
            (_, Message::Ping) => local.disk.push_step(done),
            (_, Message::Members(members)) => {
                local.header.members = members;
                local.store(done);
            }
            (_, Message::Reserve { size_bytes }) => {
                local
                    .disk
                    .push(DiskTask::Reserve(size_bytes), Then::Grown(Some(self.link)));
            }
            (Stage::Joining, Message::ListStamps(chunks)) => {
                let stamps = chunks.map(|chunk| local.stamps.get(chunk)).collect();
                local.disk.push_step(Then::Answer(self.link, Message::Stamps(stamps)));
            }
            (stage, Message::Stamp(runs)) if stage == Stage::Whole || is_planted(Bug::JoiningCopyTakesStamps) => {
                let chunks = local.header.size_bytes / local.settings.chunk_bytes;
                // An engine of 0.8.0 would write beneath the stamps, so the header has to keep it out.
                if local.header.promise_ms.is_none() || runs.iter().any(|run| run.chunks.end > chunks) {
                    return Err(Violation);
                }
                local.stamp(runs);
            }
            (Stage::Whole, Message::Release) => local.promises.release(self.epoch),
            (Stage::Whole, Message::Seal) => {
                self.stage = Stage::Sealed;
                local.header.token = local.position;
                local.sync_and_store(done);
            }
            _ => return Err(Violation),
        }
        Ok(())
    }

    /// Marks the image as unusable before its first block is overwritten.
    fn join(&mut self, local: &mut LocalCopy, size_bytes: u64) {
        let keeps_undo = !std::mem::take(&mut local.has_no_room_for_undo);
        let undo_epoch = local.header.state.usable_epoch().filter(|_| keeps_undo);
        if local.header.state.is_whole() {
            // A crash may have left the log of the resync that made it whole.
            local.disk.push(DiskTask::DiscardUndo, Then::Nothing);
        }
        local.reserve(size_bytes);
        local.header.state = CopyState::Joining { undo_epoch };
        (local.header.token, local.position) = (None, None);
        local.store(Then::Nothing);
        if undo_epoch.is_none() {
            local.disk.push(DiskTask::DiscardUndo, Then::Nothing);
        }
        self.floor_bytes = local.space.map_or(0, DiskSpace::resync_floor_bytes);
        self.stage = Stage::Joining;
    }

    fn become_whole(&mut self, local: &mut LocalCopy, sequence: u64) {
        let epoch = self.epoch;
        local.header.state = CopyState::Whole { epoch };
        local.header.token = None;
        local.position = Some(StreamPosition { epoch, sequence });
        self.stage = Stage::Whole;
    }
}

fn apply(local: &mut LocalCopy, write: ImageWrite) -> Result<(), Violation> {
    check_bounds(local, write.extent())?;
    let keeps_undo = matches!(local.header.state, CopyState::Joining { undo_epoch: Some(_) });
    local.write(write, keeps_undo, Then::Nothing);
    Ok(())
}

fn check_bounds(local: &LocalCopy, extent: Extent) -> Result<(), Violation> {
    (extent.end() <= local.header.size_bytes).then_some(()).ok_or(Violation)
}
