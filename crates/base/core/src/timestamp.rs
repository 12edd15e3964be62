//! Times since 1970, their text in RFC 3339, and durations in milliseconds.
//!
//! Rejected: giving stored times to `humantime` directly. It fails on times after the year 9999, which a document or another
//! node can carry, and `to_string` turns that failure into a panic.

use std::time::{Duration, UNIX_EPOCH};

/// The end of the year 9999, after which RFC 3339 has no times.
const LATEST: Duration = Duration::new(253_402_300_799, 999_999_999);

/// A time since 1970. Its text shows any time after the year 9999 as the end of that year.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timestamp(pub Duration);

impl Timestamp {
    /// Creates a time from seconds since 1970.
    pub const fn from_s(seconds: u64) -> Self {
        Self(Duration::from_secs(seconds))
    }

    /// Creates a time from milliseconds since 1970.
    pub const fn from_ms(ms: u64) -> Self {
        Self(Duration::from_millis(ms))
    }

    /// Creates a time from microseconds since 1970.
    pub const fn from_us(us: u64) -> Self {
        Self(Duration::from_micros(us))
    }

    /// Creates a time from nanoseconds since 1970.
    pub const fn from_ns(ns: u64) -> Self {
        Self(Duration::from_nanos(ns))
    }

    /// Formats the time with nanoseconds, unless those are 0.
    pub fn rfc3339(self) -> String {
        humantime::format_rfc3339(UNIX_EPOCH + self.clamped()).to_string()
    }

    /// Formats the time as `2026-12-01T13:30:00Z`.
    pub fn rfc3339_seconds(self) -> String {
        humantime::format_rfc3339_seconds(UNIX_EPOCH + self.clamped()).to_string()
    }

    /// Formats the time with three decimal places.
    pub fn rfc3339_millis(self) -> String {
        humantime::format_rfc3339_millis(UNIX_EPOCH + self.clamped()).to_string()
    }

    /// Formats the time with six decimal places.
    pub fn rfc3339_micros(self) -> String {
        humantime::format_rfc3339_micros(UNIX_EPOCH + self.clamped()).to_string()
    }

    /// Formats the time with nine decimal places.
    pub fn rfc3339_nanos(self) -> String {
        humantime::format_rfc3339_nanos(UNIX_EPOCH + self.clamped()).to_string()
    }

    fn clamped(self) -> Duration {
        self.0.min(LATEST)
    }
}

/// Returns the whole milliseconds of a duration, or `u64::MAX` if they do not fit.
pub fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_unit_and_precision_gives_its_digits() {
        assert_eq!(Timestamp::from_s(86_401).rfc3339(), "1970-01-02T00:00:01Z");
        assert_eq!(Timestamp::from_ms(1_999).rfc3339_seconds(), "1970-01-01T00:00:01Z");
        assert_eq!(Timestamp::from_ms(1_002).rfc3339_millis(), "1970-01-01T00:00:01.002Z");
        assert_eq!(Timestamp::from_us(3).rfc3339_micros(), "1970-01-01T00:00:00.000003Z");
        assert_eq!(Timestamp::from_ns(4).rfc3339_nanos(), "1970-01-01T00:00:00.000000004Z");
    }

    #[test]
    fn a_time_after_the_year_9999_is_shown_as_its_end() {
        for time in [Timestamp::from_s(253_402_300_800), Timestamp(Duration::MAX)] {
            assert_eq!(time.rfc3339_seconds(), "9999-12-31T23:59:59Z");
            assert_eq!(time.rfc3339_millis(), "9999-12-31T23:59:59.999Z");
            assert_eq!(time.rfc3339_micros(), "9999-12-31T23:59:59.999999Z");
            assert_eq!(time.rfc3339_nanos(), "9999-12-31T23:59:59.999999999Z");
            assert_eq!(time.rfc3339(), time.rfc3339_nanos());
        }
    }

    #[test]
    fn milliseconds_round_down_and_do_not_wrap() {
        assert_eq!(milliseconds(Duration::from_micros(1_999)), 1);
        assert_eq!(milliseconds(Duration::from_secs(1 << 61)), u64::MAX);
    }
}
