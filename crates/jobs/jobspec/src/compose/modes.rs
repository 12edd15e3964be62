//! The permissions of files.

use super::fields::ComposeField;

/// Returns true if only the owner or the group of a file can read it, or run it.
pub const fn is_private(mode: u32) -> bool {
    mode & 0o004 == 0 || mode & 0o101 == 0o100
}

/// Returns a mode with which every user can read a file, and can run it if its owner can.
pub const fn readable_by_all(mode: u32) -> u32 {
    mode | 0o444 | if mode & 0o100 == 0 { 0 } else { 0o111 }
}

/// Reads the key `mode`. Without a leading zero, Docker Compose reads it as decimal, and prints 01777 as 1023; but a person
/// who writes 400 means octal. So such a number gets the reading that makes sense as a mode, and a warning.
pub fn mode(field: &ComposeField<'_>) -> Option<u32> {
    let mode = field.parsed("a mode in octal, such as 0440", parse)?;
    let text = field.text()?;
    if text.parse::<u32>().is_ok_and(|number| number > 7) && !text.starts_with('0') && octal(text).is_some() {
        let reading = if octal(text) == Some(mode) { "octal" } else { "decimal" };
        field.warn(format!(
            "{text} could be octal or decimal, and is read as {reading}; write 0{mode:o} to say so"
        ));
    }
    Some(mode)
}

fn octal(text: &str) -> Option<u32> {
    let mode = u32::from_str_radix(text.trim_start_matches("0o"), 8).ok();
    mode.filter(|mode| *mode <= 0o7777)
}

fn parse(text: &str) -> Option<u32> {
    let decimal = text.parse::<u32>().ok();
    let decimal = decimal.filter(|mode| *mode <= 0o7777 && !text.starts_with('0'));
    match (octal(text), decimal) {
        // 511 is 0777, and hardly ever 0511.
        (Some(octal), Some(decimal)) if decimal == 0o777 || !is_sensible(octal) && is_sensible(decimal) => {
            Some(decimal)
        }
        (octal, decimal) => octal.or(decimal),
    }
}

/// Returns true if the owner can read, and nobody else can do more than the owner.
const fn is_sensible(mode: u32) -> bool {
    let owner = (mode >> 6) & 7;
    owner & 4 != 0 && (mode | (mode >> 3)) & 7 & !owner == 0
}
