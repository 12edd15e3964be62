//! Parser for unit files, after systemd.syntax(7).
//!
//! A file is parsed into statements, each with its original text: concatenated they are the file again, with its order,
//! repeated keys, continued lines and comments. The semantics are those of systemd's own parser (`config_parse` in its
//! `src/shared/conf-parser.c`). Rejected: a map of sections. It is shorter, and loses all four.

use std::borrow::Cow;

/// Characters that systemd strips from both ends of a line, a key and a value.
const BLANKS: [char; 4] = [' ', '\t', '\n', '\r'];

/// One statement of a unit file, with all of its lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Statement<'a> {
    /// A comment or an empty line.
    Aside {
        /// Original text.
        raw: &'a str,
    },
    /// The header of a section, which may occur several times.
    Section {
        /// Name without the brackets.
        name: &'a str,
        /// Original text.
        raw: &'a str,
    },
    /// A key with a value.
    Entry {
        /// The key.
        key: Cow<'a, str>,
        /// The value; an empty one resets earlier values of the same key. Continued lines are joined by a space.
        value: Cow<'a, str>,
        /// Original text, including comments between continued lines.
        raw: &'a str,
    },
}

impl Statement<'_> {
    /// Returns the original text.
    pub const fn raw(&self) -> &str {
        match self {
            Self::Aside { raw } | Self::Section { raw, .. } | Self::Entry { raw, .. } => raw,
        }
    }
}

/// A line that systemd would ignore with a warning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {what}")]
pub struct UnitSyntaxError {
    /// Line number, from 1.
    pub line: usize,
    /// Description of the problem.
    pub what: &'static str,
}

/// Parses a unit file. The `raw` texts of all statements, concatenated, equal `text`.
///
/// # Errors
/// Returns a [`UnitSyntaxError`] for the first invalid line.
pub fn parse(text: &str) -> Result<Vec<Statement<'_>>, UnitSyntaxError> {
    let mut statements = Vec::new();
    let mut in_section = false;
    let mut rest = text;
    let mut line = 1;
    while !rest.is_empty() {
        let error = |what| UnitSyntaxError { line, what };
        let (length, meaning) = logical_line(rest);
        let (raw, behind) = rest.split_at(length);
        if raw.contains('\0') || raw.trim_end_matches(BLANKS).contains('\r') && has_lone_return(raw) {
            return Err(error("the line contains a NUL or a stray carriage return"));
        }
        let statement = match meaning {
            None => Statement::Aside { raw },
            Some(meaning) => read(raw, meaning, in_section).map_err(error)?,
        };
        in_section |= matches!(statement, Statement::Section { .. });
        statements.push(statement);
        line += raw.matches('\n').count();
        rest = behind;
    }
    Ok(statements)
}

fn has_lone_return(raw: &str) -> bool {
    raw.split('\n').any(|line| line.trim_end_matches('\r').contains('\r'))
}

/// Returns the length of the first line of `text` with its continuations, and their joined text; none for comments and
/// empty lines.
fn logical_line(text: &str) -> (usize, Option<Cow<'_, str>>) {
    let mut length = 0;
    let mut joined: Option<String> = None;
    for raw in text.split_inclusive('\n') {
        length += raw.len();
        let line = raw.trim_end_matches(['\n', '\r']);
        let begins = if length == raw.len() {
            line.trim_start_matches('\u{feff}')
        } else {
            line
        };
        // A comment does not end a continued line; an empty line does.
        match (begins.trim_start_matches(BLANKS).chars().next(), &joined) {
            (None | Some('#' | ';'), None) => return (length, None),
            (Some('#' | ';'), Some(_)) => continue,
            (_, _) => {}
        }
        let so_far = match joined.take() {
            None if !is_continued(begins) => return (length, Some(Cow::Borrowed(begins))),
            None => begins.to_owned(),
            Some(so_far) => so_far + begins,
        };
        if !is_continued(&so_far) {
            return (length, Some(Cow::Owned(so_far)));
        }
        joined = Some(so_far[..so_far.len() - 1].to_owned() + " ");
    }
    (length, joined.map(Cow::Owned))
}

/// Returns true if the line ends in a backslash that is not escaped.
fn is_continued(line: &str) -> bool {
    let backslashes = line.bytes().rev().take_while(|byte| *byte == b'\\').count();
    backslashes % 2 == 1
}

fn read<'a>(raw: &'a str, meaning: Cow<'a, str>, in_section: bool) -> Result<Statement<'a>, &'static str> {
    if meaning.trim_matches(BLANKS).starts_with('[') {
        // A section header cannot be continued: the next line would become part of the name.
        let Cow::Borrowed(line) = meaning else {
            return Err("a section header must not continue on the next line");
        };
        let name = line
            .trim_matches(BLANKS)
            .strip_prefix('[')
            .and_then(|name| name.strip_suffix(']'));
        let name = name.ok_or("missing ']' at the end of the section header")?;
        if name.is_empty() || name.chars().any(|char| char.is_control() || "[]\"'\\".contains(char)) {
            return Err("invalid section name");
        }
        return Ok(Statement::Section { name, raw });
    }
    let split = |text: &str| {
        text.split_once('=')
            .map(|(key, _)| (key.len(), key.trim_matches(BLANKS).is_empty()))
    };
    let (at, is_nameless) = split(&meaning).ok_or("missing '='")?;
    if is_nameless {
        return Err("missing key name before '='");
    }
    if !in_section {
        return Err("assignment outside of a section");
    }
    let trimmed = |text: &str| text.trim_matches(BLANKS).to_owned();
    Ok(match meaning {
        Cow::Borrowed(text) => Statement::Entry {
            key: text[..at].trim_matches(BLANKS).into(),
            value: text[at + 1..].trim_matches(BLANKS).into(),
            raw,
        },
        Cow::Owned(text) => Statement::Entry {
            key: trimmed(&text[..at]).into(),
            value: trimmed(&text[at + 1..]).into(),
            raw,
        },
    })
}

/// Returns the values of a key in all parts of a section, in order.
pub fn values<'s>(statements: &'s [Statement<'_>], section: &str, key: &str) -> Vec<&'s str> {
    let mut inside = false;
    let mut values = Vec::new();
    for statement in statements {
        match statement {
            Statement::Section { name, .. } => inside = *name == section,
            Statement::Entry { key: one, value, .. } if inside && one == key => values.push(&**value),
            Statement::Entry { .. } | Statement::Aside { .. } => {}
        }
    }
    values
}

/// Returns true if there is a section of that name.
pub fn has_section(statements: &[Statement<'_>], section: &str) -> bool {
    let is_it = |statement: &Statement<'_>| matches!(statement, Statement::Section { name, .. } if *name == section);
    statements.iter().any(is_it)
}

/// Appends a line for a key and a value, from which [`parse`] restores both.
///
/// # Errors
/// Returns the problem with the key or the value.
pub fn write_entry(text: &mut String, key: &str, value: &str) -> Result<(), &'static str> {
    let is_key = |char: char| char.is_ascii_alphanumeric() || char == '-' || char == '_';
    if key.is_empty() || !key.chars().all(is_key) {
        return Err("a key must consist of letters, digits, '-' and '_'");
    }
    if value.contains(['\n', '\r', '\0']) {
        return Err("a value must be a single line; for continuation lines, specify the whole unit file in `unit`");
    }
    if value.trim_matches(BLANKS).len() != value.len() {
        return Err("systemd strips leading and trailing whitespace from a value; put it in quotes");
    }
    if is_continued(value) {
        return Err("a trailing backslash would continue the value on the next line");
    }
    for part in [key, "=", value, "\n"] {
        text.push_str(part);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the statements of a file, one a line.
    fn transcript(text: &str) -> String {
        match parse(text) {
            Err(error) => format!("refused: {error}\n"),
            Ok(statements) => statements
                .iter()
                .map(|statement| match statement {
                    Statement::Aside { raw } => format!("aside {raw:?}\n"),
                    Statement::Section { name, .. } => format!("section {name}\n"),
                    Statement::Entry { key, value, .. } => format!("{key} = {value:?}\n"),
                })
                .collect(),
        }
    }

    #[test]
    fn unit_files_say_what_systemd_reads_in_them() {
        let cases = include_str!("testdata/ini.txt");
        let mut found = String::new();
        for case in cases.split("=== ").skip(1) {
            let (title, rest) = case.split_once('\n').unwrap();
            let (text, _) = rest.split_once("--- says\n").unwrap();
            found.push_str(&format!("=== {title}\n{text}--- says\n{}", transcript(text)));
        }
        assert_eq!(found, cases, "\n{found}");
    }

    #[test]
    fn characters_that_end_a_line_for_systemd_only_are_refused() {
        assert_eq!(transcript("[A]\r\nB=1\r\n"), "section A\nB = \"1\"\n");
        for text in ["[A]\nB=1\rC=2\n", "[A]\nB=1\0C=2\n"] {
            assert!(transcript(text).starts_with("refused: line 2"), "{text:?}");
        }
    }

    /// Generates text that often resembles a unit file.
    fn any_text() -> impl Strategy<Value = String> {
        let piece = prop_oneof![
            Just("\n"),
            Just("\\\n"),
            Just("\\"),
            Just("# c"),
            Just(";"),
            Just("[Service]"),
            Just("[X-a b]\n"),
            Just("ExecStart="),
            Just("A = b"),
            Just(" "),
            Just("\r\n"),
            Just("é✓"),
            Just("="),
        ];
        prop::collection::vec(piece, 0..24).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #[test]
        fn a_file_that_is_read_is_there_again_byte_for_byte(text in any_text()) {
            if let Ok(statements) = parse(&text) {
                prop_assert_eq!(statements.iter().map(Statement::raw).collect::<String>(), text);
            }
        }

        #[test]
        fn an_entry_that_is_written_is_read_as_it_was_given(key in "[A-Za-z-]{1,8}", value in "[ -~é]{0,30}") {
            let mut text = "[Service]\n".to_owned();
            if write_entry(&mut text, &key, &value).is_ok() {
                let statements = parse(&text).unwrap();
                prop_assert_eq!(values(&statements, "Service", &key), vec![&*value]);
            }
        }
    }
}
