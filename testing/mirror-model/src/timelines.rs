//! Single failures with production's times, exact clocks and a leader that answers at once.

use revoada_mirror::{CopyId, CopyReport, Input, MirrorSettings, PROMISE_MS_DEFAULT};

use crate::request::Request;
use crate::world::{MACHINES, World};

const FOR_EVER: u64 = 1 << 30;

struct Timeline {
    world: World,
    is_leader_away: bool,
}

impl Timeline {
    /// Returns three members, of which the first is the writer and has a running user.
    fn start() -> Self {
        let mut world = World::new(1, 0);
        (world.has_operator, world.record.is_thin) = (false, false);
        // The world would stop the volume once it has healed.
        world.record.wanted_size_bytes = 0;
        world.settings.patience_ms = MirrorSettings::default().patience_ms;
        world.record.use_promises(PROMISE_MS_DEFAULT);
        let mut timeline = Self {
            world,
            is_leader_away: false,
        };
        for index in 0..MACHINES {
            timeline.world.machines[index].clock.twelfths = 12;
            timeline.request(Request::Place(timeline.copy(index)));
        }
        timeline.request(Request::Promote(timeline.copy(0)));
        timeline.time_until(|timeline| timeline.members() == MACHINES && timeline.runs(0));
        timeline.pass(3_000);
        timeline
    }

    fn copy(&self, index: usize) -> CopyId {
        self.world.machines[index].disk.header.copy
    }

    fn members(&self) -> usize {
        self.world.record.in_sync.len()
    }

    fn runs(&self, index: usize) -> bool {
        !self.world.machines[index].guard.running.is_empty()
    }

    fn report(&self, index: usize) -> CopyReport {
        self.world.machines[index].process.as_ref().unwrap().copy.report()
    }

    fn count(&self, kind: &str) -> u64 {
        self.world.counts().get(kind).copied().unwrap_or(0)
    }

    fn request(&mut self, request: Request) {
        if let Some(record) = request.applied_to(self.world.record()).filter(|_| !self.is_leader_away) {
            self.world.commit(record);
        }
    }

    fn pass(&mut self, time_ms: u64) {
        for _ in 0..time_ms {
            self.world.run_until(self.world.now_ms + 1).unwrap();
            while let Some((_, request)) = self.world.next_request() {
                self.request(request);
            }
            let record = self.world.record.clone();
            (0..MACHINES).for_each(|index| self.world.deliver(index, &record));
        }
    }

    fn time_until(&mut self, is_reached: impl Fn(&Self) -> bool) -> u64 {
        let began_ms = self.world.now_ms;
        while !is_reached(self) {
            assert!(
                self.world.now_ms < began_ms + 20_000,
                "{}",
                self.world.describe("in vain")
            );
            self.pass(1);
        }
        self.world.now_ms - began_ms
    }
}

#[test]
fn the_death_of_another_copy_stalls_flushes_for_a_second_and_freezes_nothing() {
    let mut timeline = Timeline::start();
    timeline.world.cut_off(1, FOR_EVER);
    timeline.pass(200);
    let stalled_ms = timeline.world.last_flush_ms;
    let stall_ms = 200 + timeline.time_until(|timeline| timeline.world.last_flush_ms > stalled_ms);
    assert!((700..1_100).contains(&stall_ms), "{stall_ms}");
    timeline.pass(3_000);
    assert_eq!((timeline.members(), timeline.count("freeze")), (2, 0));
}

#[test]
fn a_new_writer_opens_two_seconds_after_its_last_promise() {
    let mut timeline = Timeline::start();
    assert!(timeline.report(1).hears_writer);
    timeline.world.cut_off(0, FOR_EVER);
    let deaf_ms = timeline.time_until(|timeline| !timeline.report(1).hears_writer);
    assert!((450..=750).contains(&deaf_ms), "{deaf_ms}");
    timeline.request(Request::Promote(timeline.copy(1)));
    let open_ms = deaf_ms + timeline.time_until(|timeline| timeline.members() == 1);
    assert!((1_700..=2_010).contains(&open_ms), "{open_ms}");
    timeline.time_until(|timeline| timeline.members() == 2 && timeline.runs(1));
}

#[test]
fn a_clean_stop_releases_the_promises_unless_a_user_is_left() {
    for has_users in [false, true] {
        let mut timeline = Timeline::start();
        timeline.world.machines[0].unmounted_until_ms = FOR_EVER;
        timeline.world.close_volume(0, has_users);
        timeline.time_until(|timeline| timeline.world.record.clean);
        timeline.request(Request::Promote(timeline.copy(1)));
        let wait_ms = timeline.time_until(|timeline| timeline.runs(1));
        assert_eq!((wait_ms > 500, timeline.members()), (has_users, MACHINES), "{wait_ms}");
    }
}

#[test]
fn a_silent_copy_is_lapsing_until_its_next_promise() {
    let mut timeline = Timeline::start();
    timeline.is_leader_away = true;
    timeline.world.cut_off(1, timeline.world.now_ms + 3_000);
    timeline.time_until(|timeline| !timeline.runs(0));
    assert_eq!(timeline.report(0).lapsing, [timeline.copy(1)].into());
    timeline.time_until(|timeline| timeline.runs(0) && timeline.report(0).lapsing.is_empty());
    assert_eq!(timeline.report(0).proposal, None);
}

#[test]
fn a_copy_that_stops_in_order_is_dropped_without_lapsing() {
    let mut timeline = Timeline::start();
    timeline.is_leader_away = true;
    timeline.world.handle(1, Input::Stop);
    assert!(timeline.time_until(|timeline| timeline.report(0).proposal.is_some()) < 100);
    timeline.world.cut_off(1, FOR_EVER);
    timeline.time_until(|timeline| !timeline.runs(0));
    assert_eq!(timeline.report(0).lapsing, [].into());
}

#[test]
fn the_user_stays_frozen_while_copies_are_missing_for_min_copies() {
    let mut timeline = Timeline::start();
    timeline.request(Request::MinCopies(3));
    timeline.world.cut_off(1, timeline.world.now_ms + 8_000);
    timeline.time_until(|timeline| !timeline.runs(0));
    assert!(timeline.time_until(|timeline| timeline.runs(0)) > 6_000);
    assert_eq!(timeline.members(), MACHINES);
}
