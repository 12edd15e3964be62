//! The build of an image that a version of a job runs.
//!
//! The leader writes the digest into the task's metadata when the job is submitted. It is therefore part of what versions
//! compare, show and revert to. Rejected: replacing the option `image`, which tools compare with the file that they sent.

use crate::TaskSpec;

impl TaskSpec {
    /// Returns `image` with its recorded digest. Returns none if the record is for another name, which a variable may cause.
    pub fn recorded_image(&self, image: &str) -> Option<&str> {
        let recorded = self.meta.image.as_ref()?;
        recorded.is_of(image).then_some(recorded.as_str())
    }
}
