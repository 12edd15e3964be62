use std::collections::BTreeSet;
use std::sync::Arc;

use revoada_proxy::{ReplicaAddress, RouteAction};
use revoada_scheduler::{IngressCommand, NodeFingerprint, VolumeCommand, WorkCommand, WorkId, WorkState};
use serde_json::{Value, json};

use super::*;
use crate::settings::IngressSettings;
use crate::view::IngressView;

const FLOATING: [u8; 4] = [10, 0, 0, 50];

/// A cluster of the nodes n1 to n3, whose own port is 7100, and the API server's part in the leader's writes.
struct TrafficBench {
    state: WorkState,
    objects: KubernetesObjects,
    options: KubernetesTrafficOptions,
    entrances: Option<IngressEntrances>,
    routes: KubernetesRoutes,
    created: u32,
}

fn merge(object: &mut Value, change: &Value) {
    match change {
        Value::Object(fields) => fields.iter().for_each(|(key, value)| merge(&mut object[key], value)),
        value => *object = value.clone(),
    }
}

fn status_by(manager: &str, addresses: &Value) -> Value {
    let fields = json!({"f:status": {"f:loadBalancer": {"f:ingress": {}}}});
    json!({
        "metadata": {"managedFields": [{"manager": manager, "fieldsV1": fields}]},
        "status": {"loadBalancer": {"ingress": addresses}},
    })
}

impl TrafficBench {
    fn new() -> Self {
        let (mut state, settings) = (WorkState::default(), IngressSettings::initial(false));
        state.take_over(1);
        let register = |number: u8| WorkCommand::RegisterNode {
            node: WorkId(number.into()),
            name: format!("n{number}"),
            trusted: true,
            fingerprint: NodeFingerprint {
                address: format!("10.0.0.{number}"),
                attributes: [(NodeFingerprint::RESERVED_PORTS.to_owned(), "7100".to_owned())].into(),
                ..NodeFingerprint::default()
            },
        };
        let enable = [
            WorkCommand::Volume(VolumeCommand::Enable),
            WorkCommand::Ingress(IngressCommand::Configure(settings.to_record(false))),
        ];
        for command in (1..=3).map(register).chain(enable) {
            state.execute(command, 1).unwrap();
        }
        let mut bench = Self {
            entrances: Some(IngressEntrances::of(&state, &settings)),
            state,
            objects: KubernetesObjects::default(),
            options: KubernetesTrafficOptions {
                serves_ingresses: true,
                serves_load_balancers: true,
                guards_load_balancers: true,
                low_ports: [53, 80].into(),
                component_ports: [10_250].into(),
            },
            routes: KubernetesRoutes::default(),
            created: 0,
        };
        for name in ["n1", "n2", "n3"] {
            bench.apply(ObjectKind::Node, name, &json!({}));
        }
        bench
    }

    fn with_floating_address() -> Self {
        let mut bench = Self::new();
        bench.entrances.as_mut().unwrap().floating = Some(FLOATING.into());
        bench
    }

    /// Creates an object, or merges a change into it.
    fn apply(&mut self, kind: ObjectKind, key: &str, change: &Value) {
        self.created += 1;
        let (namespace, name) = key.split_once('/').unwrap_or(("", key));
        let created = format!("{:05}", self.created);
        let new = json!({"metadata": {"namespace": namespace, "name": name, "uid": key, "creationTimestamp": created}});
        let mut object = self.objects.get(kind, key).map_or(new, |known| (**known).clone());
        merge(&mut object, change);
        Arc::make_mut(self.objects.0.entry(kind).or_default()).insert(key.to_owned(), Arc::new(kind.trim()(object)));
    }

    fn delete(&mut self, kind: ObjectKind, key: &str) {
        Arc::make_mut(self.objects.0.entry(kind).or_default()).remove(key);
    }

    fn balancer(&mut self, key: &str, ports: &[u16]) {
        let ports = Vec::from_iter(ports.iter().map(|port| json!({"port": port, "protocol": "TCP"})));
        let spec = json!({"spec": {"type": "LoadBalancer", "ports": ports}});
        self.apply(ObjectKind::Service, key, &spec);
    }

    fn pod(&mut self, key: &str, address: &str, node: &str) {
        let pod = json!({"spec": {"nodeName": node}, "status": {"phase": "Running", "podIP": address}});
        self.apply(ObjectKind::Pod, key, &pod);
    }

    /// Writes the EndpointSlice of a Service by hand.
    fn slice(&mut self, key: &str, port: u16, endpoints: &Value) {
        let slice = json!({
            "metadata": {"labels": {"kubernetes.io/service-name": key.split_once('/').unwrap().1}},
            "addressType": "IPv4", "ports": [{"name": "", "port": port}], "endpoints": endpoints,
        });
        self.apply(ObjectKind::EndpointSlice, key, &slice);
    }

    fn ingress(&mut self, key: &str, host: &str) {
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let rule = json!({"host": host, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
        self.apply(ObjectKind::Ingress, key, &json!({"spec": {"rules": [rule]}}));
    }

    /// Adds the Ingress, the Service and the Pod `shop/web`.
    fn with_shop(mut self) -> Self {
        self.ingress("shop/web", "shop.test");
        let service = json!({"spec": {"type": "ClusterIP", "ports": [{"port": 80, "protocol": "TCP"}]}});
        self.apply(ObjectKind::Service, "shop/web", &service);
        self.pod("shop/web", "10.244.0.5", "n1");
        self.slice("shop/web", 8_080, &json!([{"addresses": ["10.244.0.5"]}]));
        self
    }

    fn view(&mut self) -> IngressView {
        self.routes = self.routes.following(
            &self.objects,
            &[7_100].into(),
            &revoada_routes::RouteSettings::default(),
        );
        IngressView::of(&self.state, &self.routes, Some(&IngressSettings::initial(false)))
    }

    fn replicas(&mut self) -> Vec<String> {
        let table = self.view().table.unwrap();
        let addresses = table.replicas().map(|replica| match &replica.address {
            ReplicaAddress::Host(address) => address.to_string(),
            other => panic!("{other:?}"),
        });
        addresses.collect()
    }

    fn react(&mut self) -> KubernetesReactions {
        let status = self.view().status;
        KubernetesReactions::of(&self.objects, self.entrances.as_ref(), &self.options, &status)
    }

    /// Writes the statuses, checks that they are final, and returns the warnings as `NAME REASON: MESSAGE`.
    fn settle(&mut self) -> Vec<String> {
        let reactions = self.react();
        for change in reactions.withdrawals.iter().chain(&reactions.grants) {
            let parts: Vec<&str> = change.path.rsplit('/').collect();
            let kind = match parts[2] {
                "services" => ObjectKind::Service,
                _ => ObjectKind::Ingress,
            };
            let status = status_by("revoada", &change.patch["status"]["loadBalancer"]["ingress"]);
            self.apply(kind, &format!("{}/{}", parts[3], parts[1]), &status);
        }
        let again = self.react();
        assert_eq!((again.withdrawals, again.grants), (vec![], vec![]));
        let describe =
            |one: &ObjectWarning| format!("{} {}: {}", objects::name_of(&one.object), one.reason, one.message);
        again.warnings.iter().map(describe).collect()
    }

    fn warns(&mut self, start: &str) {
        let warnings = self.settle();
        assert!(
            matches!(&warnings[..], [only] if only.starts_with(start)),
            "{warnings:?}"
        );
    }

    fn addresses(&self, kind: ObjectKind, key: &str) -> String {
        let status = objects::status_of(self.objects.get(kind, key).unwrap());
        Vec::from_iter(status.iter().map(|one| objects::text(&one["ip"]))).join(" ")
    }
}

#[test]
fn an_ingress_leads_to_its_ready_pods_and_gets_the_addresses_of_the_ingress() {
    let mut bench = TrafficBench::new().with_shop();
    assert_eq!(
        (bench.replicas(), bench.settle()),
        (vec!["10.244.0.5:8080".to_owned()], vec![])
    );
    assert_eq!(
        bench.addresses(ObjectKind::Ingress, "shop/web"),
        "10.0.0.1 10.0.0.2 10.0.0.3"
    );
    bench.entrances.as_mut().unwrap().floating = Some(FLOATING.into());
    bench.settle();
    assert_eq!(bench.addresses(ObjectKind::Ingress, "shop/web"), "10.0.0.50");

    bench.pod("shop/next", "10.244.1.5", "n2");
    let ending =
        json!({"addresses": ["10.244.0.5"], "conditions": {"ready": false, "serving": true, "terminating": true}});
    for (is_ready, expected) in [(false, "10.244.0.5:8080"), (true, "10.244.1.5:8080")] {
        let next = json!({"addresses": ["10.244.1.5"], "conditions": {"ready": is_ready}});
        bench.slice("shop/web", 8_080, &json!([ending, next]));
        assert_eq!(bench.replicas(), [expected]);
    }

    bench.entrances = None;
    bench.warns("web IngressDisabled");
    assert_eq!(bench.addresses(ObjectKind::Ingress, "shop/web"), "");
}

#[test]
fn an_ingress_leads_only_to_pods_of_its_namespace() {
    let mut bench = TrafficBench::new().with_shop();
    bench.pod("bank/db", "10.244.0.9", "n1");
    bench.pod("shop/done", "10.244.0.9", "n1");
    bench.apply(ObjectKind::Pod, "shop/done", &json!({"status": {"phase": "Succeeded"}}));
    bench.pod("shop/agent", "10.0.0.1", "n1");
    let ports = [9_100, 7_100].map(|port| json!({"containerPort": port, "protocol": "TCP"}));
    let on_host = json!({"spec": {"hostNetwork": true, "containers": [{"ports": ports}]}});
    bench.apply(ObjectKind::Pod, "shop/agent", &on_host);
    for (address, port) in [
        ("10.244.0.9", 80),
        ("10.0.0.2", 9_100),
        ("10.0.0.1", 22),
        ("10.0.0.1", 7_100),
    ] {
        bench.slice("shop/web", port, &json!([{"addresses": [address]}]));
        assert_eq!(bench.view().table.unwrap().routes[0].action, RouteAction::Unavailable);
        let start = "web RouteUnavailable: http://shop.test: answers 503: the Service \"web\" leads to";
        bench.warns(&format!("{start} {address}:{port}"));
    }
    bench.slice("shop/web", 9_100, &json!([{"addresses": ["10.0.0.1"]}]));
    assert_eq!(bench.replicas(), ["10.0.0.1:9100"]);
    bench.apply(
        ObjectKind::Service,
        "shop/web",
        &json!({"spec": {"type": "ExternalName"}}),
    );
    assert!(bench.replicas().is_empty() && bench.settle()[0].contains("is an ExternalName"));
}

#[test]
fn pods_on_a_dead_node_get_requests_only_if_there_are_no_others() {
    let mut bench = TrafficBench::new().with_shop();
    bench.pod("shop/next", "10.244.1.5", "n2");
    let endpoints = ["10.244.0.5", "10.244.1.5"].map(|address| json!({"addresses": [address]}));
    bench.slice("shop/web", 8_080, &json!(endpoints));
    let reserved = BTreeSet::new();
    let finder = backends::BackendFinder::new(&bench.objects, &reserved);
    let backend = finder.find("shop", "web", &revoada_routes::BackendPort::Number(80), 10);
    let ids = |down: &[&str]| {
        let ready = backend.endpoints("web", &down.iter().copied().collect()).ready;
        Vec::from_iter(ready.into_iter().map(|replica| replica.id))
    };
    assert_eq!(ids(&["n1"]), ["shop/next"]);
    assert_eq!(ids(&["n1", "n2"]), ["shop/next", "shop/web"]);
}

#[test]
fn an_unknown_annotation_closes_the_route() {
    let mut bench = TrafficBench::new().with_shop();
    let annotations = json!({"nginx.ingress.kubernetes.io/auth-type": "basic"});
    bench.apply(
        ObjectKind::Ingress,
        "shop/web",
        &json!({"metadata": {"annotations": annotations}}),
    );
    assert!(bench.replicas().is_empty());
    bench.warns(
        "web RouteUnavailable: http://shop.test: answers 503: the annotation nginx.ingress.kubernetes.io/auth-type",
    );
}

#[test]
fn an_older_ingress_cannot_take_a_host_also_under_the_next_leader() {
    let mut bench = TrafficBench::new();
    bench.ingress("thief/old", "other.test");
    let mut bench = bench.with_shop();
    bench.settle();
    let (before, stored) = (bench.view(), std::mem::take(&mut bench.routes));
    for (owner, ingress) in stored.0 {
        let read = ServedIngress::parse(&serde_json::to_vec(&*ingress).unwrap()).unwrap();
        bench.routes.0.insert(owner, Arc::new(read));
    }
    let settings = IngressSettings::initial(false);
    assert_eq!(IngressView::of(&bench.state, &bench.routes, Some(&settings)), before);

    bench.ingress("thief/old", "shop.test");
    bench.warns("old RouteRefused: spec.rules[0].http.paths[0]: the host shop.test is used by the Ingress \"web\"");
    assert_eq!(bench.replicas(), ["10.244.0.5:8080"]);
    assert_eq!(bench.addresses(ObjectKind::Ingress, "thief/old"), "");
}

#[test]
fn our_class_is_the_default_only_where_none_exists() {
    const IS_DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";
    let mut bench = TrafficBench::new().with_shop();
    assert_eq!(
        bench.react().class.unwrap()["metadata"]["annotations"][IS_DEFAULT],
        "true"
    );
    let nginx =
        json!({"metadata": {"annotations": {IS_DEFAULT: "true"}}, "spec": {"controller": "k8s.io/ingress-nginx"}});
    bench.apply(ObjectKind::IngressClass, "nginx", &nginx);
    let class = bench.react().class.unwrap();
    assert!(class["metadata"]["annotations"].is_null() && bench.replicas().is_empty());
    bench.apply(ObjectKind::IngressClass, "revoada", &class);
    bench.apply(ObjectKind::IngressClass, "public", &json!({"spec": class["spec"]}));
    assert_eq!(bench.react().class, None);
    for (class, replicas, warnings) in [("revoada", 1, 0), ("public", 1, 0), ("nginx", 0, 0), ("traefik", 0, 1)] {
        bench.apply(
            ObjectKind::Ingress,
            "shop/web",
            &json!({"spec": {"ingressClassName": class}}),
        );
        assert_eq!(
            (bench.replicas().len(), bench.settle().len()),
            (replicas, warnings),
            "{class}"
        );
        assert_eq!(
            bench.addresses(ObjectKind::Ingress, "shop/web").is_empty(),
            replicas == 0
        );
    }
}

#[test]
fn objects_of_other_controllers_are_left_alone() {
    let mut bench = TrafficBench::new().with_shop();
    let foreign = status_by("metallb", &json!([{"ip": "192.0.2.1"}]));
    bench.apply(ObjectKind::Ingress, "shop/web", &foreign);
    bench.balancer("a/written", &[22]);
    bench.apply(ObjectKind::Service, "a/written", &foreign);
    bench.balancer("a/classed", &[5_432]);
    bench.apply(
        ObjectKind::Service,
        "a/classed",
        &json!({"spec": {"loadBalancerClass": "example.org/lb"}}),
    );
    let reactions = bench.react();
    assert!(reactions.withdrawals.is_empty() && reactions.grants.is_empty() && reactions.warnings.is_empty());
    assert!(bench.replicas().is_empty());
}

#[test]
fn a_port_stays_with_the_service_that_got_it_first() {
    let mut bench = TrafficBench::with_floating_address();
    bench.balancer("a/old", &[5_000]);
    bench.balancer("b/db", &[5_432]);
    bench.balancer("c/late", &[6_000, 5_432]);
    bench.warns("late PortInUse: the port 5432/TCP is in use by the Service b/db");
    bench.delete(ObjectKind::Service, "c/late");
    bench.balancer("a/old", &[5_432]);
    bench.warns("old PortInUse");
    let addresses = |bench: &TrafficBench| ["a/old", "b/db"].map(|key| bench.addresses(ObjectKind::Service, key));
    assert_eq!(addresses(&bench), ["", "10.0.0.50"]);
    let udp = json!({"spec": {"ports": [{"port": 5_432, "protocol": "UDP"}]}});
    bench.apply(ObjectKind::Service, "b/db", &udp);
    assert!(bench.settle().is_empty());
    assert_eq!(addresses(&bench), ["10.0.0.50"; 2]);
    let rows = BalancerPlan::of(&bench.objects, bench.entrances.as_ref(), &bench.options).rows();
    assert_eq!(
        Vec::from_iter(rows.iter().map(|row| &*row.url)),
        ["tcp://*:5432", "udp://*:5432"]
    );
}

#[test]
fn reserved_and_unlisted_low_ports_are_refused() {
    let mut bench = TrafficBench::new();
    let node_port =
        json!({"spec": {"type": "NodePort", "ports": [{"port": 1, "protocol": "TCP", "nodePort": 30_001}]}});
    bench.apply(ObjectKind::Service, "b/np", &node_port);
    for (port, expected) in [
        (7_100, "PortRefused: the port 7100/TCP belongs to the nodes"),
        (7_500, "PortRefused: the port 7500/TCP belongs to the nodes"),
        (10_250, "PortRefused: the port 10250/TCP belongs to the nodes"),
        (80, "PortRefused: the port 80/TCP belongs to the ingress"),
        (22, "PortRefused: the port 22/TCP is below 1024"),
        (
            30_001,
            "PortInUse: the port 30001/TCP is a nodePort of the Service b/np",
        ),
    ] {
        bench.balancer("a/s", &[53]);
        assert!(bench.settle().is_empty());
        assert_eq!(
            bench.addresses(ObjectKind::Service, "a/s"),
            "10.0.0.1 10.0.0.2 10.0.0.3"
        );
        bench.balancer("a/s", &[53, port]);
        bench.warns(&format!("s {expected}"));
        assert_eq!(bench.addresses(ObjectKind::Service, "a/s"), "");
    }
}

#[test]
fn a_service_gets_only_addresses_that_reach_it() {
    let mut bench = TrafficBench::with_floating_address();
    let local = |bench: &mut TrafficBench, key: &str, port: u16, nodes: &[&str]| {
        bench.balancer(key, &[port]);
        bench.apply(
            ObjectKind::Service,
            key,
            &json!({"spec": {"externalTrafficPolicy": "Local"}}),
        );
        bench.slice(key, 80, &nodes.iter().map(|node| json!({"nodeName": node})).collect());
        bench.settle();
        (
            bench.addresses(ObjectKind::Service, key),
            Vec::from_iter(bench.react().holders).join(" "),
        )
    };
    for (key, port, nodes, address, holders) in [
        ("a/none", 2_000, &[][..], "10.0.0.50", "n1 n2 n3"),
        ("a/two", 2_001, &["n2", "n3"], "10.0.0.50", "n2 n3"),
        ("a/shared", 2_002, &["n1", "n3"], "10.0.0.50", "n3"),
        ("a/apart", 2_003, &["n1", "n2"], "10.0.0.1 10.0.0.2", "n3"),
    ] {
        assert_eq!(
            local(&mut bench, key, port, nodes),
            (address.to_owned(), holders.to_owned())
        );
    }
    let excluded = json!({"metadata": {"labels": {"node.kubernetes.io/exclude-from-external-load-balancers": ""}}});
    bench.apply(ObjectKind::Node, "n1", &excluded);
    bench.settle();
    assert_eq!(bench.addresses(ObjectKind::Service, "a/apart"), "10.0.0.2");
    bench.apply(
        ObjectKind::Service,
        "a/none",
        &json!({"spec": {"loadBalancerIP": "10.0.0.99"}}),
    );
    bench.warns("none NoAddress");
}

#[test]
fn a_service_that_is_switched_off_writes_nothing() {
    let mut bench = TrafficBench::new().with_shop();
    bench.balancer("a/db", &[5_432]);
    bench.settle();
    (bench.options, bench.entrances) = (KubernetesTrafficOptions::default(), None);
    assert!(bench.settle().is_empty());
    assert_eq!(
        bench.addresses(ObjectKind::Service, "a/db"),
        "10.0.0.1 10.0.0.2 10.0.0.3"
    );
    assert_eq!(
        bench.addresses(ObjectKind::Ingress, "shop/web"),
        "10.0.0.1 10.0.0.2 10.0.0.3"
    );
}

#[test]
fn a_service_that_kept_its_address_after_the_switch_cannot_take_a_refused_port() {
    let mut bench = TrafficBench::new();
    bench.balancer("a/db", &[5_432]);
    bench.settle();
    bench.options.serves_load_balancers = false;
    bench.balancer("a/new", &[6_000]);
    assert!(bench.settle().is_empty());
    let addresses = |bench: &TrafficBench| ["a/db", "a/new"].map(|key| bench.addresses(ObjectKind::Service, key));
    assert_eq!(addresses(&bench), ["10.0.0.1 10.0.0.2 10.0.0.3", ""]);
    bench.balancer("a/db", &[22]);
    bench.settle();
    assert_eq!(addresses(&bench), ["", ""]);
}
