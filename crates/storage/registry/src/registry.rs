//! The registry of one node: finds the handler of each request.
//!
//! A name is resolved once, into a repository of the cluster or of an upstream registry, and a handler gets only the kind that it
//! may serve. Rejected: a check for mirrored names in each handler, which the next handler would forget.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use revoada_content::{ContentService, NeededImage};
use revoada_net::proxy_settings::ProxySettings;
use revoada_net::tls::ServerTrust;
use revoada_net::web_client::WebClient;
use revoada_store::access::{AccessControl, AuthenticatedCaller};
use revoada_store::audit::AuditTrail;
use tokio::sync::Semaphore;

use crate::audience::{RegistryAudience, ServedTags, UntrustedWork};
use crate::body::PacedBody;
use crate::engine_login::EngineLogins;
use crate::limits::MANIFEST_PUSHES_MAX;
use crate::mirror::{MirroredRepository, RegistryMirror};
use crate::pull::PulledRepository;
use crate::reply::{RegistryAnswer, add_common_headers};
use crate::route::{RegistryCall, RegistryRoute, RepositoryRoute};
use crate::state::RegistryState;
use crate::uploads::OpenUploads;
use crate::{RegistryCode, RegistryError, login};

/// The parts of a node that its registry uses.
pub struct RegistrySettings {
    /// The blobs and records.
    pub content: ContentService,
    /// The users; also the node's clock and its random numbers.
    pub access: AccessControl,
    /// The audit log.
    pub audit: AuditTrail,
    /// The proxies on the way to upstream registries.
    pub proxies: ProxySettings,
}

/// The registry of one node. Cloning it is cheap.
#[derive(Clone)]
pub struct ImageRegistry(Arc<RegistryState>);

impl ImageRegistry {
    /// Makes the registry.
    pub fn new(settings: RegistrySettings) -> Self {
        let RegistrySettings {
            content,
            access,
            audit,
            proxies,
        } = settings;
        let (clock, web) = (access.clone(), WebClient::new(proxies, ServerTrust::System));
        Self(Arc::new(RegistryState {
            mirror: RegistryMirror::new(content.clone(), Arc::new(move || clock.node().now_ms()), web),
            engine_logins: EngineLogins::new(content.clone(), access.clone()),
            content,
            access,
            audit,
            uploads: OpenUploads::default(),
            manifest_turns: Semaphore::new(MANIFEST_PUSHES_MAX),
            served_tags: ServedTags::default(),
        }))
    }

    /// Returns the issuer of the tokens of `revoada login`.
    pub fn engine_logins(&self) -> &EngineLogins {
        &self.0.engine_logins
    }

    /// Ends abandoned uploads, until it is dropped.
    pub async fn run(&self) {
        self.0.uploads.sweep().await;
    }

    /// Answers root or the node's user on loopback, at the address `client`.
    pub async fn answer(&self, client: Arc<str>, request: Request) -> Response {
        self.0.answer(RegistryAudience::Local(&client), request).await
    }

    /// Answers any other account on loopback, which has to log in for a pull too.
    pub async fn answer_other_account(&self, client: Arc<str>, request: Request) -> Response {
        let (head, body) = request.into_parts();
        let (call, mut body) = (RegistryCall::new(head), PacedBody::new(body));
        let answer = Box::pin(self.0.answer_other_account(&client, &call, &mut body)).await;
        response_to(RegistryAudience::Local(&client), &call, body, answer)
    }

    /// Answers a user of the native API, whom its listener has authenticated.
    pub async fn answer_caller(&self, caller: &AuthenticatedCaller, request: Request) -> Response {
        self.0.answer(RegistryAudience::Caller(caller), request).await
    }

    /// Answers a request that the untrusted node `node` has passed on from its own loopback: pulls of `images` and of their
    /// parts, and nothing else. No token of the cluster counts. All paths of the protocol begin with `/v2`.
    pub async fn answer_for_work(&self, node: &str, images: &[NeededImage], request: Request) -> Response {
        let work = UntrustedWork { node, images };
        self.0.answer(RegistryAudience::Work(work), request).await
    }
}

impl RegistryState {
    async fn answer(&self, audience: RegistryAudience<'_>, request: Request) -> Response {
        let (head, body) = request.into_parts();
        let (call, mut body) = (RegistryCall::new(head), PacedBody::new(body));
        let answer = match audience {
            RegistryAudience::Caller(caller) => Box::pin(self.answer_api(caller, &call, &mut body)).await,
            _ => Box::pin(self.dispatch(audience, &call, &mut body)).await,
        };
        response_to(audience, &call, body, answer)
    }

    pub async fn dispatch(
        &self,
        audience: RegistryAudience<'_>,
        call: &RegistryCall,
        body: &mut PacedBody,
    ) -> RegistryAnswer {
        call.authority()?;
        match (call.route()?, audience) {
            (RegistryRoute::Repository(name, route), _) => self.in_repository(audience, call, name, route, body).await,
            // containerd tries OAuth's `POST` first, and `GET` after a 404.
            (RegistryRoute::Token, _) if !call.reads() => Err(call.wrong_method().with_status(StatusCode::NOT_FOUND)),
            _ if !call.reads() => Err(call.wrong_method()),
            (RegistryRoute::Ping, _) => self.ping(audience, call).await,
            (RegistryRoute::Token, _) => self.issue_token(audience, call).await,
            (RegistryRoute::Catalog, RegistryAudience::Work(work)) => Err(work.refusal("lists no repositories")),
            (RegistryRoute::Catalog, _) => self.list_repositories(call, &|_| true).await,
        }
    }

    async fn in_repository(
        &self,
        audience: RegistryAudience<'_>,
        call: &RegistryCall,
        name: &str,
        route: RepositoryRoute<'_>,
        body: &mut PacedBody,
    ) -> RegistryAnswer {
        let mirrored = self.mirror.resolve(name, call.parameter("ns"))?;
        if let (None, RegistryAudience::Local(_), RepositoryRoute::Manifest(_)) = (&mirrored, audience, &route) {
            login::challenge_containerd(call)?;
        }
        if call.reads() && matches!(route, RepositoryRoute::Manifest(_) | RepositoryRoute::Blob(_)) {
            let repository = match mirrored {
                Some(mirrored) => PulledRepository::Mirrored {
                    credentials: self.upstream_credentials(call, &mirrored).await,
                    repository: mirrored,
                },
                None => PulledRepository::Own(name),
            };
            return Box::pin(self.pull(audience, call, &repository, route)).await;
        }
        if let RegistryAudience::Work(work) = audience {
            return Err(work.refusal("serves only pulls"));
        }
        if let Some(mirrored) = mirrored {
            return Err(not_mirrored(&mirrored, call, &route));
        }
        match (call.method(), route) {
            (&Method::GET | &Method::HEAD, RepositoryRoute::Tags) => self.list_tags(call, name).await,
            (&Method::GET | &Method::HEAD, RepositoryRoute::Referrers(digest)) => {
                self.list_referrers(call, name, digest).await
            }
            (_, route) => Box::pin(self.write(audience, call, name, route, body)).await,
        }
    }
}

fn response_to(
    audience: RegistryAudience<'_>,
    call: &RegistryCall,
    body: PacedBody,
    answer: RegistryAnswer,
) -> Response {
    // Reading would ask a client that waits for `100 Continue` to send.
    if call.header(header::EXPECT).is_none() {
        body.linger();
    }
    let mut response = answer.into_response();
    if !matches!(audience, RegistryAudience::Caller(_)) {
        login::add_challenge(&mut response, call);
    }
    add_common_headers(&mut response);
    response
}

/// Makes the refusal of anything but a pull from a mirrored repository.
fn not_mirrored(repository: &MirroredRepository, call: &RegistryCall, route: &RepositoryRoute<'_>) -> RegistryError {
    let mirror = format!("this is a mirror of {}/{}", repository.upstream.name, repository.path);
    match route {
        // After a 404, clients look for referrers under a tag, which the mirror serves.
        RepositoryRoute::Referrers(_) if call.reads() => {
            RegistryError::new(RegistryCode::Unsupported, format!("{mirror}, and lists no referrers"))
                .with_status(StatusCode::NOT_FOUND)
        }
        // `skopeo inspect` goes on after this code.
        RepositoryRoute::Tags if call.reads() => RegistryError::new(
            RegistryCode::Denied,
            format!("{mirror}, and lists no tags: ask that registry"),
        ),
        _ => RegistryError::new(
            RegistryCode::Denied,
            format!("{mirror}, which is read-only: change the image there, or push it under a name of your own"),
        ),
    }
}
