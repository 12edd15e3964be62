//! The meaning of a YAML scalar, by either of the [`YamlRules`].

use std::borrow::Cow;

use serde_json::Value;
use serde_saphyr::granit_parser::{ScalarStyle, Tag};

use super::super::content;
use super::super::number;
use super::super::number::Decimal;
use super::super::refusal::ManifestRefusal;
use crate::limits;

/// Rules by which a document in YAML is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum YamlRules {
    /// The core schema of YAML 1.2 (§10.3), by which stored documents have their meaning.
    Stored,
    /// Those of `kubectl` (sigs.k8s.io/yaml, go-yaml 2), for input: booleans, octal and binary numbers and underscores
    /// of YAML 1.1, but no sexagesimal numbers.
    Kubectl,
}

impl YamlRules {
    /// Returns the other rules.
    pub(crate) const fn other(self) -> Self {
        match self {
            Self::Stored => Self::Kubectl,
            Self::Kubectl => Self::Stored,
        }
    }
}

/// Returns false if both rules agree about a plain scalar, without its value; true if they may not.
pub(crate) fn may_differ(text: &str) -> bool {
    match text.as_bytes() {
        [b'y' | b'Y' | b'n' | b'N' | b'o' | b'O', ..] => text.len() <= 3,
        [b'1'..=b'9', rest @ ..] => !rest.iter().all(u8::is_ascii_digit),
        [b'0' | b'+' | b'-' | b'.', ..] => true,
        _ => false,
    }
}

/// The same for a key: `kubectl` writes `True` as `true`.
pub(crate) fn may_differ_as_key(text: &str) -> bool {
    may_differ(text) || matches!(text, "True" | "TRUE" | "False" | "FALSE")
}

/// Returns the value of a scalar.
pub(crate) fn value(
    text: Cow<'_, str>,
    style: ScalarStyle,
    tag: Option<&Tag>,
    rules: YamlRules,
) -> Result<Value, ManifestRefusal> {
    let Some(tag) = tag else {
        return if style.is_plain() {
            plain(text, rules)
        } else {
            Ok(Value::String(text.into_owned()))
        };
    };
    // The non-specific tag `!` makes a scalar a string.
    if tag.parts() == ("", "!") || tag.is_yaml_core_schema_tag("str") {
        return Ok(Value::String(text.into_owned()));
    }
    let value = plain(text, rules)?;
    let fits = match &value {
        Value::Null => tag.is_yaml_core_schema_tag("null"),
        Value::Bool(_) => tag.is_yaml_core_schema_tag("bool"),
        Value::Number(number) => {
            tag.is_yaml_core_schema_tag("float")
                || tag.is_yaml_core_schema_tag("int") && !number.as_str().contains(['.', 'e', 'E'])
        }
        Value::String(_) | Value::Array(_) | Value::Object(_) => false,
    };
    if fits {
        return Ok(value);
    }
    if tag.is_custom() {
        return Err(unrepresentable_tag(tag));
    }
    Err(ManifestRefusal::Unrepresentable {
        what: format!("{} with the tag {}", content::type_name(&value), tag.original()),
        remedy: "correct the value or remove the tag",
    })
}

/// Refuses a tag that is not in the core schema.
pub(crate) fn unrepresentable_tag(tag: &Tag) -> ManifestRefusal {
    ManifestRefusal::Unrepresentable {
        what: format!("the tag {}", tag.original()),
        remedy: "remove the tag",
    }
}

/// Returns the key that a plain scalar is.
///
/// For `kubectl` a boolean or a number becomes the string of its value, with single precision: `on` is `true`, `0x10` is
/// `16`, `1.50` is `1.5`.
pub(crate) fn key(text: &str, value: &Value, rules: YamlRules) -> String {
    match value {
        Value::Bool(truth) if rules == YamlRules::Kubectl => truth.to_string(),
        Value::Number(number) if rules == YamlRules::Kubectl => number_key(number.as_str()),
        _ => text.to_owned(),
    }
}

/// Returns the text of a number as Go's `strconv.FormatFloat(…, 'g', -1, 32)` writes it; integers keep their digits.
fn number_key(spelling: &str) -> String {
    if !spelling.contains(['.', 'e', 'E']) {
        let is_zero = Decimal::spelled(spelling).digits.is_empty();
        return if is_zero { "0".to_owned() } else { spelling.to_owned() };
    }
    let value = spelling.parse::<f64>().unwrap_or(f64::INFINITY) as f32;
    if value.is_infinite() {
        return if value > 0.0 { ".inf" } else { "-.inf" }.to_owned();
    }
    let scientific = format!("{value:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    match exponent.parse::<i32>().unwrap_or(0) {
        -4..=5 => value.to_string(),
        exponent => {
            let sign = if exponent < 0 { '-' } else { '+' };
            format!("{mantissa}e{sign}{:02}", exponent.abs())
        }
    }
}

fn plain(text: Cow<'_, str>, rules: YamlRules) -> Result<Value, ManifestRefusal> {
    Ok(match text.as_ref() {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" if rules == YamlRules::Kubectl => Value::Bool(true),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" if rules == YamlRules::Kubectl => Value::Bool(false),
        "true" | "True" | "TRUE" => Value::Bool(true),
        "false" | "False" | "FALSE" => Value::Bool(false),
        number if number.starts_with(|first: char| first.is_ascii_digit() || matches!(first, '-' | '+' | '.')) => {
            let spelling = match rules {
                YamlRules::Stored => numeric(number)?,
                YamlRules::Kubectl => kubectl_numeric(number)?,
            };
            match spelling {
                Some(spelling) => Value::Number(number::from_spelling(&spelling)?),
                None => Value::String(text.into_owned()),
            }
        }
        _ => Value::String(text.into_owned()),
    })
}

/// Returns the spelling in JSON's grammar if `kubectl` takes the scalar for a number.
///
/// Numbers that it rounds or refuses because they exceed a double keep their digits here.
fn kubectl_numeric(text: &str) -> Result<Option<String>, ManifestRefusal> {
    if text.starts_with('.') && !separates_digits(text) {
        return Ok(None);
    }
    let text = text.replace('_', "");
    let (sign, unsigned) = match text.as_bytes() {
        [b'-', ..] => ("-", &text[1..]),
        [b'+', ..] => ("", &text[1..]),
        _ => ("", &*text),
    };
    let radix = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => 16,
        [b'0', b'o' | b'O', ..] => 8,
        [b'0', b'b' | b'B', ..] => 2,
        // Octal if it can be, else decimal.
        _ if has_leading_zero(unsigned) && legacy_octal(unsigned, sign).is_none() => {
            let significant = unsigned.trim_start_matches('0');
            return Ok(Some(format!("{sign}{significant}")));
        }
        _ if text.is_empty() => return Ok(None),
        _ => return numeric(&text),
    };
    let digits = in_radix(&unsigned[2..], radix)?;
    Ok(digits.map(|digits| {
        if digits == "0" {
            digits
        } else {
            format!("{sign}{digits}")
        }
    }))
}

/// Returns true if every underscore stands between two digits.
fn separates_digits(text: &str) -> bool {
    let is_digit = |at: Option<usize>| {
        at.and_then(|at| text.as_bytes().get(at))
            .is_some_and(u8::is_ascii_digit)
    };
    text.match_indices('_')
        .all(|(at, _)| is_digit(at.checked_sub(1)) && is_digit(Some(at + 1)))
}

/// Returns the spelling in JSON's grammar if the core schema takes the scalar for a number.
fn numeric(text: &str) -> Result<Option<String>, ManifestRefusal> {
    if let Some(digits) = text.strip_prefix("0o") {
        return in_radix(digits, 8);
    }
    if let Some(digits) = text.strip_prefix("0x") {
        return in_radix(digits, 16);
    }
    let (sign, unsigned) = match text.as_bytes()[0] {
        b'-' => ("-", &text[1..]),
        b'+' => ("", &text[1..]),
        _ => ("", text),
    };
    if matches!(unsigned, ".inf" | ".Inf" | ".INF") || matches!(text, ".nan" | ".NaN" | ".NAN") {
        return Err(ManifestRefusal::Unrepresentable {
            what: format!("{text}, which is not a finite number,"),
            remedy: "quote it to make it a string",
        });
    }
    let (mantissa, exponent) = match unsigned.find(['e', 'E']) {
        Some(at) => (&unsigned[..at], Some(&unsigned[at + 1..])),
        None => (unsigned, None),
    };
    let (whole, fraction) = match mantissa.split_once('.') {
        Some((whole, fraction)) => (whole, Some(fraction)),
        None => (mantissa, None),
    };
    let all_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let has_digits = !whole.is_empty() || fraction.is_some_and(|fraction| !fraction.is_empty());
    let exponent_is_one = exponent.is_none_or(|exponent| {
        let digits = exponent.strip_prefix(['-', '+']).unwrap_or(exponent);
        !digits.is_empty() && all_digits(digits)
    });
    if !has_digits || !all_digits(whole) || !fraction.is_none_or(all_digits) || !exponent_is_one {
        return Ok(None);
    }
    if exponent.is_none() && fraction.is_none() && has_leading_zero(whole) {
        return legacy_octal(whole, sign)
            .map(Some)
            .ok_or_else(|| ManifestRefusal::AmbiguousZero { text: text.to_owned() });
    }
    let significant = whole.trim_start_matches('0');
    let mut spelling = String::with_capacity(text.len() + 2);
    spelling.push_str(sign);
    spelling.push_str(if significant.is_empty() { "0" } else { significant });
    if let Some(fraction) = fraction {
        spelling.push('.');
        spelling.push_str(if fraction.is_empty() { "0" } else { fraction });
    }
    if let Some(exponent) = exponent {
        spelling.push('e');
        spelling.push_str(exponent);
    }
    Ok(Some(spelling))
}

/// Recognizes an integer with a leading zero, such as `0644`: as a value it is a number, as a key readers disagree
/// about it.
pub(crate) fn is_zero_led(text: &str) -> bool {
    has_leading_zero(text.strip_prefix(['-', '+']).unwrap_or(text))
}

fn has_leading_zero(digits: &str) -> bool {
    digits.len() > 1 && digits.starts_with('0') && digits.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns the decimal spelling of an octal number of YAML 1.1 (https://yaml.org/type/int.html). None where Kubernetes'
/// reader (go-yaml, `strconv.ParseInt` and `ParseUint` with base 0) falls back to decimal: at a digit above 7, and
/// beyond 64 bits.
fn legacy_octal(digits: &str, sign: &str) -> Option<String> {
    let value = u64::from_str_radix(digits, 8).ok()?;
    match sign {
        "-" => Some(0_i64.checked_sub_unsigned(value)?.to_string()),
        _ => Some(value.to_string()),
    }
}

fn in_radix(digits: &str, radix: u32) -> Result<Option<String>, ManifestRefusal> {
    if digits.is_empty() || !digits.chars().all(|digit| digit.is_digit(radix)) {
        return Ok(None);
    }
    if digits.len() > limits::NUMBER_DIGITS_MAX {
        return Err(ManifestRefusal::NumberTooLong);
    }
    let decimal = number::bytes_to_digits(&number::digits_to_bytes(digits, radix));
    Ok(Some(if decimal.is_empty() { "0".to_owned() } else { decimal }))
}
