//! Changes of a request's path. None may create a `..`.

use std::borrow::Cow;

use hyper::header::HeaderValue;
use hyper::{Request, Uri};
use regex_lite::Regex;
use revoada_routes::replace_matches;

use crate::body::RequestBody;
use crate::headers::{X_FORWARDED_PREFIX, X_REPLACED_PATH, remove_spellings};
use crate::path::{as_sent, lenient_reading};
use crate::reply::{self, Reply};

pub const TOO_MANY_MATCHES: &str = "a regular expression of the route matches too often";

pub fn strip_prefix(request: &mut Request<RequestBody>, prefixes: &[String]) -> Option<Reply> {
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

/// Replaces the path by a user's text, which cannot add a query, and names the former path in a header.
pub fn replace_path(request: &mut Request<RequestBody>, text: &str) -> Option<Reply> {
    let former = HeaderValue::from_bytes(request.uri().path().as_bytes()).ok();
    let headers = request.headers_mut();
    remove_spellings(headers, &X_REPLACED_PATH);
    headers.extend(former.map(|former| (X_REPLACED_PATH.clone(), former)));
    let path = as_sent(text).replace('?', "%3F").replace('#', "%23");
    set_path(request, format!("/{}", path.strip_prefix('/').unwrap_or(&path)))
}

pub fn replace_in_path(request: &mut Request<RequestBody>, regex: &Regex, replacement: &str) -> Option<Reply> {
    match replace_matches(regex, request.uri().path(), replacement) {
        None => Some(reply::bad_request(TOO_MANY_MATCHES)),
        Some(Cow::Owned(path)) => replace_path(request, &path),
        Some(Cow::Borrowed(_)) => {
            remove_spellings(request.headers_mut(), &X_REPLACED_PATH);
            None
        }
    }
}

/// Replaces the path, unless that creates a `..`, as `/static../secret` without `/static` does.
pub fn set_path(request: &mut Request<RequestBody>, mut path: String) -> Option<Reply> {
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
