//! Properties that hold for random histories.

use std::time::Duration;

use proptest::prelude::*;

use super::fences::{TestFences, id, timing};
use crate::fencing::{BootTime, FenceChange, FenceGuard, FenceLease, FenceRecords, GuardState};

fn ms(ms: u64) -> BootTime {
    BootTime::since_boot(Duration::from_millis(ms))
}

#[derive(Debug, Clone)]
enum Event {
    Arm(u8),
    Cut(u8),
    Connect(u8),
    Forget(u8),
    Stuck(u8, usize),
    RestartGuard(u8),
    Release(u8),
    Elect,
}

fn event() -> impl Strategy<Value = Event> {
    let node = || 1..4u8;
    prop_oneof![
        4 => node().prop_map(Event::Arm),
        4 => node().prop_map(Event::Cut),
        4 => node().prop_map(Event::Connect),
        1 => node().prop_map(Event::Forget),
        1 => (node(), 0..2usize).prop_map(|(node, stuck)| Event::Stuck(node, stuck)),
        1 => node().prop_map(Event::RestartGuard),
        1 => node().prop_map(Event::Release),
        2 => Just(Event::Elect),
    ]
}

/// A change that one of two leaders tries to commit, or its election.
#[derive(Debug, Clone, Copy)]
enum LeaderStep {
    Read,
    Elect,
    MarkOut,
}

/// A leader with the records that it has read, and their revision.
#[derive(Clone, Default)]
struct TestLeader {
    term: u64,
    revision: u64,
    read: FenceRecords,
}

proptest! {
    /// `TestFences` checks after each step that no machine is out of service while its work may run.
    #[test]
    fn no_work_runs_twice_in_any_history(history in prop::collection::vec((event(), 0..300u64), 1..30)) {
        let mut fences = TestFences::new();
        for (event, steps) in history {
            match event {
                Event::Arm(node) => fences.arm(node, timing().hold),
                Event::Cut(node) => fences.machine(node).is_connected = false,
                Event::Connect(node) => fences.machine(node).is_connected = true,
                Event::Forget(node) => fences.machine(node).known = None,
                Event::Stuck(node, stuck) => fences.machine(node).stuck = stuck,
                Event::RestartGuard(node) => fences.machine(node).restart_guard(),
                Event::Release(node) => fences.release(node),
                Event::Elect => fences.elect(),
            }
            fences.pass(steps * 100);
        }
    }

    #[test]
    fn nothing_runs_longer_than_a_lease_and_no_session_runs_again(
        looks in prop::collection::vec((0..8_000u64, 1..4u64, 0..40_000u64, 0..3usize), 1..60),
    ) {
        let timing = timing();
        let (mut guard, mut now_ms, mut newest_ms, mut left, mut ended) = (FenceGuard::new(None), 0, 0, None, 0);
        for (pause_ms, session, age_ms, stuck) in looks {
            now_ms += pause_ms;
            let sent_ms = now_ms.saturating_sub(age_ms);
            newest_ms = newest_ms.max(sent_ms);
            let lease = FenceLease { session, sent: ms(sent_ms), timing };
            let order = guard.look(ms(now_ms), Some(&lease), left);
            left = order.state.is_over().then_some(stuck.saturating_sub(1));
            let session = guard.session().expect("it has a lease");
            if order.state.is_over() {
                ended = session;
            } else {
                prop_assert!(session > ended, "session {session} runs again");
                prop_assert!(ms(now_ms).since(ms(newest_ms)) < timing.kill);
            }
            let is_reset = !order.feeds_watchdog;
            let is_late = ms(now_ms).since(ms(newest_ms)) >= timing.starve;
            prop_assert!(!is_late || is_reset || order.state == GuardState::Closed);
        }
    }

    #[test]
    fn of_two_leaders_only_the_last_elected_one_marks_a_node_out(
        steps in prop::collection::vec((0..2usize, prop::sample::select(vec![
            LeaderStep::Read, LeaderStep::Elect, LeaderStep::MarkOut,
        ])), 1..40),
    ) {
        let node = id(1);
        let arm = FenceChange::Arm { node, ended: None, is_empty: true, hold_ms: 20_000 };
        let mut stored = (1, FenceRecords::default().apply(0, &arm).expect("no leader has written its term"));
        let mut leaders = [TestLeader::default(), TestLeader::default()];
        let (mut terms, mut marked) = (0, 0);
        for (index, step) in steps {
            let leader = &mut leaders[index];
            let change = match step {
                LeaderStep::Read => {
                    (leader.revision, leader.read) = stored.clone();
                    continue;
                }
                LeaderStep::Elect => {
                    terms += 1;
                    leader.term = terms;
                    (leader.revision, leader.read) = stored.clone();
                    FenceChange::Lead
                }
                LeaderStep::MarkOut => FenceChange::MarkOut { node, session: 1, at_ms: 1 },
            };
            let Ok(records) = leader.read.apply(leader.term, &change) else { continue };
            if leader.revision != stored.0 {
                continue;
            }
            stored = (stored.0 + 1, records);
            if matches!(step, LeaderStep::MarkOut) {
                prop_assert_eq!(leader.term, terms, "an older leader marks it");
                marked += 1;
            }
        }
        prop_assert!(marked <= 1);
    }
}
