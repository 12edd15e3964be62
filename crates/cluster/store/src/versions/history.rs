//! Joins the recorded versions of a resource with its present state, and plans an undo.

use std::borrow::Cow;

use revoada_core::limits::RESOURCE_VERSIONS_MAX;
use revoada_core::resource::{Resource, ResourceRef, stored};
use revoada_core::versions::{
    Authorship, ContentDifferences, RecordedVersion, VersionAction, declared_part, fingerprint, is_secret,
};

use crate::capability::{Capabilities, Capability};
use crate::error::{RevisionConflict, StoreError};
use crate::resources::StoredResource;

/// One version of a resource.
#[derive(Debug, Clone, PartialEq)]
pub struct ResourceVersion {
    /// The revision of its change; 0 for a deletion that was not recorded.
    pub revision: u64,
    /// The effect of the change.
    pub action: VersionAction,
    /// Its author and time; none if the change was not recorded.
    pub by: Option<Authorship>,
    /// Its content, unmasked; none for a deletion, and for content that is not kept.
    resource: Option<Resource>,
}

/// The last versions of one resource.
#[derive(Debug, Clone, PartialEq)]
pub struct ResourceHistory {
    /// The resource.
    pub reference: ResourceRef,
    /// Oldest first; the last one is the present state. Empty if the resource neither exists nor has versions.
    pub versions: Vec<ResourceVersion>,
    is_verbatim: bool,
}

/// The write that returns a resource to its version before.
#[derive(Debug, Clone, PartialEq)]
pub struct UndoPlan {
    /// The change that is undone.
    pub undone: ResourceVersion,
    /// The revision of the version before.
    pub restored_revision: u64,
    /// The content to apply.
    pub resource: Resource,
    /// The revision to expect then; 0 for a deleted resource.
    pub if_revision: u64,
    /// The differences from the present state.
    pub differences: ContentDifferences,
}

impl ResourceHistory {
    /// Joins the `present` resource with the versions that were `recorded` by a later moment. It parses each of them.
    pub fn new(
        reference: ResourceRef,
        present: Option<StoredResource>,
        mut recorded: Vec<RecordedVersion>,
        capabilities: Capabilities,
    ) -> Self {
        let newest = present.map(|present| {
            let is_last = |last: &RecordedVersion| last.mark.is_of(present.revision, || fingerprint(&present.resource));
            let at = match recorded.last().is_some_and(is_last) {
                true => Some(recorded.len() - 1),
                // Other changes have followed since it was read.
                false => recorded.iter().rposition(|one| one.mark.is_of(present.revision, || 0)),
            };
            let (action, by) = match at.and_then(|at| recorded.drain(at..).next()) {
                Some(own) => (own.mark.action, own.by),
                None => (VersionAction::of_write(present.version), None),
            };
            ResourceVersion {
                revision: present.revision,
                action,
                by,
                resource: Some(present.resource),
            }
        });
        let lacks_deletion = recorded
            .last()
            .is_some_and(|last| last.mark.action != VersionAction::Deleted);
        let newest = newest.or(lacks_deletion.then_some(ResourceVersion {
            revision: 0,
            action: VersionAction::Deleted,
            by: None,
            resource: None,
        }));
        let parsed = recorded.into_iter().map(|one| ResourceVersion {
            revision: one.mark.revision,
            action: one.mark.action,
            by: one.by,
            resource: one
                .content
                .and_then(|content| stored::decode(&content, &reference).ok()),
        });
        let mut versions: Vec<_> = parsed.chain(newest).collect();
        versions.drain(..versions.len().saturating_sub(RESOURCE_VERSIONS_MAX));
        Self {
            reference,
            versions,
            is_verbatim: capabilities.has(Capability::Verbatim),
        }
    }

    fn between(&self, from: Option<&Resource>, to: Option<&Resource>) -> ContentDifferences {
        let [from, to] = [from, to].map(|resource| {
            resource.map(|resource| match self.is_verbatim {
                true => resource.stated_content(),
                false => Cow::Owned(declared_part(&resource.content)),
            })
        });
        ContentDifferences::between(&self.reference, from.as_deref(), to.as_deref())
    }

    /// Returns the differences that the version at `index` made; none if a content for them is not kept.
    pub fn differences(&self, index: usize) -> Option<ContentDifferences> {
        let version = self.versions.get(index)?;
        let before = || self.versions[..index].last()?.resource.as_ref();
        Some(match version.action {
            VersionAction::Created => self.between(None, Some(version.resource.as_ref()?)),
            VersionAction::Updated => self.between(Some(before()?), Some(version.resource.as_ref()?)),
            VersionAction::Deleted => self.between(Some(before()?), None),
        })
    }

    /// Plans to undo the last change, which must have the revision `expected` if that is given.
    ///
    /// # Errors
    /// `RevisionConflict`; `Invalid` for a creation, and if the version before is not kept.
    pub fn plan_undo(&self, expected: Option<u64>) -> Result<UndoPlan, StoreError> {
        let reference = &self.reference;
        let refused =
            |why: &str| StoreError::invalid(format_args!("cannot undo the last change of {reference}: {why}"));
        let (undone, earlier) = self.versions.split_last().ok_or_else(|| refused("it has none"))?;
        if let Some(expected) = expected.filter(|expected| *expected != undone.revision) {
            return Err(RevisionConflict {
                reference: reference.clone(),
                expected,
                actual: undone.resource.as_ref().map(|_| undone.revision),
            }
            .into());
        }
        if undone.action == VersionAction::Created && undone.by.is_some() {
            return Err(refused("it created the resource; `revoada delete` deletes it"));
        }
        let before = earlier.last();
        let Some((restored_revision, resource)) = before.and_then(|one| Some((one.revision, one.resource.as_ref()?)))
        else {
            return Err(refused(match (&undone.by, before) {
                (None, _) => "revoada did not record it, and lacks the previous version; apply that from your files",
                (Some(_), Some(_)) if is_secret(reference) => {
                    "revoada keeps no values of Secrets outside the backend openraft; apply them from your files"
                }
                (Some(_), _) => "the previous version is not kept; apply it from your files or a snapshot",
            }));
        };
        Ok(UndoPlan {
            undone: undone.clone(),
            restored_revision,
            resource: resource.clone(),
            if_revision: undone.resource.as_ref().map_or(0, |_| undone.revision),
            differences: self.between(undone.resource.as_ref(), Some(resource)),
        })
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::resource::ResourceFormat;
    use revoada_core::versions::VersionAction::{Created, Deleted, Updated};
    use revoada_core::versions::VersionMark;
    use serde_json::json;

    use super::*;

    fn resource(revision: u64) -> Resource {
        let content = json!({"kind": "A", "metadata": {"name": "a"}, "spec": revision});
        Resource::from_content(content, ResourceFormat::Json).unwrap()
    }

    /// Returns the history of a resource at revision `present`, with these changes from revision 1 on.
    fn history(actions: &[VersionAction], present: Option<u64>) -> ResourceHistory {
        let recorded = (1..).zip(actions).map(|(revision, action)| RecordedVersion {
            mark: VersionMark::at(revision, *action),
            by: Some(Authorship {
                author: "al".into(),
                time_ms: 1,
            }),
            content: (revision < actions.len() as u64).then(|| stored::encode(&resource(revision))),
        });
        let present = present.map(|revision| StoredResource {
            resource: resource(revision),
            create_revision: 1,
            revision,
            version: revision,
        });
        let capabilities = Capabilities::of(&Capability::ALL);
        ResourceHistory::new(resource(0).reference, present, recorded.collect(), capabilities)
    }

    #[test]
    fn an_undo_expects_the_revision_that_was_read_even_if_others_followed() {
        let history = history(&[Created, Updated, Updated], Some(2));
        let plan = history.plan_undo(Some(2)).unwrap();
        assert_eq!((plan.if_revision, plan.resource), (2, resource(1)));
        assert!(history.plan_undo(Some(1)).is_err());
    }

    #[test]
    fn a_deletion_is_undone_but_no_creation_and_no_change_that_was_not_recorded() {
        let plan = history(&[Created, Deleted], None).plan_undo(Some(2)).unwrap();
        assert_eq!((plan.if_revision, plan.resource), (0, resource(1)));
        let refusal = |actions: &[_], present| history(actions, present).plan_undo(None).unwrap_err().to_string();
        assert!(refusal(&[Created], Some(1)).contains("it created"));
        // A restore leaves version 1 of a resource that may have had many.
        assert!(refusal(&[], Some(1)).contains("did not record"));
        assert!(refusal(&[Created, Updated], Some(7)).contains("did not record"));
        assert!(refusal(&[Created, Updated], None).contains("did not record"));
        assert!(refusal(&[Updated], Some(1)).contains("not kept"));
    }
}
