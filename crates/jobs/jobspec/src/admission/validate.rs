//! Validates a job and its groups, in the words of Nomad's messages.
//!
//! Each check gets the typed part, and beside it the JSON for the fields on which no node acts.

use std::collections::{BTreeMap, BTreeSet};

use revoada_core::go_syntax::{SECOND_NS, format_duration_ns};
use revoada_scheduler::limits::JOB_ALLOCATIONS_MAX;
use revoada_scheduler::{
    DispatchSpec, GroupSpread, JobSpec, JobType, MATCHES_OPERATOR, NodeAffinity, NodeConstraint, PeriodicSpec,
    ReschedulePolicy, RestartPolicy, TaskGroup, UpdateStrategy,
};
use serde_json::Value;

use super::{JobFindings, JobTarget, ineffective, is_zero, items, services, tasks, text};
use crate::periodic::{cron_expressions, parse_cron, time_zone};

/// The most cron expressions of a job.
const CRONS_MAX: usize = 32;
/// The longest regular expression of a constraint.
const REGEXP_BYTES_MAX: usize = 1_024;
/// The most memory of one compiled regular expression.
const REGEXP_COMPILED_BYTES_MAX: usize = 128 << 10;
/// The shortest interval of restarts, and the shortest delay of a replacement.
const RETRY_NS_MIN: u64 = 5 * SECOND_NS;

pub(super) fn check_job(job: &JobSpec, whole: &Value, target: JobTarget<'_>, found: &mut JobFindings) {
    check_identity(job, target, found);
    refuse_block(whole, "Multiregion", "multiregion", found);
    if whole["AllAtOnce"] == true {
        found.warn(format_args!("all_at_once has no effect"));
    }
    check_placement(&job.constraints, &job.affinities, &job.spreads, job, found);
    if let Some(schedule) = &job.periodic {
        check_periodic(schedule, job, found);
    }
    if let Some(parameters) = &job.parameterized_job {
        check_parameters(parameters, job, found);
    }
    found.require(!job.task_groups.is_empty(), format_args!("Missing job task groups"));
    let total: u64 = job.task_groups.iter().map(|group| u64::from(group.count)).sum();
    found.require(
        total <= u64::from(JOB_ALLOCATIONS_MAX),
        format_args!("Job asks for {total} replicas, and the limit is {JOB_ALLOCATIONS_MAX}; lower count"),
    );
    if let Some(problem) = revoada_scheduler::mirror_count_refusal(job) {
        return found.refuse(format_args!("{problem}"));
    }
    let mut names = BTreeMap::new();
    for (at, (group, fields)) in (1..).zip(job.task_groups.iter().zip(items(&whole["TaskGroups"]))) {
        let name = &group.name;
        found.require(!name.is_empty(), format_args!("Job task group {at} missing name"));
        if let Some(first) = names.insert(name, at) {
            found.refuse(format_args!(
                "Job task group {at} redefines '{name}' from group {first}"
            ));
        }
        found.require(
            !matches!(job.kind_of(group), JobType::System | JobType::Sysbatch) || group.count <= 1,
            format_args!(
                "Job task group {name} has count {}. Count cannot exceed 1 with system scheduler",
                group.count
            ),
        );
        found.within(format_args!("Task group {name} validation failed: "), &mut |found| {
            check_group(group, fields, job, found);
        });
    }
}

fn is_batch(job: &JobSpec) -> bool {
    matches!(job.kind, JobType::Batch | JobType::Sysbatch)
}

fn check_identity(job: &JobSpec, target: JobTarget<'_>, found: &mut JobFindings) {
    let JobSpec {
        id,
        namespace,
        node_pool,
        region,
        ..
    } = job;
    found.require(!id.is_empty(), format_args!("Missing job ID"));
    found.require(!id.contains(' '), format_args!("Job ID contains a space"));
    found.require(!id.contains('\0'), format_args!("Job ID contains a null character"));
    found.require(
        !id.contains(|c: char| c.is_control() && c != '\0') && !job.name.contains(char::is_control),
        format_args!("Job ID or name contains a control character"),
    );
    found.require(
        id.is_empty() || !id.split('/').any(|part| matches!(part, "" | "." | "..")),
        format_args!("Job ID {id:?} has an empty part, \".\" or \"..\" between its slashes"),
    );
    found.require(!job.name.is_empty(), format_args!("Missing job name"));
    let is_name =
        |name: &str| name.len() <= 128 && name.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(&c));
    found.require(
        is_name(namespace),
        format_args!("Invalid namespace {namespace:?}: use letters, digits and dashes"),
    );
    found.require(
        is_name(node_pool),
        format_args!("Invalid node pool {node_pool:?}: use letters, digits and dashes"),
    );
    found.require(
        region == target.region,
        format_args!(
            "No path to region {region:?}: other regions are not supported, and this one is {:?}",
            target.region
        ),
    );
    found.require(
        (1..=100).contains(&job.priority),
        format_args!("job priority must be between [1, 100]"),
    );
    found.require(
        !job.datacenters.contains(&String::new()),
        format_args!("Job datacenter must be non-empty string"),
    );
    found.require(
        !job.dispatched,
        format_args!("job can't be submitted with 'Dispatched' set"),
    );
}

/// Refuses a block that revoada does not have, by its name in a job file.
pub(super) fn refuse_block(owner: &Value, key: &str, name: &str, found: &mut JobFindings) {
    found.require(
        owner[key].is_null(),
        format_args!("{name} is not supported by revoada; remove the block"),
    );
}

fn check_periodic(schedule: &PeriodicSpec, job: &JobSpec, found: &mut JobFindings) {
    if !schedule.spec.is_empty() {
        found.warn(format_args!(
            "cron is deprecated and may be removed in a future release. Use crons instead"
        ));
    }
    if !schedule.enabled {
        return;
    }
    found.require(
        is_batch(job),
        format_args!("Periodic can only be used with \"batch\" or \"sysbatch\" scheduler"),
    );
    match (schedule.spec.is_empty(), schedule.specs.len()) {
        (true, 0) => found.refuse(format_args!("Must specify a spec")),
        (false, 1..) => found.refuse(format_args!("Only cron or crons may be used")),
        (_, count) => found.require(
            count <= CRONS_MAX,
            format_args!("crons has more than {CRONS_MAX} expressions"),
        ),
    }
    let zone = &schedule.time_zone;
    found.require(
        time_zone(zone).is_some(),
        format_args!("Invalid time zone {zone:?}: unknown time zone; check its name, and that this machine has tzdata"),
    );
    for expression in cron_expressions(schedule).take(CRONS_MAX) {
        if let Err(reason) = parse_cron(expression) {
            found.refuse(format_args!("Invalid cron spec {expression:?}: {reason}"));
        }
    }
}

fn check_parameters(parameters: &DispatchSpec, job: &JobSpec, found: &mut JobFindings) {
    found.require(
        is_batch(job),
        format_args!("Parameterized job can only be used with \"batch\" or \"sysbatch\" scheduler"),
    );
    let payload = parameters.payload.as_str();
    found.require(
        matches!(payload, "optional" | "required" | "forbidden"),
        format_args!("Unknown payload requirement: {payload:?}"),
    );
    let required: BTreeSet<_> = parameters.meta_required.iter().collect();
    if let Some(key) = parameters.meta_optional.iter().find(|key| required.contains(key)) {
        found.refuse(format_args!(
            "Required and optional meta keys should be disjoint. Following keys exist in both: [{key}]"
        ));
    }
}

pub(super) fn check_placement(
    constraints: &[NodeConstraint],
    affinities: &[NodeAffinity],
    spreads: &[GroupSpread],
    job: &JobSpec,
    found: &mut JobFindings,
) {
    for (at, constraint) in (1..).zip(constraints) {
        if let Some(problem) = comparison_problem(&constraint.l_target, &constraint.operand, &constraint.r_target) {
            found.refuse(format_args!("Constraint {at} validation failed: {problem}"));
        }
    }
    if job.kind == JobType::System {
        found.require(
            affinities.is_empty(),
            format_args!("System jobs may not have an affinity block"),
        );
        found.require(
            spreads.is_empty(),
            format_args!("System jobs may not have a spread block"),
        );
    }
    for (at, affinity) in (1..).zip(affinities) {
        let problem = match affinity.weight {
            0 => Some("Affinity weight cannot be zero".to_owned()),
            ..-100 | 101.. => Some("Affinity weight must be within the range [-100,100]".to_owned()),
            _ if affinity.operand.starts_with("distinct_") || affinity.operand == MATCHES_OPERATOR => {
                Some(format!("Unknown affinity operator {:?}", affinity.operand))
            }
            _ => comparison_problem(&affinity.l_target, &affinity.operand, &affinity.r_target),
        };
        if let Some(problem) = problem {
            found.refuse(format_args!("Affinity {at} validation failed: {problem}"));
        }
    }
    for (at, spread) in (1..).zip(spreads) {
        found.within(format_args!("Spread {at} validation failed: "), &mut |found| {
            check_spread(spread, found)
        });
    }
}

fn check_spread(spread: &GroupSpread, found: &mut JobFindings) {
    found.require(!spread.attribute.is_empty(), format_args!("Missing spread attribute"));
    found.require(
        (1..=100).contains(&spread.weight),
        format_args!("Spread block must have a positive weight from 0 to 100"),
    );
    let mut seen = BTreeSet::new();
    for value in spread.spread_target.iter().map(|target| &target.value) {
        found.require(
            seen.insert(value),
            format_args!("Spread target value {value:?} already defined"),
        );
    }
    let sum: u64 = spread
        .spread_target
        .iter()
        .map(|target| u64::from(target.percent))
        .sum();
    found.require(
        sum <= 100,
        format_args!("Sum of spread target percentages must not be greater than 100%; got {sum}%"),
    );
}

fn comparison_problem(left: &str, operator: &str, right: &str) -> Option<String> {
    let problem = match operator {
        "distinct_hosts" => return None,
        "distinct_property" => (!right.is_empty() && !right.parse::<u64>().is_ok_and(|count| count > 0))
            .then(|| format!("Distinct Property must have an allowed count of 1 or greater: {right:?}")),
        "is_set" | "is_not_set" => {
            (!right.is_empty()).then(|| format!("Operator {operator:?} does not support an RTarget"))
        }
        "regexp" if right.len() > REGEXP_BYTES_MAX => {
            Some(format!("Regular expression is longer than {REGEXP_BYTES_MAX} bytes"))
        }
        "regexp" => {
            let compiled = regex_lite::RegexBuilder::new(right)
                .size_limit(REGEXP_COMPILED_BYTES_MAX)
                .build();
            compiled
                .err()
                .map(|error| format!("Regular expression failed to compile: {error}"))
        }
        "version" | "semver" => (!right.split(',').all(is_version_bound))
            .then(|| format!("Version constraint is invalid: Malformed constraint: {right}")),
        "=" | "==" | "is" | "!=" | "not" | "<" | "<=" | ">" | ">=" | "set_contains" | "set_contains_all"
        | "set_contains_any" | MATCHES_OPERATOR => right
            .is_empty()
            .then(|| format!("Operator {operator:?} requires an RTarget")),
        _ => Some(format!("Unknown constraint type {operator:?}")),
    };
    problem.or_else(|| {
        left.is_empty()
            .then(|| "No LTarget provided but is required by constraint".to_owned())
    })
}

fn is_version_bound(bound: &str) -> bool {
    let bound = bound.trim();
    let operators = [">=", "<=", "!=", "~>", ">", "<", "="];
    let version = operators
        .iter()
        .find_map(|operator| bound.strip_prefix(operator))
        .unwrap_or(bound);
    let version = version.trim_start().trim_start_matches('v');
    version.starts_with(|c: char| c.is_ascii_digit())
        && version
            .bytes()
            .all(|c| c.is_ascii_alphanumeric() || b".-+~".contains(&c))
}

fn check_group(group: &TaskGroup, fields: &Value, job: &JobSpec, found: &mut JobFindings) {
    found.require(
        !group.name.contains(char::is_control),
        format_args!("Task group name contains a control character"),
    );
    found.require(!group.tasks.is_empty(), format_args!("Missing tasks for task group"));
    let size_mb = group.ephemeral_disk.size_mb;
    found.require(size_mb >= 10, format_args!("minimum DiskMB value is 10; got {size_mb}"));
    check_placement(&group.constraints, &group.affinities, &group.spreads, job, found);
    check_policies(group, job, found);
    check_networks(group, found);
    if let Some(connectivity) = &group.connectivity {
        super::connectivity::check_connectivity(connectivity, found);
    }
    check_volumes(group, found);
    for problem in revoada_scheduler::mirror_refusals(job, group) {
        found.refuse(format_args!("{problem}"));
    }
    super::protections::check_group(group, fields, job, found);
    check_ignored(group, fields, found);
    super::exclusive::check_group(group, job, found);
    ineffective::check_group(group, fields, found);
    let ports = services::port_labels(group);
    services::check_services(&group.services, &fields["Services"], group, &ports, found);
    let mut names = BTreeMap::new();
    for (at, (task, fields)) in (1..).zip(group.tasks.iter().zip(items(&fields["Tasks"]))) {
        found.require(!task.name.is_empty(), format_args!("Task {at} missing name"));
        if let Some(first) = names.insert(&task.name, at) {
            found.refuse(format_args!("Task {at} redefines '{}' from task {first}", task.name));
        }
        found.within(format_args!("Task {} validation failed: ", task.name), &mut |found| {
            tasks::check_task(task, fields, group, job, found);
            services::check_services(&task.services, &fields["Services"], group, &ports, found);
        });
    }
    let leaders = group.tasks.iter().filter(|task| task.leader).count();
    found.require(leaders <= 1, format_args!("Only one task may be marked as leader"));
    found.require(
        group.tasks.is_empty() || group.tasks.iter().any(|task| task.lifecycle.is_none()),
        format_args!("Task group must have at least one main task, which has no lifecycle block"),
    );
}

fn check_ignored(group: &TaskGroup, fields: &Value, found: &mut JobFindings) {
    let name = &group.name;
    for (value, option) in [
        (&fields["Scaling"], "scaling"),
        (&fields["StopAfterClientDisconnect"], "stop_after_client_disconnect"),
        (&fields["MaxClientDisconnect"], "max_client_disconnect"),
        (&fields["Consul"]["Namespace"], "consul"),
    ] {
        if !is_zero(value) {
            found.warn(format_args!("Group {name:?}: {option} has no effect"));
        }
    }
    if group.ephemeral_disk.migrate {
        found.warn(format_args!(
            "Group {name:?}: migrate copies no data; the replica stays on its node, as with sticky"
        ));
    }
    if let Some(least) = fields["Scaling"]["Min"].as_u64() {
        let count = u64::from(group.count);
        match fields["Scaling"]["Max"].as_u64() {
            None => found.refuse(format_args!(
                "Scaling policy invalid: maximum count must be specified and non-negative"
            )),
            Some(most) => found.require(
                (least..=most).contains(&count),
                format_args!("Scaling policy invalid: task group count {count} must be from {least} to {most}"),
            ),
        }
    }
    for volume in fields["Volumes"]
        .as_object()
        .into_iter()
        .flat_map(|volumes| volumes.values())
    {
        if volume["Type"] == "host"
            && !["AccessMode", "AttachmentMode", "MountOptions"]
                .iter()
                .all(|key| is_zero(&volume[key]))
        {
            found.warn(format_args!(
                "Volume {:?}: access_mode, attachment_mode and mount_options have no effect",
                text(&volume["Name"])
            ));
        }
    }
}

fn check_policies(group: &TaskGroup, job: &JobSpec, found: &mut JobFindings) {
    let kind = format!("{:?}", job.kind).to_lowercase();
    if let Some(update) = &group.update {
        found.require(
            !is_batch(job),
            format_args!("Job type {kind:?} does not allow update block"),
        );
        check_update(update, found);
        found.require(
            update.canary == 0 || !job.runs_alone(group),
            format_args!("An exclusive group cannot have canaries, which run beside the old replicas; set canary = 0"),
        );
        found.require(
            update.canary == 0 || !group.volumes.values().any(|volume| volume.per_alloc),
            format_args!("volume cannot be per_alloc when canaries are in use"),
        );
    }
    if let Some(migrate) = &group.migrate {
        found.require(
            job.kind == JobType::Service,
            format_args!("Job type {kind:?} does not allow migrate block"),
        );
        let check = migrate.health_check.as_str();
        found.require(
            matches!(check, "checks" | "task_states"),
            format_args!("Invalid HealthCheck: {check:?}"),
        );
        found.require(
            migrate.min_healthy_time <= migrate.healthy_deadline,
            format_args!("MinHealthyTime must be less than HealthyDeadline"),
        );
    }
    if let Some(policy) = group
        .reschedule_policy
        .as_ref()
        .filter(|policy| policy.unlimited || policy.attempts > 0)
    {
        found.require(
            job.kind != JobType::System,
            format_args!("System jobs should not have a reschedule policy"),
        );
        check_reschedule(policy, found);
    }
}

fn check_update(update: &UpdateStrategy, found: &mut JobFindings) {
    let check = update.health_check.as_str();
    found.require(
        matches!(check, "checks" | "task_states" | "manual"),
        format_args!("Invalid health check given: {check:?}"),
    );
    found.require(
        update.canary > 0 || !update.auto_promote,
        format_args!("Auto Promote requires a Canary count greater than zero"),
    );
    found.require(
        update.canary <= JOB_ALLOCATIONS_MAX,
        format_args!("Canary count cannot exceed {JOB_ALLOCATIONS_MAX}"),
    );
    let [healthy, deadline, progress] = [
        update.min_healthy_time,
        update.healthy_deadline,
        update.progress_deadline,
    ]
    .map(format_duration_ns);
    found.require(
        update.min_healthy_time < update.healthy_deadline,
        format_args!("Minimum healthy time must be less than healthy deadline: {healthy} > {deadline}"),
    );
    found.require(
        update.progress_deadline == 0 || update.healthy_deadline < update.progress_deadline,
        format_args!("Healthy deadline must be less than progress deadline: {deadline} > {progress}"),
    );
    found.require(
        update.stagger > 0,
        format_args!("Stagger must be greater than zero: 0s"),
    );
}

fn check_reschedule(policy: &ReschedulePolicy, found: &mut JobFindings) {
    if policy.attempts > 0 {
        found.require(
            policy.interval > 0,
            format_args!("Interval must be a non zero value if Attempts > 0"),
        );
        found.require(
            !policy.unlimited,
            format_args!("If Attempts >0, Unlimited cannot also be set to true"),
        );
    }
    let (delay, function) = (format_duration_ns(policy.delay), policy.delay_function.as_str());
    found.require(
        policy.delay >= RETRY_NS_MIN,
        format_args!("Delay cannot be less than 5s (got {delay})"),
    );
    found.require(
        matches!(function, "constant" | "exponential" | "fibonacci"),
        format_args!(
            "Invalid delay function {function:?}, must be one of [\"constant\" \"exponential\" \"fibonacci\"]"
        ),
    );
    found.require(
        function == "constant" || policy.max_delay >= policy.delay,
        format_args!(
            "Max Delay cannot be less than Delay {delay} (got {})",
            format_duration_ns(policy.max_delay)
        ),
    );
}

pub(super) fn check_restart(policy: &RestartPolicy, found: &mut JobFindings) {
    let RestartPolicy { attempts, mode, .. } = policy;
    let [interval, delay] = [policy.interval, policy.delay].map(format_duration_ns);
    found.require(
        mode == "fail" || mode == "delay",
        format_args!("Unsupported restart mode: {mode:?}"),
    );
    found.require(
        *attempts > 0 || mode != "delay",
        format_args!("Restart policy \"delay\" with 0 attempts is ambiguous"),
    );
    found.require(
        policy.interval >= RETRY_NS_MIN,
        format_args!("Interval can not be less than 5s (got {interval})"),
    );
    found.require(
        policy.delay.saturating_mul(u64::from(*attempts)) <= policy.interval,
        format_args!(
            "Nomad can't restart the TaskGroup {attempts} times in an interval of {interval} with a delay of {delay}"
        ),
    );
}

fn check_networks(group: &TaskGroup, found: &mut JobFindings) {
    found.require(
        group.networks.len() <= 1,
        format_args!("Only one network block may be specified"),
    );
    let (mut labels, mut numbers) = (BTreeSet::new(), BTreeMap::new());
    for network in services::networks(group) {
        let mode = network.mode.as_str();
        found.require(
            matches!(mode, "" | "host" | "bridge" | "none"),
            format_args!("network mode {mode:?} is not supported by revoada; use \"host\", \"bridge\" or \"none\""),
        );
        for port in network.reserved_ports.iter().chain(&network.dynamic_ports) {
            let label = &port.label;
            found.require(
                !label.is_empty() && !label.contains(|c: char| c.is_control() || c == '='),
                format_args!("Port label {label:?} is not valid"),
            );
            found.require(labels.insert(label), format_args!("Port label {label} already in use"));
        }
        for port in &network.reserved_ports {
            found.require(
                port.value != 0,
                format_args!("Static port {:?} has no number", port.label),
            );
            if let Some(other) = numbers.insert(
                (&port.host_network, port.host_ip, port.protocol, port.value),
                &port.label,
            ) {
                found.refuse(format_args!("Static port {} already reserved by {other}", port.value));
            }
        }
    }
}

fn check_volumes(group: &TaskGroup, found: &mut JobFindings) {
    for (name, volume) in &group.volumes {
        match volume.kind.as_str() {
            "host" => found.require(
                !volume.source.is_empty(),
                format_args!("Volume {name:?} has an empty source"),
            ),
            "csi" => found.refuse(format_args!(
                "Volume {name:?}: CSI (type \"csi\") is not supported by revoada; \
                 use type \"host\" with a volume of the node's configuration"
            )),
            kind => found.refuse(format_args!("Volume {name:?} has unrecognized type {kind:?}")),
        }
    }
}
