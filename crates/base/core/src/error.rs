//! The closed set of error kinds, for callers that branch.

use std::error::Error;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The kind of an error. Each API maps it to its own codes in one exhaustive `match`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ErrorKind {
    /// The requested object does not exist.
    NotFound,
    /// The object exists already.
    AlreadyExists,
    /// A compare-and-set found another revision than expected.
    Conflict,
    /// The requested revision is older than the oldest one that is kept.
    Compacted,
    /// The input is invalid; nothing was changed.
    Invalid,
    /// This backend or version does not support it.
    Unsupported,
    /// The caller did not authenticate.
    Unauthenticated,
    /// The caller has no permission.
    Denied,
    /// It is not possible now, and nothing was changed: there is no quorum or no leader, or a system is unreachable.
    Unavailable,
    /// The request was sent, and no response came: it may or may not have been carried out.
    OutcomeUnknown,
    /// A limit was reached: space, size, number.
    Exhausted,
}

impl ErrorKind {
    /// Returns the kebab-case name used in JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NotFound => "not-found",
            Self::AlreadyExists => "already-exists",
            Self::Conflict => "conflict",
            Self::Compacted => "compacted",
            Self::Invalid => "invalid",
            Self::Unsupported => "unsupported",
            Self::Unauthenticated => "unauthenticated",
            Self::Denied => "denied",
            Self::Unavailable => "unavailable",
            Self::OutcomeUnknown => "outcome-unknown",
            Self::Exhausted => "exhausted",
        }
    }

    /// Returns the HTTP status of the native API's answers with this kind. Clients branch on the kind in the body; the
    /// status is for proxies and people.
    pub const fn http_status(self) -> u16 {
        match self {
            Self::NotFound => 404,
            Self::AlreadyExists | Self::Conflict => 409,
            Self::Compacted => 410,
            Self::Invalid => 400,
            Self::Unsupported => 501,
            Self::Unauthenticated => 401,
            Self::Denied => 403,
            Self::Unavailable => 503,
            Self::OutcomeUnknown => 504,
            Self::Exhausted => 507,
        }
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// Returns the causes of an error, from the nearest to the farthest, without the error itself.
pub fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(error.source(), |cause| (*cause).source())
}

/// An error with its causes on one line: `cannot write a.yaml: no space left on device`.
#[derive(Debug, Clone, Copy)]
pub struct ErrorChain<'a>(pub &'a (dyn Error + 'static));

impl fmt::Display for ErrorChain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let causes = causes(self.0).map(ToString::to_string);
        f.write_str(&join_causes(self.0.to_string(), causes))
    }
}

/// Joins a message and its causes as [`ErrorChain`] does, for causes that another process has sent as strings.
pub fn join_causes(message: String, causes: impl IntoIterator<Item = String>) -> String {
    let (mut earlier, mut last) = (String::new(), message);
    for cause in causes {
        // Some libraries end their own text with that of their cause.
        if last.ends_with(&cause) {
            continue;
        }
        let rest = cause.strip_prefix(&last);
        let repeats_last = rest.is_some_and(|rest| !rest.starts_with(char::is_alphanumeric));
        if !repeats_last {
            earlier.extend([&last, ": "]);
        }
        last = cause;
    }
    earlier + &last
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{text}")]
    struct Layer {
        text: &'static str,
        source: Option<Box<Layer>>,
    }

    fn layers(texts: &[&'static str]) -> Layer {
        let (text, below) = texts.split_first().expect("at least one");
        Layer {
            text,
            source: (!below.is_empty()).then(|| Box::new(layers(below))),
        }
    }

    #[test]
    fn a_chain_names_each_cause_once() {
        let error = layers(&["cannot write a", "sync failed: disk full", "disk full"]);
        assert_eq!(ErrorChain(&error).to_string(), "cannot write a: sync failed: disk full");
        assert_eq!(causes(&error).count(), 2);
        assert_eq!(ErrorChain(&layers(&["one"])).to_string(), "one");
    }

    #[test]
    fn a_cause_replaces_the_whole_words_that_it_repeats() {
        for (texts, expected) in [
            (["no a", "no a: no b", "no c"], "no a: no b: no c"),
            (["no a", "no ab", "no c"], "no a: no ab: no c"),
        ] {
            assert_eq!(ErrorChain(&layers(&texts)).to_string(), expected);
        }
    }
}
