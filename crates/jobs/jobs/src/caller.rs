//! The caller of a forwarded request, in a header. The leader authenticates its credential again.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use revoada_core::Digest;
use revoada_store::StoreError;
use revoada_store::access::{AccessControl, AuthenticatedCaller, CallerApi, Credential};
use serde::{Deserialize, Serialize};

use crate::message::encode;

/// The header that carries a [`ForwardedCaller`].
pub const CALLER_HEADER: &str = "x-revoada-caller";

#[derive(Serialize, Deserialize)]
enum ForwardedCredential {
    Token(Digest),
    SshKey(Arc<str>),
    Certificate(Arc<str>),
    Uid(u32),
}

/// A caller that a trusted node has authenticated.
#[derive(Serialize, Deserialize)]
pub struct ForwardedCaller {
    credential: ForwardedCredential,
    address: Arc<str>,
    api: CallerApi,
}

impl ForwardedCaller {
    /// Encodes a caller as the value of [`CALLER_HEADER`].
    pub fn header(caller: &AuthenticatedCaller) -> Option<HeaderValue> {
        let credential = match caller.credential().cloned() {
            Some(Credential::Token(digest)) => ForwardedCredential::Token(digest),
            Some(Credential::SshKey(key)) => ForwardedCredential::SshKey(key),
            Some(Credential::Certificate(name)) => ForwardedCredential::Certificate(name),
            None => ForwardedCredential::Uid(caller.address().strip_prefix("uid ")?.parse().ok()?),
        };
        let forwarded = Self {
            credential,
            address: caller.address().clone(),
            api: caller.api(),
        };
        BASE64_STANDARD.encode(encode(&forwarded)).parse().ok()
    }

    /// Takes the caller out of the headers of a trusted node's request, and authenticates it.
    pub async fn take(headers: &mut HeaderMap, access: &AccessControl) -> Result<AuthenticatedCaller, StoreError> {
        let json = headers
            .remove(CALLER_HEADER)
            .and_then(|value| BASE64_STANDARD.decode(value).ok());
        let forwarded: Option<Self> = json.and_then(|json| serde_json::from_slice(&json).ok());
        let forwarded =
            forwarded.ok_or_else(|| StoreError::unauthenticated("the request does not identify its caller"))?;
        let credential = match forwarded.credential {
            ForwardedCredential::Token(digest) => Credential::Token(digest),
            ForwardedCredential::SshKey(key) => Credential::SshKey(key),
            ForwardedCredential::Certificate(name) => Credential::Certificate(name),
            ForwardedCredential::Uid(uid) => return Ok(AuthenticatedCaller::local(uid)),
        };
        access.authenticate(credential, forwarded.address, forwarded.api).await
    }
}
