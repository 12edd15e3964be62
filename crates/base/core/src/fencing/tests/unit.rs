//! Single decisions.

use std::time::Duration;

use super::fences::{id, timing};
use crate::fencing::{
    BootTime, FenceChange, FenceContacts, FenceFileError, FenceGuard, FenceLease, FenceRecord, FenceRecords,
    FenceRefused, FenceTiming, GuardReport, GuardState, LEASE_VERSION,
};
use crate::pinned_file::compare_pinned;

fn at(seconds: u64) -> BootTime {
    BootTime::since_boot(Duration::from_secs(seconds))
}

fn lease(session: u64, sent: u64) -> FenceLease {
    FenceLease {
        session,
        sent: at(sent),
        timing: timing(),
    }
}

fn arm(number: u8, ended: Option<u64>, is_empty: bool) -> FenceChange {
    FenceChange::Arm {
        node: id(number),
        ended,
        is_empty,
        hold_ms: 20_000,
    }
}

fn armed() -> FenceRecords {
    let records = FenceRecords::default().apply(1, &FenceChange::Lead).unwrap();
    records.apply(1, &arm(1, None, true)).unwrap()
}

#[test]
fn the_deadlines_keep_their_order_with_every_election_timeout() {
    for ms in [1, 50, 150, 500, 1_000, 1_500, 10_000, 3_600_000] {
        let timing = FenceTiming::of(Duration::from_millis(ms));
        let order = [
            timing.look,
            timing.renew,
            timing.stop,
            timing.kill,
            timing.starve,
            timing.hold,
            timing.silence(),
        ];
        assert!(order.is_sorted_by(|a, b| a < b), "{timing:?}");
        assert!(timing.hold >= Duration::from_secs(20) && timing.hold.as_millis() >= 20 * u128::from(ms));
    }
    let seconds = |time: Duration| time.as_secs_f64();
    let timing = timing();
    let table = [timing.renew, timing.stop, timing.kill, timing.starve, timing.hold].map(seconds);
    assert_eq!(table, [1.0, 9.0, 14.0, 15.0, 20.0]);
}

#[test]
fn a_lease_that_was_sent_earlier_or_in_the_future_is_ignored() {
    let mut guard = FenceGuard::new(None);
    guard.look(at(10), Some(&lease(1, 10)), None);
    for other in [lease(1, 5), lease(1, 100), lease(0, 11)] {
        assert_eq!(
            guard.look(at(19), Some(&other), None).state,
            GuardState::Stopping,
            "{other:?}"
        );
    }
    assert_eq!(guard.look(at(19), Some(&lease(1, 11)), None).state, GuardState::Open);
}

#[test]
fn a_later_session_replaces_the_last_one_even_if_its_lease_is_over() {
    let mut guard = FenceGuard::new(None);
    guard.look(at(10), Some(&lease(1, 10)), None);
    for (left, expected) in [(None, GuardState::Killing), (Some(0), GuardState::Closed)] {
        assert_eq!(guard.look(at(30), Some(&lease(2, 0)), left).state, expected);
        assert_eq!(guard.session(), Some(2));
    }
}

#[test]
fn a_closed_session_never_reopens_and_the_next_one_does() {
    let mut guard = FenceGuard::new(None);
    guard.look(at(0), Some(&lease(7, 0)), None);
    assert_eq!(guard.look(at(14), None, None).state, GuardState::Killing);
    let mut look = |lease, left| guard.look(at(15), Some(&lease), Some(left)).state;
    assert_eq!(look(lease(7, 15), 3), GuardState::Killing);
    assert_eq!(
        look(lease(8, 15), 3),
        GuardState::Killing,
        "something is left of the last one"
    );
    assert_eq!(look(lease(7, 15), 0), GuardState::Closed);
    assert_eq!(look(lease(7, 15), 0), GuardState::Closed);
    assert_eq!(look(lease(8, 15), 0), GuardState::Open);
}

#[test]
fn a_change_that_was_meant_for_another_session_or_by_another_leader_is_refused() {
    let records = armed();
    let mark = |session| {
        let (node, at_ms) = (id(1), 5);
        FenceChange::MarkOut { node, session, at_ms }
    };
    assert_eq!(
        records.apply(1, &mark(2)),
        Err(FenceRefused::OtherSession { session: 2 })
    );
    for own in [0, 2] {
        let refused = FenceRefused::OtherLeader { recorded: 1, own };
        assert_eq!(records.apply(own, &mark(1)), Err(refused));
    }
    let out = records.apply(1, &mark(1)).unwrap();
    assert_eq!(out.apply(1, &mark(1)), Err(FenceRefused::OutOfService { session: 1 }));
    let release = FenceChange::Release {
        node: id(1),
        session: 1,
    };
    assert_eq!(out.apply(1, &release), Err(FenceRefused::OutOfService { session: 1 }));
    assert!(records.apply(1, &release).unwrap().nodes.is_empty());
    let newer = records.apply(2, &FenceChange::Lead).unwrap();
    assert!(newer.apply(1, &FenceChange::Lead).is_err());
}

#[test]
fn a_new_session_is_higher_than_any_that_its_node_reports() {
    let arm = |records: &FenceRecords, number, ended| records.apply(1, &arm(number, ended, true)).unwrap();
    let restored = FenceRecords {
        term: 1,
        ..FenceRecords::default()
    };
    let first = arm(&restored, 1, Some(57));
    let second = arm(&first, 2, None);
    assert_eq!(first.nodes[&id(1)].session, 58);
    assert_eq!(
        second.nodes[&id(2)].session,
        2,
        "what one node claims counts for itself"
    );
    assert_eq!(arm(&second, 1, Some(58)).nodes[&id(1)].session, 59);
}

#[test]
fn a_node_that_was_armed_while_its_work_ran_is_not_marked_out_before_its_guard_has_a_lease() {
    let records = FenceRecords::default().apply(1, &FenceChange::Lead).unwrap();
    let starting = records.apply(1, &arm(1, None, false)).unwrap();
    let mark = |session| FenceChange::MarkOut {
        node: id(1),
        session,
        at_ms: 5,
    };
    assert_eq!(starting.apply(1, &mark(1)), Err(FenceRefused::Starting { session: 1 }));
    let long = Duration::from_secs(1_000);
    let mut contacts = FenceContacts::default();
    assert!(contacts.silent(&starting, Duration::ZERO).is_empty() && contacts.silent(&starting, long).is_empty());

    // The answer was lost, so the node asks again.
    let again = starting.apply(1, &arm(1, None, false)).unwrap();
    let node = id(1);
    let session = again.nodes[&node].session;
    let started = again.apply(1, &FenceChange::Start { node, session }).unwrap();
    assert!(
        contacts.silent(&started, long).is_empty(),
        "the next session has its own time"
    );
    assert_eq!(contacts.silent(&started, long * 2).len(), 1);
    let refused = started.apply(1, &arm(1, None, false));
    assert_eq!(refused, Err(FenceRefused::MayStillRun { session }));
    let forget = FenceChange::Forget { node };
    assert!(started.apply(1, &forget).is_err());
    let out = started.apply(1, &mark(session)).unwrap();
    assert!(out.apply(1, &forget).unwrap().nodes.is_empty());
}

#[test]
fn a_lease_file_of_another_boot_or_version_is_not_accepted() {
    let lease = lease(7, 12);
    let json = lease.to_json("one");
    assert_eq!(FenceLease::parse(&json, "one").unwrap(), Some(lease));
    assert_eq!(FenceLease::parse(&json, "two").unwrap(), None);
    let later = json.replace(&format!("\"version\":{LEASE_VERSION}"), "\"version\":9");
    let refused = FenceLease::parse(&later, "one");
    assert!(
        matches!(refused, Err(FenceFileError::Version { found: 9 })),
        "{refused:?}"
    );
    let short = json.replace("20000", "1");
    assert!(matches!(
        FenceLease::parse(&short, "one"),
        Err(FenceFileError::TooShort { hold_ms: 1 })
    ));
    assert!(FenceLease::parse("", "one").is_err());
}

#[test]
fn the_formats_of_leases_reports_and_records_are_pinned() {
    compare_pinned("fencing.txt", |file| {
        let decode = |bytes: &[u8]| FenceLease::parse(std::str::from_utf8(bytes).unwrap(), "b").map(Option::unwrap);
        file.case("lease", &lease(7, 12), |lease| lease.to_json("b").into_bytes(), decode);
        let open = GuardReport {
            lease_version: 1,
            looked: at(12),
            state: GuardState::Open,
            session: None,
            left: None,
            problem: None,
            unprotected: Vec::new(),
        };
        let killing = GuardReport {
            state: GuardState::Killing,
            session: Some(7),
            left: Some(2),
            problem: Some("why".to_owned()),
            unprotected: vec!["nice: why".to_owned()],
            ..open.clone()
        };
        for (name, report) in [("open", open), ("killing", killing)] {
            let decode =
                |bytes: &[u8]| GuardReport::parse(std::str::from_utf8(bytes).unwrap(), "b").map(Option::unwrap);
            file.case(name, &report, |report| report.to_json("b").into_bytes(), decode);
        }
        let mut records = armed();
        let out = FenceRecord {
            session: 3,
            hold_ms: 40_000,
            is_starting: false,
            out_since_ms: Some(5),
        };
        let starting = FenceRecord {
            is_starting: true,
            out_since_ms: None,
            ..out.clone()
        };
        records.nodes.extend([(id(2), out), (id(3), starting)]);
        let encode = |records: &FenceRecords| serde_json::to_vec(records).unwrap();
        file.case("records", &records, encode, |bytes| serde_json::from_slice(bytes));
    });
}
