//! Records in a job the digests that its tags have in the cluster's registry.
//!
//! All replicas of a version then run one build, a revert returns to the earlier build, and a submission after a push is a
//! new version. Rejected: digests from other registries, for which the leader has neither the nodes' logins nor their routes.

use std::collections::BTreeMap;
use std::io;

use async_trait::async_trait;
use revoada_jobs_api::RegistryNames;
use revoada_scheduler::{JobDocument, MetaEntry, RecordedImage, TaskGroup, TaskSpec};

use crate::image_names::image_of;

/// The tags that were pushed to the cluster's registry.
#[async_trait]
pub trait PushedTags: Send + Sync {
    /// Returns the digest of an image's tag; none if the name is no tag of the cluster's registry, or the tag does not exist.
    ///
    /// # Errors
    /// The registry's records cannot be read.
    async fn digest_of(&self, image: &str) -> io::Result<Option<String>>;

    /// Returns the names under which jobs reach the registry.
    fn names(&self) -> RegistryNames;
}

fn tasks_of(job: &JobDocument) -> impl Iterator<Item = (&TaskGroup, &TaskSpec)> {
    let groups = job.task_groups.iter();
    groups.flat_map(|group| group.tasks.iter().map(move |task| (group, task)))
}

/// Returns a job with the current digests of its tags. A tag that was deleted keeps its digest from `newest`, the job's newest
/// version. Records that the job came with are replaced.
pub(crate) async fn record(
    job: JobDocument,
    newest: Option<&JobDocument>,
    tags: &dyn PushedTags,
) -> io::Result<JobDocument> {
    let is_pulled = |task: &TaskSpec| !task.config.contains_key("load");
    let images: Vec<Option<String>> = tasks_of(&job)
        .map(|(group, task)| image_of(&job, group, task).filter(|_| is_pulled(task)))
        .collect();
    let mut records: BTreeMap<&str, Option<RecordedImage>> = BTreeMap::new();
    for image in images.iter().flatten() {
        if !records.contains_key(image.as_str()) {
            let current = tags
                .digest_of(image)
                .await?
                .map(|digest| RecordedImage::new(image, &digest));
            let earlier =
                || tasks_of(newest?).find_map(|(_, task)| task.meta.image.clone().filter(|one| one.is_of(image)));
            records.insert(image, current.or_else(earlier));
        }
    }
    let has_records = tasks_of(&job).any(|(_, task)| task.meta.image.is_some());
    if !has_records && records.values().all(Option::is_none) {
        return Ok(job);
    }
    let mut value = job.to_value();
    let groups = value["TaskGroups"].as_array_mut().into_iter().flatten();
    let tasks = groups.flat_map(|group| group["Tasks"].as_array_mut().into_iter().flatten());
    for (task, image) in tasks.zip(&images) {
        RecordedImage::take_from(task);
        if let Some(recorded) = image.as_deref().and_then(|image| records[image].as_ref()) {
            MetaEntry::Image(recorded).write_to(task);
        }
    }
    Ok(JobDocument::parse(value)?)
}

/// A registry without tags.
struct NoTags;

#[async_trait]
impl PushedTags for NoTags {
    async fn digest_of(&self, _: &str) -> io::Result<Option<String>> {
        Ok(None)
    }

    fn names(&self) -> RegistryNames {
        RegistryNames::default()
    }
}

/// Returns true if a job differs from a stored one at most in the builds of its images.
pub(crate) async fn differs_only_in_builds(job: &JobDocument, stored: &JobDocument) -> bool {
    let with_stored_builds = record(job.clone(), Some(stored), &NoTags).await;
    with_stored_builds.is_ok_and(|job| job == *stored)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A registry that has `shop:1` with this digest, if any.
    struct OneTag(Option<&'static str>);

    #[async_trait]
    impl PushedTags for OneTag {
        async fn digest_of(&self, image: &str) -> io::Result<Option<String>> {
            Ok(self.0.filter(|_| image == "shop:1").map(str::to_owned))
        }

        fn names(&self) -> RegistryNames {
            RegistryNames::default()
        }
    }

    #[tokio::test]
    async fn a_job_changes_with_its_tag_and_keeps_the_digest_of_a_deleted_one() {
        let tasks = json!([
            {"Config": {"image": "shop:${NOMAD_META_v}"}, "Meta": null},
            {"Config": {"image": "nginx:1"}, "Meta": {"revoada.image": "nginx:1@forged"}},
            {"Config": {"image": "shop:1", "load": "shop.tar"}},
        ]);
        let job = JobDocument::parse(json!({"Meta": {"v": "1"}, "TaskGroups": [{"Tasks": tasks}]})).unwrap();
        let first = record(job.clone(), None, &OneTag(Some("a"))).await.unwrap();
        let records: Vec<_> = tasks_of(&first).map(|(_, task)| task.meta.image.clone()).collect();
        assert_eq!(records, [Some(RecordedImage::new("shop:1", "a")), None, None]);
        assert_eq!(first.task_groups[0].tasks[0].recorded_image("shop:2"), None);
        assert!(differs_only_in_builds(&job, &first).await);
        let mut changed = job.to_value();
        changed["Meta"]["other"] = "1".into();
        assert!(!differs_only_in_builds(&JobDocument::parse(changed).unwrap(), &first).await);
        for (submitted, digest, is_same) in [
            (&job, Some("a"), true),
            (&first, Some("a"), true),
            (&job, None, true),
            (&job, Some("b"), false),
            (&first, Some("b"), false),
        ] {
            let next = record(submitted.clone(), Some(&first), &OneTag(digest)).await.unwrap();
            assert_eq!(next == first, is_same, "{digest:?}");
        }
    }
}
