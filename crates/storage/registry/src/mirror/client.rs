//! A client of the distribution protocol: challenges, tokens and redirects.
//!
//! A request goes out without credentials first, and its 401 says how to log in. Rejected: a challenge from `/v2/`, which
//! costs registries without logins a request, and need not be that of the repository.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{ACCEPT, AUTHORIZATION, HeaderValue, RANGE};
use hyper::{HeaderMap, Method, StatusCode};
use revoada_content::ImageDigest;
use revoada_net::outbound_url::WebUrl;
use revoada_net::web_client::{RedirectRules, WebAnswer, WebClient, WebError, WebRequest};

use super::answer::UpstreamAnswer;
use super::challenge::UpstreamChallenge;
use super::failure::UpstreamError;
use super::limits::{REDIRECTS_MAX, TOKEN_BYTES_MAX};
use super::recent::{CallerKey, RecentValues};
use super::{MirroredRepository, UpstreamCredentials};
use crate::manifest::MEDIA_TYPES;

const REDIRECTS: RedirectRules = RedirectRules {
    most: REDIRECTS_MAX,
    may_leave_tls: false,
};

/// A part of a repository.
#[derive(Clone, Copy)]
pub(super) enum UpstreamResource<'a> {
    Tag(&'a str),
    Manifest(ImageDigest),
    Blob(ImageDigest),
}

/// A request to upstream.
#[derive(Clone, Copy)]
pub(super) struct UpstreamRequest<'a> {
    pub repository: &'a MirroredRepository,
    pub resource: UpstreamResource<'a>,
    pub credentials: Option<&'a UpstreamCredentials>,
    /// The first byte that is wanted.
    pub offset: u64,
    /// The longest wait for each answer.
    pub wait: Duration,
}

impl UpstreamRequest<'_> {
    fn url(&self) -> WebUrl {
        let MirroredRepository { upstream, path } = self.repository;
        WebUrl {
            has_tls: upstream.has_tls,
            authority: upstream.authority().to_owned(),
            target: match self.resource {
                UpstreamResource::Tag(tag) => format!("/v2/{path}/manifests/{tag}"),
                UpstreamResource::Manifest(digest) => format!("/v2/{path}/manifests/{digest}"),
                UpstreamResource::Blob(digest) => format!("/v2/{path}/blobs/{digest}"),
            },
        }
    }

    fn headers(&self) -> Result<HeaderMap, UpstreamError> {
        let mut headers = HeaderMap::new();
        if !matches!(self.resource, UpstreamResource::Blob(_)) {
            // Registries convert or hide a manifest whose type is not listed.
            headers.insert(ACCEPT, header_value(MEDIA_TYPES.join(", "))?);
        }
        if self.offset > 0 {
            headers.insert(RANGE, header_value(format!("bytes={}-", self.offset))?);
        }
        Ok(headers)
    }
}

/// The head of a manifest or a blob.
pub(super) struct UpstreamHead {
    pub digest: Option<ImageDigest>,
    pub size_bytes: Option<u64>,
    /// Upstream has asked for the request's credentials.
    pub has_used_credentials: bool,
}

/// A request and its redirects.
struct RedirectChain<'a> {
    method: &'a Method,
    first: &'a WebUrl,
    headers: HeaderMap,
    /// It goes only to the origin of `first`.
    authorization: Option<HeaderValue>,
    /// `first` may be on loopback. A redirect may lead there only from there.
    allows_loopback: bool,
    wait: Duration,
}

impl RedirectChain<'_> {
    fn request(&self) -> WebRequest {
        WebRequest {
            method: self.method.clone(),
            headers: self.headers.clone(),
            credentials: self
                .authorization
                .iter()
                .map(|value| (AUTHORIZATION, value.clone()))
                .collect(),
            allows_loopback: self.allows_loopback,
            ..WebRequest::get(self.first.clone(), self.wait)
        }
    }
}

/// The client of one node, for all upstreams.
pub(super) struct UpstreamClient {
    web: WebClient,
    /// The values of `Authorization`, for each repository and caller.
    tokens: RecentValues<HeaderValue>,
}

impl UpstreamClient {
    pub fn new(web: WebClient) -> Self {
        Self {
            web,
            tokens: RecentValues::default(),
        }
    }

    /// Asks if upstream has something, which Docker Hub does not count as a pull.
    pub async fn head(&self, request: UpstreamRequest<'_>) -> Result<UpstreamHead, UpstreamError> {
        if matches!(request.resource, UpstreamResource::Tag(_)) {
            // A pull begins here. A token of an earlier one would outlast a change of the permissions.
            self.tokens.remove(token_key(&request));
        }
        let mut sent = self.send(&Method::HEAD, request).await;
        // Amazon's public registry refuses HEAD for the blobs that it serves (distribution/distribution#4383).
        let is_blob = matches!(request.resource, UpstreamResource::Blob(_));
        let needs_get = match sent.as_ref().map(|(answer, _)| answer.status()) {
            Ok(StatusCode::METHOD_NOT_ALLOWED) => true,
            Ok(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) | Err(UpstreamError::Refused) => is_blob,
            _ => false,
        };
        if needs_get {
            sent = self.send(&Method::GET, request).await;
        }
        let (answer, is_authorized) = sent?;
        let answer = successful(answer)?;
        Ok(UpstreamHead {
            digest: digest_of(&answer),
            size_bytes: answer.size_bytes(),
            has_used_credentials: is_authorized && request.credentials.is_some(),
        })
    }

    /// Begins to fetch something. The status is 200 or 206.
    pub async fn get(&self, request: UpstreamRequest<'_>) -> Result<UpstreamAnswer, UpstreamError> {
        successful(self.send(&Method::GET, request).await?.0)
    }

    /// Sends a request, and logs in if upstream asks for that. Returns true with the answer if it needed `Authorization`.
    async fn send(
        &self,
        method: &Method,
        request: UpstreamRequest<'_>,
    ) -> Result<(UpstreamAnswer, bool), UpstreamError> {
        let (key, url) = (token_key(&request), request.url());
        let mut chain = RedirectChain {
            method,
            first: &url,
            headers: request.headers()?,
            authorization: self.tokens.get(key),
            allows_loopback: true,
            wait: request.wait,
        };
        let answer = self.fetch(&chain).await?;
        if answer.status() != StatusCode::UNAUTHORIZED {
            return Ok((answer, chain.authorization.is_some()));
        }
        self.tokens.remove(key);
        let authorization = self.log_in(&request, answer).await?;
        chain.authorization = Some(authorization.clone());
        let answer = self.fetch(&chain).await?;
        if answer.status() != StatusCode::UNAUTHORIZED {
            self.tokens.put(key, authorization);
        }
        Ok((answer, true))
    }

    /// Returns the value of `Authorization` that answers a 401.
    async fn log_in(
        &self,
        request: &UpstreamRequest<'_>,
        refusal: UpstreamAnswer,
    ) -> Result<HeaderValue, UpstreamError> {
        let basic =
            |credentials: &UpstreamCredentials| header_value(format!("Basic {}", STANDARD.encode(credentials.pair())));
        let basic = request.credentials.map(basic).transpose()?;
        let realm = match UpstreamChallenge::parse(refusal.headers(), &request.repository.path) {
            Some(UpstreamChallenge::Bearer(realm)) => request.url().join_keeping_tls(&realm).map_err(WebError::from)?,
            Some(UpstreamChallenge::Basic) => return basic.ok_or(UpstreamError::Refused),
            None => return Err(UpstreamError::Refused),
        };
        self.token(&realm, basic, refusal.is_local(), request.wait).await
    }

    /// Returns the value of `Authorization` with a token from a token server.
    async fn token(
        &self,
        realm: &WebUrl,
        basic: Option<HeaderValue>,
        allows_loopback: bool,
        wait: Duration,
    ) -> Result<HeaderValue, UpstreamError> {
        let chain = RedirectChain {
            method: &Method::GET,
            first: realm,
            headers: HeaderMap::new(),
            authorization: basic,
            allows_loopback,
            wait,
        };
        let answer = UpstreamAnswer::of(self.follow(&chain).await?)?;
        let answer = successful(answer).map_err(|error| match error {
            UpstreamError::Missing => UpstreamError::NoToken,
            other => other,
        })?;
        let body = answer.bytes(TOKEN_BYTES_MAX, wait).await?;
        let body: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        let mut tokens = ["token", "access_token"]
            .into_iter()
            .filter_map(|name| body[name].as_str());
        match tokens.find(|token| !token.is_empty()) {
            Some(token) => header_value(format!("Bearer {token}")),
            None => Err(UpstreamError::Unusable(format!(
                "{} returned no token",
                realm.authority
            ))),
        }
    }

    /// Follows the redirects of a request. If they lead to another registry that asks for a token, it gets an anonymous one.
    async fn fetch(&self, chain: &RedirectChain<'_>) -> Result<UpstreamAnswer, UpstreamError> {
        let end = self.follow(chain).await?;
        let is_challenged = !end.is_at_origin && end.status == StatusCode::UNAUTHORIZED;
        let repository = repository_of(&end.url).filter(|_| is_challenged);
        let challenge = repository.and_then(|path| UpstreamChallenge::parse(&end.headers, path));
        let Some(UpstreamChallenge::Bearer(realm)) = challenge else {
            return UpstreamAnswer::of(end);
        };
        let (realm, is_local) = (end.url.join_keeping_tls(&realm).map_err(WebError::from)?, end.is_local);
        let token = match Box::pin(self.token(&realm, None, is_local, chain.wait)).await {
            Err(UpstreamError::Refused) => return UpstreamAnswer::of(end),
            token => token?,
        };
        let further = RedirectChain {
            first: &end.url,
            headers: chain.headers.clone(),
            authorization: Some(token),
            allows_loopback: is_local,
            ..*chain
        };
        let mut last = Box::pin(self.follow(&further)).await?;
        last.is_at_origin = false;
        UpstreamAnswer::of(last)
    }

    async fn follow(&self, chain: &RedirectChain<'_>) -> Result<WebAnswer, UpstreamError> {
        let end = self.web.follow(chain.request(), REDIRECTS).await?;
        if end.is_at_origin || *chain.method != Method::HEAD || end.status != StatusCode::FORBIDDEN {
            return Ok(end);
        }
        // A signature in the URL may be valid only for GET, as those of S3 are.
        let again = WebRequest {
            headers: chain.headers.clone(),
            allows_loopback: end.is_local,
            ..WebRequest::get(end.url, chain.wait)
        };
        let mut last = self.web.follow(again, REDIRECTS).await?;
        last.is_at_origin = false;
        Ok(last)
    }
}

/// Returns the repository in the URL of a manifest or a blob.
fn repository_of(url: &WebUrl) -> Option<&str> {
    let path = url.path().strip_prefix("/v2/")?;
    let (repository, kind) = path.rsplit_once('/')?.0.rsplit_once('/')?;
    matches!(kind, "manifests" | "blobs").then_some(repository)
}

/// Returns the digest that an answer names, if that is one of SHA-256.
pub(super) fn digest_of(answer: &UpstreamAnswer) -> Option<ImageDigest> {
    answer.header("docker-content-digest")?.parse().ok()
}

fn token_key(request: &UpstreamRequest<'_>) -> CallerKey {
    CallerKey::of(&request.repository.name(), request.credentials)
}

fn header_value(text: String) -> Result<HeaderValue, UpstreamError> {
    let invalid = |_| UpstreamError::Unusable("its token is not valid in a header".to_owned());
    let mut value = HeaderValue::try_from(text).map_err(invalid)?;
    value.set_sensitive(true);
    Ok(value)
}

fn successful(answer: UpstreamAnswer) -> Result<UpstreamAnswer, UpstreamError> {
    match answer.status().as_u16() {
        200 | 206 => Ok(answer),
        401 | 403 => Err(UpstreamError::Refused),
        404 => Err(UpstreamError::Missing),
        429 => Err(UpstreamError::Limited),
        408 | 500.. => Err(UpstreamError::Down(format!("it answers {}", answer.status()))),
        _ => Err(UpstreamError::Unusable(format!("it answers {}", answer.status()))),
    }
}
