//! Values with the syntax of Go, and of etcd's own flags.

use revoada_core::go_syntax::{parse_bool, parse_duration};

use super::table::{EtcdFlag, OBSOLETE};
use crate::urls::{EtcdClientUrl, EtcdUrl};

/// The features that have a gate in etcd 3.6.
const FEATURES: &[&str] = &[
    "AllAlpha",
    "AllBeta",
    "CompactHashCheck",
    "InitialCorruptCheck",
    "LeaseCheckpoint",
    "LeaseCheckpointPersist",
    "SetMemberLocalAddr",
    "StopGRPCServiceOnDefrag",
    "TxnModeWriteWithSharedBuffer",
];
/// The values that `--v2-deprecation` accepts.
const DEPRECATIONS: &[&str] = &["write-only", "write-only-skip-check", "write-only-drop-data", "gone"];

/// Refuses values that etcd does not accept for `flag`, with etcd's messages. The flag's default shows its type.
pub fn check(flag: &EtcdFlag, value: &str) -> Result<(), String> {
    let parsed = |read: bool| read.then_some(()).ok_or_else(|| "parse error".to_owned());
    match flag.name {
        // A string until it is used.
        "auto-compaction-retention" => Ok(()),
        "discovery-fallback" => one_of(&["exit", "proxy"], value),
        "initial-cluster-state" => one_of(&["new", "existing"], value),
        "v2-deprecation" => value.split(',').try_for_each(|part| one_of(DEPRECATIONS, part)),
        "feature-gates" => value.split(',').filter(|gate| !gate.is_empty()).try_for_each(gate),
        name if name.ends_with("-urls") => {
            let mut urls = value.split(',').map(str::trim).filter(|url| !url.is_empty());
            match name.ends_with("-peer-urls") {
                true => urls.try_for_each(|url| EtcdUrl::parse(url).map(drop)),
                false => urls.try_for_each(|url| EtcdClientUrl::parse(url).map(drop)),
            }
        }
        _ if flag.treatment == OBSOLETE => Ok(()),
        _ if flag.is_switch => parsed(parse_bool(value).is_some()),
        _ if flag.is_duration() => {
            let magnitude = value.strip_prefix('-').filter(|rest| !rest.starts_with('+'));
            parsed(parse_duration(magnitude.unwrap_or(value)).is_some())
        }
        _ if integer(flag.default).is_some() => parsed(integer(value).is_some()),
        _ => Ok(()),
    }
}

fn one_of(known: &[&str], value: &str) -> Result<(), String> {
    match known.contains(&value) {
        true => Ok(()),
        false => Err(format!("invalid value {value:?}")),
    }
}

fn gate(text: &str) -> Result<(), String> {
    let (feature, value) = text
        .split_once('=')
        .ok_or_else(|| format!("missing bool value for {text}"))?;
    let (feature, value) = (feature.trim(), value.trim());
    if parse_bool(value).is_none() {
        return Err(format!("invalid value of {feature}={value}"));
    }
    match FEATURES.contains(&feature) {
        true => Ok(()),
        false => Err(format!("unrecognized feature gate: {feature}")),
    }
}

/// Go's integers (strconv.ParseInt with base 0): `0x`, `0o`, `0b` and `0` name the base, and a `_` may stand between digits.
pub fn integer(text: &str) -> Option<i128> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text).to_ascii_lowercase();
    let (base, digits) = match digits.as_bytes() {
        [b'0', b'x', ..] => (16, &digits[2..]),
        [b'0', b'o', ..] => (8, &digits[2..]),
        [b'0', b'b', ..] => (2, &digits[2..]),
        [b'0', _, ..] => (8, &digits[1..]),
        // There is no base before the `_`.
        [b'_', ..] => return None,
        _ => (10, &digits[..]),
    };
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
    if digits.contains("__") || digits.ends_with('_') || !digits.chars().all(plain) {
        return None;
    }
    let number = i128::from_str_radix(&digits.replace('_', ""), base).ok()?;
    Some(if text.starts_with('-') { -number } else { number })
}

#[cfg(test)]
mod tests {
    use super::super::table::FLAGS;
    use super::*;

    #[test]
    fn integers_are_parsed_with_gos_syntax() {
        for (text, number) in [
            ("8589934592", 8 << 30),
            ("8_589_934_592", 8 << 30),
            ("0x10000000", 1 << 28),
            ("0X_1f", 31),
            ("0b101", 5),
            ("0o17", 15),
            ("017", 15),
            ("0", 0),
            ("-1", -1),
        ] {
            assert_eq!(integer(text), Some(number), "{text}");
        }
        for wrong in ["", "-", "--1", "_1", "1_", "1__0", "1e3", "0x", "09", " 1", "8GiB"] {
            assert_eq!(integer(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn every_default_is_a_value() {
        for flag in FLAGS.iter().filter(|flag| !flag.default.is_empty()) {
            assert_eq!(check(flag, flag.default), Ok(()), "{}", flag.name);
        }
    }
}
