//! STUB: replace the bodies, and keep the signatures.
#![allow(unused, clippy::unimplemented, clippy::missing_errors_doc, missing_docs)]

use serde_json::Value;
use std::collections::BTreeMap;

/// ConfigMaps and Secrets of a resource's namespace, by kind and name.
pub type ReferencedDocuments = BTreeMap<(String, String), Value>;

/// The job that runs a resource.
#[derive(Debug, Clone)]
pub struct PodJob {
    /// The job in Nomad's JSON, for [`crate::admit_job`].
    pub job: Value,
    /// Values from Secrets, which its templates read from the variable `nomad/jobs/ID`.
    pub secrets: revoada_plan::StringMap,
    /// Fields that have no effect.
    pub warnings: Vec<String>,
}

impl PodJob {
    /// Returns the kinds and names of the ConfigMaps and Secrets that a resource refers to.
    pub fn references(resource: &Value) -> Vec<(String, String)> {
        unimplemented!()
    }
}

/// Returns true for Pods, Deployments and StatefulSets.
pub fn runs_kind(api_version: &str, kind: &str) -> bool {
    unimplemented!()
}

/// Makes the job `pod-NAME`, `deployment-NAME` or `statefulset-NAME` of a resource.
pub fn job_of_resource(resource: &Value, referenced: &ReferencedDocuments) -> Result<PodJob, crate::InvalidJob> {
    unimplemented!()
}
