//! STUB: replace the bodies, and keep the signatures.
#![allow(unused, clippy::unimplemented, clippy::missing_errors_doc, missing_docs)]

/// The values of a job file's variables.
#[derive(Debug, Clone, Default)]
pub struct JobFileVariables {
    /// The text of variable files.
    pub file: String,
    /// Values from flags, which win.
    pub flags: revoada_plan::StringMap,
}

/// Reads a job file in HCL2, and returns the JSON that the `nomad` command would send. It reads no other file.
pub fn parse_job_file(text: &str, variables: &JobFileVariables) -> Result<serde_json::Value, crate::InvalidJob> {
    unimplemented!()
}
