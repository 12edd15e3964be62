//! The writer of one epoch: it takes over, streams writes to the other copies, and decides when a flush is done.
//!
//! Every input only notes a fact. [`Writer::advance`] then derives everything that is due from the facts, so the order in
//! which they arrive does not matter.

mod changes;
mod growth;
mod membership;
mod peer;
mod promises;
mod resync;
mod stamping;

use std::collections::{BTreeMap, VecDeque};

use self::peer::{Peer, Stage, Stream};
use self::promises::Asking;
use self::resync::{Pace, Resync};
use self::stamping::Stamping;
use crate::disk::{DiskAnswer, DiskTask, Then, WriterStep};
use crate::header::{CopyState, StreamPosition};
use crate::ids::CopyId;
use crate::local::{LocalCopy, Output};
use crate::message::{Digest, Extent, ImageWrite, LinkId, Message, RequestId};
use crate::planted::{Bug, is_planted};
use crate::promise::UserDeadline;
use crate::record::{Change, Members};
use crate::report::{CopyRole, ResyncProgress};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The disk finishes old writes, and stores the epoch.
    TakingOver,
    /// The writer waits for the tokens of the other members, until this time at most, and for the end of its own promises.
    Matching {
        until_ms: u64,
    },
    /// It has proposed the members of its epoch.
    Proposing,
    Open,
    /// The copies store their tokens.
    Sealing {
        is_stored: bool,
    },
}

#[derive(Debug)]
pub(crate) struct Writer {
    pub epoch: u64,
    phase: Phase,
    /// The token of this copy before the epoch.
    token: Option<StreamPosition>,
    peers: BTreeMap<CopyId, Peer>,
    /// The number of writes so far.
    sequence: u64,
    /// The number of writes before the last sync of its own disk that was queued, and that has ended.
    sync_queued: u64,
    synced: u64,
    /// The writes that wait for room in a window, or for a repair.
    waiting: VecDeque<(RequestId, ImageWrite)>,
    /// The writes in the queue of its own disk.
    writing: VecDeque<RequestId>,
    /// The unanswered flushes, each with the number of writes that it covers.
    flushes: VecDeque<(RequestId, u64)>,
    /// The copies that a proposal on the present record could add.
    proposed: Members,
    /// The number of headers with new members in the queue of its own disk.
    unstored_members: usize,
    pub change: Option<Change>,
    pace: Pace,
    reserve_at_ms: Option<u64>,
    should_close: bool,
    /// The clean stop has found no users.
    is_unused: bool,
    /// None in an epoch of the protocol of 0.8.0, as is `stamping`.
    asking: Option<Asking>,
    stamping: Option<Stamping>,
}

impl Writer {
    /// Takes over in the epoch of the record (rule 4). The caller has checked the copy and closed the old stream.
    pub fn take_over(local: &mut LocalCopy) -> Self {
        let (epoch, promise_ms) = (local.record.epoch, local.record.promise_ms);
        if !local.header.state.is_whole() {
            // Formatting and undoing change the image past `LocalCopy::write`.
            local.stamps.doubt();
            // A store that has reported a failure may still have marked the image as whole.
            local.store(Then::Nothing);
        }
        local.clear_doubted_stamps();
        local.reserve(local.record.size_bytes);
        match local.header.state {
            CopyState::Blank => local
                .disk
                .push(DiskTask::Format(local.record.size_bytes), Then::Nothing),
            CopyState::Joining { .. } => local.disk.push(DiskTask::Undo, Then::Nothing),
            CopyState::Whole { .. } => {}
        }
        let header = &mut local.header;
        (header.epoch, header.writer, header.state) = (epoch, Some(header.copy), CopyState::Whole { epoch });
        header.promise_ms = header.promise_ms.max(promise_ms);
        header.members.clone_from(&local.record.in_sync);
        header.members.insert(header.copy, header.image);
        (local.position, local.has_no_room_for_undo) = (header.token, false);
        local.sync_and_store(Then::Writer(epoch, WriterStep::EpochStored));
        local.disk.push(DiskTask::DiscardUndo, Then::Nothing);
        Self {
            epoch,
            phase: Phase::TakingOver,
            token: local.header.token,
            peers: BTreeMap::new(),
            sequence: 0,
            sync_queued: 0,
            synced: 0,
            waiting: VecDeque::new(),
            writing: VecDeque::new(),
            flushes: VecDeque::new(),
            proposed: Members::new(),
            unstored_members: 0,
            change: None,
            pace: Pace::default(),
            reserve_at_ms: None,
            should_close: false,
            is_unused: false,
            asking: promise_ms.map(Asking::new),
            stamping: promise_ms.map(|_| Stamping::new(local)),
        }
    }

    /// Returns true if it accepts writes and flushes.
    pub fn is_open(&self) -> bool {
        self.is_serving() && !self.should_close
    }

    fn is_serving(&self) -> bool {
        self.phase == Phase::Open
    }

    pub fn user_deadline(&self) -> UserDeadline {
        UserDeadline {
            epoch: self.epoch,
            until_ms: self.asking.as_ref().map_or(u64::MAX, |asking| asking.deadline_ms),
        }
    }

    pub fn role(&self, local: &LocalCopy) -> CopyRole {
        match self.phase {
            _ if self.should_close => CopyRole::Closing,
            Phase::Open if has_min_copies(local) => CopyRole::Writer,
            Phase::Open => CopyRole::WaitingForCopies,
            _ => CopyRole::Opening,
        }
    }

    pub fn resyncs(&self) -> BTreeMap<CopyId, ResyncProgress> {
        let progress = |(copy, peer): (&CopyId, &Peer)| {
            let resync = peer.stream.as_ref()?.resync.as_ref()?;
            resync.repairs.then_some((*copy, resync.progress))
        };
        self.peers.iter().filter_map(progress).collect()
    }

    /// Returns the room on the disks of the other members of a thin volume.
    pub fn rooms(&self, local: &LocalCopy) -> impl Iterator<Item = u64> {
        let members = local
            .record
            .in_sync
            .keys()
            .filter_map(|copy| self.peers.get(copy)?.stream.as_ref());
        members.filter_map(|stream| stream.room_bytes.filter(|_| stream.stage == Stage::Whole))
    }

    pub fn write(&mut self, request: RequestId, write: ImageWrite) {
        self.waiting.push_back((request, write));
    }

    /// Sends a marker after the writes so far (rule 2). Those that still wait are unanswered, so the flush need not
    /// cover them.
    pub fn flush(&mut self, local: &mut LocalCopy, request: RequestId) {
        let sequence = self.sequence;
        self.flushes.push_back((request, sequence));
        for peer in self.peers.values_mut() {
            peer.flush(local, sequence);
        }
        if self.sync_queued < sequence {
            self.sync_queued = sequence;
            let then = Then::Writer(self.epoch, WriterStep::Synced { sequence });
            local.disk.push(DiskTask::Sync, then);
        }
    }

    /// Begins a clean stop. Returns false if there is nothing to close, because the epoch has not opened.
    pub fn close(&mut self, has_users: bool) -> bool {
        self.is_unused |= !has_users;
        self.should_close = true;
        matches!(self.phase, Phase::Open | Phase::Sealing { .. })
    }

    /// Returns true when a clean stop is complete.
    pub fn is_closed(&self, local: &LocalCopy) -> bool {
        let mut streams = self.peers.values().filter_map(|peer| peer.stream.as_ref());
        self.phase == Phase::Sealing { is_stored: true } && streams.all(|stream| stream.deadline_ms(local).is_none())
    }

    /// Closes all streams, and fails every unanswered request.
    pub fn end(mut self, local: &mut LocalCopy) {
        if let Some(asking) = self.asking.filter(|_| !self.is_unused) {
            // Its own next epoch has to wait for these users too.
            local.promises.bind(asking.deadline_ms + asking.term.margin_ms());
        }
        for peer in self.peers.values_mut() {
            peer.disconnect(local);
            peer.promises.hang_up(local);
        }
        let waiting = self.waiting.into_iter().map(|(request, _)| request);
        let flushes = self.flushes.into_iter().map(|(request, _)| request);
        local
            .outputs
            .extend(waiting.chain(self.writing).chain(flushes).map(Output::Reject));
    }

    /// Notes that a newer record has settled all proposals so far.
    pub fn settle_proposals(&mut self) {
        self.proposed.clear();
    }

    /// Begins to compare a member with this copy, without repairs.
    pub fn compare(&mut self, local: &LocalCopy, copy: CopyId) {
        if self.is_open()
            && let Some(stream) = self
                .peers
                .get_mut(&copy)
                .and_then(|peer| peer.stream_from(Stage::Whole))
            && stream.resync.is_none()
        {
            stream.resync = Some(Resync::comparison(local.record.size_bytes, false));
        }
    }

    /// Dials absent copies at once.
    pub fn redial(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.dial_at_ms = 0);
    }

    fn peer_on(&mut self, link: LinkId) -> Option<&mut Peer> {
        let is_on_link = |peer: &&mut Peer| peer.stream.as_ref().is_some_and(|stream| stream.link == link);
        self.peers.values_mut().find(is_on_link)
    }

    fn stream_on(&mut self, link: LinkId) -> Option<&mut Stream> {
        self.peer_on(link)?.stream.as_mut()
    }

    pub fn receive(&mut self, local: &mut LocalCopy, link: LinkId, message: Message) {
        if let Some(peer) = self.peer_on(link) {
            peer.receive(local, message);
        } else if let Some(asking) = &self.asking
            && let Some(peer) = self.peers.values_mut().find(|peer| peer.promises.is_on(link))
        {
            peer.promises.receive(local, message, asking.term);
        }
    }

    pub fn disconnected(&mut self, local: &mut LocalCopy, link: LinkId) {
        if let Some(peer) = self.peer_on(link) {
            peer.promises.has_hung_up |= peer.stage() >= Some(Stage::Greeted);
            peer.disconnect(local);
        } else if let Some(peer) = self.peers.values_mut().find(|peer| peer.promises.is_on(link)) {
            peer.promises.hang_up(local);
        }
    }

    /// Takes the step that follows a task of its own disk.
    pub fn step(&mut self, local: &mut LocalCopy, step: WriterStep, answer: &DiskAnswer) {
        let (now_ms, settings) = (local.now_ms, local.settings);
        match (step, answer) {
            (WriterStep::EpochStored, _) => {
                let can_match = self.token.is_some() || is_planted(Bug::KeepsMembersAfterCrash);
                // With stamps, a member that is left out costs only a short resync.
                let wait_ms = self.asking.as_ref().map_or(u64::MAX, |asking| asking.term.wait_ms());
                let until_ms = now_ms
                    + if can_match {
                        settings.patience_ms.min(wait_ms)
                    } else {
                        0
                    };
                self.phase = Phase::Matching { until_ms };
            }
            (WriterStep::Written(request), _) => {
                self.writing.pop_front();
                local.outputs.push_back(Output::Acknowledge(request));
            }
            (WriterStep::Synced { sequence }, _) => self.synced = sequence,
            (WriterStep::MembersStored, _) => self.unstored_members -= 1,
            (WriterStep::Sealed, _) => self.phase = Phase::Sealing { is_stored: true },
            (WriterStep::Hashed(link, extent), DiskAnswer::Digest(digest)) => {
                if ![Digest::ZEROS, Digest::UNREAD].contains(digest) {
                    self.pace.charge(now_ms, extent.length, settings.compare_bytes_per_s);
                }
                if let Some(resync) = self.stream_on(link).and_then(|stream| stream.resync.as_mut()) {
                    resync.push_own(extent, *digest);
                }
            }
            (WriterStep::Read(link), DiskAnswer::Data(data)) => {
                if let Some(stream) = self.stream_on(link) {
                    let sent_bytes = stream.repair(local, data.clone());
                    self.pace.charge(now_ms, sent_bytes, settings.repair_bytes_per_s);
                }
            }
            (WriterStep::Hashed(link, _) | WriterStep::Read(link), _) => self.disconnected(local, link),
        }
    }

    /// Does everything that is due.
    pub fn advance(&mut self, local: &mut LocalCopy) {
        if self.phase == Phase::TakingOver {
            return;
        }
        self.tend_streams(local);
        if self.may_dial() {
            self.ask_for_promises(local);
        }
        let is_free = local.promises.bound_until_ms <= local.now_ms || is_planted(Bug::OpensWithoutWaiting);
        if is_free && let Phase::Matching { until_ms } = self.phase {
            let has_answered = |(copy, peer): (&CopyId, &Peer)| {
                let is_awaited = local.record.in_sync.contains_key(copy) && !local.without_address.contains(copy);
                !is_awaited || peer.stage() == Some(Stage::Greeted)
            };
            if until_ms <= local.now_ms || self.peers.iter().all(has_answered) {
                self.phase = Phase::Proposing;
            }
        }
        if self.phase == Phase::Proposing {
            self.change = Some(Change::Open(self.opening_members(local)));
            if local.record.opened_epoch == self.epoch {
                self.phase = Phase::Open;
                (local.position, local.problem) = (None, None);
                if local.header.token.take().is_some() {
                    local.store(Then::Nothing);
                }
            }
        }
        if self.phase == Phase::Open {
            self.serve(local);
        }
    }

    /// Keeps one stream to each placed copy.
    fn tend_streams(&mut self, local: &mut LocalCopy) {
        for copy in local.record.copies.iter().filter(|copy| **copy != local.header.copy) {
            self.peers.entry(*copy).or_default();
        }
        let may_dial = self.may_dial();
        let promise_ms = self.asking.as_ref().map(|asking| asking.term.0);
        self.peers.retain(|copy, peer| {
            let is_placed = local.record.copies.contains(copy);
            // It joined while the proposal of a larger size was on its way.
            let is_too_small = |stream: &mut Stream| stream.size_bytes < local.record.size_bytes;
            if !is_placed || peer.stream_from(Stage::Joining).is_some_and(is_too_small) {
                peer.disconnect(local);
            }
            if !is_placed {
                peer.promises.hang_up(local);
            }
            peer.check_patience(local);
            if is_placed && may_dial && peer.stream.is_none() && peer.dial_at_ms <= local.now_ms {
                peer.dial(local, *copy, promise_ms);
            }
            is_placed
        });
    }

    fn may_dial(&self) -> bool {
        !matches!(self.phase, Phase::TakingOver | Phase::Sealing { .. })
    }

    fn serve(&mut self, local: &mut LocalCopy) {
        self.start_greeted(local);
        let mut differing = Vec::new();
        for (copy, peer) in &mut self.peers {
            differing.extend(peer.continue_resync(local, *copy, &mut self.pace, self.sequence));
        }
        for chunk in differing {
            self.stamp_apart(local, chunk);
        }
        self.start_writes(local);
        if self.disconnect_silent(local) {
            self.start_writes(local);
        }
        self.stamp_due_chunks(local, false);
        self.announce_members(local);
        let of_size = self.change_of_size(local);
        self.change = self.change_of_members(local).or(of_size);
        self.renew_deadline(local);
        if has_min_copies(local) {
            let durable = self.durable_everywhere(local);
            while let Some((request, _)) = self.flushes.pop_front_if(|(_, sequence)| *sequence <= durable) {
                local.outputs.push_back(Output::Acknowledge(request));
            }
        }
        if self.should_close && self.waiting.is_empty() && self.flushes.is_empty() {
            self.seal(local);
        }
    }

    /// Keeps each copy that has answered the greeting, or lets it join once its drop is committed.
    fn start_greeted(&mut self, local: &mut LocalCopy) {
        let greeted = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.stage() == Some(Stage::Greeted));
        for copy in greeted.map(|(copy, _)| *copy).collect::<Vec<_>>() {
            let (is_identical, may_be_member) = (self.is_identical(local, copy), self.may_be_member(local, copy));
            match self.peers.get_mut(&copy) {
                Some(peer) if is_identical => peer.keep(local),
                Some(peer) if !may_be_member => peer.join(local),
                _ => {}
            }
        }
    }

    /// Puts waiting writes into the queue of its own disk and into every stream, in one order (rule 1).
    fn start_writes(&mut self, local: &mut LocalCopy) {
        while let Some((_, write)) = self.waiting.front()
            && self.has_room(local, write.extent())
            && let Some((request, write)) = self.waiting.pop_front()
        {
            self.sequence += 1;
            let (sequence, extent) = (self.sequence, write.extent());
            for peer in self.peers.values_mut() {
                if let Some(changes) = &mut peer.changes {
                    changes.record(extent, local.settings.range_bytes);
                }
                if let Some(stream) = peer.stream_from(Stage::Joining) {
                    let write = write.clone();
                    stream.send_data(local, extent.length, Message::Write { sequence, write });
                }
            }
            self.writing.push_back(request);
            let then = Then::Writer(self.epoch, WriterStep::Written(request));
            let costs_sync = local.write(write, false, then);
            if let Some(stamping) = &mut self.stamping {
                stamping.note_write(local, extent, sequence, costs_sync);
            }
        }
    }

    fn has_room(&self, local: &LocalCopy, extent: Extent) -> bool {
        self.peers
            .values()
            .filter_map(|peer| peer.stream.as_ref())
            .all(|stream| {
                let is_held = stream.resync.as_ref().is_some_and(|resync| resync.holds(extent));
                stream.unanswered_bytes < local.settings.window_bytes && !is_held
            })
    }

    /// Has every whole copy store the same token (rule 8).
    fn seal(&mut self, local: &mut LocalCopy) {
        self.stamp_due_chunks(local, true);
        let releases = self.asking.is_some() && self.is_unused;
        for peer in self.peers.values_mut() {
            match peer.stream_from(Stage::Finishing) {
                Some(stream) => stream.seal(local, releases),
                None => peer.disconnect(local),
            }
        }
        local.position = Some(StreamPosition {
            epoch: self.epoch,
            sequence: self.sequence,
        });
        local.header.token = local.position;
        local.sync_and_store(Then::Writer(self.epoch, WriterStep::Sealed));
        (self.phase, self.change) = (Phase::Sealing { is_stored: false }, None);
    }

    /// Returns the next time at which [`Self::advance`] has something to do without an input.
    pub fn deadline_ms(&self, local: &LocalCopy) -> Option<u64> {
        let of_peer = |peer: &Peer| match &peer.stream {
            Some(stream) => [
                stream.deadline_ms(local),
                stream.can_resync(local).then(|| self.pace.next_at_ms()),
            ],
            None => [self.may_dial().then_some(peer.dial_at_ms), None],
        };
        let bound_until_ms = local.promises.bound_until_ms;
        let of_phase = match self.phase {
            Phase::Matching { .. } if bound_until_ms > local.now_ms => [Some(bound_until_ms), None],
            Phase::Matching { until_ms } => [Some(until_ms), None],
            Phase::Open => [
                self.reserve_at_ms,
                self.stamping.as_ref().and_then(|stamping| stamping.due_ms(local)),
            ],
            _ => [None, None],
        };
        let of_promises = self.next_asking_ms(local).filter(|_| self.may_dial());
        let all = self.peers.values().flat_map(of_peer).chain(of_phase);
        all.chain([of_promises]).flatten().min()
    }
}

fn has_min_copies(local: &LocalCopy) -> bool {
    local.record.in_sync.len() >= local.record.min_copies as usize
}
