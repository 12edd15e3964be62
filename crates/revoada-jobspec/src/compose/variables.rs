//! Variables: `${…}` in the values of a Compose file, and the files `.env` and `env_file`.

use revoada_scheduler::StringMap;
use serde_json::Value;

use super::ComposeInput;
use super::fields::ComposeReport;
use super::files::{ComposeEntry, read_file};
use super::limits::{DEPTH_MAX, EXPANDED_BYTES_MAX};

/// Returns the variables of a project: those of the environment, and then those of `.env`.
pub fn of_project(input: ComposeInput<'_>, report: &ComposeReport) -> StringMap {
    let path = input.env_file.unwrap_or(".env");
    // Python's virtual environments are folders with that name.
    let is_folder = || matches!(input.files.read(path, true), Ok(ComposeEntry::Folder(_)));
    let mut variables = StringMap::new();
    let read = match read_file(input.files, path) {
        Ok(Some(bytes)) => parse_env_file(&bytes, input.environment, &mut variables),
        Ok(None) if input.env_file.is_some() => Err("does not exist".to_owned()),
        Err(why) if input.env_file.is_some() || !is_folder() => Err(why),
        _ => Ok(()),
    };
    if let Err(why) = read {
        report.problem(path, why);
    }
    variables.extend(input.environment.clone());
    variables
}

/// Replaces the variables in all values of a file.
pub fn substitute_all(file: &mut Value, variables: &StringMap, report: &ComposeReport) {
    let lookup = |name: &str| variables.get(name).cloned();
    let mut substitution = VariableSubstitution::new(&lookup);
    for (key, value) in file.as_object_mut().into_iter().flatten() {
        // Extensions count only where an alias has copied them.
        if !key.starts_with("x-") {
            substitution.in_tree(value, key, report);
        }
    }
}

/// Replaces the variables in one text.
pub fn substitute(text: &str, variables: &StringMap) -> Result<String, String> {
    VariableSubstitution::new(&|name| variables.get(name).cloned()).in_text(text, 0)
}

struct VariableSubstitution<'a> {
    lookup: &'a dyn Fn(&str) -> Option<String>,
    /// The variables that were used without a value or a default.
    unset: Vec<String>,
    /// The size of all values that were put in.
    bytes: usize,
}

impl<'a> VariableSubstitution<'a> {
    const fn new(lookup: &'a dyn Fn(&str) -> Option<String>) -> Self {
        let unset = Vec::new();
        Self {
            lookup,
            unset,
            bytes: 0,
        }
    }

    fn in_tree(&mut self, value: &mut Value, path: &str, report: &ComposeReport) {
        match value {
            Value::String(text) => {
                match self.in_text(text, 0) {
                    Ok(replaced) => *text = replaced,
                    Err(why) => report.problem(path, why),
                }
                for name in self.unset.drain(..) {
                    report.warning(
                        path,
                        format!("the variable {name} is not set, and defaults to an empty string"),
                    );
                }
            }
            Value::Array(items) => {
                for (index, item) in items.iter_mut().enumerate() {
                    self.in_tree(item, &format!("{path}[{index}]"), report);
                }
            }
            Value::Object(fields) => {
                for (key, field) in fields {
                    self.in_tree(field, &format!("{path}.{key}"), report);
                }
            }
            _ => {}
        }
    }

    fn in_text(&mut self, text: &str, depth: usize) -> Result<String, String> {
        if depth > DEPTH_MAX {
            return Err(format!("${{…}} is nested more than {DEPTH_MAX} levels deep"));
        }
        let (mut replaced, mut rest) = (String::new(), text);
        while let Some((before, behind)) = rest.split_once('$') {
            replaced.push_str(before);
            let name = leading_name(behind);
            let (value, length) = if let Some(inner) = behind.strip_prefix('{') {
                let end = closing_brace(inner).ok_or("a ${ has no }; write $$ for a dollar sign")?;
                (self.braced(&inner[..end], depth)?, end + 2)
            } else if name.is_empty() {
                ("$".to_owned(), usize::from(behind.starts_with('$')))
            } else {
                (self.braced(name, depth)?, name.len())
            };
            self.bytes += value.len();
            if self.bytes > EXPANDED_BYTES_MAX {
                return Err(format!("the variables expand to more than {EXPANDED_BYTES_MAX} bytes"));
            }
            replaced.push_str(&value);
            rest = &behind[length..];
        }
        Ok(replaced + rest)
    }

    /// Evaluates the text between the braces.
    fn braced(&mut self, inner: &str, depth: usize) -> Result<String, String> {
        let name = leading_name(inner);
        let invalid = || format!("${{{name}…}} is not a valid variable; write $$ for a dollar sign");
        if name.is_empty() {
            return Err(invalid());
        }
        let (value, rest) = ((self.lookup)(name), &inner[name.len()..]);
        if rest.is_empty() {
            self.unset.extend(value.is_none().then(|| name.to_owned()));
            return Ok(value.unwrap_or_default());
        }
        // With a colon, an empty value counts as none.
        let (value, rest) = match rest.strip_prefix(':') {
            Some(rest) => (value.filter(|value| !value.is_empty()), rest),
            None => (value, rest),
        };
        match (rest.split_at_checked(1).ok_or_else(invalid)?, value) {
            (("-" | "?", _), Some(value)) => Ok(value),
            (("-", other), None) | (("+", other), Some(_)) => self.in_text(other, depth + 1),
            (("+", _), None) => Ok(String::new()),
            (("?", ""), None) => Err(format!("the variable {name} is required")),
            (("?", message), None) => Err(format!("the variable {name} is required: {message}")),
            _ => Err(invalid()),
        }
    }
}

fn leading_name(text: &str) -> &str {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return "";
    }
    &text[..text
        .find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .unwrap_or(text.len())]
}

fn closing_brace(text: &str) -> Option<usize> {
    let mut open = 1_usize;
    text.bytes().position(|byte| {
        open = open + usize::from(byte == b'{') - usize::from(byte == b'}');
        open == 0
    })
}

/// Adds the lines `KEY=VALUE` of a file to `into`. Values may use the variables of `outer`, and earlier ones. An error names
/// the line and never its text, which may be a secret.
pub fn parse_env_file(bytes: &[u8], outer: &StringMap, into: &mut StringMap) -> Result<(), String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "the file is not UTF-8")?;
    let (mut rest, mut spent) = (text.trim_start_matches('\u{feff}').trim_start(), 0);
    while !rest.is_empty() {
        let start = text.len() - rest.len();
        let at_line = |why: &str| format!("line {}: {why}", text[..start].matches('\n').count() + 1);
        let (line, next) = rest.split_once('\n').unwrap_or((rest, ""));
        if line.starts_with('#') {
            rest = next.trim_start();
            continue;
        }
        let separator = line.find(['=', ':']);
        let key = &line[..separator.unwrap_or(line.len())];
        let key = key.strip_prefix("export ").unwrap_or(key).trim();
        if key.is_empty() || key.contains(char::is_whitespace) {
            return Err(at_line("is not KEY=VALUE"));
        }
        let (value, behind) = match separator {
            None => (outer.get(key).cloned(), next),
            Some(at) => {
                let (template, behind) = env_value(&rest[at + 1..]).ok_or_else(|| at_line("a quote is not closed"))?;
                let lookup = |name: &str| outer.get(name).or(into.get(name)).cloned();
                let mut substitution = VariableSubstitution::new(&lookup);
                substitution.bytes = spent;
                let value = substitution.in_text(&template, 0).map_err(|why| at_line(&why))?;
                spent = substitution.bytes;
                (Some(value), behind)
            }
        };
        into.extend(value.map(|value| (key.to_owned(), value)));
        rest = behind.trim_start();
    }
    Ok(())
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
