//! The bytes that two versions exchange during a rollout.

use std::fmt::Debug;

use revoada_attest::NodeId;
use revoada_content::{BlobInfo, ContentAddress, ImageDigest};
use revoada_core::error::ErrorKind;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::choice::{ChoiceStage, ProgramChoice};
use super::model::*;
use super::service::ROLLOUT_VERB;

/// Returns the record of a rollout that has just begun.
pub(super) fn record() -> RolloutRecord {
    let address = ContentAddress([1; 32]);
    RolloutRecord {
        keeps: vec![address],
        release: SignedRelease {
            id: 7,
            program: BlobInfo {
                address,
                digest: ImageDigest([2; 32]),
                size_bytes: 9,
            },
            signature: "s".to_owned(),
            trial_ms: 60_000,
            allow_older: false,
        },
        continues: None,
        phase: RolloutPhase::Preparing,
        feature_level: 6,
        version: String::new(),
        turns: Vec::new(),
        failure: None,
        suspended: None,
        refused: None,
    }
}

/// Returns the choice of a node on trial.
pub(super) fn choice() -> ProgramChoice {
    ProgramChoice {
        rollout: 7,
        stage: ChoiceStage::Trying,
        program: Some(ContentAddress([1; 32])),
        former: Some(ContentAddress([2; 32])),
        installed: Some(ContentAddress([3; 32])),
        trial_ms: 60_000,
        components: vec!["kubelet".to_owned()],
        why: String::new(),
    }
}

/// Compares a value with its JSON, in which `<01>` stands for 32 such bytes.
fn pin<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T, text: &str) {
    let expand = |text: String, byte: &str| text.replace(&format!("<{byte}>"), &byte.repeat(32));
    let text = ["01", "02", "03"].into_iter().fold(text.replace('\n', ""), expand);
    assert_eq!(serde_json::to_string(value).unwrap(), text);
    assert_eq!(serde_json::from_str::<T>(&text).unwrap(), *value);
}

const RELEASE: &str = r#"{"id":7,"program":{"address":"<01>","digest":"sha256:<02>","size_bytes":9},"signature":"s",
"trial_ms":60000,"allow_older":false}"#;

#[test]
fn the_record_and_the_choice_are_pinned() {
    let mut record = record();
    record.revert(RolloutFailure {
        node: Some("a".to_owned()),
        why: "no".to_owned(),
    });
    record.continues = Some(5);
    record.turns.push(NodeId::from_bytes([3; 32]));
    let text = r#"{"keeps":["<01>"],"release":RELEASE,"continues":5,"phase":"reverting","feature_level":6,"version":"",
"turns":["<03>"],"failure":{"node":"a","why":"no"}}"#;
    pin(&record, &text.replace("RELEASE", RELEASE));
    use RolloutPhase::{Done, Preparing, Reverted, Spreading, Trial};
    pin(
        &[Preparing, Trial, Spreading, Done, Reverted],
        r#"["preparing","trial","spreading","done","reverted"]"#,
    );
    pin(
        &choice(),
        r#"{"rollout":7,"stage":"trying","program":"<01>","former":"<02>","installed":"<03>","trial_ms":60000,
"components":["kubelet"],"why":""}"#,
    );
    use ChoiceStage::{Due, Failed, Kept, Replaced};
    pin(
        &[Due, Kept, Failed, ChoiceStage::Reverted, Replaced],
        r#"["due","kept","failed","reverted","replaced"]"#,
    );
}

#[test]
fn the_requests_between_nodes_are_pinned() {
    assert_eq!(ROLLOUT_VERB, 82);
    let report = RolloutCall::Report {
        node: NodeId::from_bytes([3; 32]),
        report: RolloutReport {
            rollout: 7,
            state: RolloutNodeState::Trying { served_ms: 5 },
            chosen: None,
        },
    };
    let start = RolloutCall::Start(RolloutRequest {
        address: ContentAddress([1; 32]),
        signature: "s".to_owned(),
        trial_ms: 1,
        allow_older: true,
    });
    pin(
        &[
            report,
            start,
            RolloutCall::Wake,
            RolloutCall::Status,
            RolloutCall::Revert,
        ],
        r#"[{"report":{"node":"<03>","report":{"rollout":7,"state":"trying","served_ms":5}}},
{"start":{"address":"<01>","signature":"s","trial_ms":1,"allow_older":true}},"wake","status","revert"]"#,
    );
    use RolloutNodeState::{Failed, Fetching, Ready, Replaced, Reverted, Upgraded, Waiting};
    let (ready, failed) = (Ready { version: "1".into() }, Failed { why: "no".into() });
    pin(
        &[Waiting, Fetching, ready, Upgraded, failed, Reverted, Replaced],
        r#"[{"state":"waiting"},{"state":"fetching"},{"state":"ready","version":"1"},{"state":"upgraded"},
{"state":"failed","why":"no"},{"state":"reverted"},{"state":"replaced"}]"#,
    );
}

#[test]
fn the_answers_are_pinned() {
    let step = RolloutStep::Prepare {
        release: record().release,
        feature_level: 6,
    };
    let text = r#"{"order":{"step":{"prepare":{"release":RELEASE,"feature_level":6}},"pause_ms":250}}"#;
    let order = RolloutAnswer::Order(RolloutOrder { step, pause_ms: 250 });
    pin(&order, &text.replace("RELEASE", RELEASE));
    use RolloutStep::{GoBack, Rest, Switch, Wait};
    pin(&[Rest, Wait, Switch, GoBack], r#"["rest","wait","switch","go-back"]"#);
    let status = RolloutAnswer::Status(Some(RolloutStatus {
        id: 7,
        address: ContentAddress([1; 32]),
        version: "1".to_owned(),
        phase: RolloutPhase::Trial,
        trial_ms: 1,
        failure: None,
        held_up: None,
        nodes: vec![RolloutNodeStatus {
            name: "a".to_owned(),
            alive: true,
            untrusted: false,
            has_turn: false,
            state: RolloutNodeState::Unknown,
        }],
    }));
    let refused = RolloutAnswer::Refused {
        kind: ErrorKind::Conflict,
        message: "no".to_owned(),
    };
    pin(
        &[status, refused, RolloutAnswer::Woken],
        r#"[{"status":{"id":7,"address":"<01>","version":"1","phase":"trial","trial_ms":1,"failure":null,
"held_up":null,"nodes":[{"name":"a","alive":true,"untrusted":false,"has_turn":false,"state":"unknown"}]}},
{"refused":{"kind":"conflict","message":"no"}},"woken"]"#,
    );
    let (version, feature_level) = ("1".to_owned(), 6);
    pin(
        &ProgramDescription { version, feature_level },
        r#"{"version":"1","feature_level":6}"#,
    );
}

#[test]
fn the_fields_for_a_refused_rollout_are_pinned() {
    let (mut before, mut next) = (record(), record());
    before.phase = RolloutPhase::Reverted;
    next.release.id = 8;
    next.follow_on(before.clone());
    assert_eq!(serde_json::json!(next)["suspended"], serde_json::json!(before));
    let why = "no".to_owned();
    next.revert(RolloutFailure { node: None, why });
    let text = r#"{"keeps":["<01>"],"release":RELEASE,"continues":null,"phase":"reverted","feature_level":6,"version":"",
"turns":[],"failure":null,"refused":{"id":8,"address":"<01>","trial_ms":60000,"failure":{"node":null,"why":"no"}}}"#;
    pin(&next, &text.replace("RELEASE", RELEASE));

    let mut report = RolloutReport::new(8, RolloutNodeState::Fetching);
    report.chosen = Some(Box::new(RolloutReport::new(7, RolloutNodeState::Upgraded)));
    let text = r#"{"rollout":8,"state":"fetching","chosen":{"rollout":7,"state":"upgraded"}}"#;
    pin(&report, text);
    // An older version skips the field, as this one skips an unknown one.
    let skipped: RolloutReport = serde_json::from_str(&text.replace("chosen", "later")).unwrap();
    assert_eq!(skipped, RolloutReport::new(8, RolloutNodeState::Fetching));
}
