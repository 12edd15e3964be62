//! The durations of declarations: `150ms`, `2s`, `7d`.
//!
//! The parser accepts the syntax of humantime (`1h 30m`, `1.5s`); the output is one number and one unit, so that equal
//! durations have equal text and a digest of it is meaningful. Rejected: humantime's own formatter, whose output
//! (`1h 30m`, `7days`) is documented as free to change.

use std::borrow::Cow;
use std::time::Duration;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Serializer;

use crate::limits::DECLARED_DURATION_MAX;

/// The reason why a string is not a valid duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InvalidDuration {
    /// It is below zero.
    Negative,
    /// It is longer than [`DECLARED_DURATION_MAX`], or not finite.
    TooLong,
    /// It is not a number and a unit.
    NotADuration,
}

pub(super) fn parse(text: &str) -> Result<Duration, InvalidDuration> {
    let text = text.trim();
    match humantime::parse_duration(text) {
        Ok(duration) if duration <= DECLARED_DURATION_MAX => Ok(duration),
        Ok(_) | Err(humantime::DurationError::NumberOverflow) => Err(InvalidDuration::TooLong),
        Err(_) => match text.strip_prefix('-') {
            Some(positive) if humantime::parse_duration(positive.trim()).is_ok() => Err(InvalidDuration::Negative),
            _ if not_finite(text) => Err(InvalidDuration::TooLong),
            _ => Err(InvalidDuration::NotADuration),
        },
    }
}

/// Recognizes `NaN`, `inf`, `-.inf` and the like, with or without a unit after it.
pub(super) fn not_finite(text: &str) -> bool {
    let word = text.trim().trim_start_matches(['-', '+', '.']).to_ascii_lowercase();
    ["nan", "inf", "infinity"].iter().any(|name| {
        word.strip_prefix(name)
            .is_some_and(|unit| ["", "ns", "us", "ms", "s", "m", "h", "d"].contains(&unit))
    })
}

/// Returns the canonical text of a duration: a whole number of the largest unit that divides it. Zero is `0ms`.
pub(super) fn text(duration: Duration) -> String {
    const UNITS: [(u128, &str); 7] = [
        (86_400_000_000_000, "d"),
        (3_600_000_000_000, "h"),
        (60_000_000_000, "m"),
        (1_000_000_000, "s"),
        (1_000_000, "ms"),
        (1_000, "us"),
        (1, "ns"),
    ];
    let nanos = duration.as_nanos();
    if nanos == 0 {
        return "0ms".to_owned();
    }
    let (length, unit) = UNITS
        .into_iter()
        .find(|(length, _)| nanos.is_multiple_of(*length))
        .expect("one divides every number");
    format!("{}{unit}", nanos / length)
}

pub(super) fn serialize<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&text(*duration))
}

/// The schema of a duration.
pub(super) struct DurationText;

impl JsonSchema for DurationText {
    fn schema_name() -> Cow<'static, str> {
        "Duration".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "description": "A duration: a number and a unit (ns, us, ms, s, m, h, d), e.g. `150ms`, `2s`, `7d`.",
            "pattern": r"^\s*(0|[0-9]+(\.[0-9]+)?\s*[a-zA-Zµ]+(\s*[0-9]+(\.[0-9]+)?\s*[a-zA-Zµ]+)*)\s*$",
            "examples": ["150ms", "2s", "7d"],
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_duration_prints_in_one_canonical_form() {
        let cases = [
            ("150ms", "150ms"),
            ("2000ms", "2s"),
            ("7d", "7d"),
            ("24h", "1d"),
            ("90m", "90m"),
        ];
        let more = [
            ("1h 30m", "90m"),
            ("1.5s", "1500ms"),
            ("0s", "0ms"),
            ("0", "0ms"),
            (" 3 us ", "3us"),
        ];
        for (given, expected) in cases.into_iter().chain(more) {
            assert_eq!(parse(given).map(text), Ok(expected.to_owned()), "{given}");
        }
    }

    #[test]
    fn a_malformed_duration_is_distinguished_from_one_out_of_range() {
        for given in ["-3s", "-1ms", "- 5d"] {
            assert_eq!(parse(given), Err(InvalidDuration::Negative), "{given}");
        }
        for given in [
            "1000000000000d",
            "99999999999999999999s",
            "NaN",
            "inf",
            "-.inf",
            ".nan",
            "Infinitys",
            "101y",
        ] {
            assert_eq!(parse(given), Err(InvalidDuration::TooLong), "{given}");
        }
        for given in ["", "s", "5", "5 parsecs", "ms5", "--5s", "1e3s", "nano", "\u{0}"] {
            assert_eq!(parse(given), Err(InvalidDuration::NotADuration), "{given}");
        }
    }

    proptest! {
        #[test]
        fn a_duration_round_trips_through_its_text_form(nanos in 0..=DECLARED_DURATION_MAX.as_nanos() as u64) {
            let duration = Duration::from_nanos(nanos);
            prop_assert_eq!(parse(&text(duration)), Ok(duration));
        }

        #[test]
        fn any_string_is_refused_or_parses_to_a_duration_in_range(given in ".*") {
            let judged = parse(&given);
            prop_assert!(judged.is_err() || judged.is_ok_and(|d| d <= DECLARED_DURATION_MAX));
        }
    }
}
