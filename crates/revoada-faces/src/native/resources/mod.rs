//! Operations on resources, for both transports.
//!
//! This module converts requests and results between the transports and the backend. Work that could delay a node's
//! heartbeats (parsing megabytes, writing thousands of items) runs on a thread for blocking work. Small work is done at
//! once, because changing the thread would cost more.

mod documents;
pub mod http;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use revoada_core::error::ErrorKind;
use revoada_core::limits::{APPLY_CONTENT_BYTES_MAX, APPLY_DOCUMENTS_MAX};
use revoada_core::resource::{ContentBudget, Resource, ResourceFormat, ResourceRef};
use revoada_store::{
    ApplyRequest, KindFilter, ListRequest, ReadOptions, ResourcePage, StoreBackend, StoreError, StoredResource,
    WatchRequest, WatchStream,
};

use self::documents::{parse, parse_selector, render};
use super::message::{
    AppliedDocuments, AppliedResource, ApplyDocuments, DeleteResource, DeletedResource, Document, GetResource,
    GotResource, ListResources, ListedResources, Target, WatchResources,
};
use super::{Failure, NativeCaller};

/// Documents of more bytes than this together are parsed or converted on a thread for blocking work.
const INLINE_BYTES_MAX: usize = 64 * 1024;
/// Pages of more items than this are written on a thread for blocking work.
const INLINE_ITEMS_MAX: usize = 64;

/// Operations on the resources of one backend.
#[derive(Clone)]
pub struct ResourceOperations {
    backend: Arc<dyn StoreBackend>,
}

impl ResourceOperations {
    /// Makes the operations on the resources in `backend`.
    pub fn new(backend: Arc<dyn StoreBackend>) -> Self {
        Self { backend }
    }

    pub(super) fn backend(&self) -> &Arc<dyn StoreBackend> {
        &self.backend
    }

    /// Applies every resource of every document, in order. All are parsed before the first is applied.
    pub async fn apply(&self, caller: &NativeCaller, request: ApplyDocuments) -> Result<AppliedDocuments, Failure> {
        caller.must_operate("apply")?;
        let ApplyDocuments {
            documents,
            if_revision,
            dry_run,
        } = request;
        if documents.len() > APPLY_DOCUMENTS_MAX {
            let message = format!("more than {APPLY_DOCUMENTS_MAX} documents; send fewer at once");
            return Err(Failure::new(ErrorKind::Exhausted, message));
        }
        let bytes: usize = documents.iter().map(|document| document.document.len()).sum();
        let resources = away_if(bytes > INLINE_BYTES_MAX, move || parse_all(&documents)).await?;
        let backend = Arc::clone(&self.backend);
        let request = ApplyRequest {
            resources,
            if_revision,
            dry_run,
        };
        let applied = to_its_end(async move { backend.apply(request).await }).await?;
        Ok(AppliedDocuments {
            results: applied.iter().map(AppliedResource::from).collect(),
        })
    }

    /// Reads one resource, in the requested format.
    pub async fn get(&self, request: GetResource) -> Result<GotResource, Failure> {
        let GetResource {
            target,
            revision,
            stale,
            format,
        } = request;
        let got = self.find(target, ReadOptions { revision, stale }).await?;
        let StoredResource {
            resource,
            create_revision,
            revision,
            version,
        } = got;
        let format = format.unwrap_or(resource.format);
        let is_copied = format == resource.format && format != ResourceFormat::Yaml;
        let long = !is_copied && resource.document.len() > INLINE_BYTES_MAX;
        let document = away_if(long, move || render(&resource, format)).await?;
        Ok(GotResource {
            format,
            document,
            create_revision,
            revision,
            version,
        })
    }

    /// Deletes one resource.
    pub async fn delete(&self, caller: &NativeCaller, request: DeleteResource) -> Result<DeletedResource, Failure> {
        caller.must_operate("delete")?;
        let DeleteResource { target, if_revision } = request;
        let reference = match target.group {
            Some(_) => exact(target),
            None => self.find(target, ReadOptions::LINEARIZABLE).await?.resource.reference,
        };
        let backend = Arc::clone(&self.backend);
        let deleted = to_its_end(async move { backend.delete(&reference, if_revision).await }).await?;
        Ok(DeletedResource {
            revision: deleted.revision,
        })
    }

    /// Reads one page of resources: the JSON text of a [`ListedResources`].
    pub async fn list(&self, request: ListResources) -> Result<Bytes, Failure> {
        let ListResources {
            group,
            kind,
            namespace,
            selector,
            limit,
            continue_token,
            revision,
            stale,
        } = request;
        let selector = parse_selector(selector.as_deref())?;
        let kind = KindFilter {
            group,
            kind: (!kind.is_empty()).then_some(kind),
        };
        let read = ReadOptions { revision, stale };
        let listing = self
            .backend
            .list(ListRequest {
                kind,
                namespace,
                name: None,
                selector,
                limit,
                continue_token,
                read,
            })
            .await?;
        away_if(listing.items.len() > INLINE_ITEMS_MAX, move || page(&listing)).await
    }

    /// Opens a watch.
    pub async fn watch(&self, request: WatchResources) -> Result<WatchStream, Failure> {
        let WatchResources {
            group,
            kind,
            namespace,
            name,
            selector,
            from,
        } = request;
        let selector = parse_selector(selector.as_deref())?;
        let kind = KindFilter {
            group,
            kind: Some(kind),
        };
        Ok(self
            .backend
            .watch(WatchRequest {
                kind,
                namespace,
                name,
                selector,
                after: from,
            })
            .await?)
    }

    /// Finds the resource with the address `target`. Without a group it is the one in the core group, or else the only
    /// one of that kind and name in any group.
    async fn find(&self, target: Target, read: ReadOptions) -> Result<StoredResource, Failure> {
        let any_group = target.group.is_none();
        let reference = exact(target);
        let error = match self.backend.get(&reference, read).await {
            // Systems with a fixed set of kinds report that the core group has no such kind.
            Err(error @ (StoreError::NotFound(_) | StoreError::Invalid(_))) if any_group => error,
            got => return Ok(got?),
        };
        let mut found: Option<StoredResource> = None;
        for group in self.groups_with(&reference, read).await? {
            let reference = ResourceRef {
                group,
                ..reference.clone()
            };
            match (self.backend.get(&reference, read).await, &found) {
                (Ok(one), None) => found = Some(one),
                (Ok(one), Some(other)) => {
                    return Err(Failure::invalid(format!(
                        "both {} and {} match; specify the group",
                        other.resource.reference, one.resource.reference
                    )));
                }
                (Err(StoreError::NotFound(_)), _) => {}
                (Err(error), _) => return Err(error.into()),
            }
        }
        found.ok_or_else(|| error.into())
    }

    /// Returns the groups that have a resource of this kind and name, in any namespace: only the backend knows, and
    /// only with the group, how it treats a missing namespace, or one for a kind that has none.
    async fn groups_with(&self, reference: &ResourceRef, read: ReadOptions) -> Result<BTreeSet<String>, StoreError> {
        let mut request = ListRequest {
            kind: KindFilter::named(&*reference.kind),
            name: Some(reference.name.clone()),
            read,
            ..ListRequest::default()
        };
        let mut groups = BTreeSet::new();
        loop {
            let page = self.backend.list(request.clone()).await?;
            groups.extend(page.items.into_iter().map(|got| got.resource.reference.group));
            request.continue_token = page.continue_token;
            if request.continue_token.is_none() {
                return Ok(groups);
            }
        }
    }
}

/// Returns the address of a target, with the core group if it has none.
fn exact(target: Target) -> ResourceRef {
    let Target {
        group,
        kind,
        namespace,
        name,
    } = target;
    ResourceRef {
        group: group.unwrap_or_default(),
        kind,
        namespace,
        name,
    }
}

fn parse_all(documents: &[Document]) -> Result<Vec<Resource>, Failure> {
    let budget = ContentBudget::new(APPLY_CONTENT_BYTES_MAX);
    let mut resources = Vec::with_capacity(documents.len());
    for (index, document) in documents.iter().enumerate() {
        let source = if documents.len() == 1 {
            "the body".to_owned()
        } else {
            format!("documents[{index}]")
        };
        resources.append(&mut parse(document, &source, &budget)?);
        if resources.len() > APPLY_DOCUMENTS_MAX {
            let message = format!("more than {APPLY_DOCUMENTS_MAX} resources; send fewer at once");
            return Err(Failure::new(ErrorKind::Exhausted, message));
        }
    }
    Ok(resources)
}

fn page(listing: &ResourcePage) -> Result<Bytes, Failure> {
    let items: Vec<_> = listing.items.iter().map(|got| got.resource.stated_content()).collect();
    let page = ListedResources {
        revision: listing.revision,
        items: items.iter().map(|content| &**content).collect(),
        continue_token: listing.continue_token.clone(),
        remaining: listing.remaining,
    };
    let text = serde_json::to_vec(&page)
        .map_err(|error| Failure::because(ErrorKind::Invalid, "the list cannot be written as JSON", &error))?;
    Ok(text.into())
}

/// Completes a change even if its caller disconnects, so that it is never half done in another system, or missing in an
/// audit log.
async fn to_its_end<T: Send + 'static>(
    change: impl Future<Output = Result<T, StoreError>> + Send + 'static,
) -> Result<T, Failure> {
    match tokio::spawn(change).await {
        Ok(done) => Ok(done?),
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(ended) => Err(Failure::because(
                ErrorKind::OutcomeUnknown,
                "this node stopped during the change",
                &ended,
            )),
        },
    }
}

/// Runs `work` on a thread for blocking work if it is `long`, else at once.
async fn away_if<T: Send + 'static>(
    long: bool,
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    if !long {
        return work();
    }
    tokio::task::spawn_blocking(work).await.map_err(|error| {
        Failure::because(
            ErrorKind::Unavailable,
            "nothing was changed: the task of this request failed",
            &error,
        )
    })?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_that_fit_alone_are_refused_if_they_take_too_much_memory_together() {
        let zeros = "0,".repeat(750_000);
        let document = Document {
            format: Some(ResourceFormat::Json),
            document: format!(r#"{{"kind":"A","metadata":{{"name":"a"}},"spec":[{zeros}0]}}"#).into(),
            default_namespace: None,
        };
        let refused = parse_all(&[document.clone(), document]).map(drop).unwrap_err();
        let message = &refused.message;
        assert!(
            message.contains("documents[1]") && message.contains("send fewer at once"),
            "{message}"
        );
    }
}
