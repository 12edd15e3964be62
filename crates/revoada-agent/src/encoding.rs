//! Decodes the parts of a URL.

use percent_encoding::percent_decode_str;

/// Replaces each `%XX`.
pub(crate) fn percent_decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Returns the name and the value of one part of a query.
pub(crate) fn query_pair(part: &str) -> (String, String) {
    let mut pairs = form_urlencoded::parse(part.as_bytes()).into_owned();
    pairs.next().unwrap_or_default()
}
