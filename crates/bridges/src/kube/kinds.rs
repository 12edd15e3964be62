//! The kinds of an API server, from its discovery API.
//!
//! One kind may be served in several versions; the objects are the same, and the server converts them. The first
//! version is the one that the server prefers, in which everything is read. Rejected: a table of the built-in kinds of
//! Kubernetes. Half of a cluster's kinds are custom ones.

use kube::client::{APIGroupDiscovery, APIGroupDiscoveryList};
use revoada_store::KindFilter;

use super::call::escaped;

/// Media type of the response to `/api` and `/apis` that contains all kinds.
pub(super) const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// One kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KubeKind {
    /// API group; empty for the core group.
    pub(super) group: String,
    pub(super) kind: String,
    /// Name of the kind in paths.
    pub(super) plural: String,
    pub(super) namespaced: bool,
    /// Served versions, the preferred one first; never empty.
    versions: Vec<String>,
    /// The kind can be listed and watched: others only answer requests and store nothing.
    pub(super) kept: bool,
}

impl KubeKind {
    /// Returns the version that is read.
    pub(super) fn version(&self) -> &str {
        self.versions.first().map_or("", String::as_str)
    }

    pub(super) fn versions(&self) -> &[String] {
        &self.versions
    }

    /// Returns the `apiVersion` of documents in this version.
    pub(super) fn api_version(&self, version: &str) -> String {
        match self.group.is_empty() {
            true => version.to_owned(),
            false => format!("{}/{version}", self.group),
        }
    }

    /// Returns the path of all objects, in every namespace.
    pub(super) fn everywhere(&self) -> String {
        self.path(self.version(), "")
    }

    /// Returns the path of one object.
    pub(super) fn object(&self, version: &str, namespace: &str, name: &str) -> String {
        format!("{}/{}", self.path(version, namespace), escaped(name))
    }

    fn path(&self, version: &str, namespace: &str) -> String {
        let root = match self.group.is_empty() {
            true => format!("/api/{}", escaped(version)),
            false => format!("/apis/{}/{}", escaped(&self.group), escaped(version)),
        };
        match namespace.is_empty() {
            true => format!("{root}/{}", self.plural),
            false => format!("{root}/namespaces/{}/{}", escaped(namespace), self.plural),
        }
    }

    pub(super) fn is(&self, group: &str, kind: &str) -> bool {
        self.kind == kind && self.group == group
    }

    pub(super) fn matches(&self, filter: &KindFilter) -> bool {
        filter.group.as_ref().is_none_or(|group| *group == self.group)
            && filter.kind.as_ref().is_none_or(|kind| *kind == self.kind)
    }
}

/// Returns the kinds in a discovery response.
pub(super) fn kinds(told: APIGroupDiscoveryList) -> Vec<KubeKind> {
    told.items.into_iter().flat_map(of_group).collect()
}

fn of_group(group: APIGroupDiscovery) -> Vec<KubeKind> {
    let name = group.metadata.and_then(|metadata| metadata.name).unwrap_or_default();
    let mut kinds: Vec<KubeKind> = Vec::new();
    for served in group.versions {
        let version = served.version.unwrap_or_default();
        for resource in served.resources {
            let kind = resource.response_kind.and_then(|kind| kind.kind).unwrap_or_default();
            let plural = resource.resource.unwrap_or_default();
            if kind.is_empty() || plural.is_empty() {
                continue;
            }
            if let Some(known) = kinds.iter_mut().find(|known| known.kind == kind) {
                // Of two resource names for one kind, only the first counts.
                if known.plural == plural {
                    known.versions.push(version.clone());
                }
                continue;
            }
            let can = |verb: &str| resource.verbs.iter().any(|known| known == verb);
            kinds.push(KubeKind {
                group: name.clone(),
                kind,
                plural,
                namespaced: resource.scope.as_deref() == Some("Namespaced"),
                versions: vec![version.clone()],
                kept: can("list") && can("watch"),
            });
        }
    }
    kinds
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOLD: &str = r#"{"kind":"APIGroupDiscoveryList","apiVersion":"apidiscovery.k8s.io/v2","metadata":{},"items":[
      {"metadata":{"name":"autoscaling","creationTimestamp":null},"versions":[
        {"version":"v2","freshness":"Current","resources":[{"resource":"horizontalpodautoscalers","responseKind":{"group":"","version":"","kind":"HorizontalPodAutoscaler"},"scope":"Namespaced","singularResource":"horizontalpodautoscaler","verbs":["create","list","watch"]}]},
        {"version":"v1","freshness":"Current","resources":[{"resource":"horizontalpodautoscalers","responseKind":{"group":"","version":"","kind":"HorizontalPodAutoscaler"},"scope":"Namespaced","singularResource":"horizontalpodautoscaler","verbs":["create","list","watch"]}]}]},
      {"metadata":{"name":"authentication.k8s.io"},"versions":[
        {"version":"v1","resources":[{"resource":"tokenreviews","responseKind":{"kind":"TokenReview"},"scope":"Cluster","verbs":["create"]}]}]}]}"#;

    #[test]
    fn a_kind_of_several_versions_is_one_kind_that_is_read_in_the_preferred() {
        let kinds = kinds(serde_json::from_str(TOLD).unwrap());
        assert_eq!(kinds.len(), 2, "{kinds:?}");
        let scaler = &kinds[0];
        assert_eq!(scaler.versions(), ["v2", "v1"]);
        assert_eq!(scaler.everywhere(), "/apis/autoscaling/v2/horizontalpodautoscalers");
        assert_eq!(
            scaler.object("v1", "web", "a/b"),
            "/apis/autoscaling/v1/namespaces/web/horizontalpodautoscalers/a%2Fb"
        );
        assert_eq!(scaler.api_version("v1"), "autoscaling/v1");
        assert!(scaler.kept && scaler.namespaced);
        assert!(!kinds[1].kept && !kinds[1].namespaced);
    }
}
