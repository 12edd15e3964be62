//! The JSON that nodes exchange with each other and with clients about a cluster.

use revoada_core::payloads::{ProgramSeen, ProgramState};
use revoada_core::roles::{MemberLiveness, NodeState};
use revoada_core::{Digest, NodeId, Role, TransitionKind};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::admin::{
    ChainHead, ClusterStatus, GrantedRoleRequest, HealthReport, HistoryItem, NodeStatus, QuorumState, RoleRequest,
    TransitionHistory,
};
use crate::pinned_file::{PinnedFile, compare_pinned};
use crate::{BackendHealth, GroupChange, GroupChangeError, HealthCheck};

const NODE: NodeId = NodeId::from_bytes([0xe1; 32]);
const DIGEST: Digest = Digest::from_bytes([0xd1; 32]);

fn pin<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(file: &mut PinnedFile, name: &str, value: &T) {
    let encode = |value: &T| serde_json::to_vec(value).unwrap();
    file.case(name, value, encode, |bytes| serde_json::from_slice::<T>(bytes));
}

fn check() -> HealthCheck {
    HealthCheck {
        name: "quorum".to_owned(),
        ok: true,
        detail: "node-1 leads".to_owned(),
    }
}

fn node() -> NodeStatus {
    NodeStatus {
        name: "node-1".to_owned(),
        id: NODE,
        role: Role::ControlPlane,
        state: NodeState::Active,
        membership: MemberLiveness::Alive,
        leader: true,
        voter: true,
        learner: true,
        applied: 300,
        lag: 1,
        address: "10.0.0.1:7400".parse().unwrap(),
        etcd: Some("http://10.0.0.1:2379".to_owned()),
        https: None,
        pid: Some(6),
        rss_bytes: Some(9),
        disk_free_bytes: Some(10),
        uptime_ms: Some(11),
        clock_ahead_ms: Some(-12),
        version: "0.1.0".to_owned(),
        down: None,
        quarantine: None,
        outdated: false,
        refused: None,
        programs: vec![ProgramSeen {
            name: "kube-scheduler".to_owned(),
            state: ProgramState::Ready,
            since_ms: 5,
            address: String::new(),
            version: String::new(),
            next: String::new(),
            detail: String::new(),
            last_exit: None,
        }],
    }
}

fn status() -> ClusterStatus {
    let silent = NodeStatus {
        etcd: None,
        pid: None,
        rss_bytes: None,
        disk_free_bytes: None,
        uptime_ms: None,
        clock_ahead_ms: None,
        programs: Vec::new(),
        ..node()
    };
    ClusterStatus {
        untrusted: Vec::new(),
        // Read, so that a version with more fields has their defaults here.
        cluster: serde_json::from_value(serde_json::json!({
            "id": "native/homelab-3node/quorum-3m",
            "name": "homelab",
            "digest": DIGEST,
            "state": QuorumState::Formed,
            "revision": 300,
            "term": 3,
            "leader": "node-1",
            "redundancy": { "voters_declared": 5, "voters": 4, "voters_caught_up": 3, "survives": 1 },
        }))
        .unwrap(),
        nodes: vec![node(), silent],
        backend: Some(check()),
        warnings: vec![check()],
    }
}

#[test]
fn the_status_of_a_cluster_is_pinned() {
    compare_pinned("status.txt", |file| {
        // The case is of a version whose status lacks three fields.
        let stored = file.stored("status", || serde_json::to_vec(&status()).unwrap());
        assert_eq!(serde_json::from_slice::<ClusterStatus>(&stored).unwrap(), status());
        let mut written = serde_json::to_value(status()).unwrap();
        for field in ["api", "backend", "feature_level"] {
            written["cluster"].as_object_mut().unwrap().remove(field).unwrap();
        }
        assert_eq!(written, serde_json::from_slice::<serde_json::Value>(&stored).unwrap());
        let states = vec![QuorumState::Forming, QuorumState::Formed, QuorumState::NoQuorum];
        pin(file, "states of a cluster", &states);
        let states = vec![
            NodeState::Active,
            NodeState::Promoting,
            NodeState::Demoting,
            NodeState::Quarantined,
            NodeState::Draining,
            NodeState::Evicted,
        ];
        pin(file, "states of a node", &states);
        let memberships = vec![MemberLiveness::Alive, MemberLiveness::Suspect, MemberLiveness::Dead];
        pin(file, "memberships", &memberships);
        let health = HealthReport {
            healthy: true,
            checks: vec![check()],
            cluster_running: true,
            face_running: true,
            resource_count: 1,
            subscriber_count: 2,
            freshness_ms: 3,
        };
        pin(file, "health", &health);
        let health = BackendHealth {
            checks: vec![check()],
            resource_count: 1,
            subscriber_count: 2,
            freshness_ms: 3,
        };
        pin(file, "health of a backend", &health);
        let item = HistoryItem {
            index: 7,
            time: "2025-11-24T16:00:00.000Z".to_owned(),
            node: "node-2".to_owned(),
            id: NODE,
            transition: TransitionKind::Promote,
            from: Some(Role::Worker),
            to: None,
            reason: "why".to_owned(),
            proposed_by: "node-1".to_owned(),
            witnesses: vec!["node-3".to_owned()],
            digest: DIGEST,
        };
        pin(file, "history", &TransitionHistory { items: vec![item] });
        let head = ChainHead {
            node: "node-1".to_owned(),
            id: NODE,
            index: Some(7),
            head: Some(DIGEST),
        };
        pin(file, "head of the chain", &head);
    });
}

#[test]
fn requests_to_change_a_cluster_are_pinned() {
    let why = || "why".to_owned();
    let peer_urls = vec!["http://10.0.0.1:2380".to_owned()];
    compare_pinned("requests.txt", |file| {
        let role_requests = vec![
            RoleRequest::Promote,
            RoleRequest::Demote,
            RoleRequest::Drain,
            RoleRequest::Quarantine,
            RoleRequest::Restore,
        ];
        pin(file, "wishes", &role_requests);
        let granted = GrantedRoleRequest {
            node: "node-1".to_owned(),
            index: Some(7),
            done: true,
            already: Some(why()),
            why: vec![why()],
        };
        pin(file, "granted", &granted);
        let changes = [
            GroupChange::Add {
                peer_urls: peer_urls.clone(),
                learner: true,
            },
            GroupChange::Remove { id: 5 },
            GroupChange::Update { id: 5, peer_urls },
            GroupChange::Promote { id: 5 },
        ];
        for (name, change) in ["add", "remove", "update", "promote"].into_iter().zip(&changes) {
            pin(file, &format!("member {name}"), change);
        }
        let errors = vec![
            GroupChangeError::NotByClients,
            GroupChangeError::Refused(why()),
            GroupChangeError::NotFound,
            GroupChangeError::Removed,
            GroupChangeError::UrlTaken,
            GroupChangeError::TooManyLearners,
            GroupChangeError::NoLearner,
            GroupChangeError::LearnerLags,
            GroupChangeError::NotEnoughStarted,
            GroupChangeError::Unhealthy,
            GroupChangeError::Unavailable(why()),
            GroupChangeError::OutcomeUnknown(why()),
            GroupChangeError::Invalid(why()),
        ];
        pin(file, "errors", &errors);
    });
}
