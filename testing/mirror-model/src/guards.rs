//! The clocks and guards of the machines, the leader's heartbeats, and the oracle of the promises.
//!
//! Invariant P: once a writer has opened an epoch, no user of an earlier epoch runs.

use std::collections::BTreeSet;

use revoada_mirror::{CopyId, Input, MirrorRecord, STOPPED_AFTER_SILENCE_MS, UserDeadline, UserGuard, UserState};

use crate::world::{Event, World};

/// The guard's clock runs this much faster, so that its minute without a leader fits into a fault.
const GUARD_SPEED: u64 = 60;
/// The longest time that a guard takes to act: production's 200 ms at a tenth of the times, less the rounding.
const GUARD_DELAY_MS_MAX: u64 = 18;
/// A second volume of some users, which never fails.
const OTHER_COPY: CopyId = CopyId(u64::MAX);

/// The clock of a machine.
#[derive(Clone, Copy, Default)]
pub(crate) struct Clock {
    pub offset_ms: u64,
    /// Its rate, from 11 to 13.
    pub twelfths: u64,
}

impl Clock {
    pub fn at(self, true_ms: u64) -> u64 {
        self.offset_ms + true_ms * self.twelfths / 12
    }

    /// Returns the true time at which it reaches a time.
    pub fn reaches(self, own_ms: u64) -> u64 {
        (own_ms.saturating_sub(self.offset_ms) * 12).div_ceil(self.twelfths)
    }
}

/// The user of a mount: the copy and the epoch.
pub(crate) type User = (CopyId, u64);

/// The guard of a machine, with its users. It outlives the engine's process, and is not paused with it.
#[derive(Default)]
pub(crate) struct Guard {
    decisions: UserGuard<User>,
    pub running: BTreeSet<User>,
    /// The last user that was started.
    user: Option<User>,
    /// The last state that an engine has pushed.
    pushed: Option<(CopyId, UserDeadline)>,
    /// The states that the guard has not read yet.
    unread: Vec<(CopyId, Option<UserDeadline>)>,
    acts_at_ms: Option<u64>,
}

impl World {
    fn wake_guard(&mut self, index: usize, from_ms: u64) {
        let is_slow = self.chance.one_in(2);
        let at_ms = from_ms
            + if is_slow {
                GUARD_DELAY_MS_MAX
            } else {
                self.chance.below(3)
            };
        let guard = &mut self.machines[index].guard;
        if guard.acts_at_ms.is_none_or(|set| at_ms < set) {
            guard.acts_at_ms = Some(at_ms);
            self.schedule(at_ms - self.now_ms, Event::Guard(index));
        }
    }

    /// Passes a change of the engine's deadline, or the end of its process, on to the guard.
    pub(crate) fn push_deadline(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        let deadline = (machine.process.as_ref()).and_then(|process| process.copy.user_deadline());
        // The users of a volume without promises hold a lease, which is no part of this model.
        let state = deadline.filter(|deadline| deadline.until_ms != u64::MAX);
        let state = state.map(|deadline| (machine.disk.header.copy, deadline));
        let former = std::mem::replace(&mut machine.guard.pushed, state);
        if let Some((copy, _)) = state.or(former).filter(|_| state != former) {
            machine.guard.unread.push((copy, state.map(|(_, deadline)| deadline)));
            self.wake_guard(index, self.now_ms);
        }
    }

    /// Ends the user of a machine, as its node does before a clean stop.
    pub(crate) fn stop_user(&mut self, index: usize) {
        let guard = &mut self.machines[index].guard;
        guard.user = guard
            .pushed
            .map(|(copy, deadline)| (copy, deadline.epoch))
            .or(guard.user);
        if let Some(user) = guard.user {
            guard.decisions.remove_user(&user);
            guard.running.remove(&user);
        }
    }

    pub(crate) fn run_guard(&mut self, index: usize) {
        let (machine, now_ms) = (&mut self.machines[index], self.now_ms);
        let guard = &mut machine.guard;
        if guard.acts_at_ms.take_if(|at_ms| *at_ms == now_ms).is_none() {
            return;
        }
        let guard_ms = machine.clock.at(now_ms) * GUARD_SPEED;
        let (epoch, until_ms) = (1, u64::MAX);
        (guard.decisions).note_deadline(OTHER_COPY, Some(UserDeadline { epoch, until_ms }));
        guard.decisions.confirm(OTHER_COPY, epoch, guard_ms);
        for (copy, deadline) in guard.unread.drain(..) {
            let scaled = deadline.map(|UserDeadline { epoch, until_ms }| UserDeadline {
                epoch,
                until_ms: until_ms * GUARD_SPEED,
            });
            guard.decisions.note_deadline(copy, scaled);
            let user = deadline.map(|deadline| (copy, deadline.epoch));
            if let Some(user) = user.filter(|user| guard.user != Some(*user)) {
                let other = self.chance.one_in(2).then_some((OTHER_COPY, epoch));
                guard
                    .decisions
                    .add_user(user, other.into_iter().chain([user]).collect());
                guard.user = Some(user);
            }
        }
        let verdicts = guard.decisions.check(guard_ms);
        let users_in = |wanted| verdicts.states.iter().filter(move |(_, state)| **state == wanted);
        users_in(UserState::Killed).for_each(|(user, _)| guard.decisions.remove_user(user));
        let freezes = users_in(UserState::Frozen).any(|(user, _)| guard.running.contains(user));
        guard.running = users_in(UserState::Running).map(|(user, _)| *user).collect();
        let next_ms = (verdicts.next_ms).map(|next_ms| machine.clock.reaches(next_ms.div_ceil(GUARD_SPEED)));
        if let Some(next_ms) = next_ms {
            self.wake_guard(index, next_ms);
        }
        if freezes {
            self.note("freeze", format_args!("on {index}"));
        }
        if !verdicts.aborts.is_empty() {
            self.note("kill-without-leader", format_args!("on {index}"));
            self.handle(index, Input::Abort);
        }
        self.check_users();
    }

    /// Lets the leader hear a node, and confirm the epoch of the writer.
    pub(crate) fn heartbeat(&mut self, index: usize) {
        let (machine, record) = (&mut self.machines[index], &self.record);
        if machine.isolated_until_ms > self.now_ms {
            return;
        }
        machine.heard_at_ms = self.now_ms;
        machine.may_have_lost_users &= !machine.guard.running.is_empty() || machine.guard.pushed.is_some();
        let copy = machine.disk.header.copy;
        if record.writer == Some(copy) && is_open(record) {
            let sent_ms = machine.clock.at(self.now_ms) * GUARD_SPEED;
            machine.guard.decisions.confirm(copy, record.epoch, sent_ms);
            self.wake_guard(index, self.now_ms);
        }
    }

    /// Returns true while the leader lets nothing open after an accepted loss: a node has neither confirmed that its users
    /// have ended, nor been silent for long enough.
    pub(crate) fn awaits_lost_users(&self) -> bool {
        let silence_ms = STOPPED_AFTER_SILENCE_MS.div_ceil(GUARD_SPEED);
        (self.machines.iter())
            .any(|machine| machine.may_have_lost_users && self.now_ms < machine.heard_at_ms + silence_ms)
    }

    /// Notes the commit of the present record.
    pub(crate) fn note_opening(&mut self) {
        if is_open(&self.record) {
            self.opened = self.record.writer.map(|copy| (copy, self.record.epoch)).or(self.opened);
            self.check_users();
        }
    }

    fn check_users(&mut self) {
        let mut running = self.machines.iter().flat_map(|machine| &machine.guard.running);
        if let Some(user) = running.find(|user| Some(**user) != self.opened) {
            self.expect(Err(format!(
                "the user {user:?} runs after {:?} has opened",
                self.opened
            )));
        }
    }
}

fn is_open(record: &MirrorRecord) -> bool {
    record.formatted && record.opened_epoch == record.epoch && !record.recovering
}
