//! Reads the cron expressions of Nomad, which are those of the library hashicorp/cronexpr.
//!
//! Each field becomes a list of numbers, so that croner's own spellings and starts of steps do not matter.

use std::collections::BTreeSet;

const MONTHS: &str = "january february march april may june july august september october november december";
const WEEKDAYS: &str = "sunday monday tuesday wednesday thursday friday saturday";
const ALIASES: [(&str, &str); 6] = [
    ("@yearly", "0 0 0 1 1 * *"),
    ("@annually", "0 0 0 1 1 * *"),
    ("@monthly", "0 0 0 1 * * *"),
    ("@weekly", "0 0 0 * * 0 *"),
    ("@daily", "0 0 0 * * * *"),
    ("@hourly", "0 0 * * * * *"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum CronField {
    /// Seconds or minutes.
    Sixtieths,
    Hours,
    Days,
    Months,
    Weekdays,
    Years,
}

/// Returns an expression with seven fields and without names, ranges and steps; none if Nomad does not launch it.
pub(super) fn normalized(expression: &str) -> Option<String> {
    use CronField::{Days, Hours, Months, Sixtieths, Weekdays, Years};
    let expand = |text: String, (alias, fields): &(&str, &str)| text.replace(alias, fields);
    let expression = ALIASES.iter().fold(expression.to_owned(), expand).to_ascii_lowercase();
    let mut texts: Vec<&str> = expression.split_whitespace().collect();
    match texts.len() {
        ..5 => return None,
        5 | 6 => texts.insert(0, "0"),
        _ => {}
    }
    // Fields after the seventh are ignored.
    texts.push("*");
    let fields = [Sixtieths, Sixtieths, Hours, Days, Months, Weekdays, Years].into_iter();
    let lists: Option<Vec<String>> = fields.zip(texts).map(|(field, text)| field.list(text)).collect();
    Some(lists?.join(" "))
}

impl CronField {
    const fn bounds(self) -> (u16, u16) {
        match self {
            Self::Sixtieths => (0, 59),
            Self::Hours => (0, 23),
            Self::Days => (1, 31),
            Self::Months => (1, 12),
            Self::Weekdays => (0, 6),
            Self::Years => (1_970, 2_099),
        }
    }

    fn list(self, text: &str) -> Option<String> {
        let mut items = BTreeSet::new();
        for entry in text.split(',').filter(|entry| !entry.is_empty()) {
            if matches!(entry, "*" | "?") {
                return Some("*".to_owned());
            }
            match self.special(entry) {
                Some(special) => drop(items.insert(special)),
                None => items.extend(self.span(entry)?.iter().map(u16::to_string)),
            }
        }
        (!items.is_empty()).then(|| Vec::from_iter(items).join(","))
    }

    /// Reads `L`, `LW` and `15W` in the days, and `5L` and `5#3` in the weekdays.
    fn special(self, entry: &str) -> Option<String> {
        match (self, entry.split_once('#')) {
            (Self::Days, _) if matches!(entry, "l" | "lw") => Some(entry.to_ascii_uppercase()),
            (Self::Days, _) => Some(format!("{}W", self.value(entry.strip_suffix('w')?)?)),
            (Self::Weekdays, Some((day, week @ ("1" | "2" | "3" | "4" | "5")))) => {
                Some(format!("{}#{week}", self.value(day)?))
            }
            (Self::Weekdays, _) => Some(format!("{}#L", self.value(entry.strip_suffix('l')?)?)),
            _ => None,
        }
    }

    /// Reads `A`, `A-B`, `*/STEP`, `A/STEP` or `A-B/STEP`.
    fn span(self, entry: &str) -> Option<Vec<u16>> {
        let (least, most) = self.bounds();
        let (range, step) = match entry.split_once('/') {
            Some((range, step)) => (range, Some(digits(step).filter(|step| (1..=most).contains(step))?)),
            None => (entry, None),
        };
        let (first, last) = match (range, range.split_once('-')) {
            ("*", _) => (least, most),
            (_, Some((first, last))) => match (self.value(first)?, self.value(last)?) {
                // A range of weekdays may end with Sunday.
                (first, 0) if self == Self::Weekdays => (first, 7),
                range => range,
            },
            (_, None) if step.is_some() => (self.value(range)?, most),
            (_, None) => return Some(vec![self.value(range)?]),
        };
        let values = (first..=last).step_by(step.unwrap_or(1).into());
        Some(values.map(|value| if value > most { 0 } else { value }).collect())
    }

    fn value(self, text: &str) -> Option<u16> {
        let (least, most) = self.bounds();
        let names = match self {
            Self::Months => MONTHS,
            Self::Weekdays => WEEKDAYS,
            _ => "",
        };
        let mut numbered = (least..).zip(names.split_whitespace());
        match (
            numbered.find(|(_, name)| *name == text || name[..3] == *text),
            digits(text),
        ) {
            (Some((number, _)), _) => Some(number),
            (None, Some(7)) if self == Self::Weekdays => Some(0),
            (None, number) => number.filter(|number| (least..=most).contains(number)),
        }
    }
}

fn digits(text: &str) -> Option<u16> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}
