//! A native API on a memory backend and a fake cluster.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use axum::{Extension, Router};
use revoada_api::NativeFace;
use revoada_core::roles::{MemberLiveness, NodeState};
use revoada_store::access::{AuthenticatedCaller, testing};
use revoada_store::admin::joining::{JoinPermitList, JoinPermitRequest, PermittedJoin};
use revoada_store::admin::{
    AdminError, ChainHead, ClusterStatus, ClusterSummary, GrantedRoleRequest, HealthReport, NodeStatus, QuorumState,
    Redundancy, RoleRequest, TransitionHistory, UpgradeFinished,
};
use revoada_store::{ClusterAdmin, MemoryBackend, Unavailable};

/// A fake cluster of one node, which records its requests.
#[derive(Default)]
pub struct MadeUpCluster {
    pub asked: Mutex<Vec<String>>,
    pub healthy: bool,
}

impl MadeUpCluster {
    fn note(&self, asked: String) {
        self.asked.lock().unwrap().push(asked);
    }
}

#[async_trait]
impl ClusterAdmin for MadeUpCluster {
    async fn status(&self) -> Result<ClusterStatus, AdminError> {
        Ok(ClusterStatus {
            untrusted: Vec::new(),
            cluster: ClusterSummary {
                id: "native/homelab/solo".to_owned(),
                name: "homelab".to_owned(),
                api: "pure-raft".to_owned(),
                backend: "openraft".to_owned(),
                digest: "00".repeat(32).parse().unwrap(),
                state: QuorumState::Formed,
                revision: 7,
                term: 2,
                leader: Some("node-1".to_owned()),
                redundancy: Redundancy::default(),
                feature_level: 8,
                upgrade: None,
            },
            nodes: vec![NodeStatus {
                name: "node-1".to_owned(),
                id: "11".repeat(32).parse().unwrap(),
                role: serde_json::from_str("\"control-plane\"").unwrap(),
                state: NodeState::Active,
                membership: MemberLiveness::Alive,
                leader: true,
                voter: true,
                learner: false,
                applied: 9,
                lag: 0,
                address: "127.0.0.1:7070".parse().unwrap(),
                etcd: None,
                https: None,
                pid: None,
                rss_bytes: None,
                disk_free_bytes: None,
                uptime_ms: None,
                clock_ahead_ms: None,
                version: "0.1.0".to_owned(),
                down: None,
                quarantine: None,
                outdated: false,
                refused: None,
                programs: Vec::new(),
            }],
            backend: None,
            warnings: Vec::new(),
        })
    }

    async fn health(&self) -> Result<HealthReport, AdminError> {
        Ok(HealthReport {
            healthy: self.healthy,
            checks: Vec::new(),
            cluster_running: true,
            face_running: true,
            resource_count: 0,
            subscriber_count: 0,
            freshness_ms: 0,
        })
    }

    async fn history(&self) -> Result<TransitionHistory, AdminError> {
        Ok(TransitionHistory::default())
    }

    async fn chain_export(&self) -> Result<Vec<u8>, AdminError> {
        Ok(vec![0, 1, 255])
    }

    async fn chain_heads(&self) -> Result<Vec<ChainHead>, AdminError> {
        Ok(vec![ChainHead {
            node: "node-1".to_owned(),
            id: "11".repeat(32).parse().unwrap(),
            index: None,
            head: None,
        }])
    }

    async fn trust(&self) -> Result<String, AdminError> {
        Ok("a key\n".to_owned())
    }

    async fn role_wish(
        &self,
        node: &str,
        role_request: RoleRequest,
        wait: bool,
    ) -> Result<GrantedRoleRequest, AdminError> {
        if node != "node-1" {
            return Err(AdminError::UnknownNode { node: node.to_owned() });
        }
        self.note(format!("{} {node} wait={wait}", role_request.name()));
        Ok(GrantedRoleRequest {
            node: node.to_owned(),
            index: Some(3),
            done: wait,
            already: None,
            why: Vec::new(),
        })
    }

    async fn excuse(&self, node: &str) -> Result<(), AdminError> {
        self.note(format!("excuse {node}"));
        Ok(())
    }

    async fn permit_join(&self, _: JoinPermitRequest) -> Result<PermittedJoin, AdminError> {
        Err(Unavailable::new("no machine joins here").into())
    }

    async fn join_permits(&self) -> Result<JoinPermitList, AdminError> {
        Ok(JoinPermitList::default())
    }

    async fn renew_api_token(&self, _: revoada_core::Digest) -> Result<(), AdminError> {
        self.note("renew the token".to_owned());
        Ok(())
    }

    async fn revoke_join_permit(&self, _: &str) -> Result<(), AdminError> {
        Ok(())
    }

    async fn finish_upgrade(&self) -> Result<UpgradeFinished, AdminError> {
        self.note("finish the upgrade".to_owned());
        Ok(UpgradeFinished {
            level: 1,
            changed: true,
        })
    }

    async fn recover(&self, reason: &str) -> Result<(), AdminError> {
        self.note(format!("recover: {reason}"));
        Err(AdminError::Unavailable {
            what: "a quorum is there".to_owned(),
            source: Some("two of three".into()),
        })
    }

    async fn declaration(&self) -> Result<serde_json::Value, AdminError> {
        Ok(serde_json::json!({"name": "homelab"}))
    }

    async fn shutdown(&self) -> Result<(), AdminError> {
        self.note("shutdown".to_owned());
        Ok(())
    }
}

/// The API, and the cluster behind it.
pub fn face(spool: &std::path::Path) -> (NativeFace, Arc<MadeUpCluster>) {
    let cluster = Arc::new(MadeUpCluster {
        healthy: true,
        ..MadeUpCluster::default()
    });
    let face = NativeFace::new(
        testing::backends(Arc::new(MemoryBackend::new())),
        Arc::clone(&cluster) as _,
        spool,
    )
    .with_metrics(|| "revoada_raft_term 2\n".to_owned());
    (face, cluster)
}

/// The API's service for an operator, as a listener would provide it.
pub fn for_operator(face: NativeFace) -> Router {
    face.router().layer(Extension(AuthenticatedCaller::local(0)))
}

/// A user with the role `view`.
pub async fn viewer() -> AuthenticatedCaller {
    let access = testing::backends(Arc::new(MemoryBackend::new())).access;
    testing::add_user(&access, "viewer", "view", "").await.unwrap()
}
