//! STUB: replace the bodies, and keep the signatures.
#![allow(unused, clippy::unimplemented, clippy::missing_errors_doc, missing_docs)]

use revoada_plan::{GroupUpdates, JobVersion};
use std::collections::BTreeMap;

/// Returns Nomad's `JobDiff` between two versions, with the annotations of a plan if `updates` are given.
pub fn diff_jobs(
    old: Option<&JobVersion>,
    new: &JobVersion,
    updates: Option<&BTreeMap<String, GroupUpdates>>,
) -> serde_json::Value {
    unimplemented!()
}
