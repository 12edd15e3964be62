//! ValidatingAdmissionPolicies that keep the editor of a namespace from taking over an address, or from lifting the
//! namespace's Pod Security level.
//!
//! The API servers evaluate them by themselves, so they hold without a leader. Rejected: the plugin
//! `DenyServiceExternalIPs`, which refuses administrators too.

use std::sync::Arc;
use std::time::Duration;

use revoada_core::limits;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::api::{KubernetesClient, KubernetesClientError};
use super::pod_security::ENFORCE;
use super::{KubernetesHost, leading};

const GROUP: &str = "admissionregistration.k8s.io/v1";
/// The time after which a policy is written again: an administrator or a restore may have removed it.
const REWRITTEN_AFTER: Duration = Duration::from_secs(30);
/// True for a user who may do everything. Variables are evaluated on use, so rules name it last.
const IS_ADMIN: &str = "authorizer.group('*').resource('*').check('*').allowed()";

/// The addresses and ports that a Service has already may stay.
const EXTERNAL_IPS: &str = "\
    object.spec.?externalIPs.orValue([]).size() == 0 || oldObject != null \
    && object.spec.externalIPs.all(address, address in oldObject.spec.?externalIPs.orValue([])) \
    && object.spec.?ports.orValue([]).all(p, oldObject.spec.?ports.orValue([]).exists(o, o.port == p.port && o.protocol == p.protocol)) \
    || variables.isAdmin";
/// kube-proxy forwards each address in the status. Controllers of load balancers have the permission in all namespaces.
const STATUS: &str = "\
    object.?status.?loadBalancer.?ingress.orValue([]) == oldObject.?status.?loadBalancer.?ingress.orValue([]) \
    || ['update', 'patch'].exists(verb, authorizer.group('').resource('services').subresource('status').check(verb).allowed())";

/// Writes a policy about changes of `resources` of the core group, and its binding. `rules` has the fields `validations`
/// and `variables` of its spec, and may use `variables.isAdmin`.
pub(super) async fn put(
    api: &KubernetesClient,
    name: &str,
    resources: &[&str],
    rules: &Value,
) -> Result<(), KubernetesClientError> {
    let mut variables = vec![json!({"name": "isAdmin", "expression": IS_ADMIN})];
    variables.extend(rules["variables"].as_array().cloned().unwrap_or_default());
    let matched =
        json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": resources});
    let policy = json!({
        "apiVersion": GROUP, "kind": "ValidatingAdmissionPolicy", "metadata": {"name": name},
        "spec": {
            "failurePolicy": "Fail", "matchConstraints": {"resourceRules": [matched]},
            "variables": variables, "validations": rules["validations"],
        },
    });
    let binding = json!({
        "apiVersion": GROUP, "kind": "ValidatingAdmissionPolicyBinding", "metadata": {"name": name},
        "spec": {"policyName": name, "validationActions": ["Deny"]},
    });
    let policies = format!("/apis/{GROUP}/validatingadmissionpolicies");
    let bindings = format!("/apis/{GROUP}/validatingadmissionpolicybindings");
    api.put(&policies, &policy).await?;
    api.put(&bindings, &binding).await
}

fn rule(expression: &str, message: &str) -> Value {
    json!({"validations": [{"expression": expression, "message": message, "reason": "Forbidden"}]})
}

async fn put_all(api: &KubernetesClient) -> Result<(), KubernetesClientError> {
    let addresses = rule(
        EXTERNAL_IPS,
        "only an administrator may set externalIPs, or add a port to a Service that has some",
    );
    put(api, "external-ips.revoada.dev", &["services"], &addresses).await?;
    let status = rule(
        STATUS,
        "only a controller for all namespaces may change the addresses in the status of a Service",
    );
    put(api, "service-status.revoada.dev", &["services/status"], &status).await?;
    // By RBAC, a role in a namespace can allow changes of the Namespace object itself.
    let keeps_level = format!(
        "oldObject == null || ['{ENFORCE}', '{ENFORCE}-version'].all(key, \
         object.metadata.?labels[?key].orValue('') == oldObject.metadata.?labels[?key].orValue('')) \
         || ['update', 'patch'].exists(verb, authorizer.group('').resource('namespaces').check(verb).allowed())"
    );
    let level = rule(
        &keeps_level,
        "only a user who may change all namespaces may change the Pod Security level of one",
    );
    let namespaces = ["namespaces", "namespaces/status", "namespaces/finalize"];
    put(api, "pod-security-level.revoada.dev", &namespaces, &level).await
}

/// Keeps the policies while this node leads, once the upgrade is finished.
pub(super) async fn keep(host: Arc<KubernetesHost>) {
    leading::while_leading(&host, |api| write(&host, api)).await;
}

/// The caller repeats it after a pause.
async fn write(host: &KubernetesHost, api: Arc<KubernetesClient>) {
    while !host.restricts_editors() {
        sleep(limits::COMPONENTS_POLL).await;
    }
    match put_all(&api).await {
        Ok(()) => {}
        Err(error) if error.status().is_some_and(|status| status.is_client_error()) => {
            tracing::warn!(%error, "cannot write the admission policies for editors");
        }
        Err(error) => {
            tracing::debug!(%error, "the admission policies for editors are not written yet");
            return;
        }
    }
    sleep(REWRITTEN_AFTER).await;
}
