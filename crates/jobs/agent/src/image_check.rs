//! The `HEALTHCHECK` of an image, which the agent runs for a Compose service.
//!
//! Rejected: leaving it to the engine. podman needs systemd's timers for that, and the agent would have to poll for results.

use std::time::Duration;

use revoada_core::go_syntax::SECOND_NS;
use revoada_scheduler::ImageCheckTiming;
use revoada_scheduler::rollout_rules::{CHECK_RETRIES, MONITOR_NS};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The words for the check in messages.
pub(crate) const IMAGE_CHECK_WORDS: &str = "The image's health check (`healthcheck: {disable: true}` turns it off)";

/// Docker's defaults.
const DEFAULT_TIMING: ImageCheckTiming = ImageCheckTiming {
    interval_ns: 30 * SECOND_NS,
    timeout_ns: 30 * SECOND_NS,
    start_period_ns: 0,
    retries: CHECK_RETRIES as u64,
};
/// The longest time for which a check may fail during a deployment, whatever its image says.
const PATIENCE_MAX: Duration = Duration::from_secs(365 * 86_400);

/// The check of an image.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ImageCheck {
    /// The program.
    pub command: String,
    /// Its arguments.
    pub args: Vec<String>,
    /// The values that the image sets.
    pub timing: ImageCheckTiming,
}

impl ImageCheck {
    /// Reads the fields `Healthcheck` and `Shell` of an image's configuration. Returns none if it has no check.
    pub fn parse(check: &Value, shell: &Value) -> Option<Self> {
        let texts = |list: &Value| serde_json::from_value::<Vec<String>>(list.clone()).unwrap_or_default();
        let test = texts(&check["Test"]);
        let (kind, rest) = test.split_first().filter(|(_, rest)| !rest.is_empty())?;
        let mut words = match (kind.as_str(), texts(shell)) {
            ("CMD", _) => Vec::new(),
            ("CMD-SHELL", shell) if shell.is_empty() => vec!["/bin/sh".to_owned(), "-c".to_owned()],
            ("CMD-SHELL", shell) => shell,
            _ => return None,
        };
        words.extend_from_slice(rest);
        let number = |name: &str| check[name].as_u64().unwrap_or(0);
        Some(Self {
            command: words.remove(0),
            args: words,
            timing: ImageCheckTiming {
                interval_ns: number("Interval"),
                timeout_ns: number("Timeout"),
                start_period_ns: number("StartPeriod"),
                retries: number("Retries"),
            },
        })
    }

    /// Returns all its values, for a service that sets `of_service`.
    pub fn timing_with(&self, of_service: ImageCheckTiming) -> ImageCheckTiming {
        let mut timing = of_service.or(self.timing).or(DEFAULT_TIMING);
        // The same bounds as for the check of a Compose file.
        timing.interval_ns = timing.interval_ns.max(SECOND_NS);
        timing.timeout_ns = timing.timeout_ns.max(SECOND_NS);
        timing
    }
}

/// Returns the time for which a check may fail during a deployment.
pub(crate) fn patience(timing: ImageCheckTiming) -> Duration {
    let retrying_ns = timing.interval_ns.saturating_mul(timing.retries);
    let all_ns = retrying_ns
        .saturating_add(timing.start_period_ns)
        .saturating_add(MONITOR_NS);
    Duration::from_nanos(all_ns).min(PATIENCE_MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_service_wins_over_the_image_and_that_over_the_defaults() {
        let given = json!({"Test": ["CMD-SHELL", "up ${PORT}"], "StartPeriod": 60 * SECOND_NS, "Retries": 9});
        let check = ImageCheck::parse(&given, &Value::Null).unwrap();
        assert_eq!(
            format!("{} {}", check.command, check.args.join(" ")),
            "/bin/sh -c up ${PORT}"
        );
        let of_service = ImageCheckTiming {
            retries: 2,
            ..ImageCheckTiming::default()
        };
        assert_eq!(patience(check.timing_with(of_service)).as_secs(), 60 + 2 * 30 + 5);
        for none in [Value::Null, json!({"Test": ["NONE"]}), json!({"Test": ["CMD"]})] {
            assert_eq!(ImageCheck::parse(&none, &Value::Null), None);
        }
    }
}
