//! The credentials of clients, and the permissions behind them.
//!
//! podman and docker send credentials only if `/v2/` has asked for them, and docker then refuses to go on without any unless
//! the scheme is `Bearer`. So the registry has a token endpoint, whose token is merely the client's credentials in another
//! encoding: each request that needs them checks them, any node accepts them, and a pull that needs none ignores stale ones.
//! Rejected: signed tokens, which need a key on all nodes, and outlive a revocation.

use std::sync::Arc;

use axum::Json;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use revoada_content::ContentError;
use revoada_core::Digest;
use revoada_core::access::{AccessRequest, AccessVerb, GROUP, IMAGES, OPERATOR, token_digest};
use revoada_core::image_name::namespace_of_repository;
use revoada_store::access::users::TOKEN_PREFIX;
use revoada_store::access::{AuthenticatedCaller, CallerApi, Credential};
use serde_json::json;

use crate::audience::RegistryAudience;
use crate::engine_login::ENGINE_TOKEN_PREFIX;
use crate::mirror::{MirroredRepository, UpstreamCredentials};
use crate::reply::{RegistryAnswer, set_header};
use crate::route::{RegistryCall, RegistryRoute, TOKEN_PATH};
use crate::state::RegistryState;
use crate::{RegistryCode, RegistryError};

/// The user name that `revoada login` writes. Its password is never one of an upstream registry.
const LOGIN_USER: &str = "revoada";
/// The beginning of the bearer tokens of the token endpoint.
const BEARER_PREFIX: &str = "rvr_";
/// The beginnings of the other secrets of a cluster.
const SECRET_PREFIXES: [&str; 4] = [TOKEN_PREFIX, BEARER_PREFIX, ENGINE_TOKEN_PREFIX, "revoada-kube."];
/// The length of the cluster's own token, which is hexadecimal and has no prefix.
const OPERATOR_TOKEN_CHARS: usize = 64;
/// The time after which a client asks for its bearer token again.
const BEARER_SECONDS: u32 = 86_400;

/// The credentials that a client has sent, for this cluster or for an upstream registry.
struct ClientLogin {
    user: String,
    password: String,
}

impl ClientLogin {
    /// Reads the header `Authorization`; none for an anonymous client.
    fn of(call: &RegistryCall) -> Option<Self> {
        let (scheme, value) = call.header(header::AUTHORIZATION)?.split_once(' ')?;
        let value = value.trim();
        let pair = match (scheme.to_ascii_lowercase().as_str(), value.strip_prefix(BEARER_PREFIX)) {
            ("basic", _) => STANDARD.decode(value).ok()?,
            ("bearer", Some(encoded)) => URL_SAFE_NO_PAD.decode(encoded).ok()?,
            ("bearer", None) => format!("{LOGIN_USER}:{value}").into_bytes(),
            _ => return None,
        };
        let (user, password) = std::str::from_utf8(&pair).ok()?.split_once(':')?;
        (!password.is_empty()).then(|| Self {
            user: user.to_owned(),
            password: password.to_owned(),
        })
    }

    fn digest(&self) -> Digest {
        token_digest(self.password.trim())
    }

    /// Returns true if it looks like a login of some cluster. Nothing else identifies a token that was revoked.
    fn has_cluster_form(&self) -> bool {
        let is_secret = |text: &str| {
            let is_hex = text.len() == OPERATOR_TOKEN_CHARS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
            is_hex || SECRET_PREFIXES.iter().any(|prefix| text.contains(prefix))
        };
        [LOGIN_USER, OPERATOR].contains(&self.user.as_str())
            || is_secret(self.user.trim())
            || is_secret(self.password.trim())
    }
}

impl RegistryState {
    /// Answers `/v2/`. A client that sends credentials there logs in.
    pub async fn ping(&self, audience: RegistryAudience<'_>, call: &RegistryCall) -> RegistryAnswer {
        if call.header(header::AUTHORIZATION).is_none() {
            return Err(token_needed());
        }
        if let Some(login) = ClientLogin::of(call) {
            self.log_in(audience, &login).await?;
        }
        Ok(Json(json!({})).into_response())
    }

    /// Answers the token endpoint. A client that names no scope logs in.
    pub async fn issue_token(&self, audience: RegistryAudience<'_>, call: &RegistryCall) -> RegistryAnswer {
        let login = ClientLogin::of(call);
        if let Some(login) = login.as_ref().filter(|_| call.parameter("scope").is_none()) {
            self.log_in(audience, login).await?;
        }
        let pair = login.map_or_else(|| ":".to_owned(), |login| format!("{}:{}", login.user, login.password));
        let token = format!("{BEARER_PREFIX}{}", URL_SAFE_NO_PAD.encode(pair));
        Ok(Json(json!({"token": token, "access_token": token, "expires_in": BEARER_SECONDS})).into_response())
    }

    /// Checks the credentials of `podman login`.
    ///
    /// A client does not say for which upstream registry it logs in, and trying them all would give the password to the wrong
    /// ones. So credentials that cannot be meant for this cluster pass, and the first pull checks them.
    async fn log_in(&self, audience: RegistryAudience<'_>, login: &ClientLogin) -> Result<(), RegistryError> {
        let may_be_upstreams = !self.content.strategy().upstreams.is_empty() && !login.has_cluster_form();
        match audience {
            RegistryAudience::Caller(_) => Ok(()),
            RegistryAudience::Work(_) if may_be_upstreams => Ok(()),
            RegistryAudience::Work(work) => Err(work.refusal("does not accept cluster logins")),
            RegistryAudience::Local(client) => {
                if may_be_upstreams && !self.access.recent().await.policy().has_user(&login.user) {
                    return Ok(());
                }
                self.authenticate(client, login).await.map(drop)
            }
        }
    }

    async fn authenticate(&self, client: &Arc<str>, login: &ClientLogin) -> Result<AuthenticatedCaller, RegistryError> {
        if login.password.starts_with(ENGINE_TOKEN_PREFIX) {
            return Ok(Box::pin(self.engine_logins.authenticate(&login.password, client.clone())).await?);
        }
        let credential = Credential::Token(login.digest());
        let caller = self
            .access
            .authenticate(credential, client.clone(), CallerApi::Registry);
        Box::pin(caller).await.map_err(|error| {
            let mut error = RegistryError::from(ContentError::from(error));
            if error.code == RegistryCode::Unauthorized {
                error.message += "; run `revoada login`, or `podman login` with a token as the password";
            }
            error
        })
    }

    /// Returns the user of a request that changes something.
    pub async fn writer(
        &self,
        audience: RegistryAudience<'_>,
        call: &RegistryCall,
    ) -> Result<AuthenticatedCaller, RegistryError> {
        let client = match audience {
            RegistryAudience::Local(client) => client,
            RegistryAudience::Caller(caller) => return Ok(caller.clone()),
            RegistryAudience::Work(work) => return Err(work.refusal("serves only pulls")),
        };
        if let Some(login) = ClientLogin::of(call) {
            return self.authenticate(client, &login).await;
        }
        // A client may try without the header first, also if it has credentials.
        if call.header(header::AUTHORIZATION).is_some() {
            self.access.record_refused_login(None, client, CallerApi::Registry);
        }
        let why = "pushing and deleting need a login: run `revoada login`, or `podman login` with a token from \
                   `revoada token create` as the password";
        Err(RegistryError::new(RegistryCode::Unauthorized, why))
    }

    /// Returns the client's credentials for an upstream registry, which are never a token of the cluster.
    ///
    /// The user `REGISTRY/NAME` is `NAME` at that registry, and anonymous at the others.
    pub async fn upstream_credentials(
        &self,
        call: &RegistryCall,
        repository: &MirroredRepository,
    ) -> Option<UpstreamCredentials> {
        let login = ClientLogin::of(call).filter(|login| !login.has_cluster_form())?;
        // A token that was not made by revoada can have any form.
        let digest = login.digest();
        if self.access.node().operator_token(None) == Ok(digest)
            || self.access.recent().await.policy().token(&digest).is_some()
        {
            return None;
        }
        let upstreams = self.content.strategy().upstream_registries();
        let user = match login.user.split_once('/') {
            Some((registry, name)) if registry == repository.upstream.prefix() => name,
            Some((registry, _)) if upstreams.iter().any(|other| other.prefix() == registry) => return None,
            _ => &login.user,
        };
        Some(UpstreamCredentials {
            user: user.to_owned(),
            password: login.password,
        })
    }
}

/// Returns true if a request has credentials, whether or not they are right.
pub fn has_login(call: &RegistryCall) -> bool {
    ClientLogin::of(call).is_some()
}

/// Asks for a verb on the images of a repository, whose namespace is the first component of its name.
pub fn on_repository(verb: AccessVerb, repository: &str) -> AccessRequest<'_> {
    AccessRequest {
        verb,
        group: GROUP,
        resource: IMAGES,
        namespace: namespace_of_repository(repository),
        name: repository,
    }
}

/// Returns an error unless the caller may do this in a repository now.
pub async fn require(caller: &AuthenticatedCaller, verb: AccessVerb, repository: &str) -> Result<(), RegistryError> {
    let request = on_repository(verb, repository);
    Ok(Box::pin(caller.require(&request)).await.map_err(ContentError::from)?)
}

/// Asks containerd for a bearer token when it checks whether a manifest exists. An anonymous token will do.
///
/// It does not ask `/v2/`. If all blobs of a push exist, the manifest's `PUT` would get the first challenge, and version 1.6
/// repeats that without its body, and hangs.
pub fn challenge_containerd(call: &RegistryCall) -> Result<(), RegistryError> {
    let is_containerd = call
        .header(header::USER_AGENT)
        .is_some_and(|agent| agent.starts_with("containerd/"));
    if is_containerd && call.method() == Method::HEAD && call.header(header::AUTHORIZATION).is_none() {
        return Err(token_needed());
    }
    Ok(())
}

fn token_needed() -> RegistryError {
    let why = format!("clients get a bearer token at {TOKEN_PATH}, also without a login");
    RegistryError::new(RegistryCode::Unauthorized, why)
}

/// Tells a client that was refused with 401 where it gets a token.
pub fn add_challenge(response: &mut Response, call: &RegistryCall) {
    if response.status() != StatusCode::UNAUTHORIZED {
        return;
    }
    let Ok(authority) = call.authority() else { return };
    let scope = match call.route() {
        Ok(RegistryRoute::Repository(name, _)) if call.reads() => format!(",scope=\"repository:{name}:pull\""),
        Ok(RegistryRoute::Repository(name, _)) => format!(",scope=\"repository:{name}:pull,push\""),
        _ => String::new(),
    };
    let challenge = format!("Bearer realm=\"http://{authority}{TOKEN_PATH}\",service=\"revoada\"{scope}");
    set_header(response, header::WWW_AUTHENTICATE, &challenge);
}
