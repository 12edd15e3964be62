//! The conditions of a route with a matcher, ready to test requests.

use std::sync::Arc;

use hyper::Method;
use hyper::header::{HeaderMap, HeaderName};
use regex_lite::Regex;
use revoada_routes::{RequestTest, host_matches, literal_start};

use crate::middleware::invalid::InvalidMiddleware;
use crate::middleware::kept_parts::PartsUpdate;
use crate::path::as_sent;
use crate::table::{HttpRoute, PathMatch};

/// What conditions can ask about a request.
pub struct RequestFacts<'a> {
    /// In lower case, and without a port.
    pub host: &'a str,
    pub path: &'a str,
    pub method: &'a Method,
    pub headers: &'a HeaderMap,
}

/// All that a route asks of a request, with its path.
pub struct Conditions {
    /// The tests, each with the result that it needs.
    tests: Vec<(Test, bool)>,
    /// The start of all paths that meet them, in lower case.
    pub path_start: String,
    /// One of them is a regular expression of paths that ignores the case.
    pub ignores_case: bool,
}

enum Test {
    Host(String),
    HostRegex(Arc<Regex>),
    Path(String),
    PathPrefix(String),
    PathSegments(String),
    PathRegex(Arc<Regex>),
    Method(String),
    Header(HeaderName, String),
    HeaderRegex(HeaderName, Arc<Regex>),
}

impl Conditions {
    /// Returns those that ask only for a path.
    pub fn of_path(path: &PathMatch) -> Self {
        let (text, test): (&str, fn(String) -> Test) = match path {
            PathMatch::Exact(text) => (text, Test::Path),
            PathMatch::Prefix(text) => (text, Test::PathPrefix),
            PathMatch::Segments(text) => (text.trim_end_matches('/'), Test::PathSegments),
        };
        Self {
            tests: vec![(test(as_sent(text)), true)],
            path_start: as_sent(text).to_ascii_lowercase(),
            ignores_case: false,
        }
    }

    /// Returns none for a route without a matcher.
    pub fn compile(route: &HttpRoute, parts: &mut PartsUpdate<'_>) -> Result<Option<Self>, InvalidMiddleware> {
        let Some(matcher) = &route.matcher else {
            return Ok(None);
        };
        let header = |name: &String| HeaderName::try_from(name).map_err(|_| InvalidMiddleware::Header(name.clone()));
        let mut conditions = Self::of_path(&route.path);
        for condition in &matcher.conditions {
            let test = match &condition.test {
                RequestTest::Host(host) => Test::Host(host.clone()),
                RequestTest::HostRegex(regex) => Test::HostRegex(parts.regex(regex)?),
                RequestTest::Path(path) => Test::Path(as_sent(path)),
                RequestTest::PathPrefix(path) => Test::PathPrefix(as_sent(path)),
                RequestTest::PathRegex(regex) => {
                    let start = literal_start(regex);
                    if !condition.negated && start.len() > conditions.path_start.len() {
                        conditions.path_start = start.to_ascii_lowercase();
                    }
                    conditions.ignores_case |= !condition.negated && regex.contains("(?i");
                    Test::PathRegex(parts.regex(regex)?)
                }
                RequestTest::Method(method) => Test::Method(method.clone()),
                RequestTest::Header { name, value } => Test::Header(header(name)?, value.clone()),
                RequestTest::HeaderRegex { name, regex } => Test::HeaderRegex(header(name)?, parts.regex(regex)?),
            };
            conditions.tests.push((test, !condition.negated));
        }
        Ok(Some(conditions))
    }

    pub fn are_met_by(&self, request: &RequestFacts<'_>) -> bool {
        self.tests.iter().all(|(test, needed)| test.holds(request) == *needed)
    }
}

impl Test {
    fn holds(&self, request: &RequestFacts<'_>) -> bool {
        let values = |name: &HeaderName| request.headers.get_all(name).into_iter();
        match self {
            Self::Host(host) => host_matches(host, request.host),
            Self::HostRegex(regex) => regex.is_match(request.host),
            Self::Path(path) => request.path == path,
            Self::PathPrefix(start) => request.path.starts_with(start),
            Self::PathSegments(start) => {
                (request.path.strip_prefix(start)).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
            Self::PathRegex(regex) => regex.is_match(request.path),
            // Some servers take `post` for POST.
            Self::Method(method) => request.method.as_str().eq_ignore_ascii_case(method),
            Self::Header(name, wanted) => values(name).any(|value| value == wanted),
            Self::HeaderRegex(name, regex) => {
                values(name).any(|value| regex.is_match(&String::from_utf8_lossy(value.as_bytes())))
            }
        }
    }
}
