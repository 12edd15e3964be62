//! The one way from the bytes of a user's file to its text.
//!
//! A file is UTF-8, or UTF-16 with a byte order mark, as PowerShell writes it. Only input is decoded: a document is stored as
//! the result, and files that are mounted, passwords and secrets keep their bytes. Rejected: recognizing encodings without a
//! mark, which is guessing.

use std::borrow::Cow;

use memchr::memchr_iter;

use super::refusal::TextPosition;

/// The bytes of a file are no text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// Some bytes are not valid in its encoding.
    #[error("it is not UTF-8 at line {}, column {}; save it as UTF-8", .0.line, .0.column)]
    InvalidBytes(TextPosition),
    /// Its first character has the zero byte of UTF-16.
    #[error("it is UTF-16 without a byte order mark; save it as UTF-8")]
    UnmarkedUtf16,
}

/// The text of a file that may have invalid bytes where they do not matter, as in a comment.
#[derive(Debug)]
pub struct LossyText<'a> {
    /// The text, with U+FFFD for invalid bytes.
    pub text: Cow<'a, str>,
    has_invalid_bytes: bool,
}

impl<'a> LossyText<'a> {
    /// Decodes a file as [`decode_text`] does. The caller refuses each value that [`Self::is_damaged`].
    ///
    /// # Errors
    /// [`TextError::UnmarkedUtf16`].
    pub fn decode(bytes: &'a [u8]) -> Result<Self, TextError> {
        // That is valid UTF-8, whose every second character a parser would complain about.
        if matches!(bytes, [0, 1..=0xff, ..] | [1..=0xff, 0, ..]) {
            return Err(TextError::UnmarkedUtf16);
        }
        let (text, _, has_invalid_bytes) = encoding_rs::UTF_8.decode(bytes);
        Ok(Self {
            text: with_plain_lines(text),
            has_invalid_bytes,
        })
    }

    /// Returns true if a part of the text may have had invalid bytes.
    pub fn is_damaged(&self, part: &str) -> bool {
        self.has_invalid_bytes && part.contains(char::REPLACEMENT_CHARACTER)
    }
}

/// Returns the text of a file. Its line breaks have a line feed, and no line begins with a byte order mark.
///
/// # Errors
/// [`TextError`].
pub fn decode_text(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    let lossy = LossyText::decode(bytes)?;
    if lossy.has_invalid_bytes {
        let first = lossy.text.find(char::REPLACEMENT_CHARACTER).unwrap_or_default();
        return Err(TextError::InvalidBytes(TextPosition::of(lossy.text.as_bytes(), first)));
    }
    Ok(lossy.text)
}

/// Gives a text without line feeds one for each carriage return, and removes the marks that joining files has left.
fn with_plain_lines(mut text: Cow<'_, str>) -> Cow<'_, str> {
    if text.contains('\r') && !text.contains('\n') {
        text = Cow::Owned(text.replace('\r', "\n"));
    }
    if text.starts_with('\u{feff}') || text.contains("\n\u{feff}") {
        text = Cow::Owned(text.trim_start_matches('\u{feff}').replace("\n\u{feff}", "\n"));
    }
    text
}

/// Replaces each carriage return that no line feed follows. In YAML it ends a line (YAML 1.2 §5.4), whatever the other lines
/// end with, and in JSON it is white space.
pub(super) fn with_yaml_line_ends(text: Cow<'_, str>) -> Cow<'_, str> {
    let bytes = text.as_bytes();
    if memchr_iter(b'\r', bytes).all(|at| bytes.get(at + 1) == Some(&b'\n')) {
        return text;
    }
    let lines: Vec<String> = text.split("\r\n").map(|line| line.replace('\r', "\n")).collect();
    Cow::Owned(lines.join("\r\n"))
}
