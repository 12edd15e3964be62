//! The registry on the native API, for laptops and CI: the cluster's own repositories, for users who are logged in.
//!
//! Unlike on loopback, reads need a permission too. The mirror is not served, because a request has no room for the credentials
//! of an upstream registry beside those of the cluster.

use axum::Json;
use axum::http::Method;
use axum::response::IntoResponse as _;
use revoada_content::{BlobInfo, ContentError, ImageDigest};
use revoada_core::access::AccessVerb;
use revoada_store::access::{AuthenticatedCaller, CallerStanding};
use serde_json::json;

use crate::audience::RegistryAudience;
use crate::body::PacedBody;
use crate::limits::MOUNT_SOURCES_MAX;
use crate::login::on_repository;
use crate::pull::PulledRepository;
use crate::reply::RegistryAnswer;
use crate::route::{RegistryCall, RegistryRoute, RepositoryRoute};
use crate::state::RegistryState;
use crate::{RegistryCode, RegistryError};

async fn standing_of(caller: &AuthenticatedCaller) -> Result<CallerStanding, RegistryError> {
    let standing = Box::pin(caller.check(|standing| Ok(standing.clone()))).await;
    Ok(standing.map_err(ContentError::from)?)
}

impl RegistryState {
    /// Answers a request of the native API.
    pub async fn answer_api(
        &self,
        caller: &AuthenticatedCaller,
        call: &RegistryCall,
        body: &mut PacedBody,
    ) -> RegistryAnswer {
        let (name, route) = match call.route()? {
            RegistryRoute::Repository(name, route) => (name, route),
            _ if !call.reads() => return Err(call.wrong_method()),
            RegistryRoute::Ping => return Ok(Json(json!({})).into_response()),
            RegistryRoute::Token => return Err(call.wrong_method()),
            RegistryRoute::Catalog => {
                let standing = standing_of(caller).await?;
                let is_visible = |name: &str| standing.allows(&on_repository(AccessVerb::List, name));
                return self.list_repositories(call, &is_visible).await;
            }
        };
        if self.mirror.resolve(name, None)?.is_some() {
            let why = format!("{name} belongs to a mirror, which only the nodes read: use a name of your own");
            return Err(RegistryError::new(RegistryCode::Denied, why));
        }
        match route {
            RepositoryRoute::Tags if call.reads() => {
                self.require_read(caller, call, AccessVerb::List, name).await?;
                self.list_tags(call, name).await
            }
            RepositoryRoute::Referrers(digest) if call.reads() => {
                self.require_read(caller, call, AccessVerb::Get, name).await?;
                self.list_referrers(call, name, digest).await
            }
            RepositoryRoute::Manifest(_) | RepositoryRoute::Blob(_) if call.reads() => {
                self.require_read(caller, call, AccessVerb::Get, name).await?;
                let audience = RegistryAudience::Caller(caller);
                Box::pin(self.pull(audience, call, &PulledRepository::Own(name), route)).await
            }
            route => Box::pin(self.write(RegistryAudience::Caller(caller), call, name, route, body)).await,
        }
    }

    /// Checks the permission for a read, and records a refusal. A user who may only push may ask what a repository has.
    async fn require_read(
        &self,
        caller: &AuthenticatedCaller,
        call: &RegistryCall,
        verb: AccessVerb,
        name: &str,
    ) -> Result<(), RegistryError> {
        let standing = standing_of(caller).await?;
        if call.method() == Method::HEAD && standing.allows(&on_repository(AccessVerb::Create, name)) {
            return Ok(());
        }
        let Err(refusal) = standing.require(&on_repository(verb, name)) else {
            return Ok(());
        };
        let reference = Some(format!("Image {name}"));
        self.audit
            .record(caller, "pull", reference, refusal.kind().name())
            .await;
        Err(ContentError::from(refusal).into())
    }

    /// Finds a blob for a mount: in `source`, or else in any of the cluster's own repositories. Only those count that the caller
    /// may read.
    pub async fn find_readable(
        &self,
        caller: &AuthenticatedCaller,
        source: Option<&str>,
        digest: ImageDigest,
    ) -> Result<Option<BlobInfo>, RegistryError> {
        let standing = standing_of(caller).await?;
        let is_readable = |name: &str| standing.allows(&on_repository(AccessVerb::Get, name));
        let sources = match source {
            Some(name) => vec![name.to_owned()],
            None => self.own_repositories("", MOUNT_SOURCES_MAX, &is_readable).await?,
        };
        for name in sources {
            if self.is_own(&name)
                && is_readable(&name)
                && let Some(blob) = self.content.linked(&name, digest).await?
            {
                return Ok(Some(blob));
            }
        }
        Ok(None)
    }
}
