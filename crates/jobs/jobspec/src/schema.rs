//! The fields of a job: their names in JSON and in a job file, their types and their defaults.
//!
//! The readers of both formats and the defaults follow this one table. Rejected: a struct with serde's derives for each block,
//! which neither matches keys as Go does nor knows the names in job files, and costs far more to compile.

use JobFieldKind::{Block, Blocks, Flag, Free, Integer, Named, Refused, Span, Text, TextMap, Texts, TextsMap};

/// The fields of a block, in the order in which they are written.
pub(crate) type BlockSchema = &'static [JobField];

/// A field of a block.
pub(crate) struct JobField {
    /// Its name in JSON.
    pub json: &'static str,
    /// Its name in a job file; [`LABEL`] for the block's label, and empty if a job file cannot set it.
    pub hcl: &'static str,
    /// Its type.
    pub kind: JobFieldKind,
    /// Its default: empty for Go's zero value, `null`, `[]`, `{}` for a block of defaults, or the value as a job file has it.
    pub default: &'static str,
}

/// The type of a field.
#[derive(Clone, Copy)]
pub(crate) enum JobFieldKind {
    Text,
    Flag,
    /// A whole number, with the least and the greatest.
    Integer(i64, i64),
    /// A duration.
    Span,
    Texts,
    TextMap,
    TextsMap,
    /// An object of any shape.
    Free,
    /// A block that revoada does not have: admission names it, and its fields do not matter.
    Refused,
    Block(BlockSchema),
    Blocks(BlockSchema),
    /// Blocks by their label.
    Named(BlockSchema),
}

/// Stands for the label of a block.
pub(crate) const LABEL: &str = "(label)";

/// The default of a field that Nomad does not have, and that a job has only if it sets it.
pub(crate) const ABSENT: &str = "(absent)";

const INTEGER_MAX: i64 = i32::MAX as i64;
const COUNT: JobFieldKind = Integer(0, INTEGER_MAX);
const SIGNED: JobFieldKind = Integer(-INTEGER_MAX, INTEGER_MAX);

const fn field(json: &'static str, hcl: &'static str, kind: JobFieldKind, default: &'static str) -> JobField {
    JobField {
        json,
        hcl,
        kind,
        default,
    }
}

/// A job.
pub(crate) const JOB: BlockSchema = &[
    field("Region", "region", Text, ""),
    field("Namespace", "namespace", Text, "default"),
    field("ID", "id", Text, ""),
    field("Name", "name", Text, ""),
    field("Type", "type", Text, "service"),
    field("Priority", "priority", COUNT, "50"),
    field("AllAtOnce", "all_at_once", Flag, "false"),
    field("Datacenters", "datacenters", Texts, ""),
    field("NodePool", "node_pool", Text, "default"),
    field("Constraints", "constraint", Blocks(CONSTRAINT), ""),
    field("Affinities", "affinity", Blocks(AFFINITY), ""),
    field("Spreads", "spread", Blocks(SPREAD), ""),
    field("TaskGroups", "group", Blocks(GROUP), ""),
    field("Update", "update", Block(UPDATE), ""),
    field("Multiregion", "multiregion", Refused, ""),
    field("Periodic", "periodic", Block(PERIODIC), ""),
    field("ParameterizedJob", "parameterized", Block(PARAMETERIZED), ""),
    field("Reschedule", "reschedule", Block(RESCHEDULE), ""),
    field("Migrate", "migrate", Block(MIGRATE), ""),
    field("Meta", "meta", TextMap, ""),
    field("ParentID", "", Text, ""),
    field("Dispatched", "", Flag, ""),
    field("DispatchIdempotencyToken", "", Text, ""),
    field("Payload", "", Text, "null"),
    field("ConsulToken", "consul_token", Text, ""),
    field("ConsulNamespace", "", Text, ""),
    field("VaultToken", "vault_token", Text, ""),
    field("VaultNamespace", "", Text, ""),
    field("NomadTokenID", "", Text, ""),
];

const CONSTRAINT: BlockSchema = &[
    field("LTarget", "attribute", Text, ""),
    field("RTarget", "value", Text, ""),
    field("Operand", "operator", Text, "="),
];

const AFFINITY: BlockSchema = &[
    field("LTarget", "attribute", Text, ""),
    field("RTarget", "value", Text, ""),
    field("Operand", "operator", Text, "="),
    field("Weight", "weight", SIGNED, "50"),
];

const SPREAD: BlockSchema = &[
    field("Attribute", "attribute", Text, ""),
    field("Weight", "weight", SIGNED, "50"),
    field("SpreadTarget", "target", Blocks(SPREAD_TARGET), ""),
];

const SPREAD_TARGET: BlockSchema = &[field("Value", LABEL, Text, ""), field("Percent", "percent", COUNT, "")];

/// The rule for a new version.
pub(crate) const UPDATE: BlockSchema = &[
    field("Stagger", "stagger", Span, "30s"),
    field("MaxParallel", "max_parallel", COUNT, "1"),
    field("HealthCheck", "health_check", Text, "checks"),
    field("MinHealthyTime", "min_healthy_time", Span, "10s"),
    field("HealthyDeadline", "healthy_deadline", Span, "5m"),
    field("ProgressDeadline", "progress_deadline", Span, "10m"),
    field("Canary", "canary", COUNT, "0"),
    field("AutoRevert", "auto_revert", Flag, "false"),
    field("AutoPromote", "auto_promote", Flag, "false"),
];

const PERIODIC: BlockSchema = &[
    field("Enabled", "enabled", Flag, "true"),
    field("Spec", "cron", Text, ""),
    field("Specs", "crons", Texts, "[]"),
    field("SpecType", "", Text, "cron"),
    field("ProhibitOverlap", "prohibit_overlap", Flag, "false"),
    field("TimeZone", "time_zone", Text, "UTC"),
];

const PARAMETERIZED: BlockSchema = &[
    field("Payload", "payload", Text, "optional"),
    field("MetaRequired", "meta_required", Texts, ""),
    field("MetaOptional", "meta_optional", Texts, ""),
];

const RESCHEDULE: BlockSchema = &[
    field("Attempts", "attempts", COUNT, "0"),
    field("Interval", "interval", Span, "0"),
    field("Delay", "delay", Span, "0"),
    field("DelayFunction", "delay_function", Text, ""),
    field("MaxDelay", "max_delay", Span, "0"),
    field("Unlimited", "unlimited", Flag, "false"),
];

const MIGRATE: BlockSchema = &[
    field("MaxParallel", "max_parallel", COUNT, "1"),
    field("HealthCheck", "health_check", Text, "checks"),
    field("MinHealthyTime", "min_healthy_time", Span, "10s"),
    field("HealthyDeadline", "healthy_deadline", Span, "5m"),
];

const RESTART: BlockSchema = &[
    field("Attempts", "attempts", COUNT, "2"),
    field("Interval", "interval", Span, "30m"),
    field("Delay", "delay", Span, "15s"),
    field("Mode", "mode", Text, "fail"),
    field("RenderTemplates", "render_templates", Flag, "false"),
];

const GROUP: BlockSchema = &[
    field("Name", LABEL, Text, ""),
    field("Count", "count", COUNT, "1"),
    field("Constraints", "constraint", Blocks(CONSTRAINT), ""),
    field("Affinities", "affinity", Blocks(AFFINITY), ""),
    field("Spreads", "spread", Blocks(SPREAD), ""),
    field("Tasks", "task", Blocks(TASK), ""),
    field("Volumes", "volume", Named(VOLUME), ""),
    field("RestartPolicy", "restart", Block(RESTART), "{}"),
    field("ReschedulePolicy", "reschedule", Block(RESCHEDULE), ""),
    field("EphemeralDisk", "ephemeral_disk", Block(DISK), "{}"),
    field("Update", "update", Block(UPDATE), ""),
    field("UpdateOrder", "", Text, ABSENT),
    field("Ingress", "", Block(INGRESS), ABSENT),
    field("Migrate", "migrate", Block(MIGRATE), ""),
    field("Networks", "network", Blocks(NETWORK), ""),
    field("Connectivity", "", Block(CONNECTIVITY), ABSENT),
    field("Meta", "meta", TextMap, ""),
    field("Services", "service", Blocks(SERVICE), ""),
    field("ShutdownDelay", "shutdown_delay", Span, "null"),
    field(
        "StopAfterClientDisconnect",
        "stop_after_client_disconnect",
        Span,
        "null",
    ),
    field("MaxClientDisconnect", "max_client_disconnect", Span, "null"),
    field("Scaling", "scaling", Block(SCALING), ""),
    field("Consul", "consul", Block(CONSUL), "{}"),
];

const INGRESS: BlockSchema = &[
    field("Ports", "", Texts, ABSENT),
    field("Labels", "", TextMap, ABSENT),
    field("Exposed", "", Texts, ABSENT),
    field("ProxyProtocol", "", Flag, ""),
];

const CONSUL: BlockSchema = &[field("Namespace", "namespace", Text, "")];

const SCALING: BlockSchema = &[
    field("ID", "", Text, ""),
    field("Type", "type", Text, "horizontal"),
    field("Target", "", TextMap, ""),
    field("Policy", "policy", Free, ""),
    field("Min", "min", COUNT, "0"),
    field("Max", "max", COUNT, "null"),
    field("Enabled", "enabled", Flag, "true"),
];

const VOLUME: BlockSchema = &[
    field("Name", LABEL, Text, ""),
    field("Type", "type", Text, ""),
    field("Source", "source", Text, ""),
    field("ReadOnly", "read_only", Flag, ""),
    field("AccessMode", "access_mode", Text, ""),
    field("AttachmentMode", "attachment_mode", Text, ""),
    field("MountOptions", "mount_options", Free, ""),
    field("PerAlloc", "per_alloc", Flag, ""),
];

const DISK: BlockSchema = &[
    field("Sticky", "sticky", Flag, "false"),
    field("Migrate", "migrate", Flag, "false"),
    field("SizeMB", "size", COUNT, "300"),
];

const NETWORK: BlockSchema = &[
    field("Mode", "mode", Text, ""),
    field("Device", "device", Text, ""),
    field("CIDR", "cidr", Text, ""),
    field("IP", "ip", Text, ""),
    field("Hostname", "hostname", Text, ""),
    field("MBits", "mbits", COUNT, "0"),
    field("DNS", "dns", Block(DNS), ""),
    field("ReservedPorts", "reserved_ports", Blocks(PORT), ""),
    field("DynamicPorts", "port", Blocks(PORT), ""),
];

const CONNECTIVITY: BlockSchema = &[
    field("Networks", "", Blocks(ATTACHMENT), ""),
    field("Headless", "", Flag, ""),
    field("Pod", "", Block(POD), ""),
];

const ATTACHMENT: BlockSchema = &[
    field("Name", "", Text, ""),
    field("Aliases", "", Texts, ""),
    field("Internal", "", Flag, ""),
];

const POD: BlockSchema = &[
    field("Labels", "", TextMap, ""),
    field("Ports", "", TextMap, ""),
    field("Subdomain", "", Text, ""),
];

const DNS: BlockSchema = &[
    field("Servers", "servers", Texts, ""),
    field("Searches", "searches", Texts, ""),
    field("Options", "options", Texts, ""),
];

const PORT: BlockSchema = &[
    field("Label", LABEL, Text, ""),
    field("Value", "static", Integer(0, 65_535), ""),
    field("To", "to", Integer(-1, 65_535), ""),
    field("HostNetwork", "host_network", Text, "default"),
    field("Protocol", "", Text, ABSENT),
    field("HostIP", "", Text, ABSENT),
];

const SERVICE: BlockSchema = &[
    field("Name", "name", Text, ""),
    field("TaskName", "task", Text, ""),
    field("PortLabel", "port", Text, ""),
    field("AddressMode", "address_mode", Text, "auto"),
    field("Address", "address", Text, ""),
    field("EnableTagOverride", "enable_tag_override", Flag, ""),
    field("Tags", "tags", Texts, ""),
    field("CanaryTags", "canary_tags", Texts, ""),
    field("Checks", "check", Blocks(CHECK), ""),
    field("CheckRestart", "check_restart", Block(CHECK_RESTART), ""),
    field("Connect", "connect", Refused, ""),
    field("Meta", "meta", TextMap, ""),
    field("CanaryMeta", "canary_meta", TextMap, ""),
    field("TaggedAddresses", "tagged_addresses", TextMap, ""),
    field("Namespace", "", Text, "default"),
    field("OnUpdate", "on_update", Text, "require_healthy"),
    field("Provider", "provider", Text, "consul"),
];

const CHECK: BlockSchema = &[
    field("Name", "name", Text, ""),
    field("Type", "type", Text, ""),
    field("Command", "command", Text, ""),
    field("Args", "args", Texts, ""),
    field("Path", "path", Text, ""),
    field("Protocol", "protocol", Text, ""),
    field("PortLabel", "port", Text, ""),
    field("Expose", "expose", Flag, ""),
    field("AddressMode", "address_mode", Text, ""),
    field("Interval", "interval", Span, ""),
    field("Timeout", "timeout", Span, ""),
    field("InitialStatus", "initial_status", Text, ""),
    field("TLSServerName", "tls_server_name", Text, ""),
    field("TLSSkipVerify", "tls_skip_verify", Flag, ""),
    field("Method", "method", Text, ""),
    field("Header", "header", TextsMap, ""),
    field("CheckRestart", "check_restart", Block(CHECK_RESTART), ""),
    field("GRPCService", "grpc_service", Text, ""),
    field("GRPCUseTLS", "grpc_use_tls", Flag, ""),
    field("TaskName", "task", Text, ""),
    field("SuccessBeforePassing", "success_before_passing", COUNT, ""),
    field("FailuresBeforeCritical", "failures_before_critical", COUNT, ""),
    field("Body", "body", Text, ""),
    field("OnUpdate", "on_update", Text, ""),
];

const CHECK_RESTART: BlockSchema = &[
    field("Limit", "limit", COUNT, ""),
    field("Grace", "grace", Span, "1s"),
    field("IgnoreWarnings", "ignore_warnings", Flag, ""),
];

/// A task.
pub(crate) const TASK: BlockSchema = &[
    field("Name", LABEL, Text, ""),
    field("Driver", "driver", Text, ""),
    field("User", "user", Text, ""),
    field("Config", "config", Free, ""),
    field("Env", "env", TextMap, ""),
    field("Services", "service", Blocks(SERVICE), ""),
    field("Vault", "vault", Refused, ""),
    field("Templates", "template", Blocks(TEMPLATE), ""),
    field("Constraints", "constraint", Blocks(CONSTRAINT), ""),
    field("Affinities", "affinity", Blocks(AFFINITY), ""),
    field("Resources", "resources", Block(RESOURCES), "{}"),
    field("RestartPolicy", "restart", Block(RESTART), "{}"),
    field("DispatchPayload", "dispatch_payload", Block(PAYLOAD), ""),
    field("Lifecycle", "lifecycle", Block(LIFECYCLE), ""),
    field("Meta", "meta", TextMap, ""),
    field("KillTimeout", "kill_timeout", Span, "5s"),
    field("LogConfig", "logs", Block(LOGS), "{}"),
    field("Artifacts", "artifact", Blocks(ARTIFACT), ""),
    field("Leader", "leader", Flag, ""),
    field("ShutdownDelay", "shutdown_delay", Span, ""),
    field("VolumeMounts", "volume_mount", Blocks(MOUNT), ""),
    field("ScalingPolicies", "scaling", Refused, ""),
    field("KillSignal", "kill_signal", Text, ""),
    field("Kind", "kind", Text, ""),
    field("CSIPluginConfig", "csi_plugin", Refused, ""),
    field("Identity", "identity", Block(IDENTITY), ""),
];

const IDENTITY: BlockSchema = &[field("Env", "env", Flag, ""), field("File", "file", Flag, "")];

const RESOURCES: BlockSchema = &[
    field("CPU", "cpu", COUNT, "100"),
    field("Cores", "cores", COUNT, "0"),
    field("MemoryMB", "memory", COUNT, "300"),
    field("MemoryMaxMB", "memory_max", Integer(-1, INTEGER_MAX), "0"),
    field("DiskMB", "disk", COUNT, "0"),
    field("IOPS", "iops", COUNT, "0"),
    field("Networks", "network", Blocks(NETWORK), ""),
    field("Devices", "device", Refused, ""),
];

const PAYLOAD: BlockSchema = &[field("File", "file", Text, "")];

const LIFECYCLE: BlockSchema = &[field("Hook", "hook", Text, ""), field("Sidecar", "sidecar", Flag, "")];

const LOGS: BlockSchema = &[
    field("MaxFiles", "max_files", COUNT, "10"),
    field("MaxFileSizeMB", "max_file_size", COUNT, "10"),
    field("Enabled", "enabled", Flag, "null"),
    field("Disabled", "disabled", Flag, "false"),
];

const ARTIFACT: BlockSchema = &[
    field("GetterSource", "source", Text, ""),
    field("GetterOptions", "options", TextMap, ""),
    field("GetterHeaders", "headers", TextMap, ""),
    field("GetterMode", "mode", Text, "any"),
    field("RelativeDest", "destination", Text, "local/"),
];

const MOUNT: BlockSchema = &[
    field("Volume", "volume", Text, ""),
    field("Destination", "destination", Text, ""),
    field("ReadOnly", "read_only", Flag, "false"),
    field("PropagationMode", "propagation_mode", Text, "private"),
];

const TEMPLATE: BlockSchema = &[
    field("SourcePath", "source", Text, ""),
    field("DestPath", "destination", Text, ""),
    field("EmbeddedTmpl", "data", Text, ""),
    field("ChangeMode", "change_mode", Text, "restart"),
    field("ChangeSignal", "change_signal", Text, ""),
    field("ChangeScript", "change_script", Block(SCRIPT), ""),
    field("Splay", "splay", Span, "5s"),
    field("Perms", "perms", Text, "0644"),
    field("Uid", "uid", Integer(-1, INTEGER_MAX), "null"),
    field("Gid", "gid", Integer(-1, INTEGER_MAX), "null"),
    field("LeftDelim", "left_delimiter", Text, "{{"),
    field("RightDelim", "right_delimiter", Text, "}}"),
    field("Envvars", "env", Flag, "false"),
    field("VaultGrace", "vault_grace", Span, "0"),
    field("Wait", "wait", Block(WAIT), ""),
    field("ErrMissingKey", "error_on_missing_key", Flag, "false"),
];

const SCRIPT: BlockSchema = &[
    field("Command", "command", Text, ""),
    field("Args", "args", Texts, "[]"),
    field("Timeout", "timeout", Span, "5s"),
    field("FailOnError", "fail_on_error", Flag, "false"),
];

const WAIT: BlockSchema = &[field("Min", "min", Span, "null"), field("Max", "max", Span, "null")];
