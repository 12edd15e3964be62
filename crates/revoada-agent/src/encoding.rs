//! Small conversions in the forms that Go's programs read and write.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The characters that a query escapes. A space becomes `+`.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b' ');

/// Escapes a name or a value of a query.
pub(crate) fn query_escape(text: &str) -> String {
    utf8_percent_encode(text, IN_QUERY).to_string().replace(' ', "+")
}

/// Replaces each `%XX`.
pub(crate) fn percent_decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Returns the name and the value of one part of a query.
pub(crate) fn query_pair(part: &str) -> (String, String) {
    let mut pairs = form_urlencoded::parse(part.as_bytes()).into_owned();
    pairs.next().unwrap_or_default()
}
