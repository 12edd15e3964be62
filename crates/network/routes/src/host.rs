//! Host names, with a message for each common mistake.

/// The longest name (RFC 1035, section 2.3.4).
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// A text is not a host name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a host name: {reason}")]
pub struct InvalidHost {
    text: String,
    reason: &'static str,
}

/// Returns a host name or a wildcard such as `*.example.org` in lower case.
///
/// # Errors
/// [`InvalidHost`].
pub fn parse_host(text: &str) -> Result<String, InvalidHost> {
    let name = text.strip_prefix("*.").unwrap_or(text);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    let is_malformed = |label: &str| label.len() > LABEL_BYTES_MAX || label.starts_with('-') || label.ends_with('-');
    let reason = if name.contains("://") {
        "leave out the scheme"
    } else if name.contains(',') {
        "it has a comma; give each name an entry of its own"
    } else if name.contains('$') {
        "it has a variable that is not known"
    } else if name.contains(':') {
        "leave out the port"
    } else if name.contains('/') {
        "leave out the path"
    } else if name.split('.').any(str::is_empty) {
        "a part of it is empty; check that its variables are set"
    } else if name.contains('*') {
        "a wildcard must be the whole first part, as in *.example.org"
    } else if !name.is_ascii() {
        "write an international name in Punycode, as in xn--mnchen-3ya.example"
    } else if !name.bytes().all(is_allowed) {
        "it may contain only letters, digits, hyphens and dots"
    } else if text.len() > NAME_BYTES_MAX || name.split('.').any(is_malformed) {
        "a part of it is too long, or begins or ends with a hyphen"
    } else {
        return Ok(text.to_ascii_lowercase());
    };
    Err(InvalidHost {
        text: text.chars().take(NAME_BYTES_MAX).collect(),
        reason,
    })
}
