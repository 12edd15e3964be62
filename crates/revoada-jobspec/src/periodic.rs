//! STUB: replace the bodies, and keep the signatures.
#![allow(unused, clippy::unimplemented, clippy::missing_errors_doc, missing_docs)]

/// Returns the first time of a schedule after `after_ns`; none if it is disabled or has no more.
pub fn next_launch_ns(schedule: &revoada_plan::PeriodicSpec, after_ns: u64) -> Option<u64> {
    unimplemented!()
}
