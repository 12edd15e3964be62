//! Variables: `${…}` in the values of a Compose file.

use revoada_scheduler::StringMap;
use serde_json::Value;

use super::ComposeInput;
use super::env_file::EnvFile;
use super::fields::ComposeReport;
use super::limits::{DEPTH_MAX, EXPANDED_BYTES_MAX};

/// Returns the variables of a project: those of the environment, and then those of `.env`.
pub fn of_project(input: ComposeInput<'_>, report: &ComposeReport) -> StringMap {
    let file = EnvFile {
        files: input.files,
        path: input.env_file.unwrap_or(".env"),
        report,
    };
    let mut variables = StringMap::new();
    file.read_for_project(input.env_file.is_some(), input.environment, &mut variables);
    variables.extend(input.environment.clone());
    variables
}

/// Replaces the variables in all values of a file. Messages begin with `origin`.
pub fn substitute_all(file: &mut Value, origin: &str, variables: &StringMap, report: &ComposeReport) {
    let lookup = |name: &str| variables.get(name).cloned();
    let mut substitution = VariableSubstitution::new(&lookup);
    for (key, value) in file.as_object_mut().into_iter().flatten() {
        // Extensions count only where an alias has copied them.
        if !key.starts_with("x-") {
            substitution.in_tree(value, &format!("{origin}{key}"), report);
        }
    }
}

/// Replaces the variables in one text.
pub fn substitute(text: &str, variables: &StringMap) -> Result<String, String> {
    VariableSubstitution::new(&|name| variables.get(name).cloned()).in_text(text, 0)
}

/// The replacement of variables in the texts of one file.
pub struct VariableSubstitution<'a> {
    lookup: &'a dyn Fn(&str) -> Option<String>,
    /// The variables that were used without a value or a default.
    pub unset: Vec<String>,
    /// The size of all values that were put in.
    pub bytes: usize,
}

impl<'a> VariableSubstitution<'a> {
    pub const fn new(lookup: &'a dyn Fn(&str) -> Option<String>) -> Self {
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

    pub fn in_text(&mut self, text: &str, depth: usize) -> Result<String, String> {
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
