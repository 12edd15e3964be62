//! The leader's copy of the TLS Secrets.

use std::collections::BTreeMap;

use futures::StreamExt as _;
use revoada_certificates::{InvalidCertificate, IssuerStopped, TlsSecret, check_secret};
use revoada_core::error::ErrorChain;
use revoada_core::resource::{Resource, ResourceRef};
use revoada_store::{KindFilter, StoreBackend, StoreError, WatchEvent, WatchRequest, WatchStream};
use tokio::sync::watch;

/// The TLS Secrets of all namespaces.
pub(super) enum TlsSecrets {
    Stored(StoredSecrets),
    /// The last known ones of upstream Kubernetes, and their changes.
    Kubernetes(Vec<TlsSecret>, watch::Receiver<Option<Vec<TlsSecret>>>),
}

impl TlsSecrets {
    /// Waits until those of Kubernetes are known. Meanwhile the nodes keep the certificates that they have.
    pub async fn of_kubernetes(mut changes: watch::Receiver<Option<Vec<TlsSecret>>>) -> Self {
        changes.mark_changed();
        Self::Kubernetes(next_known(&mut changes).await, changes)
    }

    /// Waits until one of them changes. Cancel-safe.
    pub async fn changed(&mut self) -> Result<(), IssuerStopped> {
        match self {
            Self::Stored(stored) => stored.changed().await?,
            Self::Kubernetes(known, changes) => *known = next_known(changes).await,
        }
        Ok(())
    }

    pub fn all(&self) -> Vec<TlsSecret> {
        match self {
            Self::Stored(stored) => stored.secrets.values().cloned().collect(),
            Self::Kubernetes(known, _) => known.clone(),
        }
    }
}

async fn next_known(changes: &mut watch::Receiver<Option<Vec<TlsSecret>>>) -> Vec<TlsSecret> {
    loop {
        changes.changed().await.expect("the node holds the sender");
        if let Some(secrets) = changes.borrow_and_update().clone() {
            return secrets;
        }
    }
}

/// The TLS Secrets among the resources, and the watch that keeps them current.
pub(super) struct StoredSecrets {
    events: WatchStream,
    secrets: BTreeMap<ResourceRef, TlsSecret>,
}

fn unreadable(error: &StoreError) -> IssuerStopped {
    let reason = format!("cannot read the Secrets: {}", ErrorChain(error));
    IssuerStopped { reason }
}

/// Refuses a TLS Secret whose key belongs to another certificate. Any other flaw passes: the Secret may be a placeholder, or hold a
/// kind of key that a task can use.
pub(crate) fn refuse_wrong_key(resource: &Resource) -> Result<(), StoreError> {
    let reference = &resource.reference;
    let is_secret = reference.group.is_empty() && reference.kind == "Secret";
    match is_secret.then(|| check_secret(&resource.content)) {
        Some(Err(flaw @ InvalidCertificate::KeyMismatch)) => Err(StoreError::invalid(format_args!(
            "{reference}: {flaw}; tls.crt has to begin with the certificate that tls.key belongs to"
        ))),
        _ => Ok(()),
    }
}

impl StoredSecrets {
    /// Reads all that exist. With only some of them, hosts would lose their own certificates for a moment.
    pub async fn read(resources: &dyn StoreBackend) -> Result<Self, IssuerStopped> {
        let events = resources.watch(WatchRequest::of(KindFilter::of("", "Secret"))).await;
        let mut all = Self {
            events: events.map_err(|error| unreadable(&error))?,
            secrets: BTreeMap::new(),
        };
        while all.follow_event().await?.is_some() {}
        Ok(all)
    }

    /// Waits until one of them changes. Cancel-safe.
    async fn changed(&mut self) -> Result<(), IssuerStopped> {
        while self.follow_event().await? != Some(true) {}
        Ok(())
    }

    /// Applies the next event, and returns true if it concerns a TLS Secret. Returns none for a bookmark.
    async fn follow_event(&mut self) -> Result<Option<bool>, IssuerStopped> {
        let event = self
            .events
            .next()
            .await
            .transpose()
            .map_err(|error| unreadable(&error))?;
        let (reference, secret) = match event {
            Some(WatchEvent::Added(stored) | WatchEvent::Modified(stored)) => {
                let (reference, content) = (stored.resource.reference, stored.resource.content);
                let namespace = Some(reference.namespace.as_str()).filter(|namespace| !namespace.is_empty());
                let secret = TlsSecret::parse(namespace.unwrap_or("default"), &reference.name, &content);
                (reference, secret)
            }
            Some(WatchEvent::Deleted { last, .. }) => (last.resource.reference, None),
            Some(WatchEvent::Bookmark { .. }) => return Ok(None),
            Some(WatchEvent::Reset { .. }) | None => {
                let reason = "the watch of the Secrets has ended".to_owned();
                return Err(IssuerStopped { reason });
            }
        };
        let is_tls = secret.is_some();
        let before = match secret {
            Some(secret) => self.secrets.insert(reference, secret),
            None => self.secrets.remove(&reference),
        };
        Ok(Some(is_tls || before.is_some()))
    }
}
