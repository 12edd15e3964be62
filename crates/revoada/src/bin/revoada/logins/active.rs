//! The context that a command uses, with its credential.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoada::client::login::{ClusterLogin, LoginCredential};
use revoada::client::{Client, ClientError, Endpoint};
use revoada_net::tls::ServerTrust;
use tokio::time::Instant;

use super::{ContextFolder, SavedContext, read_token};
use crate::failure::CliError;

/// Age at which a command reads the endpoints and the CAs again.
const REFRESH_AFTER: Duration = Duration::from_secs(60);
/// Time limit for that.
const REFRESH_LIMIT: Duration = Duration::from_secs(2);

/// A context whose credential is read, so that a passphrase is asked for once.
pub struct ActiveLogin {
    /// The context's name.
    pub name: String,
    /// The client of the node that answered last. Its connection saves a handshake and a signature.
    pub last: Mutex<Option<Client>>,
    folder: ContextFolder,
    credential: LoginCredential,
    ca: Option<PathBuf>,
    saved: Mutex<SavedContext>,
    refreshed: Mutex<Option<Instant>>,
}

impl fmt::Debug for ActiveLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ActiveLogin({})", self.name)
    }
}

impl ActiveLogin {
    /// Reads a context. The files `token` and `ca` take the places of its credential and its CAs.
    pub fn open(folder: ContextFolder, name: &str, token: Option<&Path>, ca: Option<&Path>) -> Result<Self, CliError> {
        let saved = folder.read(name)?;
        let credential = match token {
            Some(file) => LoginCredential::Token(read_token(file)?),
            None => saved.credential.load(saved.digest)?,
        };
        Ok(Self {
            name: name.to_owned(),
            last: Mutex::default(),
            folder,
            credential,
            ca: ca.map(Path::to_owned),
            saved: Mutex::new(saved),
            refreshed: Mutex::default(),
        })
    }

    /// Returns the URLs to try, in order.
    pub fn urls(&self) -> Vec<String> {
        self.saved.lock().urls()
    }

    /// Returns the endpoint of a node of this cluster.
    pub fn endpoint(&self, url: &str) -> Result<Endpoint, CliError> {
        let saved = self.saved.lock();
        let file = self.ca.clone().map(ServerTrust::Roots);
        let login = ClusterLogin {
            is_cluster_ca: saved.is_cluster_ca && file.is_none(),
            trust: file.unwrap_or_else(|| ServerTrust::Pem(saved.ca.clone())),
            credential: self.credential.clone(),
        };
        Ok(Endpoint::with_login(url, Arc::new(login)).map_err(ClientError::Endpoint)?)
    }

    /// Makes the next command read the endpoints and the CAs again. A failure does not concern this command.
    pub fn expire(&self) {
        if let Err(error) = self.folder.expire(&self.name) {
            tracing::info!(error = error.failure.message, "cannot mark the context as outdated");
        }
    }

    /// Reads the endpoints and the CAs again if they are old, or lack one of the `reported` URLs. A failure does not
    /// concern the command.
    pub async fn refresh(&self, client: &Client, reported: &[&str]) {
        let is_due = match *self.refreshed.lock() {
            Some(refreshed) => refreshed.elapsed() >= REFRESH_AFTER,
            None => {
                let known = self.urls();
                self.folder.age(&self.name).is_none_or(|age| age >= REFRESH_AFTER)
                    || reported.iter().any(|url| !known.iter().any(|known| known == url))
            }
        };
        // With a CA file of the user, the node is not verified by the context's CAs, and may not replace them.
        if !is_due || self.ca.is_some() {
            return;
        }
        *self.refreshed.lock() = Some(Instant::now());
        let Ok(Ok(info)) = tokio::time::timeout(REFRESH_LIMIT, client.login_info()).await else {
            return;
        };
        self.saved.lock().update(&info);
        // The file is read again, because another command may have replaced or deleted it.
        let stored = self.folder.read(&self.name).and_then(|before| {
            let mut after = before.clone();
            after.update(&info);
            match after == before {
                true => self.folder.touch(&self.name),
                false => self.folder.save(&self.name, &after),
            }
        });
        if let Err(error) = stored {
            tracing::info!(error = error.failure.message, "cannot refresh the context");
        }
    }
}
