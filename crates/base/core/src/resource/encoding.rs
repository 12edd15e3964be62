//! Encodings and line ends in which editors and shells of other systems save text.
//!
//! PowerShell writes UTF-16 with a byte-order mark, and joining files leaves marks within the text. Only input is
//! converted; a document is stored as the result. Rejected: recognizing encodings without a mark, which is guessing.

use std::borrow::Cow;

use memchr::{memchr, memchr_iter};

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Returns a text as UTF-8 with line breaks that have a line feed, and without byte-order marks at the beginning of
/// lines. Bytes in another encoding are returned as they are.
pub fn decode_text(bytes: &[u8]) -> Cow<'_, [u8]> {
    let mut text = match bytes {
        [0xFF, 0xFE, rest @ ..] => utf_16(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => utf_16(rest, u16::from_be_bytes),
        _ => None,
    }
    .map_or(Cow::Borrowed(bytes), Cow::Owned);
    if let Some(rest) = text.strip_prefix(BYTE_ORDER_MARK) {
        text = Cow::Owned(rest.to_vec());
    }
    if memchr(b'\r', &text).is_some() && memchr(b'\n', &text).is_none() {
        for byte in text.to_mut() {
            if *byte == b'\r' {
                *byte = b'\n';
            }
        }
    }
    if memchr(BYTE_ORDER_MARK[0], &text).is_none() {
        return text;
    }
    let marked = [b"\n", BYTE_ORDER_MARK].concat();
    if text.windows(marked.len()).any(|window| window == marked) {
        let mut rest = &text[..];
        let mut plain = Vec::with_capacity(text.len());
        while let Some(at) = rest.windows(marked.len()).position(|window| window == marked) {
            plain.extend_from_slice(&rest[..=at]);
            rest = &rest[at + marked.len()..];
        }
        plain.extend_from_slice(rest);
        text = Cow::Owned(plain);
    }
    text
}

/// Replaces each carriage return that no line feed follows. In YAML it ends a line (YAML 1.2 §5.4), whatever the other lines
/// end with, and in JSON it is white space.
pub(super) fn with_yaml_line_ends(mut text: Cow<'_, [u8]>) -> Cow<'_, [u8]> {
    let is_lone = |text: &[u8], at: usize| text[at] == b'\r' && text.get(at + 1) != Some(&b'\n');
    if memchr_iter(b'\r', &text).any(|at| is_lone(&text, at)) {
        let bytes = text.to_mut();
        for at in 0..bytes.len() {
            if is_lone(bytes, at) {
                bytes[at] = b'\n';
            }
        }
    }
    text
}

fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<Vec<u8>> {
    let (pairs, odd) = bytes.as_chunks::<2>();
    let units = pairs.iter().map(|pair| unit(*pair));
    let text: Result<String, _> = char::decode_utf16(units).collect();
    text.ok().filter(|_| odd.is_empty()).map(String::into_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_supported_encoding_decodes_to_the_same_text() {
        let plain = "kind: A\n---\nkind: Ä😀\n";
        let utf_16 = |big: bool| {
            let units = "\u{feff}".encode_utf16().chain(plain.encode_utf16());
            units
                .flat_map(|unit| if big { unit.to_be_bytes() } else { unit.to_le_bytes() })
                .collect::<Vec<u8>>()
        };
        for encoded in [
            plain.as_bytes().to_vec(),
            utf_16(false),
            utf_16(true),
            plain.replace('\n', "\r").into_bytes(),
            format!("\u{feff}{plain}").into_bytes(),
            plain.replace("---\n", "\u{feff}---\n\u{feff}").into_bytes(),
        ] {
            assert_eq!(String::from_utf8_lossy(&decode_text(&encoded)), plain);
        }
        // Half a character, and a text with both ends of lines.
        for kept in [&b"\xff\xfea"[..], b"\xff\xfe\x00\xd8", b"a\r\nb\rc"] {
            assert_eq!(decode_text(kept), kept);
        }
    }
}
