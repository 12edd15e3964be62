//! The functions on strings and times.

use jiff::{SignedDuration, Timestamp, civil};
use revoada_core::go_syntax::parse_duration_ns;
use serde_json::Value;

use super::values::{Computed, VALUE_BYTES_MIN, boolean, count, exact, integer, list, number, room, string, weight};

/// The most memory of a compiled regular expression.
pub(super) const REGEX_BYTES_MAX: usize = 16 << 10;
/// The greatest width and precision in a format.
const FORMAT_WIDTH_MAX: usize = 1_024;

/// Calls a function; none if it is not one of these.
pub(super) fn call(name: &str, arguments: &[Value]) -> Computed<Option<Value>> {
    let text = match (name, arguments) {
        ("tostring", [text]) => string(text)?,
        ("upper", [text]) => string(text)?.to_uppercase(),
        ("lower", [text]) => string(text)?.to_lowercase(),
        ("title", [text]) => title(&string(text)?),
        ("chomp", [text]) => string(text)?.trim_end_matches(['\r', '\n']).to_owned(),
        ("trimspace", [text]) => string(text)?.trim().to_owned(),
        ("trim", [text, set]) => {
            let set = string(set)?;
            string(text)?.trim_matches(|c| set.contains(c)).to_owned()
        }
        ("trimprefix" | "trimsuffix", [text, part]) => {
            let (text, part) = (string(text)?, string(part)?);
            if name == "trimprefix" {
                text.strip_prefix(&part)
            } else {
                text.strip_suffix(&part)
            }
            .unwrap_or(&text)
            .to_owned()
        }
        ("strrev", [text]) => string(text)?.chars().rev().collect(),
        ("strlen", [text]) => return Ok(Some(string(text)?.chars().count().into())),
        ("substr", [text, start, length]) => {
            let (text, start) = (string(text)?, integer(start)?);
            let start = if start < 0 {
                start + text.chars().count() as i64
            } else {
                start
            };
            let length = usize::try_from(integer(length)?).unwrap_or(usize::MAX);
            text.chars()
                .skip(usize::try_from(start).unwrap_or(0))
                .take(length)
                .collect()
        }
        ("basename", [path]) => string(path)?
            .trim_end_matches('/')
            .rsplit('/')
            .next()
            .unwrap_or_default()
            .to_owned(),
        ("dirname", [path]) => string(path)?
            .rsplit_once('/')
            .map_or(".", |(head, _)| if head.is_empty() { "/" } else { head })
            .to_owned(),
        ("indent", [width, text]) => {
            room(count(width)?)?;
            replace(&string(text)?, "\n", &format!("\n{}", " ".repeat(count(width)?)))?
        }
        ("replace", [text, old, new]) => replace(&string(text)?, &string(old)?, &string(new)?)?,
        ("regex_replace", [text, pattern, new]) => regex_replace(&string(text)?, &string(pattern)?, &string(new)?)?,
        ("join", [separator, lists @ ..]) => {
            let (separator, mut parts) = (string(separator)?, Vec::new());
            for items in lists {
                parts.extend(list(items)?.iter().map(string));
            }
            room(separator.len().saturating_mul(parts.len()))?;
            parts.into_iter().collect::<Computed<Vec<_>>>()?.join(&separator)
        }
        ("split", [separator, text]) => {
            let (separator, text) = (string(separator)?, string(text)?);
            let parts = || {
                text.split(&separator)
                    .filter(|part| !separator.is_empty() || !part.is_empty())
            };
            room(parts().count() * VALUE_BYTES_MIN)?;
            return Ok(Some(parts().collect()));
        }
        ("format", [pattern, values @ ..]) => format(&string(pattern)?, &values.iter().collect::<Vec<_>>())?,
        ("formatlist", [pattern, values @ ..]) => return format_list(&string(pattern)?, values).map(Some),
        ("formatdate", [pattern, time]) => format_date(&string(pattern)?, &string(time)?)?,
        ("timeadd", [time, span]) => add_time(&string(time)?, &string(span)?)?,
        _ => return Ok(None),
    };
    Ok(Some(text.into()))
}

fn title(text: &str) -> String {
    let words = text.split_inclusive(|c: char| !c.is_alphanumeric() && c != '_');
    words
        .flat_map(|word| {
            word.chars()
                .take(1)
                .flat_map(char::to_uppercase)
                .chain(word.chars().skip(1))
        })
        .collect()
}

fn replace(text: &str, old: &str, new: &str) -> Computed<String> {
    room(text.matches(old).count().saturating_mul(new.len()))?;
    Ok(text.replace(old, new))
}

fn regex_replace(text: &str, pattern: &str, new: &str) -> Computed<String> {
    let regex = regex_lite::RegexBuilder::new(pattern)
        .size_limit(REGEX_BYTES_MAX)
        .build();
    let regex = regex.map_err(|error| error.to_string())?;
    room(regex.find_iter(text).count().saturating_mul(new.len()))?;
    room(new.matches('$').count().saturating_mul(text.len()))?;
    Ok(regex.replace_all(text, new).into_owned())
}

fn format_list(pattern: &str, values: &[Value]) -> Computed {
    let rows = values.iter().find_map(Value::as_array).map_or(1, Vec::len);
    if values
        .iter()
        .filter_map(Value::as_array)
        .any(|items| items.len() != rows)
    {
        return Err("the lists have different lengths".to_owned());
    }
    room(
        rows.saturating_mul(
            pattern.len()
                + values
                    .iter()
                    .filter(|value| !value.is_array())
                    .map(weight)
                    .sum::<usize>(),
        ),
    )?;
    let mut bytes = 0;
    let row = |at: usize| {
        let text = format(
            pattern,
            &values
                .iter()
                .map(|value| value.get(at).unwrap_or(value))
                .collect::<Vec<_>>(),
        )?;
        bytes += text.len();
        room(bytes).map(|()| text)
    };
    (0..rows).map(row).collect()
}

/// Formats as Go's `Sprintf` does, with the verbs that HCL has.
fn format(mut pattern: &str, values: &[&Value]) -> Computed<String> {
    let (mut text, mut next, mut read_bytes) = (String::new(), 0, 0);
    while let Some((before, rest)) = pattern.split_once('%') {
        text += before;
        let end = rest
            .find(|c: char| c.is_ascii_alphabetic() || c == '%')
            .ok_or("a % has no verb")?;
        let (mut options, verb) = (&rest[..end], rest.as_bytes()[end]);
        pattern = &rest[end + 1..];
        if verb == b'%' {
            text.push('%');
            continue;
        }
        if let Some((rest, position)) = options.strip_suffix(']').and_then(|options| options.split_once('[')) {
            next = position
                .parse::<usize>()
                .ok()
                .and_then(|position| position.checked_sub(1))
                .ok_or("invalid argument index")?;
            options = rest;
        }
        let value = values.get(next).ok_or("not enough arguments")?;
        text += &format_one(options, verb, value)?;
        next += 1;
        read_bytes += weight(value);
        room(text.len().max(read_bytes))?;
    }
    Ok(text + pattern)
}

fn format_one(options: &str, verb: u8, value: &Value) -> Computed<String> {
    let (flags, sizes) = options.split_at(options.len() - options.trim_start_matches(['+', '-', '#', ' ', '0']).len());
    let size = |digits: &str| match digits {
        "" => Ok(0),
        _ => digits
            .parse()
            .ok()
            .filter(|&size| size <= FORMAT_WIDTH_MAX)
            .ok_or("invalid width or precision"),
    };
    let width = size(sizes.split('.').next().unwrap_or_default())?;
    let precision = sizes.split_once('.').map(|(_, digits)| size(digits)).transpose()?;
    let mut text = match verb {
        b'v' if flags.contains('#') => value.to_string(),
        b'v' => string(value).unwrap_or_else(|_| value.to_string()),
        b's' => string(value)?.chars().take(precision.unwrap_or(usize::MAX)).collect(),
        b'q' => Value::from(string(value)?).to_string(),
        b't' => boolean(value)?.to_string(),
        b'd' => Some(exact(value)?.to_string())
            .filter(|digits| !digits.contains('.'))
            .ok_or("%d needs a whole number")?,
        b'b' => format!("{:b}", count(value)?),
        b'o' => format!("{:o}", count(value)?),
        b'x' => format!("{:x}", count(value)?),
        b'X' => format!("{:X}", count(value)?),
        b'f' => format!("{:.*}", precision.unwrap_or(6), number(value)?),
        b'g' => number(value)?.to_string(),
        _ => return Err(format!("unsupported format verb %{}", char::from(verb))),
    };
    if flags.contains('+') && matches!(verb, b'd' | b'f') && !text.starts_with('-') {
        text.insert(0, '+');
    }
    let missing = width.saturating_sub(text.chars().count());
    match (flags.contains('-'), flags.contains('0')) {
        (true, _) => text += &" ".repeat(missing),
        (_, true) => text.insert_str(usize::from(text.starts_with(['+', '-'])), &"0".repeat(missing)),
        _ => text.insert_str(0, &" ".repeat(missing)),
    }
    Ok(text)
}

/// Splits a time of RFC 3339 into its clock and its offset.
fn parse_time(text: &str) -> Computed<(civil::DateTime, &str)> {
    let parsed = text.parse::<Timestamp>().ok().and_then(|_| {
        let (clock, zone) = text.split_at(text.rfind(['Z', '+', '-'])?);
        Some((clock.parse().ok()?, zone))
    });
    parsed.ok_or_else(|| format!("{text:?} is not a time such as 2030-01-31T12:00:00Z"))
}

fn add_time(time: &str, span: &str) -> Computed<String> {
    let (clock, zone) = parse_time(time)?;
    let ns = parse_duration_ns(span.strip_prefix('-').unwrap_or(span)).ok_or("invalid duration")? as i64;
    let sum = clock.checked_add(SignedDuration::from_nanos(if span.starts_with('-') { -ns } else { ns }));
    Ok(format!("{:.0}{zone}", sum.map_err(|error| error.to_string())?))
}

fn format_date(mut pattern: &str, time: &str) -> Computed<String> {
    const MONTHS: &str = "January February March April May June July August September October November December";
    let (clock, zone) = parse_time(time)?;
    let offset = if zone == "Z" { "+00:00" } else { zone };
    let month = MONTHS.split(' ').nth(clock.month() as usize - 1).unwrap_or_default();
    let weekday = format!("{:?}", clock.weekday());
    let mut text = String::new();
    while let Some(first) = pattern.chars().next() {
        if first == '\'' {
            let (quoted, rest) = pattern[1..].split_once('\'').ok_or("a quote is not closed")?;
            text += if quoted.is_empty() { "'" } else { quoted };
            pattern = rest;
            continue;
        }
        let (run, rest) = pattern.split_at(pattern.len() - pattern.trim_start_matches(first).len());
        let padded = |number: i8| format!("{number:0width$}", width = run.len());
        text += &match run {
            "YYYY" => format!("{:04}", clock.year()),
            "YY" => format!("{:02}", clock.year() % 100),
            "MMMM" => month.to_owned(),
            "MMM" => format!("{month:.3}"),
            "MM" | "M" => padded(clock.month()),
            "DD" | "D" => padded(clock.day()),
            "EEEE" => weekday.clone(),
            "EEE" => format!("{weekday:.3}"),
            "hh" | "h" => padded(clock.hour()),
            "HH" | "H" => padded((clock.hour() + 11) % 12 + 1),
            "AA" => if clock.hour() < 12 { "AM" } else { "PM" }.to_owned(),
            "aa" => if clock.hour() < 12 { "am" } else { "pm" }.to_owned(),
            "mm" | "m" => padded(clock.minute()),
            "ss" | "s" => padded(clock.second()),
            "ZZZZZ" => offset.to_owned(),
            "ZZZ" if zone == "Z" => "UTC".to_owned(),
            "ZZZZ" | "ZZZ" => offset.replace(':', ""),
            "Z" => zone.to_owned(),
            _ if first.is_ascii_alphabetic() => return Err(format!("invalid date format verb {run:?}")),
            _ => run.to_owned(),
        };
        room(text.len())?;
        pattern = rest;
    }
    Ok(text)
}
