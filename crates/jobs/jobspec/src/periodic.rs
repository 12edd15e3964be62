//! The schedules of periodic jobs.
//!
//! Nomad reads six fields as five and a year, and has seconds only with seven. croner reads six as seconds and five, so every
//! expression gets seven fields first. Rejected: croner's reading, with which `0 0 * * * 2030` would be an error.

mod grammar;

use croner::Cron;
use croner::parser::CronParser;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use revoada_core::go_syntax::SECOND_NS;
use revoada_scheduler::PeriodicSpec;

/// The longest cron expression.
const CRON_BYTES_MAX: usize = 1_024;

/// Returns the first time of a schedule after `after_ns`; none if it is disabled or has no more.
pub fn next_launch_ns(schedule: &PeriodicSpec, after_ns: u64) -> Option<u64> {
    if !schedule.enabled {
        return None;
    }
    let second = i64::try_from(after_ns / SECOND_NS).ok()?;
    let after = Timestamp::from_second(second)
        .ok()?
        .to_zoned_datetime(time_zone(&schedule.time_zone)?);
    cron_expressions(schedule)
        .filter_map(|expression| parse_cron(expression).ok()?.find_next_occurrence(&after, false).ok())
        .filter_map(|next| u64::try_from(next.timestamp().as_nanosecond()).ok())
        .filter(|&next_ns| next_ns > after_ns)
        .min()
}

/// Returns the expressions of a schedule.
pub(crate) fn cron_expressions(schedule: &PeriodicSpec) -> impl Iterator<Item = &String> {
    std::iter::once(&schedule.spec)
        .filter(|spec| !spec.is_empty())
        .chain(&schedule.specs)
}

/// Returns a zone of the machine's database; UTC needs none.
pub(crate) fn time_zone(name: &str) -> Option<TimeZone> {
    match name {
        "" | "UTC" => Some(TimeZone::UTC),
        "Local" => Some(local_zone().unwrap_or(TimeZone::UTC)),
        _ => TimeZone::get(name).ok(),
    }
}

/// Returns the machine's own zone, which Go takes from `TZ` or else from `/etc/localtime`.
fn local_zone() -> Option<TimeZone> {
    match std::env::var("TZ") {
        Ok(name) => TimeZone::get(name.trim_start_matches(':')).ok(),
        Err(_) => TimeZone::tzif("Local", &std::fs::read("/etc/localtime").ok()?).ok(),
    }
}

/// Returns the reason why this machine cannot launch a schedule that another one has accepted.
pub fn launch_obstacle(schedule: &PeriodicSpec) -> Option<String> {
    let zone = &schedule.time_zone;
    (schedule.enabled && time_zone(zone).is_none()).then(|| {
        format!(
            "it is not launched, because the leader does not know the time zone {zone:?}; install tzdata on all nodes"
        )
    })
}

/// Reads an expression of Nomad's.
pub(crate) fn parse_cron(expression: &str) -> Result<Cron, String> {
    if expression.len() > CRON_BYTES_MAX || !expression.is_ascii() {
        return Err(format!("it must have at most {CRON_BYTES_MAX} ASCII characters"));
    }
    let parser = CronParser::builder().sloppy_ranges(true).build();
    if let Some(cron) = grammar::normalized(expression).and_then(|whole| parser.parse(&whole).ok()) {
        return Ok(cron);
    }
    // croner has a few more spellings, such as `@midnight`, which stored jobs may use.
    let whole = match expression.split_whitespace().count() {
        1 if expression.trim().starts_with('@') => expression.to_owned(),
        5 => format!("0 {expression} *"),
        6 => format!("0 {expression}"),
        7 => expression.to_owned(),
        _ => return Err("missing field(s): it must have 5, 6 (with a year) or 7 (with seconds and a year)".to_owned()),
    };
    parser.parse(&whole).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(specs: &[&str], zone: &str, after: &str) -> Option<String> {
        let schedule = PeriodicSpec {
            enabled: true,
            specs: specs.iter().map(|&spec| spec.to_owned()).collect(),
            time_zone: zone.to_owned(),
            ..PeriodicSpec::default()
        };
        let after = after.parse::<Timestamp>().unwrap().as_nanosecond() as u64;
        next_launch_ns(&schedule, after).map(|ns| Timestamp::from_nanosecond(ns.into()).unwrap().to_string())
    }

    #[test]
    fn the_sixth_field_is_the_year_and_the_seventh_adds_seconds() {
        for (spec, expected) in [
            ("*/15 * * * *", Some("2030-03-05T10:15:00Z")),
            ("5/20 * * * *", Some("2030-03-05T10:05:00Z")),
            ("0 0 1 1 * 2033", Some("2033-01-01T00:00:00Z")),
            ("*/2 * * * * * *", Some("2030-03-05T10:00:02Z")),
            ("@daily", Some("2030-03-06T00:00:00Z")),
            ("@weekly", Some("2030-03-10T00:00:00Z")),
            ("0 0 L * ?", Some("2030-03-31T00:00:00Z")),
            ("0 0 20 * fri", Some("2030-03-08T00:00:00Z")),
            ("0 0 * April Monday", Some("2030-04-01T00:00:00Z")),
            ("? 11 ? ? ? ?", Some("2030-03-05T11:00:00Z")),
            ("7,,09, * * * *", Some("2030-03-05T10:07:00Z")),
            ("5,* 12 * * *", Some("2030-03-05T12:00:00Z")),
            ("0 0 1 1 * */4", Some("2034-01-01T00:00:00Z")),
            ("0 0 0 * * * * ignored", Some("2030-03-06T00:00:00Z")),
            ("0 0 * * friL", Some("2030-03-29T00:00:00Z")),
            ("0 0 * * monday#2", Some("2030-03-11T00:00:00Z")),
            ("0 0 lw * *", Some("2030-03-29T00:00:00Z")),
            ("0 0 9w,20 * *", Some("2030-03-08T00:00:00Z")),
            ("0 0 * * 1/6", Some("2030-03-11T00:00:00Z")),
            ("0 0 1 1 * 2020", None),
            ("0 0 30 2 *", None),
        ] {
            assert_eq!(
                next(&[spec], "UTC", "2030-03-05T10:00:00.5Z").as_deref(),
                expected,
                "{spec}"
            );
        }
    }

    #[test]
    fn a_zone_that_the_machine_lacks_is_named() {
        let obstacle = |zone: &str| {
            launch_obstacle(&PeriodicSpec {
                enabled: true,
                time_zone: zone.to_owned(),
                ..PeriodicSpec::default()
            })
        };
        assert_eq!(["UTC", "Local"].map(obstacle), [None, None]);
        assert!(obstacle("Mars/Olympus").unwrap().contains("\"Mars/Olympus\""));
    }

    #[test]
    fn the_earliest_expression_wins_in_its_zone() {
        let found = next(&["0 12 * * *", "0 9 * * *"], "Asia/Tokyo", "2030-03-05T00:00:00Z");
        assert_eq!(found.as_deref(), Some("2030-03-05T03:00:00Z"));
    }
}
