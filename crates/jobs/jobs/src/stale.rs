//! Answers the reads with `?stale` from this node's own log while no leader answers.
//!
//! The node loads the records for the first such read, and drops them soon after the last. Rejected: to answer all stale reads
//! here, as Nomad's servers do. Every node that a dashboard asks would keep a second copy of all jobs.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Uri};
use axum::response::Response;
use revoada_jobs_api::{JobsCluster, JobsMember, JobsUnavailable, NomadApi, WorkFailure};
use revoada_scheduler::{WorkCommand, WorkId, WorkOutcome, WorkState};
use revoada_store::access::AuthenticatedCaller;
use tokio::sync::watch;

use crate::leader::LeaderSettings;
use crate::message::{path, reroot};
use crate::service::JobsService;

/// The wait of a blocking query. The copy never changes, and the client's next query may find a leader.
const STALE_WAIT: &str = "wait=1s";

impl JobsService {
    /// Answers a stale read, whose path is that for the leader; none if this node has no copy of the jobs.
    pub(crate) async fn answer_stale(&self, caller: &AuthenticatedCaller, mut parts: Parts) -> Option<Response> {
        let settings = self.leader_settings()?;
        let cluster = LeaderlessCluster {
            states: watch::Sender::new(settings.stale.state(settings).await?),
            settings: settings.clone(),
            members: self.roster().members(),
        };
        let api = NomadApi::start(Arc::new(cluster), settings.audit.clone(), settings.access.clone());
        // The first value of a parameter counts.
        let uri = reroot(&parts.uri, path::API, "");
        parts.uri = Uri::try_from(format!("{}?{STALE_WAIT}&{}", uri.path(), uri.query()?)).ok()?;
        let mut response = Box::pin(api.answer(caller.clone(), Request::from_parts(parts, Body::empty()))).await;
        if let Some(known) = response.headers_mut().get_mut("x-nomad-knownleader") {
            *known = HeaderValue::from_static("false");
        }
        Some(response)
    }
}

/// The cluster as a node without a leader has it: one state, and no way to change it.
struct LeaderlessCluster {
    states: watch::Sender<Arc<WorkState>>,
    settings: Arc<LeaderSettings>,
    members: Vec<JobsMember>,
}

#[async_trait]
impl JobsCluster for LeaderlessCluster {
    async fn newest(&self) -> Result<Arc<WorkState>, JobsUnavailable> {
        Err(JobsUnavailable)
    }

    fn states(&self) -> watch::Receiver<Arc<WorkState>> {
        self.states.subscribe()
    }

    async fn execute(&self, _: WorkCommand) -> Result<WorkOutcome, WorkFailure> {
        Err(JobsUnavailable.into())
    }

    async fn ask_agent(&self, _: WorkId, _: Request) -> io::Result<Response> {
        Err(io::Error::other(JobsUnavailable))
    }

    async fn report_dead(&self, _: WorkId) -> Result<WorkOutcome, WorkFailure> {
        Err(JobsUnavailable.into())
    }

    fn members(&self) -> Vec<JobsMember> {
        self.members.clone()
    }

    fn region(&self) -> &str {
        &self.settings.region
    }

    fn now_ns(&self) -> u64 {
        self.settings.now_ns()
    }

    fn metrics(&self) -> String {
        (self.settings.metrics)()
    }
}
