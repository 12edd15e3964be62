//! The JSON of what nodes ask the leader, each behind the number of its request.

use revoada_store::GroupChange;
use serde::de::DeserializeOwned;

use super::progress::TopologyProgress;
use super::*;
use crate::pinned_file::{PinnedFile, compare_pinned};
use crate::request_codes::ROLE_REQUEST;
use crate::role_grant::RoleRequestAnswer;
use crate::roster::RosterChangeRequest;

const NODE: NodeId = NodeId::from_bytes([0xe1; 32]);

/// Checks that `value` is encoded as the stored case, and that the stored case decodes to something with the same
/// encoding.
fn pin<T: Serialize + DeserializeOwned>(file: &mut PinnedFile, name: &str, value: &T) {
    let written = serde_json::to_vec(value).unwrap();
    let stored = file.written(name, &written);
    let read: T = serde_json::from_slice(&stored).unwrap();
    assert_eq!(serde_json::to_vec(&read).unwrap(), written, "{name}");
}

#[test]
fn requests_to_the_leader_are_pinned() {
    let why = || "why".to_owned();
    compare_pinned("leader.txt", |file| {
        let verbs = [
            ("wish", ROLE_REQUEST),
            ("status", STATUS),
            ("shape", SHAPE),
            ("roster", ROSTER),
        ];
        for (name, verb) in verbs {
            file.written(&format!("number of {name}"), &[verb]);
        }
        let role_request = ForwardedRoleRequest {
            node: NODE,
            role_request: RoleRequest::Promote,
            user: None,
        };
        pin(file, "wish", &role_request);
        pin(file, "wish granted", &RoleRequestAnswer::Granted(Some(7)));
        pin(file, "wish granted without a block", &RoleRequestAnswer::Granted(None));
        pin(file, "wish already so", &RoleRequestAnswer::Already(why()));
        let kinds = [
            ("unknown", RefusalKind::Unknown),
            ("refused", RefusalKind::Refused),
            ("unavailable", RefusalKind::Unavailable),
            ("outcome unknown", RefusalKind::OutcomeUnknown),
        ];
        for (name, kind) in kinds {
            pin(
                file,
                &format!("wish {name}"),
                &RoleRequestAnswer::Refused { kind, why: why() },
            );
        }
        let shape = TopologyProgress {
            whole: true,
            stuck: true,
            why: vec![why()],
        };
        pin(file, "shape", &shape);
        let ask = RosterChangeRequest {
            change: GroupChange::Promote { id: 5 },
            token: "etcd-cluster".to_owned(),
            strict: true,
            learners_max: 1,
        };
        pin(file, "change of the roster", &ask);
        pin(file, "roster changed", &Ok::<u64, GroupChangeError>(5));
        pin(file, "roster unchanged", &Err::<u64, _>(GroupChangeError::NotFound));
    });
}
