//! The version of a part of a release.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A version such as `1.36.3`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct PartVersion {
    /// The first number.
    pub major: u32,
    /// The second number.
    pub minor: u32,
    /// The third number.
    pub patch: u32,
}

/// The string is not a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("write a version with three numbers, such as 1.36.3")]
pub struct InvalidVersion;

impl PartVersion {
    pub(crate) const fn new(major: u32, minor: u32, patch: u32) -> Self {
        Self { major, minor, patch }
    }

    /// Returns the first version in the output of a program, without a suffix such as `+ds1`.
    pub fn in_output(output: &str) -> Option<Self> {
        let mut numbers = output.split(|letter: char| !letter.is_ascii_digit() && letter != '.');
        numbers.find_map(|numbers| numbers.parse().ok())
    }

    /// Returns its first two numbers, as a declaration has them.
    pub fn series(self) -> String {
        format!("{}.{}", self.major, self.minor)
    }
}

impl FromStr for PartVersion {
    type Err = InvalidVersion;

    fn from_str(text: &str) -> Result<Self, InvalidVersion> {
        let number = |digits: &str| {
            let number = digits.parse::<u16>().ok()?;
            (number.to_string() == digits).then_some(u32::from(number))
        };
        let numbers: Vec<_> = text.strip_prefix('v').unwrap_or(text).split('.').map(number).collect();
        match numbers[..] {
            [Some(major), Some(minor), Some(patch)] => Ok(Self::new(major, minor, patch)),
            _ => Err(InvalidVersion),
        }
    }
}

impl fmt::Display for PartVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

impl From<PartVersion> for String {
    fn from(version: PartVersion) -> Self {
        version.to_string()
    }
}

impl TryFrom<String> for PartVersion {
    type Error = InvalidVersion;

    fn try_from(text: String) -> Result<Self, InvalidVersion> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_has_exactly_three_numbers() {
        assert_eq!("v1.36.3".parse(), Ok(PartVersion::new(1, 36, 3)));
        for text in ["1.36", "1.36.3.1", "1.36.+3", "1.036.3", "1.36.3/../x", "latest", ""] {
            assert_eq!(text.parse::<PartVersion>(), Err(InvalidVersion), "{text}");
        }
    }

    #[test]
    fn a_version_is_found_in_the_output_of_a_program() {
        let found = |output| PartVersion::in_output(output).map(String::from);
        assert_eq!(found("Kubernetes v1.34.3").as_deref(), Some("1.34.3"));
        assert_eq!(found("runc version 1.1.5+ds1\nspec: 1.0.2").as_deref(), Some("1.1.5"));
        assert_eq!(found("usage: x"), None);
    }
}
