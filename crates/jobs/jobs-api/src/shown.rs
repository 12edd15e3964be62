//! Versions of jobs as one caller may see them.
//!
//! The renderers of jobs take only a [`ShownVersion`], so filters and differences work on masked values too. Rejected: masking
//! the text of an answer, after a filter has already told whether a guess was right.

use std::borrow::Cow;
use std::ops::Deref;

use revoada_core::access::AccessVerb;
use revoada_jobspec::JobMasks;
use revoada_scheduler::{JobSource, JobVersion, NamespacedName, WorkState};
use revoada_store::access::CallerStanding;

use crate::permission::NomadPermission;

/// A version that a caller may get whole. Without `get` on the secrets of its namespace, a Compose job has masks, and
/// its source only names its files and profiles.
pub(crate) struct ShownVersion<'a>(Cow<'a, JobVersion>);

impl<'a> ShownVersion<'a> {
    pub fn new(standing: &CallerStanding, version: &'a JobVersion) -> Self {
        Self::among(&mut JobMasks::default(), standing, version)
    }

    /// The same for one of several versions that are compared, and therefore share their masks.
    pub fn among(masks: &mut JobMasks, standing: &CallerStanding, version: &'a JobVersion) -> Self {
        let needed = NomadPermission::on_variable(AccessVerb::Get, &version.job.namespace, "");
        if !needed.is_granted(standing)
            && let Some(job) = masks.mask(&version.job)
        {
            return Self(Cow::Owned(JobVersion {
                job,
                source: version.source.as_ref().and_then(JobSource::only_inputs),
                ..version.clone()
            }));
        }
        Self(Cow::Borrowed(version))
    }

    /// Returns the kept versions of a job, newest first.
    pub fn all(standing: &CallerStanding, state: &'a WorkState, job: &NamespacedName) -> Vec<Self> {
        let mut masks = JobMasks::default();
        let versions = state.versions_of(job).rev();
        versions.map(|one| Self::among(&mut masks, standing, one)).collect()
    }
}

impl Deref for ShownVersion<'_> {
    type Target = JobVersion;

    fn deref(&self) -> &JobVersion {
        &self.0
    }
}
