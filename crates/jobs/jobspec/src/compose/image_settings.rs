//! The settings about a service's image that the driver has no option for.

use revoada_scheduler::{ImageCheckTiming, MetaEntry};
use serde_json::Value;

use super::fields::ComposeSection;

/// Adds them to the service's task.
pub fn add(service: &ComposeSection<'_>, task: &mut Value) {
    // `revoada deploy` has removed the policy of an image that it builds.
    if matches!(service.get("pull_policy").value.as_str(), Some("never" | "build")) {
        MetaEntry::NeverPulls.write_to(task);
    }
    // The task has this option if the service has a check of its own, or has disabled that of the image.
    if task["Config"].get("healthchecks").is_none() {
        let check = service.get("healthcheck");
        let duration_ns = |key: &str| check.child(key).duration_ns().unwrap_or(0);
        let timing = ImageCheckTiming {
            interval_ns: duration_ns("interval"),
            timeout_ns: duration_ns("timeout"),
            start_period_ns: duration_ns("start_period"),
            retries: check.child("retries").count().unwrap_or(0).into(),
        };
        MetaEntry::ImageCheck(timing).write_to(task);
    }
}
