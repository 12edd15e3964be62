//! Translates the question of an API server, a `SubjectAccessReviewSpec` (authorization.k8s.io/v1), into a request for a decision.

use revoada_core::access::{AccessRequest, AccessVerb, cluster_resource};
use serde_json::Value;

/// First segments of the paths that every user may read: discovery, schemas, the version and health.
const OPEN_PATHS: [&str; 7] = ["api", "apis", "openapi", "version", "healthz", "livez", "readyz"];
/// Subresources whose requests last for as long as the client likes (`BasicLongRunningRequestCheck` in kube-apiserver).
const STREAMS: [&str; 5] = ["attach", "exec", "log", "portforward", "proxy"];

/// The attributes of a request to an API server.
pub(super) struct ReviewedRequest<'a> {
    spec: &'a Value,
    /// The resource with its subresource.
    resource: String,
}

impl<'a> ReviewedRequest<'a> {
    pub fn new(spec: &'a Value) -> Self {
        let resource = match (attribute(spec, "resource"), attribute(spec, "subresource")) {
            (resource, "") => resource.to_owned(),
            (resource, subresource) => format!("{resource}/{subresource}"),
        };
        Self { spec, resource }
    }

    /// Returns true if the answer is a stream, which the API server authorizes only once.
    pub fn is_stream(&self) -> bool {
        matches!(attribute(self.spec, "verb"), "watch" | "proxy")
            || STREAMS.contains(&attribute(self.spec, "subresource"))
    }

    /// Returns the permission that it needs; none if every user may make it.
    pub fn permission(&self) -> Option<AccessRequest<'_>> {
        if !self.spec["resourceAttributes"].is_object() {
            let [verb, path] = ["verb", "path"].map(|name| self.spec["nonResourceAttributes"][name].as_str());
            let first = path.and_then(|path| path.split('/').nth(1)).unwrap_or_default();
            return match verb {
                Some("get") if OPEN_PATHS.contains(&first) => None,
                Some("get") if first == "metrics" => {
                    Some(AccessRequest::of_cluster(AccessVerb::Get, cluster_resource::METRICS))
                }
                _ => Some(AccessRequest::EVERYTHING),
            };
        }
        let [verb, group, namespace, name] =
            ["verb", "group", "namespace", "name"].map(|name| attribute(self.spec, name));
        let verb = AccessVerb::parse(verb).unwrap_or(AccessVerb::Other);
        let is_self_review = matches!(
            (group, self.resource.as_str()),
            (
                "authorization.k8s.io",
                "selfsubjectaccessreviews" | "selfsubjectrulesreviews"
            ) | ("authentication.k8s.io", "selfsubjectreviews")
        );
        // Kubernetes reports a namespace as its own namespace. Its labels decide what its Pods may do to the machines.
        let changes_namespace = group.is_empty() && attribute(self.spec, "resource") == "namespaces" && !verb.reads();
        (!is_self_review || verb != AccessVerb::Create).then_some(AccessRequest {
            verb,
            group,
            resource: &self.resource,
            namespace: if changes_namespace { "" } else { namespace },
            name,
        })
    }
}

fn attribute<'a>(spec: &'a Value, name: &str) -> &'a str {
    spec["resourceAttributes"][name].as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn needed(spec: &Value) -> String {
        let request = ReviewedRequest::new(spec);
        let permission = request
            .permission()
            .map_or("nothing".to_owned(), |asked| asked.to_string());
        format!("{permission}{}", if request.is_stream() { ", a stream" } else { "" })
    }

    #[test]
    fn a_request_for_a_resource_needs_its_verb_and_a_namespace_changes_only_by_a_role_for_the_whole_cluster() {
        for ([verb, group, resource, subresource], expected) in [
            (
                ["get", "apps", "deployments", ""],
                r#"get deployments.apps "a" in the namespace "a""#,
            ),
            (
                ["watch", "", "pods", ""],
                r#"watch pods "a" in the namespace "a", a stream"#,
            ),
            (
                ["create", "", "pods", "exec"],
                r#"create pods/exec "a" in the namespace "a", a stream"#,
            ),
            (
                ["impersonate", "", "users", ""],
                r#"do everything with users "a" in the namespace "a""#,
            ),
            (
                ["get", "", "namespaces", ""],
                r#"get namespaces "a" in the namespace "a""#,
            ),
            (
                ["patch", "", "namespaces", ""],
                r#"patch namespaces "a" in the whole cluster"#,
            ),
            (
                ["update", "", "namespaces", "finalize"],
                r#"update namespaces/finalize "a" in the whole cluster"#,
            ),
            (
                ["create", "authorization.k8s.io", "selfsubjectaccessreviews", ""],
                "nothing",
            ),
        ] {
            let attributes = json!({
                "verb": verb, "group": group, "resource": resource, "subresource": subresource, "namespace": "a", "name": "a",
            });
            assert_eq!(needed(&json!({"resourceAttributes": attributes})), expected);
        }
    }

    #[test]
    fn only_discovery_and_health_are_open_among_the_other_paths() {
        let everything = AccessRequest::EVERYTHING.to_string();
        for (verb, path, expected) in [
            ("get", "/apis/apps/v1", "nothing"),
            ("get", "/readyz", "nothing"),
            ("get", "/metrics", "get metrics.revoada.dev in the whole cluster"),
            ("get", "/logs/", &everything),
            ("get", "/apisx", &everything),
            ("put", "/version", &everything),
        ] {
            assert_eq!(
                needed(&json!({"nonResourceAttributes": {"verb": verb, "path": path}})),
                expected
            );
        }
        assert_eq!(needed(&json!({})), everything);
    }
}
