//! A registry on loopback that fails as a test tells it to.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::StreamExt as _;
use hyper::body::Incoming;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use revoada_content::ImageDigest;
use serde_json::json;
use tokio::net::{TcpListener, TcpSocket};
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::{ANA, BOB};
use crate::manifest::{MEDIA_TYPES, OCI_MANIFEST};

/// The way in which the mock takes credentials.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MockLogin {
    /// A challenge for private images only; wrong credentials do not matter for public ones.
    #[default]
    Basic,
    /// A token for each request, as at Docker Hub.
    Token,
    /// The same, but the token server refuses anonymous clients of private images, as at ghcr.io.
    StrictToken,
    /// The same, but private images are missing for anonymous clients.
    HidingToken,
}

/// The fault of one `GET`.
#[derive(Clone)]
pub enum MockFault {
    Status(u16),
    /// The last byte is wrong.
    Flipped,
    /// The body ends after so many bytes.
    Cut(usize),
    /// The second half waits for the token.
    Held(CancellationToken),
}

#[derive(Clone)]
pub struct MockImage {
    pub manifest: Bytes,
    pub layer: Bytes,
}

impl MockImage {
    pub fn digest(&self) -> ImageDigest {
        ImageDigest::of(&self.manifest)
    }
}

#[derive(Default)]
pub struct MockState {
    pub login: MockLogin,
    pub is_private: bool,
    pub users: Vec<&'static str>,
    /// The manifests and blobs of `team/app`, by the rest of their path.
    pub files: BTreeMap<String, Bytes>,
    /// The status of all answers.
    pub status: Option<u16>,
    /// Anonymous clients get 429.
    pub limits_anonymous: bool,
    /// Anonymous clients get 404 from the token server.
    pub hides_token_server: bool,
    pub hangs: bool,
    pub omits_digests: bool,
    pub ignores_ranges: bool,
    /// The status of each `HEAD` for a blob.
    pub blob_head_status: Option<u16>,
    /// The origin to which requests for blobs are redirected.
    pub cdn: Option<String>,
    /// The faults of the next requests with `GET` for a file.
    pub faults: VecDeque<MockFault>,
    /// Each request: its method, its path, and its headers `Range` and `Authorization`.
    pub requests: Vec<String>,
    /// The answers with the bytes of a blob.
    pub blobs_sent: usize,
    origin: String,
}

pub struct MockUpstream {
    pub address: SocketAddr,
    state: Arc<Mutex<MockState>>,
    server: AbortOnDropHandle<()>,
}

impl MockUpstream {
    pub async fn start(login: MockLogin, tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(Mutex::new(MockState {
            login,
            users: vec![ANA, BOB],
            origin: format!("{}://{address}", if tls.is_some() { "https" } else { "http" }),
            ..MockState::default()
        }));
        let shared = state.clone();
        let server = tokio::spawn(async move {
            loop {
                let (socket, _) = listener.accept().await.unwrap();
                let (state, tls) = (shared.clone(), tls.clone());
                tokio::spawn(async move {
                    let stream = match tls {
                        Some(tls) => Either::Left(tls.accept(socket).await.ok()?),
                        None => Either::Right(socket),
                    };
                    let service = hyper::service::service_fn(|request| serve(state.clone(), request));
                    let server = hyper::server::conn::http1::Builder::new();
                    server.serve_connection(TokioIo::new(stream), service).await.ok()
                });
            }
        });
        Self {
            address,
            state,
            server: AbortOnDropHandle::new(server),
        }
    }

    pub fn state(&self) -> MutexGuard<'_, MockState> {
        self.state.lock()
    }

    /// Points a tag at an image whose layer follows from `seed`.
    pub fn push(&self, tag: &str, seed: u8, layer_bytes: usize) -> MockImage {
        let mut layer = vec![0; layer_bytes];
        blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut layer);
        let part = json!({"digest": ImageDigest::of(&layer), "size": layer_bytes});
        let manifest = json!({"schemaVersion": 2, "mediaType": OCI_MANIFEST, "config": part, "layers": [part]});
        let image = MockImage {
            manifest: manifest.to_string().into(),
            layer: layer.into(),
        };
        self.state().files.extend([
            (format!("manifests/{tag}"), image.manifest.clone()),
            (format!("manifests/{}", image.digest()), image.manifest.clone()),
            (format!("blobs/{}", ImageDigest::of(&image.layer)), image.layer.clone()),
        ]);
        image
    }

    /// Returns the number of requests that contain a text.
    pub fn count(&self, text: &str) -> usize {
        let state = self.state();
        state.requests.iter().filter(|request| request.contains(text)).count()
    }

    /// Closes its port. The returned socket refuses connections, and keeps the mocks of other tests from taking the port.
    pub async fn stop(&mut self) -> TcpSocket {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        self.server.abort();
        (&mut self.server).await.unwrap_err();
        socket.bind(self.address).unwrap();
        socket
    }
}

async fn serve(state: Arc<Mutex<MockState>>, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
    let answer = state.lock().answer(&request);
    match answer {
        Some(answer) => Ok(answer),
        None => std::future::pending().await,
    }
}

fn header<'a>(request: &'a Request<Incoming>, name: &str) -> &'a str {
    request.headers().get(name).map_or("", |value| value.to_str().unwrap())
}

fn empty(status: u16, headers: &[(&str, &str)]) -> Response<Body> {
    let start = Response::builder().status(status);
    let answer = headers
        .iter()
        .fold(start, |answer, (name, value)| answer.header(*name, *value));
    answer.body(Body::empty()).unwrap()
}

impl MockState {
    fn answer(&mut self, request: &Request<Incoming>) -> Option<Response<Body>> {
        let (range, authorization) = (header(request, "range"), header(request, "authorization"));
        let line = format!("{} {} {range} {authorization}", request.method(), request.uri());
        self.requests.push(line);
        if self.hangs {
            return None;
        }
        let is_user = |user: &&str| authorization == format!("Basic {}", STANDARD.encode(user));
        let is_user = self.users.iter().any(is_user);
        Some(match (self.status, request.uri().path()) {
            (Some(status), _) => empty(status, &[]),
            (_, "/token") => self.token(is_user, authorization.is_empty()),
            (_, path) => match self.refusal(is_user, authorization) {
                Some(refusal) => refusal,
                None => self.file(request, path),
            },
        })
    }

    /// Returns a token that keeps its rights, whatever happens to its user or to the repository.
    fn token(&self, is_user: bool, is_anonymous: bool) -> Response<Body> {
        let body = match (is_user, is_anonymous) {
            (true, _) => json!({"access_token": "user"}),
            (false, false) => return empty(401, &[]),
            _ if self.hides_token_server => return empty(404, &[]),
            _ if !self.is_private => json!({"token": "public"}),
            _ if self.login == MockLogin::StrictToken => return empty(403, &[]),
            _ => json!({"token": "nothing"}),
        };
        Response::new(body.to_string().into())
    }

    fn refusal(&self, is_user: bool, authorization: &str) -> Option<Response<Body>> {
        let challenge = match (self.login, authorization) {
            (MockLogin::Basic, _) if is_user || !self.is_private => return None,
            (MockLogin::Basic, _) => "Basic realm=\"mock\"".to_owned(),
            (_, "Bearer public") if self.limits_anonymous => return Some(empty(429, &[])),
            (_, "Bearer user" | "Bearer public") => return None,
            (MockLogin::HidingToken, "Bearer nothing") => return Some(empty(404, &[])),
            _ => format!("Bearer realm=\"{}/token\",service=\"mock\"", self.origin),
        };
        Some(empty(401, &[("www-authenticate", &challenge)]))
    }

    fn file(&mut self, request: &Request<Incoming>, path: &str) -> Response<Body> {
        let is_blob = path.contains("/blobs/");
        if let Some(status) = self
            .blob_head_status
            .filter(|_| is_blob && request.method() == Method::HEAD)
        {
            return empty(status, &[]);
        }
        let is_accepted = is_blob || MEDIA_TYPES.iter().all(|kind| header(request, "accept").contains(kind));
        let file = path.strip_prefix("/v2/team/app/").and_then(|name| self.files.get(name));
        let Some(mut bytes) = file.filter(|_| is_accepted).cloned() else {
            return empty(404, &[]);
        };
        if let Some(cdn) = self.cdn.as_ref().filter(|_| is_blob) {
            return empty(307, &[("location", &format!("{cdn}{path}?signature=s3cret"))]);
        }
        let mut answer = Response::builder().header("content-type", OCI_MANIFEST);
        if !self.omits_digests {
            answer = answer.header("docker-content-digest", ImageDigest::of(&bytes).to_string());
        }
        if let Some(range) = header(request, "range")
            .strip_prefix("bytes=")
            .filter(|_| !self.ignores_ranges)
        {
            let range_of_all = format!("bytes {range}{}/{}", bytes.len() - 1, bytes.len());
            answer = answer.status(206).header("content-range", range_of_all);
            bytes = bytes.slice(range.trim_end_matches('-').parse::<usize>().unwrap()..);
        }
        let answer = answer.header("content-length", bytes.len());
        if request.method() == Method::HEAD {
            return answer.body(Body::empty()).unwrap();
        }
        self.blobs_sent += usize::from(is_blob);
        let (first, rest, gate) = match self.faults.pop_front() {
            None => (bytes, Bytes::new(), None),
            Some(MockFault::Status(status)) => return empty(status, &[]),
            Some(MockFault::Flipped) => (
                bytes.slice(..bytes.len() - 1),
                vec![!bytes[bytes.len() - 1]].into(),
                None,
            ),
            Some(MockFault::Cut(count)) => (bytes.slice(..count), Bytes::new(), None),
            Some(MockFault::Held(gate)) => (bytes.split_to(bytes.len() / 2), bytes, Some(gate)),
        };
        let rest = futures::stream::once(async move {
            // The server sends the first part before it learns that the body is short.
            tokio::task::yield_now().await;
            if let Some(gate) = gate {
                gate.cancelled().await;
            }
            rest
        });
        let pieces = futures::stream::iter([first]).chain(rest).map(Ok::<_, Infallible>);
        answer.body(Body::from_stream(pieces)).unwrap()
    }
}
