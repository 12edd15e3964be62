//! A client of the Kubernetes API, of what the tests need of it: JSON over HTTP/1.1 and TLS.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::PATIENCE;
use crate::support::POLL_INTERVAL;

/// Time limit for one request.
const REQUEST: Duration = Duration::from_secs(60);

/// Connects to an address, from wherever the client is.
pub type Connect = Arc<dyn Fn(SocketAddr) -> std::io::Result<std::net::TcpStream> + Send + Sync>;

/// A client with its own connection, which it replaces after an error.
pub struct Api {
    from: Connect,
    address: SocketAddr,
    /// None if a client certificate identifies the caller.
    token: Option<String>,
    /// The TLS server name, if it is not the address.
    name: Option<ServerName<'static>>,
    tls: TlsConnector,
    connection: tokio::sync::Mutex<Option<SendRequest<Full<Bytes>>>>,
}

/// The events of a watch so far, and the reason for its end.
pub struct Watched {
    reported: Arc<Mutex<(Vec<Value>, Option<String>)>>,
    task: tokio::task::JoinHandle<()>,
}

impl Api {
    pub fn new(port: u16, token: &str, certificate: &Path) -> Self {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(certificate).unwrap()).unwrap();
        let provider = Arc::new(revoada_net::tls::ring_provider());
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        Self {
            from: Arc::new(std::net::TcpStream::connect),
            address: SocketAddr::from(([127, 0, 0, 1], port)),
            token: Some(token.to_owned()),
            name: None,
            tls: TlsConnector::from(Arc::new(config)),
            connection: tokio::sync::Mutex::default(),
        }
    }

    /// Builds a client from a kubeconfig.
    pub fn of_kubeconfig(text: &str) -> Self {
        let config: Value = serde_saphyr::from_str(text).unwrap();
        let pem = |value: &Value| BASE64_STANDARD.decode(value.as_str().unwrap()).unwrap();
        let cluster = &config["clusters"][0]["cluster"];
        let user = &config["users"][0]["user"];
        let mut roots = rustls::RootCertStore::empty();
        let authority = pem(&cluster["certificate-authority-data"]);
        for authority in CertificateDer::pem_slice_iter(&authority) {
            roots.add(authority.unwrap()).unwrap();
        }
        let token = user["token"].as_str().map(str::to_owned);
        let provider = Arc::new(revoada_net::tls::ring_provider());
        let tls = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let tls = if token.is_some() {
            tls.with_no_client_auth()
        } else {
            let shown = CertificateDer::from_pem_slice(&pem(&user["client-certificate-data"])).unwrap();
            let key = PrivateKeyDer::from_pem_slice(&pem(&user["client-key-data"])).unwrap();
            tls.with_client_auth_cert(vec![shown], key).unwrap()
        };
        let name = cluster["tls-server-name"].as_str();
        let address = cluster["server"].as_str().unwrap().strip_prefix("https://").unwrap();
        Self {
            from: Arc::new(std::net::TcpStream::connect),
            address: address.parse().unwrap(),
            token,
            name: name.map(|name| name.to_owned().try_into().unwrap()),
            tls: TlsConnector::from(Arc::new(tls)),
            connection: tokio::sync::Mutex::default(),
        }
    }

    /// The same client elsewhere.
    pub fn from(self, from: Connect) -> Self {
        Self { from, ..self }
    }

    pub async fn get(&self, path: &str) -> Result<Value, String> {
        let text = self.get_text(path).await?;
        serde_json::from_str(&text).map_err(|error| format!("{path}: {error}: {text}"))
    }

    pub async fn get_text(&self, path: &str) -> Result<String, String> {
        match self.call("GET", path, None).await? {
            (StatusCode::OK, text) => Ok(text),
            (status, text) => Err(format!("{path}: {status}: {text}")),
        }
    }

    /// Makes one attempt to create an object.
    pub async fn try_create(&self, path: &str, object: &Value) -> Result<(), String> {
        match self.call("POST", path, Some(object)).await? {
            (StatusCode::CREATED, _) => Ok(()),
            (status, text) => Err(format!("{status}: {text}")),
        }
    }

    /// Creates an object, and tries again while it is not known to be there.
    pub async fn create(&self, path: &str, object: &Value) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let message = match self.call("POST", path, Some(object)).await {
                // An attempt whose outcome was unknown may have been it.
                Ok((StatusCode::CREATED | StatusCode::CONFLICT, _)) => return,
                Ok((status, text)) => format!("{status}: {text}"),
                Err(error) => error,
            };
            assert!(Instant::now() < deadline, "{path} takes no {object}: {message}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Changes the fields of an object that `change` has.
    pub async fn change(&self, path: &str, change: &Value) -> Result<(), String> {
        self.done("PATCH", path, Some(change)).await
    }

    /// Takes an object away.
    pub async fn delete(&self, path: &str) -> Result<(), String> {
        self.done("DELETE", path, None).await
    }

    async fn done(&self, method: &str, path: &str, body: Option<&Value>) -> Result<(), String> {
        match self.call(method, path, body).await? {
            (status, _) if status.is_success() => Ok(()),
            (status, text) => Err(format!("{path}: {status}: {text}")),
        }
    }

    /// Watches a list from now on, by one request that is never made again.
    pub async fn watch(&self, path: &str) -> Watched {
        let revision = self.revision_of(path).await.unwrap();
        self.watch_from(path, &revision).await.unwrap()
    }

    /// Returns the current revision of a list.
    pub async fn revision_of(&self, path: &str) -> Result<String, String> {
        let list = self.get(&format!("{path}?limit=1")).await?;
        Ok(list["metadata"]["resourceVersion"].as_str().unwrap().to_owned())
    }

    /// Watches a list from behind a revision, by one request.
    pub async fn watch_from(&self, path: &str, revision: &str) -> Result<Watched, String> {
        let path = format!("{path}?watch=1&resourceVersion={revision}&timeoutSeconds=3600");
        let mut connection = self.connect().await?;
        let answer = connection.send_request(self.request("GET", &path, None)).await;
        let answer = answer.map_err(|error| error.to_string())?;
        if answer.status() != StatusCode::OK {
            return Err(format!("{path}: {}", answer.status()));
        }
        let reported = Arc::new(Mutex::default());
        let task = tokio::spawn(follow(connection, answer, reported.clone()));
        Ok(Watched { reported, task })
    }

    /// Makes one request, and returns the status and the body of its answer.
    pub async fn call(&self, method: &str, path: &str, body: Option<&Value>) -> Result<(StatusCode, String), String> {
        let mut kept = self.connection.lock().await;
        let mut connection = match kept.take() {
            Some(connection) if !connection.is_closed() => connection,
            _ => self.connect().await?,
        };
        let asked = async {
            connection.ready().await?;
            let answer = connection.send_request(self.request(method, path, body)).await?;
            let status = answer.status();
            let body = answer.into_body().collect().await?.to_bytes();
            Ok::<_, hyper::Error>((status, String::from_utf8_lossy(&body).into_owned()))
        };
        let answered = tokio::time::timeout(REQUEST, asked).await;
        let answered = answered.map_err(|_| format!("{method} {path}: no answer"))?;
        let answered = answered.map_err(|error| format!("{method} {path}: {error}"))?;
        *kept = Some(connection);
        Ok(answered)
    }

    fn request(&self, method: &str, path: &str, body: Option<&Value>) -> Request<Full<Bytes>> {
        let body = body.map(ToString::to_string).unwrap_or_default();
        let mut request = Request::builder().method(method).uri(path);
        if let Some(token) = &self.token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let kind = if method == "PATCH" {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        request
            .header("host", self.address.to_string())
            .header("content-type", kind)
            .header("accept", "application/json")
            .body(Full::from(body))
            .unwrap()
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>, String> {
        let (from, address) = (self.from.clone(), self.address);
        let connected = tokio::task::spawn_blocking(move || {
            let stream = from(address)?;
            stream.set_nonblocking(true)?;
            Ok::<_, std::io::Error>(stream)
        });
        let stream = connected.await.unwrap().and_then(TcpStream::from_std);
        let stream = stream.map_err(|error| error.to_string())?;
        stream.set_nodelay(true).map_err(|error| error.to_string())?;
        let name = self.name.clone().unwrap_or_else(|| self.address.ip().into());
        let stream = self
            .tls
            .connect(name, stream)
            .await
            .map_err(|error| error.to_string())?;
        let (sender, connection) = handshake(TokioIo::new(stream))
            .await
            .map_err(|error| error.to_string())?;
        // It ends when the sender is dropped.
        tokio::spawn(connection);
        Ok(sender)
    }
}

/// Reads the events of a watch, one per line, until it ends.
async fn follow(
    connection: SendRequest<Full<Bytes>>,
    answer: Response<Incoming>,
    reported: Arc<Mutex<(Vec<Value>, Option<String>)>>,
) {
    let mut body = answer.into_body();
    let mut rest = Vec::new();
    let end = loop {
        match body.frame().await {
            Some(Ok(frame)) => rest.extend_from_slice(frame.data_ref().map_or(&[][..], |data| &data[..])),
            Some(Err(error)) => break error.to_string(),
            None => break "the answer ended".to_owned(),
        }
        while let Some(at) = rest.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = rest.drain(..=at).collect();
            let event: Value = serde_json::from_slice(&line).unwrap();
            reported.lock().0.push(event);
        }
    };
    reported.lock().1 = Some(end);
    drop(connection);
}

impl Watched {
    pub fn events(&self) -> Vec<Value> {
        self.reported.lock().0.clone()
    }

    /// Returns the number of events so far.
    pub fn count(&self) -> usize {
        self.reported.lock().0.len()
    }

    /// Returns the reason for which the watch ended, if it did.
    pub fn end(&self) -> Option<String> {
        self.reported.lock().1.clone()
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.task.abort();
    }
}
