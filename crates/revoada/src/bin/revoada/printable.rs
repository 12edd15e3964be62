//! Escapes untrusted text for a terminal, in results and in errors.

use revoada_core::text::is_hidden;

/// `text` on one line, without what a terminal would obey.
pub fn printable(text: &str) -> String {
    if !text.contains(is_hidden) {
        return text.to_owned();
    }
    let escaped = |c: char| {
        if is_hidden(c) {
            c.escape_default().to_string()
        } else {
            c.to_string()
        }
    };
    text.chars().map(escaped).collect()
}
