//! The faults, and an operator who keeps a copy on each machine and a writer on one.

use revoada_mirror::{DiskFault, Input, MirrorRecord};

use crate::disk::BLOCK_BYTES;
use crate::guards::Guard;
use crate::oracle::BLOCKS_MAX;
use crate::request::Request;
use crate::world::{Event, MACHINES, PROMISE_MS, World};

/// The longest fault.
pub const FAULT_MS_MAX: u64 = 2_000;
/// The longest time between two faults.
const CALM_MS_MAX: u64 = 600;

impl World {
    pub(crate) fn inject_fault(&mut self) {
        if self.now_ms >= self.faults_until_ms {
            return;
        }
        // Faults that come in quick succession hit takeovers and joins.
        let calm_ms = if self.chance.one_in(3) {
            CALM_MS_MAX / 10
        } else {
            CALM_MS_MAX
        };
        let delay = self.chance.below(calm_ms);
        self.schedule(delay, Event::Fault);
        let writer = self
            .machines
            .iter()
            .position(|machine| Some(machine.disk.header.copy) == self.record.writer);
        let (any, other) = (self.chance.index(MACHINES), self.chance.index(MACHINES));
        let (writer, until_ms) = (writer.unwrap_or(any), self.now_ms + self.chance.below(FAULT_MS_MAX));
        let (copy, others_copy) = (
            self.machines[any].disk.header.copy,
            self.machines[other].disk.header.copy,
        );
        let kind = match self.chance.below(31) {
            0..3 => {
                self.end_process(any, true);
                "power-loss"
            }
            3 | 4 => {
                self.end_process(any, false);
                "crash"
            }
            5 | 6 => {
                if let Some(process) = &mut self.machines[any].process {
                    process.is_stopping = true;
                }
                self.handle(any, Input::Stop);
                "restart"
            }
            7 | 8 | 28 => {
                self.machines[any].disk.fails_until_ms = self.now_ms + self.chance.below(200);
                "failing-disk"
            }
            9 if self.fills_disks => {
                self.machines[any].disk.is_full_until_ms = until_ms;
                "full-disk"
            }
            10 => {
                self.machines[any].paused_until_ms = until_ms;
                "pause"
            }
            11 | 12 => {
                self.machines[any].deaf_until_ms[other] = until_ms;
                "partition"
            }
            13 => {
                let ends: Vec<_> = self
                    .inboxes
                    .keys()
                    .copied()
                    .filter(|(machine, ..)| *machine == any)
                    .collect();
                ends.into_iter().for_each(|end| self.reset(end));
                "reset"
            }
            14 => {
                self.machines[any].isolated_until_ms = until_ms;
                "isolation"
            }
            15 | 16 => {
                self.machines[writer].isolated_until_ms = until_ms;
                self.requests.push_back((any, Request::Promote(copy)));
                "takeover-from-a-running-writer"
            }
            17 | 18 => {
                self.machines[writer].unmounted_until_ms = self.now_ms + 200;
                let has_users = self.chance.one_in(4);
                self.close_volume(writer, has_users);
                "clean-stop"
            }
            19 => {
                let message = "a read has failed".to_owned();
                let input = if self.chance.one_in(2) {
                    Input::Abort
                } else {
                    Input::ReadFailed(DiskFault {
                        is_full: false,
                        message,
                    })
                };
                self.handle(writer, input);
                "abort"
            }
            20 => {
                self.handle(writer, Input::Compare(copy));
                "periodic-comparison"
            }
            21 => {
                let size_bytes = (self.record.size_bytes + 6 * BLOCK_BYTES).min(BLOCKS_MAX as u64 * BLOCK_BYTES);
                self.requests.push_back((any, Request::Grow(size_bytes)));
                "growth"
            }
            22 => {
                self.requests
                    .push_back((any, Request::MinCopies(1 + u32::from(self.chance.one_in(3)))));
                "min-copies"
            }
            23 => {
                let promise_ms = PROMISE_MS * (1 + self.chance.below(3));
                self.requests.push_back((any, Request::UsePromises(promise_ms)));
                "promise-duration"
            }
            24 => {
                for inbox in self.inboxes.values_mut().filter(|_| self.chance.one_in(3)) {
                    inbox.stalled_until_ms = self.now_ms + (until_ms - self.now_ms) / 4;
                }
                "stalled-connections"
            }
            25 | 26 => {
                self.cut_off(writer, until_ms);
                self.requests.push_back((any, Request::Promote(copy)));
                "writer-cut-off"
            }
            27 => {
                let arrival_ms = self.now_ms + self.chance.below(self.record.promise_ms.unwrap_or(PROMISE_MS));
                for (_, inbox) in self.inboxes.iter_mut().filter(|((machine, ..), _)| *machine == writer) {
                    (inbox.stalled_until_ms, inbox.is_past_cuts) = (arrival_ms, true);
                }
                self.schedule(PROMISE_MS / 3, Event::CutOff(writer, until_ms));
                self.requests.push_back((any, Request::Promote(copy)));
                self.machines[writer].isolated_until_ms = until_ms;
                "late-answers"
            }
            29 => {
                self.cut_off(any, until_ms);
                for (index, machine) in self.machines.iter_mut().enumerate() {
                    machine.isolated_until_ms = if index == any { 0 } else { until_ms };
                }
                self.requests.push_back((any, Request::Promote(copy)));
                "leader-with-one-copy"
            }
            _ if self.empties_disks && any != writer && self.record.writer.is_some() && !self.record.recovering => {
                self.end_process(any, true);
                self.install_disk(any, Some(copy));
                "emptied-disk"
            }
            _ => {
                self.requests.push_back((any, Request::Retire(others_copy)));
                "retirement"
            }
        };
        self.note(kind, format_args!("machines {any} and {other}, until {until_ms}"));
    }

    /// Cuts a machine off from the leader and from all others.
    pub(crate) fn cut_off(&mut self, index: usize, until_ms: u64) {
        self.machines[index].isolated_until_ms = until_ms;
        self.machines[index].deaf_until_ms = [until_ms; MACHINES];
        for machine in &mut self.machines {
            machine.deaf_until_ms[index] = until_ms;
        }
    }

    /// Now and then makes a copy the writer at the moment when it becomes a member, before the old writer learns of either.
    pub(crate) fn ambush(&mut self, next: &MirrorRecord) {
        let added = next.in_sync.keys().find(|copy| !self.record.in_sync.contains_key(copy));
        let is_writer = |index: &usize| Some(self.machines[*index].disk.header.copy) == next.writer;
        if let Some((copy, writer)) = added.zip((0..MACHINES).find(is_writer))
            && self.now_ms < self.faults_until_ms
            && self.chance.one_in(12)
        {
            self.cut_off(writer, self.now_ms + FAULT_MS_MAX / 4);
            self.requests
                .push_back(((writer + 1) % MACHINES, Request::Promote(*copy)));
            self.note("takeover-by-a-new-member", format_args!("{copy:?}"));
        }
    }

    /// Ends the process of a machine, and starts another later.
    pub(crate) fn end_process(&mut self, index: usize, loses_power: bool) {
        let machine = &mut self.machines[index];
        let task = machine.process.take().and_then(|process| process.task);
        let interrupted = task.map_or(Ok(()), |task| machine.disk.interrupt(&task, &mut self.chance));
        machine.starts += 1;
        if loses_power {
            machine.disk.lose_power(&mut self.chance);
            (machine.has_power, machine.guard) = (false, Guard::default());
        }
        self.push_deadline(index);
        self.expect(interrupted);
        self.check_stamps(index);
        self.check();
        let ends: Vec<_> = self
            .inboxes
            .keys()
            .copied()
            .filter(|(machine, ..)| *machine == index)
            .collect();
        ends.into_iter().for_each(|end| self.close(end, loses_power));
        let delay = self.chance.below(if loses_power { FAULT_MS_MAX / 2 } else { 300 });
        self.schedule(delay, Event::PowerOn(index));
    }

    pub(crate) fn operate(&mut self) {
        let delay = self.chance.below(200);
        self.schedule(delay, Event::Operator);
        if self.record.recovering {
            return;
        }
        let any = self.chance.index(MACHINES);
        let copies = self.machines.each_ref().map(|machine| machine.disk.header.copy);
        let unknown = self.record.copies.iter().filter(|copy| !copies.contains(copy));
        self.requests.extend(unknown.map(|copy| (any, Request::Retire(*copy))));
        for (index, copy) in copies.into_iter().enumerate() {
            if self.record.copies.contains(&copy) || self.machines[index].isolated_until_ms > self.now_ms {
                continue;
            }
            if self.machines[index].was_placed {
                self.end_process(index, false);
                self.install_disk(index, None);
            } else {
                self.requests.push_back((any, Request::Place(copy)));
            }
        }
        let writer = self
            .machines
            .iter()
            .find(|machine| Some(machine.disk.header.copy) == self.record.writer);
        let is_away = writer.is_none_or(|writer| {
            let until_ms = writer.paused_until_ms.max(writer.unmounted_until_ms);
            writer.process.is_none() || until_ms > self.now_ms
        });
        if is_away {
            self.requests.push_back((any, Request::Promote(copies[any])));
        }
    }
}
