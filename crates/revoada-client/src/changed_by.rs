//! The author and the time of a change, in messages and in HTTP headers.

use hyper::header::{HeaderMap, HeaderValue};
use serde::{Deserialize, Serialize};

use crate::path::{escape, unescape};

/// The header that carries the author of a document's last change, percent-encoded.
pub const AUTHOR_HEADER: &str = "revoada-changed-by";
/// The header that carries the time of a document's last change, in RFC 3339.
pub const TIME_HEADER: &str = "revoada-changed-at";

/// The author and the time of a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedBy {
    /// The user.
    pub author: String,
    /// The time in RFC 3339, by the clock of the node that took the request.
    pub time: String,
}

impl ChangedBy {
    /// Adds the headers of an answer.
    pub fn add_to(&self, headers: &mut HeaderMap) {
        let mut author = String::new();
        escape(&mut author, &self.author);
        if let (Ok(author), Ok(time)) = (HeaderValue::try_from(author), HeaderValue::try_from(&self.time)) {
            headers.insert(AUTHOR_HEADER, author);
            headers.insert(TIME_HEADER, time);
        }
    }

    pub(crate) fn of_headers(headers: &HeaderMap) -> Option<Self> {
        Some(Self {
            author: unescape(headers.get(AUTHOR_HEADER)?.to_str().ok()?)?,
            time: headers.get(TIME_HEADER)?.to_str().ok()?.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_author_passes_through_headers_as_text() {
        let changed = ChangedBy {
            author: "zoë %41\r\nx: \u{1b}[2J".to_owned(),
            time: "2025-11-24T16:00:00.000Z".to_owned(),
        };
        let mut headers = HeaderMap::new();
        assert_eq!(ChangedBy::of_headers(&headers), None);
        changed.add_to(&mut headers);
        assert_eq!(ChangedBy::of_headers(&headers), Some(changed));
    }
}
