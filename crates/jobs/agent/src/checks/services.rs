//! The services that an allocation offers while some of its tasks run, with their variables replaced and their ports resolved.

use std::net::IpAddr;
use std::sync::Arc;

use revoada_scheduler::{AllocatedPort, ServiceCheck, ServiceInstance, ServiceSpec};

use super::CheckResult;
use super::probe::CheckProbe;
use crate::driver::RunningTask;
use crate::own_address::is_own_address;
use crate::task::{AllocationContext, TaskContext};

/// A service and its checks.
pub(super) struct OfferedService {
    pub instance: ServiceInstance,
    pub checks: Vec<OfferedCheck>,
}

/// A check before its first run.
pub(super) struct OfferedCheck {
    pub probe: CheckProbe,
    pub pending: CheckResult,
    /// The task that it is about; empty for all.
    pub subject: String,
}

/// Returns the services of the group and of the tasks that run; none if no task runs.
pub(super) fn offered(tasks: &[Arc<TaskContext>], running: &[RunningTask]) -> Vec<OfferedService> {
    let Some(first) = tasks.first().filter(|_| !running.is_empty()) else {
        return Vec::new();
    };
    let named = |name: &str| tasks.iter().find(|task| task.spec.name == name);
    let mut services = Vec::new();
    for (position, spec) in first.of.group.services.iter().enumerate() {
        services.push(resolve(
            spec,
            position,
            named(&spec.task_name).unwrap_or(first),
            "",
            running,
        ));
    }
    for task in tasks {
        let Some(now) = running.iter().find(|now| now.task.spec.name == task.spec.name) else {
            continue;
        };
        // An update in place changes the services, while the environment of the start has the values of templates.
        let mut context = TaskContext::clone(task);
        context.env = now.task.env.clone().into_iter().chain(context.env).collect();
        for (position, spec) in task.spec.services.iter().enumerate() {
            services.push(resolve(spec, position, &context, &task.spec.name, running));
        }
    }
    // They come last, because the leader reads only the start of the list, for the services that the job declares.
    services.extend(tasks.iter().filter_map(|task| of_image(task, running)));
    services
}

/// Returns a service with the `HEALTHCHECK` of a task's image, if the task runs and asks for that.
fn of_image(task: &TaskContext, running: &[RunningTask]) -> Option<OfferedService> {
    let name = &task.spec.name;
    let now = running.iter().find(|now| now.task.spec.name == *name)?;
    let check = now.image_check.as_ref()?;
    let timing = check.timing_with(task.spec.meta.image_check?);
    let spec = ServiceSpec {
        name: name.clone(),
        checks: vec![ServiceCheck {
            name: "healthcheck".to_owned(),
            kind: "script".to_owned(),
            interval: timing.interval_ns,
            timeout: timing.timeout_ns,
            ..ServiceCheck::default()
        }],
        ..ServiceSpec::default()
    };
    let mut service = resolve(&spec, task.spec.services.len(), task, name, running);
    for offered in &mut service.checks {
        // Only now, because `${…}` in them is meant for the container's shell.
        offered.probe.check.command.clone_from(&check.command);
        offered.probe.check.args.clone_from(&check.args);
        offered.pending.of_image = Some(timing);
    }
    Some(service)
}

fn resolve(
    spec: &ServiceSpec,
    position: usize,
    task: &TaskContext,
    owner: &str,
    running: &[RunningTask],
) -> OfferedService {
    let (of, allocation) = (&task.of, &task.of.allocation);
    let tags = if allocation.canary && !spec.canary_tags.is_empty() {
        &spec.canary_tags
    } else {
        &spec.tags
    };
    let locate = |label: &str| {
        let (host, port) = address_of(&task.of, label);
        (
            if spec.address.is_empty() {
                host
            } else {
                task.interpolate(&spec.address)
            },
            port,
        )
    };
    let port_label = task.interpolate(&spec.port_label);
    let (address, port) = locate(&port_label);
    let name = task.interpolate(&spec.name);
    let offer = |(number, check): (usize, &ServiceCheck)| {
        let check = interpolated(check, task, &port_label);
        let inside = inner_address_of(&task.of, &check.port_label).filter(|_| spec.address.is_empty());
        let (host, port) = inside.clone().unwrap_or_else(|| locate(&check.port_label));
        let published = port_of(&task.of, &check.port_label)
            .filter(|_| spec.address.is_empty() && inside.is_none())
            .cloned();
        let subject = [&check.task_name, &spec.task_name, owner]
            .into_iter()
            .find(|name| !name.is_empty())
            .unwrap_or_default();
        let only = task.of.group.tasks.len() == 1;
        let task = running
            .iter()
            .find(|now| now.task.spec.name == subject || only)
            .cloned();
        let identity = format!("{}/{owner}/{position}/{number}/{name}/{check:?}", allocation.id);
        let pending = CheckResult {
            id: hex::encode(&blake3::hash(identity.as_bytes()).as_bytes()[..16]),
            check: if check.name.is_empty() {
                format!("service: {name:?} check")
            } else {
                check.name.clone()
            },
            group: allocation.name(),
            service: name.clone(),
            task: owner.to_owned(),
            is_ignored: check.on_update == "ignore",
            output: "nomad: waiting to run".into(),
            ..CheckResult::default()
        };
        OfferedCheck {
            subject: subject.to_owned(),
            pending,
            probe: CheckProbe {
                check,
                host,
                port,
                task,
                published,
                inside: inside.map(|_| Arc::clone(of)),
                running: running.to_vec(),
            },
        }
    };
    OfferedService {
        checks: spec.checks.iter().enumerate().map(offer).collect(),
        instance: ServiceInstance {
            name,
            task: owner.to_owned(),
            port_label,
            address,
            port,
            tags: tags.iter().map(|tag| task.interpolate(tag)).collect(),
            healthy: false,
        },
    }
}

fn interpolated(check: &ServiceCheck, task: &TaskContext, service_port: &str) -> ServiceCheck {
    let mut check = check.clone();
    if check.port_label.is_empty() {
        service_port.clone_into(&mut check.port_label);
    }
    let fields = [
        &mut check.name,
        &mut check.port_label,
        &mut check.protocol,
        &mut check.path,
        &mut check.method,
        &mut check.body,
        &mut check.command,
        &mut check.grpc_service,
    ];
    for text in fields
        .into_iter()
        .chain(&mut check.args)
        .chain(check.header.values_mut().flatten())
    {
        *text = task.interpolate(text);
    }
    check
}

/// Returns the allocation's port with a label or a number. The number of a port in a container means its published port.
fn port_of<'a>(of: &'a AllocationContext, label: &str) -> Option<&'a AllocatedPort> {
    let (ports, number) = (&of.allocation.ports, label.parse::<u16>().unwrap_or(0));
    let published = || {
        ports
            .iter()
            .find(|port| number != 0 && [port.value, port.to].contains(&number))
    };
    ports.iter().find(|port| port.label == label).or_else(published)
}

/// Returns the address and the port in the allocation's shared network, if a label is the number of a port there. In a Pod every
/// number is, because that needs no host access. In other groups, a published port's number keeps meaning that port.
pub(super) fn inner_address_of(of: &AllocationContext, label: &str) -> Option<(String, u16)> {
    let is_pod = of.shares_network() && of.group.pod_identity().is_some();
    let is_inside = is_pod || of.group.is_all_in_bridge() && port_of(of, label).is_none();
    let host = of.allocation.address.map_or(of.settings.address.get(), IpAddr::from);
    let port = label.parse().ok().filter(|_| is_inside)?;
    Some((host.to_string(), port))
}

/// Returns the node's address and port for a label or a number.
pub(super) fn address_of(of: &AllocationContext, label: &str) -> (String, u16) {
    let (found, number) = (port_of(of, label), label.parse::<u16>().unwrap_or(0));
    let host = found
        .and_then(|port| port.host_ip.parse::<IpAddr>().ok())
        // A job must not aim its checks at another machine.
        .filter(|host| !host.is_unspecified() && is_own_address(*host));
    (
        host.unwrap_or(of.settings.address.get()).to_string(),
        found.map_or(number, |port| port.value),
    )
}
