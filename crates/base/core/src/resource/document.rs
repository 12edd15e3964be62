//! Parses the bytes of a file, a stream or a request into resources.
//!
//! An input may hold several documents. It is split at the markers of its format before anything is parsed, because
//! each resource keeps its original bytes, and because the size limit applies to one document. Splitting YAML by lines
//! is exact: YAML forbids `---` and `...` at the beginning of a line everywhere else, also inside of strings (YAML 1.2
//! §9.1.2), and JSON strings cannot contain a line break. Rejected: splitting at the parser's positions, which omit
//! comments and the markers' own lines differently for every style.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use serde_json::Value;

use super::encoding::{TextError, decode_text, with_yaml_line_ends};
use super::format::hcl::HclResource;
use super::format::json::ParsedPrefix;
use super::format::yaml::ComparedYaml;
use super::format::yaml_scalar::YamlRules;
use super::format::yaml_unambiguous::YamlDifferences;
use super::format::{hcl, json, native, yaml};
use super::meter::{ContentBudget, DocumentMeter};
use super::refusal::{ManifestError, ManifestFault, ManifestPlace, ManifestRefusal, TextPosition};
use super::wrapped::{WrappedContent, unwrapped};
use super::{Resource, ResourceFormat, ResourceRef, content, render_content};
use crate::limits;

const BYTE_ORDER_MARK: &str = "\u{feff}";

/// Parses all documents of an input; it returns none unless all are valid.
///
/// Several documents follow each other: YAML and JSON between lines `---`, JSON values and native envelopes also
/// directly in sequence, HCL as `resource` blocks. A list is replaced by its items; each gets a document of its own, in
/// the format of the list. Without a `format` it is recognized from the bytes.
///
/// YAML is read as `kubectl` reads it. A document that older versions would read differently has these values spelled
/// out, and one with [`limits::DOCUMENT_BYTES_MAX`] bytes or more is in JSON, if its content is smaller there.
///
/// `source_name` is the name of the input in errors: a path, or `stdin`.
///
/// # Errors
/// [`ManifestError`] for the first document that is refused, and [`ManifestRefusal::Empty`] if there is none. A list
/// without items is a document, and has no resources.
pub fn parse_documents(
    bytes: &[u8],
    format: Option<ResourceFormat>,
    source_name: &str,
) -> Result<Vec<Resource>, ManifestError> {
    parse_documents_up_to(usize::MAX, &ContentBudget::unlimited(), bytes, format, source_name)
}

/// Parses all documents of an input like [`parse_documents`], if they have at most `resources_max` resources and fit into
/// `budget`. More is refused while it is read, so that it takes no memory.
///
/// # Errors
/// Those of [`parse_documents`], [`ManifestRefusal::TooManyResources`] and [`ManifestRefusal::TooMuchContent`].
pub fn parse_documents_up_to(
    resources_max: usize,
    budget: &ContentBudget,
    bytes: &[u8],
    format: Option<ResourceFormat>,
    source_name: &str,
) -> Result<Vec<Resource>, ManifestError> {
    let is_native = format.map_or(bytes.starts_with(native::MAGIC), |format| {
        format == ResourceFormat::Native
    });
    let text = match is_native {
        true => None,
        false => Some(decode_input(bytes, format, source_name)?),
    };
    let bytes = text.as_deref().map_or(bytes, str::as_bytes);
    let input = ManifestInput {
        bytes,
        source_name,
        resources_max,
        budget,
    };
    let documents = match (text.as_deref(), format) {
        (None, _) => input.envelopes(),
        (Some(text), Some(ResourceFormat::Hcl)) => input.blocks(text),
        (Some(text), None) if looks_like_hcl(text) => input.blocks(text),
        (Some(text), _) => input.marked(text, format),
    }?;
    if documents.is_empty() {
        return Err(unplaced(source_name, ManifestRefusal::Empty));
    }
    let mut resources = Vec::new();
    for found in documents {
        let document = Bytes::copy_from_slice(&bytes[found.range.clone()]);
        let refused = |refusal: ManifestRefusal| input.error(refusal.into(), found.range.start, found.number, None);
        match unwrapped(found.content, budget).map_err(refused)? {
            WrappedContent::Plain(content) => {
                let document = alike(document, found.differences, &content);
                resources.push(fitted(content, found.format, document).map_err(refused)?);
            }
            WrappedContent::Unwrapped(content) => resources.push(written(content, found.format).map_err(refused)?),
            WrappedContent::Items(items) if items.len() > resources_max => {
                return Err(refused(input.too_many()));
            }
            WrappedContent::Items(items) => {
                for (index, item) in items.into_iter().enumerate() {
                    let resource = written(item, found.format).map_err(|refusal| {
                        input.error(refusal.into(), found.range.start, found.number, Some(index + 1))
                    })?;
                    resources.push(resource);
                }
            }
        }
        if resources.len() > resources_max {
            return Err(refused(input.too_many()));
        }
    }
    Ok(resources)
}

/// Decodes a text, and gives each line of YAML or JSON an end with a line feed. In HCL a lone carriage return may be content.
fn decode_input<'a>(
    bytes: &'a [u8],
    format: Option<ResourceFormat>,
    source_name: &str,
) -> Result<Cow<'a, str>, ManifestError> {
    let text = decode_text(bytes).map_err(|error| match error {
        TextError::UnmarkedUtf16 => unplaced(source_name, ManifestRefusal::UnmarkedUtf16),
        TextError::InvalidBytes(position) => {
            let mut refused = unplaced(source_name, ManifestRefusal::NotUtf8);
            refused.place.position = Some(position);
            refused
        }
    })?;
    let is_hcl = format.map_or_else(|| looks_like_hcl(&text), |format| format == ResourceFormat::Hcl);
    Ok(if is_hcl { text } else { with_yaml_line_ends(text) })
}

/// Parses a single document that is input.
pub(super) fn parse_one(document: Bytes, format: ResourceFormat) -> Result<Resource, ManifestError> {
    if format == ResourceFormat::Native {
        let Resource { content, document, .. } = parse_stored(document, format)?;
        return fitted(content, format, document).map_err(|refusal| unplaced(UNNAMED, refusal));
    }
    let document = match decode_input(&document, Some(format), UNNAMED)? {
        Cow::Borrowed(text) => document.slice_ref(text.as_bytes()),
        Cow::Owned(text) => Bytes::from(text),
    };
    let (content, differences) =
        read_one(&document, format, YamlRules::Kubectl).map_err(|fault| unnamed(&document, format, fault))?;
    let document = alike(document, differences, &content);
    fitted(content, format, document).map_err(|refusal| unplaced(UNNAMED, refusal))
}

/// Parses a single document that is stored.
pub(super) fn parse_stored(document: Bytes, format: ResourceFormat) -> Result<Resource, ManifestError> {
    let read = match document.len() {
        bytes if bytes >= limits::DOCUMENT_BYTES_MAX => Err(ManifestRefusal::TooLarge { bytes }.into()),
        _ => read_one(&document, format, YamlRules::Stored),
    };
    let (content, _) = read.map_err(|fault| unnamed(&document, format, fault))?;
    assemble(content, format, document).map_err(|refusal| unplaced(UNNAMED, refusal))
}

fn unnamed(document: &[u8], format: ResourceFormat, fault: ManifestFault) -> ManifestError {
    let input = ManifestInput {
        bytes: document,
        source_name: UNNAMED,
        resources_max: 1,
        budget: &ContentBudget::unlimited(),
    };
    match format {
        ResourceFormat::Native => unplaced(UNNAMED, fault.refusal),
        _ => input.error(fault, 0, None, None),
    }
}

/// Returns the document with one meaning in every version.
fn alike(document: Bytes, differences: Option<YamlDifferences>, content: &Value) -> Bytes {
    let text = || std::str::from_utf8(&document).unwrap_or_default();
    let alike = differences.and_then(|differences| differences.resolve(text(), content));
    alike.unwrap_or(document)
}

/// The name of an unnamed document in errors.
const UNNAMED: &str = "the manifest";

fn read_one(
    document: &[u8],
    format: ResourceFormat,
    rules: YamlRules,
) -> Result<(Value, Option<YamlDifferences>), ManifestFault> {
    if format == ResourceFormat::Native {
        return native::read(document).map(|content| (content, None));
    }
    let text = std::str::from_utf8(document).map_err(|error| ManifestRefusal::NotUtf8.at(error.valid_up_to()))?;
    // A stored document is not decoded again, and may begin with a mark.
    let trimmed = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text);
    let moved = |fault: ManifestFault| fault.moved_by(text.len() - trimmed.len());
    let content = match format {
        ResourceFormat::Json if trimmed.len() == json::space(trimmed.as_bytes()) => Err(ManifestRefusal::Empty.into()),
        ResourceFormat::Json => json::read(trimmed).map_err(moved),
        ResourceFormat::Hcl => {
            let mut resources = hcl::read(trimmed, usize::MAX, DocumentMeter::unlimited).map_err(moved)?;
            match (resources.pop(), resources.is_empty()) {
                (None, _) => Err(ManifestRefusal::Empty.into()),
                (Some(only), true) => Ok(only.content),
                (Some(last), false) => Err(moved(ManifestRefusal::SeveralDocuments.at(last.range.start))),
            }
        }
        ResourceFormat::Yaml | ResourceFormat::Native if rules == YamlRules::Stored => yaml::read(trimmed, rules)
            .map_err(moved)?
            .ok_or_else(|| ManifestRefusal::Empty.into()),
        ResourceFormat::Yaml | ResourceFormat::Native => {
            let compared =
                yaml::compare(trimmed, rules, DocumentMeter::new(1, ContentBudget::unlimited())).map_err(moved)?;
            let ComparedYaml { content, differences } = compared.ok_or(ManifestRefusal::Empty)?;
            return Ok((content, Some(differences)));
        }
    };
    content.map(|content| (content, None))
}

/// Builds a resource whose document is rendered from its content.
pub(super) fn from_content(content: Value, format: ResourceFormat) -> Result<Resource, ManifestError> {
    written(content, format).map_err(|refusal| unplaced(UNNAMED, refusal))
}

fn written(content: Value, format: ResourceFormat) -> Result<Resource, ManifestRefusal> {
    // The content may come from another parser, and a document that cannot be parsed again must not be stored.
    if !content::has_bounded_numbers(&content) {
        return Err(ManifestRefusal::NumberTooLong);
    }
    let document = render_content(&content, format).map_err(|error| match error {
        super::RenderError::NotAnObject { found } => ManifestRefusal::NotAnObject { found },
        super::RenderError::TooDeep => ManifestRefusal::TooDeep,
    })?;
    fitted(content, format, document)
}

/// Builds a resource that can be stored: the limit of its size counts its content as compact JSON, as in Kubernetes. If
/// `document` has more bytes than that, it is replaced by this JSON.
fn fitted(content: Value, format: ResourceFormat, document: Bytes) -> Result<Resource, ManifestRefusal> {
    // Rewriting JSON adds at most a sign to each exponent, so a small document needs no second pass.
    if format == ResourceFormat::Json && document.len() < limits::DOCUMENT_BYTES_MAX / 2 {
        return assemble(content, format, document);
    }
    let bytes = json::written_bytes(&content);
    if bytes >= limits::DOCUMENT_BYTES_MAX {
        return Err(ManifestRefusal::TooLarge { bytes });
    }
    if document.len() >= limits::DOCUMENT_BYTES_MAX {
        let compact = json::write(&content).into();
        return assemble(content, ResourceFormat::Json, compact);
    }
    assemble(content, format, document)
}

fn assemble(content: Value, format: ResourceFormat, document: Bytes) -> Result<Resource, ManifestRefusal> {
    let reference = ResourceRef::of(&content)?;
    Ok(Resource {
        reference,
        format,
        document,
        content,
    })
}

/// Returns an error that concerns the whole source.
pub(super) fn unplaced(source: &str, refusal: ManifestRefusal) -> ManifestError {
    let place = ManifestPlace {
        source: source.to_owned(),
        document: None,
        item: None,
        position: None,
    };
    ManifestError {
        place: Box::new(place),
        refusal,
    }
}

/// One document of an input.
struct FoundDocument {
    content: Value,
    /// Scalars that older versions would read differently, in YAML.
    differences: Option<YamlDifferences>,
    format: ResourceFormat,
    /// Its range in the input.
    range: Range<usize>,
    /// Its number, from 1, if the input has or may have several documents.
    number: Option<usize>,
}

struct ManifestInput<'a> {
    bytes: &'a [u8],
    source_name: &'a str,
    resources_max: usize,
    budget: &'a ContentBudget,
}

impl<'a> ManifestInput<'a> {
    /// Returns the error for a fault in the document that begins at `start`; offsets are those of the input.
    fn error(&self, fault: ManifestFault, start: usize, document: Option<usize>, item: Option<usize>) -> ManifestError {
        let is_text = !self.bytes.starts_with(native::MAGIC);
        let position = is_text.then(|| TextPosition::of(self.bytes, fault.offset.unwrap_or(start)));
        let place = ManifestPlace {
            source: self.source_name.to_owned(),
            document,
            item,
            position,
        };
        ManifestError {
            place: Box::new(place),
            refusal: fault.refusal,
        }
    }

    fn meter(&self) -> DocumentMeter {
        DocumentMeter::new(self.resources_max, self.budget.clone())
    }

    const fn too_many(&self) -> ManifestRefusal {
        ManifestRefusal::TooManyResources {
            max: self.resources_max,
        }
    }

    /// Checks that another document may follow those that were `found`.
    fn has_room(&self, found: &[FoundDocument], at: usize) -> Result<(), ManifestError> {
        match found.len() < self.resources_max {
            true => Ok(()),
            false => Err(self.error(self.too_many().into(), at, None, None)),
        }
    }

    fn envelopes(&self) -> Result<Vec<FoundDocument>, ManifestError> {
        let mut found = Vec::new();
        let mut at = 0;
        while at < self.bytes.len() {
            self.has_room(&found, at)?;
            let number = Some(found.len() + 1);
            let rest = &self.bytes[at..];
            // An envelope that announces more than the limit is not read to its end.
            let within = &rest[..rest.len().min(limits::DOCUMENT_BYTES_MAX)];
            let ParsedPrefix {
                value: content,
                end: length,
            } = native::read_prefix(within).map_err(|fault| {
                let refusal = match fault.refusal {
                    ManifestRefusal::Truncated if within.len() < rest.len() => {
                        ManifestRefusal::TooLarge { bytes: within.len() }
                    }
                    refusal => refusal,
                };
                let place = ManifestPlace {
                    source: self.source_name.to_owned(),
                    document: number,
                    item: None,
                    position: None,
                };
                ManifestError {
                    place: Box::new(place),
                    refusal,
                }
            })?;
            if length >= limits::DOCUMENT_BYTES_MAX {
                return Err(self.error(ManifestRefusal::TooLarge { bytes: length }.into(), at, number, None));
            }
            let spent = self.budget.spend_on(&content);
            spent.map_err(|refusal| self.error(refusal.into(), at, number, None))?;
            found.push(FoundDocument {
                content,
                differences: None,
                format: ResourceFormat::Native,
                range: at..at + length,
                number,
            });
            at += length;
        }
        Ok(found)
    }

    fn blocks(&self, text: &str) -> Result<Vec<FoundDocument>, ManifestError> {
        let resources = hcl::read(text, self.resources_max, || self.meter());
        let resources = resources.map_err(|fault| self.error(fault, 0, None, None))?;
        let several = resources.len() > 1;
        let found = resources
            .into_iter()
            .enumerate()
            .map(|(index, HclResource { content, range })| FoundDocument {
                content,
                differences: None,
                format: ResourceFormat::Hcl,
                range,
                number: several.then_some(index + 1),
            });
        Ok(found.collect())
    }

    /// Finds YAML and JSON documents between markers.
    fn marked(&self, text: &str, format: Option<ResourceFormat>) -> Result<Vec<FoundDocument>, ManifestError> {
        let mut found = Vec::new();
        let parts = cut(text, self.resources_max).map_err(|at| {
            let refusal = self.too_many();
            self.error(refusal.into(), at, None, None)
        })?;
        let several = parts.len() > 1;
        for part in parts {
            let start = part.start;
            let chunk = &text[part];
            let number = found.len() + 1;
            let at_number = |number: usize| (several || number > 1).then_some(number);
            self.has_room(&found, start)?;
            let opens = chunk.trim_start().starts_with(['{', '[']);
            let is_json = format == Some(ResourceFormat::Json) || format.is_none() && opens;
            if !is_json {
                if let Some(ComparedYaml { content, differences }) =
                    yaml::compare(chunk, YamlRules::Kubectl, self.meter())
                        .map_err(|fault| self.error(fault.moved_by(start), start, at_number(number), None))?
                {
                    let range = start..start + chunk.len();
                    found.push(FoundDocument {
                        content,
                        differences: Some(differences),
                        format: ResourceFormat::Yaml,
                        range,
                        number: at_number(number),
                    });
                }
                continue;
            }
            match self.json_values(chunk, found.len()) {
                Ok(values) => {
                    for (content, range) in values {
                        let number = at_number(found.len() + 1);
                        let range = start + range.start..start + range.end;
                        found.push(FoundDocument {
                            content,
                            differences: None,
                            format: ResourceFormat::Json,
                            range,
                            number,
                        });
                    }
                }
                Err((fault, before)) => {
                    // A YAML mapping in braces looks like JSON at first, so the YAML reader has the last word.
                    let is_syntax = matches!(fault.refusal, ManifestRefusal::Syntax { .. });
                    if format.is_none()
                        && is_syntax
                        && let Ok(Some(ComparedYaml { content, differences })) =
                            yaml::compare(chunk, YamlRules::Kubectl, self.meter())
                    {
                        let range = start..start + chunk.len();
                        found.push(FoundDocument {
                            content,
                            differences: Some(differences),
                            format: ResourceFormat::Yaml,
                            range,
                            number: at_number(number),
                        });
                        continue;
                    }
                    return Err(self.error(fault.moved_by(start), start, at_number(number + before), None));
                }
            }
        }
        Ok(found)
    }

    /// Parses consecutive JSON values behind `found` other documents; a fault comes with the number of values before it.
    fn json_values(&self, chunk: &str, found: usize) -> Result<JsonValues, (ManifestFault, usize)> {
        let mut values = Vec::new();
        let mut at = json::space(chunk.as_bytes());
        while at < chunk.len() {
            if found + values.len() == self.resources_max {
                return Err((self.too_many().at(at), values.len()));
            }
            let read = json::read_prefix(&chunk[at..], self.meter());
            let ParsedPrefix { value, end: length } = read.map_err(|fault| (fault.moved_by(at), values.len()))?;
            values.push((value, at..at + length));
            at += length;
            at += json::space(&chunk.as_bytes()[at..]);
            if chunk[at..].starts_with(BYTE_ORDER_MARK) {
                // Another file follows.
                at += BYTE_ORDER_MARK.len();
                at += json::space(&chunk.as_bytes()[at..]);
            }
        }
        Ok(values)
    }
}

type JsonValues = Vec<(Value, Range<usize>)>;

/// Splits a text at the lines `---` and `...`. Directives (`%YAML`) stay with the document that follows them. Returns the
/// offset of the first part that is one too many.
fn cut(text: &str, parts_max: usize) -> Result<Vec<Range<usize>>, usize> {
    let mut parts = Vec::new();
    let mut add = |part: Range<usize>| match is_blank(&text[part.clone()]) {
        true => Ok(()),
        false if parts.len() == parts_max => Err(part.start),
        false => {
            parts.push(part);
            Ok(())
        }
    };
    let mut start = 0;
    let mut line_at = 0;
    for line in text.split_inclusive('\n') {
        let is_marker = |marker: &str| {
            line.strip_prefix(marker)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\t', '\r', '\n']))
        };
        if is_marker("...") {
            add(start..line_at)?;
            start = line_at + 3;
        } else if is_marker("---") && !ends_in_directives(&text[start..line_at]) {
            add(start..line_at)?;
            let rest_is_blank = line[3..].trim().is_empty();
            start = line_at + if rest_is_blank { line.len() } else { 3 };
        }
        line_at += line.len();
    }
    add(start..text.len())?;
    Ok(parts)
}

/// Returns true if a part has nothing but comments.
fn is_blank(part: &str) -> bool {
    part.lines()
        .all(|line| line.trim_start().is_empty() || line.trim_start().starts_with('#'))
}

/// Returns true if a part has directives, and nothing else but comments.
fn ends_in_directives(part: &str) -> bool {
    !is_blank(part) && part.lines().all(|line| line.starts_with('%') || is_blank(line))
}

/// Recognizes HCL by an attribute or block at the beginning. In YAML, `a = b` is a lone scalar, never a mapping.
fn looks_like_hcl(text: &str) -> bool {
    let mut rest = text.trim_start();
    loop {
        let comment = if rest.starts_with('#') || rest.starts_with("//") {
            rest.find('\n')
        } else if rest.starts_with("/*") {
            rest.find("*/").map(|end| end + 1)
        } else {
            break;
        };
        rest = comment.map_or("", |end| &rest[end + 1..]).trim_start();
    }
    let after = rest.trim_start_matches(|c: char| c.is_alphanumeric() || matches!(c, '_' | '-'));
    let has_name = after.len() < rest.len();
    let next = after.trim_start_matches([' ', '\t']);
    // Labels may have no quotes; before a brace, YAML would have a colon.
    let has_labels = || {
        next.split(['{', '\n'])
            .next()
            .is_some_and(|labels| next[labels.len()..].starts_with('{') && !labels.contains(':'))
    };
    has_name && (next.starts_with(['=', '{', '"']) || has_labels())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_is_split_only_at_document_markers() {
        let parts = |text: &str| {
            cut(text, 9)
                .unwrap()
                .into_iter()
                .map(|part| text[part].to_owned())
                .collect::<Vec<_>>()
        };
        assert_eq!(parts("a: 1\n"), ["a: 1\n"]);
        assert_eq!(
            parts("# licence\n---\na: 1\n---\n---\nb: |\n  ---\n  x\n"),
            ["a: 1\n", "b: |\n  ---\n  x\n"]
        );
        assert_eq!(parts("a: 1\n...\nb: 2"), ["a: 1\n", "\nb: 2"]);
        assert_eq!(
            parts("%YAML 1.2\n---\na: 1\n---\nb: 2"),
            ["%YAML 1.2\n---\na: 1\n", "b: 2"]
        );
        assert_eq!(parts("{}\r\n---\r\n{}"), ["{}\r\n", "{}"]);
        assert_eq!(parts("--- {a: 1}\n---x: 1"), [" {a: 1}\n---x: 1"]);
    }

    #[test]
    fn hcl_is_distinguished_from_yaml_by_its_first_words() {
        for text in [
            "kind = 1",
            "# c\n// d\n/* e */ resource \"a\" \"b\" {}",
            "metadata {\n}",
            "resource ConfigMap /* a */ a {\n}",
        ] {
            assert!(looks_like_hcl(text), "{text}");
        }
        for text in [
            "kind: a",
            "# kind = a\nkind: b",
            "{\"a\": 1}",
            "- a",
            "",
            "\"a\" = 1",
            "a b: {c: 1}",
            "a b\n{}",
        ] {
            assert!(!looks_like_hcl(text), "{text}");
        }
    }
}
