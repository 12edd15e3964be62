//! The errors of manifests, with their places.
//!
//! A reader finds an error at an offset, and only its caller knows the place to report (file, number of the document,
//! line, column). So readers return a [`ManifestFault`], and the caller makes one [`ManifestError`] from it. Rejected: passing
//! the source's name down into every reader.

use std::fmt;

use super::ResourceFormat;
use crate::error::ErrorKind;
use crate::limits;

/// A manifest that was refused; nothing of its input is used.
///
/// `Display` is one sentence: the place, the problem, the remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {refusal}")]
pub struct ManifestError {
    /// The place. Boxed, to keep the size of results small.
    pub place: Box<ManifestPlace>,
    /// The reason, for callers that branch.
    pub refusal: ManifestRefusal,
}

impl ManifestError {
    /// Returns `Exhausted` if a limit was exceeded, else `Invalid`.
    pub const fn kind(&self) -> ErrorKind {
        self.refusal.kind()
    }
}

/// A place in the input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestPlace {
    /// The name of the source as the caller gave it: a path, or `stdin`.
    pub source: String,
    /// The number of the document in it, from 1; none if the source has (or may have) only one.
    pub document: Option<usize>,
    /// The number of the item in it, from 1, if the document is a `List`.
    pub item: Option<usize>,
    /// The position in the source, if it is known; only in text formats.
    pub position: Option<TextPosition>,
}

impl fmt::Display for ManifestPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.source)?;
        if let Some(document) = self.document {
            write!(f, ", document {document}")?;
        }
        if let Some(item) = self.item {
            write!(f, ", item {item}")?;
        }
        if let Some(TextPosition { line, column }) = self.position {
            write!(f, ", line {line}, column {column}")?;
        }
        Ok(())
    }
}

/// A line and a column, both from 1; the column counts characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TextPosition {
    /// The line.
    pub line: usize,
    /// The column.
    pub column: usize,
}

impl TextPosition {
    /// Returns the position of the byte at `offset` (clamped to the end of the text).
    pub(crate) fn of(text: &[u8], offset: usize) -> Self {
        let before = &text[..offset.min(text.len())];
        let start = before
            .iter()
            .rposition(|&byte| byte == b'\n')
            .map_or(0, |newline| newline + 1);
        Self {
            line: 1 + before.iter().filter(|&&byte| byte == b'\n').count(),
            // Continuation bytes of UTF-8 characters are not counted.
            column: 1 + before[start..].iter().filter(|&&byte| byte & 0xC0 != 0x80).count(),
        }
    }
}

/// The reason why a manifest was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestRefusal {
    /// The document has a text format and is not UTF-8.
    #[error("the document is not UTF-8; save it as UTF-8")]
    NotUtf8,
    /// The document is UTF-16 without a byte order mark.
    #[error("the document is UTF-16 without a byte order mark; save it as UTF-8")]
    UnmarkedUtf16,
    /// The input has no document.
    #[error("there is no document in it; give at least one with a kind and a metadata.name")]
    Empty,
    /// There is more than one document, and one was expected.
    #[error("there is more than one document in it; give exactly one")]
    SeveralDocuments,
    /// The content has [`limits::DOCUMENT_BYTES_MAX`] bytes or more as compact JSON, or a stored document has as many.
    #[error(
        "the document has {bytes} bytes or more as compact JSON, and fewer than {} are allowed; split it",
        limits::DOCUMENT_BYTES_MAX
    )]
    TooLarge {
        /// The size, or the part of it that is known.
        bytes: usize,
    },
    /// The input has more resources than its reader accepts at once.
    #[error("there are more than {max} resources in it; send fewer at once")]
    TooManyResources {
        /// The limit.
        max: usize,
    },
    /// The parsed documents of one request would take more than [`limits::APPLY_CONTENT_BYTES_MAX`].
    #[error("the documents of this request take more than {bytes_max} bytes of memory together; send fewer at once")]
    TooMuchContent {
        /// The limit.
        bytes_max: usize,
    },
    /// The values nest deeper than [`limits::DOCUMENT_DEPTH_MAX`].
    #[error("its values nest deeper than {} levels; flatten them", limits::DOCUMENT_DEPTH_MAX)]
    TooDeep,
    /// The YAML aliases expand to more than [`limits::ALIAS_BYTES_MAX`].
    #[error(
        "its aliases expand to more than {} bytes; write the values out",
        limits::ALIAS_BYTES_MAX
    )]
    AliasBomb,
    /// A number exceeds [`limits::NUMBER_DIGITS_MAX`] or [`limits::NUMBER_EXPONENT_MAX`].
    #[error(
        "a number has more than {} digits or an exponent beyond {}; quote it to make it a string",
        limits::NUMBER_DIGITS_MAX,
        limits::NUMBER_EXPONENT_MAX
    )]
    NumberTooLong,
    /// A YAML alias refers to the value that contains it, or to an unfinished anchor.
    #[error("an alias refers to the value that contains it; write the value out")]
    AliasCycle,
    /// An object has the same key twice.
    #[error("duplicate key {key:?} in one object; remove one")]
    DuplicateKey {
        /// The key.
        key: String,
    },
    /// The top level is a list or a scalar.
    #[error("the top level is {found}, not an object with a kind and a metadata.name")]
    NotAnObject {
        /// The actual type.
        found: &'static str,
    },
    /// A required field is missing.
    #[error("{field} is missing; add it")]
    Missing {
        /// The path of the field.
        field: &'static str,
    },
    /// A field that must be a string has another type.
    #[error("{field} is {found}, not a string; quote it")]
    NotAString {
        /// The path of the field.
        field: &'static str,
        /// The actual type.
        found: &'static str,
    },
    /// A name is longer than [`limits::NAME_BYTES_MAX`].
    #[error("{field} has {bytes} bytes, and the limit is {}; shorten it", limits::NAME_BYTES_MAX)]
    NameTooLong {
        /// The path of the field.
        field: &'static str,
        /// Its length.
        bytes: usize,
    },
    /// A name could escape from its place in a path or a key.
    #[error("{field} is {name:?}, which {why}; use letters, digits, '-' and '.'")]
    BadName {
        /// The path of the field.
        field: &'static str,
        /// The name.
        name: String,
        /// The problem: "contains '/'".
        why: &'static str,
    },
    /// A `List` has no list of items.
    #[error("it is a List without a list of items; add items, or give it another kind and a name")]
    BadList,
    /// The syntax is invalid.
    #[error("it is not valid {format}: {detail}")]
    Syntax {
        /// The format of the document.
        format: ResourceFormat,
        /// The problem, in words.
        detail: String,
    },
    /// A native envelope ends too early.
    #[error("the native envelope is truncated; copy the whole document")]
    Truncated,
    /// A native envelope has a newer version.
    #[error("the native envelope has version {version}, and this version of revoada reads 1; use a newer one")]
    NewerEnvelope {
        /// Its version.
        version: u64,
    },
    /// The format has a feature that a resource cannot hold.
    #[error("{what} cannot be kept in a resource; {remedy}")]
    Unrepresentable {
        /// The feature: "a template".
        what: String,
        /// The remedy.
        remedy: &'static str,
    },
    /// An integer has a leading zero, which makes it octal to some readers and decimal to others.
    #[error(
        "{text} begins with a zero, which YAML parsers interpret differently; leave the zero out, write 0o for octal, or quote it"
    )]
    AmbiguousZero {
        /// The number as written.
        text: String,
    },
    /// Bytes follow the end of the only document.
    #[error("there is trailing data after the document; remove it")]
    TrailingBytes,
    /// The labels of an HCL block contradict its body.
    #[error("the label is {label:?}, but {field} is {value:?}; leave one out")]
    Contradiction {
        /// The path of the field.
        field: &'static str,
        /// The value of the label.
        label: String,
        /// The value of the field.
        value: String,
    },
}

impl ManifestRefusal {
    /// Returns `Exhausted` if a limit was exceeded, else `Invalid`.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::TooLarge { .. }
            | Self::TooManyResources { .. }
            | Self::TooMuchContent { .. }
            | Self::TooDeep
            | Self::AliasBomb
            | Self::NumberTooLong => ErrorKind::Exhausted,
            Self::NotUtf8
            | Self::UnmarkedUtf16
            | Self::Empty
            | Self::SeveralDocuments
            | Self::AliasCycle
            | Self::DuplicateKey { .. }
            | Self::NotAnObject { .. }
            | Self::Missing { .. }
            | Self::NotAString { .. }
            | Self::NameTooLong { .. }
            | Self::BadName { .. }
            | Self::BadList
            | Self::Syntax { .. }
            | Self::Truncated
            | Self::NewerEnvelope { .. }
            | Self::Unrepresentable { .. }
            | Self::AmbiguousZero { .. }
            | Self::TrailingBytes
            | Self::Contradiction { .. } => ErrorKind::Invalid,
        }
    }

    /// Places the refusal at a byte offset of the reader's input.
    pub(crate) const fn at(self, offset: usize) -> ManifestFault {
        ManifestFault {
            refusal: self,
            offset: Some(offset),
        }
    }
}

/// A refusal inside a reader: with an offset in the reader's own input, if there is one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ManifestFault {
    pub(crate) refusal: ManifestRefusal,
    pub(crate) offset: Option<usize>,
}

impl ManifestFault {
    /// Shifts the fault to an input that begins `base` bytes earlier.
    pub(crate) fn moved_by(mut self, base: usize) -> Self {
        self.offset = self.offset.map(|offset| offset + base);
        self
    }
}

impl From<ManifestRefusal> for ManifestFault {
    fn from(refusal: ManifestRefusal) -> Self {
        Self { refusal, offset: None }
    }
}
