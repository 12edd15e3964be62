//! A cluster of one node in memory, and a client of its API.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use http_body_util::BodyExt as _;
use revoada_scheduler::{DriverHealth, NodeFingerprint, WorkCommand, WorkId, WorkOutcome, WorkState};
use revoada_store::MemoryKeyspace;
use revoada_store::access::{AccessControl, AuthenticatedCaller, testing};
use revoada_store::audit::{AuditLog, AuditTrail};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::{JobsCluster, JobsMember, JobsUnavailable, NomadApi, RegistryNames, WorkFailure};

pub const NODE: WorkId = WorkId(0xabc << 116);
pub const NOW_NS: u64 = 1_800_000_000_000_000_000;

pub struct MemoryJobsCluster {
    states: watch::Sender<Arc<WorkState>>,
    loses_outcome: AtomicBool,
}

impl MemoryJobsCluster {
    pub fn apply(&self, command: WorkCommand) -> Result<WorkOutcome, WorkFailure> {
        let mut state = WorkState::clone(&self.states.borrow());
        let outcome = state.execute(command, self.now_ns())?;
        state.settle(self.now_ns());
        state.take_changes();
        self.states.send_replace(Arc::new(state));
        match self.loses_outcome.swap(false, Ordering::Relaxed) {
            true => Err(WorkFailure::OutcomeUnknown),
            false => Ok(outcome),
        }
    }

    pub fn lose_next_outcome(&self) {
        self.loses_outcome.store(true, Ordering::Relaxed);
    }
}

#[async_trait]
impl JobsCluster for MemoryJobsCluster {
    async fn newest(&self) -> Result<Arc<WorkState>, JobsUnavailable> {
        Ok(Arc::clone(&self.states.borrow()))
    }

    fn states(&self) -> watch::Receiver<Arc<WorkState>> {
        self.states.subscribe()
    }

    async fn execute(&self, command: WorkCommand) -> Result<WorkOutcome, WorkFailure> {
        // Other requests run while the log commits.
        tokio::task::yield_now().await;
        self.apply(command)
    }

    /// Returns the head of the request, with headers that no client may get. A log that is followed never ends.
    async fn ask_agent(&self, _: WorkId, request: Request) -> std::io::Result<Response> {
        let head = format!("{} {} {:?}", request.method(), request.uri(), request.headers());
        let body = match head.contains("follow=true") {
            true => Body::from_stream(futures::stream::pending::<std::io::Result<String>>()),
            false => head.into(),
        };
        let response = Response::builder().header("content-type", "text/html");
        Ok(response.header("set-cookie", "a=b").body(body).unwrap())
    }

    async fn report_dead(&self, node: WorkId) -> Result<WorkOutcome, WorkFailure> {
        self.apply(WorkCommand::FenceNode(node))
    }

    fn registry_names(&self) -> Option<RegistryNames> {
        Some(RegistryNames::default())
    }

    fn members(&self) -> Vec<JobsMember> {
        vec![JobsMember {
            id: NODE,
            name: "node-1".to_owned(),
            address: ([127, 0, 0, 1], 4647).into(),
            datacenter: "dc1".to_owned(),
            version: "0.6.0".to_owned(),
            is_alive: true,
            is_voter: true,
            is_leader: true,
        }]
    }

    fn region(&self) -> &str {
        "global"
    }

    fn now_ns(&self) -> u64 {
        NOW_NS
    }

    fn metrics(&self) -> String {
        "up 1\n".to_owned()
    }
}

pub struct Fixture {
    pub cluster: Arc<MemoryJobsCluster>,
    pub api: NomadApi,
    pub access: AccessControl,
    pub root: AuthenticatedCaller,
}

pub struct ReceivedAnswer {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub text: String,
}

impl ReceivedAnswer {
    #[track_caller]
    pub fn json(&self) -> Value {
        assert_eq!(self.status, StatusCode::OK, "{}", self.text);
        serde_json::from_str(&self.text).unwrap()
    }

    pub fn header(&self, name: &str) -> String {
        let value = self.headers.get(name);
        value.map_or("", |value| value.to_str().unwrap()).to_owned()
    }

    pub fn describe(&self) -> String {
        let kind = self.header("x-revoada-error");
        format!("{} {kind} {}", self.status.as_u16(), self.text)
    }
}

/// Returns a service with one task, which has a template.
pub fn job(id: &str, driver: &str) -> Value {
    let config = match driver {
        "docker" => json!({"image": "nginx"}),
        _ => json!({"command": "/bin/true"}),
    };
    let template = json!({"EmbeddedTmpl": "a", "DestPath": "local/a"});
    let task = json!({"Name": "t", "Driver": driver, "Config": config, "Templates": [template]});
    json!({"ID": id, "TaskGroups": [{"Name": "g", "Update": {"MaxParallel": 0}, "Tasks": [task]}]})
}

/// Returns the next line of a stream; none at its end.
pub async fn next_line(stream: &mut Body) -> Option<Value> {
    let frame = tokio::time::timeout(std::time::Duration::from_secs(10), stream.frame());
    let frame = frame.await.expect("the stream neither went on nor ended")?.ok()?;
    Some(serde_json::from_slice(frame.data_ref().unwrap()).unwrap())
}

impl Fixture {
    pub async fn start() -> Self {
        Self::with_audit_log(None).await
    }

    pub async fn with_audit_log(log: Option<AuditLog>) -> Self {
        let mut state = WorkState::default();
        state.take_over(NOW_NS);
        let cluster = Arc::new(MemoryJobsCluster {
            states: watch::Sender::new(Arc::new(state)),
            loses_outcome: AtomicBool::new(false),
        });
        let node = Arc::new(testing::TestNode::default());
        let access = AccessControl::new(Arc::new(MemoryKeyspace::new()), node, None);
        tokio::spawn(access.clone().keep());
        let healthy = DriverHealth {
            healthy: true,
            description: "Healthy".to_owned(),
        };
        let fingerprint = NodeFingerprint {
            datacenter: "dc1".to_owned(),
            pool: "default".to_owned(),
            address: "127.0.0.1".to_owned(),
            cpu_mhz: 10_000,
            memory_mb: 10_000,
            disk_mb: 100_000,
            drivers: ["docker", "raw_exec"]
                .map(|name| (name.to_owned(), healthy.clone()))
                .into(),
            ..NodeFingerprint::default()
        };
        let registration = WorkCommand::RegisterNode {
            node: NODE,
            name: "node-1".to_owned(),
            trusted: true,
            fingerprint,
        };
        cluster.apply(registration).unwrap();
        let audit = log.map(|log| AuditTrail::new(log, &access)).unwrap_or_default();
        Self {
            api: NomadApi::start(cluster.clone(), audit, access.clone()),
            cluster,
            access,
            root: AuthenticatedCaller::local(0),
        }
    }

    pub async fn user(&self, name: &str, role: &str, namespace: &str) -> AuthenticatedCaller {
        testing::add_user(&self.access, name, role, namespace).await.unwrap()
    }

    /// Sends `METHOD PATH`.
    pub async fn open(&self, caller: &AuthenticatedCaller, request: &str, body: &str) -> Response {
        let (method, uri) = request.split_once(' ').unwrap();
        let request = Request::builder().method(method).uri(uri);
        let request = request.header("x-nomad-token", &**caller.user());
        let request = request.header("x-revoada-node", NODE.to_string());
        let request = request.body(body.to_owned().into()).unwrap();
        Box::pin(self.api.answer(caller.clone(), request)).await
    }

    pub async fn ask(&self, caller: &AuthenticatedCaller, request: &str, body: &str) -> ReceivedAnswer {
        let (head, body) = self.open(caller, request, body).await.into_parts();
        ReceivedAnswer {
            status: head.status,
            headers: head.headers,
            text: String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap(),
        }
    }

    /// Sends a request without a body as root, which has to succeed.
    pub async fn get(&self, request: &str) -> Value {
        self.ask(&self.root, request, "").await.json()
    }

    pub async fn register(&self, caller: &AuthenticatedCaller, job: Value) -> ReceivedAnswer {
        let body = json!({"Job": job, "CreateNamespace": true}).to_string();
        self.ask(caller, "PUT /v1/jobs", &body).await
    }

    /// Registers a job as root, and returns the id of its allocation.
    pub async fn run(&self, job: Value) -> String {
        let written = self.register(&self.root, job).await.json();
        let request = format!("GET /v1/evaluation/{}/allocations", written["EvalID"].as_str().unwrap());
        self.get(&request).await[0]["ID"].as_str().unwrap().to_owned()
    }
}
