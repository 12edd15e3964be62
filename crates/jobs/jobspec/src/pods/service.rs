//! Kubernetes' Services, and the properties by which they find Pods.

use std::collections::BTreeSet;

use revoada_scheduler::limits::SERVICE_PORTS_MAX;
use revoada_scheduler::{
    DEFAULT_NAMESPACE, NamespacedName, PodIdentity, PodService, PodServicePort, PortProtocol, StringMap, TargetPort,
};
use serde_json::Value;

use super::reader::{PodTemplate, is_label, scalar};
use crate::InvalidJob;
use crate::admission::{JobFindings, UNPRIVILEGED_PORT_MIN, is_zero, items, text};

/// The most labels in the selector of a Service.
const SELECTOR_LABELS_MAX: usize = 64;
/// The longest key or value of such a label, and the longest name of a port. A key may have a DNS name as its prefix.
const LABEL_BYTES_MAX: usize = 317;

/// The fields of `spec` whose defaults describe what revoada does. Any other value has no effect.
const DEFAULTS: [(&str, &str); 4] = [
    ("sessionAffinity", "None"),
    ("externalTrafficPolicy", "Cluster"),
    ("internalTrafficPolicy", "Cluster"),
    ("ipFamilyPolicy", "SingleStack"),
];
const TRANSLATED_FIELDS: &str =
    "type selector ports clusterIP clusterIPs ipFamilies externalName publishNotReadyAddresses";

/// A Service as the scheduler records it.
#[derive(Debug, Clone)]
pub struct TranslatedService {
    /// The record.
    pub service: PodService,
    /// The fields that have no effect.
    pub warnings: Vec<String>,
}

/// Returns true if a resource is a Service of Kubernetes.
pub fn is_service(resource: &Value) -> bool {
    resource["kind"] == "Service" && resource["apiVersion"] == "v1"
}

fn strings(map: &Value) -> StringMap {
    let entries = map.as_object().into_iter().flatten();
    entries.map(|(key, value)| (key.clone(), scalar(value))).collect()
}

fn protocol_of(port: &Value) -> Option<PortProtocol> {
    match text(&port["protocol"]) {
        "" | "TCP" => Some(PortProtocol::Tcp),
        "UDP" => Some(PortProtocol::Udp),
        _ => None,
    }
}

fn port_number(value: &Value) -> Option<u16> {
    value.as_u64()?.try_into().ok().filter(|number| *number != 0)
}

/// Returns the properties by which Services find the Pods of a resource.
pub fn pod_identity(resource: &Value) -> PodIdentity {
    let template = PodTemplate::of(resource).object;
    let pod = &template["spec"];
    let containers = items(&pod["initContainers"]).iter().chain(items(&pod["containers"]));
    let named = |port: &Value| {
        let key = PodIdentity::port_key(port["name"].as_str()?, protocol_of(port)?);
        Some((key, port_number(&port["containerPort"])?.to_string()))
    };
    let ports = containers.flat_map(|container| items(&container["ports"]));
    let subdomain = match text(&resource["kind"]) {
        "StatefulSet" => &resource["spec"]["serviceName"],
        _ => &pod["subdomain"],
    };
    PodIdentity {
        labels: strings(&template["metadata"]["labels"]),
        ports: ports.filter_map(named).collect(),
        subdomain: text(subdomain).to_owned(),
    }
}

/// Describes the options of a Service that reach the host, as [`crate::host_options`] does for a job.
pub fn host_options_of_service(service: &PodService) -> Vec<String> {
    let numbers = service.ports.iter().filter_map(|port| port.node_port);
    let privileged = numbers.filter(|number| (1..UNPRIVILEGED_PORT_MIN).contains(number));
    privileged.map(|number| format!("nodePort {number}")).collect()
}

/// Translates a Service that is stored in a namespace, which may be empty.
///
/// # Errors
/// It is not valid.
pub fn service_of_resource(resource: &Value, namespace: &str) -> Result<TranslatedService, InvalidJob> {
    let (name, spec, mut found) = (
        text(&resource["metadata"]["name"]),
        &resource["spec"],
        JobFindings::default(),
    );
    found.require(
        is_label(name),
        format_args!("metadata.name must be a DNS label: at most 63 lower-case letters, digits and dashes"),
    );
    let (kind, selector) = (text(&spec["type"]), read_selector(spec, &mut found));
    let is_headless = spec["clusterIP"] == "None" || kind == "ExternalName";
    check_type(spec, is_headless, &mut found);
    warn_of_others(spec, &mut found);
    let service = PodService {
        key: NamespacedName::new(
            if namespace.is_empty() {
                DEFAULT_NAMESPACE
            } else {
                namespace
            },
            name,
        ),
        stored_namespace: namespace.to_owned(),
        selector,
        is_headless,
        includes_unready: spec["publishNotReadyAddresses"] == true,
        ports: read_ports(spec, &mut found),
        ..PodService::default()
    };
    if service.ports.is_empty() && !is_headless {
        found.warn(format_args!("spec.ports is empty, so the Service takes no connections"));
    }
    let warnings = found.finish()?;
    Ok(TranslatedService { service, warnings })
}

fn read_selector(spec: &Value, found: &mut JobFindings) -> StringMap {
    let (given, selector) = (&spec["selector"], strings(&spec["selector"]));
    let mut values = given.as_object().into_iter().flat_map(|labels| labels.values());
    found.require(
        (given.is_null() || given.is_object()) && values.all(|value| !value.is_object() && !value.is_array()),
        format_args!("spec.selector must map labels to their values, without matchLabels"),
    );
    let is_short = |(key, value): (&String, &String)| key.len().max(value.len()) <= LABEL_BYTES_MAX;
    found.require(
        selector.len() <= SELECTOR_LABELS_MAX && selector.iter().all(is_short),
        format_args!("spec.selector may have {SELECTOR_LABELS_MAX} labels of at most {LABEL_BYTES_MAX} bytes"),
    );
    if spec["type"] == "ExternalName" {
        return StringMap::new();
    }
    if selector.is_empty() {
        found.warn(format_args!(
            "spec.selector is empty, so the Service leads nowhere: Endpoints and EndpointSlices have no effect"
        ));
    }
    selector
}

fn check_type(spec: &Value, is_headless: bool, found: &mut JobFindings) {
    match text(&spec["type"]) {
        "" | "ClusterIP" => {}
        kind @ ("NodePort" | "LoadBalancer") if is_headless => {
            found.refuse(format_args!("spec.clusterIP cannot be None with the type {kind}"));
        }
        "NodePort" => {}
        "LoadBalancer" => found.warn(format_args!(
            "spec.type LoadBalancer gets no external address, and opens only the nodePorts that it names; use NodePort or an \
             Ingress"
        )),
        "ExternalName" => found.warn(format_args!(
            "spec.type ExternalName has no effect, so the name has no address; use the external name itself"
        )),
        kind => found.refuse(format_args!(
            "spec.type {kind:?} must be ClusterIP, NodePort, LoadBalancer or ExternalName"
        )),
    }
    if !matches!(text(&spec["clusterIP"]), "" | "None") {
        found.warn(format_args!(
            "spec.clusterIP has no effect: the cluster chooses the address, so use the Service's name"
        ));
    }
}

fn warn_of_others(spec: &Value, found: &mut JobFindings) {
    let has_node_port = items(&spec["ports"]).iter().any(|port| !is_zero(&port["nodePort"]));
    found.require(
        !has_node_port || is_zero(&spec["loadBalancerSourceRanges"]),
        format_args!(
            "spec.loadBalancerSourceRanges is not supported by revoada: a nodePort is open to all; use a firewall"
        ),
    );
    for (field, value) in spec.as_object().into_iter().flatten() {
        let is_default = DEFAULTS.iter().any(|(name, default)| name == field && value == default);
        if !is_default && !is_zero(value) && !TRANSLATED_FIELDS.split(' ').any(|name| name == field) {
            found.warn(format_args!("spec.{field} has no effect"));
        }
    }
}

fn read_ports(spec: &Value, found: &mut JobFindings) -> Vec<PodServicePort> {
    let given = items(&spec["ports"]);
    if given.len() > SERVICE_PORTS_MAX || !(spec["ports"].is_array() || spec["ports"].is_null()) {
        found.refuse(format_args!(
            "spec.ports must be a list of at most {SERVICE_PORTS_MAX} ports"
        ));
        return Vec::new();
    }
    let (mut ports, mut numbers, mut node_ports) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for (at, entry) in given.iter().enumerate() {
        let path = format!("spec.ports[{at}]");
        let Some(port) = read_port(entry, text(&spec["type"]), &path, found) else {
            continue;
        };
        found.require(
            numbers.insert((port.port, port.protocol)),
            format_args!("{path} repeats the port {}", port.port),
        );
        if let Some(number @ 1..) = port.node_port {
            found.require(
                node_ports.insert((number, port.protocol)),
                format_args!("{path} repeats the nodePort {number}"),
            );
        }
        ports.push(port);
    }
    ports
}

fn read_port(entry: &Value, kind: &str, path: &str, found: &mut JobFindings) -> Option<PodServicePort> {
    let Some(protocol) = protocol_of(entry) else {
        found.refuse(format_args!("{path}.protocol must be TCP or UDP"));
        return None;
    };
    let mut number = |key: &str| {
        let number = port_number(&entry[key]);
        found.require(
            number.is_some(),
            format_args!("{path}.{key} must be a number from 1 to 65535"),
        );
        number
    };
    let port = number("port")?;
    let target = match &entry["targetPort"] {
        absent if is_zero(absent) => TargetPort::Number(port),
        Value::String(name) => match name.parse() {
            Ok(number @ 1..) => TargetPort::Number(number),
            _ => TargetPort::Name(format!("{name:.LABEL_BYTES_MAX$}")),
        },
        _ => TargetPort::Number(number("targetPort")?),
    };
    let node_port = match (kind, is_zero(&entry["nodePort"])) {
        ("NodePort" | "LoadBalancer", false) => Some(number("nodePort")?),
        ("NodePort", true) => Some(0),
        (_, true) => None,
        (_, false) => {
            found.refuse(format_args!("{path}.nodePort needs spec.type NodePort"));
            None
        }
    };
    Some(PodServicePort {
        name: format!("{:.LABEL_BYTES_MAX$}", scalar(&entry["name"])),
        protocol,
        port,
        target,
        node_port,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn translate(spec: &Value) -> Result<TranslatedService, InvalidJob> {
        service_of_resource(&json!({"metadata": {"name": "db"}, "spec": spec}), "")
    }

    #[test]
    fn a_service_selects_pods_and_finds_their_ports_by_number_or_name() {
        let ports = json!([
            {"port": 80, "targetPort": "http", "nodePort": 443}, {"port": 53, "protocol": "UDP"},
            {"port": 81, "targetPort": 8081}, {"port": 82, "targetPort": "absent"},
        ]);
        let translated = translate(&json!({"type": "NodePort", "selector": {"app": "db", "v": 2}, "ports": ports}));
        let TranslatedService { service, warnings } = translated.unwrap();
        assert_eq!((&*service.key.namespace, warnings), ("default", vec![]));
        let container = json!({"ports": [{"name": "http", "containerPort": 8080}]});
        let template =
            json!({"metadata": {"labels": {"app": "db", "v": "2", "x": "y"}}, "spec": {"containers": [container]}});
        let pod = pod_identity(&json!({"kind": "StatefulSet", "spec": {"serviceName": "db", "template": template}}));
        assert!(service.selects(&pod) && !service.selects(&PodIdentity::default()));
        assert_eq!(pod.subdomain, "db");
        let ports = service.ports.iter().map(|port| (port.target_in(&pod), port.node_port));
        assert_eq!(
            Vec::from_iter(ports),
            [
                (Some(8080), Some(443)),
                (Some(53), Some(0)),
                (Some(8081), Some(0)),
                (None, Some(0))
            ]
        );
        assert_eq!(host_options_of_service(&service), ["nodePort 443"]);
    }

    #[test]
    fn only_node_ports_open_a_port() {
        for kind in ["ClusterIP", "LoadBalancer"] {
            let translated =
                translate(&json!({"type": kind, "selector": {"a": "b"}, "ports": [{"port": 80}]})).unwrap();
            assert_eq!(translated.service.ports[0].node_port, None);
            assert_eq!(translated.warnings.len(), usize::from(kind == "LoadBalancer"));
        }
    }

    #[test]
    fn mistakes_are_refused_by_their_field() {
        for (spec, field) in [
            (json!({"ports": [{"port": 70_000}]}), "spec.ports[0].port must"),
            (json!({"ports": [{"port": 80}, {"port": 80}]}), "spec.ports[1] repeats"),
            (
                json!({"ports": [{"port": 80, "nodePort": 30_080}]}),
                "spec.ports[0].nodePort needs",
            ),
            (
                json!({"ports": [{"port": 80, "protocol": "SCTP"}]}),
                "spec.ports[0].protocol",
            ),
            (json!({"selector": {"matchLabels": {"a": "b"}}}), "spec.selector must"),
            (
                json!({"type": "NodePort", "clusterIP": "None"}),
                "spec.clusterIP cannot",
            ),
            (json!({"type": "Other"}), "spec.type"),
        ] {
            let problems = translate(&spec).unwrap_err().problems;
            assert!(problems.len() == 1 && problems[0].starts_with(field), "{problems:?}");
        }
    }
}
