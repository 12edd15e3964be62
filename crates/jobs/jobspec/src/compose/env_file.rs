//! Files with lines `KEY=VALUE`: `.env`, `env_file` and `label_file`.
//!
//! An error names the line and never its text, which may be a secret.

use revoada_core::resource::LossyText;
use revoada_scheduler::StringMap;

use super::fields::ComposeReport;
use super::files::{ComposeEntry, ComposeFiles, read_file};
use super::variables::VariableSubstitution;

/// The syntax of the values in a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum EnvFormat {
    /// They may have quotes, comments and variables.
    Interpolated,
    /// They are taken as they are written.
    Raw,
}

/// A file with variables.
#[derive(Clone, Copy)]
pub struct EnvFile<'a> {
    pub files: &'a dyn ComposeFiles,
    pub path: &'a str,
    pub report: &'a ComposeReport,
}

impl EnvFile<'_> {
    /// Reads the variables of a project, and reports the problems.
    pub fn read_for_project(self, is_required: bool, outer: &StringMap, into: &mut StringMap) {
        // Python's virtual environments are folders with the name `.env`.
        if !is_required && matches!(self.files.read(self.path, true), Ok(ComposeEntry::Folder { .. })) {
            return;
        }
        let read = match read_file(self.files, self.path) {
            Ok(Some(bytes)) => self.parse(&bytes, EnvFormat::Interpolated, outer, into),
            Ok(None) if is_required => Err("does not exist".to_owned()),
            other => other.map(drop),
        };
        read.unwrap_or_else(|why| self.report.problem(self.path, why));
    }

    /// Adds the lines of the file to `into`. Values may use the variables of `outer`, and earlier ones.
    pub fn parse(self, bytes: &[u8], format: EnvFormat, outer: &StringMap, into: &mut StringMap) -> Result<(), String> {
        // Comments may be in any encoding.
        let decoded = LossyText::decode(bytes).map_err(|error| error.to_string())?;
        let (text, is_damaged) = (&*decoded.text, |part: &str| decoded.is_damaged(part));
        let (mut rest, mut spent) = (text.trim_start(), 0);
        let (mut counted, mut number) = (0, 1);
        while !rest.is_empty() {
            let start = text.len() - rest.len();
            number += text[counted..start].matches('\n').count();
            counted = start;
            let at_line = |why: &str| format!("line {number}: {why}");
            let (line, next) = rest.split_once('\n').unwrap_or((rest, ""));
            if line.starts_with('#') {
                rest = next.trim_start();
                continue;
            }
            let separator = line.find(|c| c == '=' || c == ':' && format == EnvFormat::Interpolated);
            let key = &line[..separator.unwrap_or(line.len())];
            let exported = key.strip_prefix("export").filter(|key| key.starts_with([' ', '\t']));
            let key = exported.unwrap_or(key).trim();
            if key.is_empty() || key.contains(char::is_whitespace) {
                return Err(at_line("is not KEY=VALUE"));
            }
            let (value, behind) = match separator {
                None => (outer.get(key).cloned(), next),
                Some(at) if format == EnvFormat::Raw => (Some(line[at + 1..].trim_end_matches('\r').to_owned()), next),
                Some(at) => {
                    let (template, behind) =
                        env_value(&rest[at + 1..]).ok_or_else(|| at_line("a quote is not closed"))?;
                    let lookup = |name: &str| outer.get(name).or(into.get(name)).cloned();
                    let mut substitution = VariableSubstitution::new(&lookup);
                    substitution.bytes = spent;
                    let value = substitution.in_text(&template, 0).map_err(|why| at_line(&why))?;
                    spent = substitution.bytes;
                    for name in substitution.unset {
                        let warning = format!(
                            "the variable {name} is not set, and defaults to an empty string; if the $ is part of the \
                             value of {key}, put that value in single quotes"
                        );
                        self.report.warning(self.path, at_line(&warning));
                    }
                    (Some(value), behind)
                }
            };
            if is_damaged(key) || value.as_deref().is_some_and(is_damaged) {
                return Err(at_line("is not UTF-8; save the file as UTF-8"));
            }
            into.extend(value.map(|value| (key.to_owned(), value)));
            rest = behind.trim_start();
        }
        Ok(())
    }
}

/// Splits a text behind its first value, which it returns without quotes and with `$$` for each literal dollar sign.
fn env_value(text: &str) -> Option<(String, &str)> {
    let quoted = text.trim_start_matches([' ', '\t']);
    let Some(quote) = quoted.chars().next().filter(|first| matches!(first, '"' | '\'')) else {
        let (line, rest) = text.split_once('\n').unwrap_or((text, ""));
        let value = line.split_once(" #").map_or(line, |(value, _)| value);
        return Some((value.trim().to_owned(), rest));
    };
    let (mut value, mut letters) = (String::new(), quoted[1..].chars());
    loop {
        match letters.next()? {
            letter if letter == quote => return Some((value, letters.as_str())),
            '$' if quote == '\'' => value.push_str("$$"),
            '\\' if letters.as_str().starts_with(quote) => value.extend(letters.next()),
            '\\' if quote == '"' => match letters.next()? {
                'n' => value.push('\n'),
                'r' => value.push('\r'),
                't' => value.push('\t'),
                '$' => value.push_str("$$"),
                '\\' => value.push('\\'),
                other => value.extend(['\\', other]),
            },
            letter => value.push(letter),
        }
    }
}
