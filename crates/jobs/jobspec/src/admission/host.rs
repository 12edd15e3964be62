//! Lists the options of a job that reach a node's host, and so need a permission of their own.
//!
//! The code names what is harmless, and reports all else: an unknown option, an unknown shape, and a deciding value with `${…}`,
//! which the author controls through `env` and `meta`. Rejected: a list of dangerous options, which each new option outdates.

use std::collections::BTreeSet;

use revoada_scheduler::{JobSpec, ServiceSpec, TaskArtifact, TaskGroup, TaskSpec};
use serde_json::{Map, Value};

use super::drivers::option_blocks;
use super::services::{networks, port_labels};
use super::time_zones::{is_time_zone_mount, is_time_zone_volume};
use super::{escapes, printable};

/// The first port that every user of a machine may listen on.
pub(crate) const UNPRIVILEGED_PORT_MIN: u16 = 1_024;

/// Options of containers that are harmless with any value.
const HARMLESS_OPTIONS: &str = "command args entrypoint ports port_map labels work_dir working_dir hostname dns dns_servers \
    dns_search_domains dns_options extra_hosts auth auth_soft_fail force_pull image_pull_timeout interactive tty init \
    readonly_rootfs cap_drop shm_size pids_limit cpu_hard_limit memory_hard_limit tmpfs healthchecks cpus";

/// Prefixes of an image's name with which podman reads the host's files or another engine.
const IMAGE_TRANSPORTS: &str =
    "atomic containers-storage dir docker-archive docker-daemon oci oci-archive ostree sif tarball";

/// Describes the options of a job that reach the host, such as `task "web": privileged`; empty if it has none.
pub fn host_options(job: &JobSpec) -> Vec<String> {
    let mut found = Vec::new();
    for group in &job.task_groups {
        let ports = port_labels(group);
        let mut options = of_networks(group);
        // A host volume is a path of the machine, such as the engine's socket, and belongs to no namespace.
        let volumes = group.volumes.values();
        options.extend(volumes.map(|volume| format!("host volume {:?}", volume.source)));
        // The probes of a Pod connect from inside its own network, so no number leads to the host.
        let probes_inside = group.pod_identity().is_some() && group.is_all_in_bridge();
        of_services(&group.services, &ports, probes_inside, &mut options);
        found.extend(
            options
                .iter()
                .map(|option| printable(&format!("group {:?}: {option}", group.name))),
        );
        for task in &group.tasks {
            let mut options = of_driver(task);
            of_files(task, &mut options);
            of_services(&task.services, &ports, probes_inside, &mut options);
            found.extend(
                options
                    .iter()
                    .map(|option| printable(&format!("task {:?}: {option}", task.name))),
            );
        }
    }
    found
}

fn of_networks(group: &TaskGroup) -> Vec<String> {
    let mut options = Vec::new();
    for network in networks(group) {
        if !matches!(network.mode.as_str(), "" | "host" | "bridge" | "none") {
            options.push(format!("network mode {:?}", network.mode));
        }
        let numbers = network
            .reserved_ports
            .iter()
            .chain(&network.dynamic_ports)
            .map(|port| port.value);
        let privileged = numbers.filter(|number| (1..UNPRIVILEGED_PORT_MIN).contains(number));
        options.extend(privileged.map(|number| format!("static port {number}")));
    }
    options
}

/// Adds the services and checks that point at something else than a port of their own allocation.
fn of_services(services: &[ServiceSpec], ports: &BTreeSet<&str>, probes_inside: bool, options: &mut Vec<String>) {
    for service in services {
        if !service.address.is_empty() {
            options.push(format!("service {:?} with address {:?}", service.name, service.address));
        }
        let probed = service.checks.iter().map(|check| &check.port_label);
        let outside = probed.filter(|label| !(probes_inside && label.parse::<u16>().is_ok()));
        let labels = std::iter::once(&service.port_label).chain(outside);
        let is_own = |label: &str| ports.contains(label) && !label.contains("${");
        for label in labels.filter(|label| !label.is_empty() && !is_own(label)) {
            options.push(format!(
                "service {:?} with port {label:?}, which is not a label of its group",
                service.name
            ));
        }
    }
}

fn of_files(task: &TaskSpec, options: &mut Vec<String>) {
    for artifact in task.artifacts.iter().filter(|artifact| !is_download(artifact)) {
        let scheme = artifact.getter_source.split(['@', '?']).next().unwrap_or_default();
        let shown = scheme.split_once("://").map_or(scheme, |(scheme, _)| scheme);
        options.push(format!(
            "artifact from {shown:?}, which is not plain http, https or git over those"
        ));
    }
    if task.artifacts.iter().any(|it| is_download(it) && it.may_use_loopback()) {
        options.push("artifact from a loopback address, or from a server that ${…} chooses".to_owned());
    }
    for template in &task.templates {
        let destination = &template.dest_path;
        if template.uid.is_some() || template.gid.is_some() {
            options.push(format!("template {destination:?} with uid or gid"));
        }
        if !template.perms.is_empty() && !u32::from_str_radix(&template.perms, 8).is_ok_and(|mode| mode & !0o1777 == 0)
        {
            options.push(format!("template {destination:?} with perms {:?}", template.perms));
        }
    }
}

fn is_download(artifact: &TaskArtifact) -> bool {
    let source = &artifact.getter_source;
    let url = source.strip_prefix("git::").unwrap_or(source);
    ["http://", "https://", "github.com/", "gitlab.com/"]
        .iter()
        .any(|start| url.starts_with(start))
        && !artifact.getter_options.contains_key("sshkey")
}

fn of_driver(task: &TaskSpec) -> Vec<String> {
    match task.driver.as_str() {
        "docker" | "podman" => {
            let reaching = (task.config.iter()).filter(|(name, value)| !is_harmless_for_container(name, value));
            reaching.map(|(name, value)| describe(name, value)).collect()
        }
        // It reaches what listens on the node's loopback and abstract sockets, whatever the group's network mode is.
        "exec" => vec!["driver exec, which has the host's network".to_owned()],
        driver => vec![format!("driver {driver}")],
    }
}

/// Names an option, with the part of its value that reaches the host.
fn describe(name: &str, value: &Value) -> String {
    let culprit = match name {
        "volumes" => super::items(value).iter().find(|volume| !is_harmless_volume(volume)),
        "mount" | "mounts" => {
            let mounts = option_blocks(value).unwrap_or_default();
            mounts
                .into_iter()
                .find(|mount| !is_harmless_mount(mount))
                .and_then(|mount| mount.get("source"))
        }
        _ => Some(value).filter(|value| value.is_string()),
    };
    culprit.map_or_else(|| name.to_owned(), |value| format!("{name} {value}"))
}

fn is_harmless_for_container(name: &str, value: &Value) -> bool {
    let all = |holds: &dyn Fn(&Value) -> bool| value.as_array().is_some_and(|items| items.iter().all(holds));
    match name {
        "image" => value.as_str().is_some_and(is_from_registry),
        "privileged" => value == false,
        "network_mode" => matches!(value.as_str(), Some("" | "bridge" | "none" | "default")),
        "cap_add" | "devices" | "security_opt" => all(&|_| false),
        // With `keep-groups`, podman leaves the groups of the node's user to the container.
        "group_add" => {
            all(&|group| group.is_number() || literal(group).is_some_and(|group| !group.contains("keep-groups")))
        }
        "volumes" => all(&is_harmless_volume),
        "mount" | "mounts" => option_blocks(value).is_some_and(|mounts| mounts.into_iter().all(is_harmless_mount)),
        // The hook runs in the container, or calls a port of its allocation.
        "pod" => has_only(value, &|key, _| matches!(key, "no_new_privileges" | "pre_stop")),
        _ => HARMLESS_OPTIONS.split(' ').any(|harmless| harmless == name),
    }
}

/// Returns a string in which the node replaces nothing.
fn literal(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.contains("${"))
}

fn has_only(blocks: &Value, is_harmless: &dyn Fn(&str, &Value) -> bool) -> bool {
    option_blocks(blocks).is_some_and(|blocks| blocks.into_iter().flatten().all(|(key, value)| is_harmless(key, value)))
}

/// Returns true if an image's name has no transport. A `${…}` is harmless once the text before it has decided that.
fn is_from_registry(image: &str) -> bool {
    let image = image.strip_prefix("docker://").unwrap_or(image);
    let first = image.split([':', '/']).next().unwrap_or_default();
    let is_transport = image[first.len()..].starts_with(':')
        && IMAGE_TRANSPORTS.split(' ').any(|name| name.eq_ignore_ascii_case(first));
    first.starts_with(|c: char| c.is_ascii_alphanumeric()) && !first.contains('$') && !is_transport
}

fn is_inside_allocation(source: &str) -> bool {
    !source.is_empty() && !source.starts_with(['/', '~']) && !escapes(source)
}

/// Returns true for `SOURCE:TARGET[:OPTIONS]` with a source in the allocation's folder, and for the time zone.
fn is_harmless_volume(volume: &Value) -> bool {
    if literal(volume).is_some_and(is_time_zone_volume) {
        return true;
    }
    let mut parts = literal(volume).unwrap_or_default().split(':');
    let is_inside = parts.next().is_some_and(is_inside_allocation) && parts.next().is_some();
    is_inside
        && parts
            .flat_map(|options| options.split(','))
            .all(|option| matches!(option, "ro" | "rw" | "z" | "Z"))
}

fn is_harmless_mount(mount: &Map<String, Value>) -> bool {
    if is_time_zone_mount(mount) {
        return true;
    }
    let kind = mount.get("type").map_or(Some("volume"), Value::as_str);
    let source = mount.get("source").map_or(Some(""), Value::as_str);
    let is_private = match (kind, source) {
        (Some("tmpfs"), Some(source)) => source.is_empty() || source == "tmpfs",
        (Some("bind"), Some(source)) => !source.contains("${") && is_inside_allocation(source),
        // The driver prefixes the name, whatever the index turns out to be. StatefulSets have a volume for each index.
        (Some("volume"), Some(source)) => {
            let name = source
                .strip_suffix("${NOMAD_ALLOC_INDEX}")
                .filter(|name| !name.is_empty())
                .unwrap_or(source);
            !name.starts_with('.') && name.bytes().all(|c| c.is_ascii_alphanumeric() || b"_.-".contains(&c))
        }
        _ => false,
    };
    is_private
        && mount.iter().all(|(key, value)| match key.as_str() {
            "type" | "source" | "target" | "readonly" => true,
            "tmpfs_options" => has_only(value, &|key, _| matches!(key, "size" | "mode")),
            "volume_options" => has_only(value, &|key, _| {
                matches!(
                    key,
                    "no_copy" | "labels" | "subpath" | "files" | "chown" | revoada_scheduler::DEPLOYED_OPTION
                )
            }),
            "bind_options" => has_only(value, &|key, value| {
                matches!(key, "files" | "chown") || key == "propagation" && (value == "private" || value == "rprivate")
            }),
            _ => false,
        })
}
