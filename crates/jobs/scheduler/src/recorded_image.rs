//! The build of an image that a version of a job runs.
//!
//! The leader writes the digest into the task's metadata when the job is submitted. It is therefore part of what versions
//! compare, show and revert to. Rejected: replacing the option `image`, which tools compare with the file that they sent.

use crate::TaskSpec;

/// The key in a task's metadata with its image and the digest that the tag had at the submission: `NAME:TAG@DIGEST`.
pub const META_IMAGE: &str = "revoada.image";

impl TaskSpec {
    /// Returns `image` with its recorded digest. Returns none if the record is for another name, which a variable may cause.
    pub fn recorded_image(&self, image: &str) -> Option<&str> {
        let recorded = self.meta.get(META_IMAGE)?;
        let (name, _digest) = recorded.rsplit_once('@')?;
        (name == image).then_some(recorded.as_str())
    }
}
