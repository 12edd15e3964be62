//! The port through which the API uses the cluster.

use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use axum::extract::Request;
use axum::response::Response;
use revoada_scheduler::{JobDocument, WorkCommand, WorkId, WorkOutcome, WorkRefused, WorkState};
use tokio::sync::watch;

use crate::image_access::RegistryNames;

/// This node does not lead any more, or has no majority. Nothing was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("No cluster leader")]
pub struct JobsUnavailable;

/// The reason why a command has no result.
#[derive(Debug, Clone, thiserror::Error)]
pub enum WorkFailure {
    /// The scheduler refused it.
    #[error(transparent)]
    Refused(#[from] WorkRefused),
    /// It was not sent.
    #[error(transparent)]
    Unavailable(#[from] JobsUnavailable),
    /// The log did not take it, for this reason.
    #[error("nothing was changed: {0}")]
    NotStored(String),
    /// It may or may not take effect.
    #[error("the outcome is unknown: leadership was lost before the change was committed")]
    OutcomeUnknown,
}

/// A trusted node, which Nomad calls a server.
#[derive(Debug, Clone)]
pub struct JobsMember {
    /// Its id.
    pub id: WorkId,
    /// Its name.
    pub name: String,
    /// Its address for other nodes.
    pub address: SocketAddr,
    /// Its datacenter.
    pub datacenter: String,
    /// Its version of revoada.
    pub version: String,
    /// Gossip reports it alive.
    pub is_alive: bool,
    /// It votes.
    pub is_voter: bool,
    /// It leads.
    pub is_leader: bool,
}

/// The cluster, for as long as this node leads it.
#[async_trait]
pub trait JobsCluster: Send + Sync {
    /// Returns a state with every change that was acknowledged before the call.
    async fn newest(&self) -> Result<Arc<WorkState>, JobsUnavailable>;

    /// Returns the state after each commit. The channel closes when this node no longer leads.
    fn states(&self) -> watch::Receiver<Arc<WorkState>>;

    /// Executes a command, and returns when it is committed together with the scheduler's reaction.
    async fn execute(&self, command: WorkCommand) -> Result<WorkOutcome, WorkFailure>;

    /// Returns a job that is about to be submitted, with the digests that its images have in the cluster's registry. A cluster
    /// without a registry returns it as it is.
    async fn with_image_digests(&self, job: JobDocument) -> Result<JobDocument, WorkFailure> {
        Ok(job)
    }

    /// Returns the names of the cluster's registry; none if it has no registry.
    fn registry_names(&self) -> Option<RegistryNames> {
        None
    }

    /// Sends a request to the agent of a node, which trusts it. Both bodies are streams.
    async fn ask_agent(&self, node: WorkId, request: Request) -> std::io::Result<Response>;

    /// Records that a node's machine is off with all its tasks, as its operator says.
    async fn report_dead(&self, node: WorkId) -> Result<WorkOutcome, WorkFailure>;

    /// Returns the trusted nodes.
    fn members(&self) -> Vec<JobsMember>;

    /// Returns the cluster's region.
    fn region(&self) -> &str;

    /// Returns the time, in nanoseconds since 1970.
    fn now_ns(&self) -> u64;

    /// Returns the node's metrics, in Prometheus' text format.
    fn metrics(&self) -> String;
}
