//! Mock of a Nomad agent, for the calls of the bridge: written from the known protocol, with its errors, its blocking
//! queries, and the failures of real agents. It can be killed and restored, and can suppress events.

mod hcl;
mod state;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, channel::mpsc};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::ports::reserved_port;

pub use state::{Id, State};

type Answer = Response<BoxBody<Bytes, Infallible>>;

/// A mock agent.
pub struct Agent {
    address: SocketAddr,
    shared: Arc<Shared>,
    serving: Option<JoinHandle<()>>,
}

struct Shared {
    state: Mutex<State>,
    /// The newest index.
    newest: watch::Sender<u64>,
    /// Incremented to close all connections.
    cut: watch::Sender<u64>,
    /// Token that calls need.
    token: Mutex<Option<String>>,
    leaderless: AtomicBool,
    /// Namespace whose jobs are listed but may not be read.
    closed: Mutex<Option<String>>,
    /// The event stream sends no events.
    mute: AtomicBool,
    /// Interval of writes whose response is lost with the connection: every n-th, 0 for none.
    losing: AtomicU64,
    writes: AtomicU64,
    /// Number of open connections, and the most there were.
    connections: Mutex<(usize, usize)>,
}

impl Agent {
    pub async fn start() -> Self {
        let listener = TcpListener::bind(("127.0.0.1", reserved_port())).await.unwrap();
        let shared = Arc::new(Shared {
            state: Mutex::new(State::new()),
            newest: watch::Sender::new(0),
            cut: watch::Sender::new(0),
            token: Mutex::default(),
            leaderless: AtomicBool::new(false),
            closed: Mutex::default(),
            mute: AtomicBool::new(false),
            losing: AtomicU64::new(0),
            writes: AtomicU64::new(0),
            connections: Mutex::default(),
        });
        let address = listener.local_addr().unwrap();
        let serving = Some(tokio::spawn(serve(listener, Arc::clone(&shared))));
        Self {
            address,
            shared,
            serving,
        }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Stops the agent with all its connections. Its state is there when it runs again.
    pub async fn kill(&mut self) {
        if let Some(serving) = self.serving.take() {
            serving.abort();
            let _ = serving.await;
        }
        self.shared.cut.send_modify(|cut| *cut += 1);
    }

    pub async fn run(&mut self) {
        let listener = TcpListener::bind(self.address).await.unwrap();
        self.serving = Some(tokio::spawn(serve(listener, Arc::clone(&self.shared))));
    }

    /// Reads or changes its state, as another client would.
    pub fn with<T>(&self, look: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.shared.state.lock();
        let found = look(&mut state);
        self.shared.newest.send_replace(state.index);
        found
    }

    /// Returns the most connections that were open at a time.
    pub fn connections_most(&self) -> usize {
        self.shared.connections.lock().1
    }

    pub fn ask_for(&self, token: &str) {
        *self.shared.token.lock() = Some(token.to_owned());
    }

    /// Allows listing the jobs of a namespace, but not reading them.
    pub fn close(&self, namespace: Option<&str>) {
        *self.shared.closed.lock() = namespace.map(str::to_owned);
    }

    pub fn lose_leader(&self, lost: bool) {
        self.shared.leaderless.store(lost, Ordering::Relaxed);
    }

    pub fn mute_events(&self, mute: bool) {
        self.shared.mute.store(mute, Ordering::Relaxed);
    }

    /// Executes every n-th write, but closes the connection without a response.
    pub fn lose_answers(&self, every: u64) {
        self.shared.losing.store(every, Ordering::Relaxed);
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        if let Some(serving) = &self.serving {
            serving.abort();
        }
        self.shared.cut.send_modify(|cut| *cut += 1);
    }
}

async fn serve(listener: TcpListener, shared: Arc<Shared>) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            continue;
        };
        let shared = Arc::clone(&shared);
        let mut cut = shared.cut.subscribe();
        tokio::spawn(async move {
            {
                let mut connections = shared.connections.lock();
                connections.0 += 1;
                connections.1 = connections.1.max(connections.0);
            }
            let answer = service_fn(|request| answer(Arc::clone(&shared), request));
            let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), answer);
            tokio::select! {
                _ = connection => {}
                _ = cut.changed() => {}
            }
            shared.connections.lock().0 -= 1;
        });
    }
}

/// A parsed request.
struct Asked {
    method: Method,
    path: Vec<String>,
    query: Vec<(String, String)>,
    body: Value,
}

impl Asked {
    fn query(&self, name: &str) -> Option<&str> {
        self.query
            .iter()
            .find(|(there, _)| there == name)
            .map(|(_, value)| &**value)
    }

    /// Returns the namespace and a job's name.
    fn id(&self, name: &str) -> Id {
        (self.query("namespace").unwrap_or("default").to_owned(), name.to_owned())
    }
}

fn decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text)
        .decode_utf8()
        .unwrap()
        .into_owned()
}

async fn answer(shared: Arc<Shared>, request: Request<Incoming>) -> Result<Answer, hyper::Error> {
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    let asked = Asked {
        method: head.method,
        path: head
            .uri
            .path()
            .trim_start_matches("/v1/")
            .split('/')
            .map(decoded)
            .collect(),
        query: head
            .uri
            .query()
            .into_iter()
            .flat_map(|query| query.split('&'))
            .filter_map(|pair| {
                let (name, value) = pair.split_once('=')?;
                Some((decoded(name), decoded(value)))
            })
            .collect(),
        body: serde_json::from_slice(&body).unwrap_or(Value::Null),
    };
    let token = head.headers.get("X-Nomad-Token").and_then(|token| token.to_str().ok());
    let refusal = match (shared.token.lock().as_deref(), token) {
        (Some(_), None) => Some("Permission denied"),
        (Some(expected), Some(given)) if expected != given => Some("ACL token not found"),
        _ => None,
    };
    if let Some(refusal) = refusal {
        return Ok(refused(StatusCode::FORBIDDEN, refusal));
    }
    if shared.leaderless.load(Ordering::Relaxed) {
        return Ok(refused(StatusCode::INTERNAL_SERVER_ERROR, "No cluster leader"));
    }
    let path: Vec<&str> = asked.path.iter().map(|part| &**part).collect();
    let is_write = matches!(asked.method, Method::PUT | Method::POST);
    Ok(match *path {
        ["jobs"] if asked.method == Method::GET => list(&shared, &asked).await,
        ["jobs"] if is_write => {
            let registered = shared.state.lock().register(&asked.body);
            wrote(&shared, registered).await
        }
        ["jobs", "parse"] if is_write => match hcl::parse(asked.body["JobHCL"].as_str().unwrap_or_default()) {
            Ok(job) => said(0, &job),
            Err(error) => refused(StatusCode::BAD_REQUEST, &format!("Failed to parse job: {error}")),
        },
        ["job", name, "plan"] if is_write => {
            let state = shared.state.lock();
            let id = asked.id(name);
            match asked.body["Job"]["ID"] == *name {
                true => said(state.index, &state.plan(&id, &asked.body["Job"])),
                false => refused(StatusCode::BAD_REQUEST, "Job ID does not match"),
            }
        }
        ["job", name, "submission"] => {
            let (state, id) = (shared.state.lock(), asked.id(name));
            let version = asked
                .query("version")
                .and_then(|version| version.parse().ok())
                .unwrap_or(0);
            match state.jobs.get(&id).and_then(|job| job.submissions.get(&version)) {
                Some(submission) => said(state.index, submission),
                None => refused(StatusCode::NOT_FOUND, "job source not found"),
            }
        }
        ["job", ..] if asked.query("namespace") == shared.closed.lock().as_deref() => {
            refused(StatusCode::FORBIDDEN, "Permission denied")
        }
        ["var", ref path @ ..] if is_write => {
            let id = asked.id(&path.join("/"));
            let mut state = shared.state.lock();
            let there = state.variables.get(&id).map(|there| there["ModifyIndex"].to_string());
            match asked.query("cas") {
                Some(expected) if expected != there.as_deref().unwrap_or("0") => refused(StatusCode::CONFLICT, "{}"),
                _ => said(0, &state.set_variable(id, &asked.body)),
            }
        }
        ["var", ref path @ ..] => match shared.state.lock().variables.get(&asked.id(&path.join("/"))) {
            Some(variable) => said(0, variable),
            None => refused(StatusCode::NOT_FOUND, "variable not found"),
        },
        ["job", name] if asked.method == Method::GET => {
            let state = shared.state.lock();
            match state.jobs.get(&asked.id(name)) {
                Some(job) => said(state.jobs_index, &job.value),
                None => with_index(refused(StatusCode::NOT_FOUND, "job not found"), state.jobs_index),
            }
        }
        ["job", name] if asked.method == Method::DELETE => {
            let purged = shared.state.lock().purge(&asked.id(name));
            wrote(&shared, Ok(purged)).await
        }
        ["event", "stream"] => stream(&shared),
        _ => refused(StatusCode::METHOD_NOT_ALLOWED, "Invalid method"),
    })
}

/// Returns the response to a successful write; some are lost on purpose.
async fn wrote(shared: &Shared, written: Result<Value, String>) -> Answer {
    let index = shared.state.lock().index;
    shared.newest.send_replace(index);
    let (writes, losing) = (
        shared.writes.fetch_add(1, Ordering::Relaxed),
        shared.losing.load(Ordering::Relaxed),
    );
    if losing > 0 && writes % losing == 0 {
        shared.cut.send_modify(|cut| *cut += 1);
        // The connection is closed before this returns.
        std::future::pending::<()>().await;
    }
    match written {
        Ok(written) => said(index, &written),
        Err(refusal) => refused(StatusCode::INTERNAL_SERVER_ERROR, &refusal),
    }
}

/// Returns the list of jobs; with an index, when there is a newer one, or a little after the time limit.
async fn list(shared: &Shared, asked: &Asked) -> Answer {
    let Ok(index) = asked.query("index").unwrap_or("0").parse::<u64>() else {
        return refused(StatusCode::BAD_REQUEST, "Invalid index");
    };
    if index > 0 {
        let wait = asked
            .query("wait")
            .and_then(|wait| wait.strip_suffix("ms")?.parse().ok());
        let Some(wait) = wait.map(Duration::from_millis) else {
            return refused(StatusCode::BAD_REQUEST, "Invalid wait time");
        };
        let jitter = wait / 16 * (index % 17) as u32 / 16;
        let end = Instant::now() + wait + jitter;
        let mut newest = shared.newest.subscribe();
        while shared.state.lock().jobs_index <= index {
            if timeout_at(end, newest.changed()).await.is_err() {
                break;
            }
        }
    }
    let (state, namespace) = (shared.state.lock(), asked.query("namespace").unwrap_or("default"));
    let prefix = asked.query("prefix").unwrap_or_default();
    let listed = state
        .jobs
        .iter()
        .filter(|(id, _)| (namespace == "*" || id.0 == namespace) && id.1.starts_with(prefix));
    let stubs: Vec<Value> = listed
        .map(|(_, job)| {
            let fields = [
                "ID",
                "ParentID",
                "Name",
                "Namespace",
                "Type",
                "Priority",
                "Status",
                "Stop",
                "CreateIndex",
                "ModifyIndex",
                "JobModifyIndex",
                "SubmitTime",
            ];
            fields
                .into_iter()
                .map(|field| (field.to_owned(), job.value[field].clone()))
                .collect()
        })
        .collect();
    said(state.jobs_index, &Value::Array(stubs))
}

/// Streams new events as lines, with an empty object at the start and at intervals.
fn stream(shared: &Arc<Shared>) -> Answer {
    let (mut lines, body) = mpsc::channel(1);
    let shared = Arc::clone(shared);
    let mut newest = shared.newest.subscribe();
    let mut told = shared.state.lock().index;
    tokio::spawn(async move {
        let mut line = json!({});
        loop {
            let frame = Frame::data(Bytes::from(format!("{line}\n")));
            if lines.send(Ok::<_, Infallible>(frame)).await.is_err() {
                return;
            }
            line = loop {
                let next = shared
                    .state
                    .lock()
                    .events
                    .iter()
                    .find(|(index, _)| *index > told)
                    .cloned();
                match next {
                    Some((index, event)) => {
                        told = index;
                        if !shared.mute.load(Ordering::Relaxed) {
                            break event;
                        }
                    }
                    None => {
                        let heartbeat = sleep_until(Instant::now() + Duration::from_secs(30));
                        tokio::select! {
                            _ = newest.changed() => {}
                            () = heartbeat => break json!({}),
                        }
                    }
                }
            };
        }
    });
    Response::new(StreamBody::new(body).boxed())
}

fn said(index: u64, body: &Value) -> Answer {
    with_index(Response::new(Full::from(body.to_string()).boxed()), index)
}

fn with_index(mut answer: Answer, index: u64) -> Answer {
    answer.headers_mut().insert("X-Nomad-Index", index.into());
    answer
}

fn refused(status: StatusCode, text: &str) -> Answer {
    let mut answer = Response::new(Full::from(text.to_owned()).boxed());
    *answer.status_mut() = status;
    answer
}
