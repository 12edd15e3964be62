//! The regular expressions that users write. They have a limited size, and run in time linear in their input.

use std::borrow::Cow;

use regex_lite::{Regex, RegexBuilder};

/// The longest regular expression.
const TEXT_BYTES_MAX: usize = 1_024;
/// The most memory for the program of one.
const PROGRAM_BYTES_MAX: usize = 1 << 16;
/// The most matches that are replaced in one text. Each search is linear, but may read the whole rest of the text.
const REPLACEMENTS_MAX: usize = 64;
/// The longest result of a replacement.
const REPLACED_BYTES_MAX: usize = 64 << 10;

/// Compiles a regular expression; none if it is invalid or too large.
pub fn compile_regex(text: &str) -> Option<Regex> {
    let build = || RegexBuilder::new(text).size_limit(PROGRAM_BYTES_MAX).build().ok();
    (text.len() <= TEXT_BYTES_MAX).then(build)?
}

/// Replaces all matches. Returns none if there are very many, or the result is very long.
pub fn replace_matches<'a>(regex: &Regex, text: &'a str, replacement: &str) -> Option<Cow<'a, str>> {
    let (mut result, mut end, mut count) = (String::new(), 0, 0);
    let references = replacement.matches('$').count();
    for groups in regex.captures_iter(text) {
        let found = groups.get(0)?;
        count += 1;
        // Each reference may stand for the whole match.
        if count > REPLACEMENTS_MAX || references * found.len() > 16 * REPLACED_BYTES_MAX {
            return None;
        }
        result += &text[end..found.start()];
        groups.expand(replacement, &mut result);
        end = found.end();
        if result.len() > REPLACED_BYTES_MAX {
            return None;
        }
    }
    Some(if count == 0 {
        text.into()
    } else {
        (result + &text[end..]).into()
    })
}

/// Returns a text with which every match begins at the start of the input, perhaps in another case. It may be empty.
pub fn literal_start(regex: &str) -> &str {
    let Some(rest) = regex.strip_prefix("(?i)").unwrap_or(regex).strip_prefix('^') else {
        return "";
    };
    let is_literal = |c: char| c.is_ascii_alphanumeric() || "/-_~:@,=!&'".contains(c);
    let (start, rest) = rest.split_at(rest.find(|c| !is_literal(c)).unwrap_or(rest.len()));
    if may_have_alternative(rest) {
        ""
    } else if rest.starts_with(['?', '*', '{']) || rest.starts_with('+') && rest.len() > 1 {
        &start[..start.len().saturating_sub(1)]
    } else {
        start
    }
}

/// Returns true unless every `|` is certainly within parentheses.
fn may_have_alternative(regex: &str) -> bool {
    let (mut depth, mut is_in_class, mut bytes) = (0_usize, false, regex.bytes().peekable());
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => drop(bytes.next()),
            // Classes within classes, and comments, have rules of their own.
            b'[' if is_in_class => return regex.contains('|'),
            b'#' => return regex.contains('|'),
            b'[' => {
                is_in_class = true;
                bytes.next_if_eq(&b'^');
                bytes.next_if_eq(&b']');
            }
            b']' => is_in_class = false,
            _ if is_in_class => {}
            b'(' => depth += 1,
            b')' => depth = depth.saturating_sub(1),
            b'|' if depth == 0 => return true,
            _ => {}
        }
    }
    false
}

/// Replaces the variables of nginx in a text, such as `$host` and `${host}`. Returns none if `value` does not know one.
pub fn expand_variables(text: &str, value: impl Fn(&str) -> Option<String>) -> Option<String> {
    let mut parts = text.split('$');
    let mut result = parts.next()?.to_owned();
    for part in parts {
        let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let (name, rest) = match part.strip_prefix('{') {
            Some(braced) => braced.split_once('}')?,
            None if part.starts_with(|c: char| c.is_ascii_digit()) => part.split_at(1),
            None => part.split_at(part.find(|c| !is_name(c)).unwrap_or(part.len())),
        };
        result += &(value(name)? + rest);
    }
    Some(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_expressions_and_endless_replacements_are_refused() {
        assert!(compile_regex(&"a".repeat(1_025)).is_none() && compile_regex("((a{99}){99}){99}").is_none());
        let long = "a".repeat(32 << 10);
        // A backtracking engine would never finish.
        assert!(!compile_regex("^(a+)+b").unwrap().is_match(&long));
        let each = compile_regex("a").unwrap();
        assert_eq!(replace_matches(&each, "/a/ab", "x$0").unwrap(), "/xa/xab");
        assert_eq!(replace_matches(&each, &long, "b"), None);
        assert_eq!(replace_matches(&compile_regex("a+").unwrap(), &long, "$0$0$0"), None);
    }

    #[test]
    fn the_literal_start_ends_before_anything_optional() {
        for (regex, start) in [
            ("^/api/v[0-9]", "/api/v"),
            ("(?i)^/api(/|$)(.*)", "/api"),
            ("^/apis?", "/api"),
            ("^/ab{0,1}", "/a"),
            ("^/a|/b", ""),
            ("^/a[(]|/b", ""),
            ("^/a[](]|/b", ""),
            (r"^/a\(|/b", ""),
            ("^/a[[:alpha:](]|/b", ""),
            ("/a", ""),
        ] {
            assert_eq!(literal_start(regex), start, "{regex}");
        }
    }
}
