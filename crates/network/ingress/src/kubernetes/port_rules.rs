//! The rules for the ports of LoadBalancer Services, as expressions for the admission of an API server.
//!
//! kube-proxy opens a port that is added to a Service with an address before the leader can take that address away. A Service
//! without one may ask for the port of another, and waits for it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::balancers::{OWN_CLASS, UNPRIVILEGED_PORT_MIN};
use super::entrances::IngressEntrances;
use super::objects::{KubernetesObjects, KubernetesTrafficOptions, ObjectKind, items, port_number, status_of, text};

/// Only the statuses that the leader writes list ports.
const HAS_ADDRESS: &str =
    "oldObject != null && oldObject.?status.?loadBalancer.?ingress.orValue([]).exists(one, has(one.ports))";
const ADDED: &str = "object.spec.?ports.orValue([]).filter(p, oldObject == null || oldObject.spec.type != 'LoadBalancer' \
                     || !oldObject.spec.?ports.orValue([]).exists(o, o.port == p.port && o.protocol == p.protocol))";

/// Returns the ports that Services were given and their nodePorts, by protocol. Each list has 0, which gives it a type.
fn taken_ports(objects: &KubernetesObjects) -> BTreeMap<&'static str, BTreeSet<u16>> {
    let mut taken = BTreeMap::from(["SCTP", "TCP", "UDP"].map(|protocol| (protocol, BTreeSet::from([0]))));
    let mut add = |protocol: &str, number: &Value| {
        if let Some(numbers) = taken.get_mut(protocol) {
            numbers.extend(port_number(number));
        }
    };
    for service in objects.all(ObjectKind::Service) {
        for port in status_of(service).iter().take(1).flat_map(|one| items(&one["ports"])) {
            add(text(&port["protocol"]), &port["port"]);
        }
        for port in items(&service["spec"]["ports"]) {
            add(text(&port["protocol"]), &port["nodePort"]);
        }
        add("TCP", &service["spec"]["healthCheckNodePort"]);
    }
    taken
}

/// Returns the `variables` and `validations` of a ValidatingAdmissionPolicy. A disabled ingress has no `entrances`.
pub(crate) fn port_rules(
    objects: &KubernetesObjects,
    entrances: Option<&IngressEntrances>,
    options: &KubernetesTrafficOptions,
) -> Value {
    let gives_addresses = options.serves_load_balancers && entrances.is_some();
    let (mut of_nodes, mut web) = (options.component_ports.clone(), Vec::new());
    if let Some(entrances) = entrances {
        of_nodes.extend(&entrances.node_ports);
        web.extend(entrances.web_ports);
    }
    let (of_nodes, web, low, taken) = (
        json!(of_nodes),
        json!(web),
        json!(options.low_ports),
        json!(taken_ports(objects)),
    );
    let is_checked = format!(
        "object.spec.type == 'LoadBalancer' && object.spec.?loadBalancerClass.orValue('{OWN_CLASS}') == '{OWN_CLASS}' \
         && ({gives_addresses} || variables.hasAddress)"
    );
    let validation = |allows: String, why: &str| {
        json!({
            "expression": format!("!variables.isChecked || variables.added.all(p, {allows}) || variables.isAdmin"),
            "messageExpression": format!("'the port ' + string(variables.added.filter(p, !({allows}))[0].port) + ' {why}'"),
            "reason": "Forbidden",
        })
    };
    let validations = [
        validation(
            format!("!(p.port in {of_nodes})"),
            "belongs to the nodes or to a component of Kubernetes; choose another port",
        ),
        validation(
            format!("p.protocol != 'TCP' || !(p.port in {web})"),
            "belongs to the ingress; write an Ingress instead, or choose another port",
        ),
        validation(
            format!("p.port >= {UNPRIVILEGED_PORT_MIN} || p.port in {low}"),
            "is below 1024; choose another port, or have an administrator add it to face.services.privilegedPorts",
        ),
        validation(
            format!("!variables.hasAddress || !(p.port in {taken}[p.protocol])"),
            "is in use by another Service; choose another port",
        ),
    ];
    json!({
        "variables": [
            {"name": "hasAddress", "expression": HAS_ADDRESS},
            {"name": "isChecked", "expression": is_checked},
            {"name": "added", "expression": ADDED},
        ],
        "validations": validations,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_port_is_taken_once_its_service_was_given_it() {
        let service = json!({
            "spec": {"ports": [{"port": 53, "protocol": "UDP", "nodePort": 30053}, {"port": 8000, "protocol": "TCP"}]},
            "status": {"loadBalancer": {"ingress": [{"ports": [{"port": 53, "protocol": "UDP"}]}]}},
        });
        let services = Arc::new([("a/b".to_owned(), Arc::new(service))].into());
        let objects = KubernetesObjects([(ObjectKind::Service, services)].into());
        let expected = json!({"SCTP": [0], "TCP": [0], "UDP": [0, 53, 30053]});
        assert_eq!(json!(taken_ports(&objects)), expected);
    }
}
