//! Makes a job of a Pod, a Deployment, a StatefulSet, a Job or a CronJob.
//!
//! A Pod is a group whose tasks share one network, so the scheduler and the container driver run it as they run any job. Each
//! field is translated, or gets a warning if the Pod works without it, or is refused by name. Rejected: ignoring unknown fields,
//! which would run a Pod with less isolation or less data than its author asked for.

mod backup;
mod batch;
mod claims;
mod container;
mod environment;
mod fence;
mod mirrors;
mod placement;
mod probes;
mod protections;
mod reader;
mod secrets;
mod service;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use revoada_core::go_syntax::SECOND_NS;
use revoada_scheduler::limits::{VARIABLE_BYTES_MAX, VARIABLE_PATH_BYTES_MAX};
use revoada_scheduler::rollout_rules::MONITOR_NS;
use revoada_scheduler::{MetaEntry, RestartedExits};
use serde_json::{Value, json};

use crate::InvalidJob;
use crate::admission::{is_zero, items, text};
pub use claims::data_source_of_claim;
pub use protections::unmet_protection;
use reader::{PodReader, PodTemplate, seconds_ns};
pub use service::{TranslatedService, host_options_of_service, is_service, pod_identity, service_of_resource};

/// The annotation with which a Pod asks never to run twice.
const FENCE_ANNOTATION: &str = "revoada.dev/fence";
/// The most containers of a Pod, of each kind.
const CONTAINERS_MAX: usize = 64;

const POD_FIELDS: &str = "containers:list initContainers:list volumes:list restartPolicy:text nodeName:text nodeSelector:map \
    terminationGracePeriodSeconds:number hostNetwork:flag hostPID:flag hostIPC:flag hostname:text hostAliases:list \
    dnsConfig:map securityContext:map affinity:map ~dnsPolicy ~serviceAccount ~serviceAccountName ~enableServiceLinks \
    ~automountServiceAccountToken ~imagePullSecrets ~tolerations ~schedulerName ~priority ~priorityClassName \
    ~preemptionPolicy ~topologySpreadConstraints subdomain:text ~setHostnameAsFQDN ~os !shareProcessNamespace";
const DEPLOYMENT_FIELDS: &str = "replicas:number selector:map template:map strategy:map minReadySeconds:number \
    progressDeadlineSeconds:number ~revisionHistoryLimit !paused";
const STATEFUL_SET_FIELDS: &str = "replicas:number selector:map template:map updateStrategy:map minReadySeconds:number \
    volumeClaimTemplates:list serviceName:text ~podManagementPolicy ~revisionHistoryLimit ~persistentVolumeClaimRetentionPolicy";

/// A ConfigMap, a Secret or a claim in the namespace of the resource that refers to it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DocumentReference {
    /// `ConfigMap`, `Secret` or `PersistentVolumeClaim`.
    pub kind: String,
    /// Its name.
    pub name: String,
}

impl DocumentReference {
    /// The kind of claims. A Pod also runs without the resource of its claim.
    pub const CLAIM: &str = "PersistentVolumeClaim";

    fn new(kind: &str, name: &str) -> Self {
        let (kind, name) = (kind.to_owned(), name.to_owned());
        Self { kind, name }
    }
}

/// The contents of ConfigMaps, Secrets and claims.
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
        let mut reader = PodReader::new(resource, &referenced);
        reader.job();
        reader.found.into_warnings()
    }

    /// Returns the job of a resource without the contents of its ConfigMaps, Secrets and claims. It is not validated.
    pub fn outline(resource: &Value) -> Value {
        let referenced = ReferencedDocuments::new();
        PodReader::new(resource, &referenced).job()
    }

    /// Returns the ConfigMaps, Secrets and claims that a resource refers to.
    pub fn references(resource: &Value) -> Vec<DocumentReference> {
        let pod = &PodTemplate::of(resource).object["spec"];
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
        let claims = items(&pod["volumes"]).iter();
        let claims = claims.map(|volume| (DocumentReference::CLAIM, &volume["persistentVolumeClaim"]["claimName"]));
        let unique: BTreeSet<_> = named
            .chain(claims)
            .filter_map(|(kind, name)| Some(DocumentReference::new(kind, name.as_str()?)))
            .collect();
        unique.into_iter().collect()
    }
}

/// Returns true if resources of a kind run as jobs. Those of other kinds are only stored.
pub fn runs_as_job(api_version: &str, kind: &str) -> bool {
    matches!(
        (api_version, kind),
        ("v1", "Pod") | ("apps/v1", "Deployment" | "StatefulSet") | ("batch/v1", "Job" | "CronJob")
    )
}

/// Makes the job of a resource. Its id is the kind in lower case, a dash and the name, as in `deployment-web`.
///
/// # Errors
/// It has fields that revoada cannot honour, or refers to a ConfigMap or a Secret that is missing.
pub fn job_of_resource(resource: &Value, referenced: &ReferencedDocuments) -> Result<PodJob, InvalidJob> {
    let (kind, name) = (text(&resource["kind"]), text(&resource["metadata"]["name"]));
    if !runs_as_job(text(&resource["apiVersion"]), kind) {
        return Err(InvalidJob::of(&format!(
            "resources of the kind {kind:?} do not run as jobs"
        )));
    }
    if !name.split('.').all(reader::is_label) || name.len() > 200 {
        return Err(InvalidJob::of(&format!(
            "metadata.name {name:?} must be a DNS name of at most 200 characters"
        )));
    }
    let mut reader = PodReader::new(resource, referenced);
    let job = reader.job();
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
    reader.found.finish()?;
    Ok(PodJob {
        job,
        secrets: reader.secrets,
    })
}

/// Returns the rule for restarts with which a node never gives up, as a kubelet does not.
fn endless_restarts() -> Value {
    json!({"Attempts": 6, "Delay": 5 * SECOND_NS, "Interval": 120 * SECOND_NS, "Mode": "delay"})
}

impl PodReader<'_> {
    fn job(&mut self) -> Value {
        let resource = self.resource;
        self.warn_of_others(resource, "", "apiVersion kind metadata spec status");
        if self.kind != "Pod" {
            let PodTemplate { object, path } = PodTemplate::of(resource);
            self.warn_of_others(object, path, "metadata spec");
        }
        let PodTemplate { object, path } = PodTemplate::of(resource);
        for name in ["securityContext", "nodeSelector", "nodeName", "affinity"] {
            self.found.require(
                is_zero(&object[name]),
                format_args!("{path}{name} belongs in {path}spec"),
            );
        }
        let mut group = self.group();
        let mut job = json!({"ID": self.job_id, "Namespace": resource["metadata"]["namespace"], "Type": "service"});
        match self.is_batch() {
            true => self.add_batch(&mut job, &mut group),
            false => self.add_rollout(&mut group),
        }
        group["Connectivity"] = json!({"Pod": pod_identity(resource)});
        job["TaskGroups"] = json!([group]);
        job
    }

    fn group(&mut self) -> Value {
        let pod = self.pod;
        self.fields(pod, &self.path.clone(), POD_FIELDS);
        self.check_volumes();
        let restart = match text(&pod["restartPolicy"]) {
            "" | "Always" if !self.is_batch() => RestartedExits::Always,
            "OnFailure" if self.kind == "Pod" || self.is_batch() => RestartedExits::OnFailure,
            "Never" if self.kind == "Pod" || self.is_batch() => RestartedExits::Never,
            _ if self.is_batch() => {
                self.refuse("restartPolicy", format_args!("must be Never or OnFailure"));
                RestartedExits::Never
            }
            other => {
                self.refuse(
                    "restartPolicy",
                    format_args!("cannot be {other:?} in a {}", text(&self.resource["kind"])),
                );
                RestartedExits::Always
            }
        };
        let mut tasks = self.tasks(restart);
        let mut group = json!({"Name": self.name});
        MetaEntry::Restart(restart).write_to(&mut group);
        MetaEntry::FromPod.write_to(&mut group);
        group["Meta"][environment::DOLLAR_KEY] = "$".into();
        self.add_backup_options(&mut group, &mut tasks);
        MetaEntry::Mirrors(&self.mirrors).write_to(&mut group);
        MetaEntry::OrdinaryVolumes(&Vec::from_iter(self.ordinary_volumes.iter().map(String::as_str)))
            .write_to(&mut group);
        self.add_fence(&mut group);
        group["Constraints"] = json!(self.constraints());
        group["Networks"] = json!([self.network()]);
        group["RestartPolicy"] = endless_restarts();
        group["Tasks"] = tasks.into();
        group
    }

    fn tasks(&mut self, restart: RestartedExits) -> Vec<Value> {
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
                if is_init && !is_sidecar {
                    for key in ["startupProbe", "readinessProbe"]
                        .into_iter()
                        .filter(|key| container[key].is_object())
                    {
                        let why = "does not delay the next container, which waits for the end of an init container";
                        self.warn(&format!("{list}[{at}].{key}"), why);
                    }
                } else if is_init && container["startupProbe"].is_object() {
                    let why = "does not delay the next container, which starts as soon as a sidecar has started";
                    self.warn(&format!("{list}[{at}].startupProbe"), why);
                }
                if is_init {
                    let exits = match restart {
                        _ if is_sidecar => RestartedExits::Always,
                        RestartedExits::Never => RestartedExits::Never,
                        _ => RestartedExits::OnFailure,
                    };
                    task["Lifecycle"] = json!({"Hook": "prestart", "Sidecar": is_sidecar});
                    MetaEntry::Restart(exits).write_to(&mut task);
                }
                tasks.push(task);
            }
        }
        tasks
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
        self.warn_of_others_in(&dns["options"], &self.at("dnsConfig.options"), "name value");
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
        } else if !is_zero(&self.pod["hostname"]) {
            self.warn("hostname", "has no effect with hostNetwork");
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
                group["UpdateOrder"] = revoada_scheduler::TaskGroup::STOP_ALL_FIRST.into();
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
        if canaries == 0 && share("maxSurge").is_some_and(|surge| surge > 0.0) && !rolling["maxSurge"].is_null() {
            self.found.warn(format_args!(
                "spec.{key}.rollingUpdate.maxSurge has no effect: an old Pod stops before its replacement starts"
            ));
        }
        let ready_ns = seconds_ns(&spec["minReadySeconds"], MONITOR_NS / SECOND_NS).max(SECOND_NS);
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
