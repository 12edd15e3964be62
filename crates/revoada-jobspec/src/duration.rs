//! Durations as Go writes them, such as `1h30m`.

/// Returns the nanoseconds of a duration; none if it is malformed, negative or beyond Go's range.
pub(crate) fn parse_go_duration(text: &str) -> Option<u64> {
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest == "0" {
        return Some(0);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut total = 0_u64;
    loop {
        let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        let unit_ns: u64 = match unit {
            "ns" => 1,
            "us" | "µs" | "μs" => 1_000,
            "ms" => 1_000_000,
            "s" => SECOND_NS,
            "m" => 60 * SECOND_NS,
            "h" => 3_600 * SECOND_NS,
            _ => return None,
        };
        let part = match number.parse::<u64>() {
            Ok(whole) => whole.checked_mul(unit_ns)?,
            Err(_) => (number.parse::<f64>().ok()? * unit_ns as f64).round() as u64,
        };
        total = total.checked_add(part).filter(|&sum| i64::try_from(sum).is_ok())?;
        rest = tail;
        if rest.is_empty() {
            return Some(total);
        }
    }
}

/// Writes a duration as Nomad's messages do.
pub(crate) fn go_duration(ns: u64) -> String {
    let (minutes, seconds) = (ns / (60 * SECOND_NS), (ns % (60 * SECOND_NS)) as f64 / 1e9);
    match minutes {
        0 if (1..SECOND_NS).contains(&ns) => format!("{:?}", std::time::Duration::from_nanos(ns)),
        0 => format!("{seconds}s"),
        1..60 => format!("{minutes}m{seconds}s"),
        _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}

/// One second.
pub(crate) const SECOND_NS: u64 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_and_written_as_go_does() {
        for (text, written) in [
            ("90m", "1h30m0s"),
            ("1.5s", "1.5s"),
            ("1m500ms", "1m0.5s"),
            ("0", "0s"),
            (".25s", "250ms"),
        ] {
            assert_eq!(go_duration(parse_go_duration(text).unwrap()), written);
        }
        for text in ["", "5", "s", "1d", "-1s", "1..2s", "9999999999h", "1s5"] {
            assert_eq!(parse_go_duration(text), None, "{text}");
        }
    }
}
