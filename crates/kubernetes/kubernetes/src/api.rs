//! The leader's and the kubelets' client for the cluster's own Kubernetes API: JSON over HTTP, on persistent
//! connections.
//!
//! It connects directly to an API server. The machine's local endpoint is for other clients, and another program may
//! have its address.

use std::io;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::header::{ACCEPT, CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use revoada_core::limits;
use revoada_net::http_client::{self, HttpCause, HttpFailure, KeptConnections, SentBody};
use revoada_net::{handshake, tls};
use revoada_system::task;
use rustls::pki_types::ServerName;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::KubernetesHost;
use super::keys::{ADMINISTRATORS, CertificateSubject, KeysError, KubernetesKeys};
use super::proxy::{self, ApiServerAddresses};

const JSON: &str = "application/json";
/// Maximum number of idle connections of a client. A watch has its own.
const IDLE_CONNECTIONS_MAX: usize = 2;

/// A request to the Kubernetes API failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum KubernetesClientError {
    /// There is no client certificate.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// The node has Pods without a controller. Nothing was changed.
    #[error("cannot evict Pods that have no controller ({}): delete them if they are not needed", .0.join(", "))]
    Alone(Vec<String>),
    /// No API server answered. The request may have been executed.
    #[error("the Kubernetes API is not responding: {0}")]
    Silent(String),
    /// The API server refused the request.
    #[error("the Kubernetes API refused {what}: {status}: {message}")]
    Refused {
        /// Method and path of the request.
        what: String,
        /// The HTTP status.
        status: StatusCode,
        /// The API server's message.
        message: String,
    },
}

impl KubernetesClientError {
    /// The HTTP status of a refusal.
    pub fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Refused { status, .. } => Some(*status),
            Self::Keys(_) | Self::Alone(_) | Self::Silent(_) => None,
        }
    }
}

/// A client of the Kubernetes API, with the rights of its certificate.
pub(super) struct KubernetesClient {
    servers: watch::Receiver<ApiServerAddresses>,
    tls: TlsConnector,
    connections: KeptConnections,
}

impl KubernetesClient {
    /// Creates a client with the rights of this machine's kubelet; none until the leader has sent its credentials.
    pub fn of_kubelet(host: &KubernetesHost) -> Result<Option<Self>, KubernetesClientError> {
        let Some(credentials) = host.received.borrow().credentials.clone() else {
            return Ok(None);
        };
        let credentials = &credentials.value;
        Self::shown(&credentials.kubelet, &credentials.authority, host.servers.clone()).map(Some)
    }

    /// Creates a client with an administrator's certificate that these keys sign, and that is valid for a day.
    pub fn new(
        keys: &KubernetesKeys,
        servers: watch::Receiver<ApiServerAddresses>,
        now: SystemTime,
    ) -> Result<Self, KubernetesClientError> {
        let subject = CertificateSubject {
            user: "revoada".to_owned(),
            group: Some(ADMINISTRATORS.to_owned()),
            hosts: Vec::new(),
        };
        let key = revoada_net::tls::generate_key().map_err(KeysError::from)?;
        let cert = keys
            .signers
            .cluster
            .certify(&subject, &key, now, limits::KUBERNETES_LEADER_VALID)?;
        Self::shown(&(cert + &key.serialize_pem()), &keys.authorities(), servers)
    }

    /// Creates a client with this certificate and key, which trusts these CAs. All are in PEM.
    pub fn shown(
        pem: &str,
        authorities: &str,
        servers: watch::Receiver<ApiServerAddresses>,
    ) -> Result<Self, KubernetesClientError> {
        let tls = tls::client_from_pem(pem, authorities).map_err(|_| KeysError::Damaged)?;
        Ok(Self {
            servers,
            tls: TlsConnector::from(tls),
            connections: KeptConnections::new(IDLE_CONNECTIONS_MAX),
        })
    }

    /// Reads an object or a list.
    pub async fn get(&self, path: &str) -> Result<Value, KubernetesClientError> {
        self.ask(Method::GET, path, JSON, None).await
    }

    /// Creates an object.
    pub async fn post(&self, path: &str, object: &Value) -> Result<Value, KubernetesClientError> {
        self.ask(Method::POST, path, JSON, Some(object)).await
    }

    /// Changes the fields that `change` has (RFC 7396).
    pub async fn patch(&self, path: &str, change: &Value) -> Result<Value, KubernetesClientError> {
        self.ask(Method::PATCH, path, "application/merge-patch+json", Some(change))
            .await
    }

    /// Creates an object below `path`, or patches the existing one with its fields.
    pub async fn put(&self, path: &str, object: &Value) -> Result<(), KubernetesClientError> {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        match self.patch(&format!("{path}/{name}"), object).await {
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => drop(self.post(path, object).await?),
            changed => drop(changed?),
        }
        Ok(())
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, path: &str) -> Result<(), KubernetesClientError> {
        match self.ask(Method::DELETE, path, JSON, None).await {
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(()),
            deleted => deleted.map(drop),
        }
    }

    /// Deletes the object with this uid, if it exists, and no later one of its name.
    pub async fn delete_exactly(&self, path: &str, uid: &str) -> Result<(), KubernetesClientError> {
        self.delete_with(path, serde_json::json!({"preconditions": {"uid": uid}}))
            .await
    }

    /// Does the same to a Pod, without waiting for its kubelet.
    pub async fn delete_without_grace(&self, path: &str, uid: &str) -> Result<(), KubernetesClientError> {
        let options = serde_json::json!({"preconditions": {"uid": uid}, "gracePeriodSeconds": 0});
        self.delete_with(path, options).await
    }

    async fn delete_with(&self, path: &str, options: Value) -> Result<(), KubernetesClientError> {
        match self.ask(Method::DELETE, path, JSON, Some(&options)).await {
            Err(error) if matches!(error.status(), Some(StatusCode::NOT_FOUND | StatusCode::CONFLICT)) => Ok(()),
            deleted => deleted.map(drop),
        }
    }

    async fn ask(
        &self,
        method: Method,
        path: &str,
        kind: &str,
        body: Option<&Value>,
    ) -> Result<Value, KubernetesClientError> {
        let what = format!("{method} {path}");
        let silent = |error: &dyn std::fmt::Display| KubernetesClientError::Silent(format!("{what}: {error}"));
        let request = request(method, path, kind, body).map_err(|error| silent(&error))?;
        let asked = async {
            let sent = self.connections.send(request, |_| None, || self.connect()).await;
            let head = sent.map_err(|failure| silent(&failure.into_cause()))?;
            let status = head.response.status();
            let body = Limited::new(head.response.into_body(), limits::KUBERNETES_ANSWER_BYTES_MAX);
            let body = body.collect().await.map_err(|error| silent(&error))?.to_bytes();
            self.connections.keep(head.connection);
            Ok::<_, KubernetesClientError>((status, body))
        };
        let answered = timeout(limits::KUBERNETES_ANSWER_MAX, asked).await;
        let (status, body) = answered.map_err(|error| silent(&error))??;
        if status.is_success() {
            // The list of a large cluster's nodes has megabytes, and the leader reads it.
            let parsed = task::blocking(move || serde_json::from_slice(&body)).await;
            return parsed.map_err(|error| silent(&error));
        }
        Err(refusal(what, status, &body))
    }

    /// Opens a watch, and returns the stream of its events: one line of JSON for each.
    pub async fn watch(&self, path: &str) -> Result<Incoming, KubernetesClientError> {
        let what = format!("GET {path}");
        let silent = |error: &dyn std::fmt::Display| KubernetesClientError::Silent(format!("{what}: {error}"));
        let request = request(Method::GET, path, JSON, None).map_err(|error| silent(&error))?;
        let opened = async {
            let sent = self.connections.send(request, |_| None, || self.connect()).await;
            let response = sent.map_err(|failure| silent(&failure.into_cause()))?.response;
            let status = response.status();
            if status.is_success() {
                return Ok(response.into_body());
            }
            let body = Limited::new(response.into_body(), limits::KUBERNETES_ANSWER_BYTES_MAX);
            let body = body.collect().await.map_err(|error| silent(&error))?.to_bytes();
            Err(refusal(what.clone(), status, &body))
        };
        let answered = timeout(limits::KUBERNETES_ANSWER_MAX, opened).await;
        answered.map_err(|error| silent(&error))?
    }

    async fn connect(&self) -> Result<SendRequest<SentBody>, HttpFailure> {
        let opened = async {
            let mut servers = self.servers.clone();
            let found = proxy::connect(&mut servers, 0).await;
            let proxy::ConnectedApiServer { stream, address } =
                found.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected))?;
            let stream = handshake::connect(&self.tls, ServerName::from(address.ip()), stream).await?;
            // It ends when the server is no longer listed, because a failed machine closes no connections.
            let end = async move { ApiServerAddresses::end_of(&mut servers, address).await };
            Ok::<_, HttpCause>(http_client::open(stream, end).await?)
        };
        opened.await.map_err(HttpFailure::NotSent)
    }
}

fn request(method: Method, path: &str, kind: &str, body: Option<&Value>) -> hyper::http::Result<Request<SentBody>> {
    let body = Bytes::from(body.map(Value::to_string).unwrap_or_default());
    Request::builder()
        .method(method)
        .uri(path)
        .header(HOST, "kubernetes")
        .header(ACCEPT, JSON)
        .header(CONTENT_TYPE, kind)
        .body(SentBody::whole(body))
}

fn refusal(what: String, status: StatusCode, body: &[u8]) -> KubernetesClientError {
    let answer: Value = serde_json::from_slice(body).unwrap_or_default();
    KubernetesClientError::Refused {
        what,
        status,
        message: answer["message"].as_str().unwrap_or_default().to_owned(),
    }
}

/// Decodes bytes from the API's JSON, which has them in base64.
pub(super) fn decoded(value: &Value) -> Option<Vec<u8>> {
    STANDARD.decode(value.as_str()?).ok()
}

/// The reverse of [`decoded`].
pub(super) fn encoded(bytes: &[u8]) -> Value {
    STANDARD.encode(bytes).into()
}

/// Returns true if the kubelet of a node reports that it is ready.
pub(super) fn is_ready(node: &Value) -> bool {
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}
