//! The result of a template with `env = true`, in the format of HashiCorp's go-envparse.
//!
//! A line is `[export] KEY=VALUE`. A value mixes bare text, `'literal text'` and `"JSON strings"`; a bare `#` begins a comment.

use revoada_scheduler::StringMap;

/// Reads the variables. An error names the line and never shows it, since it may hold a secret.
pub(super) fn parse(text: &str) -> Result<StringMap, String> {
    let mut env = StringMap::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if !line.is_empty() && !line.starts_with('#') {
            let (key, value) = parse_line(line).map_err(|error| format!("error on line {number}: {error}"))?;
            env.insert(key.to_owned(), value);
        }
    }
    Ok(env)
}

fn parse_line(line: &str) -> Result<(&str, String), &'static str> {
    let (key, value) = line.split_once('=').ok_or("missing =")?;
    let key = key.trim_end();
    let key = key.strip_prefix("export ").unwrap_or(key).trim_start();
    if !key.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_') {
        return Err("key must start with [A-Za-z_]");
    }
    if !key
        .chars()
        .all(|letter| letter.is_ascii_alphanumeric() || "_./-".contains(letter))
    {
        return Err("key characters must be [A-Za-z0-9/_.-]");
    }
    let value = parse_value(value.trim_start())?;
    if value.contains('\0') {
        return Err("a value cannot contain a NUL character");
    }
    Ok((key, value))
}

fn parse_value(mut rest: &str) -> Result<String, &'static str> {
    let mut value = String::new();
    loop {
        let (bare, after) = rest.split_at(rest.find(['"', '\'', '#']).unwrap_or(rest.len()));
        if let Some(quoted) = after.strip_prefix('\'') {
            let (literal, after) = quoted.split_once('\'').ok_or("unmatched '")?;
            value.extend([bare, literal]);
            rest = after;
        } else if let Some(inside) = after.strip_prefix('"') {
            let mut is_escaped = false;
            let end = inside.find(|letter| {
                let is_end = letter == '"' && !is_escaped;
                is_escaped = letter == '\\' && !is_escaped;
                is_end
            });
            let (quoted, after) = after.split_at(end.ok_or("unmatched \"")? + 2);
            let text: String =
                serde_json::from_str(quoted).map_err(|_| "invalid escape or control character in quotes")?;
            value.extend([bare, &text]);
            rest = after;
        } else {
            return Ok(value + bare.trim_end());
        }
    }
}
