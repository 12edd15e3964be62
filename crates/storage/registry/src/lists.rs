//! Lists the tags, the referrers and the names of the cluster's own repositories.
//!
//! A page continues after the last name of the page before. Rejected: a cursor with a revision, which the protocol has no
//! parameter for.

use axum::Json;
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse as _, Response};
use revoada_content::{ImageDigest, ManifestRecord};
use serde_json::{Value, json};

use crate::limits::PAGE_NAMES_MAX;
use crate::manifest::OCI_INDEX;
use crate::reply::{RegistryAnswer, set_header};
use crate::route::RegistryCall;
use crate::state::RegistryState;
use crate::{RegistryCode, RegistryError};

const FILTERS_APPLIED: HeaderName = HeaderName::from_static("oci-filters-applied");

type NameFilter<'a> = &'a (dyn Fn(&str) -> bool + Sync);

/// The page of names that a request asks for.
struct WantedPage<'a> {
    after: &'a str,
    count: usize,
}

impl<'a> WantedPage<'a> {
    fn parse(call: &'a RegistryCall) -> Result<Self, RegistryError> {
        let count = call.parameter("n").map_or(Ok(PAGE_NAMES_MAX), str::parse);
        let count =
            count.map_err(|_| RegistryError::new(RegistryCode::SizeInvalid, "`n` must be a non-negative number"))?;
        Ok(Self {
            after: call.parameter("last").unwrap_or_default(),
            count: count.min(PAGE_NAMES_MAX),
        })
    }

    /// Answers with `names` as the field `field` of `body`. A name beyond the page's count adds a link to the next page.
    fn reply(&self, path: &str, mut body: Value, field: &str, mut names: Vec<String>) -> Response {
        let has_more = names.len() > self.count;
        names.truncate(self.count);
        let link = |last| format!("<{path}?n={}&last={last}>; rel=\"next\"", self.count);
        let link = names.last().filter(|_| has_more).map(link);
        body[field] = names.into();
        let mut response = Json(body).into_response();
        if let Some(link) = link {
            set_header(&mut response, header::LINK, &link);
        }
        response
    }
}

impl RegistryState {
    pub async fn list_tags(&self, call: &RegistryCall, name: &str) -> RegistryAnswer {
        let page = WantedPage::parse(call)?;
        let unknown = || {
            RegistryError::new(
                RegistryCode::NameUnknown,
                format!("the cluster has no repository {name}"),
            )
        };
        let tags = self.content.tags(name, page.after, page.count + 1).await?;
        let (path, tags) = (format!("/v2/{name}/tags/list"), tags.ok_or_else(unknown)?);
        Ok(page.reply(&path, json!({"name": name}), "tags", tags))
    }

    /// Answers `/v2/_catalog`. It leaves out the mirrored repositories, whose very names may need credentials.
    pub async fn list_repositories(&self, call: &RegistryCall, is_visible: NameFilter<'_>) -> RegistryAnswer {
        let page = WantedPage::parse(call)?;
        let names = self.own_repositories(page.after, page.count + 1, is_visible).await?;
        Ok(page.reply("/v2/_catalog", json!({}), "repositories", names))
    }

    /// Returns the first `count` of the cluster's own repositories after a name that pass a filter.
    pub async fn own_repositories(
        &self,
        after: &str,
        count: usize,
        is_visible: NameFilter<'_>,
    ) -> Result<Vec<String>, RegistryError> {
        let (mut names, mut after) = (Vec::new(), after.to_owned());
        while names.len() < count {
            let found = self.content.repositories(&after, count).await?;
            names.extend(
                found
                    .iter()
                    .filter(|name| self.is_own(name) && is_visible(name))
                    .cloned(),
            );
            let Some(last) = found.get(count - 1) else { break };
            after = match last.split_once('/') {
                // All names of that upstream registry sort before this one.
                Some((registry, _)) if !self.is_own(last) => format!("{registry}/~"),
                _ => last.clone(),
            };
        }
        names.truncate(count);
        Ok(names)
    }

    pub async fn list_referrers(&self, call: &RegistryCall, name: &str, digest: ImageDigest) -> RegistryAnswer {
        // Media types have `+` and no space, and not every client encodes it.
        let filter = call.parameter("artifactType").map(|name| name.replace(' ', "+"));
        let records = self.content.referrers(name, digest).await?;
        let is_listed =
            |record: &ManifestRecord| !record.is_mirrored && (filter.is_none() || record.artifact_type == filter);
        let manifests: Vec<Value> = records.into_iter().filter(is_listed).map(descriptor).collect();
        let index = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": manifests});
        let mut response = Json(index).into_response();
        set_header(&mut response, header::CONTENT_TYPE, OCI_INDEX);
        if filter.is_some() {
            set_header(&mut response, FILTERS_APPLIED, "artifactType");
        }
        Ok(response)
    }
}

fn descriptor(record: ManifestRecord) -> Value {
    let blob = record.blob;
    let mut descriptor = json!({"mediaType": record.media_type, "digest": blob.digest, "size": blob.size_bytes});
    if let Some(artifact_type) = record.artifact_type {
        descriptor["artifactType"] = artifact_type.into();
    }
    if !record.annotations.is_empty() {
        descriptor["annotations"] = json!(record.annotations);
    }
    descriptor
}
