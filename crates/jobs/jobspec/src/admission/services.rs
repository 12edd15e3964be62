//! Validates services and their checks.

use std::collections::BTreeSet;

use revoada_core::go_syntax::{SECOND_NS, format_duration_ns};
use revoada_scheduler::{GroupNetwork, ServiceCheck, ServiceSpec, TaskGroup};
use serde_json::Value;

use super::validate::refuse_block;
use super::{JobFindings, is_zero, items};

/// Returns the networks of a group, with those of its tasks in the old notation.
pub(super) fn networks(group: &TaskGroup) -> impl Iterator<Item = &GroupNetwork> {
    group
        .networks
        .iter()
        .chain(group.tasks.iter().flat_map(|task| &task.resources.networks))
}

/// Returns the labels of a group's ports.
pub(super) fn port_labels(group: &TaskGroup) -> BTreeSet<&str> {
    let ports = networks(group).flat_map(|network| network.reserved_ports.iter().chain(&network.dynamic_ports));
    ports.map(|port| port.label.as_str()).collect()
}

pub(super) fn check_services(
    services: &[ServiceSpec],
    fields: &Value,
    group: &TaskGroup,
    ports: &BTreeSet<&str>,
    found: &mut JobFindings,
) {
    let mut seen = BTreeSet::new();
    for (service, fields) in services.iter().zip(items(fields)) {
        let name = &service.name;
        found.require(
            seen.insert((name, &service.port_label, &service.task_name)),
            format_args!("service {name:?} is duplicate"),
        );
        found.within(format_args!("Service {name:?} validation failed: "), &mut |found| {
            refuse_block(fields, "Connect", "connect (Consul's service mesh)", found);
            found.require(
                is_service_name(name),
                format_args!("Service name must be valid per RFC 1123 and can contain only alphanumeric characters or dashes, at most 63"),
            );
            let provider = service.provider.as_str();
            found.require(
                matches!(provider, "nomad" | "consul"),
                format_args!("Service provider must be \"consul\", or \"nomad\"; not {provider:?}"),
            );
            check_references(&service.port_label, &service.task_name, group, ports, found);
            for (check, fields) in service.checks.iter().zip(items(&fields["Checks"])) {
                found.within(format_args!("Check {} invalid: ", check.name), &mut |found| {
                    check_references(&check.port_label, &check.task_name, group, ports, found);
                    check_check(check, service, found);
                    check_ignored(fields, name, found);
                });
            }
        });
    }
}

/// Returns true for a DNS label, in which each `${…}` stands for letters.
fn is_service_name(name: &str) -> bool {
    let mut parts = name.split("${");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        plain += part.split_once('}').map_or("$", |_| "x");
        plain += part.split_once('}').map_or("", |(_, rest)| rest);
    }
    (1..=63).contains(&plain.len())
        && plain.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-')
        && !plain.starts_with('-')
        && !plain.ends_with('-')
}

fn check_references(port: &str, task: &str, group: &TaskGroup, ports: &BTreeSet<&str>, found: &mut JobFindings) {
    found.require(
        port.is_empty() || ports.contains(port) || port.parse::<u16>().is_ok() || port.contains("${"),
        format_args!("port label {port:?} does not exist; define it in the group's network block"),
    );
    found.require(
        task.is_empty() || group.tasks.iter().any(|other| other.name == task),
        format_args!("refers to non-existent task {task:?}"),
    );
}

fn check_check(check: &ServiceCheck, service: &ServiceSpec, found: &mut JobFindings) {
    match check.kind.as_str() {
        "script" => found.require(
            !check.command.is_empty(),
            format_args!("script type must have a valid script path"),
        ),
        kind @ ("http" | "tcp" | "grpc") => {
            found.require(
                !check.port_label.is_empty() || !service.port_label.is_empty(),
                format_args!(
                    "check requires a port but neither check nor service {:?} have a port",
                    service.name
                ),
            );
            let is_absolute = check.path.split('/').next().is_some_and(|first| first.ends_with(':'));
            found.require(
                kind != "http" || !(check.path.is_empty() || is_absolute || check.path.contains(char::is_control)),
                format_args!("http type must have a relative http path"),
            );
        }
        kind => found.refuse(format_args!(
            "invalid check type ({kind:?}), must be one of tcp, http, grpc, script"
        )),
    }
    if check.kind == "http" {
        check_request(check, found);
    }
    let protocol = check.protocol.as_str();
    found.require(
        check.kind != "http" || matches!(protocol, "" | "http" | "https"),
        format_args!("protocol must be \"http\" or \"https\"; got {protocol:?}"),
    );
    for (name, ns) in [("interval", check.interval), ("timeout", check.timeout)] {
        found.require(
            ns >= SECOND_NS,
            format_args!("{name} ({}) can not be lower than 1s", format_duration_ns(ns)),
        );
    }
    let on_update = check.on_update.as_str();
    found.require(
        matches!(on_update, "require_healthy" | "ignore_warnings" | "ignore"),
        format_args!("on_update must be \"require_healthy\", \"ignore_warnings\", or \"ignore\"; got {on_update:?}"),
    );
}

/// Returns true for a token of RFC 9110, section 5.6.2.
fn is_http_token(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|c| c.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&c))
}

/// Refuses a method or a header that no request can have.
fn check_request(check: &ServiceCheck, found: &mut JobFindings) {
    let method = &check.method;
    found.require(
        method.is_empty() || method.contains("${") || is_http_token(method),
        format_args!("method {method:?} is not a valid HTTP method"),
    );
    for (name, values) in &check.header {
        found.require(
            is_http_token(name),
            format_args!("header name {name:?} is not valid; use letters, digits and dashes"),
        );
        let is_forbidden = |c: char| c.is_ascii_control() && c != '\t';
        found.require(
            !values.iter().any(|value| value.contains(is_forbidden)),
            format_args!("header {name:?} has a control character, such as a line break, in its value"),
        );
    }
}

fn check_ignored(check: &Value, service: &str, found: &mut JobFindings) {
    found.require(
        check["Expose"] != true,
        format_args!("expose needs connect, which is not supported by revoada"),
    );
    for (key, option) in [
        ("InitialStatus", "initial_status"),
        ("TLSServerName", "tls_server_name"),
        ("SuccessBeforePassing", "success_before_passing"),
        ("FailuresBeforeCritical", "failures_before_critical"),
    ] {
        if !is_zero(&check[key]) {
            found.warn(format_args!("Service {service:?}: {option} of a check has no effect"));
        }
    }
}
