//! The functions of templates: Go's, those of consul-template that touch nothing outside, and a few of Sprig's.
//!
//! A function gets as many arguments as its row allows. One whose result can be far larger than its arguments checks the size
//! before it builds the result.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, STANDARD, URL_SAFE};
use md5::Digest as _;
use regex_lite::{Regex, RegexBuilder};
use revoada_core::go_syntax::{parse_bool, query_escape};
use ring::{digest, hmac};

use crate::formats;
use crate::host::{HostName, HostNames};
use crate::limits::{NESTING_MAX, REGEX_BYTES_MAX, REGEX_INPUT_BYTES_MAX, STEP_BYTES};
use crate::value::GoValue::{Bool, Float, Int, List, Map, Nil, Text};
use crate::value::{Evaluated, GoValue, require_room};

/// A function with the numbers of arguments that it takes.
#[derive(Clone, Copy)]
pub(crate) struct TemplateFunction {
    pub name: &'static str,
    least: usize,
    most: usize,
    pub body: FunctionBody,
}

/// The code of a function.
#[derive(Clone, Copy)]
pub(crate) enum FunctionBody {
    /// Returns the first argument with this truth without evaluating the others, or else the last one.
    FirstThatIs(bool),
    /// Looks into a value, in a time that does not depend on its size.
    Lookup(fn(&[GoValue]) -> Evaluated),
    Pure(fn(&[GoValue]) -> Evaluated),
    /// The host runs it.
    OfHost,
}

const ANY: usize = usize::MAX;

const fn row(name: &'static str, least: usize, most: usize, body: FunctionBody) -> TemplateFunction {
    TemplateFunction {
        name,
        least,
        most,
        body,
    }
}

const fn pure(name: &'static str, count: usize, apply: fn(&[GoValue]) -> Evaluated) -> TemplateFunction {
    row(name, count, count, FunctionBody::Pure(apply))
}

const fn variadic(name: &'static str, least: usize, apply: fn(&[GoValue]) -> Evaluated) -> TemplateFunction {
    row(name, least, ANY, FunctionBody::Pure(apply))
}

static FUNCTIONS: &[TemplateFunction] = &[
    // Go's.
    row("and", 1, ANY, FunctionBody::FirstThatIs(false)),
    row("or", 1, ANY, FunctionBody::FirstThatIs(true)),
    row("not", 1, 1, FunctionBody::Lookup(|a| Ok(Bool(!a[0].is_true())))),
    row("len", 1, 1, FunctionBody::Lookup(|a| length(&a[0]).map(GoValue::count))),
    row(
        "index",
        1,
        ANY,
        FunctionBody::Lookup(|a| a[1..].iter().try_fold(a[0].clone(), index)),
    ),
    row("slice", 1, 3, FunctionBody::Pure(slice)),
    variadic("eq", 2, |a| {
        a[1..]
            .iter()
            .try_fold(false, |any, b| Ok(any || a[0].equals(b)?))
            .map(Bool)
    }),
    pure("ne", 2, |a| Ok(Bool(!a[0].equals(&a[1])?))),
    pure("lt", 2, |a| Ok(Bool(a[0].compare(&a[1])?.is_lt()))),
    pure("le", 2, |a| Ok(Bool(a[0].compare(&a[1])?.is_le()))),
    pure("gt", 2, |a| Ok(Bool(a[0].compare(&a[1])?.is_gt()))),
    pure("ge", 2, |a| Ok(Bool(a[0].compare(&a[1])?.is_ge()))),
    variadic("print", 0, |a| Ok(formats::print(a).into())),
    variadic("println", 0, |a| Ok(format!("{}\n", join(" ", a)?).into())),
    variadic("printf", 1, |a| formats::printf(a[0].text()?, &a[1..])),
    variadic("urlquery", 0, |a| Ok(query_escape(&formats::print(a)).into())),
    variadic("html", 0, |a| Ok(escape(&formats::print(a), html_entity))),
    variadic("js", 0, |a| Ok(escape(&formats::print(a), js_escape))),
    // Strings.
    pure("toLower", 1, |a| Ok(a[0].text()?.to_lowercase().into())),
    pure("toUpper", 1, |a| Ok(a[0].text()?.to_uppercase().into())),
    pure("toTitle", 1, |a| Ok(title(a[0].text()?).into())),
    pure("trimSpace", 1, |a| Ok(a[0].text()?.trim().into())),
    pure("trim", 2, |a| {
        let cut: std::collections::BTreeSet<char> = a[0].text()?.chars().collect();
        Ok(a[1].text()?.trim_matches(|letter| cut.contains(&letter)).into())
    }),
    pure("trimPrefix", 2, |a| {
        Ok(a[1].text()?.strip_prefix(a[0].text()?).unwrap_or(a[1].text()?).into())
    }),
    pure("trimSuffix", 2, |a| {
        Ok(a[1].text()?.strip_suffix(a[0].text()?).unwrap_or(a[1].text()?).into())
    }),
    pure("replaceAll", 3, |a| replace(a[2].text()?, a[0].text()?, a[1].text()?)),
    pure("split", 2, |a| split(a[0].text()?, a[1].text()?.trim())),
    pure("splitToMap", 3, |a| {
        split_to_map(a[0].text()?, a[1].text()?, a[2].text()?)
    }),
    pure("join", 2, |a| join(a[0].text()?, a[1].items()?)),
    pure("indent", 2, |a| indent(a[0].size()?, a[1].text()?)),
    pure("regexMatch", 2, |a| {
        Ok(Bool(regex(&a[0], &a[1])?.is_match(a[1].text()?)))
    }),
    pure("regexReplaceAll", 3, |a| {
        regex_replace(&regex(&a[0], &a[2])?, a[1].text()?, a[2].text()?)
    }),
    // Conversions.
    pure("parseBool", 1, |a| {
        parsed(&a[0], "false", |text| parse_bool(text).map(Bool))
    }),
    pure("parseInt", 1, |a| parsed(&a[0], "0", |text| text.parse().ok().map(Int))),
    pure("parseUint", 1, |a| {
        parsed(&a[0], "0", |text| text.parse().ok().filter(|n| *n >= 0).map(Int))
    }),
    pure("parseFloat", 1, |a| {
        parsed(&a[0], "0", |text| text.parse().ok().map(Float))
    }),
    pure("parseJSON", 1, |a| formats::parse_json(a[0].text()?)),
    pure("toJSON", 1, |a| Ok(formats::json(&a[0], false, true))),
    pure("toJSONPretty", 1, |a| Ok(formats::json(&a[0], true, true))),
    pure("toUnescapedJSON", 1, |a| Ok(formats::json(&a[0], false, false))),
    pure("toUnescapedJSONPretty", 1, |a| Ok(formats::json(&a[0], true, false))),
    pure("toYAML", 1, |a| Ok(formats::yaml(&a[0]))),
    pure("base64Encode", 1, |a| Ok(STANDARD.encode(a[0].text()?).into())),
    pure("base64URLEncode", 1, |a| Ok(URL_SAFE.encode(a[0].text()?).into())),
    pure("base64Decode", 1, |a| decode(&STANDARD, a[0].text()?)),
    pure("base64URLDecode", 1, |a| decode(&URL_SAFE, a[0].text()?)),
    pure("md5sum", 1, |a| Ok(hex::encode(md5::Md5::digest(a[0].text()?)).into())),
    pure("sha256Hex", 1, |a| {
        Ok(hex::encode(digest::digest(&digest::SHA256, a[0].text()?.as_bytes()).as_ref()).into())
    }),
    pure("hmacSHA256Hex", 2, |a| {
        let key = hmac::Key::new(hmac::HMAC_SHA256, a[1].text()?.as_bytes());
        Ok(hex::encode(hmac::sign(&key, a[0].text()?.as_bytes()).as_ref()).into())
    }),
    // Numbers. The last argument is the left operand, since it comes from the pipe.
    pure("add", 2, |a| calculate(a, i64::checked_add, |x, y| x + y)),
    pure("subtract", 2, |a| calculate(a, i64::checked_sub, |x, y| x - y)),
    pure("multiply", 2, |a| calculate(a, i64::checked_mul, |x, y| x * y)),
    pure("divide", 2, |a| calculate(a, i64::checked_div, |x, y| x / y)),
    pure("modulo", 2, |a| calculate(a, i64::checked_rem, |x, y| x % y)),
    pure("minimum", 2, |a| calculate(a, |x, y| Some(x.min(y)), f64::min)),
    pure("maximum", 2, |a| calculate(a, |x, y| Some(x.max(y)), f64::max)),
    // Lists and maps.
    row("loop", 1, 2, FunctionBody::Pure(count_up)),
    pure("contains", 2, |a| contains(&a[1], &a[0])),
    pure("in", 2, |a| contains(&a[0], &a[1])),
    pure("containsAll", 2, |a| {
        Ok(Bool(count_contained(a)? == a[0].items()?.len()))
    }),
    pure("containsNotAll", 2, |a| {
        Ok(Bool(count_contained(a)? != a[0].items()?.len()))
    }),
    pure("containsAny", 2, |a| Ok(Bool(count_contained(a)? > 0))),
    pure("containsNone", 2, |a| Ok(Bool(count_contained(a)? == 0))),
    pure("byTag", 1, |a| by_tag(a[0].items()?)),
    pure("explodeMap", 1, |a| {
        explode(
            a[0].entries()?.iter().map(|(key, item)| (key.as_str(), item)).collect(),
            0,
        )
    }),
    // Sprig's.
    variadic("sprig_list", 0, |a| Ok(List(a.into()))),
    variadic("sprig_dict", 0, |a| {
        let entry = |pair: &[GoValue]| (pair[0].to_string(), pair.get(1).cloned().unwrap_or_else(|| "".into()));
        Ok(GoValue::map(a.chunks(2).map(entry).collect()))
    }),
    pure("sprig_append", 2, |a| {
        Ok(List([a[0].items()?, &a[1..]].concat().into()))
    }),
    pure("sprig_first", 1, |a| Ok(a[0].items()?.first().cloned().unwrap_or(Nil))),
    pure("sprig_last", 1, |a| Ok(a[0].items()?.last().cloned().unwrap_or(Nil))),
    pure("sprig_keys", 1, |a| {
        Ok(List(a[0].entries()?.keys().map(|key| key.as_str().into()).collect()))
    }),
    pure("sprig_hasKey", 2, |a| {
        Ok(Bool(a[0].entries()?.contains_key(a[1].text()?)))
    }),
    pure("sprig_default", 2, |a| {
        Ok(a[usize::from(a[1].is_true() && a[1].text() != Ok(""))].clone())
    }),
    pure("sprig_ternary", 3, |a| Ok(a[usize::from(!a[2].is_true())].clone())),
    pure("sprig_toString", 1, |a| Ok(a[0].to_string().into())),
    pure("sprig_quote", 1, |a| Ok(formats::quote(&a[0].to_string()).into())),
    pure("sprig_squote", 1, |a| Ok(format!("'{}'", a[0]).into())),
    pure("sprig_contains", 2, |a| Ok(Bool(a[1].text()?.contains(a[0].text()?)))),
    pure("sprig_hasPrefix", 2, |a| {
        Ok(Bool(a[1].text()?.starts_with(a[0].text()?)))
    }),
    pure("sprig_hasSuffix", 2, |a| Ok(Bool(a[1].text()?.ends_with(a[0].text()?)))),
    pure("sprig_empty", 1, |a| Ok(Bool(!a[0].is_true()))),
    variadic("sprig_coalesce", 0, |a| {
        Ok(a.iter().find(|value| value.is_true()).cloned().unwrap_or(Nil))
    }),
    pure("sprig_splitList", 2, |a| match a[1].text()? {
        "" => Ok(GoValue::list(vec!["".into()])),
        text => split(a[0].text()?, text),
    }),
    pure("sprig_repeat", 2, |a| {
        require_room(a[0].size()?.saturating_mul(a[1].text()?.len()))?;
        Ok(a[1].text()?.repeat(a[0].size()?).into())
    }),
    pure("sprig_int", 1, |a| Ok(Int(sprig_int(&a[0])))),
    variadic("sprig_add", 0, |a| {
        Ok(Int(a.iter().map(sprig_int).fold(0, i64::wrapping_add)))
    }),
    pure("sprig_sub", 2, |a| {
        Ok(Int(sprig_int(&a[0]).wrapping_sub(sprig_int(&a[1]))))
    }),
    variadic("sprig_mul", 1, |a| {
        Ok(Int(a.iter().map(sprig_int).fold(1, i64::wrapping_mul)))
    }),
    pure("sprig_nindent", 2, |a| {
        indent(a[0].size()?, &format!("\n{}", a[1].text()?))
    }),
];

/// Sprig's names of functions that consul-template has too.
const SPRIG_ALIASES: [(&str, &str); 17] = [
    ("atoi", "sprig_int"),
    ("int64", "sprig_int"),
    ("sha256sum", "sha256Hex"),
    ("upper", "toUpper"),
    ("lower", "toLower"),
    ("title", "toTitle"),
    ("trim", "trimSpace"),
    ("trimAll", "trim"),
    ("trimPrefix", "trimPrefix"),
    ("trimSuffix", "trimSuffix"),
    ("replace", "replaceAll"),
    ("join", "join"),
    ("indent", "indent"),
    ("b64enc", "base64Encode"),
    ("b64dec", "base64Decode"),
    ("toJson", "toJSON"),
    ("fromJson", "parseJSON"),
];

/// Returns the function with this name, or the reason why there is none.
pub(crate) fn named(name: &str, of_host: HostNames) -> Result<TemplateFunction, String> {
    let alias = SPRIG_ALIASES
        .iter()
        .find(|alias| name.strip_prefix("sprig_") == Some(alias.0));
    let wanted = alias.map_or(name, |alias| alias.1);
    if let Some(function) = FUNCTIONS.iter().find(|function| function.name == wanted) {
        return Ok(*function);
    }
    match of_host(name) {
        Some(HostName::Function { name, least, most }) => Ok(row(name, least, most, FunctionBody::OfHost)),
        Some(HostName::Disabled(reason)) => Err(format!("function {name:?} is disabled: {reason}")),
        None => Err(format!("function {name:?} not defined")),
    }
}

impl TemplateFunction {
    /// Refuses a number of arguments that it does not take.
    pub fn check_count(&self, count: usize) -> Result<(), String> {
        let wanted = match (self.least, self.most) {
            (least, most) if (least..=most).contains(&count) => return Ok(()),
            (least, ANY) => format!("at least {least}"),
            (least, most) if least == most => least.to_string(),
            (least, most) => format!("{least} to {most}"),
        };
        Err(format!(
            "wrong number of args for {}: want {wanted} got {count}",
            self.name
        ))
    }
}

/// Converts a value as Sprig does, to which anything that is no number is 0.
fn sprig_int(value: &GoValue) -> i64 {
    match value {
        Int(number) => *number,
        Float(number) => *number as i64,
        Bool(flag) => (*flag).into(),
        other => other.text().ok().and_then(|text| text.parse().ok()).unwrap_or(0),
    }
}

fn length(value: &GoValue) -> Result<usize, String> {
    match value {
        List(items) => Ok(items.len()),
        Map(map) => Ok(map.entries.len()),
        Nil => Ok(0),
        _ => value.text().map(str::len),
    }
}

fn index(value: GoValue, key: &GoValue) -> Evaluated {
    let found = match &value {
        Map(map) => Some(map.entries.get(key.text()?).cloned().unwrap_or_else(|| map.zero())),
        List(items) => items.get(key.size()?).cloned(),
        Text(text) => text.as_bytes().get(key.size()?).map(|byte| Int((*byte).into())),
        _ => return Err(format!("can't index item of type {}", value.kind())),
    };
    found.ok_or_else(|| format!("index out of range: {key}"))
}

fn slice(a: &[GoValue]) -> Evaluated {
    let range = a.get(1).map_or(Ok(0), GoValue::size)?..a.get(2).map_or_else(|| length(&a[0]), GoValue::size)?;
    let part = match &a[0] {
        List(items) => items.get(range).map(|items| List(items.into())),
        other => other.text()?.get(range).map(GoValue::from),
    };
    part.ok_or_else(|| "slice index out of range".into())
}

fn escape(text: &str, replacement: fn(char) -> Option<String>) -> GoValue {
    let mut escaped = String::new();
    for letter in text.chars() {
        match replacement(letter) {
            Some(replacement) => escaped += &replacement,
            None => escaped.push(letter),
        }
    }
    escaped.into()
}

fn html_entity(letter: char) -> Option<String> {
    Some(["&lt;", "&gt;", "&amp;", "&#39;", "&#34;"]["<>&'\"".find(letter)?].into())
}

fn js_escape(letter: char) -> Option<String> {
    if "\\'\"".contains(letter) {
        return Some(format!("\\{letter}"));
    }
    (letter.is_control() || "<>&=\u{2028}\u{2029}".contains(letter)).then(|| format!("\\u{:04X}", u32::from(letter)))
}

fn title(text: &str) -> String {
    let (mut titled, mut in_word) = (String::new(), false);
    for letter in text.chars() {
        if in_word {
            titled.push(letter);
        } else {
            titled.extend(letter.to_uppercase());
        }
        in_word = letter.is_alphanumeric() || letter == '_';
    }
    titled
}

fn replace(text: &str, old: &str, new: &str) -> Evaluated {
    require_room(text.matches(old).count().saturating_mul(new.len()))?;
    Ok(text.replace(old, new).into())
}

fn split(separator: &str, text: &str) -> Evaluated {
    let parts = text
        .split(separator)
        .filter(|part| !(text.is_empty() || separator.is_empty() && part.is_empty()));
    require_room(parts.clone().count().saturating_mul(STEP_BYTES))?;
    Ok(List(parts.map(GoValue::from).collect()))
}

fn split_to_map(outer: &str, inner: &str, text: &str) -> Evaluated {
    let pairs = text.trim().split(outer).filter_map(|pair| pair.split_once(inner));
    Ok(GoValue::map(
        pairs.map(|(key, item)| (key.into(), item.into())).collect(),
    ))
}

fn join(separator: &str, items: &[GoValue]) -> Evaluated {
    require_room(items.len().saturating_mul(separator.len()))?;
    Ok(items
        .iter()
        .map(GoValue::to_string)
        .collect::<Vec<_>>()
        .join(separator)
        .into())
}

/// Indents the lines that are not empty.
fn indent(spaces: usize, text: &str) -> Evaluated {
    require_room(spaces.saturating_mul(text.lines().count()))?;
    let indented = |line: &str| " ".repeat(if line == "\n" { 0 } else { spaces }) + line;
    Ok(text.split_inclusive('\n').map(indented).collect::<String>().into())
}

fn regex(pattern: &GoValue, input: &GoValue) -> Result<Regex, String> {
    if pattern.text()?.len() > REGEX_BYTES_MAX || input.text()?.len() > REGEX_INPUT_BYTES_MAX {
        return Err(format!(
            "the expression is too long, or the string is longer than {REGEX_INPUT_BYTES_MAX} bytes"
        ));
    }
    let compiled = RegexBuilder::new(pattern.text()?).size_limit(REGEX_BYTES_MAX).build();
    compiled.map_err(|error| error.to_string())
}

fn regex_replace(regex: &Regex, replacement: &str, text: &str) -> Evaluated {
    let (mut result, mut copied, started) = (String::new(), 0, std::time::Instant::now());
    let references = replacement.matches('$').count();
    for captures in regex.captures_iter(text) {
        let Some(found) = captures.get(0) else { continue };
        // Each search may read the whole rest of the string.
        if started.elapsed() > crate::limits::RENDER_TIME_MAX {
            return Err("the expression takes too long".into());
        }
        require_room(references.saturating_mul(found.len()).saturating_add(result.len()))?;
        result += &text[copied..found.start()];
        captures.expand(replacement, &mut result);
        copied = found.end();
    }
    Ok((result + &text[copied..]).into())
}

/// Converts a string, or `default` for an empty one. The error leaves out the string, which may be a secret.
fn parsed(value: &GoValue, default: &str, parse: fn(&str) -> Option<GoValue>) -> Evaluated {
    let text = value.text()?;
    parse(if text.is_empty() { default } else { text }).ok_or_else(|| "invalid syntax".into())
}

fn decode(alphabet: &GeneralPurpose, text: &str) -> Evaluated {
    let bytes = alphabet
        .decode(text.replace(['\r', '\n'], ""))
        .map_err(|_| "illegal base64 data")?;
    Ok(String::from_utf8(bytes)
        .map_err(|_| "the result is not UTF-8; decode binary data in the task")?
        .into())
}

fn calculate(a: &[GoValue], whole: fn(i64, i64) -> Option<i64>, fraction: fn(f64, f64) -> f64) -> Evaluated {
    match (&a[1], &a[0]) {
        (Int(x), Int(y)) => whole(*x, *y)
            .map(Int)
            .ok_or_else(|| "division by zero, or overflow".into()),
        (x, y) => Ok(Float(fraction(x.float()?, y.float()?))),
    }
}

fn count_up(a: &[GoValue]) -> Evaluated {
    let bound = |value: &GoValue| match value.text() {
        Ok(text) => text.parse().map_err(|_| value.mismatch("int")),
        Err(_) => value.int(),
    };
    let range = match a {
        [start, end] => bound(start)?..bound(end)?,
        _ => 0..bound(&a[0])?,
    };
    require_room(range.size_hint().0.saturating_mul(STEP_BYTES))?;
    Ok(List(range.map(Int).collect()))
}

/// Returns true if a list has an item, or a string has a part.
pub(crate) fn contains(within: &GoValue, wanted: &GoValue) -> Evaluated {
    Ok(Bool(match within.text() {
        Ok(text) => text.contains(wanted.text()?),
        Err(_) => within.items()?.iter().any(|item| item.equals(wanted) == Ok(true)),
    }))
}

/// Counts the items of the first list that the second one has.
fn count_contained(a: &[GoValue]) -> Result<usize, String> {
    let key = |item: &GoValue| (item.text().is_ok(), item.to_string());
    let within: std::collections::BTreeSet<_> = a[1].items()?.iter().map(key).collect();
    Ok(a[0].items()?.iter().filter(|item| within.contains(&key(item))).count())
}

fn by_tag(services: &[GoValue]) -> Evaluated {
    let mut groups: BTreeMap<String, Vec<GoValue>> = BTreeMap::new();
    for service in services {
        for tag in service.field("Tags", true)?.items()? {
            groups.entry(tag.to_string()).or_default().push(service.clone());
        }
    }
    Ok(GoValue::map(
        groups
            .into_iter()
            .map(|(tag, group)| (tag, GoValue::list(group)))
            .collect(),
    ))
}

/// Turns keys such as `a/b` into nested maps.
fn explode(pairs: Vec<(&str, &GoValue)>, depth: usize) -> Evaluated {
    if depth > NESTING_MAX {
        return Err(format!("a key has more than {NESTING_MAX} parts"));
    }
    let (mut entries, mut folders) = (BTreeMap::new(), BTreeMap::<&str, Vec<_>>::new());
    for (key, item) in pairs {
        match key.split_once('/') {
            Some((folder, rest)) => folders.entry(folder).or_default().push((rest, item)),
            None => drop(entries.insert(key.to_owned(), item.clone())),
        }
    }
    for (folder, pairs) in folders {
        entries.insert(folder.to_owned(), explode(pairs, depth + 1)?);
    }
    Ok(GoValue::map(entries))
}
