//! The backend `etcd`: its configuration, and opening it.

use futures::future::BoxFuture;
use revoada_core::timestamp::milliseconds;
use revoada_net::tls::{CertificateFiles, ClientTls, ServerTrust, TlsError, TlsRules};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_store::MirrorKeyspace;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::connect::{self, EtcdAddress, EtcdConnectError};
use super::follow::{EtcdFollower, EtcdMirrorProgress, FollowedEtcd};
use super::layout::{EtcdKeyLayout, PREFIX};
use super::members::{EtcdLogin, EtcdMemberPool, NotReached};
use super::peer::EtcdPeer;
use crate::Bridge;
use crate::limits::FIRST_CONTACT_MAX;

/// Oldest supported version of each release line: earlier ones report the progress of a watch before its last events
/// (etcd#15220).
const OLDEST: [(u32, u32, u32); 2] = [(3, 4, 25), (3, 5, 8)];

/// Address, credentials and options of an etcd cluster.
#[derive(Debug, Clone)]
pub struct EtcdConfig {
    /// URLs of the members, `https://HOST:PORT` or `http://HOST:PORT`; list all of them, so that any one may fail.
    pub endpoints: Vec<String>,
    /// File with the CA of the servers; defaults to the machine's CAs.
    pub ca: Option<PathBuf>,
    /// File with the client certificate. Requires `key`.
    pub cert: Option<PathBuf>,
    /// File with the key of the client certificate.
    pub key: Option<PathBuf>,
    /// Name of the user, if authentication is enabled. Requires `password_file`.
    pub user: Option<String>,
    /// File with the password; it is read again for each login.
    pub password_file: Option<PathBuf>,
    /// Prefix of all keys.
    pub prefix: String,
    /// The backend opens even if no member can be reached, and keeps trying to connect.
    pub patient: bool,
    /// Longest time that a backend that is not patient waits for its first complete read.
    pub patience: Duration,
}

impl EtcdConfig {
    /// Returns the default configuration for these endpoints.
    pub fn at(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            ca: None,
            cert: None,
            key: None,
            user: None,
            password_file: None,
            prefix: PREFIX.to_owned(),
            patient: true,
            patience: Duration::from_secs(10),
        }
    }
}

/// Error of opening the backend.
#[derive(Debug, thiserror::Error)]
pub enum OpenEtcdError {
    /// The configuration has no endpoint.
    #[error("no endpoint is configured: specify the URL of each member")]
    NoEndpoint,
    /// An endpoint is not a valid URL.
    #[error("cannot use the endpoint {endpoint}")]
    Endpoint {
        /// Endpoint in the configuration.
        endpoint: String,
        /// Cause of the failure.
        #[source]
        source: EtcdConnectError,
    },
    /// The TLS files cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// One of two options that belong together is missing.
    #[error("{given} also requires {missing}")]
    Half {
        /// The option that is set.
        given: &'static str,
        /// The missing option.
        missing: &'static str,
    },
    /// The password file cannot be read.
    #[error("cannot read the password in {}", path.display())]
    Password {
        /// Path of the file.
        path: PathBuf,
        /// Cause of the failure.
        #[source]
        source: std::io::Error,
    },
    /// An endpoint contains a user, and perhaps a password; the message does not repeat it.
    #[error("an endpoint must not contain a user: configure the user and a password file instead")]
    EndpointWithUser,
    /// The version of etcd is not supported.
    #[error(transparent)]
    TooOld(TooOld),
    /// etcd had to be reachable when the backend opened, and was not.
    #[error("etcd could not be read within {} s: {why}", patience.as_secs_f32())]
    NotRead {
        /// Time that the backend waited.
        patience: Duration,
        /// Last error of the connection.
        why: String,
    },
}

/// Error for a version of etcd that cannot be mirrored.
#[derive(Debug, thiserror::Error)]
#[error("etcd {version} reports the progress of watches too early: upgrade it to 3.4.25, 3.5.8, or 3.6 or later")]
pub struct TooOld {
    /// Version of the member.
    pub version: String,
}

/// Backend that stores resources in an existing etcd cluster.
pub type EtcdBackend = Bridge<EtcdPeer>;

impl EtcdBackend {
    /// Name of the backend in declarations and outputs.
    pub const NAME: &'static str = "etcd";

    /// Connects to the etcd that `config` names, and follows it. Dropping the backend ends that. Spawns tokio tasks.
    ///
    /// # Errors
    /// Fails if the configuration is not valid, and if etcd is not reached in time and the configuration is not
    /// patient.
    pub async fn open(config: EtcdConfig) -> Result<Self, OpenEtcdError> {
        Self::opening(config).await
    }

    /// Boxed, so that this crate compiles it once and not every caller again.
    fn opening(config: EtcdConfig) -> BoxFuture<'static, Result<Self, OpenEtcdError>> {
        Box::pin(async move {
            let began = Instant::now();
            let members = EtcdMemberPool::at(addresses(&config)?, login(&config).await?);
            let answers = answers_and_is_not_old(&members).await?;
            let mirror = Arc::new(MirrorKeyspace::new(
                format!("etcd at {}", config.endpoints.join(",")),
                Arc::new(move || milliseconds(began.elapsed())),
            ));
            let followed = Arc::new(FollowedEtcd {
                members,
                layout: EtcdKeyLayout::below(&config.prefix),
                mirror: Arc::clone(&mirror),
                heard: watch::Sender::new(EtcdMirrorProgress::default()),
                unreadable: Mutex::default(),
                voters: AtomicUsize::new(config.endpoints.len()),
            });
            let following = tokio::spawn(EtcdFollower::of(Arc::clone(&followed)).run()).abort_handle();
            let backend = Self::new(EtcdPeer { followed, following }, mirror);
            let patience = match (config.patient, answers) {
                (false, _) => config.patience,
                // If etcd answers, the first caller finds everything in the mirror.
                (true, true) => FIRST_CONTACT_MAX,
                (true, false) => return Ok(backend),
            };
            let mut heard = backend.peer().followed.heard.subscribe();
            let read = timeout(patience, heard.wait_for(|heard| heard.revision > 0))
                .await
                .is_ok();
            if !read && !config.patient {
                let why = backend.mirror().served().err();
                return Err(OpenEtcdError::NotRead {
                    patience,
                    why: why.map_or_else(
                        || "the first read completed just after the timeout".to_owned(),
                        |why| why.to_string(),
                    ),
                });
            }
            Ok(backend)
        })
    }
}

fn addresses(config: &EtcdConfig) -> Result<Vec<EtcdAddress>, OpenEtcdError> {
    let shown = match (&config.cert, &config.key) {
        (Some(cert), Some(key)) => Some(CertificateFiles {
            cert: cert.clone(),
            key: key.clone(),
        }),
        (None, None) => None,
        (Some(_), None) => return Err(half("a certificate", "its key")),
        (None, Some(_)) => return Err(half("a key", "its certificate")),
    };
    let is_encrypted = |endpoint: &String| endpoint.trim().starts_with("https://");
    // Files are read even if no endpoint needs them: a wrong name should be reported now.
    let needed = config.endpoints.iter().any(is_encrypted) || config.ca.is_some() || shown.is_some();
    let tls = ClientTls {
        shown,
        trust: config.ca.clone().map_or(ServerTrust::System, ServerTrust::Roots),
        rules: TlsRules::default(),
    };
    let tls = needed.then(|| connect::connector(&tls)).transpose()?;
    if config.endpoints.iter().any(|endpoint| endpoint.contains('@')) {
        return Err(OpenEtcdError::EndpointWithUser);
    }
    let address = |endpoint: &String| {
        let given = endpoint.trim();
        let (rest, tls) = match given.split_once("://") {
            Some(("https", rest)) => (rest, tls.clone()),
            Some(("http", rest)) => (rest, None),
            // Without a scheme, TLS is used if its files are configured.
            None => (given, tls.clone()),
            Some(_) => ("", None),
        };
        EtcdAddress::one(rest, tls).map_err(|_| OpenEtcdError::Endpoint {
            endpoint: endpoint.clone(),
            source: EtcdConnectError::Address {
                given: endpoint.clone(),
            },
        })
    };
    let addresses: Vec<_> = config.endpoints.iter().map(address).collect::<Result<_, _>>()?;
    if addresses.is_empty() {
        return Err(OpenEtcdError::NoEndpoint);
    }
    Ok(addresses)
}

async fn login(config: &EtcdConfig) -> Result<Option<EtcdLogin>, OpenEtcdError> {
    let (name, password_file) = match (&config.user, &config.password_file) {
        (Some(name), Some(file)) => (name.clone(), file.clone()),
        (None, None) => return Ok(None),
        (Some(_), None) => return Err(half("a user", "a password file")),
        (None, Some(_)) => return Err(half("a password", "a user name")),
    };
    let read = tokio::fs::read_to_string(&password_file).await;
    read.map_err(|source| OpenEtcdError::Password {
        path: password_file.clone(),
        source,
    })?;
    Ok(Some(EtcdLogin { name, password_file }))
}

/// Returns true if a member answers at once; fails if its version is not supported.
async fn answers_and_is_not_old(members: &EtcdMemberPool) -> Result<bool, OpenEtcdError> {
    let version = async {
        let member = members.member().await?;
        let version = member.client.version().await;
        version.map_err(|error| NotReached::Silent(error.to_string()))
    };
    match timeout(FIRST_CONTACT_MAX, version).await {
        Ok(Ok(version)) => not_too_old(version).map(|()| true).map_err(OpenEtcdError::TooOld),
        // The follower tries again.
        Ok(Err(_)) | Err(_) => Ok(false),
    }
}

/// Refuses a version that cannot be mirrored.
pub(super) fn not_too_old(version: String) -> Result<(), TooOld> {
    match is_too_old(&version) {
        true => Err(TooOld { version }),
        false => Ok(()),
    }
}

fn is_too_old(version: &str) -> bool {
    let mut parts = version
        .split(['.', '-', '+'])
        .map(|part| part.parse::<u32>().unwrap_or(0));
    let mut part = || parts.next().unwrap_or(0);
    let version = (part(), part(), part());
    let oldest = OLDEST
        .iter()
        .find(|oldest| (oldest.0, oldest.1) == (version.0, version.1));
    version < *oldest.unwrap_or(&OLDEST[0])
}

const fn half(given: &'static str, missing: &'static str) -> OpenEtcdError {
    OpenEtcdError::Half { given, missing }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use bytes::{BufMut as _, Bytes};
    use http_body_util::StreamBody;
    use hyper::body::Frame;
    use hyper::header::{HeaderMap, HeaderValue};
    use hyper::{Response, server, service};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use prost::Message as _;
    use revoada_etcd_proto::etcdserverpb::StatusResponse;
    use revoada_store::StoreBackend as _;
    use tokio::net::TcpListener;

    use super::*;

    /// Runs a member that answers every call with its version.
    async fn member(listener: TcpListener, version: &'static str) {
        let answer = async move |_| {
            let status = StatusResponse {
                version: version.to_owned(),
                ..StatusResponse::default()
            };
            let message = status.encode_to_vec();
            let mut framed = vec![0];
            framed.put_u32(u32::try_from(message.len()).unwrap());
            framed.extend(message);
            let ended = HeaderMap::from_iter([("grpc-status".parse().unwrap(), HeaderValue::from_static("0"))]);
            let frames = [Frame::data(Bytes::from(framed)), Frame::trailers(ended)];
            let body = StreamBody::new(futures::stream::iter(frames.map(Ok::<_, Infallible>)));
            let response = Response::builder()
                .header("content-type", "application/grpc")
                .body(body);
            Ok::<_, Infallible>(response.unwrap())
        };
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let connection = server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(connection.serve_connection(TokioIo::new(stream), service::service_fn(answer)));
        }
    }

    #[tokio::test]
    async fn an_etcd_that_comes_later_is_refused_all_the_same_if_it_is_too_old() {
        // The port is taken, and nothing listens on it.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        let backend = EtcdBackend::open(EtcdConfig::at([format!("http://{address}")]))
            .await
            .unwrap();
        tokio::spawn(member(socket.listen(128).unwrap(), "3.5.1"));
        let is_refused = async {
            loop {
                let health = backend.health().await;
                if health
                    .checks
                    .iter()
                    .any(|check| check.detail.contains("etcd 3.5.1 reports the progress"))
                {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(60), is_refused).await.unwrap();
    }

    #[test]
    fn versions_that_tell_of_progress_too_early_are_refused() {
        for (version, refused) in [
            ("3.3.27", true),
            ("3.4.24", true),
            ("3.4.25", false),
            ("3.5.1", true),
            ("3.5.8", false),
            ("3.6.0-rc.1", false),
            ("3.6.16", false),
            ("4.0.0", false),
            ("", true),
        ] {
            assert_eq!(is_too_old(version), refused, "{version}");
        }
    }

    #[tokio::test]
    async fn what_can_never_work_is_refused_at_once() {
        let folder = tempfile::tempdir().unwrap();
        let missing = Some(folder.path().join("missing"));
        let at = |endpoint: &str| EtcdConfig::at([endpoint]);
        let config = at("http://127.0.0.1:1");
        for (config, refusal) in [
            (EtcdConfig::at([""; 0]), "no endpoint is configured"),
            (at("ftp://a:1"), "cannot use the endpoint ftp://a:1"),
            (at("http://a"), "cannot use the endpoint http://a"),
            (at("http://root:secret@a:1"), "an endpoint must not contain a user"),
            (
                EtcdConfig {
                    ca: missing.clone(),
                    ..config.clone()
                },
                "cannot use /",
            ),
            (
                EtcdConfig {
                    cert: missing.clone(),
                    ..config.clone()
                },
                "a certificate also requires its key",
            ),
            (
                EtcdConfig {
                    user: Some("a".to_owned()),
                    ..config.clone()
                },
                "a user also requires a password file",
            ),
            (
                EtcdConfig {
                    user: Some("a".to_owned()),
                    password_file: missing,
                    ..config
                },
                "cannot read the password in /",
            ),
        ] {
            let error = EtcdBackend::open(config).await.err().unwrap().to_string();
            assert!(error.starts_with(refusal), "{error}");
        }
    }

    #[tokio::test]
    async fn an_etcd_that_is_not_there_is_waited_for_or_refused() {
        let config = EtcdConfig::at(["http://127.0.0.1:1"]);
        let backend = EtcdBackend::open(config.clone()).await.unwrap();
        let health = backend.health().await;
        assert!(!health.is_healthy(), "{health:?}");
        let hurried = EtcdConfig {
            patient: false,
            patience: Duration::from_secs(2),
            ..config
        };
        let error = EtcdBackend::open(hurried).await.err().unwrap().to_string();
        assert!(error.contains("cannot connect to etcd at 127.0.0.1:1: "), "{error}");
    }
}
