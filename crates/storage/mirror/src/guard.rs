//! The decisions of a node's guard: which users of mirrored volumes run, which are frozen, and which are killed.
//!
//! A user runs until the earliest deadline of its volumes, and only while a leader has recently confirmed their epochs.
//! A frozen user executes nothing, so a false alarm costs it only a stall. Times are milliseconds on `CLOCK_BOOTTIME`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::CopyId;
use crate::planted::{Bug, is_planted};
use crate::promise::UserDeadline;

/// The time for which users run after the sending of the last heartbeat whose answer has confirmed their epoch. One that has
/// been frozen as long without such an answer is killed, because it keeps its locks in other systems.
pub const UNCONFIRMED_MS_MAX: u64 = 60_000;
/// The silence of a writer's node after which its users are frozen, even if they need no promise. It allows for clocks whose
/// rates differ by 1/12.
pub const STOPPED_AFTER_SILENCE_MS: u64 = 70_000;

/// The epochs in which volumes are mounted, by their copies on one node.
pub type MountEpochs = BTreeMap<CopyId, u64>;

/// What a guard does to a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UserState {
    /// It may execute.
    Running,
    /// It executes nothing for now.
    Frozen,
    /// It executes nothing any more.
    Killed,
}

/// The result of [`UserGuard::check`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuardVerdicts<User> {
    /// The state of each user.
    pub states: BTreeMap<User, UserState>,
    /// The copies whose mounts have to be aborted after the kill, which a process that waits for one would survive.
    pub aborts: Vec<CopyId>,
    /// The time of the next check, unless something happens before.
    pub next_ms: Option<u64>,
}

#[derive(Debug, Clone)]
struct GuardedUser {
    mounts: MountEpochs,
    frozen_since_ms: Option<u64>,
    is_killed: bool,
}

/// The users of one node. A user is everything that is frozen together.
#[derive(Debug, Clone)]
pub struct UserGuard<User> {
    users: BTreeMap<User, GuardedUser>,
    /// The deadlines from promises.
    promised: BTreeMap<CopyId, UserDeadline>,
    /// The deadlines from a leader's answers.
    confirmed: BTreeMap<CopyId, UserDeadline>,
}

impl<User> Default for UserGuard<User> {
    fn default() -> Self {
        Self {
            users: BTreeMap::new(),
            promised: BTreeMap::new(),
            confirmed: BTreeMap::new(),
        }
    }
}

/// Returns the deadline of a mount; 0 if only that of another epoch is known.
fn until_ms(deadlines: &BTreeMap<CopyId, UserDeadline>, (copy, epoch): (&CopyId, &u64)) -> u64 {
    let known = deadlines.get(copy).filter(|known| known.epoch == *epoch);
    known.map_or(0, |known| known.until_ms)
}

impl<User: Ord + Clone> UserGuard<User> {
    /// Begins to guard a user, or guards it anew, also if it was killed. It is frozen until each mount has its deadlines.
    pub fn add_user(&mut self, user: User, mounts: MountEpochs) {
        let is_over = |(copy, epoch): (&CopyId, &u64)| self.promised.get(copy).is_some_and(|now| now.epoch > *epoch);
        let guarded = GuardedUser {
            is_killed: mounts.iter().any(is_over),
            frozen_since_ms: None,
            mounts,
        };
        self.users.insert(user, guarded);
    }

    /// Forgets a user that has no processes any more.
    pub fn remove_user(&mut self, user: &User) {
        self.users.remove(user);
    }

    /// Takes the newest state of a copy's engine; none if it has no open epoch, or has gone.
    pub fn note_deadline(&mut self, copy: CopyId, deadline: Option<UserDeadline>) {
        for user in self.users.values_mut() {
            let is_over = |epoch: &u64| deadline.is_none_or(|now| now.epoch > *epoch);
            user.is_killed |= user.mounts.get(&copy).is_some_and(is_over);
        }
        match deadline {
            Some(deadline) => self.promised.insert(copy, deadline),
            None => self.promised.remove(&copy),
        };
    }

    /// Takes a leader's answer to the last heartbeat, which was sent at `sent_ms`: this copy is the writer of this epoch.
    pub fn confirm(&mut self, copy: CopyId, epoch: u64, sent_ms: u64) {
        let until_ms = sent_ms.saturating_add(UNCONFIRMED_MS_MAX);
        self.confirmed.insert(copy, UserDeadline { epoch, until_ms });
    }

    /// Decides about every user. Call it after each change, and at [`GuardVerdicts::next_ms`].
    pub fn check(&mut self, now_ms: u64) -> GuardVerdicts<User> {
        let (mut states, mut aborts, mut due_ms) = (BTreeMap::new(), Vec::new(), Vec::new());
        for (name, user) in &mut self.users {
            let confirmed_ms = |mount: (&CopyId, &u64)| until_ms(&self.confirmed, mount);
            let deadlines = user
                .mounts
                .iter()
                .map(|mount| match is_planted(Bug::RunsWithoutLeader) {
                    true => until_ms(&self.promised, mount),
                    false => until_ms(&self.promised, mount).min(confirmed_ms(mount)),
                });
            let runs_until_ms = match is_planted(Bug::ThawsByOneVolume) {
                true => deadlines.max(),
                false => deadlines.min(),
            };
            let state = if user.is_killed {
                UserState::Killed
            } else if runs_until_ms.is_none_or(|until_ms| now_ms < until_ms) {
                user.frozen_since_ms = None;
                due_ms.extend(runs_until_ms);
                UserState::Running
            } else {
                let earliest_ms = *user.frozen_since_ms.get_or_insert(now_ms) + UNCONFIRMED_MS_MAX;
                for mount in &user.mounts {
                    let kill_at_ms = earliest_ms.max(confirmed_ms(mount));
                    if now_ms < kill_at_ms {
                        due_ms.push(kill_at_ms);
                    } else {
                        user.is_killed = true;
                        aborts.push(*mount.0);
                    }
                }
                if user.is_killed {
                    UserState::Killed
                } else {
                    UserState::Frozen
                }
            };
            states.insert(name.clone(), state);
        }
        GuardVerdicts {
            states,
            aborts,
            next_ms: due_ms.into_iter().min(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::UserState::{Frozen, Killed, Running};
    use super::*;

    const DATA: CopyId = CopyId(1);
    const LOGS: CopyId = CopyId(2);

    /// Returns a guard with one user of these copies in epoch 3, which a leader has confirmed at time 0.
    fn guard_of(copies: &[CopyId]) -> UserGuard<()> {
        let mut guard = UserGuard::default();
        guard.add_user((), copies.iter().map(|copy| (*copy, 3)).collect());
        copies.iter().for_each(|copy| guard.confirm(*copy, 3, 0));
        guard
    }

    fn renew(guard: &mut UserGuard<()>, copy: CopyId, epoch: u64, until_ms: u64) {
        guard.note_deadline(copy, Some(UserDeadline { epoch, until_ms }));
    }

    fn state_at(guard: &mut UserGuard<()>, now_ms: u64) -> UserState {
        guard.check(now_ms).states[&()]
    }

    #[test]
    fn a_user_runs_until_the_earliest_deadline_of_its_volumes() {
        let mut guard = guard_of(&[DATA, LOGS]);
        renew(&mut guard, DATA, 3, 2_000);
        assert_eq!(state_at(&mut guard, 0), Frozen);
        renew(&mut guard, LOGS, 3, 1_500);
        assert_eq!(guard.check(0).next_ms, Some(1_500));
        assert_eq!([1_499, 1_500].map(|now| state_at(&mut guard, now)), [Running, Frozen]);
        renew(&mut guard, DATA, 3, 9_000);
        assert_eq!(state_at(&mut guard, 3_000), Frozen);
        renew(&mut guard, LOGS, 3, 9_000);
        assert_eq!(state_at(&mut guard, 3_000), Running);
    }

    #[test]
    fn the_end_of_an_epoch_kills_its_users_for_good_and_aborts_no_later_mount() {
        for next in [None, Some(4)] {
            let mut guard = guard_of(&[DATA]);
            guard.note_deadline(DATA, next.map(|epoch| UserDeadline { epoch, until_ms: 1_500 }));
            renew(&mut guard, DATA, 4, 1_500);
            guard.confirm(DATA, 4, 0);
            assert_eq!((state_at(&mut guard, 0), guard.check(500_000).aborts), (Killed, vec![]));
            for (epoch, state) in [(3, Killed), (4, Running)] {
                guard.add_user((), [(DATA, epoch)].into());
                assert_eq!(state_at(&mut guard, 0), state);
            }
        }
    }

    #[test]
    fn without_a_leader_a_user_is_frozen_after_a_minute_and_killed_after_two() {
        let mut guard = guard_of(&[DATA]);
        renew(&mut guard, DATA, 3, u64::MAX);
        let states = [59_999, 60_000, 119_999].map(|now| state_at(&mut guard, now));
        assert_eq!(states, [Running, Frozen, Frozen]);
        let last = guard.check(120_000);
        assert_eq!((last.states[&()], last.aborts), (Killed, vec![DATA]));
    }

    #[test]
    fn only_a_confirmation_of_its_own_epoch_keeps_a_frozen_user_alive() {
        for (epoch, state) in [(3, Frozen), (4, Killed)] {
            let mut guard = guard_of(&[DATA]);
            assert_eq!(state_at(&mut guard, 0), Frozen);
            guard.confirm(DATA, epoch, 50_000);
            assert_eq!(state_at(&mut guard, 100_000), state);
        }
    }
}
