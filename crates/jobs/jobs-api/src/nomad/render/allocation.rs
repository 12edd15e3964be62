//! Allocations and their services.

use revoada_scheduler::{
    AllocatedPort, Allocation, ClientStatus, JobRecord, JobType, NamespaceService, PlacementMetrics, RecordIndexes,
    TaskEvent, TaskGroup, TaskState, WorkState,
};
use revoada_store::access::CallerStanding;
use serde_json::Value;
use serde_json::Value::Null;

use super::with_indexes;
use crate::json::{empty_list, id_of, map_of, merged, null_if_empty, object_of, signed, strings_of, time_of, word_of};
use crate::shown::ShownVersion;

/// The optional parts of a stub.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AllocationParts {
    pub resources: bool,
    pub task_states: bool,
}

impl AllocationParts {
    pub const USUAL: Self = Self {
        resources: false,
        task_states: true,
    };
}

fn task_event(event: &TaskEvent) -> Value {
    let number = |name: &str| event.details.get(name).and_then(|text| text.parse::<i32>().ok());
    let text = |name: &str| event.details.get(name).map_or("", String::as_str);
    object! {
        Type: &*event.kind, Time: signed(event.time_ns), DisplayMessage: &*event.message,
        Details: strings_of(&event.details), FailsTask: event.fails_task, Message: text("message"),
        ExitCode: number("exit_code").unwrap_or(0), Signal: number("signal").unwrap_or(0),
        RestartReason: text("restart_reason"), SetupError: text("setup_error"), DriverError: text("driver_error"),
        DriverMessage: text("driver_message"), KillReason: text("kill_reason"), KillError: text("kill_error"),
        DownloadError: text("download_error"), ValidationError: text("validation_error"),
    }
}

fn task_state(task: &TaskState) -> Value {
    let time = |time_ns| (time_ns > 0).then(|| time_of(time_ns));
    object! {
        State: word_of(&task.phase), Failed: task.failed, Restarts: task.restarts,
        LastRestart: time(task.last_restart_ns), StartedAt: time(task.started_ns), FinishedAt: time(task.finished_ns),
        Events: task.events.iter().map(task_event).collect::<Value>(), TaskHandle: Null,
    }
}

fn deployment_status(allocation: &Allocation) -> Value {
    let health = allocation.state.health.as_ref();
    let health = health.filter(|health| health.deployment == allocation.deployment);
    if health.is_none() && !allocation.canary {
        return Null;
    }
    object! {
        Healthy: health.map(|health| health.healthy), Timestamp: time_of(health.map_or(0, |health| health.time_ns)),
        Canary: allocation.canary, ModifyIndex: allocation.indexes.modify,
    }
}

fn reschedule_tracker(allocation: &Allocation) -> Value {
    let events = allocation.reschedules.iter().map(|event| {
        object! {
            RescheduleTime: event.time_ns, PrevAllocID: event.previous.to_string(),
            PrevNodeID: event.previous_node.to_string(), Delay: event.delay_ns,
        }
    });
    match allocation.reschedules.is_empty() {
        true => Null,
        false => object! { Events: events.collect::<Value>() },
    }
}

fn client_description(allocation: &Allocation) -> &str {
    match (&*allocation.state.description, allocation.state.status) {
        ("", ClientStatus::Running) => "Tasks are running",
        ("", ClientStatus::Complete) => "All tasks have completed",
        ("", ClientStatus::Failed) => "Failed tasks",
        (description, _) => description,
    }
}

fn networks(allocation: &Allocation, group: Option<&TaskGroup>) -> Value {
    let Some(first) = allocation.ports.first() else {
        return Null;
    };
    let network = group.and_then(|group| group.networks.first());
    let is_static = |port: &AllocatedPort| {
        network.is_some_and(|network| network.reserved_ports.iter().any(|asked| asked.label == port.label))
    };
    let ports = |wants_static: bool| {
        let ports = allocation.ports.iter().filter(|port| is_static(port) == wants_static);
        let render = |port: &AllocatedPort| {
            object! { Label: &*port.label, Value: port.value, To: port.to, HostNetwork: "default" }
        };
        null_if_empty(ports.map(render).collect())
    };
    let mode = network.map(|network| &*network.mode).filter(|mode| !mode.is_empty());
    Value::Array(vec![object! {
        Mode: mode.unwrap_or("host"), Device: "", CIDR: "", IP: &*first.host_ip, MBits: 0, DNS: Null,
        ReservedPorts: ports(true), DynamicPorts: ports(false),
    }])
}

fn memory_max_mb(group: Option<&TaskGroup>, task: &str) -> i64 {
    let task = group.and_then(|group| group.tasks.iter().find(|other| other.name == task));
    task.map_or(0, |task| task.resources.memory_max_mb)
}

fn allocated_resources(allocation: &Allocation, group: Option<&TaskGroup>) -> Value {
    let tasks = allocation.reserved.iter().map(|(name, task)| {
        let resources = object! {
            Cpu: object! { CpuShares: task.cpu_mhz, ReservedCores: Null },
            Memory: object! { MemoryMB: task.memory_mb, MemoryMaxMB: memory_max_mb(group, name) },
            Networks: Null, Devices: Null,
        };
        (name.as_str(), resources)
    });
    let port = |port: &AllocatedPort| {
        object! { Label: &*port.label, Value: port.value, To: port.to, HostIP: &*port.host_ip }
    };
    let shared = object! {
        DiskMB: allocation.disk_mb, Networks: networks(allocation, group),
        Ports: null_if_empty(allocation.ports.iter().map(port).collect()),
    };
    object! { Tasks: object_of(tasks.collect()), Shared: shared }
}

/// Returns Nomad's older form of resources.
pub(super) fn resources(cpu_mhz: u64, memory_mb: u64, disk_mb: u64) -> Value {
    object! {
        CPU: signed(cpu_mhz), Cores: 0, MemoryMB: signed(memory_mb), MemoryMaxMB: 0, DiskMB: signed(disk_mb), IOPS: 0,
        Networks: Null, Devices: Null,
    }
}

fn common_fields(allocation: &Allocation, with_task_states: bool) -> Value {
    let transition = object! {
        Migrate: allocation.migrate.then_some(true), Reschedule: Null, ForceReschedule: Null,
        NoShutdownDelay: allocation.no_shutdown_delay.then_some(true),
    };
    let tasks = with_task_states.then(|| null_if_empty(map_of(&allocation.state.tasks, &task_state)));
    let fields = object! {
        ID: allocation.id.to_string(), EvalID: allocation.evaluation.to_string(), Name: allocation.name(),
        Namespace: &*allocation.job.namespace, NodeID: allocation.node.to_string(), NodeName: &*allocation.node_name,
        JobID: &*allocation.job.name, TaskGroup: &*allocation.group, DesiredStatus: word_of(&allocation.desired),
        DesiredDescription: &*allocation.desired_description, DesiredTransition: transition,
        ClientStatus: word_of(&allocation.state.status), ClientDescription: client_description(allocation),
        TaskStates: tasks, DeploymentStatus: deployment_status(allocation),
        FollowupEvalID: id_of(allocation.followup_evaluation), NextAllocation: id_of(allocation.next),
        RescheduleTracker: reschedule_tracker(allocation), PreemptedAllocations: Null, PreemptedByAllocation: "",
        CreateTime: allocation.create_ns, ModifyTime: allocation.modify_ns,
    };
    with_indexes(fields, allocation.indexes)
}

fn group_of<'a>(state: &'a WorkState, allocation: &Allocation) -> Option<&'a TaskGroup> {
    state.version_of(allocation)?.job.group(&allocation.group)
}

fn job_type(state: &WorkState, allocation: &Allocation) -> Value {
    let version = state.version_of(allocation).or(state.newest_version(&allocation.job));
    word_of(&version.map_or(JobType::Service, |version| version.job.kind))
}

pub(crate) fn allocation_stub(state: &WorkState, allocation: &Allocation, parts: AllocationParts) -> Value {
    let mut more = object! {
        JobType: job_type(state, allocation), JobVersion: allocation.job_version, Ready: allocation.state.ready,
    };
    if parts.resources {
        more["AllocatedResources"] = allocated_resources(allocation, group_of(state, allocation));
    }
    merged(common_fields(allocation, parts.task_states), more)
}

/// Returns the job of an allocation. If it is no longer kept, returns the fields without which the `nomad` command panics.
fn job_of(state: &WorkState, allocation: &Allocation, reader: &CallerStanding) -> Value {
    if let Some((record, version)) = state
        .get::<JobRecord>(&allocation.job)
        .zip(state.version_of(allocation))
    {
        return super::job(record, &ShownVersion::new(reader, version));
    }
    let tasks = allocation.reserved.keys().map(|name| object! { Name: &**name });
    let group = object! { Name: &*allocation.group, Count: 0, Tasks: tasks.collect::<Value>() };
    object! {
        ID: &*allocation.job.name, Name: &*allocation.job.name, Namespace: &*allocation.job.namespace,
        Type: job_type(state, allocation), Version: allocation.job_version, Status: "dead", Stop: true,
        CreateIndex: allocation.job_create_index, TaskGroups: vec![group],
    }
}

/// Renders a whole allocation, with its job as `job_reader` may see it. Events leave out the job.
pub(crate) fn allocation(state: &WorkState, allocation: &Allocation, job_reader: Option<&CallerStanding>) -> Value {
    let group = group_of(state, allocation);
    let tasks = allocation.reserved.iter().map(|(name, task)| {
        let limit = object! { MemoryMaxMB: memory_max_mb(group, name) };
        (name.as_str(), merged(resources(task.cpu_mhz, task.memory_mb, 0), limit))
    });
    let (cpu_mhz, memory_mb) = allocation.reserved.values().fold((0, 0), |(cpu, memory), task| {
        (task.cpu_mhz.saturating_add(cpu), task.memory_mb.saturating_add(memory))
    });
    // The metrics of a placement that succeeds are not kept. With no node, the command would print that none was eligible.
    let placement = PlacementMetrics {
        nodes_evaluated: 1,
        ..PlacementMetrics::default()
    };
    let with_networks = |resources| merged(resources, object! { Networks: networks(allocation, group) });
    let more = object! {
        Job: job_reader.map(|reader| job_of(state, allocation, reader)),
        Resources: with_networks(resources(cpu_mhz, memory_mb, allocation.disk_mb)),
        SharedResources: with_networks(resources(0, 0, allocation.disk_mb)), TaskResources: object_of(tasks.collect()),
        AllocatedResources: allocated_resources(allocation, group),
        Metrics: super::job::metrics(&placement), DeploymentID: id_of(allocation.deployment),
        PreviousAllocation: id_of(allocation.previous), AllocStates: empty_list(), NetworkStatus: Null,
        AllocModifyIndex: allocation.indexes.modify,
    };
    merged(common_fields(allocation, true), more)
}

pub(crate) fn service_id(offer: &NamespaceService) -> String {
    let (allocation, service) = (offer.allocation, &offer.service);
    let task = if service.task.is_empty() {
        "group"
    } else {
        &service.task
    };
    format!(
        "_nomad-task-{allocation}-{task}-{}-{}",
        service.name, service.port_label
    )
}

/// Renders a service. `indexes` are those of its allocation.
pub(crate) fn service(offer: &NamespaceService, indexes: RecordIndexes) -> Value {
    let service = &offer.service;
    let fields = object! {
        ID: service_id(offer), ServiceName: &*service.name, Namespace: &*offer.job.namespace,
        NodeID: offer.node.to_string(), Datacenter: &*offer.datacenter, JobID: &*offer.job.name,
        AllocID: offer.allocation.to_string(), Tags: &*service.tags, Address: &*service.address, Port: service.port,
    };
    with_indexes(fields, indexes)
}
