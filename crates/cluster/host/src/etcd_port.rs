//! Keeps the etcd port of a declared cluster closed to other machines while nothing identifies its clients.
//!
//! The decision is made for each request, so `etcdctl auth enable` and `auth disable` need no restart. A node that does not
//! follow the log has neither the users nor the feature level, and asks the leader.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{join_all, ready};
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_core::FeatureLevel;
use revoada_core::declaration::FaceKind;
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::space;
use revoada_core::text::enumerated;
use revoada_mesh::consensus::Consensus;
use revoada_mesh::membership::GossipView;
use revoada_node::SubsystemContext;
use revoada_node::subsystem::{LeaderRefusal, Subsystem};
use revoada_rpc::{AskingNode, NodeRpc, RpcLane};
use revoada_store::{Keyspace, is_etcd_auth_enabled};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::config::EtcdApiConfig;
use crate::listen::EtcdRequestHandler;
use crate::options::NodeOptions;

const PREFIX: &str = "/etcd-port/";
const PATH: &str = "/etcd-port/state";
/// The level from which ports are closed.
const CLOSED_FROM: FeatureLevel = FeatureLevel::up_to(8);
/// The longest wait for another node, and the size of the largest answer.
const ANSWER_MAX: Duration = Duration::from_secs(2);
const ANSWER_BYTES_MAX: usize = 1_024;
/// The time for which the leader's answer is used.
const ANSWER_LASTS: Duration = Duration::from_millis(500);

const CLOSED: &str = "this etcd port serves only clients on its own machine: run `etcdctl auth enable` there, or set \
                      etcd.tls.client_ca or `etcd.open: true` in the node's configuration";
const UNCONFIRMED: &str = "this node has no leader, and cannot tell if it may serve clients on other machines";
const CHOICES: &str = "run `etcdctl auth enable`; or set etcd.tls.client_ca, `etcd.open: true` (everybody who reaches the \
                       port has full access) or `etcd.open: false` in the configuration of each such node, and restart it";

/// A node's answer to another one.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct EtcdPortState {
    /// By its state, the cluster serves no unidentified clients on other machines.
    is_closed: bool,
    /// Its own port would close, and its configuration does not ask for that.
    is_undecided: bool,
}

/// Returns true if other machines can reach the port, and only etcd's users could protect it.
fn needs_users(config: &EtcdApiConfig) -> bool {
    let has_client_ca = config.tls.as_ref().is_some_and(|tls| tls.client_ca.is_some());
    !config.listen.ip().is_loopback() && !has_client_ca && config.open != Some(true)
}

fn is_undecided(config: &EtcdApiConfig) -> bool {
    needs_users(config) && config.open.is_none()
}

/// The last question to the leader, and the last answer.
#[derive(Default)]
struct LeaderAnswer {
    asked_at: Option<Instant>,
    is_closed: Option<bool>,
}

/// The guard of a node's etcd port.
pub(crate) struct EtcdPortGuard(Arc<SharedGuard>);

struct SharedGuard {
    config: Option<EtcdApiConfig>,
    consensus: Consensus,
    keyspace: Arc<dyn Keyspace>,
    view: watch::Receiver<GossipView>,
    rpc: NodeRpc,
    /// The record of users that was decoded last, and if it enables authentication.
    users: Mutex<(Bytes, bool)>,
    /// Locked during a question, so that all clients share one.
    of_leader: tokio::sync::Mutex<LeaderAnswer>,
}

impl EtcdPortGuard {
    /// Starts to answer other nodes; none unless this is a declared cluster with the etcd API.
    pub fn start(node: &SubsystemContext<'_>, options: &NodeOptions) -> Option<Self> {
        if options.as_member.is_some() || node.cluster_file.declaration().face().kind() != FaceKind::Etcd {
            return None;
        }
        let shared = Arc::new(SharedGuard {
            config: options.config.etcd.clone(),
            consensus: node.member.consensus().clone(),
            keyspace: node.keyspace.clone(),
            view: node.view.clone(),
            rpc: node.rpc.clone(),
            users: Mutex::default(),
            of_leader: tokio::sync::Mutex::default(),
        });
        let asked = shared.clone();
        let answer = move |node: AskingNode, _: Request| {
            let response = match node.standing.trusted {
                true => Json(asked.state()).into_response(),
                false => StatusCode::FORBIDDEN.into_response(),
            };
            ready(response).boxed()
        };
        node.rpc.route(PREFIX, Arc::new(answer));
        Some(Self(shared))
    }

    /// Returns the service for clients on other machines.
    pub fn before(&self, service: EtcdRequestHandler) -> EtcdRequestHandler {
        if !self.0.config.as_ref().is_some_and(needs_users) {
            return service;
        }
        let shared = self.0.clone();
        Arc::new(move |request: Request| {
            let (shared, service) = (shared.clone(), service.clone());
            let answer = async move {
                let status = match shared.is_closed().await {
                    Some(false) => return service(request).await,
                    Some(true) => StatusCode::FORBIDDEN,
                    None => StatusCode::SERVICE_UNAVAILABLE,
                };
                Ok::<_, Infallible>(refusal(&request, status))
            };
            answer.boxed()
        })
    }
}

/// Answers with 403 or 503, or with gRPC's PERMISSION_DENIED or UNAVAILABLE.
fn refusal(request: &Request, status: StatusCode) -> Response {
    let (code, message) = match status {
        StatusCode::FORBIDDEN => ("7", CLOSED),
        _ => ("14", UNCONFIRMED),
    };
    let kind = request.headers().get(header::CONTENT_TYPE);
    if !kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
        return (status, format!("{message}\n")).into_response();
    }
    let headers = [
        ("content-type", "application/grpc"),
        ("grpc-status", code),
        ("grpc-message", message),
    ];
    (headers, Body::empty()).into_response()
}

impl SharedGuard {
    fn has_authentication(&self) -> bool {
        let record = self.consensus.read(|state| {
            let version = state.keyspace().get(space::ETCD_USERS);
            version.map(|version| version.value.clone())
        });
        let Some(record) = record else { return false };
        let mut known = self.users.lock();
        if known.0 != record {
            let is_enabled = is_etcd_auth_enabled(&record);
            *known = (record, is_enabled);
        }
        known.1
    }

    fn state(&self) -> EtcdPortState {
        EtcdPortState {
            is_closed: self.consensus.feature_level() >= CLOSED_FROM && !self.has_authentication(),
            is_undecided: self.config.as_ref().is_some_and(is_undecided),
        }
    }

    async fn ask(&self, node: NodeId) -> Option<EtcdPortState> {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = Uri::from_static(PATH);
        let asked = async {
            let response = self.rpc.send(RpcLane::Subsystems, node, request).await.ok()?;
            let body = to_bytes(response.into_body(), ANSWER_BYTES_MAX).await.ok()?;
            serde_json::from_slice::<EtcdPortState>(&body).ok()
        };
        timeout(ANSWER_MAX, asked).await.ok().flatten()
    }

    /// Returns true if clients on other machines are refused; none if only an old state says so.
    async fn is_closed(&self) -> Option<bool> {
        if self.keyspace.is_current() {
            // An answer from before this node followed the log must not outlast that.
            if let Ok(mut answer) = self.of_leader.try_lock() {
                *answer = LeaderAnswer::default();
            }
            return Some(self.state().is_closed);
        }
        let mut answer = self.of_leader.lock().await;
        if answer.asked_at.is_none_or(|at| at.elapsed() >= ANSWER_LASTS)
            && let Some(leader) = self.consensus.leader()
        {
            let state = self.ask(leader).await;
            answer.is_closed = state.map(|state| state.is_closed).or(answer.is_closed);
            answer.asked_at = Some(Instant::now());
        }
        answer.is_closed.or_else(|| (!self.state().is_closed).then_some(false))
    }

    /// Returns true unless a node that does not answer is known to need no choice, or to have an older version, which
    /// prevents the upgrade anyway. Without TLS, a port is on loopback.
    fn may_be_undecided(&self, node: &NodeId) -> bool {
        match self.view.borrow().get(node) {
            Some(peer) => peer.facts.feature_level >= CLOSED_FROM.number() && peer.facts.etcd_url.starts_with("https:"),
            None => self.config.as_ref().is_some_and(|config| config.tls.is_some()),
        }
    }
}

#[async_trait]
impl Subsystem for EtcdPortGuard {
    fn name(&self) -> &'static str {
        "etcd-port"
    }

    async fn prepare_level(&self, level: FeatureLevel) -> Result<(), LeaderRefusal> {
        let shared = &*self.0;
        if level < CLOSED_FROM || shared.consensus.feature_level() >= CLOSED_FROM || shared.has_authentication() {
            return Ok(());
        }
        let members: Vec<(NodeId, String)> = shared.consensus.read(|state| {
            let members = state.roles().members();
            members.map(|record| (record.id, record.name.clone())).collect()
        });
        let questions: Vec<_> = members.iter().map(|(id, _)| shared.ask(*id)).collect();
        let states = join_all(questions).await;
        let mut undecided = Vec::new();
        for ((id, name), state) in members.iter().zip(states) {
            match state {
                Some(state) if state.is_undecided => undecided.push(name.clone()),
                None if shared.may_be_undecided(id) => undecided.push(format!("perhaps {name} (it does not answer)")),
                _ => {}
            }
        }
        if undecided.is_empty() {
            return Ok(());
        }
        let nodes = enumerated(&undecided);
        let why = format!("etcd's port on {nodes} would stop serving clients on other machines: {CHOICES}");
        Err(LeaderRefusal::new(ErrorKind::Conflict, why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_beyond_loopback_needs_users_unless_it_has_a_client_ca_or_is_declared_open() {
        for (listen, tls, open, expected) in [
            ("127.0.0.1", "", "", (false, false)),
            ("10.0.0.1", "", "", (true, true)),
            ("0.0.0.0", "", "", (true, true)),
            ("10.0.0.1", ", client_ca: c", "", (false, false)),
            ("10.0.0.1", "", "open: true", (false, false)),
            ("10.0.0.1", "", "open: false", (true, false)),
        ] {
            let text = format!("listen: {listen}:2379\ntls: {{ cert: a, key: b{tls} }}\n{open}");
            let config: EtcdApiConfig = serde_saphyr::from_str(&text).unwrap();
            assert_eq!((needs_users(&config), is_undecided(&config)), expected, "{text}");
        }
    }

    #[test]
    fn a_refusal_has_the_format_of_its_request() {
        let refused = |kind: &str| {
            let request = Request::builder().header(header::CONTENT_TYPE, kind);
            refusal(&request.body(Body::empty()).unwrap(), StatusCode::FORBIDDEN)
        };
        assert_eq!(refused("application/json").status(), StatusCode::FORBIDDEN);
        let grpc = refused("application/grpc+proto");
        assert_eq!(grpc.status(), StatusCode::OK);
        assert_eq!(grpc.headers()["grpc-status"], "7");
    }
}
