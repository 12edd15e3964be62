//! The backend `kube-apiserver`: its configuration, and opening it.

use futures::future::BoxFuture;
use revoada_core::timestamp::milliseconds;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use revoada_net::tls::TlsError;
use revoada_store::MirrorKeyspace;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::access::{KubeAccess, access, is_plugins, refused, unspoken};
use super::mirroring::{KubeMirror, KubeNotReady};
use super::peer::KubePeer;
use super::server::{AuthenticatedClient, KubeServer};
use crate::Bridge;
use crate::limits::FIRST_CONTACT_MAX;

/// Oldest supported version of Kubernetes: the first that lists all its kinds in one response of the format that is
/// read here.
pub(super) const OLDEST: KubeVersion = KubeVersion { major: 1, minor: 30 };

/// Address and credentials of an API server, and options. The defaults find the same server as `kubectl`.
#[derive(Debug, Clone)]
pub struct KubeConfig {
    /// URL of the server, which replaces the one in the kubeconfig.
    pub endpoint: Option<String>,
    /// Kubeconfig file. Defaults to `KUBECONFIG` and `~/.kube/config`, and without an endpoint to the service account
    /// of the pod that this process runs in. Not needed with an endpoint and a token.
    pub kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig; defaults to its current one.
    pub context: Option<String>,
    /// File with a bearer token, which replaces the kubeconfig's user. It is read again when it changes.
    pub bearer_token_file: Option<PathBuf>,
    /// File with the CA of the server; defaults to the one in the kubeconfig, or the machine's CAs.
    pub ca: Option<PathBuf>,
    /// Oldest acceptable version of the server, e.g. `1.34`.
    pub api_version: Option<String>,
    /// Namespace of resources that name none; defaults to the context's, or `default`.
    pub namespace: Option<String>,
    /// Deletion of dependent objects.
    pub deletion: DeletionPropagation,
    /// The backend opens even if the server cannot be reached, and keeps trying to connect.
    pub patient: bool,
    /// Longest time that a backend that is not patient waits for the server.
    pub patience: Duration,
}

impl Default for KubeConfig {
    fn default() -> Self {
        Self {
            endpoint: None,
            kubeconfig: None,
            context: None,
            bearer_token_file: None,
            ca: None,
            api_version: None,
            namespace: None,
            deletion: DeletionPropagation::default(),
            patient: true,
            patience: Duration::from_secs(10),
        }
    }
}

/// Order of deletion between a resource and its dependents, such as the Pods of a Deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DeletionPropagation {
    /// The dependents are deleted after the resource: the call returns when the resource is gone.
    #[default]
    Background,
    /// The dependents are deleted first: the call returns when all of them are gone.
    Foreground,
}

impl DeletionPropagation {
    /// Returns the value of `propagationPolicy`.
    pub(super) const fn policy(self) -> &'static str {
        match self {
            Self::Background => "Background",
            Self::Foreground => "Foreground",
        }
    }
}

/// Major and minor version of Kubernetes, which determine the features of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KubeVersion {
    pub(super) major: u32,
    pub(super) minor: u32,
}

impl KubeVersion {
    /// Parses `1.34`, `v1.34.2` and `1.34+`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_prefix('v').unwrap_or(text).split('.');
        let mut part = || parts.next()?.trim_end_matches('+').parse().ok();
        Some(Self {
            major: part()?,
            minor: part()?,
        })
    }
}

impl fmt::Display for KubeVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// Error of opening the backend.
#[derive(Debug, thiserror::Error)]
pub enum OpenKubeError {
    /// The endpoint is not a valid URL.
    #[error("cannot use the endpoint {endpoint}: {why}")]
    Endpoint {
        /// Endpoint in the configuration, without credentials.
        endpoint: String,
        /// Cause of the failure.
        why: &'static str,
    },
    /// The kubeconfig is not valid.
    #[error("cannot use the kubeconfig: {0}")]
    Kubeconfig(String),
    /// Neither an endpoint nor a kubeconfig was found.
    #[error("no API server is configured: specify an endpoint or a kubeconfig")]
    Nowhere,
    /// The file with the CA of the server cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The token file cannot be used.
    #[error("cannot use {}", path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// Cause of the failure.
        #[source]
        source: std::io::Error,
    },
    /// No credentials for the server are available.
    #[error("cannot use the credentials for the API server: {0}")]
    Credentials(String),
    /// The minimum version is not a version of Kubernetes.
    #[error("`{0}` is not a Kubernetes version, such as 1.34")]
    Version(String),
    /// The server is older than the minimum version.
    #[error("the API server has version {found}, but at least {needed} is required")]
    TooOld {
        /// Version of the server.
        found: String,
        /// Minimum version from the configuration, or the oldest supported one.
        needed: String,
    },
    /// The server had to be reachable when the backend opened, and was not.
    #[error("the API server could not be read within {} s: {why}", patience.as_secs_f32())]
    NotRead {
        /// Time that the backend waited.
        patience: Duration,
        /// Last error of the connection.
        why: String,
    },
}

/// Backend that stores resources in a Kubernetes API server.
pub type KubeApiServerBackend = Bridge<KubePeer>;

impl KubeApiServerBackend {
    /// Name of the backend in declarations and outputs.
    pub const NAME: &'static str = "kube-apiserver";

    /// Connects to the server that `config` names. Dropping the backend ends the connection. Spawns tokio tasks.
    ///
    /// # Errors
    /// Fails if the configuration is not valid, and if the server is not reached in time and the configuration is not
    /// patient.
    pub async fn open(config: KubeConfig) -> Result<Self, OpenKubeError> {
        Self::opening(config).await
    }

    /// Boxed, so that this crate compiles it once and not every caller again.
    fn opening(config: KubeConfig) -> BoxFuture<'static, Result<Self, OpenKubeError>> {
        Box::pin(async move {
            let needed = match &config.api_version {
                None => OLDEST,
                Some(given) => {
                    let needed = KubeVersion::parse(given).ok_or_else(|| OpenKubeError::Version(given.clone()))?;
                    needed.max(OLDEST)
                }
            };
            let given = config.clone();
            let access = tokio::task::spawn_blocking(move || access(&given)).await;
            let access = access.map_err(|error| OpenKubeError::Credentials(error.to_string()))??;
            let speaker = speaker(&config, &access).await?;
            let began = Instant::now();
            let mirror = Arc::new(MirrorKeyspace::new(
                format!("the API server at {}", access.url),
                Arc::new(move || milliseconds(began.elapsed())),
            ));
            let server = KubeServer::at(config.clone(), &access, speaker);
            let ended = CancellationToken::new();
            let mirroring = KubeMirror::of(server, Arc::clone(&mirror), needed, ended.clone());
            let ended = ended.drop_guard();

            let first = timeout(FIRST_CONTACT_MAX, mirroring.contact()).await;
            if let Ok(Err(KubeNotReady::TooOld(found))) = first {
                return Err(OpenKubeError::TooOld {
                    found,
                    needed: needed.to_string(),
                });
            }
            mirroring.spawn(Arc::clone(&mirroring).probe_forever());
            if !config.patient {
                let patience = config.patience;
                let ready = timeout(patience, mirroring.ready()).await;
                ready.map_err(|_| OpenKubeError::NotRead {
                    patience,
                    why: mirror.served().err().map_or_else(
                        || "the first read completed just after the timeout".to_owned(),
                        |why| why.to_string(),
                    ),
                })?;
            }
            Ok(Self::new(KubePeer::new(mirroring, config.deletion, ended), mirror))
        })
    }
}

/// Returns the first client. A patient backend opens even if a plugin does not return credentials yet.
async fn speaker(config: &KubeConfig, access: &KubeAccess) -> Result<AuthenticatedClient, OpenKubeError> {
    let patience = match config.patient {
        true => FIRST_CONTACT_MAX,
        false => config.patience,
    };
    let given = access.clone();
    let client = match timeout(patience, tokio::task::spawn_blocking(move || given.client())).await {
        Ok(Ok(Ok(client))) => Ok(client),
        Ok(Ok(Err(error))) if config.patient && is_plugins(&error) => Err(unspoken(&error)),
        Ok(Ok(Err(error))) => return Err(refused(&error)),
        Ok(Err(error)) => return Err(OpenKubeError::Credentials(error.to_string())),
        Err(_) if config.patient => Err("the plugin has not responded yet".to_owned()),
        Err(_) => {
            let why = "its plugin returned no credentials".to_owned();
            return Err(OpenKubeError::NotRead { patience, why });
        }
    };
    Ok(AuthenticatedClient {
        client,
        since: Instant::now(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_as_servers_and_people_write_them() {
        let version = |major, minor| Some(KubeVersion { major, minor });
        for (text, expected) in [
            ("1.34", version(1, 34)),
            ("v1.36.3", version(1, 36)),
            ("1.27+", version(1, 27)),
            ("1", None),
            ("v1beta1", None),
            ("", None),
        ] {
            assert_eq!(KubeVersion::parse(text), expected, "{text}");
        }
    }

    #[tokio::test]
    async fn a_server_that_is_not_there_is_waited_for_or_refused() {
        let config = KubeConfig {
            endpoint: Some("https://127.0.0.1:1".to_owned()),
            ..KubeConfig::default()
        };
        let backend = KubeApiServerBackend::open(config.clone()).await.unwrap();
        let health = revoada_store::StoreBackend::health(&backend).await;
        assert!(!health.is_healthy(), "{health:?}");
        let hurried = KubeConfig {
            patient: false,
            patience: Duration::from_secs(2),
            ..config.clone()
        };
        let error = KubeApiServerBackend::open(hurried).await.err().unwrap().to_string();
        assert!(error.contains("refused"), "{error}");
        let odd = KubeConfig {
            api_version: Some("v1beta1".to_owned()),
            ..config
        };
        let error = KubeApiServerBackend::open(odd).await.err().unwrap().to_string();
        assert!(error.contains("`v1beta1` is not a Kubernetes version"), "{error}");
    }

    #[tokio::test]
    async fn a_plugin_that_fails_or_hangs_does_not_keep_a_patient_backend_from_beginning() {
        let folder = tempfile::tempdir().unwrap();
        let hangs = format!("while [ -e {} ]; do sleep 0.05; done", folder.path().display());
        for (does, said) in [("exit 3", "exit status: 3"), (&hangs, "not responded yet")] {
            let kubeconfig = folder.path().join("kubeconfig");
            let text = format!(
                "apiVersion: v1\nkind: Config\ncurrent-context: a\n\
                 clusters: [{{name: a, cluster: {{server: 'http://127.0.0.1:1'}}}}]\n\
                 users: [{{name: a, user: {{exec: {{apiVersion: client.authentication.k8s.io/v1, command: sh, args: [-c, '{does}'], interactiveMode: Never}}}}}}]\n\
                 contexts: [{{name: a, context: {{cluster: a, user: a}}}}]\n"
            );
            std::fs::write(&kubeconfig, text).unwrap();
            let config = KubeConfig {
                kubeconfig: Some(kubeconfig),
                ..KubeConfig::default()
            };
            let backend = KubeApiServerBackend::open(config.clone()).await.unwrap();
            let health = revoada_store::StoreBackend::health(&backend).await;
            let told = format!("{health:?}");
            assert!(!health.is_healthy() && told.contains(said), "{told}");
            let hurried = KubeConfig {
                patient: false,
                patience: Duration::from_millis(500),
                ..config
            };
            assert!(KubeApiServerBackend::open(hurried).await.is_err());
        }
    }
}
