//! The ways in which a server may read the path of a request.
//!
//! The ingress matches and forwards a path exactly as the client sent it. A server may decode it, merge its slashes, or drop
//! its parameters, and so arrive below another route's prefix, past that route's authentication. The ingress therefore also
//! matches the most lenient reading, and refuses the request if the routes differ. Rejected: forwarding a normalized path,
//! which breaks signed URLs and names that contain `%2F`.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};

/// The characters that clients escape in a path, besides those outside ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>');

/// A path has the segment `..` or a zero byte in one of its readings, or does not begin with a slash.
#[derive(Debug, PartialEq, Eq)]
pub struct UnsafePath;

/// Returns the path of a route as clients send it.
pub fn as_sent(path: &str) -> String {
    percent_encode(path.as_bytes(), ESCAPED).to_string()
}

/// Returns the most lenient reading of a path; none if there is only one reading.
pub fn lenient_reading(path: &str) -> Result<Option<String>, UnsafePath> {
    let bytes = path.as_bytes();
    if bytes.first() != Some(&b'/') {
        return Err(UnsafePath);
    }
    let is_special = |pair: &[u8]| matches!(pair, [b'/', b'/' | b'.'] | [_, b'%' | b'\\' | b';' | 0x80..]);
    if !bytes.windows(2).any(is_special) {
        return Ok(None);
    }
    // A second proxy in front of the service may decode the path before the service does.
    let once: Cow<'_, [u8]> = percent_decode(bytes).into();
    let decoded: Cow<'_, [u8]> = percent_decode(&once).into();
    let mut reading = String::with_capacity(path.len());
    let mut ends_with_slash = false;
    for segment in decoded.split(|byte| matches!(byte, b'/' | b'\\')) {
        let name = segment.split(|byte| *byte == b';').next().unwrap_or_default();
        if name == b".." || segment.contains(&0) {
            return Err(UnsafePath);
        }
        ends_with_slash = matches!(name, b"" | b".");
        if !ends_with_slash {
            reading.push('/');
            reading.extend(percent_encode(name, ESCAPED));
        }
    }
    if ends_with_slash {
        reading.push('/');
    }
    Ok(Some(reading))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lenient_reading_decodes_merges_and_drops_parameters() {
        assert_eq!(lenient_reading("/a/b.c/"), Ok(None));
        for (path, reading) in [
            ("//admin", "/admin"),
            ("/./admin/.", "/admin/"),
            ("/%61dmin", "/admin"),
            ("/a%2Fb", "/a/b"),
            ("/a%252fb", "/a/b"),
            ("/a\\b", "/a/b"),
            ("/admin;x=1/b", "/admin/b"),
            ("/caf%c3%a9/a%20b", "/caf%C3%A9/a%20b"),
            ("/.well-known/a..b", "/.well-known/a..b"),
            ("//", "/"),
        ] {
            assert_eq!(lenient_reading(path), Ok(Some(reading.to_owned())), "{path}");
        }
    }

    #[test]
    fn no_spelling_of_the_parent_folder_passes() {
        for path in [
            "/a/../b",
            "/a/..",
            "/a/%2e%2E/b",
            "/a/..%2fb",
            "/a%2f..%2fb",
            "/a/..;/b",
            "/a\\..\\b",
            "/a/%252e%252e/b",
            "/a%00",
            "*",
        ] {
            assert_eq!(lenient_reading(path), Err(UnsafePath), "{path}");
        }
    }
}
