//! The settings about a service's image that the driver has no option for.

use revoada_scheduler::MetaEntry;
use serde_json::Value;

use super::fields::ComposeSection;

/// Adds them to the service's task.
pub fn add(service: &ComposeSection<'_>, task: &mut Value) {
    // `revoada deploy` has removed the policy of an image that it builds.
    if matches!(service.get("pull_policy").value.as_str(), Some("never" | "build")) {
        MetaEntry::NeverPulls.write_to(task);
    }
}
