//! The next step of a session, and the formats of messages and of the node's file.

use std::time::Duration;

use revoada_attest::NodeId;
use revoada_core::fencing::{BootTime, GuardReport, GuardState, LEASE_VERSION};

use super::message::{FenceAnswer, FenceRequest};
use super::note::FenceNote;
use super::session::{SessionDemand, SessionStep, next_step};
use crate::pinned_file::compare_pinned;

fn report(state: GuardState, session: Option<u64>) -> GuardReport {
    GuardReport {
        lease_version: LEASE_VERSION,
        looked: BootTime::since_boot(Duration::ZERO),
        state,
        session,
        left: None,
        problem: None,
        unprotected: Vec::new(),
    }
}

fn note(boot: &str, session: Option<u64>) -> FenceNote {
    FenceNote {
        boot: boot.to_owned(),
        session,
        is_leaving: false,
    }
}

#[test]
fn a_node_asks_for_a_session_only_when_the_last_one_is_over() {
    let wanted = SessionDemand {
        is_wanted: true,
        is_unused: false,
    };
    let arm = |ended, is_empty| SessionStep::Arm { ended, is_empty };
    let step = |note: Option<&FenceNote>, report: &GuardReport| next_step(note, "b", report, wanted);
    let open = report(GuardState::Open, None);
    let unwanted = SessionDemand {
        is_wanted: false,
        is_unused: false,
    };
    assert_eq!(next_step(None, "b", &open, unwanted), SessionStep::Rest);
    assert_eq!(step(None, &open), arm(None, false), "its work runs already");
    assert_eq!(
        step(Some(&note("b", None)), &open),
        arm(None, false),
        "the answer was lost"
    );
    assert_eq!(
        step(Some(&note("a", Some(3))), &open),
        arm(Some(3), true),
        "the machine has booted"
    );

    let mine = note("b", Some(3));
    let renew = SessionStep::Renew { session: 3 };
    assert_eq!(step(Some(&mine), &report(GuardState::Open, Some(3))), renew);
    assert_eq!(step(Some(&mine), &report(GuardState::Stopping, Some(3))), renew);
    assert_eq!(
        step(Some(&mine), &report(GuardState::Killing, Some(3))),
        SessionStep::Wait
    );
    let closed = report(GuardState::Closed, Some(3));
    assert_eq!(step(Some(&mine), &closed), arm(Some(3), true));
    // The guard has not received the lease of this session yet.
    assert_eq!(
        step(Some(&note("b", Some(4))), &closed),
        SessionStep::Renew { session: 4 }
    );
}

#[test]
fn a_node_leaves_an_unused_session_only_while_its_guard_is_open() {
    let unused = SessionDemand {
        is_wanted: true,
        is_unused: true,
    };
    let mine = note("b", Some(3));
    let leave = SessionStep::Leave { session: 3 };
    assert_eq!(
        next_step(Some(&mine), "b", &report(GuardState::Open, Some(3)), unused),
        leave
    );
    let closed = next_step(Some(&mine), "b", &report(GuardState::Closed, Some(3)), unused);
    assert!(
        matches!(closed, SessionStep::Arm { .. }),
        "the leader may have tainted it"
    );
}

#[test]
fn the_formats_of_messages_and_of_the_file_are_pinned() {
    let node = NodeId::from_bytes([1; 32]);
    let requests = [
        ("renew", FenceRequest::Renew { node, session: 7 }),
        (
            "arm",
            FenceRequest::Arm {
                node,
                ended: Some(6),
                is_empty: true,
            },
        ),
        ("start", FenceRequest::Start { node, session: 7 }),
        ("lose guard", FenceRequest::LoseGuard { node, session: 7 }),
        ("release", FenceRequest::Release { node, session: 7 }),
        ("want", FenceRequest::Want),
    ];
    let answers = [
        ("granted", FenceAnswer::Granted),
        (
            "lease",
            FenceAnswer::Lease {
                session: 7,
                hold_ms: 20_000,
            },
        ),
        ("refused", FenceAnswer::Refused("why".to_owned())),
    ];
    let leaving = FenceNote {
        is_leaving: true,
        ..note("b", Some(7))
    };
    compare_pinned("fencing.txt", |file| {
        for (name, request) in requests {
            let encode = |request: &FenceRequest| serde_json::to_vec(request).unwrap();
            file.case(name, &request, encode, |bytes| {
                serde_json::from_slice::<FenceRequest>(bytes)
            });
        }
        for (name, answer) in answers {
            file.case(
                name,
                &answer,
                |answer| answer.to_bytes().to_vec(),
                |bytes| serde_json::from_slice::<FenceAnswer>(bytes),
            );
        }
        for (name, note) in [("note", note("b", None)), ("leaving note", leaving)] {
            let encode = |note: &FenceNote| serde_json::to_vec(note).unwrap();
            file.case(name, &note, encode, |bytes| serde_json::from_slice::<FenceNote>(bytes));
        }
    });
}
