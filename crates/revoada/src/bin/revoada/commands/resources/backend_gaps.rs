//! Warnings that a copy of another system's resources may be incomplete.

use revoada_store::HealthCheck;

use crate::connect::CommandContext;
use crate::output::{note, printable};

/// Names of the checks that a backend lists only while there are resources that it cannot read.
const OF_GAPS: [&str; 4] = ["rights", "trouble", "objects", "etcd-keys"];

/// Prints the checks that name resources which the backend cannot read.
pub fn warn(checks: &[HealthCheck]) {
    for check in checks.iter().filter(|check| OF_GAPS.contains(&&*check.name)) {
        note(format!(
            "warning: resources may be missing: {}",
            printable(&check.detail)
        ));
    }
}

/// As [`warn`], for the backend of the cluster. A caller who may not see its health gets no warning.
pub async fn warn_in_cluster(context: &CommandContext) {
    if let Ok(node) = context.find().await
        && node.status.backend.is_some()
        && let Ok(report) = node.client.health().await
    {
        warn(&report.checks);
    }
}
