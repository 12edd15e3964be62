//! The parameters of a request, read as Go reads them.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use revoada_core::go_syntax::{parse_bool, parse_duration};
use revoada_scheduler::{DEFAULT_NAMESPACE, WorkId};

use crate::refusal::NomadRefusal;

/// The namespace that stands for all, in lists.
pub(crate) const ALL_NAMESPACES: &str = "*";

/// The decoded parameters, in their order.
#[derive(Debug, Clone, Default)]
pub(crate) struct NomadQuery(Vec<(String, String)>);

impl NomadQuery {
    pub fn parse(query: &str) -> Self {
        Self(form_urlencoded::parse(query.as_bytes()).into_owned().collect())
    }

    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let pairs = self.0.iter().filter(move |(key, _)| key == name);
        pairs.map(|(_, value)| value.as_str())
    }

    /// Returns the first value of a parameter, unless it is empty.
    pub fn get<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.all(name).next().filter(|value| !value.is_empty())
    }

    pub fn prefix(&self) -> &str {
        self.get("prefix").unwrap_or_default()
    }

    pub fn namespace(&self) -> &str {
        self.get("namespace").unwrap_or(DEFAULT_NAMESPACE)
    }

    /// Returns true if the query names this namespace, or all.
    pub fn covers(&self, namespace: &str) -> bool {
        [ALL_NAMESPACES, namespace].contains(&self.namespace())
    }

    pub fn flag_or(&self, name: &str, default: bool) -> Result<bool, NomadRefusal> {
        let Some(text) = self.get(name) else { return Ok(default) };
        parse_bool(text).ok_or_else(|| {
            NomadRefusal::bad_request(format_args!("Failed to parse value of {name:?} ({text:?}) as a bool"))
        })
    }

    pub fn flag(&self, name: &str) -> Result<bool, NomadRefusal> {
        self.flag_or(name, false)
    }

    /// Returns true if any state will do. The parameter needs no value.
    pub fn is_stale(&self) -> Result<bool, NomadRefusal> {
        self.flag_or("stale", self.all("stale").next().is_some())
    }

    pub fn number(&self, name: &str) -> Result<Option<u64>, NomadRefusal> {
        let invalid = |_| NomadRefusal::bad_request(format_args!("Invalid {name}"));
        self.get(name).map(|text| text.parse().map_err(invalid)).transpose()
    }

    pub fn wait(&self) -> Result<Option<Duration>, NomadRefusal> {
        let invalid = || NomadRefusal::bad_request("Invalid wait time");
        let wait = self.get("wait").map(|text| parse_duration(text).ok_or_else(invalid));
        Ok(wait.transpose()?.filter(|wait| !wait.is_zero()))
    }

    /// Returns the ids that the parameter `prefix` matches.
    pub fn id_prefix(&self) -> Result<std::ops::RangeInclusive<WorkId>, NomadRefusal> {
        WorkId::with_prefix(self.prefix()).ok_or_else(|| {
            NomadRefusal::of_server(
                revoada_core::error::ErrorKind::Invalid,
                format_args!("Invalid UUID: the prefix {:?} must be hex digits", self.prefix()),
            )
        })
    }
}

pub(crate) fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_needs_no_value() {
        let is_stale = |query| NomadQuery::parse(query).is_stale().unwrap();
        assert!(is_stale("stale=") && is_stale("a=1&stale") && is_stale("stale=True"));
        assert!(!is_stale("") && !is_stale("stale=False"));
    }
}
