//! The machines, their programs and nodes, and the loop that runs them.

use std::collections::{BTreeMap, VecDeque};

use revoada_mirror::{
    Change, CopyHeader, CopyId, CopyMachine, CopyRole, CopyStart, DiskSpace, DiskTask, Extent, ImageId, ImageWrite,
    Input, MirrorRecord, MirrorSettings, Output, Proposal, RequestId, VolumeId,
};

use crate::chance::Chance;
use crate::disk::{self, BLOCK_BYTES, CHUNK_BLOCKS, Disk};
use crate::guards::{Clock, Guard, User};
use crate::network::{End, Inboxes};
use crate::oracle::{self, Oracle};
use crate::request::Request;

/// The number of machines.
pub const MACHINES: usize = 3;
const BLOCKS: u64 = 64;
/// The most unanswered requests of a program.
const REQUESTS_MAX: usize = 6;
/// The events that are kept for the report of a violation.
const TRACE_LINES_MAX: usize = 60;

/// Production's settings, scaled down to the small volume, and to a tenth of the times.
const SETTINGS: MirrorSettings = MirrorSettings {
    chunk_bytes: CHUNK_BLOCKS as u64 * BLOCK_BYTES,
    range_bytes: 2 * BLOCK_BYTES,
    window_bytes: 16 * BLOCK_BYTES,
    patience_ms: 500,
    redial_ms: 100,
    rest_ms: 300,
    compare_bytes_per_s: 1_000 * BLOCK_BYTES,
    repair_bytes_per_s: 500 * BLOCK_BYTES,
    unstamped_chunks_max: 4,
    stamp_idle_ms: 100,
    chunks_cleared_ahead: 1,
    stamps_per_question: 3,
};
/// The shortest duration of a promise.
pub(crate) const PROMISE_MS: u64 = 150;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Event {
    Arrive(End),
    Reset(End),
    /// A step of the process with this number on a machine.
    Step(usize, u64, Step),
    PowerOn(usize),
    Guard(usize),
    Fault,
    /// A machine is cut off until a time.
    CutOff(usize, u64),
    Operator,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Step {
    DiskDone,
    Timer,
    Node,
    Program,
}

/// An unanswered request of a program, with the blocks and tags that it writes or covers.
enum Pending {
    Write(Vec<(usize, u64)>),
    Flush(Vec<(usize, u64)>),
}

pub(crate) struct Process {
    pub copy: CopyMachine,
    pub task: Option<DiskTask>,
    timer_at_ms: Option<u64>,
    proposed: Option<Proposal>,
    pending: BTreeMap<RequestId, Pending>,
    /// The acknowledged writes of the present mount since its last flush began.
    written: Vec<(usize, u64)>,
    pub is_stopping: bool,
}

#[derive(Default)]
pub(crate) struct Machine {
    pub disk: Disk,
    pub process: Option<Process>,
    pub clock: Clock,
    pub guard: Guard,
    /// The time of its last heartbeat.
    pub heard_at_ms: u64,
    /// It has not confirmed the end of its users since an operator accepted a loss.
    pub may_have_lost_users: bool,
    pub starts: u64,
    pub has_power: bool,
    /// A committed record has named its copy.
    pub was_placed: bool,
    pub paused_until_ms: u64,
    /// Its node reaches no leader until then.
    pub isolated_until_ms: u64,
    /// Its node does not mount until then.
    pub unmounted_until_ms: u64,
    /// It receives nothing from each other machine until then.
    pub deaf_until_ms: [u64; MACHINES],
}

/// Three machines with one volume.
pub struct World {
    pub(crate) now_ms: u64,
    pub(crate) chance: Chance,
    pub(crate) machines: [Machine; MACHINES],
    pub(crate) inboxes: Inboxes,
    /// The newest committed record.
    pub(crate) record: MirrorRecord,
    /// The last mount that was committed.
    pub(crate) opened: Option<User>,
    pub(crate) settings: MirrorSettings,
    pub(crate) requests: VecDeque<(usize, Request)>,
    pub(crate) faults_until_ms: u64,
    /// The operator may empty disks. Only an accepted loss ends some of the states that follow.
    pub(crate) empties_disks: bool,
    /// False once an operator has accepted a loss. A copy on a full disk gives up its undo log.
    pub(crate) fills_disks: bool,
    /// False in a test that makes the leader's choices itself.
    pub(crate) has_operator: bool,
    events: BTreeMap<(u64, u64), Event>,
    counter: u64,
    oracle: Oracle,
    violation: Option<String>,
    trace: VecDeque<String>,
    counts: BTreeMap<&'static str, u64>,
    /// The time of the last flush while the user ran.
    pub(crate) last_flush_ms: u64,
    /// The programs have ended, and the writer is stopping.
    is_closing: bool,
}

impl World {
    /// Creates machines with blank copies, which suffer faults until a time.
    pub fn new(seed: u64, faults_until_ms: u64) -> Self {
        let mut world = Self {
            now_ms: 0,
            chance: Chance(seed),
            machines: Default::default(),
            inboxes: Inboxes::new(),
            record: MirrorRecord::new(VolumeId(1), BLOCKS * BLOCK_BYTES, 1),
            opened: None,
            settings: SETTINGS,
            requests: VecDeque::new(),
            faults_until_ms,
            empties_disks: false,
            fills_disks: true,
            has_operator: true,
            events: BTreeMap::new(),
            counter: 0,
            oracle: Oracle::new(),
            violation: None,
            trace: VecDeque::new(),
            counts: BTreeMap::new(),
            last_flush_ms: 0,
            is_closing: false,
        };
        // The others begin as a volume of 0.8.0, and most of them are switched by a fault.
        if !world.chance.one_in(5) {
            world.record.use_promises(PROMISE_MS);
            world.record.is_thin = world.chance.one_in(2);
        }
        for machine in 0..MACHINES {
            world.machines[machine].clock = Clock {
                offset_ms: world.chance.below(10_000),
                twelfths: 11 + world.chance.below(3),
            };
            world.install_disk(machine, None);
            world.schedule(0, Event::PowerOn(machine));
        }
        world.schedule(0, Event::Operator);
        world.schedule(50, Event::Fault);
        world
    }

    /// Returns the newest committed record. At first that is the one with which the log has to begin.
    pub fn record(&self) -> &MirrorRecord {
        &self.record
    }

    /// Returns true if a machine has power.
    pub fn has_power(&self, machine: usize) -> bool {
        self.machines[machine].has_power
    }

    /// Returns how often each kind of event has happened.
    pub fn counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.counts
    }

    /// Removes the oldest request to the log, and returns it with the machine that sends it.
    pub fn next_request(&mut self) -> Option<(usize, Request)> {
        self.requests.pop_front()
    }

    /// Notes a commit. It has to come before any delivery of that record.
    pub fn commit(&mut self, record: MirrorRecord) {
        self.note("commit", format_args!("{record:?}"));
        self.ambush(&record);
        self.record = record;
        self.note_opening();
        for machine in &mut self.machines {
            machine.was_placed |= self.record.copies.contains(&machine.disk.header.copy);
        }
        let checked = self
            .oracle
            .commit(&self.record, &self.machines.each_ref().map(|machine| &machine.disk));
        self.expect(checked);
    }

    /// Gives a committed record to the node of a machine, unless that is away. The caller repeats it.
    pub fn deliver(&mut self, machine: usize, record: &MirrorRecord) {
        let Machine {
            process: Some(process),
            isolated_until_ms,
            paused_until_ms,
            ..
        } = &self.machines[machine]
        else {
            return;
        };
        if *isolated_until_ms.max(paused_until_ms) <= self.now_ms && process.copy.record() != record {
            self.handle(machine, Input::Record(record.clone()));
        }
    }

    /// Runs everything up to a time. Returns true once the faults are over and the volume has stopped cleanly, with
    /// identical copies on all machines.
    ///
    /// # Errors
    /// An oracle has found a violation. The text ends with the last events.
    pub fn run_until(&mut self, until_ms: u64) -> Result<bool, String> {
        while self.violation.is_none()
            && let Some(first) = self.events.first_entry().filter(|first| first.key().0 <= until_ms)
        {
            let ((at_ms, _), event) = first.remove_entry();
            self.now_ms = at_ms;
            self.happen(event);
        }
        self.now_ms = self.now_ms.max(until_ms);
        let is_finished = self.finish();
        self.violation
            .as_ref()
            .map_or(Ok(is_finished), |violation| Err(self.describe(violation)))
    }

    /// Returns a text with the state of all machines and the last events.
    pub fn describe(&self, what: &str) -> String {
        let state = |machine: &Machine| format!("{:?}", machine.process.as_ref().map(|process| process.copy.report()));
        let lines = self.trace.iter().cloned().chain(self.machines.iter().map(state));
        lines.fold(format!("at {} ms: {what}", self.now_ms), |text, line| {
            text + "\n" + &line
        })
    }

    fn finish(&mut self) -> bool {
        let is_member = |machine: &Machine| oracle::is_member(&self.record, &machine.disk);
        let is_healed = self.machines.iter().all(is_member) && self.record.size_bytes == self.record.wanted_size_bytes;
        self.is_closing = is_healed && self.last_flush_ms > self.faults_until_ms + crate::faults::FAULT_MS_MAX;
        let token = self.machines[0].disk.header.token;
        let is_sealed = |machine: &Machine| token.is_some() && machine.disk.header.token == token;
        if !self.is_closing || !self.record.clean || !self.machines.iter().all(is_sealed) {
            self.is_closing &= !self.record.clean;
            return false;
        }
        let blocks = (self.record.size_bytes / BLOCK_BYTES) as usize;
        let [first, rest @ ..] = self.machines.each_ref().map(|machine| &machine.disk.durable[..blocks]);
        if rest.iter().any(|image| *image != first) {
            self.expect(Err("the copies differ after a clean stop".to_owned()));
        }
        true
    }

    pub(crate) fn schedule(&mut self, delay_ms: u64, event: Event) {
        self.counter += 1;
        self.events.insert((self.now_ms + delay_ms, self.counter), event);
    }

    fn schedule_step(&mut self, machine: usize, delay_ms: u64, step: Step) {
        self.schedule(delay_ms, Event::Step(machine, self.machines[machine].starts, step));
    }

    pub(crate) fn count(&mut self, kind: &'static str) {
        *self.counts.entry(kind).or_default() += 1;
    }

    pub(crate) fn note(&mut self, kind: &'static str, what: std::fmt::Arguments<'_>) {
        self.count(kind);
        if self.trace.len() == TRACE_LINES_MAX {
            self.trace.pop_front();
        }
        self.trace.push_back(format!("{} {kind} {what}", self.now_ms));
    }

    pub(crate) fn expect(&mut self, checked: Result<(), String>) {
        self.violation = self.violation.take().or(checked.err());
    }

    pub(crate) fn check(&mut self) {
        let checked = self
            .oracle
            .check(&self.record, &self.machines.each_ref().map(|machine| &machine.disk));
        self.expect(checked);
    }

    pub(crate) fn check_stamps(&mut self, index: usize) {
        let checked = self.oracle.check_stamps(&self.machines[index].disk);
        self.expect(checked);
    }

    /// Gives a machine without a process a blank image, for a new copy or for the one that it had.
    pub(crate) fn install_disk(&mut self, machine: usize, copy: Option<CopyId>) {
        self.counter += 1;
        self.machines[machine].was_placed &= copy.is_some();
        self.machines[machine].disk = Disk::blank(CopyHeader {
            volume: self.record.id,
            copy: copy.unwrap_or(CopyId(self.counter << 4 | machine as u64)),
            image: ImageId(self.counter),
            size_bytes: self.record.size_bytes,
            ..CopyHeader::default()
        });
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Arrive(end) => self.arrive(end),
            Event::Reset(end) => self.reset(end),
            Event::PowerOn(machine) => self.power_on(machine),
            Event::Guard(machine) => self.run_guard(machine),
            Event::CutOff(machine, until_ms) => self.cut_off(machine, until_ms),
            Event::Fault => self.inject_fault(),
            Event::Operator if self.has_operator => self.operate(),
            Event::Operator => {}
            Event::Step(machine, starts, _) if self.machines[machine].starts != starts => {}
            Event::Step(machine, ..) if self.machines[machine].paused_until_ms > self.now_ms => {
                self.schedule(self.machines[machine].paused_until_ms - self.now_ms, event);
            }
            Event::Step(machine, _, Step::DiskDone) => self.finish_disk_task(machine),
            Event::Step(machine, _, Step::Timer) => self.handle(machine, Input::Tick),
            Event::Step(machine, _, Step::Node) => self.run_node(machine),
            Event::Step(machine, _, Step::Program) => self.run_program(machine),
        }
    }

    fn power_on(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        if machine.process.is_some() {
            return;
        }
        machine.has_power = true;
        let start = CopyStart {
            header: machine.disk.header.clone(),
            stamps: machine.disk.read_stamps().into(),
            now_ms: machine.clock.at(self.now_ms),
            random: self.chance.draw(),
        };
        machine.process = Some(Process {
            copy: CopyMachine::new(start, self.settings),
            task: None,
            timer_at_ms: None,
            proposed: None,
            pending: BTreeMap::new(),
            written: Vec::new(),
            is_stopping: false,
        });
        self.schedule_step(index, 1, Step::Node);
        self.schedule_step(index, 1, Step::Program);
    }

    fn finish_disk_task(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        let Some(task) = machine.process.as_mut().and_then(|process| process.task.take()) else {
            return;
        };
        match machine.disk.perform(&task, self.now_ms, &mut self.chance) {
            Ok(result) => {
                if result.is_err() {
                    self.note("disk-error", format_args!("on {index}: {task:?}"));
                } else if task == DiskTask::Undo {
                    self.count("undo");
                } else if matches!(task, DiskTask::Stamp(_)) {
                    self.count("stamping");
                }
                self.check_stamps(index);
                self.check();
                self.handle(index, Input::DiskDone(result));
            }
            Err(violation) => self.expect(Err(violation)),
        }
    }

    /// Mounts the volume where the record says so, and repeats the proposal.
    fn run_node(&mut self, index: usize) {
        self.schedule_step(index, 50, Step::Node);
        self.heartbeat(index);
        if self.record.is_thin {
            let is_full = self.now_ms < self.machines[index].disk.is_full_until_ms;
            let space = DiskSpace {
                used_bytes: 0,
                free_bytes: if is_full { 0 } else { 200 },
                reserve_bytes: 100,
            };
            self.handle(index, Input::Space(space));
        }
        let machine = &mut self.machines[index];
        let Some(process) = &mut machine.process else { return };
        process.proposed = None;
        let is_writer = process.copy.record().writer == Some(machine.disk.header.copy);
        let input = match process.copy.role() {
            CopyRole::Writer if self.is_closing => return self.close_volume(index, false),
            CopyRole::Idle | CopyRole::Replica
                if is_writer && !self.is_closing && machine.unmounted_until_ms <= self.now_ms =>
            {
                Input::Open
            }
            _ => Input::Tick,
        };
        self.handle(index, input);
    }

    pub(crate) fn close_volume(&mut self, index: usize, has_users: bool) {
        if !has_users {
            self.stop_user(index);
        }
        self.handle(index, Input::Close { has_users });
    }

    /// Writes or flushes, if the volume is mounted.
    fn run_program(&mut self, index: usize) {
        let Some(process) = &mut self.machines[index].process else {
            return;
        };
        let Some(epoch) = process
            .copy
            .open_epoch()
            .filter(|_| process.pending.len() < REQUESTS_MAX)
        else {
            process
                .written
                .retain(|(_, tag)| Some(tag >> 32) == process.copy.open_epoch());
            return self.schedule_step(index, 30, Step::Program);
        };
        self.counter += 1;
        let id = RequestId(self.counter);
        let input = if self.chance.one_in(3) {
            process.written.retain(|(_, tag)| tag >> 32 == epoch);
            process
                .pending
                .insert(id, Pending::Flush(std::mem::take(&mut process.written)));
            Input::Flush(id)
        } else if self.record.is_thin && self.chance.one_in(20) {
            let (blocks, length) = (
                process.copy.record().size_bytes / BLOCK_BYTES,
                1 + self.chance.below(24),
            );
            let first = blocks / 4 + self.chance.below(blocks - blocks / 4 - length + 1);
            self.oracle.discarded[first as usize..][..length as usize].fill(true);
            process.pending.insert(id, Pending::Write(Vec::new()));
            let (offset, length) = (first * BLOCK_BYTES, length * BLOCK_BYTES);
            Input::Write(id, ImageWrite::of_hole(Extent { offset, length }))
        } else {
            let (blocks, length) = (process.copy.record().size_bytes / BLOCK_BYTES, 1 + self.chance.below(4));
            // Most chunks are cold, so that their stamps last.
            let blocks = if self.chance.one_in(4) { blocks } else { blocks / 4 };
            let (first, tag) = (self.chance.below(blocks - length + 1), oracle::tag(epoch, self.counter));
            let tags = (first..first + length).map(|block| (block as usize, tag));
            process.pending.insert(id, Pending::Write(tags.collect()));
            let data = disk::encode((0..length).map(|_| tag)).into();
            Input::Write(id, ImageWrite::of_data(first * BLOCK_BYTES, data))
        };
        let delay = if self.chance.one_in(2) {
            0
        } else {
            self.chance.delay(25)
        };
        self.schedule_step(index, delay, Step::Program);
        self.handle(index, input);
    }

    /// Gives an input to the copy on a machine, and does what an engine does afterwards.
    pub(crate) fn handle(&mut self, index: usize, input: Input) {
        let Machine { clock, starts, .. } = self.machines[index];
        let now_ms = self.now_ms;
        let Some(process) = &mut self.machines[index].process else {
            return;
        };
        process.copy.handle(clock.at(now_ms), input);
        let outputs: Vec<Output> = std::iter::from_fn(|| process.copy.next_output()).collect();
        let starts_task = process.task.is_none() && process.copy.has_disk_task();
        if starts_task {
            process.task = process.copy.start_disk_task();
        }
        process.timer_at_ms.take_if(|at_ms| *at_ms <= now_ms);
        let timer = process
            .copy
            .deadline_ms()
            .map(|due| clock.reaches(due))
            .filter(|due| process.timer_at_ms.is_none_or(|set| *due < set));
        process.timer_at_ms = timer.or(process.timer_at_ms);
        let proposal = process.copy.proposal();
        let is_new = process.proposed != proposal;
        process.proposed.clone_from(&proposal);
        let has_stopped = process.is_stopping && process.copy.is_at_rest();

        self.push_deadline(index);
        let is_heard = |proposal: &Proposal| {
            let is_held = matches!(proposal.change, Change::Open(_)) && self.awaits_lost_users();
            is_new && !is_held && self.machines[index].isolated_until_ms <= now_ms
        };
        if let Some(proposal) = proposal.filter(is_heard) {
            self.requests.push_back((index, Request::Apply(proposal)));
        }
        if starts_task {
            let delay = self.chance.delay(3);
            self.schedule_step(index, delay, Step::DiskDone);
        }
        match timer {
            Some(due) if due <= now_ms => self.expect(Err("a deadline has passed without effect".to_owned())),
            Some(due) => self.schedule_step(index, due - now_ms, Step::Timer),
            None => {}
        }
        for output in outputs {
            match output {
                Output::Dial(link, copy) => {
                    let to = self
                        .machines
                        .iter()
                        .position(|machine| machine.disk.header.copy == copy);
                    self.dial((index, starts, link), to);
                }
                Output::Send(link, message) => self.send((index, starts, link), message),
                Output::HangUp(link) => self.close((index, starts, link), false),
                Output::Acknowledge(request) => self.answer(index, request, true),
                Output::Reject(request) => self.answer(index, request, false),
                Output::Compared { differing_bytes: 0, .. } => self.count("comparison"),
                Output::Compared { copy, .. } => self.expect(Err(format!("the joined copy {copy:?} differs"))),
                Output::Resynced { .. } => self.count("resync"),
            }
        }
        if has_stopped {
            self.end_process(index, false);
        }
    }

    fn answer(&mut self, index: usize, request: RequestId, is_done: bool) {
        let Some(process) = &mut self.machines[index].process else {
            return;
        };
        match process.pending.remove(&request) {
            None => self.expect(Err("a request was answered twice".to_owned())),
            Some(_) if !is_done => {}
            Some(Pending::Write(tags)) => process.written.extend(tags),
            Some(Pending::Flush(tags)) => {
                self.oracle.acknowledge(&tags);
                if self.record.promise_ms.is_none() || !self.machines[index].guard.running.is_empty() {
                    self.last_flush_ms = self.now_ms;
                }
                self.count("flush");
                self.check();
            }
        }
    }
}
