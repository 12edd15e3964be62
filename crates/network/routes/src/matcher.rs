//! What a route asks of a request beyond its host and its path. The proxy's table has these values, so their JSON is pinned.

use regex_lite::Regex;
use serde::{Deserialize, Serialize};

use crate::pattern::compile_regex;

/// The part of a rule that no table of hosts and paths can express.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RouteMatcher {
    /// A request has to meet all of them.
    pub conditions: Vec<RouteCondition>,
    /// How the route has come to its host.
    pub host: HostOrigin,
}

/// How a route has come to its host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostOrigin {
    /// Its rule names the host, or says nothing about hosts.
    #[default]
    Rule,
    /// Its pattern of hosts matches a host of its own service, or any host without a route.
    Pattern,
    /// Its pattern matches the host of another service. It has no say there against a route of a higher rank.
    PatternElsewhere,
}

/// A test of a request, or its opposite.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RouteCondition {
    /// The test.
    pub test: RequestTest,
    /// The test has to fail.
    pub negated: bool,
}

/// One of Traefik's matchers. A regular expression may match any part of its text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[allow(missing_docs, reason = "they are Traefik's matchers")]
pub enum RequestTest {
    /// A name in lower case, or a wildcard.
    Host(String),
    HostRegex(String),
    Path(String),
    PathPrefix(String),
    PathRegex(String),
    Method(String),
    /// The name is in lower case.
    Header {
        name: String,
        value: String,
    },
    HeaderRegex {
        name: String,
        regex: String,
    },
}

/// Returns true if a host name or a wildcard matches a name. Both are in lower case.
pub fn host_matches(host: &str, name: &str) -> bool {
    let parent = || name.split_once('.').map(|(_, parent)| parent);
    host == name || host.strip_prefix("*.").is_some_and(|own| parent() == Some(own))
}

impl RequestTest {
    /// Returns the test of a regular expression of paths, or else the reason why it cannot be used.
    pub(crate) fn of_path_regex(regex: String) -> Result<Self, String> {
        let problem = match compile_regex(&regex) {
            None => "is not a regular expression of moderate size",
            // It would match no request, and so guard none.
            Some(_) if !regex.bytes().all(|byte| byte.is_ascii_graphic()) => {
                "has a character that clients escape, as in %20"
            }
            Some(_) => return Ok(Self::PathRegex(regex)),
        };
        Err(format!("{:?} {problem}", format!("{regex:.64}")))
    }

    pub(crate) const fn is_about_host(&self) -> bool {
        matches!(self, Self::Host(_) | Self::HostRegex(_))
    }

    /// Returns the bytes that it counts as. The program of a short regular expression may be large.
    fn bytes(&self) -> usize {
        match self {
            Self::Host(text) | Self::Path(text) | Self::PathPrefix(text) | Self::Method(text) => 32 + text.len(),
            Self::HostRegex(regex) | Self::PathRegex(regex) => 512 + regex.len(),
            Self::Header { name, value } => 32 + name.len() + value.len(),
            Self::HeaderRegex { name, regex } => 512 + name.len() + regex.len(),
        }
    }
}

impl RouteMatcher {
    pub(crate) fn bytes(&self) -> usize {
        self.conditions.iter().map(|condition| condition.test.bytes()).sum()
    }

    /// Describes its conditions on the host, all of which need host access.
    pub(crate) fn host_options(&self) -> impl Iterator<Item = String> {
        self.conditions.iter().filter_map(|condition| {
            let not = if condition.negated { "!" } else { "" };
            match &condition.test {
                RequestTest::Host(name) => Some(format!("matcher {not}Host(`{name}`)")),
                RequestTest::HostRegex(regex) => Some(format!("matcher {not}HostRegexp(`{regex}`)")),
                _ => None,
            }
        })
    }
}

/// A matcher whose conditions on the host are ready to be tried on many hosts.
pub(crate) struct HostFilter<'a> {
    matcher: &'a RouteMatcher,
    /// The program of each condition that is a regular expression of hosts.
    regexes: Vec<Option<Regex>>,
}

impl<'a> HostFilter<'a> {
    pub fn new(matcher: &'a RouteMatcher) -> Self {
        let compiled = |condition: &RouteCondition| match &condition.test {
            RequestTest::HostRegex(regex) => compile_regex(regex),
            _ => None,
        };
        let regexes = matcher.conditions.iter().map(compiled).collect();
        Self { matcher, regexes }
    }

    /// Returns the conditions that remain on a host; none if no request for it meets them. Nothing is decided for a wildcard.
    pub fn remaining_on(&self, host: &str) -> Option<Vec<RouteCondition>> {
        let mut remaining = Vec::new();
        for (condition, regex) in self.matcher.conditions.iter().zip(&self.regexes) {
            let holds = match (&condition.test, regex) {
                _ if host.starts_with('*') => None,
                (RequestTest::Host(name), _) => Some(host_matches(name, host)),
                (_, regex) => regex.as_ref().map(|regex| regex.is_match(host)),
            };
            match holds {
                Some(holds) if holds == condition.negated => return None,
                Some(_) => {}
                None => remaining.push(condition.clone()),
            }
        }
        Some(remaining)
    }
}
