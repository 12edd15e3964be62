//! HTTP's basic authentication (RFC 7617).

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::StatusCode;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use tokio::time::timeout;

use super::invalid::{InvalidMiddleware, settable_header};
use super::password::{PasswordChecker, PasswordHash};
use crate::headers::remove_spellings;
use crate::limits::AUTHENTICATION_TIME;
use crate::reply::{self, Reply};
use crate::table::BasicAuth;

pub struct BasicAuthStep {
    users: BTreeMap<Vec<u8>, PasswordHash>,
    challenge: HeaderValue,
    remove_header: bool,
    user_header: Option<HeaderName>,
}

impl BasicAuthStep {
    pub fn parse(auth: &BasicAuth) -> Result<Self, InvalidMiddleware> {
        let parse_user = |line: &String| {
            // A line without a colon may be a password, so no error shows it.
            let (name, hash) = line.trim().split_once(':').unwrap_or_default();
            let hash = PasswordHash::parse(hash).ok_or_else(|| InvalidMiddleware::Hash(name.to_owned()))?;
            Ok((name.as_bytes().to_vec(), hash))
        };
        let realm = auth.realm.as_deref().unwrap_or("revoada");
        let challenge = format!("Basic realm=\"{}\"", realm.replace('\\', "\\\\").replace('"', "\\\""));
        Ok(Self {
            users: auth.users.iter().map(parse_user).collect::<Result<_, _>>()?,
            challenge: HeaderValue::try_from(challenge.into_bytes())
                .map_err(|_| InvalidMiddleware::Header(realm.to_owned()))?,
            remove_header: auth.remove_header,
            user_header: auth.user_header.as_deref().map(settable_header).transpose()?,
        })
    }

    pub async fn run(&self, headers: &mut HeaderMap, passwords: &PasswordChecker) -> Option<Reply> {
        let Ok(user) = timeout(AUTHENTICATION_TIME, self.authenticate(headers, passwords)).await else {
            let text = "429 Too Many Requests: too many passwords are being checked\n";
            return Some(reply::text(StatusCode::TOO_MANY_REQUESTS, text));
        };
        let Some(user) = user else {
            let mut reply = reply::text(StatusCode::UNAUTHORIZED, "401 Unauthorized\n");
            reply
                .headers_mut()
                .insert(header::WWW_AUTHENTICATE, self.challenge.clone());
            return Some(reply);
        };
        if self.remove_header {
            headers.remove(header::AUTHORIZATION);
        }
        if let Some(name) = &self.user_header {
            remove_spellings(headers, name);
            headers.insert(name, user);
        }
        None
    }

    /// Returns the name of the user whose password the request has.
    async fn authenticate(&self, headers: &HeaderMap, passwords: &PasswordChecker) -> Option<HeaderValue> {
        // With two headers, the service might read the one that was not checked.
        let mut lines = headers.get_all(header::AUTHORIZATION).iter();
        let (Some(line), None) = (lines.next(), lines.next()) else {
            return None;
        };
        let (scheme, encoded) = line.to_str().ok()?.split_once(' ')?;
        let decoded = STANDARD.decode(encoded.trim()).ok();
        let decoded = decoded.filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
        let (name, password) = decoded.split_at(decoded.iter().position(|byte| *byte == b':')?);
        // An unknown name takes as long as a wrong password.
        let known = self.users.get(name);
        let hash = known.or_else(|| self.users.values().next())?;
        let is_right = passwords.is_right(hash, &password[1..]).await;
        HeaderValue::from_bytes(name)
            .ok()
            .filter(|_| is_right && known.is_some())
    }
}
