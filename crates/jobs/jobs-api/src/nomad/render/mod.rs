//! The scheduler's records in Nomad's JSON.
//!
//! Fields of features that revoada lacks are there with Go's zero values, because programs index them without looking.

mod allocation;
mod job;
mod node;

pub(crate) use allocation::{AllocationParts, allocation, allocation_stub, service, service_id};
pub(crate) use job::{deployment, evaluation, failed_groups, job, job_stub, summary};
pub(crate) use node::{node, node_stub};

use revoada_scheduler::RecordIndexes;
use serde_json::Value;

/// The version of Nomad whose API this is. Its tools choose their requests by it.
pub(crate) const NOMAD_VERSION: &str = "1.6.3";

/// Adds `CreateIndex` and `ModifyIndex`.
pub(crate) fn with_indexes(fields: Value, indexes: RecordIndexes) -> Value {
    crate::json::merged(
        fields,
        object! { CreateIndex: indexes.create, ModifyIndex: indexes.modify },
    )
}
