//! STUB: replace the bodies, and keep the signatures.
#![allow(unused, clippy::unimplemented, clippy::missing_errors_doc, missing_docs)]

use crate::driver::TaskSetupError;
use crate::task::TaskContext;
use revoada_plan::{NodeAssignment, StringMap};

/// The result of rendering a task's templates.
#[derive(Debug, Clone)]
pub(crate) enum RenderedTemplates {
    /// These variables or keys do not exist yet, and nothing was written.
    Missing(Vec<String>),
    /// All files are written.
    Written {
        /// The positions of the templates whose files had other contents, or did not exist.
        changed: Vec<usize>,
        /// The variables of those with `env = true`.
        env: StringMap,
    },
}

/// Renders a task's templates, and writes the files that differ. It blocks.
pub(crate) fn render(task: &TaskContext, assignment: &NodeAssignment) -> Result<RenderedTemplates, TaskSetupError> {
    unimplemented!()
}

/// Writes the payload of a dispatch, if the task asks for it. It blocks.
pub(crate) fn write_payload(task: &TaskContext) -> Result<(), TaskSetupError> {
    unimplemented!()
}
