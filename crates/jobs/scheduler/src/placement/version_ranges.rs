//! The operators `version` and `semver`, such as `>= 1.2, < 2`.
//!
//! `semver` orders pre-releases as SemVer 2.0 does. `version` follows HashiCorp's go-version: it also has `~>`, and a
//! pre-release only meets a bound that is a pre-release of the same release.

use std::cmp::Ordering;

struct DottedVersion<'a> {
    numbers: Vec<u64>,
    prerelease: &'a str,
}

impl<'a> DottedVersion<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let text = text.trim().trim_start_matches('v').split('+').next()?;
        let end = text.find(|letter: char| letter != '.' && !letter.is_ascii_digit());
        let (numbers, rest) = text.split_at(end.unwrap_or(text.len()));
        Some(Self {
            numbers: numbers
                .split('.')
                .map(|part| part.parse().ok())
                .collect::<Option<_>>()?,
            prerelease: rest.strip_prefix('-').unwrap_or(rest),
        })
    }

    /// Compares the first `length` numbers; a missing one is 0.
    fn compare_numbers(&self, other: &Self, length: usize) -> Ordering {
        let padded = |version: &Self, at: usize| version.numbers.get(at).copied().unwrap_or(0);
        (0..length)
            .map(|at| padded(self, at))
            .cmp((0..length).map(|at| padded(other, at)))
    }

    /// Numbers come before words, and a release after its pre-releases.
    fn prerelease_key(&self) -> (bool, Vec<Result<u64, &'a str>>) {
        let parts = self.prerelease.split('.').map(|part| part.parse().map_err(|_| part));
        (self.prerelease.is_empty(), parts.collect())
    }
}

/// Returns true if a version meets all bounds. Text that is not a version or a bound meets nothing.
pub(crate) fn is_in_range(version: &str, bounds: &str, is_semver: bool) -> bool {
    DottedVersion::parse(version).is_some_and(|version| {
        bounds
            .split(',')
            .all(|bound| meets(&version, bound.trim(), is_semver) == Some(true))
    })
}

fn meets(version: &DottedVersion<'_>, bound: &str, is_semver: bool) -> Option<bool> {
    let (operator, bound) = bound.split_at(bound.find(|letter| !"<>=!~".contains(letter))?);
    let bound = DottedVersion::parse(bound)?;
    let releases = version.compare_numbers(&bound, version.numbers.len().max(bound.numbers.len()));
    let order = releases.then_with(|| version.prerelease_key().cmp(&bound.prerelease_key()));
    let is_comparable =
        is_semver || version.prerelease.is_empty() || (!bound.prerelease.is_empty() && releases.is_eq());
    Some(match operator {
        "" | "=" => order.is_eq(),
        "!=" => order.is_ne(),
        ">" => is_comparable && order.is_gt(),
        ">=" => is_comparable && order.is_ge(),
        "<" => is_comparable && order.is_lt(),
        "<=" => is_comparable && order.is_le(),
        "~>" if !is_semver => {
            let is_same_kind = version.prerelease.is_empty() == bound.prerelease.is_empty();
            let is_same_series = version.compare_numbers(&bound, bound.numbers.len() - 1).is_eq();
            is_comparable && is_same_kind && is_same_series && order.is_ge()
        }
        _ => return None,
    })
}
