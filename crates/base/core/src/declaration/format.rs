//! The formats of a declaration: parses bytes into a tree, and renders a valid declaration.
//!
//! In HCL an object is a block, or an attribute with an object in braces; everything else is an attribute:
//!
//! ```hcl
//! apiVersion = "revoada.dev/v1"
//! kind = "Cluster"
//! name = "homelab"
//! strategy = "homelab-3node"
//! face {
//!   kind = "pure-raft"
//! }
//! topology = { kind = "cluster-3m-nw" }
//! ```
//!
//! Blocks have no labels, and values are literals. Rejected: evaluating expressions. A declaration is data that is
//! compared by its digest, and two files that look alike should not differ by what a function returned.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;
use std::ops::Neg;

use hcl::expr::{Expression, ObjectKey, Operation, UnaryOperator};
use hcl::structure::{Block, Body, Structure};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::file::DeclarationFile;
use super::tree::{DocumentTree, quoted};
use crate::error::ErrorKind;
use crate::limits::{DECLARATION_BYTES_MAX, DOCUMENT_DEPTH_MAX};
use crate::resource::{TextError, decode_text};

/// The stack on which HCL is parsed. The parser is recursive, and without optimization its deepest nesting needs more than
/// the 2 MiB of a caller's thread. Only the pages that it touches take memory.
const HCL_STACK_BYTES: usize = 32 << 20;

/// The formats in which a declaration is given and rendered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DeclarationFormat {
    /// YAML 1.2, one document.
    Yaml,
    /// JSON (RFC 8259).
    Json,
    /// HCL 2 (native syntax), literals only.
    Hcl,
}

impl DeclarationFormat {
    /// Every format.
    pub const ALL: [Self; 3] = [Self::Yaml, Self::Json, Self::Hcl];

    /// Returns the format of a file name's extension: `yaml`, `yml`, `json`, `hcl`.
    pub fn from_file_name(name: &str) -> Option<Self> {
        match name.rsplit_once('.')?.1.to_ascii_lowercase().as_str() {
            "yaml" | "yml" => Some(Self::Yaml),
            "json" => Some(Self::Json),
            "hcl" => Some(Self::Hcl),
            _ => None,
        }
    }
}

impl fmt::Display for DeclarationFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Yaml => "YAML",
            Self::Json => "JSON",
            Self::Hcl => "HCL",
        })
    }
}

/// The bytes are not a document, so no finding could refer to it.
#[derive(Debug, thiserror::Error)]
pub enum DeclarationSyntaxError {
    /// It is larger than [`DECLARATION_BYTES_MAX`], and was not parsed.
    #[error("it has {bytes} bytes, more than the {DECLARATION_BYTES_MAX} that a declaration may have")]
    TooLarge {
        /// Its size.
        bytes: usize,
    },
    /// It is not text.
    #[error(transparent)]
    NotText(#[from] TextError),
    /// The parser of the format refused it: the source has the place and the reason.
    #[error("it is not valid {format}")]
    Malformed {
        /// The format of the parser.
        format: DeclarationFormat,
        /// The error of the parser.
        source: Box<dyn Error + Send + Sync>,
    },
    /// It has several documents.
    #[error("it has {documents} documents, and a declaration is a single one")]
    SeveralDocuments {
        /// Their number.
        documents: usize,
    },
}

impl DeclarationSyntaxError {
    /// Returns [`ErrorKind::Invalid`].
    pub const fn kind(&self) -> ErrorKind {
        ErrorKind::Invalid
    }

    fn malformed(format: DeclarationFormat, source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Malformed {
            format,
            source: source.into(),
        }
    }
}

/// Parses the only document of a text in `format`; see [`documents`].
pub(crate) fn parse(bytes: &[u8], format: Option<DeclarationFormat>) -> Result<DocumentTree, DeclarationSyntaxError> {
    let mut documents = documents(bytes, format)?;
    match documents.len() {
        0 | 1 => Ok(documents.pop().unwrap_or(DocumentTree::Null)),
        documents => Err(DeclarationSyntaxError::SeveralDocuments { documents }),
    }
}

/// Parses all documents of a text in `format`, except for empty ones; only YAML has several. Without a format it is
/// recognized: JSON begins with `{`, a text that is valid HCL and not an object in YAML is HCL, and everything else is YAML.
pub(super) fn documents(
    bytes: &[u8],
    format: Option<DeclarationFormat>,
) -> Result<Vec<DocumentTree>, DeclarationSyntaxError> {
    if bytes.len() > DECLARATION_BYTES_MAX {
        return Err(DeclarationSyntaxError::TooLarge { bytes: bytes.len() });
    }
    let decoded = decode_text(bytes)?;
    let text = &*decoded;
    let single = |tree| vec![tree];
    match format {
        Some(DeclarationFormat::Json) => json(text).map(single),
        Some(DeclarationFormat::Yaml) => yaml(text),
        Some(DeclarationFormat::Hcl) => hcl(text).map(single),
        None if text.trim_start().starts_with('{') => json(text).map(single),
        None => match yaml(text) {
            Ok(trees) if trees.iter().any(|tree| matches!(tree, DocumentTree::Object(_))) => Ok(trees),
            otherwise => hcl(text).map(single).or(otherwise),
        },
    }
}

fn json(text: &str) -> Result<DocumentTree, DeclarationSyntaxError> {
    serde_json::from_str(text)
        .or_else(|error| serde_json::from_str(&overflowing(text)).map_err(|_| error))
        .map_err(|error| DeclarationSyntaxError::malformed(DeclarationFormat::Json, error))
}

/// Replaces each `NaN` and `Infinity` by a number that overflows. JSON has neither, but some languages write them; so
/// they become findings that name their field, and no declaration with one is valid.
fn overflowing(text: &str) -> String {
    const OVERFLOWING: &str = "1e999";
    let mut out = String::with_capacity(text.len());
    // JSON has such words only inside of strings, and every second quote that is not escaped ends a string.
    let (mut in_string, mut rest) = (false, text);
    while let Some(c) = rest.chars().next() {
        let word = ["NaN", "Infinity"]
            .into_iter()
            .find(|word| !in_string && rest.starts_with(word));
        let taken = match (word, c) {
            (Some(word), _) => word.len(),
            (None, '\\') if in_string => 1 + rest[1..].chars().next().map_or(0, char::len_utf8),
            (None, '"') => {
                in_string = !in_string;
                1
            }
            (None, c) => c.len_utf8(),
        };
        let (token, behind) = rest.split_at(taken);
        out.push_str(word.map_or(token, |_| OVERFLOWING));
        rest = behind;
    }
    out
}

fn yaml(text: &str) -> Result<Vec<DocumentTree>, DeclarationSyntaxError> {
    let options = serde_saphyr::options! {
        strict_booleans: true,
        with_snippet: false,
        // The reader of manifests gives the same number.
        legacy_octal_numbers: true,
        // `.nan` and `1e400` become findings that name their field.
        non_finite_float_policy: serde_saphyr::NonFiniteFloatPolicy::PassThrough,
    };
    serde_saphyr::from_multiple_with_options(text, options)
        .map_err(|error| DeclarationSyntaxError::malformed(DeclarationFormat::Yaml, error.to_string()))
}

fn hcl(text: &str) -> Result<DocumentTree, DeclarationSyntaxError> {
    stacker::maybe_grow(HCL_STACK_BYTES, HCL_STACK_BYTES, || {
        let body =
            hcl::parse(text).map_err(|error| DeclarationSyntaxError::malformed(DeclarationFormat::Hcl, error))?;
        body_tree(body, 1).map_err(|refused| DeclarationSyntaxError::malformed(DeclarationFormat::Hcl, refused))
    })
}

fn body_tree(body: Body, depth: usize) -> Result<DocumentTree, String> {
    if depth > DOCUMENT_DEPTH_MAX {
        return Err(format!("it nests deeper than {DOCUMENT_DEPTH_MAX} levels"));
    }
    let mut keys = BTreeSet::new();
    let mut fields = Vec::new();
    for structure in body {
        let (key, value) = match structure {
            Structure::Attribute(attribute) => {
                let key = attribute.key.to_string();
                let value = literal(attribute.expr).map_err(|refused| format!("the value of `{key}` is {refused}"))?;
                (key, value)
            }
            Structure::Block(block) => {
                let key = block.identifier.to_string();
                if !block.labels.is_empty() {
                    return Err(format!(
                        "the block `{key}` has a label; blocks of a declaration have none"
                    ));
                }
                (key, body_tree(block.body, depth + 1)?)
            }
        };
        if !keys.insert(key.clone()) {
            return Err(format!("`{key}` occurs twice"));
        }
        fields.push((key, value));
    }
    Ok(DocumentTree::Object(fields))
}

/// Returns the value of a literal, or a description of any other expression. The parser bounds the nesting depth.
fn literal(expression: Expression) -> Result<DocumentTree, String> {
    Ok(match expression {
        Expression::Null => DocumentTree::Null,
        Expression::Bool(value) => DocumentTree::Bool(value),
        Expression::Number(number) => match (number.as_u64(), number.as_i64(), number.as_f64()) {
            (Some(value), ..) => DocumentTree::Integer(value.into()),
            (_, Some(value), _) => DocumentTree::Integer(value.into()),
            (.., value) => DocumentTree::Float(value.unwrap_or(f64::NAN)),
        },
        Expression::String(text) => DocumentTree::Text(text),
        Expression::Array(items) => DocumentTree::List(items.into_iter().map(literal).collect::<Result<_, _>>()?),
        Expression::Parenthesis(inner) => literal(*inner)?,
        Expression::Operation(operation) => match *operation {
            Operation::Unary(unary) if unary.operator == UnaryOperator::Neg => match literal(unary.expr)? {
                DocumentTree::Integer(value) => DocumentTree::Integer(value.neg()),
                DocumentTree::Float(value) => DocumentTree::Float(value.neg()),
                other => return Err(format!("the negative of {}", other.describe())),
            },
            _ => return Err("an operation; only literals are values here".to_owned()),
        },
        Expression::Object(entries) => {
            // The parser refuses equal keys, but considers `b` and `"b"` different.
            let mut keys = BTreeSet::new();
            let mut fields = Vec::new();
            for (key, value) in entries {
                let key = match key {
                    ObjectKey::Identifier(name) => name.to_string(),
                    ObjectKey::Expression(Expression::String(text)) => text,
                    _ => return Err("an object with a key that is not a string".to_owned()),
                };
                if !keys.insert(key.clone()) {
                    return Err(format!("an object with the duplicate key {}", quoted(&key)));
                }
                fields.push((key, literal(value)?));
            }
            DocumentTree::Object(fields)
        }
        Expression::Variable(variable) => {
            return Err(format!(
                "the variable {}; write strings in quotes",
                quoted(variable.as_str())
            ));
        }
        _ => return Err("an expression; only literals are values here".to_owned()),
    })
}

/// Renders the whole declaration with every default.
pub(super) fn render(file: &DeclarationFile<'_>, format: DeclarationFormat) -> String {
    const WRITABLE: &str = "a declaration is texts, booleans and finite numbers under texts, in every format";
    match format {
        DeclarationFormat::Yaml => serde_saphyr::to_string(file).expect(WRITABLE),
        DeclarationFormat::Json => serde_json::to_string_pretty(file).expect(WRITABLE) + "\n",
        DeclarationFormat::Hcl => {
            let value = serde_json::to_value(file).expect(WRITABLE);
            let serde_json::Value::Object(fields) = value else {
                unreachable!("a file is an object")
            };
            hcl::format::to_string(&block_body(fields)).expect(WRITABLE)
        }
    }
}

fn block_body(fields: serde_json::Map<String, serde_json::Value>) -> Body {
    let structures = fields.into_iter().map(|(key, value)| match value {
        // The keys of a block are identifiers.
        serde_json::Value::Object(inner) if inner.keys().all(|key| hcl::Identifier::new(key.as_str()).is_ok()) => {
            Structure::Block(Block {
                identifier: hcl::Identifier::sanitized(&key),
                labels: Vec::new(),
                body: block_body(inner),
            })
        }
        value => Structure::Attribute(hcl::Attribute::new(
            hcl::Identifier::sanitized(&key),
            attribute_value(value),
        )),
    });
    structures.collect()
}

fn attribute_value(value: serde_json::Value) -> Expression {
    match value {
        serde_json::Value::Null => Expression::Null,
        serde_json::Value::Object(fields) => {
            let fields = fields.into_iter();
            let fields = fields.map(|(key, value)| (ObjectKey::Expression(key.into()), attribute_value(value)));
            Expression::Object(fields.collect())
        }
        serde_json::Value::Bool(value) => value.into(),
        serde_json::Value::Number(number) => match (number.as_u64(), number.as_i64(), number.as_f64()) {
            (Some(value), ..) => value.into(),
            (_, Some(value), _) => value.into(),
            (.., value) => value.unwrap_or(f64::NAN).into(),
        },
        serde_json::Value::String(text) => text.into(),
        serde_json::Value::Array(items) => Expression::Array(items.into_iter().map(attribute_value).collect()),
    }
}
