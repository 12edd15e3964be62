//! Decides who may have a manifest or a blob.
//!
//! The mirror asks upstream without credentials first, even if the caller has some: only that shows if an image is private, and
//! that the credentials were checked at all. A private part is stored after the record that restricts it, and read before it.
//! Rejected: "private if the first caller had credentials", which locks everybody else out of public images.

use std::time::Duration;

use revoada_content::{ContentError, ImageDigest};
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::Revision;

use super::client::{UpstreamHead, UpstreamRequest, UpstreamResource};
use super::failure::UpstreamError;
use super::limits::{LONG_WAIT, RECORD_ATTEMPTS_MAX, SHORT_WAIT};
use super::logins::{LoginHashing, RepositoryAccess};
use super::recent::CallerKey;
use super::{MirrorPull, UpstreamCredentials};
use crate::RegistryError;

/// The name of a repository's [`RepositoryAccess`].
const ACCESS_RECORD: &str = "access";

/// The callers to whom upstream serves something.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UpstreamAudience {
    Everybody,
    /// This caller, but nobody without credentials.
    Login,
    /// This caller; a rate limit hides the answer for others. Nothing is stored then.
    Unknown,
}

/// The consent of upstream to one request.
pub(super) struct UpstreamGrant {
    pub head: UpstreamHead,
    pub audience: UpstreamAudience,
}

/// A decision of upstream that changes the record.
#[derive(Clone, Copy)]
enum AccessChange<'a> {
    Open(ImageDigest),
    Close,
    Accept(&'a UpstreamCredentials),
    Revoke(&'a UpstreamCredentials),
}

impl MirrorPull {
    /// Returns a request with the credentials that an audience needs.
    pub fn request<'a>(
        &'a self,
        resource: UpstreamResource<'a>,
        audience: UpstreamAudience,
        wait: Duration,
    ) -> UpstreamRequest<'a> {
        let credentials = self.credentials.as_ref();
        UpstreamRequest {
            repository: &self.repository,
            resource,
            credentials: credentials.filter(|_| audience != UpstreamAudience::Everybody),
            offset: 0,
            wait,
        }
    }

    /// Asks upstream if the caller may have something, and records each refusal.
    pub async fn ask(&self, resource: UpstreamResource<'_>, wait: Duration) -> Result<UpstreamGrant, UpstreamError> {
        let head = |audience| Box::pin(self.node.client.head(self.request(resource, audience, wait)));
        let grant = |head, audience| Ok(UpstreamGrant { head, audience });
        let anonymous = match head(UpstreamAudience::Everybody).await {
            Ok(head) => return grant(head, UpstreamAudience::Everybody),
            Err(error @ (UpstreamError::Down(_) | UpstreamError::Unusable(_))) => return Err(error),
            Err(error) => error,
        };
        if anonymous == UpstreamError::Refused {
            self.change_access(AccessChange::Close).await;
        }
        let Some(credentials) = &self.credentials else {
            return Err(anonymous);
        };
        match head(UpstreamAudience::Login).await {
            Ok(found) => {
                let is_private = match anonymous {
                    _ if !found.has_used_credentials => false,
                    UpstreamError::Refused => true,
                    // Some registries hide private images behind 404. Asking again rules out a push in between.
                    UpstreamError::Missing | UpstreamError::NoToken => {
                        head(UpstreamAudience::Everybody).await.err() == Some(anonymous)
                    }
                    _ => false,
                };
                grant(
                    found,
                    if is_private {
                        UpstreamAudience::Login
                    } else {
                        UpstreamAudience::Unknown
                    },
                )
            }
            Err(UpstreamError::Refused) => {
                self.node.asked.remove(self.caller_key());
                self.change_access(AccessChange::Revoke(credentials)).await;
                Err(anonymous)
            }
            Err(error) => Err(error),
        }
    }

    /// Records upstream's consent. Returns true if the cluster may store the part now.
    pub async fn admit(&self, audience: UpstreamAudience, digest: ImageDigest) -> bool {
        let (key, change) = match (audience, &self.credentials) {
            (UpstreamAudience::Everybody, _) => (CallerKey::of(&self.name, None), AccessChange::Open(digest)),
            (UpstreamAudience::Login, Some(credentials)) => (self.caller_key(), AccessChange::Accept(credentials)),
            _ => return false,
        };
        self.node.asked.put(key, ());
        self.change_access(change).await
    }

    /// Returns true if the caller may have a stored part by upstream's last decisions.
    pub async fn was_allowed(&self, digest: ImageDigest) -> bool {
        let access = self.access().await.unwrap_or_default().0;
        access.is_open(digest) || self.has_login(&access).await
    }

    /// Decides if the caller may have a part that the cluster has. A public one never waits for upstream.
    pub async fn authorize(&self, resource: UpstreamResource<'_>, digest: ImageDigest) -> Result<(), RegistryError> {
        let access = self.access().await.unwrap_or_default().0;
        if access.is_open(digest) {
            self.ask_later(digest, matches!(resource, UpstreamResource::Blob(_)));
            return Ok(());
        }
        let has_login = self.has_login(&access).await;
        if has_login && self.node.asked.get(self.caller_key()).is_some() {
            return Ok(());
        }
        match self.ask(resource, SHORT_WAIT).await {
            Ok(grant) => {
                self.admit(grant.audience, digest).await;
                Ok(())
            }
            Err(error) if error.is_outage() && has_login => {
                let (registry, name) = (&self.repository.upstream.name, &self.name);
                tracing::warn!(
                    "{registry} is down ({error}): serving {name} for credentials that it has accepted before"
                );
                self.node.asked.put(self.caller_key(), ());
                Ok(())
            }
            Err(error) => Err(self.unconfirmed(resource, &error)),
        }
    }

    /// Finds out in the background, once a minute, if a repository that is pulled only by digest has turned private.
    fn ask_later(&self, digest: ImageDigest, is_blob: bool) {
        let key = CallerKey::of(&self.name, None);
        if self.node.asked.get(key).is_some() {
            return;
        }
        self.node.asked.put(key, ());
        let anonymous = Self {
            credentials: None,
            ..self.clone()
        };
        let resource = if is_blob {
            UpstreamResource::Blob
        } else {
            UpstreamResource::Manifest
        }(digest);
        let ask = async move { anonymous.ask(resource, LONG_WAIT).await.is_ok() };
        tokio::spawn(self.node.stop.clone().run_until_cancelled_owned(ask));
    }

    fn caller_key(&self) -> CallerKey {
        CallerKey::of(&self.name, self.credentials.as_ref())
    }

    async fn has_login(&self, access: &RepositoryAccess) -> bool {
        let (Some(hashing), Some(credentials)) = (&access.hashing, &self.credentials) else {
            return false;
        };
        let hash = self.node.hasher.hash(hashing, credentials).await;
        hash.is_ok_and(|hash| access.logins.contains(&hash))
    }

    async fn access(&self) -> Result<(RepositoryAccess, Revision), ContentError> {
        let Some(record) = self.node.content.record(&self.record_name(ACCESS_RECORD)).await? else {
            return Ok(Default::default());
        };
        let access = serde_json::from_slice(&record.value).map_err(unreadable)?;
        Ok((access, record.revision))
    }

    /// Changes the record, unless it says so already. Returns false if the cluster cannot do that now.
    async fn change_access(&self, change: AccessChange<'_>) -> bool {
        let changed = Box::pin(self.try_change_access(change)).await;
        if let Err(error) = &changed {
            tracing::warn!("cannot record who may pull {}: {error}", self.name);
        }
        changed.is_ok()
    }

    async fn try_change_access(&self, change: AccessChange<'_>) -> Result<(), ContentError> {
        let (name, hasher) = (self.record_name(ACCESS_RECORD), &self.node.hasher);
        // One salt for all attempts, so that they share one hash.
        let new_hashing = LoginHashing::generate()?;
        for _ in 0..RECORD_ATTEMPTS_MAX {
            let (old, revision) = self.access().await?;
            let mut new = old.clone();
            match change {
                AccessChange::Open(digest) => new.open(digest),
                AccessChange::Close => new.close(),
                AccessChange::Accept(credentials) => {
                    let hashing = new.hashing.get_or_insert_with(|| new_hashing.clone());
                    let login = hasher.hash(hashing, credentials).await?;
                    new.accept(login);
                }
                AccessChange::Revoke(credentials) => {
                    let Some(hashing) = &old.hashing else { return Ok(()) };
                    let login = hasher.hash(hashing, credentials).await?;
                    new.logins.retain(|known| *known != login);
                }
            }
            let value = serde_json::to_vec(&new).map_err(unreadable)?;
            if new == old
                || self
                    .node
                    .content
                    .replace_record(&name, revision, Some(value.into()))
                    .await?
            {
                return Ok(());
            }
        }
        Err(ContentError::new(
            ErrorKind::Conflict,
            "other requests keep changing the record",
        ))
    }
}

fn unreadable(error: serde_json::Error) -> ContentError {
    ContentError::new(ErrorKind::Unsupported, format!("the record is not valid: {error}"))
}
