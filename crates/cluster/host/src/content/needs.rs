//! The images that the cluster's work names: jobs, resources in its backend, and the objects of Kubernetes.
//!
//! All of them are read when the leader is about to delete something. Rejected: a count of references that each write keeps up
//! to date. Other systems write resources too, and one missed write would delete an image that is in use.

use std::sync::Arc;

use async_trait::async_trait;
use revoada_content::{ContentError, ContentNeeds, NeededImage};
use revoada_core::declaration::UpstreamRegistry;
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_core::keyspace::{KeyRange, KeyspaceView, RangeQuery, space};
use revoada_node::SubsystemContext;
use revoada_store::{Consistency, Keyspace, ListRequest, StoreBackend};

use super::image_names::{FoundImageNames, needed};

/// The most keys that are read at a time.
const PAGE_KEYS: u64 = 1_024;
/// The objects of Kubernetes that name no work. A Node lists every image that it has ever pulled.
const WITHOUT_WORK: [&[u8]; 4] = [b"minions/", b"events/", b"secrets/", b"configmaps/"];

pub(super) struct DeclaredImages {
    keyspace: Arc<dyn Keyspace>,
    resources: Arc<dyn StoreBackend>,
    upstreams: Vec<UpstreamRegistry>,
}

impl DeclaredImages {
    pub fn new(node: &SubsystemContext<'_>, resources: Arc<dyn StoreBackend>) -> Self {
        Self {
            keyspace: node.keyspace.clone(),
            resources,
            upstreams: node.cluster_file.declaration().strategy().content.upstream_registries(),
        }
    }
}

#[async_trait]
impl ContentNeeds for DeclaredImages {
    async fn images(&self) -> Result<Vec<NeededImage>, ContentError> {
        let (mut found, mut request) = (FoundImageNames::default(), ListRequest::default());
        loop {
            let page = self.resources.list(request.clone()).await?;
            request.continue_token = page.continue_token;
            let items = page.items;
            found = search(found, move |found| {
                items.iter().for_each(|item| found.search_json(&item.resource.content));
                Ok(())
            })
            .await?;
            if request.continue_token.is_none() {
                break;
            }
        }
        let view = self.keyspace.view(Consistency::Linearizable).await?;
        let found = search(found, move |found| {
            #[cfg(feature = "jobs")]
            found.0.extend(revoada_jobs::images_of_jobs(&view)?);
            search_kubernetes(&view, found)
        });
        let names = found.await?.0;
        Ok(names.iter().filter_map(|name| needed(name, &self.upstreams)).collect())
    }
}

/// Continues a search off the runtime.
async fn search(
    mut found: FoundImageNames,
    step: impl FnOnce(&mut FoundImageNames) -> Result<(), ContentError> + Send + 'static,
) -> Result<FoundImageNames, ContentError> {
    let searched = tokio::task::spawn_blocking(move || step(&mut found).map(|()| found)).await;
    searched.map_err(|error| unknown(&ErrorChain(&error).to_string()))?
}

fn unknown(why: &str) -> ContentError {
    let message = format!("cannot determine which images are in use: {why}");
    ContentError::new(ErrorKind::Unavailable, message)
}

/// Searches the objects of the cluster's own Kubernetes, or of one that uses the cluster as its etcd.
fn search_kubernetes(view: &KeyspaceView, found: &mut FoundImageNames) -> Result<(), ContentError> {
    let mut query = RangeQuery::of(KeyRange::Prefix(space::ETCD.into()));
    query.limit = PAGE_KEYS;
    loop {
        let page = view.range(&query).map_err(|error| unknown(&error.to_string()))?.entries;
        for entry in &page {
            let (key, value) = (&entry.key[space::ETCD.len()..], &entry.version.value);
            let object = key.strip_prefix(b"/registry/");
            if object.is_some_and(|object| WITHOUT_WORK.iter().any(|kind| object.starts_with(kind))) {
                continue;
            }
            if value.starts_with(b"k8s:enc:") {
                return Err(unknown(&format!("{:?} is encrypted", String::from_utf8_lossy(key))));
            }
            if object.is_some() || value.starts_with(b"k8s\0") {
                found.search_stored(value);
            }
        }
        match page.last() {
            Some(last) => query.after = Some(last.key.clone()),
            None => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::keyspace::{Txn, TxnOp};
    use revoada_core::resource::{Resource, ResourceFormat};
    use revoada_store::{ApplyRequest, MemoryBackend, MemoryKeyspace};

    use super::*;

    #[tokio::test]
    async fn resources_and_objects_of_kubernetes_count_and_an_encrypted_workload_is_an_error() {
        let needs = DeclaredImages {
            keyspace: Arc::new(MemoryKeyspace::default()),
            resources: Arc::new(MemoryBackend::new()),
            upstreams: Vec::new(),
        };
        let pod = "{apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {containers: [{image: 'localhost:5555/a'}]}}";
        let pod = Resource::parse(pod.into(), ResourceFormat::Yaml).unwrap();
        needs.resources.apply(ApplyRequest::one(pod)).await.unwrap();
        let put = async |key: &str, value: &'static str| {
            let put = TxnOp::put([space::ETCD, b"/registry/", key.as_bytes()].concat(), value);
            needs.keyspace.txn(Txn::always(vec![put])).await.unwrap();
        };
        put("example.com/apps/b", r#"{"image": "localhost:5555/b"}"#).await;
        put("minions/node-1", r#"{"image": "localhost:5555/c"}"#).await;
        put("secrets/default/d", "k8s:enc:aescbc:v1:").await;
        let images = needs.images().await.unwrap();
        assert_eq!(
            images.iter().map(|image| &image.repository).collect::<Vec<_>>(),
            ["a", "b"]
        );
        put("pods/default/e", "k8s:enc:aescbc:v1:").await;
        assert!(needs.images().await.unwrap_err().message.contains("is encrypted"));
    }
}
