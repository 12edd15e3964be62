//! The state machine of one copy. It switches between the roles, and handles failures of its disk.

use std::collections::BTreeSet;

use crate::disk::{DiskAnswer, DiskFault, DiskTask, RunningTask, Then};
use crate::header::{CopyHeader, CopyState};
use crate::ids::CopyId;
use crate::local::{CopyStart, LocalCopy, Output};
use crate::message::{Hello, ImageWrite, LinkId, Message, RequestId};
use crate::planted::{Bug, is_planted};
use crate::promise::UserDeadline;
use crate::record::{Change, MirrorRecord, Proposal};
use crate::replica::{self, Replica};
use crate::report::{CopyReport, CopyRole};
use crate::settings::MirrorSettings;
use crate::space::DiskSpace;
use crate::writer::Writer;

/// Something that has happened to a copy.
#[derive(Debug, Clone)]
pub enum Input {
    /// A committed record has arrived. One that is not newer than the last is ignored.
    Record(MirrorRecord),
    /// The node wants to mount the volume. The copy takes over when the record names it as the writer.
    Open,
    /// The file system is unmounted, and the writer should stop cleanly.
    Close {
        /// A process still has the file system, so the promises have to run out.
        has_users: bool,
    },
    /// The mount was aborted. The writer stops at once, as in a crash.
    Abort,
    /// The process is about to exit. It may do so when [`CopyMachine::is_at_rest`].
    Stop,
    /// The file system writes. Reads do not pass through the state machine: they go to the local image.
    Write(RequestId, ImageWrite),
    /// The file system asks that all acknowledged writes become durable.
    Flush(RequestId),
    /// A read of the file system has failed.
    ReadFailed(DiskFault),
    /// The task from [`CopyMachine::start_disk_task`] has ended.
    DiskDone(Result<DiskAnswer, DiskFault>),
    /// A message has arrived.
    Received(LinkId, Message),
    /// A connection has ended, or could not be established.
    Disconnected(LinkId),
    /// The address of a copy has changed, so absent copies are worth another attempt.
    Redial,
    /// The copies that cannot be dialed, because the leader gives no address for them. A new writer opens without waiting
    /// for these.
    WithoutAddress(BTreeSet<CopyId>),
    /// The space of a thin copy has changed. The caller gives the first one before any other input.
    Space(DiskSpace),
    /// The periodic comparison with this member is due.
    Compare(CopyId),
    /// The time of [`CopyMachine::deadline_ms`] has come.
    Tick,
}

#[derive(Debug)]
enum Role {
    Idle,
    Replica(Replica),
    Writer(Box<Writer>),
}

/// One copy of a volume, for the life of one process.
///
/// After each [`handle`](Self::handle), the caller performs all outputs in order, runs the disk's next task if there is
/// one, passes a proposal on to the leader, and sets its timer.
#[derive(Debug)]
pub struct CopyMachine {
    local: LocalCopy,
    role: Role,
    wants_to_write: bool,
    /// The last proposal of a writer that has ended, with its epoch.
    farewell: Option<(u64, Change)>,
    /// After a failure of its disk, the copy takes no role until this time.
    rests_until_ms: u64,
    is_stopping: bool,
}

impl CopyMachine {
    /// Creates the state machine of a copy. Its disk may have a task at once.
    pub fn new(start: CopyStart, settings: MirrorSettings) -> Self {
        Self {
            local: LocalCopy::new(start, settings),
            role: Role::Idle,
            wants_to_write: false,
            farewell: None,
            rests_until_ms: 0,
            is_stopping: false,
        }
    }

    /// Handles an input. The time is that of a monotonic clock that also counts while the machine is suspended. It
    /// matters for progress and for promises, never for durability.
    pub fn handle(&mut self, now_ms: u64, input: Input) {
        self.local.now_ms = now_ms;
        let local = &mut self.local;
        match (input, &mut self.role) {
            (Input::Record(record), _) => self.accept_record(record),
            (Input::Open, _) => self.wants_to_write = !self.is_stopping,
            (Input::Close { has_users }, role) => {
                self.wants_to_write = false;
                if let Role::Writer(writer) = role
                    && !writer.close(has_users)
                {
                    self.leave_role();
                }
            }
            (Input::Abort, Role::Writer(_)) => self.stop_writing(),
            (Input::Abort, _) => self.wants_to_write = false,
            (Input::Stop, _) => self.stop(),
            (Input::Write(request, write), Role::Writer(writer))
                if writer.is_open() && write.extent().end() <= local.record.size_bytes =>
            {
                writer.write(request, write);
            }
            (Input::Flush(request), Role::Writer(writer)) if writer.is_open() => writer.flush(local, request),
            (Input::Write(request, _) | Input::Flush(request), _) => local.outputs.push_back(Output::Reject(request)),
            (Input::ReadFailed(fault), _) => self.fail(fault),
            (Input::DiskDone(result), _) => self.finish_disk_task(result),
            (Input::Received(link, Message::Hello(hello)), _) => self.greet(link, hello),
            (Input::Received(link, Message::Ask(request)), _) => replica::promise(local, link, request),
            (Input::Received(link, message), Role::Writer(writer)) => writer.receive(local, link, message),
            (Input::Received(link, message), Role::Replica(replica)) if replica.link == link => {
                if replica.receive(local, message).is_err() {
                    self.leave_role();
                }
            }
            (Input::Received(link, _), _) => local.hang_up(link),
            (Input::Disconnected(link), Role::Writer(writer)) => writer.disconnected(local, link),
            (Input::Disconnected(link), Role::Replica(replica)) if replica.link == link => self.leave_role(),
            (Input::Redial, Role::Writer(writer)) => writer.redial(),
            (Input::WithoutAddress(copies), _) => local.without_address = copies,
            (Input::Space(space), _) => local.space = Some(space),
            (Input::Compare(copy), Role::Writer(writer)) => writer.compare(local, copy),
            (Input::Disconnected(_) | Input::Redial | Input::Compare(_) | Input::Tick, _) => {}
        }
        self.advance();
    }

    /// Returns the id for a connection that another copy has opened.
    pub fn accept_link(&mut self) -> LinkId {
        self.local.new_link()
    }

    /// Removes the oldest output, and returns it.
    pub fn next_output(&mut self) -> Option<Output> {
        self.local.outputs.pop_front()
    }

    /// Returns the disk's next task; none while one runs. Its result is [`Input::DiskDone`].
    pub fn start_disk_task(&mut self) -> Option<DiskTask> {
        self.local.disk.start()
    }

    /// Returns true if [`Self::start_disk_task`] would return a task.
    pub fn has_disk_task(&self) -> bool {
        self.local.disk.can_start()
    }

    /// Returns the time at which it needs [`Input::Tick`]; none if it only waits for other inputs.
    pub fn deadline_ms(&self) -> Option<u64> {
        let of_role = match &self.role {
            Role::Writer(writer) => writer.deadline_ms(&self.local),
            _ => (self.wants_to_write && self.is_resting()).then_some(self.rests_until_ms),
        };
        let of_hearing = self.hears_writer().then_some(self.local.promises.hears_until_ms);
        of_role.into_iter().chain(of_hearing).min()
    }

    /// Returns the time until which the volume's users may run; none without an open epoch. The caller passes each change
    /// on to the guard.
    pub fn user_deadline(&self) -> Option<UserDeadline> {
        match &self.role {
            Role::Writer(writer) if writer.is_open() => Some(writer.user_deadline()),
            _ => None,
        }
    }

    /// Returns the space by which a thin volume may grow: the least on this disk and, on the writer, on those of the whole
    /// copies.
    pub fn room_bytes(&self) -> Option<u64> {
        let own = self.local.space?.room_bytes();
        Some(match &self.role {
            Role::Writer(writer) => writer.rooms(&self.local).fold(own, u64::min),
            _ => own,
        })
    }

    /// Returns [`CopyReport::hears_writer`].
    pub fn hears_writer(&self) -> bool {
        self.local.now_ms < self.local.promises.hears_until_ms
    }

    /// Returns true if it has a [`CopyReport::problem`].
    pub fn has_problem(&self) -> bool {
        self.local.problem.is_some()
    }

    /// Returns [`CopyReport::lapsing`].
    pub fn lapsing(&self) -> BTreeSet<CopyId> {
        match &self.role {
            Role::Writer(writer) => writer.lapsing(&self.local),
            _ => BTreeSet::new(),
        }
    }

    /// Returns the newest record that it has received.
    pub fn record(&self) -> &MirrorRecord {
        &self.local.record
    }

    /// Returns the header that its disk has confirmed last.
    pub fn stored_header(&self) -> &CopyHeader {
        &self.local.stored
    }

    /// Returns its role.
    pub fn role(&self) -> CopyRole {
        match &self.role {
            Role::Writer(writer) => writer.role(&self.local),
            _ if self.wants_to_write => CopyRole::Opening,
            Role::Replica(_) => CopyRole::Replica,
            Role::Idle => CopyRole::Idle,
        }
    }

    /// Returns the epoch in which it accepts writes; none if it does not. A mount belongs to one epoch.
    pub fn open_epoch(&self) -> Option<u64> {
        self.user_deadline().map(|deadline| deadline.epoch)
    }

    /// Returns true if it has no role, and its disk has nothing to do.
    pub fn is_at_rest(&self) -> bool {
        matches!(self.role, Role::Idle) && self.local.disk.is_empty()
    }

    /// Returns the change that the leader should apply to the record.
    pub fn proposal(&self) -> Option<Proposal> {
        let (record, copy) = (&self.local.record, self.local.header.copy);
        let change = match (&self.role, &self.farewell) {
            _ if !self.is_named_writer() => return None,
            (Role::Writer(writer), _) => writer.change.clone()?,
            (_, Some((_, change))) => change.clone(),
            _ if self.wants_to_write && self.local.header.epoch == record.epoch => Change::NextEpoch,
            _ => return None,
        };
        Some(Proposal {
            volume: record.id,
            copy,
            epoch: record.epoch,
            version: record.version,
            change,
        })
    }

    /// Returns its state for the leader. The results of comparisons are outputs, which the caller keeps.
    pub fn report(&self) -> CopyReport {
        CopyReport {
            header: self.local.stored.clone(),
            record_epoch: self.local.record.epoch.max(self.local.header.epoch),
            role: self.role(),
            proposal: self.proposal(),
            resyncs: match &self.role {
                Role::Writer(writer) => writer.resyncs(),
                _ => Default::default(),
            },
            problem: self.local.problem.clone(),
            hears_writer: self.hears_writer(),
            lapsing: self.lapsing(),
            ..CopyReport::default()
        }
    }

    fn is_named_writer(&self) -> bool {
        self.local.record.writer == Some(self.local.header.copy) && !self.local.record.recovering
    }

    fn is_resting(&self) -> bool {
        self.local.now_ms < self.rests_until_ms
    }

    fn accept_record(&mut self, record: MirrorRecord) {
        let known = &self.local.record;
        if record.id != self.local.header.volume || (record.epoch, record.version) <= (known.epoch, known.version) {
            return;
        }
        self.local.record = record;
        let is_named_writer = self.is_named_writer();
        if let Role::Writer(writer) = &mut self.role {
            writer.settle_proposals();
            if !is_named_writer || writer.epoch != self.local.record.epoch {
                self.stop_writing();
            }
        }
    }

    fn greet(&mut self, link: LinkId, hello: Hello) {
        let is_in_use = matches!(&self.role, Role::Replica(replica) if replica.link == link);
        if self.is_stopping || self.is_resting() || is_in_use || !replica::accepts(&self.local, &hello) {
            return self.local.hang_up(link);
        }
        if let Some(problem) = replica::misfit(&self.local, &hello) {
            self.local.problem = Some(problem);
            return self.local.hang_up(link);
        }
        self.wants_to_write &= !matches!(self.role, Role::Writer(_));
        self.leave_role();
        self.role = Role::Replica(Replica::greet(&mut self.local, link, hello));
    }

    fn leave_role(&mut self) {
        match std::mem::replace(&mut self.role, Role::Idle) {
            Role::Idle => {}
            Role::Replica(replica) => self.local.hang_up(replica.link),
            Role::Writer(writer) => writer.end(&mut self.local),
        }
    }

    fn stop_writing(&mut self) {
        self.wants_to_write = false;
        self.leave_role();
    }

    /// Stores the position as a token, so that the next process needs no full comparison (rule 7).
    fn stop(&mut self) {
        self.is_stopping = true;
        self.stop_writing();
        self.local.clear_doubted_stamps();
        if self.local.header.token != self.local.position {
            self.local.header.token = self.local.position;
            self.local.sync_and_store(Then::Nothing);
        }
    }

    fn finish_disk_task(&mut self, result: Result<DiskAnswer, DiskFault>) {
        let Some(RunningTask { task, steps }) = self.local.disk.finish() else {
            return;
        };
        let answer = match (result, &task, steps.first()) {
            (Ok(answer), ..) => answer,
            (Err(_), DiskTask::Sync, Some(Then::Answer(..))) if is_planted(Bug::IgnoresFailedSync) => DiskAnswer::Done,
            (Err(fault), DiskTask::Reserve(_), Some(Then::Grown(_))) => {
                self.local.problem = Some(fault.message);
                return;
            }
            (Err(fault), ..) => {
                let kept_undo = matches!(task, DiskTask::Write { keeps_undo: true, .. });
                self.local.has_no_room_for_undo |= kept_undo && fault.is_full;
                return self.fail(fault);
            }
        };
        match (task, steps.first()) {
            (DiskTask::Store(header), _) => self.local.stored = header,
            (DiskTask::Reserve(size_bytes), Some(Then::Grown(link))) => self.store_size(size_bytes, *link),
            _ => {}
        }
        for then in steps {
            self.step(then, &answer);
        }
    }

    fn store_size(&mut self, size_bytes: u64, link: Option<LinkId>) {
        let size_bytes = size_bytes.max(self.local.header.size_bytes);
        (self.local.header.size_bytes, self.local.problem) = (size_bytes, None);
        let answer = link.map(|link| Then::Answer(link, Message::Reserved { size_bytes }));
        self.local.store(answer.unwrap_or(Then::Nothing));
    }

    fn step(&mut self, then: Then, answer: &DiskAnswer) {
        let local = &mut self.local;
        match (then, answer, &mut self.role) {
            (Then::Answer(link, message), ..) => local.send(link, message),
            (Then::AnswerDigest(link), DiskAnswer::Digest(digest), _) => local.send(link, Message::Digest(*digest)),
            (Then::AnswerWhole(link), ..) => {
                local.problem = None;
                local.send(link, Message::Done);
            }
            (Then::Writer(epoch, step), _, Role::Writer(writer)) if writer.epoch == epoch => {
                writer.step(local, step, answer);
            }
            _ => {}
        }
    }

    /// Leaves after a failure of the disk (rule 9). The copy still holds every write whose flush it has answered, but
    /// nobody knows what became of the others.
    fn fail(&mut self, fault: DiskFault) {
        self.resign();
        let local = &mut self.local;
        // A header that is being stored is durable only after the tasks before it, so it may stay.
        let storing = local.disk.clear();
        local.header = storing.unwrap_or_else(|| local.stored.clone());
        (local.header.token, local.position) = (None, None);
        local.stamps.doubt();
        local.problem = Some(fault.message);
        self.rests_until_ms = local.now_ms + local.settings.rest_ms;
    }

    /// Leaves a thin volume whose disk is running full, if the volume can go on without this copy.
    fn watch_space(&mut self) {
        let local = &mut self.local;
        let Some(space) = local.space else { return };
        let must_leave = match &mut self.role {
            Role::Idle => false,
            Role::Replica(replica) => replica.watch_space(local),
            Role::Writer(writer) => {
                let has_successor = local.record.can_spare_a_member() && writer.rooms(local).any(|room| room > 0);
                space.is_short() && writer.is_open() && has_successor
            }
        };
        if must_leave {
            local.problem = Some(space.shortage());
            self.resign();
        }
    }

    /// Leaves its role, and `in_sync` if it is the writer.
    fn resign(&mut self) {
        if let Role::Writer(writer) = &self.role {
            self.farewell = Some((writer.epoch, Change::Resign));
            self.wants_to_write = false;
        }
        self.leave_role();
    }

    fn advance(&mut self) {
        self.watch_space();
        while let Some(then) = self.local.disk.pop_step() {
            self.step(then, &DiskAnswer::Done);
        }
        if let Role::Writer(writer) = &mut self.role {
            writer.advance(&mut self.local);
            if !writer.is_closed(&self.local) {
                return;
            }
            self.farewell = Some((writer.epoch, Change::Close));
            self.leave_role();
        }
        let (record, copy) = (&self.local.record, self.local.header.copy);
        let is_named_writer = self.is_named_writer();
        self.farewell.take_if(|(epoch, change)| {
            let is_committed = *change == Change::Close && record.clean;
            !is_named_writer || *epoch != record.epoch || is_committed || !record.allows(copy, change)
        });
        if self.wants_to_write && is_named_writer && self.farewell.is_none() && !self.is_resting() {
            self.take_over();
        }
    }

    fn take_over(&mut self) {
        let (record, header) = (&self.local.record, &self.local.header);
        if header.epoch > record.epoch {
            return;
        }
        if let Some(reason) = unfit_to_write(record, header) {
            self.farewell =
                Some((record.epoch, Change::Resign)).filter(|(_, change)| record.allows(header.copy, change));
            self.local.problem = Some(reason.to_owned());
            self.wants_to_write = false;
        } else if header.epoch < record.epoch {
            self.leave_role();
            self.role = Role::Writer(Box::new(Writer::take_over(&mut self.local)));
        }
    }
}

/// Returns the reason why a copy must not become the writer although the record names it.
fn unfit_to_write(record: &MirrorRecord, header: &CopyHeader) -> Option<&'static str> {
    match header.state {
        CopyState::Blank | CopyState::Whole { .. } if !record.formatted => None,
        _ if record.in_sync.get(&header.copy) != Some(&header.image) || header.state == CopyState::Blank => {
            Some("its image is not the one that was in sync; the disk was emptied or replaced")
        }
        _ if header.epoch < record.opened_epoch => {
            Some("its image is older than the volume; the disk was restored from a backup")
        }
        CopyState::Whole { .. } => None,
        CopyState::Joining { undo_epoch: Some(_) } if record.loss_accepted => None,
        _ => Some("its image is incomplete, because a resync has not finished"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::header::{CopyState, StreamPosition};
    use crate::ids::{ImageId, VolumeId};
    use crate::record::Members;

    const OLD: CopyId = CopyId(1);
    const NEW: CopyId = CopyId(2);

    /// Returns what a new writer proposes at once after a clean stop of the old one, which does not answer.
    fn first_change(without_address: &[CopyId]) -> Option<Change> {
        let members = Members::from([OLD, NEW].map(|copy| (copy, ImageId(copy.0))));
        let record = MirrorRecord {
            copies: [OLD, NEW].into(),
            in_sync: members.clone(),
            epoch: 2,
            opened_epoch: 1,
            writer: Some(NEW),
            clean: true,
            formatted: true,
            ..MirrorRecord::new(VolumeId(7), 32 << 20, 1)
        };
        let header = CopyHeader {
            volume: record.id,
            copy: NEW,
            image: members[&NEW],
            size_bytes: record.size_bytes,
            epoch: 1,
            writer: Some(OLD),
            members,
            state: CopyState::Whole { epoch: 1 },
            token: Some(StreamPosition { epoch: 1, sequence: 9 }),
            ..CopyHeader::default()
        };
        let start = CopyStart {
            header,
            ..CopyStart::default()
        };
        let mut machine = CopyMachine::new(start, MirrorSettings::default());
        machine.handle(0, Input::WithoutAddress(without_address.iter().copied().collect()));
        machine.handle(0, Input::Record(record));
        machine.handle(0, Input::Open);
        while machine.start_disk_task().is_some() {
            machine.handle(0, Input::DiskDone(Ok(DiskAnswer::Done)));
        }
        machine.proposal().map(|proposal| proposal.change)
    }

    #[test]
    fn a_new_writer_waits_only_for_members_that_have_an_address() {
        assert_eq!(first_change(&[]), None);
        let alone = Members::from([(NEW, ImageId(NEW.0))]);
        assert_eq!(first_change(&[OLD]), Some(Change::Open(alone)));
    }
}
