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
use revoada_core::error::ErrorChain;
use revoada_core::jobs::{WorkCommand, WorkId, WorkOutcome, WorkState};
use revoada_core::keyspace::Revision;
use revoada_net::task;
use revoada_nomad::{JobsCluster, JobsMember, JobsUnavailable, NomadApi, WorkFailure};
use revoada_store::StoreError;
use revoada_store::access::AuthenticatedCaller;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use crate::leader::{LeaderSettings, WorkStorage};
use crate::limits::STALE_STATE_KEPT;
use crate::message::{path, reroot};
use crate::service::JobsService;

/// The wait of a blocking query. The copy never changes, and the client's next query may find a leader.
const STALE_WAIT: &str = "wait=1s";

/// A node's copy of the jobs for stale reads. It is empty while the cluster has a leader.
#[derive(Default)]
pub struct StaleReads(Arc<Mutex<Option<LoadedJobs>>>);

struct LoadedJobs {
    revision: Revision,
    state: Arc<WorkState>,
    used: Instant,
}

impl StaleReads {
    /// Returns the jobs as far as this node has applied the log; none if it does not receive the log.
    async fn state(&self, settings: &LeaderSettings) -> Option<Arc<WorkState>> {
        // Readers that come during a load share it.
        let mut slot = self.0.lock().await;
        let (view, now_ns) = (settings.keyspace.view_at_hand(), settings.now_ns());
        let revision = WorkStorage::last_commit(&view)?;
        let state = match slot.as_ref().filter(|loaded| loaded.revision == revision) {
            Some(loaded) => loaded.state.clone(),
            None => {
                let load = move || {
                    // It draws no ids, so any seed does.
                    let mut state = WorkStorage::load(&view, [0; 32])?;
                    state.take_over(now_ns);
                    Ok::<_, StoreError>(Arc::new(state))
                };
                let failed = |error: &StoreError| tracing::warn!(error = %ErrorChain(error), "a stale read has failed");
                task::blocking(load).await.inspect_err(failed).ok()?
            }
        };
        let loaded = LoadedJobs {
            revision,
            state: state.clone(),
            used: Instant::now(),
        };
        if slot.replace(loaded).is_none() {
            task::spawn(drop_when_idle(self.0.clone()));
        }
        Some(state)
    }
}

async fn drop_when_idle(slot: Arc<Mutex<Option<LoadedJobs>>>) {
    loop {
        tokio::time::sleep(STALE_STATE_KEPT).await;
        let is_idle = |loaded: &mut LoadedJobs| loaded.used.elapsed() >= STALE_STATE_KEPT;
        if slot.lock().await.take_if(is_idle).is_some() {
            return;
        }
    }
}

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
