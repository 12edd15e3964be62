//! Enforces the Pod Security level `baseline` in every namespace but `kube-system`, unless its label names another one.
//!
//! It is the default of upstream's admission plugin. `upgrade finish` first labels the namespaces that need more. The
//! plugin's file then changes, which restarts the API servers one by one. Rejected: labelling every namespace, which leaves
//! a new one unprotected for a moment.

mod baseline;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use revoada_core::FeatureLevel;
use revoada_core::declaration::FaceSpec;
use revoada_core::error::ErrorKind;
use revoada_core::payloads::KUBE_APISERVER;
use serde_json::{Value, json};

use super::KubernetesHost;
use super::api::{KubernetesClient, KubernetesClientError};
use super::files::SettingsFile;
use super::refusal::refused;
use super::watched;

/// The level from which Pods and Services are restricted.
pub(super) const ENFORCED_FROM: FeatureLevel = FeatureLevel::up_to(8);
/// The API server's flag for its `AdmissionConfiguration`, and that file in the folder of keys.
pub(super) const FLAG: &str = "admission-control-config-file";
pub(super) const FILE: &str = "admission.json";
pub(super) const ENFORCE: &str = "pod-security.kubernetes.io/enforce";
/// The annotation of a namespace that `upgrade finish` has labelled. A second attempt lists it again.
const LABELLED: &str = "revoada.dev/labelled-by-upgrade";
const EXEMPT: &str = "kube-system";
/// The collections of Pods and of objects with a template of one.
const WORKLOADS: [&str; 9] = [
    "/api/v1/pods",
    "/api/v1/podtemplates",
    "/api/v1/replicationcontrollers",
    "/apis/apps/v1/daemonsets",
    "/apis/apps/v1/deployments",
    "/apis/apps/v1/replicasets",
    "/apis/apps/v1/statefulsets",
    "/apis/batch/v1/cronjobs",
    "/apis/batch/v1/jobs",
];

/// Returns the `AdmissionConfiguration` with the `plugins` of an operator's file in `folder`. One of them may replace ours.
fn configuration(is_enforced: bool, mut plugins: Vec<Value>, folder: &Path) -> Value {
    for plugin in &mut plugins {
        if let Some(path) = plugin["path"].as_str().filter(|path| !path.is_empty()) {
            let path = folder.join(path).display().to_string();
            plugin["path"] = path.into();
        }
    }
    if is_enforced && plugins.iter().all(|plugin| plugin["name"] != "PodSecurity") {
        plugins.push(json!({"name": "PodSecurity", "configuration": {
            "apiVersion": "pod-security.admission.config.k8s.io/v1", "kind": "PodSecurityConfiguration",
            "defaults": {"enforce": "baseline"}, "exemptions": {"namespaces": [EXEMPT]},
        }}));
    }
    json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": plugins})
}

/// Reads the plugins of an operator's `AdmissionConfiguration`; none if the file is not one.
fn plugins_in(path: &Path) -> Option<Vec<Value>> {
    let file: Value = serde_saphyr::from_str(&fs::read_to_string(path).ok()?).ok()?;
    (file["kind"] == "AdmissionConfiguration").then(|| file["plugins"].as_array().cloned().unwrap_or_default())
}

impl KubernetesHost {
    pub(super) fn restricts_editors(&self) -> bool {
        self.consensus.feature_level() >= ENFORCED_FROM
    }

    fn declared_admission_file(&self) -> Option<&str> {
        let FaceSpec::Kubernetes { flags, .. } = &self.cluster_file.declaration().face().spec else {
            return None;
        };
        flags.get(KUBE_APISERVER)?.get(FLAG).map(String::as_str)
    }

    /// Returns the plugins of the declared file, with its folder; none if the file cannot be used.
    fn declared_plugins(&self) -> Option<(Vec<Value>, std::path::PathBuf)> {
        let Some(path) = self.declared_admission_file() else {
            return Some((Vec::new(), self.folder.clone()));
        };
        let path = self.folder.join(path);
        Some((plugins_in(&path)?, path.parent()?.to_owned()))
    }

    /// Returns true unless a declared file cannot be merged. The API server then gets that file, and reports its error.
    pub(super) fn has_admission_file(&self) -> bool {
        self.declared_plugins().is_some()
    }

    /// Returns the API server's `AdmissionConfiguration`, which includes a declared one.
    pub(super) fn admission_file(&self) -> SettingsFile {
        let (plugins, folder) = self.declared_plugins().unwrap_or_default();
        SettingsFile {
            name: FILE,
            text: configuration(self.restricts_editors(), plugins, &folder).to_string(),
        }
    }

    /// Returns the namespaces that `upgrade finish` exempts, because `baseline` would refuse their Pods.
    async fn privileged_namespaces(&self) -> Result<BTreeSet<String>, KubernetesClientError> {
        if self.restricts_editors() || self.data_created_at().is_none() {
            return Ok(BTreeSet::new());
        }
        let (api, mut needing) = (KubernetesClient::of_host(self)?, BTreeSet::new());
        for path in WORKLOADS {
            let objects = watched::list(&api, path, with_verdict).await?;
            for object in objects.values().filter(|object| object["isBaseline"] == false) {
                needing.extend(object["metadata"]["namespace"].as_str().map(str::to_owned));
            }
        }
        let namespaces = watched::list(&api, "/api/v1/namespaces", std::convert::identity).await?;
        let mut exempted = BTreeSet::new();
        for (name, namespace) in namespaces {
            if is_exempted(&namespace["metadata"], needing.contains(&name)) {
                exempted.insert(name);
            }
        }
        Ok(exempted)
    }

    /// Gives those namespaces the level `privileged`.
    pub(super) async fn label_privileged_namespaces(&self) -> Result<(), KubernetesClientError> {
        let names = self.privileged_namespaces().await?;
        if names.is_empty() {
            return Ok(());
        }
        let api = KubernetesClient::of_host(self)?;
        let change = json!({"metadata": {"labels": {ENFORCE: "privileged"}, "annotations": {LABELLED: "true"}}});
        for name in names {
            api.patch(&format!("/api/v1/namespaces/{name}"), &change).await?;
            tracing::info!(
                namespace = name,
                "labelled a namespace whose Pods need the level privileged"
            );
        }
        Ok(())
    }
}

/// Returns true if a namespace gets the label, or has it from an earlier attempt. An administrator's label stays.
fn is_exempted(metadata: &Value, is_needed: bool) -> bool {
    match metadata["labels"][ENFORCE].as_str() {
        Some(level) => level == "privileged" && metadata["annotations"][LABELLED] == "true",
        None => is_needed && metadata["name"] != EXEMPT,
    }
}

/// Reduces one of the [`WORKLOADS`] to its names and the verdict on its Pod.
fn with_verdict(object: Value) -> Value {
    let pod = match object["kind"].as_str() {
        Some("Pod") => &object,
        Some("PodTemplate") => &object["template"],
        Some("CronJob") => &object["spec"]["jobTemplate"]["spec"]["template"],
        _ => &object["spec"]["template"],
    };
    let metadata = &object["metadata"];
    json!({
        "metadata": {"name": metadata["name"], "namespace": metadata["namespace"]},
        "isBaseline": baseline::allows(pod),
    })
}

/// Answers with the names of the namespaces that `upgrade finish` labels.
pub(super) async fn list_privileged(State(host): State<Arc<KubernetesHost>>) -> Response {
    match host.privileged_namespaces().await {
        Ok(names) => Json(names).into_response(),
        Err(error) => refused(ErrorKind::Unavailable, &error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn baseline_is_added_to_an_operators_plugins_unless_they_configure_pod_security() {
        let plugins =
            |is_enforced, own: Vec<Value>| configuration(is_enforced, own, Path::new("/etc/k"))["plugins"].clone();
        assert_eq!(plugins(false, Vec::new()), json!([]));
        let merged = plugins(true, vec![json!({"name": "EventRateLimit", "path": "rates.yaml"})]);
        assert_eq!(merged[0]["path"], "/etc/k/rates.yaml");
        assert_eq!(merged[1]["configuration"]["defaults"]["enforce"], "baseline");
        let own = json!({"name": "PodSecurity", "path": "/etc/own.yaml"});
        assert_eq!(plugins(true, vec![own.clone()]), json!([own]));
    }

    #[test]
    fn only_an_unlabelled_namespace_that_needs_it_is_exempted() {
        assert!(is_exempted(&json!({"name": "a"}), true));
        assert!(!is_exempted(&json!({"name": "a"}), false) && !is_exempted(&json!({"name": EXEMPT}), true));
        let mut labelled = json!({"name": "a", "labels": {ENFORCE: "privileged"}});
        assert!(!is_exempted(&labelled, true));
        labelled["annotations"] = json!({LABELLED: "true"});
        assert!(is_exempted(&labelled, true));
    }

    #[test]
    fn the_pod_is_found_in_each_kind_of_workload() {
        let pod = json!({"spec": {"hostPID": true}});
        for object in [
            json!({"kind": "Pod", "spec": pod["spec"]}),
            json!({"kind": "PodTemplate", "template": pod}),
            json!({"kind": "DaemonSet", "spec": {"template": pod}}),
            json!({"kind": "CronJob", "spec": {"jobTemplate": {"spec": {"template": pod}}}}),
        ] {
            assert_eq!(with_verdict(object)["isBaseline"], false);
        }
    }
}
