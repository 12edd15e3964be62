//! The patterns of Traefik 2, such as `{sub:[a-z]+}.example.org` and `/users/{id}`.

/// What a template describes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TemplateKind {
    Host,
    Path,
    PathPrefix,
}

/// Returns true if a text has a variable, which no regular expression has.
pub(super) fn has_variable(text: &str) -> bool {
    let mut after_braces = text.split('{').skip(1);
    after_braces.any(|rest| rest.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_'))
}

/// Returns the regular expression of a template; none if it is no template.
pub(super) fn regex_of(template: &str, kind: TemplateKind) -> Option<String> {
    let is_host = kind == TemplateKind::Host;
    if !is_host && !(template.starts_with('/') && has_variable(template)) {
        return None;
    }
    let (start, any, signs) = if is_host {
        ("(?i)^", "[^.]+", "-_.")
    } else {
        ("^", "[^/]+", "/-._~:@,=!&'")
    };
    let (mut regex, mut rest) = (start.to_owned(), template);
    loop {
        let (literal, variable) = rest.split_at(rest.find('{').unwrap_or(rest.len()));
        if !literal.chars().all(|c| c.is_ascii_alphanumeric() || signs.contains(c)) {
            return None;
        }
        regex += &literal.replace('.', r"\.");
        if variable.is_empty() {
            return Some(regex + if kind == TemplateKind::PathPrefix { "" } else { "$" });
        }
        let mut depth = 0;
        let end = variable.bytes().position(|byte| {
            depth += i32::from(byte == b'{') - i32::from(byte == b'}');
            depth == 0
        })?;
        let pattern = variable[1..end].split_once(':').map_or(any, |(_, pattern)| pattern);
        regex += &format!("(?:{pattern})");
        rest = &variable[end + 1..];
    }
}
