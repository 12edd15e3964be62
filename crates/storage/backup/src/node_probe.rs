//! The leader's questions to all trusted nodes: whether they reach a repository, and which restics they run.

use std::path::PathBuf;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use revoada_attest::NodeId;
use revoada_core::error::ErrorChain;
use revoada_net::http_body::read_within;
use revoada_restic::{Restic, ResticRepository};
use revoada_rpc::RpcLane;
use revoada_system::task;
use serde::{Deserialize, Serialize};

use crate::BackupFailure;
use crate::error::to_json;
use crate::node::BackupNode;
use crate::routes::{MESSAGE_BYTES_MAX, MESSAGE_WAIT_MAX, PROBE, request_to};

/// The most nodes that are asked at a time.
const NODES_AT_ONCE: usize = 16;
/// The longest wait for a node that runs restic, and for one that does not.
const RESTIC_WAIT_MAX: Duration = Duration::from_secs(150);
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(10);

/// The questions to a node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeProbe {
    /// It has to have restic.
    pub needs_restic: bool,
    /// It has to see this file, and be able to write to it.
    pub shared_file: Option<PathBuf>,
    /// It opens this repository.
    pub repository: Option<ResticRepository>,
    /// It reports which of these processes are restic.
    pub processes: Vec<u32>,
}

/// The answer of a node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ProbeAnswer {
    pub repository_id: String,
    pub running: Vec<u32>,
}

/// A trusted node with its answer.
pub(crate) struct ProbedNode {
    pub name: String,
    pub answer: Result<ProbeAnswer, BackupFailure>,
}

impl BackupNode {
    pub async fn answer_probe(&self, probe: NodeProbe) -> Result<ProbeAnswer, BackupFailure> {
        let mut answer = ProbeAnswer::default();
        let restic = |repository| Restic::find(repository, &self.parts.folder.join("cache"));
        if probe.needs_restic {
            restic(ResticRepository::default())?;
        }
        if let Some(file) = probe.shared_file {
            task::blocking(move || std::fs::File::options().write(true).open(file)).await.map_err(|error| {
                BackupFailure::invalid(format!(
                    "it does not share the folder with the leader ({error}); mount the same folder on all nodes, or use S3 or SFTP"
                ))
            })?;
        }
        if let Some(repository) = probe.repository {
            answer.repository_id = restic(repository)?.repository_id().await?;
        }
        for pid in probe.processes {
            let program = tokio::fs::read_to_string(format!("/proc/{pid}/comm")).await;
            let has_exited = tokio::fs::read(format!("/proc/{pid}/cmdline"))
                .await
                .is_ok_and(|line| line.is_empty());
            answer
                .running
                .extend((program.is_ok_and(|name| name.contains("restic")) && !has_exited).then_some(pid));
        }
        Ok(answer)
    }

    /// Asks all trusted nodes, this one too. Returns them by name.
    pub async fn probe_nodes(&self, probe: &NodeProbe) -> Vec<ProbedNode> {
        let answers = stream::iter(self.parts.roster.trusted()).map(|node| self.probe_node(node, probe));
        let mut nodes: Vec<ProbedNode> = answers.buffer_unordered(NODES_AT_ONCE).collect().await;
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        nodes
    }

    async fn probe_node(&self, node: NodeId, probe: &NodeProbe) -> ProbedNode {
        let silent = |reason: String| {
            BackupFailure::unavailable(format!("it does not answer ({reason}); start it, or remove it"))
        };
        let ask = async {
            let response = self
                .rpc
                .send(RpcLane::Subsystems, node, request_to(PROBE, to_json(probe))?)
                .await;
            let response = response.map_err(|error| silent(ErrorChain(&error).to_string()))?;
            let status = response.status();
            let body = read_within(response.into_body(), MESSAGE_BYTES_MAX, MESSAGE_WAIT_MAX).await;
            serde_json::from_slice(&body.unwrap_or_default()).unwrap_or_else(|_| Err(silent(status.to_string())))
        };
        let limit = if probe.repository.is_some() {
            RESTIC_WAIT_MAX
        } else {
            ANSWER_WAIT_MAX
        };
        let answer = tokio::time::timeout(limit, ask).await;
        ProbedNode {
            name: self.name_of(node),
            answer: answer.unwrap_or_else(|late| Err(silent(late.to_string()))),
        }
    }
}
