//! Quantities of Kubernetes: `500m`, `1.5Gi`, `2e3`, `0.25`.
//!
//! They are parsed into whole thousandths, rounded up, the finest unit of CPU; for bytes they are rounded up to whole
//! ones. Rejected: a floating-point number, which cannot represent 100m.

use serde_json::Value;

/// Parses a quantity into thousandths; none if it is not a quantity, is negative or is too large.
pub fn thousandths(quantity: &Value) -> Option<u128> {
    let text = match quantity {
        Value::String(text) => text.trim().to_owned(),
        Value::Number(number) => number.to_string(),
        _ => return None,
    };
    let end = text
        .find(|character: char| !character.is_ascii_digit() && character != '.' && character != '+')
        .unwrap_or(text.len());
    let (number, suffix) = text.split_at(end);
    let number = number.strip_prefix('+').unwrap_or(number);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.len() + fraction.len() == 0 || whole.len() + fraction.len() > 24 || fraction.contains('.') {
        return None;
    }
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let scale = 10_u128.pow(u32::try_from(fraction.len()).ok()?);
    let (up, down) = factor(suffix)?;
    let thousandths = digits.checked_mul(up)?.checked_mul(1_000)?;
    Some(thousandths.div_ceil(scale.checked_mul(down)?))
}

/// Parses a quantity into whole units, rounded up.
pub fn whole(quantity: &Value) -> Option<u64> {
    u64::try_from(thousandths(quantity)?.div_ceil(1_000)).ok()
}

fn factor(suffix: &str) -> Option<(u128, u128)> {
    let binary = |power: u32| Some((1_u128 << (10 * power), 1));
    let decimal = |power: u32| Some((10_u128.pow(power), 1));
    match suffix {
        "n" => Some((1, 1_000_000_000)),
        "u" => Some((1, 1_000_000)),
        "m" => Some((1, 1_000)),
        "" => Some((1, 1)),
        "k" => decimal(3),
        "M" => decimal(6),
        "G" => decimal(9),
        "T" => decimal(12),
        "P" => decimal(15),
        "E" => decimal(18),
        "Ki" => binary(1),
        "Mi" => binary(2),
        "Gi" => binary(3),
        "Ti" => binary(4),
        "Pi" => binary(5),
        "Ei" => binary(6),
        _ => {
            let exponent: i32 = suffix.strip_prefix(['e', 'E'])?.parse().ok()?;
            let power = 10_u128.checked_pow(exponent.unsigned_abs())?;
            Some(if exponent < 0 { (1, power) } else { (power, 1) })
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn quantities_are_read_as_kubernetes_means_them() {
        let cases = [
            ("500m", Some(500)),
            ("0.1", Some(100)),
            ("2", Some(2_000)),
            ("1.5Ki", Some(1_536_000)),
            ("1e3", Some(1_000_000)),
            ("12E-1", Some(1_200)),
            ("1n", Some(1)),
            ("1E", Some(1_000_000_000_000_000_000_000)),
            ("", None),
            ("-1", None),
            ("1.2.3", None),
            ("1 G", None),
            ("much", None),
        ];
        for (text, expected) in cases {
            assert_eq!(thousandths(&json!(text)), expected, "{text:?}");
        }
        assert_eq!(thousandths(&json!(0.5)), Some(500));
        assert_eq!(whole(&json!("64Mi")), Some(64 << 20));
    }
}
