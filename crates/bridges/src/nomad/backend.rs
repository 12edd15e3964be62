//! The backend `nomad-http`: its configuration, and opening it.

use futures::future::BoxFuture;
use revoada_core::timestamp::milliseconds;
use revoada_net::tls::TlsError;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use revoada_store::MirrorKeyspace;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::api::NomadClient;
use super::follow::{FirstReadProgress, FollowedNomad};
use super::http::{self, NomadHttpClient};
use super::peer::NomadPeer;
use crate::Bridge;
use crate::limits::{FIRST_CONTACT_MAX, NOMAD_WRITES_AT_ONCE};

/// Address, credentials and options of a Nomad agent.
#[derive(Debug, Clone)]
pub struct NomadConfig {
    /// URL of the agent, `http://HOST:PORT` or `https://HOST:PORT`.
    pub address: String,
    /// File with an ACL token; it is read again when Nomad refuses the token.
    pub token_file: Option<PathBuf>,
    /// Region; defaults to the agent's.
    pub region: Option<String>,
    /// Namespace whose jobs are served, `*` for all.
    pub namespace: String,
    /// Prefix of the names of served jobs; empty for all jobs.
    pub prefix: String,
    /// File with the CA of the agent; defaults to the machine's CAs.
    pub ca: Option<PathBuf>,
    /// The backend opens even if the agent cannot be reached, and keeps trying to connect.
    pub patient: bool,
    /// Longest time that a backend that is not patient waits for its first complete read.
    pub patience: Duration,
}

impl NomadConfig {
    /// Returns the default configuration for the agent at this URL.
    pub fn at(address: impl Into<String>) -> Self {
        Self {
            address: address.into(),
            token_file: None,
            region: None,
            namespace: "default".to_owned(),
            prefix: String::new(),
            ca: None,
            patient: true,
            patience: Duration::from_secs(10),
        }
    }
}

/// Error of opening the backend.
#[derive(Debug, thiserror::Error)]
pub enum OpenNomadError {
    /// The address is not a valid URL.
    #[error("{address} is not the URL of a Nomad agent: use http://HOST:PORT, and put any token in a file")]
    Address {
        /// Address in the configuration, without credentials.
        address: String,
    },
    /// The file of the CA cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The token file cannot be read.
    #[error("cannot read the token in {}", path.display())]
    Token {
        /// Path of the file.
        path: PathBuf,
        /// Cause of the failure.
        #[source]
        source: std::io::Error,
    },
    /// Nomad had to be reachable when the backend opened, and was not.
    #[error("Nomad could not be read within {} s: {why}", patience.as_secs_f32())]
    NotRead {
        /// Time that the backend waited.
        patience: Duration,
        /// Last error of the connection.
        why: String,
    },
}

/// Backend that stores resources as jobs of an existing Nomad cluster.
pub type NomadHttpBackend = Bridge<NomadPeer>;

impl NomadHttpBackend {
    /// Name of the backend in declarations and outputs.
    pub const NAME: &'static str = "nomad-http";

    /// Connects to the Nomad that `config` names, and follows it. Dropping the backend ends that. Spawns tokio tasks.
    ///
    /// # Errors
    /// Fails if the configuration is not valid, and if Nomad is not reached in time and the configuration is not
    /// patient.
    pub async fn open(config: NomadConfig) -> Result<Self, OpenNomadError> {
        Self::opening(config).await
    }

    /// Boxed, so that this crate compiles it once and not every caller again.
    fn opening(config: NomadConfig) -> BoxFuture<'static, Result<Self, OpenNomadError>> {
        Box::pin(async move {
            let encrypted = config.address.trim().starts_with("https://") || config.ca.is_some();
            let tls = match encrypted {
                true => Some(http::connector(config.ca.clone())?),
                false => None,
            };
            let tls = tls.filter(|_| config.address.trim().starts_with("https://"));
            let http = NomadHttpClient::at(&config.address, tls, config.token_file.clone());
            let http = http.ok_or_else(|| OpenNomadError::Address {
                address: config.address.rsplit('@').next().unwrap_or_default().to_owned(),
            })?;
            if let Some(path) = &config.token_file {
                http.renew_token().await.map_err(|source| OpenNomadError::Token {
                    path: path.clone(),
                    source,
                })?;
            }
            let began = Instant::now();
            let mirror = Arc::new(MirrorKeyspace::new(
                format!("Nomad at {}", http.address()),
                Arc::new(move || milliseconds(began.elapsed())),
            ));
            let nomad = NomadClient {
                http,
                region: config.region,
            };
            let followed = Arc::new(FollowedNomad::new(
                nomad,
                config.namespace,
                config.prefix,
                Arc::clone(&mirror),
            ));
            let follower = Arc::clone(&followed);
            let following = tokio::spawn(async move { follower.run().await }).abort_handle();
            let peer = NomadPeer {
                followed,
                following,
                writing: (0..NOMAD_WRITES_AT_ONCE).map(|_| Mutex::new(())).collect(),
            };
            let backend = Self::new(peer, mirror);
            backend.first_reading(config.patient, config.patience).await?;
            Ok(backend)
        })
    }

    /// Waits until everything was read; a patient backend also returns after the first failed attempt.
    async fn first_reading(&self, patient: bool, patience: Duration) -> Result<(), OpenNomadError> {
        let mut reading = self.peer().followed.reading.subscribe();
        if patient {
            let tried = reading.wait_for(|reading| *reading != FirstReadProgress::UnderWay);
            // The follower continues, whatever the result.
            let _ = timeout(FIRST_CONTACT_MAX, tried).await;
            return Ok(());
        }
        let read = reading.wait_for(|reading| *reading == FirstReadProgress::Whole);
        if timeout(patience, read).await.is_ok() {
            return Ok(());
        }
        let why = self.mirror().served().err();
        Err(OpenNomadError::NotRead {
            patience,
            why: why.map_or_else(
                || "the first read completed just after the timeout".to_owned(),
                |why| why.to_string(),
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_can_never_work_is_refused_at_once() {
        let folder = tempfile::tempdir().unwrap();
        let missing = Some(folder.path().join("missing"));
        let config = NomadConfig::at("http://127.0.0.1:1");
        for address in [
            "",
            "127.0.0.1:4646",
            "ftp://a:1",
            "http://a:1/v1/jobs",
            "http://",
            "http://me:hunter2@a:1",
            "http://me:hunter2@a:1/nomad",
        ] {
            let error = NomadHttpBackend::open(NomadConfig::at(address)).await.err().unwrap();
            assert!(matches!(error, OpenNomadError::Address { .. }), "{address}: {error}");
            assert!(!format!("{error} {error:?}").contains("hunter2"), "{error}");
        }
        let token = NomadConfig {
            token_file: missing.clone(),
            ..config.clone()
        };
        let error = NomadHttpBackend::open(token).await.err().unwrap().to_string();
        assert!(error.starts_with("cannot read the token in /"), "{error}");
        let authority = NomadConfig {
            ca: missing,
            ..config.clone()
        };
        let error = NomadHttpBackend::open(authority).await.err().unwrap().to_string();
        assert!(error.starts_with("cannot use /"), "{error}");
        let hurried = NomadConfig {
            patient: false,
            patience: Duration::from_secs(2),
            ..config
        };
        let error = NomadHttpBackend::open(hurried).await.err().unwrap().to_string();
        assert!(
            error.contains("cannot connect to the agent at http://127.0.0.1:1: "),
            "{error}"
        );
    }
}
