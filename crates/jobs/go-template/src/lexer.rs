//! Splits a template into text and actions, and each action into tokens.

use crate::value::GoValue;

/// The white space that separates tokens, and that trim markers delete.
const SPACE: [char; 4] = [' ', '\t', '\r', '\n'];

/// A part of an action.
#[derive(Debug, Clone)]
pub(crate) enum ActionToken<'a> {
    /// A keyword or a function, with the fields after it, as in `f.A`.
    Word(&'a str),
    /// `.`, `.A.B`, `$` or `$x.A`.
    Path(&'a str),
    Literal(GoValue),
    Open,
    /// `)`, with the fields after it.
    Close(&'a str),
    Pipe,
    Comma,
    Declare,
    Assign,
}

/// A part of a template.
#[derive(Debug)]
pub(crate) enum TemplatePiece<'a> {
    Text(&'a str),
    Action { line: usize, tokens: Vec<ActionToken<'a>> },
}

/// Splits a template whose actions stand between `left` and `right`. An error begins with its line.
pub(crate) fn split<'a>(mut rest: &'a str, left: &str, right: &str) -> Result<Vec<TemplatePiece<'a>>, String> {
    let (mut pieces, mut line) = (Vec::new(), 1);
    while let Some((text, action)) = rest.split_once(left) {
        line += text.matches('\n').count();
        let trimmed = action.strip_prefix('-').and_then(|after| after.strip_prefix(SPACE));
        pieces.push(TemplatePiece::Text(
            trimmed.map_or(text, |_| text.trim_end_matches(SPACE)),
        ));
        rest = trimmed.unwrap_or(action);
        let tokens = read_action(&mut rest, right).map_err(|error| format!("line {line}: {error}"))?;
        pieces.extend(tokens.map(|tokens| TemplatePiece::Action { line, tokens }));
        line += action[..action.len() - rest.len()].matches('\n').count();
    }
    pieces.push(TemplatePiece::Text(rest));
    Ok(pieces)
}

/// Reads an action with its right delimiter; none for a comment.
fn read_action<'a>(rest: &mut &'a str, right: &str) -> Result<Option<Vec<ActionToken<'a>>>, String> {
    if let Some(comment) = rest.strip_prefix("/*") {
        *rest = comment.split_once("*/").ok_or("unclosed comment")?.1;
        let is_closed = read_end(rest, right);
        return is_closed
            .then_some(None)
            .ok_or_else(|| "comment ends before closing delimiter".into());
    }
    let mut tokens = Vec::new();
    while !read_end(rest, right) {
        tokens.push(read_token(rest)?);
    }
    Ok(Some(tokens))
}

/// Skips white space, and the right delimiter if it follows.
fn read_end(rest: &mut &str, right: &str) -> bool {
    let has_space = rest.starts_with(SPACE);
    *rest = rest.trim_start_matches(SPACE);
    let marked = rest.strip_prefix('-').filter(|_| has_space);
    let trimmed = marked.and_then(|after| after.strip_prefix(right));
    let after = trimmed.map(|after| after.trim_start_matches(SPACE));
    after
        .or_else(|| rest.strip_prefix(right))
        .inspect(|after| *rest = after)
        .is_some()
}

fn read_token<'a>(rest: &mut &'a str) -> Result<ActionToken<'a>, String> {
    let text = *rest;
    let first = text.chars().next().ok_or("unclosed action")?;
    let after = &text[first.len_utf8()..];
    let in_name = |letter: char| letter.is_alphanumeric() || matches!(letter, '_' | '.');
    let name = &text[..text.len() - after.trim_start_matches(in_name).len()];
    let (token, length) = match first {
        '(' => (ActionToken::Open, 1),
        ')' if after.starts_with('.') => (ActionToken::Close(&name[1..]), name.len()),
        ')' => (ActionToken::Close(""), 1),
        '|' => (ActionToken::Pipe, 1),
        ',' => (ActionToken::Comma, 1),
        '=' => (ActionToken::Assign, 1),
        ':' if after.starts_with('=') => (ActionToken::Declare, 2),
        '`' => {
            let raw = after.split_once('`').ok_or("unterminated raw quoted string")?.0;
            (ActionToken::Literal(raw.replace('\r', "").into()), raw.len() + 2)
        }
        '"' | '\'' => {
            *rest = after;
            return read_quoted(rest, first).map(ActionToken::Literal);
        }
        '.' if after.starts_with(|digit: char| digit.is_ascii_digit()) => read_number(text, name.len())?,
        '0'..='9' | '-' | '+' => read_number(text, name.len())?,
        '.' | '$' => (ActionToken::Path(name), name.len()),
        _ if in_name(first) => (word(name), name.len()),
        _ => return Err(format!("unexpected {first:?} in an action")),
    };
    *rest = &text[length..];
    Ok(token)
}

fn word(name: &str) -> ActionToken<'_> {
    match name {
        "true" | "false" => ActionToken::Literal(GoValue::Bool(name == "true")),
        "nil" => ActionToken::Literal(GoValue::Nil),
        _ => ActionToken::Word(name),
    }
}

fn read_number(text: &str, mut length: usize) -> Result<(ActionToken<'_>, usize), String> {
    if text[..length].ends_with(['e', 'E']) && text[length..].starts_with(['+', '-']) {
        length += 1 + text[length + 1..].bytes().take_while(u8::is_ascii_digit).count();
    }
    let number = text[..length].replace('_', "").to_lowercase();
    let unsigned = number.trim_start_matches(['+', '-']);
    let (digits, radix) = match unsigned.split_at_checked(2) {
        Some(("0x", digits)) => (digits, 16),
        Some(("0o", digits)) => (digits, 8),
        Some(("0b", digits)) => (digits, 2),
        _ => (unsigned, if unsigned.starts_with('0') { 8 } else { 10 }),
    };
    let sign = &number[..number.len() - unsigned.len()];
    let whole = i64::from_str_radix(&format!("{sign}{digits}"), radix)
        .ok()
        .map(GoValue::Int);
    let fraction = || {
        number
            .parse()
            .ok()
            .filter(|_| number.contains(['.', 'e']))
            .map(GoValue::Float)
    };
    let value = whole
        .or_else(fraction)
        .ok_or_else(|| format!("bad number syntax: {number:?}"))?;
    Ok((ActionToken::Literal(value), length))
}

/// Reads a string or a character after its opening quote.
fn read_quoted(rest: &mut &str, quote: char) -> Result<GoValue, String> {
    let (mut letters, mut bytes) = (rest.chars(), Vec::new());
    loop {
        match letters.next() {
            None | Some('\n') => return Err("unterminated quoted string".into()),
            Some(letter) if letter == quote => break,
            Some('\\') => read_escape(&mut letters, &mut bytes).ok_or("invalid escape in a quoted string")?,
            Some(letter) => bytes.extend(letter.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    *rest = letters.as_str();
    let text = String::from_utf8_lossy(&bytes);
    if quote == '"' {
        return Ok(text.as_ref().into());
    }
    let letter: char = text.parse().map_err(|_| "malformed character constant")?;
    Ok(GoValue::Int(u32::from(letter).into()))
}

fn read_escape(letters: &mut std::str::Chars<'_>, bytes: &mut Vec<u8>) -> Option<()> {
    let kind = letters.next()?;
    let mut digits =
        |count, radix| (0..count).try_fold(0, |sum, _| Some(sum * radix + letters.next()?.to_digit(radix)?));
    match kind {
        'x' => bytes.push(u8::try_from(digits(2, 16)?).ok()?),
        '0'..='7' => bytes.push(u8::try_from(kind.to_digit(8)? * 64 + digits(2, 8)?).ok()?),
        'u' | 'U' => {
            let letter = char::from_u32(digits(if kind == 'u' { 4 } else { 8 }, 16)?)?;
            bytes.extend(letter.encode_utf8(&mut [0; 4]).bytes());
        }
        _ => bytes.push(b"\x07\x08\x0c\n\r\t\x0b\\'\""["abfnrtv\\'\"".find(kind)?]),
    }
    Some(())
}
