//! The steps between the match of a route and its replica.

mod basic_auth;
mod forward_auth;
pub mod invalid;
pub mod password;
pub mod redirect;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use hyper::{Request, StatusCode, Uri};
use regex_lite::Regex;

use self::basic_auth::BasicAuthStep;
use self::forward_auth::ForwardAuthStep;
use self::invalid::{InvalidMiddleware, settable_header};
use self::password::PasswordChecker;
use self::redirect::{RequestOrigin, WebPorts};
use crate::body::RequestBody;
use crate::headers::{X_FORWARDED_PREFIX, remove_spellings};
use crate::ip_range::{IpRange, any_contains};
use crate::path::{as_sent, lenient_reading};
use crate::reply::{self, Reply};
use crate::table::{Backend, Middleware};
use crate::upstream::exchange::Caller;
use crate::upstream::service::Service;

/// What the steps know about a request, besides the request itself.
pub struct StepContext<'a> {
    pub caller: &'a Caller,
    pub passwords: &'a PasswordChecker,
    pub origin: RequestOrigin<'a>,
    /// The client's address, also behind trusted proxies. None if those name something else.
    pub client: Option<IpAddr>,
}

/// A middleware that is ready to run.
pub enum Step {
    RedirectScheme {
        https: bool,
        port: u16,
        permanent: bool,
    },
    RedirectRegex {
        regex: Regex,
        replacement: String,
        permanent: bool,
    },
    Headers {
        request: HeaderChanges,
        response: HeaderChanges,
    },
    StripPrefix(Vec<String>),
    AddPrefix(String),
    BasicAuth(BasicAuthStep),
    ForwardAuth(ForwardAuthStep),
    AllowList(Vec<IpRange>),
}

/// Headers to set, or to remove if the value is empty.
pub struct HeaderChanges(Vec<(HeaderName, HeaderValue)>);

impl Step {
    /// Prepares a middleware. `service` returns the service of a forward authentication.
    pub fn compile(
        middleware: &Middleware,
        ports: WebPorts,
        service: impl FnOnce(&Backend) -> Arc<Service>,
    ) -> Result<Self, InvalidMiddleware> {
        Ok(match middleware {
            &Middleware::RedirectScheme { https, port, permanent } => Self::RedirectScheme {
                https,
                port: port.unwrap_or(if https { ports.https } else { ports.http }),
                permanent,
            },
            Middleware::RedirectRegex {
                regex,
                replacement,
                permanent,
            } => Self::RedirectRegex {
                regex: Regex::new(regex).map_err(|_| InvalidMiddleware::Regex(regex.clone()))?,
                replacement: replacement.clone(),
                permanent: *permanent,
            },
            Middleware::Headers { request, response } => Self::Headers {
                request: HeaderChanges::parse(request)?,
                response: HeaderChanges::parse(response)?,
            },
            Middleware::StripPrefix(prefixes) => Self::StripPrefix(prefixes.iter().map(|path| as_sent(path)).collect()),
            Middleware::AddPrefix(prefix) if prefix.starts_with('/') => Self::AddPrefix(as_sent(prefix)),
            Middleware::AddPrefix(prefix) => return Err(InvalidMiddleware::Prefix(prefix.clone())),
            Middleware::BasicAuth(auth) => Self::BasicAuth(BasicAuthStep::parse(auth)?),
            Middleware::ForwardAuth(auth) => Self::ForwardAuth(ForwardAuthStep::parse(auth, service(&auth.backend))?),
            Middleware::AllowList(ranges) => Self::AllowList(ranges.clone()),
        })
    }

    /// Changes a request, or returns the response that ends it.
    pub async fn run(&self, request: &mut Request<RequestBody>, context: &StepContext<'_>) -> Option<Reply> {
        match self {
            &Self::RedirectScheme { https, port, permanent } => {
                let location =
                    (context.origin.is_https != https).then(|| context.origin.url_at(https, port, request))?;
                Some(redirect::to(&location, request.method(), permanent))
            }
            Self::RedirectRegex {
                regex,
                replacement,
                permanent,
            } => {
                let url = context.origin.url(request);
                let location = regex.replace_all(&url, replacement);
                (location != url).then(|| redirect::to(&location, request.method(), *permanent))
            }
            Self::Headers { request: changes, .. } => {
                changes.apply(request.headers_mut());
                None
            }
            Self::StripPrefix(prefixes) => strip_prefix(request, prefixes),
            Self::AddPrefix(prefix) => {
                let path = format!("{}{}", prefix.trim_end_matches('/'), request.uri().path());
                set_path(request, path)
            }
            Self::BasicAuth(step) => Box::pin(step.run(request.headers_mut(), context.passwords)).await,
            Self::ForwardAuth(step) => Box::pin(step.run(request, context.origin, context.caller)).await,
            Self::AllowList(ranges) => {
                let is_allowed = context.client.is_some_and(|client| any_contains(ranges, client));
                (!is_allowed).then(|| reply::text(StatusCode::FORBIDDEN, "403 Forbidden\n"))
            }
        }
    }

    /// Changes the response to a request that has passed this step.
    pub fn finish(&self, reply: &mut Reply) {
        if let Self::Headers { response, .. } = self {
            response.apply(reply.headers_mut());
        }
    }
}

fn strip_prefix(request: &mut Request<RequestBody>, prefixes: &[String]) -> Option<Reply> {
    let path = request.uri().path();
    let stripped = |prefix: &String| {
        Some((
            HeaderValue::from_bytes(prefix.as_bytes()).ok()?,
            path.strip_prefix(&**prefix)?,
        ))
    };
    let (prefix, rest) = prefixes.iter().find_map(stripped)?;
    let rest = format!("/{}", rest.strip_prefix('/').unwrap_or(rest));
    request.headers_mut().append(&X_FORWARDED_PREFIX, prefix);
    set_path(request, rest)
}

/// Replaces the path, unless that creates a `..`, as `/static../secret` without `/static` does.
fn set_path(request: &mut Request<RequestBody>, mut path: String) -> Option<Reply> {
    let is_safe = lenient_reading(&path).is_ok();
    if let Some(query) = request.uri().query() {
        path.extend(["?", query]);
    }
    match Uri::try_from(path) {
        Ok(uri) if is_safe => *request.uri_mut() = uri,
        _ => return Some(reply::bad_request("the path leaves its prefix")),
    }
    None
}

impl HeaderChanges {
    fn parse(headers: &BTreeMap<String, String>) -> Result<Self, InvalidMiddleware> {
        let parse = |(name, value): (&String, &String)| {
            let value =
                HeaderValue::from_bytes(value.as_bytes()).map_err(|_| InvalidMiddleware::Header(name.clone()))?;
            Ok((settable_header(name)?, value))
        };
        headers.iter().map(parse).collect::<Result<_, _>>().map(Self)
    }

    fn apply(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.0 {
            remove_spellings(headers, name);
            if !value.is_empty() {
                headers.insert(name, value.clone());
            }
        }
    }
}
