//! Makes a job of a Pod, a Deployment or a StatefulSet.
//!
//! A Pod is a group whose tasks share one network, so the scheduler and the container driver run it as they run any job. Each
//! field is translated, or gets a warning if the Pod works without it, or is refused by name. Rejected: ignoring unknown fields,
//! which would run a Pod with less isolation or less data than its author asked for.

mod container;
mod environment;
mod reader;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use revoada_core::go_syntax::SECOND_NS;
use revoada_scheduler::limits::{VARIABLE_BYTES_MAX, VARIABLE_PATH_BYTES_MAX};
use revoada_scheduler::{META_ORDERED_INIT, META_RESTART};
use serde_json::{Value, json};

use crate::InvalidJob;
use crate::admission::{is_zero, items, text};
use reader::{PodReader, seconds_ns};

/// The annotation with which a Pod asks never to run twice.
const FENCE_ANNOTATION: &str = "revoada.dev/fence";
/// The most containers of a Pod, of each kind.
const CONTAINERS_MAX: usize = 64;

const POD_FIELDS: &str = "containers:list initContainers:list volumes:list restartPolicy:text nodeName:text nodeSelector:map \
    terminationGracePeriodSeconds:number hostNetwork:flag hostPID:flag hostIPC:flag hostname:text hostAliases:list \
    dnsConfig:map securityContext:map affinity:map ~dnsPolicy ~serviceAccount ~serviceAccountName ~enableServiceLinks \
    ~automountServiceAccountToken ~imagePullSecrets ~tolerations ~schedulerName ~priority ~priorityClassName \
    ~preemptionPolicy ~topologySpreadConstraints ~subdomain ~setHostnameAsFQDN ~os !shareProcessNamespace";
const DEPLOYMENT_FIELDS: &str = "replicas:number selector:map template:map strategy:map minReadySeconds:number \
    progressDeadlineSeconds:number ~revisionHistoryLimit !paused";
const STATEFUL_SET_FIELDS: &str = "replicas:number selector:map template:map updateStrategy:map minReadySeconds:number \
    volumeClaimTemplates:list ~serviceName ~podManagementPolicy ~revisionHistoryLimit ~persistentVolumeClaimRetentionPolicy";

/// A ConfigMap or a Secret in the namespace of the resource that refers to it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DocumentReference {
    /// `ConfigMap` or `Secret`.
    pub kind: String,
    /// Its name.
    pub name: String,
}

impl DocumentReference {
    fn new(kind: &str, name: &str) -> Self {
        let (kind, name) = (kind.to_owned(), name.to_owned());
        Self { kind, name }
    }
}

/// The contents of ConfigMaps and Secrets.
pub type ReferencedDocuments = BTreeMap<DocumentReference, Value>;

/// The job that runs a resource.
#[derive(Debug, Clone)]
pub struct PodJob {
    /// The job in Nomad's JSON, for [`crate::admit_job`].
    pub job: Value,
    /// Values from Secrets, which its templates read from the variable `nomad/jobs/ID`.
    pub secrets: revoada_scheduler::StringMap,
}

impl PodJob {
    /// Returns the fields of a resource that have no effect in its job. It needs no ConfigMap and no Secret.
    pub fn warnings(resource: &Value) -> Vec<String> {
        let referenced = ReferencedDocuments::new();
        let mut reader = PodReader::new(resource, template_of(resource), &referenced);
        let mut group = reader.group();
        reader.add_rollout(&mut group);
        reader.found.into_warnings()
    }

    /// Returns the ConfigMaps and Secrets that a resource refers to.
    pub fn references(resource: &Value) -> Vec<DocumentReference> {
        let pod = &template_of(resource)["spec"];
        let mut names = Vec::new();
        for container in items(&pod["initContainers"]).iter().chain(items(&pod["containers"])) {
            for source in items(&container["envFrom"]) {
                names.push([&source["configMapRef"]["name"], &source["secretRef"]["name"]]);
            }
            for source in items(&container["env"]).iter().map(|variable| &variable["valueFrom"]) {
                names.push([&source["configMapKeyRef"]["name"], &source["secretKeyRef"]["name"]]);
            }
        }
        for volume in items(&pod["volumes"]) {
            names.push([&volume["configMap"]["name"], &volume["secret"]["secretName"]]);
        }
        let named = names
            .into_iter()
            .flat_map(|pair| ["ConfigMap", "Secret"].into_iter().zip(pair));
        let unique: BTreeSet<_> = named
            .filter_map(|(kind, name)| Some(DocumentReference::new(kind, name.as_str()?)))
            .collect();
        unique.into_iter().collect()
    }
}

/// Returns true for Pods, Deployments and StatefulSets.
pub fn runs_kind(api_version: &str, kind: &str) -> bool {
    matches!(
        (api_version, kind),
        ("v1", "Pod") | ("apps/v1", "Deployment" | "StatefulSet")
    )
}

/// Returns the object with the Pod's `metadata` and `spec`.
fn template_of(resource: &Value) -> &Value {
    if resource["kind"] == "Pod" {
        resource
    } else {
        &resource["spec"]["template"]
    }
}

/// Makes the job `pod-NAME`, `deployment-NAME` or `statefulset-NAME` of a resource.
///
/// # Errors
/// It has fields that revoada cannot honour, or refers to a ConfigMap or a Secret that is missing.
pub fn job_of_resource(resource: &Value, referenced: &ReferencedDocuments) -> Result<PodJob, InvalidJob> {
    let (kind, name) = (text(&resource["kind"]), text(&resource["metadata"]["name"]));
    if !runs_kind(text(&resource["apiVersion"]), kind) {
        return Err(InvalidJob::of(&format!(
            "{kind:?} is not a Pod, a Deployment or a StatefulSet"
        )));
    }
    if !name.split('.').all(reader::is_label) || name.len() > 200 {
        return Err(InvalidJob::of(&format!(
            "metadata.name {name:?} must be a DNS name of at most 200 characters"
        )));
    }
    let mut reader = PodReader::new(resource, template_of(resource), referenced);
    let mut group = reader.group();
    reader.add_rollout(&mut group);
    let bytes: usize = reader.secrets.iter().map(|(key, value)| key.len() + value.len()).sum();
    reader.found.require(
        bytes <= VARIABLE_BYTES_MAX,
        format_args!("the values from Secrets have {bytes} bytes, and the limit is {VARIABLE_BYTES_MAX}"),
    );
    let name_max = VARIABLE_PATH_BYTES_MAX + name.len() - "nomad/jobs/".len() - reader.job_id.len();
    reader.found.require(
        reader.secrets.is_empty() || name.len() <= name_max,
        format_args!("with Secrets, metadata.name may have at most {name_max} characters"),
    );
    let job = json!({"ID": reader.job_id, "Namespace": resource["metadata"]["namespace"], "Type": "service", "TaskGroups": [group]});
    reader.found.finish()?;
    Ok(PodJob {
        job,
        secrets: reader.secrets,
    })
}

impl PodReader<'_> {
    fn group(&mut self) -> Value {
        let pod = self.pod;
        self.fields(pod, &self.path.clone(), POD_FIELDS);
        self.check_volumes();
        let restart = match text(&pod["restartPolicy"]) {
            "" | "Always" => "always",
            "OnFailure" if self.kind == "Pod" => "on-failure",
            "Never" if self.kind == "Pod" => "never",
            other => {
                self.refuse(
                    "restartPolicy",
                    format_args!("cannot be {other:?} in a {}", text(&self.resource["kind"])),
                );
                "always"
            }
        };
        let tasks = self.tasks(restart);
        let mut meta = json!({META_RESTART: restart, META_ORDERED_INIT: "true", environment::DOLLAR_KEY: "$"});
        let [own, of_resource] =
            [self.metadata, &self.resource["metadata"]].map(|metadata| &metadata["annotations"][FENCE_ANNOTATION]);
        if own == "true" {
            meta["exclusive"] = "true".into();
        } else if [own, of_resource]
            .iter()
            .any(|value| !is_zero(value) && *value != "false")
        {
            self.found.warn(format_args!(
                "{FENCE_ANNOTATION} has no effect: it must be the string \"true\", in the Pod's or the template's annotations"
            ));
        }
        json!({
            "Name": self.name,
            "Meta": meta,
            "Constraints": self.constraints(),
            "Networks": [self.network()],
            // As a kubelet does, the node never gives up.
            "RestartPolicy": {"Attempts": 6, "Delay": 5 * SECOND_NS, "Interval": 120 * SECOND_NS, "Mode": "delay"},
            "Tasks": tasks,
        })
    }

    fn tasks(&mut self, restart: &str) -> Vec<Value> {
        let mut tasks: Vec<Value> = Vec::new();
        if items(&self.pod["containers"]).is_empty() {
            self.refuse("containers", format_args!("is required"));
        }
        for list in ["initContainers", "containers"] {
            let containers = items(&self.pod[list]);
            if containers.len() > CONTAINERS_MAX {
                self.refuse(list, format_args!("has more than {CONTAINERS_MAX} items"));
                continue;
            }
            for (at, container) in containers.iter().enumerate() {
                let is_init = list == "initContainers";
                let mut task = self.task(container, &format!("{list}[{at}]"), !is_init && at == 0);
                let is_sidecar = container["restartPolicy"] == "Always";
                if !(container["restartPolicy"].is_null() || is_init && is_sidecar) {
                    self.refuse(
                        &format!("{list}[{at}].restartPolicy"),
                        format_args!("can only be Always, in an init container"),
                    );
                }
                if is_init {
                    let once = if restart == "never" { "never" } else { "on-failure" };
                    task["Lifecycle"] = json!({"Hook": "prestart", "Sidecar": is_sidecar});
                    task["Meta"][META_RESTART] = if is_sidecar { "always" } else { once }.into();
                }
                tasks.push(task);
            }
        }
        tasks
    }

    fn constraints(&mut self) -> Vec<Value> {
        let pod = self.pod;
        let selector = pod["nodeSelector"].as_object().into_iter().flatten();
        let named = Some(("kubernetes.io/hostname", &pod["nodeName"])).filter(|(_, name)| !is_zero(name));
        let constraints = selector
            .map(|(label, value)| (label.as_str(), value))
            .chain(named)
            .map(|(label, value)| {
                let attribute = match label {
                    "kubernetes.io/hostname" => "node.unique.name".to_owned(),
                    "kubernetes.io/os" => "attr.kernel.name".to_owned(),
                    "kubernetes.io/arch" => "attr.cpu.arch".to_owned(),
                    // Unlike its `meta`, a node cannot claim this for itself.
                    "revoada.dev/trusted" => "node.trusted".to_owned(),
                    _ => format!("meta.{label}"),
                };
                // Every node has this attribute, so as a marker it must mean more than that it is set.
                let is_marker = value == "" && attribute == "node.trusted";
                let value = if is_marker { &json!("true") } else { value };
                let operator = if value == "" { "is_set" } else { "=" };
                json!({"LTarget": format!("${{{attribute}}}"), "Operand": operator, "RTarget": reader::scalar(value)})
            });
        for (kind, rules) in pod["affinity"].as_object().into_iter().flatten() {
            let known = "~preferredDuringSchedulingIgnoredDuringExecution";
            self.fields(rules, &self.at(&format!("affinity.{kind}")), known);
        }
        constraints.collect()
    }

    fn network(&mut self) -> Value {
        let dns = &self.pod["dnsConfig"];
        self.fields(
            dns,
            &self.at("dnsConfig"),
            "nameservers:list searches:list options:list",
        );
        let option = |option: &Value| match &option["value"] {
            Value::Null => text(&option["name"]).to_owned(),
            value => format!("{}:{}", text(&option["name"]), reader::scalar(value)),
        };
        let options: Vec<_> = items(&dns["options"]).iter().map(option).collect();
        let dns = dns
            .is_object()
            .then(|| json!({"Servers": dns["nameservers"], "Searches": dns["searches"], "Options": options}));
        let (reserved, dynamic): (Vec<_>, Vec<_>) = self.ports.values().partition(|port| !is_zero(&port["Value"]));
        let mut network = json!({"Mode": "host", "DNS": dns, "ReservedPorts": reserved, "DynamicPorts": dynamic});
        if self.pod["hostNetwork"] != true {
            network["Mode"] = "bridge".into();
            network["Hostname"] = match self.pod["hostname"].as_str() {
                Some(hostname) => environment::literal(hostname),
                None => environment::interpolated(&self.pod_name()),
            }
            .into();
        }
        network
    }

    /// Adds the number of replicas, and the rule for replacing them.
    fn add_rollout(&mut self, group: &mut Value) {
        let spec = &self.resource["spec"];
        let (known, key) = match self.kind {
            "Deployment" => (DEPLOYMENT_FIELDS, "strategy"),
            "StatefulSet" => (STATEFUL_SET_FIELDS, "updateStrategy"),
            _ => return group["Update"] = json!({"MaxParallel": 0}),
        };
        let (strategy, rolling) = (&spec[key], &spec[key]["rollingUpdate"]);
        self.fields(spec, "spec", known);
        self.fields(strategy, &format!("spec.{key}"), "type:text rollingUpdate:map");
        self.fields(
            rolling,
            &format!("spec.{key}.rollingUpdate"),
            "maxUnavailable:text maxSurge:text !partition",
        );
        let replicas = spec["replicas"].as_u64().unwrap_or(1);
        let share = |key: &str| share_of(&rolling[key], replicas);
        let (parallel, canaries) = match (
            self.kind,
            text(&strategy["type"]),
            share("maxUnavailable"),
            share("maxSurge"),
        ) {
            ("Deployment", "Recreate", ..) => {
                if replicas > 1 {
                    self.found.warn(format_args!(
                        "spec.strategy Recreate: a new Pod may start before all old ones have stopped"
                    ));
                }
                (0, 0)
            }
            ("StatefulSet", "" | "RollingUpdate", unavailable, _) => {
                if !rolling["maxUnavailable"].is_null() && unavailable.is_some_and(|count| count > 1.0) {
                    self.found
                        .warn(format_args!("spec.{key}.rollingUpdate.maxUnavailable has no effect"));
                }
                (1, 0)
            }
            ("Deployment", "" | "RollingUpdate", Some(unavailable), Some(surge)) => {
                // A new Pod beside the old one would wait for its port, or write to its data.
                let has_room = !self.has_data
                    && is_zero(&group["Networks"][0]["ReservedPorts"])
                    && group["Meta"]["exclusive"].is_null();
                let surges = has_room && unavailable < 1.0;
                if !has_room && unavailable < 1.0 && !rolling["maxUnavailable"].is_null() {
                    self.found.warn(format_args!(
                        "spec.{key}.rollingUpdate.maxUnavailable has no effect: a Pod with data, a hostPort or a fence stops \
                         before its replacement starts"
                    ));
                }
                (
                    (unavailable as u64).max(1),
                    if surges { (surge.ceil() as u64).min(replicas) } else { 0 },
                )
            }
            _ => {
                return self.found.refuse(format_args!(
                    "spec.{key} is not supported; use RollingUpdate with numbers or percentages, or Recreate in a Deployment"
                ));
            }
        };
        let ready_ns = seconds_ns(&spec["minReadySeconds"], 0).max(SECOND_NS);
        let deadline_ns = seconds_ns(&spec["progressDeadlineSeconds"], 600).max(ready_ns + SECOND_NS);
        if let Some(digest) = digest_of_annotations(self.metadata) {
            group["Meta"]["annotations_digest"] = digest.into();
        }
        group["Count"] = replicas.into();
        group["Update"] = json!({
            "MaxParallel": parallel, "Canary": canaries, "AutoPromote": canaries > 0,
            "MinHealthyTime": ready_ns, "HealthyDeadline": deadline_ns, "ProgressDeadline": deadline_ns + SECOND_NS,
        });
    }
}

/// Returns a digest of a template's annotations, by whose change Helm and people replace Pods; none without annotations.
fn digest_of_annotations(metadata: &Value) -> Option<String> {
    let mut annotations = metadata["annotations"].as_object()?.clone();
    annotations.remove(FENCE_ANNOTATION);
    annotations.sort_keys();
    let has_some = !annotations.is_empty();
    has_some.then(|| blake3::hash(Value::Object(annotations).to_string().as_bytes()).to_string())
}

/// Reads a number of replicas or a percentage of them, which is 25 % by default.
fn share_of(share: &Value, replicas: u64) -> Option<f64> {
    let percent = match share {
        Value::Null => 25,
        Value::String(percent) => percent.strip_suffix('%')?.parse::<u8>().ok()?,
        _ => return share.as_u64().map(|count| count as f64),
    };
    Some(replicas as f64 * f64::from(percent) / 100.0)
}
