//! STUB: replace the bodies, and keep the signatures.
#![allow(unused, clippy::unimplemented, clippy::missing_errors_doc, missing_docs)]

/// Downloads, verifies and unpacks a task's artifacts.
pub(crate) async fn download(task: &crate::task::TaskContext) -> Result<(), crate::driver::TaskSetupError> {
    unimplemented!()
}
