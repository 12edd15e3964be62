//! A job as its author specified it.
//!
//! The document is Nomad's JSON with every default filled in, and is what the API returns and what versions compare. The types
//! here are the part of it on which the scheduler and the agents act. Durations are nanoseconds, as there.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

use super::{GroupFields, JobFields, JobOrigin, Meta, NamespacedName, TaskFields};

/// Strings by name, such as an environment.
pub type StringMap = BTreeMap<String, String>;

/// A validated job with all defaults: its JSON, and the fields of that. Cloning it is cheap.
///
/// The JSON has none of the fields that the server keeps (`Version`, `Status`, `Stop`, indexes and times).
#[derive(Debug, Clone, Default)]
pub struct JobDocument(Arc<(String, JobSpec)>);

impl JobDocument {
    /// Reads a job whose defaults are filled in.
    ///
    /// # Errors
    /// A field has another type than Nomad's.
    pub fn parse(mut job: Value) -> Result<Self, serde_json::Error> {
        // A copy of the exact size: the buffer has grown by doubling, and the text stays as long as the version.
        let text = job.to_string().as_str().to_owned();
        drop_nulls(&mut job);
        Ok(Self(Arc::new((text, JobSpec::deserialize(job)?))))
    }

    /// Returns the JSON as text.
    pub fn text(&self) -> &str {
        &self.0.0
    }

    /// Returns the JSON.
    pub fn to_value(&self) -> Value {
        serde_json::from_str(self.text()).unwrap_or_default()
    }
}

/// Go writes `null` for everything that is not set.
fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

impl Deref for JobDocument {
    type Target = JobSpec;

    fn deref(&self) -> &JobSpec {
        &self.0.1
    }
}

impl PartialEq for JobDocument {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.text() == other.text()
    }
}

impl Serialize for JobDocument {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.text())
    }
}

impl<'de> Deserialize<'de> for JobDocument {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let job = serde_json::from_str(&String::deserialize(deserializer)?);
        job.and_then(Self::parse).map_err(serde::de::Error::custom)
    }
}

/// The kind of a job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JobType {
    /// Runs until it is stopped.
    #[default]
    Service,
    /// Runs to its end.
    Batch,
    /// A service, once on every node that fits.
    System,
    /// A batch, once on every node that fits.
    Sysbatch,
}

/// A job.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct JobSpec {
    /// Its id, unique in its namespace.
    #[serde(rename = "ID")]
    pub id: String,
    /// Its name; the id by default.
    pub name: String,
    /// Its namespace.
    pub namespace: String,
    /// Its region.
    pub region: String,
    /// Its kind.
    #[serde(rename = "Type")]
    pub kind: JobType,
    /// From 1 to 100. Jobs with a higher one are placed first.
    pub priority: u32,
    /// Patterns with `*`, of which a node's datacenter has to match one.
    pub datacenters: Vec<String>,
    /// The pool of its nodes; `all` stands for every pool.
    pub node_pool: String,
    /// Constraints of all groups.
    pub constraints: Vec<NodeConstraint>,
    /// Affinities of all groups.
    pub affinities: Vec<NodeAffinity>,
    /// Spreads of all groups.
    pub spreads: Vec<GroupSpread>,
    /// Its groups.
    pub task_groups: Vec<TaskGroup>,
    /// Its schedule. A job with one does not run itself: it launches children while the schedule is enabled.
    pub periodic: Option<PeriodicSpec>,
    /// Its parameters. Unless it is `dispatched`, such a job only has children.
    pub parameterized_job: Option<DispatchSpec>,
    /// It is the child of a parameterized job.
    pub dispatched: bool,
    /// The id of the job that launched it; empty for none.
    #[serde(rename = "ParentID")]
    pub parent_id: String,
    /// Metadata of all tasks.
    pub meta: Meta<JobFields>,
}

impl JobSpec {
    /// Returns its namespace and id.
    pub fn key(&self) -> NamespacedName {
        NamespacedName::new(&self.namespace, &self.id)
    }

    /// Returns true if it was made of a Compose file.
    pub fn is_from_compose(&self) -> bool {
        self.meta.origin == JobOrigin::Compose
    }

    /// Returns the group with this name.
    pub fn group(&self, name: &str) -> Option<&TaskGroup> {
        self.task_groups.iter().find(|group| group.name == name)
    }

    /// Returns the kind of job as which a group is scheduled. It is the job's, unless the group is global.
    pub fn kind_of(&self, group: &TaskGroup) -> JobType {
        match self.kind {
            JobType::Service if group.meta.is_global => JobType::System,
            kind => kind,
        }
    }

    /// Returns true if the group with this name runs once on every node that fits.
    pub fn is_per_node(&self, group: &str) -> bool {
        let kind = self.group(group).map_or(self.kind, |group| self.kind_of(group));
        matches!(kind, JobType::System | JobType::Sysbatch)
    }

    /// Returns true if a group must never run twice, because it is exclusive or asks for a mirrored volume.
    pub fn runs_alone(&self, group: &TaskGroup) -> bool {
        self.is_exclusive(group) || group.meta.mirrors.is_some()
    }

    /// Returns true if a group asks for a lease: it, one of its tasks or the job has `meta { exclusive = "true" }`.
    pub fn is_exclusive(&self, group: &TaskGroup) -> bool {
        let asks = |meta: &StringMap| meta.get("exclusive").is_some_and(|value| value == "true");
        asks(self.meta.entries())
            || asks(group.meta.entries())
            || group.tasks.iter().any(|task| asks(task.meta.entries()))
    }
}

/// Returns true if the source of an item of a container's `volumes` is no path, so that a `volume_driver` takes it for the
/// name of a volume.
pub fn is_volume_name(source: &str) -> bool {
    !source.contains('/') && !source.starts_with('.')
}

/// A condition that a node has to meet.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeConstraint {
    /// The left side, such as `${attr.kernel.name}`.
    pub l_target: String,
    /// The right side.
    pub r_target: String,
    /// The operator, such as `=`, `regexp` or `distinct_hosts`.
    pub operand: String,
}

/// A condition that makes a node better or worse.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeAffinity {
    /// The left side.
    pub l_target: String,
    /// The right side.
    pub r_target: String,
    /// The operator.
    pub operand: String,
    /// From -100 to 100.
    pub weight: i32,
}

/// A preference to spread allocations over the values of an attribute.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct GroupSpread {
    /// The attribute, such as `${node.datacenter}`.
    pub attribute: String,
    /// From 1 to 100.
    pub weight: i32,
    /// The share of each value; even shares without any.
    pub spread_target: Vec<SpreadTarget>,
}

/// The share of one value in a spread.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SpreadTarget {
    /// The value.
    pub value: String,
    /// Its share.
    pub percent: u32,
}

/// The schedule of a periodic job.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PeriodicSpec {
    /// It launches children.
    pub enabled: bool,
    /// A cron expression.
    pub spec: String,
    /// Several cron expressions, instead.
    pub specs: Vec<String>,
    /// A launch is skipped while a child runs.
    pub prohibit_overlap: bool,
    /// The zone of the expressions.
    pub time_zone: String,
}

/// The parameters of a job that is dispatched.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DispatchSpec {
    /// `optional`, `required` or `forbidden`.
    pub payload: String,
    /// Keys that a dispatch has to give.
    pub meta_required: Vec<String>,
    /// Keys that it may give.
    pub meta_optional: Vec<String>,
}

/// Tasks that run together on one node.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TaskGroup {
    /// Its name.
    pub name: String,
    /// Number of its allocations.
    pub count: u32,
    /// Its constraints.
    pub constraints: Vec<NodeConstraint>,
    /// Its affinities.
    pub affinities: Vec<NodeAffinity>,
    /// Its spreads.
    pub spreads: Vec<GroupSpread>,
    /// Its tasks.
    pub tasks: Vec<TaskSpec>,
    /// The rule for a new allocation after one has failed.
    pub reschedule_policy: Option<ReschedulePolicy>,
    /// The folder of an allocation.
    pub ephemeral_disk: EphemeralDisk,
    /// The rule for a new version, with the job's merged into it.
    pub update: Option<UpdateStrategy>,
    /// `start-first`, `stop-first` or [`Self::STOP_ALL_FIRST`]; empty for the default. Nomad does not have this field.
    pub update_order: String,
    /// Its routes and its ports on every node.
    pub ingress: Option<crate::GroupIngress>,
    /// The rule for a drain.
    pub migrate: Option<MigrateStrategy>,
    /// At most one.
    pub networks: Vec<GroupNetwork>,
    /// Its networks and names among other containers; none for the defaults.
    pub connectivity: Option<crate::GroupConnectivity>,
    /// Its services.
    pub services: Vec<ServiceSpec>,
    /// Its volumes, by the name that its tasks use.
    pub volumes: BTreeMap<String, VolumeRequest>,
    /// Time between the removal of its services and the stop of its tasks.
    pub shutdown_delay: u64,
    /// Metadata of its tasks.
    pub meta: Meta<GroupFields>,
}

/// The rule for restarting a task on its node.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RestartPolicy {
    /// Number of restarts in an interval.
    pub attempts: u32,
    /// The interval.
    pub interval: u64,
    /// Time before a restart.
    pub delay: u64,
    /// After the last attempt: `fail`, or `delay` until the next interval.
    pub mode: String,
}

/// The rule for replacing a failed allocation.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ReschedulePolicy {
    /// Number of replacements in an interval.
    pub attempts: u32,
    /// The interval.
    pub interval: u64,
    /// Time before the first replacement.
    pub delay: u64,
    /// `constant`, `exponential` or `fibonacci`.
    pub delay_function: String,
    /// The longest delay.
    pub max_delay: u64,
    /// The attempts do not count.
    pub unlimited: bool,
}

/// The folder of an allocation.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EphemeralDisk {
    /// The space that the scheduler reserves.
    #[serde(rename = "SizeMB")]
    pub size_mb: u64,
    /// A replacement gets the data, and so stays on the node.
    pub sticky: bool,
    /// As `sticky`: data does not move by itself.
    pub migrate: bool,
}

/// The rule for rolling out a new version.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct UpdateStrategy {
    /// Time between two steps of a system job.
    pub stagger: u64,
    /// Number of allocations that are replaced at a time; 0 for all, without a deployment.
    pub max_parallel: u32,
    /// `checks`, `task_states` or `manual`.
    pub health_check: String,
    /// Time for which an allocation has to work before it is healthy.
    pub min_healthy_time: u64,
    /// Time after which it is unhealthy otherwise.
    pub healthy_deadline: u64,
    /// Time without a new healthy allocation after which the deployment fails.
    pub progress_deadline: u64,
    /// Number of new allocations that run beside the old ones until they are promoted.
    pub canary: u32,
    /// A failed deployment submits the last stable version again.
    pub auto_revert: bool,
    /// Healthy canaries are promoted.
    pub auto_promote: bool,
}

/// The rule for moving allocations off a draining node.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MigrateStrategy {
    /// Number that move at a time.
    pub max_parallel: u32,
    /// `checks` or `task_states`.
    pub health_check: String,
    /// As in [`UpdateStrategy`].
    pub min_healthy_time: u64,
    /// As in [`UpdateStrategy`].
    pub healthy_deadline: u64,
}

/// The network of a group.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct GroupNetwork {
    /// `host` (also if empty): each task has the network of its driver; `bridge`: containers share one; `none`.
    pub mode: String,
    /// The host name in a shared network.
    pub hostname: String,
    /// The resolver of its containers.
    #[serde(rename = "DNS")]
    pub dns: Option<NetworkDns>,
    /// Ports with a fixed number on the node.
    pub reserved_ports: Vec<PortRequest>,
    /// Ports whose number the scheduler draws.
    pub dynamic_ports: Vec<PortRequest>,
}

/// The resolver of containers.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NetworkDns {
    /// Name servers.
    pub servers: Vec<String>,
    /// Search domains.
    pub searches: Vec<String>,
    /// Options of `resolv.conf`.
    pub options: Vec<String>,
}

/// A port that a group asks for.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PortRequest {
    /// Its name.
    pub label: String,
    /// Its number on the node; 0 for a dynamic one.
    pub value: u16,
    /// Its number in a container; 0 or -1 for the same.
    pub to: i32,
    /// The address of the node that it is on: `default` (also if empty), `loopback`, or `all` of them.
    pub host_network: String,
    /// The only protocol that it is open for; by default both. Nomad does not have this field.
    pub protocol: Option<crate::PortProtocol>,
    /// Its exact address, which wins over `host_network`. Nomad does not have this field.
    #[serde(rename = "HostIP")]
    pub host_ip: Option<core::net::IpAddr>,
}

/// A volume that a group asks for.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct VolumeRequest {
    /// `host`.
    #[serde(rename = "Type")]
    pub kind: String,
    /// Its name in the configuration of a node.
    pub source: String,
    /// No task writes to it.
    pub read_only: bool,
    /// The name ends in the allocation's index, as in `data[0]`.
    pub per_alloc: bool,
}

/// A program or a container.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TaskSpec {
    /// Its name.
    pub name: String,
    /// `docker`, `podman`, `raw_exec` or `exec`.
    pub driver: String,
    /// The user that it runs as; empty for the driver's default.
    pub user: String,
    /// The options of its driver. A block is a list of objects, as HCL gives it.
    pub config: Map<String, Value>,
    /// Its environment.
    pub env: StringMap,
    /// Its metadata.
    pub meta: Meta<TaskFields>,
    /// Its constraints.
    pub constraints: Vec<NodeConstraint>,
    /// Its affinities.
    pub affinities: Vec<NodeAffinity>,
    /// Its services.
    pub services: Vec<ServiceSpec>,
    /// The resources that are reserved for it.
    pub resources: TaskResources,
    /// Its rule for restarts, with the group's merged into it.
    pub restart_policy: RestartPolicy,
    /// Its place before or after the main tasks; none for a main task.
    pub lifecycle: Option<TaskLifecycle>,
    /// The other tasks are stopped when it ends.
    pub leader: bool,
    /// Time between its stop signal and SIGKILL.
    pub kill_timeout: u64,
    /// Its stop signal; empty for the driver's default.
    pub kill_signal: String,
    /// Time between the removal of its services and its stop signal.
    pub shutdown_delay: u64,
    /// The rotation of its logs.
    pub log_config: TaskLogs,
    /// Files that are downloaded before it starts.
    pub artifacts: Vec<TaskArtifact>,
    /// Files that are rendered before it starts.
    pub templates: Vec<TaskTemplate>,
    /// The group's volumes that it mounts.
    pub volume_mounts: Vec<VolumeMount>,
    /// The file that gets the payload of a dispatch.
    pub dispatch_payload: Option<PayloadFile>,
}

/// The resources of a task.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TaskResources {
    /// Processor time.
    #[serde(rename = "CPU")]
    pub cpu_mhz: u64,
    /// Whole cores, instead.
    pub cores: u64,
    /// Reserved memory, and the limit unless there is a higher one.
    #[serde(rename = "MemoryMB")]
    pub memory_mb: u64,
    /// The higher limit; 0 for none, -1 for no limit at all.
    #[serde(rename = "MemoryMaxMB")]
    pub memory_max_mb: i64,
    /// Ports in the old notation, which count as the group's.
    pub networks: Vec<GroupNetwork>,
}

/// The place of a task beside the main tasks.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TaskLifecycle {
    /// `prestart`, `poststart` or `poststop`.
    pub hook: String,
    /// It runs as long as the main tasks do.
    pub sidecar: bool,
}

/// The rotation of a task's logs.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TaskLogs {
    /// Number of files of each stream.
    pub max_files: u32,
    /// Size of one file.
    #[serde(rename = "MaxFileSizeMB")]
    pub max_file_size_mb: u64,
    /// The output is discarded.
    pub disabled: bool,
}

/// A download.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TaskArtifact {
    /// Its URL.
    pub getter_source: String,
    /// Options such as `checksum`, `archive` and `ref`.
    pub getter_options: StringMap,
    /// Headers of the request.
    pub getter_headers: StringMap,
    /// `any`, `file` or `dir`.
    pub getter_mode: String,
    /// Its destination in the task's folder.
    pub relative_dest: String,
}

impl TaskArtifact {
    /// Returns true if its server is a loopback address, `localhost`, or chosen by `${…}`. That needs host access, and a node
    /// downloads no other artifact from its loopback addresses.
    pub fn may_use_loopback(&self) -> bool {
        let source = self.getter_source.as_str();
        let rest = source.split_once("://").map_or(source, |(_, rest)| rest);
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let server = authority.rsplit('@').next().unwrap_or_default();
        let host = match server.strip_prefix('[') {
            Some(address) => address.split(']').next(),
            None => server.split(':').next(),
        };
        let host = host.unwrap_or_default();
        let is_loopback = |address: core::net::IpAddr| address.to_canonical().is_loopback() || address.is_unspecified();
        host.contains("${") || host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(is_loopback)
    }
}

/// A file that is rendered from a Go template.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TaskTemplate {
    /// The file with the template, in the task's folder.
    pub source_path: String,
    /// The template itself, instead.
    pub embedded_tmpl: String,
    /// Its destination in the task's folder.
    pub dest_path: String,
    /// The action when the result changes: `restart`, `signal`, `script` or `noop`.
    pub change_mode: String,
    /// The signal of that.
    pub change_signal: String,
    /// The script of that.
    pub change_script: Option<TemplateScript>,
    /// The longest random delay before the action.
    pub splay: u64,
    /// The file's mode, in octal.
    pub perms: String,
    /// Its owner.
    pub uid: Option<u32>,
    /// Its group.
    pub gid: Option<u32>,
    /// The start of an action.
    pub left_delim: String,
    /// The end of an action.
    pub right_delim: String,
    /// The file's lines are added to the environment.
    pub envvars: bool,
    /// A key that a map lacks is an error.
    pub err_missing_key: bool,
}

/// A command that runs in a task when a template changes.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TemplateScript {
    /// The program.
    pub command: String,
    /// Its arguments.
    pub args: Vec<String>,
    /// Its time limit.
    pub timeout: u64,
    /// The task fails if it does.
    pub fail_on_error: bool,
}

/// A volume in a task.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct VolumeMount {
    /// Its name in the group.
    pub volume: String,
    /// Its path in the task.
    pub destination: String,
    /// The task cannot write to it.
    pub read_only: bool,
}

/// The file that gets the payload of a dispatch.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PayloadFile {
    /// Its path below the task's `local` folder.
    pub file: String,
}

/// A service that others find by name.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceSpec {
    /// Its name.
    pub name: String,
    /// The label or the number of its port.
    pub port_label: String,
    /// Its address, instead of the port's.
    pub address: String,
    /// `nomad` or `consul`. Both are registered here.
    pub provider: String,
    /// The task in which its scripts run.
    pub task_name: String,
    /// Its tags.
    pub tags: Vec<String>,
    /// Its tags while the allocation is a canary.
    pub canary_tags: Vec<String>,
    /// Its checks.
    pub checks: Vec<ServiceCheck>,
}

/// A health check of a service.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceCheck {
    /// Its name.
    pub name: String,
    /// `http`, `tcp`, `grpc` or `script`.
    #[serde(rename = "Type")]
    pub kind: String,
    /// The label or the number of its port; empty for the service's.
    pub port_label: String,
    /// `http` or `https`.
    pub protocol: String,
    /// The path of the request.
    pub path: String,
    /// Its method.
    pub method: String,
    /// Its headers.
    pub header: BTreeMap<String, Vec<String>>,
    /// Its body.
    pub body: String,
    /// Any certificate is accepted.
    #[serde(rename = "TLSSkipVerify")]
    pub tls_skip_verify: bool,
    /// The gRPC service whose health is asked for; empty for the whole server.
    #[serde(rename = "GRPCService")]
    pub grpc_service: String,
    /// The gRPC server has TLS.
    #[serde(rename = "GRPCUseTLS")]
    pub grpc_use_tls: bool,
    /// The program of a script, which runs in the task.
    pub command: String,
    /// Its arguments.
    pub args: Vec<String>,
    /// The task in which the script runs; empty for the service's.
    pub task_name: String,
    /// Time between two checks.
    pub interval: u64,
    /// Time limit of one.
    pub timeout: u64,
    /// `ignore` keeps it from deciding about a deployment.
    pub on_update: String,
    /// The rule for restarting the task when it fails.
    pub check_restart: Option<CheckRestart>,
}

/// The rule for restarting a task whose check fails.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CheckRestart {
    /// Number of failures in a row; 0 for never.
    pub limit: u32,
    /// Time after a start in which failures do not count.
    pub grace: u64,
}
