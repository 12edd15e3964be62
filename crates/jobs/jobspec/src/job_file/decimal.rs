//! Numbers with all their digits, as HCL has them.
//!
//! A value keeps its number as a plain decimal text. Arithmetic is exact up to 38 digits; beyond that, and for fractions that
//! never end, it uses floating point, and refuses a result whose whole part that cannot hold.

use std::cmp::Ordering;

use hcl::edit::expr::BinaryOperator;
use serde_json::Value;

use super::values::{Computed, exact, number, of_number, string};

/// The most digits of a number, and the largest exponent.
const DIGITS_MAX: usize = 1_000;

/// Returns a number such as `-01.50e3` without an exponent and without needless zeros.
pub(super) fn plain(text: &str) -> Option<String> {
    let (sign, text) = match text.strip_prefix('-') {
        Some(rest) => ("-", rest.trim_start()),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    };
    let (text, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let (digits, exponent) = ([whole, fraction].concat(), exponent.parse::<isize>().ok()?);
    let is_bounded = (1..=DIGITS_MAX).contains(&digits.len()) && exponent.unsigned_abs() <= DIGITS_MAX;
    if !is_bounded || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let zeros = "0".repeat(exponent.unsigned_abs());
    let padded = format!("{zeros}{digits}{zeros}");
    let (whole, fraction) = padded.split_at((zeros.len() + whole.len()).checked_add_signed(exponent)?);
    Some(match (whole.trim_start_matches('0'), fraction.trim_end_matches('0')) {
        ("", "") => "0".to_owned(),
        (whole, "") => format!("{sign}{whole}"),
        (whole, fraction) => format!("{sign}{whole:0>1}.{fraction}"),
    })
}

/// The number `digits / 10^scale`.
#[derive(Clone, Copy)]
struct Decimal {
    digits: i128,
    scale: u32,
}

impl Decimal {
    fn of(value: &Value) -> Option<Self> {
        let text = string(&exact(value).ok()?).ok()?;
        let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
        Some(Self {
            digits: [whole, fraction].concat().parse().ok()?,
            scale: u32::try_from(fraction.len()).ok()?,
        })
    }

    fn digits_at(self, scale: u32) -> Option<i128> {
        self.digits.checked_mul(10_i128.checked_pow(scale - self.scale)?)
    }

    fn calculate(self, operator: BinaryOperator, other: Self) -> Option<Self> {
        let scale = self.scale.max(other.scale);
        let (left, right) = (self.digits_at(scale)?, other.digits_at(scale)?);
        let (digits, scale) = match operator {
            BinaryOperator::Plus => (left.checked_add(right)?, scale),
            BinaryOperator::Minus => (left.checked_sub(right)?, scale),
            BinaryOperator::Mod => (left.checked_rem(right)?, scale),
            BinaryOperator::Mul => (self.digits.checked_mul(other.digits)?, self.scale + other.scale),
            BinaryOperator::Div => (0..=38).find_map(|scale| {
                let left = left.checked_mul(10_i128.pow(scale))?;
                (left.checked_rem(right)? == 0).then(|| (left / right, scale))
            })?,
            _ => return None,
        };
        Some(Self { digits, scale })
    }
}

/// Adds, subtracts, multiplies or divides, or takes the remainder.
pub(super) fn calculate(left: &Value, operator: BinaryOperator, right: &Value) -> Computed {
    let both = Decimal::of(left).zip(Decimal::of(right));
    if let Some(Decimal { digits, scale }) = both.and_then(|(left, right)| left.calculate(operator, right)) {
        return exact(&format!("{digits}e-{scale}").into());
    }
    let (left, right) = (number(left)?, number(right)?);
    let result = of_number(match operator {
        BinaryOperator::Plus => left + right,
        BinaryOperator::Minus => left - right,
        BinaryOperator::Mul => left * right,
        BinaryOperator::Div => left / right,
        _ => left % right,
    })?;
    number(&result).map(|_| result)
}

pub(super) fn compare(left: &Value, right: &Value) -> Computed<Ordering> {
    let (left, right) = (string(&exact(left)?)?, string(&exact(right)?)?);
    // Plain numbers with whole parts of one length compare as texts do.
    let by_size = |left: &str, right: &str| {
        let whole_digits = |text: &str| text.find('.').unwrap_or(text.len());
        (whole_digits(left), left).cmp(&(whole_digits(right), right))
    };
    Ok(match (left.strip_prefix('-'), right.strip_prefix('-')) {
        (None, None) => by_size(&left, &right),
        (Some(left), Some(right)) => by_size(right, left),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
    })
}

/// Rounds up or down to a whole number.
pub(super) fn round(value: &Value, is_up: bool) -> Computed {
    let text = string(&exact(value)?)?;
    let Some((whole, _)) = text.split_once('.') else {
        return exact(value);
    };
    let step = match (is_up, text.starts_with('-')) {
        (true, false) => 1,
        (false, true) => -1,
        _ => 0,
    };
    calculate(&whole.into(), BinaryOperator::Plus, &step.into())
}
