//! Durations, booleans and URL queries in Go's syntax, for the flags, files and APIs of etcd and Nomad.
//!
//! The syntax is that of `time.ParseDuration`, `strconv.ParseBool` and `url.QueryEscape`. Rejected: the crate
//! `humantime`, which accepts `5 min`, and writes `1h 30m` where Nomad's clients expect `1h30m0s`.

use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// One second, in the unit of Go's durations.
pub const SECOND_NS: u64 = 1_000_000_000;

/// Digits of a fraction beyond this number are less than a nanosecond in every unit.
const FRACTION_DIGITS_MAX: usize = 18;

/// Returns the nanoseconds of a duration such as `1h30m`; none if it is malformed, negative or beyond Go's range.
pub fn parse_duration_ns(text: &str) -> Option<u64> {
    parse_with_units(text, unit_ns)
}

/// Like [`parse_duration_ns`], with the unit `d` of Compose files.
pub fn parse_duration_with_days_ns(text: &str) -> Option<u64> {
    parse_with_units(text, |unit| {
        unit_ns(unit).or((unit == "d").then_some(86_400 * SECOND_NS))
    })
}

/// Like [`parse_duration_ns`], as a [`Duration`].
pub fn parse_duration(text: &str) -> Option<Duration> {
    parse_duration_ns(text).map(Duration::from_nanos)
}

fn unit_ns(unit: &str) -> Option<u64> {
    Some(match unit {
        "ns" => 1,
        // The micro sign, and the Greek letter.
        "us" | "µs" | "μs" => 1_000,
        "ms" => 1_000_000,
        "s" => SECOND_NS,
        "m" => 60 * SECOND_NS,
        "h" => 3_600 * SECOND_NS,
        _ => return None,
    })
}

fn parse_with_units(text: &str, unit_ns: fn(&str) -> Option<u64>) -> Option<u64> {
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest == "0" {
        return Some(0);
    }
    let is_numeric = |letter: char| letter.is_ascii_digit() || letter == '.';
    let mut total = 0_u64;
    loop {
        let (number, tail) = rest.split_at(rest.find(|letter| !is_numeric(letter))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        total = total.checked_add(multiply(number, unit_ns(unit)?)?)?;
        if tail.is_empty() {
            return i64::try_from(total).is_ok().then_some(total);
        }
        rest = tail;
    }
}

/// Multiplies a decimal number, and rounds to the nanosecond.
fn multiply(number: &str, unit_ns: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') {
        return None;
    }
    let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS_MAX)];
    let digits: u128 = [whole, fraction].concat().parse().ok()?;
    let scale = 10_u128.pow(fraction.len() as u32);
    let product = digits.checked_mul(unit_ns.into())?.checked_add(scale / 2)?;
    (product / scale).try_into().ok()
}

/// Writes a duration as Go prints it, such as `1h30m0s`.
pub fn format_duration_ns(ns: u64) -> String {
    let (minutes, rest) = (ns / (60 * SECOND_NS), ns % (60 * SECOND_NS));
    let seconds = format!("{}.{:09}", rest / SECOND_NS, rest % SECOND_NS);
    let seconds = seconds.trim_end_matches('0').trim_end_matches('.');
    match minutes {
        0 if (1..SECOND_NS).contains(&ns) => format!("{:?}", Duration::from_nanos(ns)),
        0 => format!("{seconds}s"),
        1..60 => format!("{minutes}m{seconds}s"),
        _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}

/// Parses a boolean such as `true`, `T` or `1`.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// Escapes a name or a value of a URL query. A space becomes `+`.
pub fn query_escape(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string().replace("%20", "+")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_keeps_only_unreserved_characters() {
        assert_eq!(query_escape("a-_.~ +*%20&=é"), "a-_.~+%2B%2A%2520%26%3D%C3%A9");
    }

    #[test]
    fn durations_are_read_and_written_as_go_does() {
        for (text, written) in [
            ("90m", "1h30m0s"),
            ("1.5h", "1h30m0s"),
            ("+10s", "10s"),
            ("4.35s", "4.35s"),
            ("1m500ms", "1m0.5s"),
            ("5000000000ns", "5s"),
            ("0", "0s"),
            (".25s", "250ms"),
            ("5.μs", "5µs"),
            ("0.3333333333333333333333333333333333333333333h", "20m0s"),
            ("9223372036854775807ns", "2562047h47m16.854775807s"),
        ] {
            assert_eq!(format_duration_ns(parse_duration_ns(text).unwrap()), written);
        }
        let huge = format!("{}h", "9".repeat(400));
        let beyond = "9223372036854775808ns";
        for text in ["", "5", "s", ".s", "1d", "-1s", "1..2s", "1s5", "1 s", beyond, &huge] {
            assert_eq!(parse_duration_ns(text), None, "{text}");
        }
    }

    #[test]
    fn compose_files_have_days() {
        assert_eq!(parse_duration_with_days_ns("1.5d1h"), parse_duration_ns("37h"));
    }
}
