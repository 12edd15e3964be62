//! One request, and the steps that all handlers share: read the body, check permissions, execute, record, answer.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use revoada_core::error::ErrorKind;
use revoada_scheduler::{NamespacedName, WorkCommand, WorkId, WorkOutcome, WorkState};
use revoada_store::access::{AccessControl, AuthenticatedCaller, CallerStanding};
use revoada_store::audit::AuditTrail;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::{Mutex, RwLock, Semaphore};
use tokio_util::task::AbortOnDropHandle;

use crate::events::EventBuffer;
use crate::json::RequestFields;
use crate::limits::{AUDIT_REFERENCE_CHARS_MAX, BODY_BYTES_INLINE_MAX, BODY_BYTES_MAX, BODY_WAIT_MAX};
use crate::permission::{NomadPermission, require_all};
use crate::query::{ALL_NAMESPACES, NomadQuery};
use crate::refusal::{JSON, NomadRefusal, response_of};
use crate::transfer_runner::TransferRunner;
use crate::{JobsCluster, JobsUnavailable, WorkFailure};

/// The header with the id of the node that the client called.
const CALLED_NODE_HEADER: &str = "x-revoada-node";
pub(crate) const INDEX_HEADER: &str = "x-nomad-index";

pub(crate) type NomadAnswer = Result<Response, NomadRefusal>;

/// The parts of the API that all requests share.
pub(crate) struct NomadServer {
    pub cluster: Arc<dyn JobsCluster>,
    pub audit: AuditTrail,
    pub access: AccessControl,
    pub events: EventBuffer,
    pub transfers: Arc<TransferRunner>,
    pub _transfer_task: AbortOnDropHandle<()>,
    pub requests: Arc<Semaphore>,
    pub workers: Arc<Semaphore>,
    /// Held during a forecast, so that forecasts never take more than one of the workers.
    pub forecasts: Arc<Mutex<()>>,
    /// Submissions and the commands of administrators share this lock. Any other command takes it alone from the check of
    /// the stored versions to its commit, so that no version with host options arrives between the two.
    pub versions: RwLock<()>,
}

impl NomadServer {
    /// Runs `work` on another thread: the runtime's own also runs Raft.
    pub async fn offload<T: Send + 'static>(
        &self,
        work: Box<dyn FnOnce() -> Result<T, NomadRefusal> + Send>,
    ) -> Result<T, NomadRefusal> {
        let worker = Arc::clone(&self.workers).acquire_owned().await;
        let done = tokio::task::spawn_blocking(move || {
            let _worker = worker;
            work()
        });
        done.await.unwrap_or_else(|error| {
            tracing::error!(%error, "a request to Nomad's API failed");
            let text = "the request failed inside the server; the leader's log has the reason";
            Err(NomadRefusal::of_server(ErrorKind::Unavailable, text))
        })
    }
}

/// A change in the words of the audit log.
pub(crate) struct AuditedChange {
    verb: &'static str,
    reference: String,
    /// It changes the cluster itself or runs a command, and is recorded even while changes of data are not.
    is_always_recorded: bool,
}

impl AuditedChange {
    pub fn of_data(verb: &'static str, kind: &str, key: &NamespacedName) -> Self {
        let separator = if key.namespace.is_empty() { "" } else { "/" };
        Self {
            verb,
            reference: audit_reference(&format!("{kind} {}{separator}{}", key.namespace, key.name)),
            is_always_recorded: matches!(verb, "exec" | "run" | "port-forward"),
        }
    }

    pub fn of_job(verb: &'static str, job: &NamespacedName) -> Self {
        Self::of_data(verb, "NomadJob", job)
    }

    pub fn of_cluster(verb: &'static str, reference: &str) -> Self {
        Self {
            verb,
            reference: audit_reference(reference),
            is_always_recorded: true,
        }
    }
}

pub(crate) fn audit_reference(text: &str) -> String {
    text.chars().take(AUDIT_REFERENCE_CHARS_MAX).collect()
}

/// A request without its body.
pub(crate) struct NomadCall {
    pub server: Arc<NomadServer>,
    pub caller: AuthenticatedCaller,
    pub query: NomadQuery,
    pub headers: HeaderMap,
    /// The change that it asks for, once its handler knows it.
    pub change: Option<AuditedChange>,
}

impl NomadCall {
    pub fn cluster(&self) -> &dyn JobsCluster {
        &*self.server.cluster
    }

    /// Returns the state after the last commit, without asking a majority.
    pub fn committed(&self) -> Arc<WorkState> {
        Arc::clone(&self.cluster().states().borrow())
    }

    pub async fn newest(&self) -> Result<Arc<WorkState>, JobsUnavailable> {
        self.cluster().newest().await
    }

    /// Returns the key of a job or a variable in the request's namespace.
    pub fn key(&self, name: &str) -> NamespacedName {
        NamespacedName::new(self.query.namespace(), name)
    }

    /// Returns the key of a job or a variable that the request changes, which needs a single namespace.
    pub fn key_to_change(&self, name: &str) -> Result<NamespacedName, NomadRefusal> {
        if self.query.namespace() == ALL_NAMESPACES {
            return Err(NomadRefusal::bad_request("can not target wildcard (\"*\") namespace"));
        }
        Ok(self.key(name))
    }

    pub fn called_node(&self) -> Option<WorkId> {
        self.headers.get(CALLED_NODE_HEADER)?.to_str().ok()?.parse().ok()
    }

    /// Returns the caller's permissions if they include all of `needed`.
    pub async fn require_all(&self, needed: &[NomadPermission]) -> Result<CallerStanding, NomadRefusal> {
        let decide = |standing: &CallerStanding| require_all(standing, needed).map(|()| standing.clone());
        Ok(Box::pin(self.caller.check(decide)).await?)
    }

    pub async fn require(&self, needed: NomadPermission) -> Result<CallerStanding, NomadRefusal> {
        self.require_all(&[needed]).await
    }

    /// Names the change for the audit log, and checks the permission for it.
    pub async fn authorize(
        &mut self,
        change: AuditedChange,
        needed: NomadPermission,
    ) -> Result<CallerStanding, NomadRefusal> {
        self.change = Some(change);
        self.require(needed).await
    }

    pub async fn fields(&self, body: Body) -> Result<RequestFields, NomadRefusal> {
        match read_body(body, BODY_BYTES_MAX).await? {
            bytes if bytes.len() <= BODY_BYTES_INLINE_MAX => RequestFields::parse(&bytes),
            bytes => {
                let parse = Box::new(move || RequestFields::parse(&bytes));
                self.server.offload(parse).await
            }
        }
    }

    /// Executes a command for the caller, unless it needs host access that the caller lacks.
    pub async fn execute(&self, command: WorkCommand) -> Result<WorkOutcome, NomadRefusal> {
        let _versions = Box::pin(self.guard_host_access(&command)).await?;
        self.recorded(self.cluster().execute(command)).await
    }

    /// Waits for a change, and records its outcome; also if the client goes away meanwhile.
    pub async fn recorded(
        &self,
        change: futures::future::BoxFuture<'_, Result<WorkOutcome, WorkFailure>>,
    ) -> Result<WorkOutcome, NomadRefusal> {
        let Some(audited) = self.recorded_change() else {
            return Ok(change.await?);
        };
        let begun = self.server.audit.begin(&self.caller, audited.verb, &audited.reference);
        let outcome = change.await.map_err(NomadRefusal::from);
        begun.end();
        self.record(outcome.as_ref().map_or_else(|refusal| refusal.kind.name(), |_| "ok"))
            .await;
        outcome
    }

    fn recorded_change(&self) -> Option<&AuditedChange> {
        let is_recorded = |change: &&AuditedChange| change.is_always_recorded || self.server.audit.records_changes();
        self.change.as_ref().filter(is_recorded)
    }

    /// Records that the change is about to be passed on to an agent.
    pub async fn record_asked(&self) -> Result<(), NomadRefusal> {
        let Some(change) = self.recorded_change() else {
            return Ok(());
        };
        let (audit, reference) = (&self.server.audit, change.reference.clone());
        let asked = Box::pin(audit.asked(&self.caller, change.verb, reference)).await;
        asked.map_err(|error| NomadRefusal::of_server(ErrorKind::Unavailable, error))
    }

    /// Writes a line about the change.
    pub async fn record(&self, outcome: &'static str) {
        if let Some(change) = &self.change {
            let reference = Some(change.reference.clone());
            Box::pin(self.server.audit.record(&self.caller, change.verb, reference, outcome)).await;
        }
    }

    /// Makes a response with JSON.
    pub fn json(&self, value: &Value) -> Response {
        response_of(StatusCode::OK, JSON, encode(&self.query, value).into())
    }

    /// Makes the response to a write, with its index in the header and in the field `Index`.
    pub fn written(&self, outcome: &WorkOutcome, fields: Value) -> NomadAnswer {
        let fields = crate::json::merged(fields, object! { Index: outcome.index });
        Ok(with_index(self.json(&fields), outcome.index))
    }
}

pub(crate) fn with_index(mut response: Response, index: u64) -> Response {
    response.headers_mut().insert(INDEX_HEADER, index.into());
    response
}

/// Makes a response without a body.
pub(crate) fn empty_response(status: StatusCode, index: u64) -> Response {
    with_index(response_of(status, JSON, Body::empty()), index)
}

pub(crate) fn encode(query: &NomadQuery, value: &Value) -> String {
    match query.all("pretty").next() {
        Some("0" | "false") | None => value.to_string(),
        Some(_) => format!("{value:#}\n"),
    }
}

pub(crate) async fn read_body(body: Body, bytes_max: usize) -> Result<Bytes, NomadRefusal> {
    match tokio::time::timeout(BODY_WAIT_MAX, Limited::new(body, bytes_max).collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(NomadRefusal::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            ErrorKind::Invalid,
            format_args!("the request body is larger than the limit of {} KiB", bytes_max >> 10),
        )),
        Ok(Err(error)) => Err(NomadRefusal::bad_request(format_args!(
            "the request body cannot be read: {error}"
        ))),
        Err(_) => Err(NomadRefusal::bad_request(format_args!(
            "the request body did not arrive within {} s",
            BODY_WAIT_MAX.as_secs()
        ))),
    }
}

/// Reads the id of a record. `kind` is Nomad's word for it.
pub(crate) fn parse_id(kind: &str, text: &str) -> Result<WorkId, NomadRefusal> {
    let invalid = |error| NomadRefusal::of_server(ErrorKind::Invalid, format_args!("{kind} lookup failed: {error}"));
    match text {
        "" => Err(NomadRefusal::bad_request(format_args!("missing {kind} ID"))),
        _ => text.parse().map_err(invalid),
    }
}

/// Returns the answer of a node's agent; none after any failure.
pub(crate) async fn ask<T: DeserializeOwned>(call: &NomadCall, node: WorkId, request: Request) -> Option<T> {
    let response = call.cluster().ask_agent(node, request).await.ok()?;
    serde_json::from_slice(&read_body(response.into_body(), BODY_BYTES_INLINE_MAX).await.ok()?).ok()
}
