//! Addresses, names and Services, case by case.

use core::net::Ipv4Addr;

use super::*;

fn machine_with_routes(number: u128, routes: &str) -> NodeFingerprint {
    let mut machine = machine(number);
    machine
        .attributes
        .insert(NodeFingerprint::ROUTES.to_owned(), routes.to_owned());
    machine
}

pub(super) fn machine_without_tun(number: u128) -> NodeFingerprint {
    let mut machine = machine(number);
    machine.attributes.remove(NodeFingerprint::TUN);
    machine
}

/// Returns a small group. `changes` are merged into it.
pub(super) fn small_group(name: &str, count: u32, changes: &Value) -> Value {
    let small = json!({
        "group": {"Name": name, "EphemeralDisk": {"SizeMB": 1}}, "task": {"Resources": {"CPU": 1, "MemoryMB": 1}},
    });
    merged(job_json("", count, &small)["TaskGroups"][0].take(), changes)
}

/// Returns the changes of a group that joins networks. One whose name begins with `in` is internal.
pub(super) fn joining(networks: &[&str]) -> Value {
    let network = |name: &&str| json!({"Name": name, "Internal": name.starts_with("in")});
    json!({"Connectivity": {"Networks": Vec::from_iter(networks.iter().map(network))}})
}

fn in_namespace(namespace: &str, id: &str, changes: Value) -> WorkCommand {
    WorkCommand::Register(JobRegistration {
        create_namespace: true,
        ..registration(job_json(id, 0, &merged(changes, &json!({"Namespace": namespace}))))
    })
}

pub(super) fn compose(namespace: &str, id: &str, groups: &[Value]) -> WorkCommand {
    in_namespace(
        namespace,
        id,
        json!({"Meta": {META_GROUP_NAMES: "true"}, "TaskGroups": groups}),
    )
}

/// Returns the job of a StatefulSet with the label `app`, whose port `http` is 8080.
pub(super) fn pods(namespace: &str, id: &str, count: u32, app: &str) -> WorkCommand {
    let changes = json!({
        "Meta": {META_ORDERED_INIT: "true"},
        "Networks": [{"Mode": "bridge", "Hostname": format!("{id}-${{NOMAD_ALLOC_INDEX}}")}],
        "Connectivity": {"Pod": {"Labels": {"app": app}, "Ports": {"http/tcp": "8080"}, "Subdomain": app}},
    });
    in_namespace(namespace, id, json!({"TaskGroups": [small_group(id, count, &changes)]}))
}

/// Returns a Service for the Pods whose label `app` is its name.
pub(super) fn pod_service(namespace: &str, name: &str, node_port: Option<u16>) -> PodService {
    PodService {
        key: NamespacedName::new(namespace, name),
        selector: [("app".to_owned(), name.to_owned())].into(),
        ports: vec![PodServicePort {
            name: String::new(),
            protocol: PortProtocol::Tcp,
            port: 80,
            target: TargetPort::Name("http".to_owned()),
            node_port,
        }],
        ..PodService::default()
    }
}

pub(super) fn put(service: PodService) -> WorkCommand {
    WorkCommand::Network(NetworkCommand::PutService(service))
}

pub(super) fn set_range(range: &str) -> WorkCommand {
    WorkCommand::Network(NetworkCommand::SetRange(range.parse().unwrap()))
}

pub(super) fn serving(allocation: &Allocation, ready: bool) -> AllocationState {
    AllocationState {
        ready,
        listening: vec![80],
        ..obedient(allocation)
    }
}

impl SchedulerBench {
    fn serve_all(&mut self) {
        for allocation in self.live() {
            self.report(&allocation, serving(&allocation, true));
        }
    }

    fn named(&self, name: &str) -> Arc<Allocation> {
        self.live().into_iter().find(|one| one.name() == name).unwrap()
    }

    fn network_of(&self, name: &str) -> AllocationNetwork {
        let (allocation, view) = (self.named(name), NetworkView::of_cluster(&self.state));
        let job = &self.state.version_of(&allocation).unwrap().job;
        view.allocation_network(&allocation, job).unwrap()
    }

    /// Returns the allocations at which the connections of `client` to a name end; none if it does not know the name.
    fn reached(&self, client: &str, name: &str) -> Option<String> {
        let network = self.network_of(client);
        let targets = |address: &Ipv4Addr| {
            let routes = network.routes.iter().filter(|route| route.address == *address);
            let backends: Vec<_> = routes.flat_map(|route| &route.backends).collect();
            let is_target = |one: &Arc<Allocation>| {
                one.address == Some(*address) || backends.iter().any(|backend| backend.allocation == one.id)
            };
            Vec::from_iter(self.live().into_iter().filter(is_target).map(|one| one.name()))
        };
        Some(Vec::from_iter(network.names.get(name)?.iter().flat_map(targets)).join(" "))
    }
}

fn plain(name: &str, count: u32) -> Value {
    small_group(name, count, &json!({}))
}

#[test]
fn the_name_of_a_service_leads_to_its_healthy_replicas_or_else_to_those_that_run() {
    let mut bench = SchedulerBench::new(2);
    let web = small_group("web", 2, &json!({"Meta": {META_ALIASES: "Front"}}));
    bench.send(compose("default", "shop", &[web, plain("db", 1)]));
    let reached = |bench: &SchedulerBench, name: &str| bench.reached("shop.db[0]", name).unwrap();
    assert_eq!(reached(&bench, "web"), "");
    assert!(bench.network_of("shop.db[0]").routes.iter().all(|route| route.waits));
    bench.serve_all();
    for name in [
        "web",
        "front",
        "shop_web",
        "web.shop_default",
        "web.default.svc.cluster.local",
    ] {
        assert_eq!(reached(&bench, name), "shop.web[0] shop.web[1]", "{name}");
    }
    assert_eq!(bench.network_of("shop.db[0]").names["tasks.web"].len(), 2);
    let (first, second) = (bench.named("shop.web[0]"), bench.named("shop.web[1]"));
    assert_eq!(bench.reached("shop.web[1]", "web").unwrap(), "shop.web[1] shop.web[0]");

    bench.report(&first, serving(&first, false));
    assert_eq!(
        ["web", "tasks.web"].map(|name| reached(&bench, name)),
        ["shop.web[1]"; 2]
    );
    assert_eq!(reached(&bench, "shop-web-1"), "shop.web[0]");
    bench.report(&second, serving(&second, false));
    assert_eq!(reached(&bench, "web"), "shop.web[0] shop.web[1]");
    bench.report(&second, obedient(&second));
    assert_eq!(
        reached(&bench, "web"),
        "shop.web[0]",
        "the other one has not opened its port"
    );
}

#[test]
fn a_failover_lasts_from_the_loss_of_the_last_replica_until_a_replacement_is_healthy() {
    let mut bench = SchedulerBench::new(3);
    let on = |name: &str, count: u32, operand: &str| {
        let constraint = json!({"LTarget": "${node.unique.name}", "Operand": operand, "RTarget": "n1"});
        small_group(name, count, &json!({"Constraints": [constraint]}))
    };
    bench.send(compose(
        "default",
        "shop",
        &[on("web", 1, "="), on("db", 1, "!="), on("cache", 2, "!=")],
    ));
    bench.serve_all();
    let failover = |bench: &SchedulerBench, name: &str| {
        let network = bench.network_of("shop.web[0]");
        let mut routes = network.routes.iter();
        routes
            .find(|route| route.address == network.names[name][0])
            .unwrap()
            .failover
    };
    assert_eq!(failover(&bench, "db"), None);
    bench.send(node_status(bench.named("shop.db[0]").node, WorkNodeStatus::Down));
    let (first, next) = (failover(&bench, "db").unwrap(), bench.named("shop.db[0]"));
    assert_eq!((first.is_over, failover(&bench, "cache")), (false, None));
    bench.report(&next, serving(&next, false));
    assert_eq!(failover(&bench, "db"), Some(first), "it listens, and still recovers");
    bench.report(&next, serving(&next, true));
    assert_eq!(failover(&bench, "db"), Some(ServiceFailover { is_over: true, ..first }));

    bench.send(node_status(next.node, WorkNodeStatus::Down));
    let second = failover(&bench, "db").unwrap();
    assert!(
        second.id != first.id && !second.is_over,
        "no node is left for a replacement"
    );
}

#[test]
fn a_service_of_pods_fails_over_from_the_loss_of_its_last_pod_until_one_is_ready() {
    let mut bench = SchedulerBench::new(3);
    for (app, count) in [("db", 1), ("web", 3)] {
        bench.send(put(pod_service("default", app, None)));
        bench.send(pods("default", app, count, app));
    }
    bench.serve_all();
    let lost = bench.named("db.db[0]").node;
    let mut others = bench.live().into_iter().filter(|one| one.node != lost);
    let client = others.next().unwrap().name();
    let failover = |bench: &SchedulerBench, name: &str| {
        let network = bench.network_of(&client);
        let mut routes = network.routes.iter();
        routes
            .find(|route| route.address == network.names[name][0])
            .unwrap()
            .failover
    };
    assert_eq!(failover(&bench, "db"), None);
    bench.send(node_status(lost, WorkNodeStatus::Down));
    let (first, next) = (failover(&bench, "db").unwrap(), bench.named("db.db[0]"));
    assert_eq!((first.is_over, failover(&bench, "web")), (false, None));
    bench.report(&next, serving(&next, false));
    assert_eq!(failover(&bench, "db"), Some(first));
    bench.report(&next, serving(&next, true));
    assert_eq!(failover(&bench, "db"), Some(ServiceFailover { is_over: true, ..first }));
}

#[test]
fn the_host_name_of_a_replica_leads_to_it_unless_a_service_has_that_name() {
    let mut bench = SchedulerBench::new(1);
    for (id, hostname) in [
        ("plain", ""),
        ("full", "Node-${NOMAD_ALLOC_INDEX}.lan"),
        ("hiding", "cache"),
    ] {
        let group = json!({"Networks": [{"Mode": "bridge", "Hostname": hostname}], "Services": [{"Name": "cache"}]});
        bench.send(run(id, 1, &json!({"group": group})));
    }
    bench.converge();
    let of = |id: &str| (**bench.state.allocations_of_job(&key(id)).next().unwrap()).clone();
    let (plain, full, hiding) = (of("plain"), of("full"), of("hiding"));
    let names = bench.network_of("hiding.g[0]").names;
    assert_eq!(names[&plain.id.short()], [plain.address.unwrap()]);
    assert_eq!(names["node-0.lan"], [full.address.unwrap()]);
    assert!(!names["cache"].contains(&hiding.address.unwrap()), "{names:?}");
}

#[test]
fn no_host_name_is_a_number() {
    let mut bench = SchedulerBench::new(10);
    // One in 43 random ids begins with eight digits.
    bench.send(compose("default", "a", &[small_group("web", 300, &json!({}))]));
    bench.converge();
    let job = key("a");
    let names = Vec::from_iter(bench.state.allocations_of_job(&job).map(|one| one.id.short()));
    assert_eq!(names.len(), 300);
    assert_eq!(names.iter().find(|name| name.parse::<u32>().is_ok()), None);
}

#[test]
fn names_end_at_networks_and_namespaces_and_the_own_project_wins() {
    let mut bench = SchedulerBench::new(1);
    let on = |name: &str, networks: &[&str]| small_group(name, 1, &joining(networks));
    bench.send(compose(
        "default",
        "a",
        &[on("web", &["edge", "inner"]), on("db", &["inner"])],
    ));
    bench.send(compose("default", "b", &[on("proxy", &["edge"]), on("db", &["edge"])]));
    bench.send(compose("other", "c", &[on("spy", &["edge"])]));
    let guest = small_group("guest", 1, &json!({"Connectivity": {"Networks": [{"Name": "inner"}]}}));
    bench.send(compose("default", "d", &[guest]));
    bench.serve_all();
    assert_eq!(bench.reached("b.proxy[0]", "web").unwrap(), "a.web[0]");
    assert_eq!(bench.reached("a.web[0]", "db").unwrap(), "a.db[0]");
    assert_eq!(bench.reached("a.web[0]", "db.edge").unwrap(), "b.db[0]");
    assert_eq!(bench.reached("a.db[0]", "proxy"), None);
    assert_eq!(bench.reached("c.spy[0]", "web"), None);
    assert_eq!(bench.reached("c.spy[0]", "web.default.svc.cluster.local"), None);
    let are_internal = ["a.web[0]", "a.db[0]", "d.guest[0]"].map(|name| bench.network_of(name).is_internal);
    assert_eq!(are_internal, [false, true, true]);
}

#[test]
fn replicas_keep_their_names_while_an_update_of_their_networks_waits() {
    let mut bench = SchedulerBench::new(1);
    bench.send(compose("default", "shop", &[plain("web", 1), plain("db", 1)]));
    bench.serve_all();
    let nowhere = json!({"Constraints": [{"LTarget": "${meta.rack}", "Operand": "=", "RTarget": "none"}]});
    let moved = ["web", "db"].map(|name| small_group(name, 1, &merged(joining(&["back"]), &nowhere)));
    bench.send(compose("default", "shop", &moved));
    assert_eq!(bench.reached("shop.web[0]", "db").unwrap(), "shop.db[0]");

    let moved = ["web", "db"].map(|name| small_group(name, 1, &joining(&["back"])));
    bench.send(compose("default", "shop", &moved));
    let view = NetworkView::of_cluster(&bench.state);
    assert!(view.services().all(|service| service.networks.len() == 1));
}

#[test]
fn a_service_selects_ready_pods_whether_it_comes_before_or_after_them() {
    let mut bench = SchedulerBench::new(1);
    bench.send(put(pod_service("default", "web", None)));
    bench.send(pods("default", "web", 2, "web"));
    bench.send(pods("default", "db", 2, "db"));
    bench.serve_all();
    assert_eq!(bench.reached("web.web[0]", "db"), None);
    bench.send(put(PodService {
        is_headless: true,
        ..pod_service("default", "db", None)
    }));
    assert_eq!(bench.network_of("web.web[0]").names["db.default"].len(), 2);
    let pod = bench.reached("web.web[0]", "db-1.db.default.svc.cluster.local");
    assert_eq!(pod.unwrap(), "db.db[1]");

    for name in ["web.web[0]", "web.web[1]"] {
        let [route] = &bench.network_of("db.db[0]").routes[..] else {
            panic!("only web has an address");
        };
        assert_eq!((route.port.unwrap().number, route.backends[0].port), (80, Some(8080)));
        let unready = bench.named(name);
        bench.report(&unready, serving(&unready, false));
    }
    assert_eq!(bench.reached("db.db[0]", "web").unwrap(), "");
    bench.send(WorkCommand::Network(NetworkCommand::DeleteService(key("web"))));
    assert_eq!(bench.reached("db.db[0]", "web"), None);
}

#[test]
fn a_node_port_belongs_to_one_service_and_to_no_allocation() {
    let mut bench = SchedulerBench::new(1);
    let with_port =
        |number: u16| json!({"group": {"Networks": [{"ReservedPorts": [{"Label": "p", "Value": number}]}]}});
    bench.send(run("first", 1, &with_port(32_767)));
    bench.send(put(pod_service("default", "a", Some(30_080))));
    for (number, user) in [(30_080, "another Service"), (32_767, "a job on the node n1")] {
        let refusal = bench.try_send(put(pod_service("other", "b", Some(number))));
        assert!(refusal.unwrap_err().to_string().contains(user));
    }
    for _ in 0..2 {
        bench.send(put(pod_service("other", "b", Some(0))));
        bench.change_leader();
        let ports = NetworkView::of_cluster(&bench.state).node_ports();
        assert_eq!(Vec::from_iter(ports.keys().map(|port| port.number)), [30_080, 32_766]);
    }
    bench.send(run("second", 1, &with_port(30_080)));
    assert_eq!(bench.live().len(), 1);
    bench.send(WorkCommand::Network(NetworkCommand::DeleteService(key("a"))));
    assert_eq!(bench.live().len(), 2);
}

#[test]
fn the_upgrade_replaces_nothing_and_old_allocations_stay_behind_their_names() {
    // One node runs the service `db` of the project `shop`, and the Pod `old`.
    let mut bench = SchedulerBench::of_old_records(include_str!("../../testdata/0.7.0/network.txt"));
    let before = bench.loaded();
    bench.change_leader();
    bench.send(join(1, machine(1)));
    assert_eq!(bench.live().len(), 2);
    assert!(bench.state.all::<Allocation>().eq(before.all::<Allocation>()));

    bench.send(compose("default", "shop", &[plain("db", 1), plain("web", 1)]));
    assert_eq!(bench.named("shop.db[0]").address, None);
    assert_eq!(bench.reached("shop.web[0]", "db").unwrap(), "shop.db[0]");
    bench.send(pods("default", "web", 1, "web"));
    bench.send(put(pod_service("default", "old", None)));
    let pod = PodIdentity {
        labels: [("app".to_owned(), "old".to_owned())].into(),
        ports: [("http/tcp".to_owned(), "81".to_owned())].into(),
        subdomain: String::new(),
    };
    bench.send(WorkCommand::Network(NetworkCommand::IdentifyPods {
        job: key("old"),
        pod,
    }));
    assert_eq!(bench.reached("web.web[0]", "old").unwrap(), "old.old[0]");
}

/// Its leader never enables the network.
#[test]
fn a_cluster_that_serves_the_kubernetes_api_leases_no_address() {
    let mut bench = SchedulerBench::empty();
    bench.state = bench.loaded();
    bench.send(WorkCommand::Volume(VolumeCommand::Enable));
    bench.send(join(1, machine(1)));
    for command in [set_range("10.50.0.0/16"), put(pod_service("default", "web", None))] {
        assert!(matches!(bench.try_send(command), Err(WorkRefused::Invalid(_))));
    }
    assert_eq!((bench.state.network_range(), bench.state.addresses_in_use()), (None, 0));
    assert_eq!(NetworkView::of_cluster(&bench.state), NetworkView::default());
}

#[test]
fn only_shared_networks_on_suitable_machines_get_addresses() {
    let mut bench = SchedulerBench::new(1);
    let on_host = json!({"Tasks": [{"Name": "t", "Driver": "docker", "Config": {"network_mode": "host"}}]});
    bench.send(compose(
        "default",
        "shop",
        &[plain("web", 1), small_group("host", 1, &on_host)],
    ));
    bench.send(run("plain", 1, &json!({})));
    let bridge = json!({"group": {"Networks": [{"Mode": "bridge"}], "Services": [{"Name": "cache"}]}});
    bench.send(run("bridge", 1, &bridge));
    bench.send(join(2, machine_without_tun(2)));
    bench.send(join(3, machine_with_routes(3, "10.0.0.0/8")));
    bench.send(compose(
        "default",
        "all",
        &[small_group("g", 1, &json!({"Meta": {META_GLOBAL: "true"}}))],
    ));
    let with_address = bench.live().into_iter().filter(|one| one.address.is_some());
    assert_eq!(
        Vec::from_iter(with_address.map(|one| format!("{} {}", one.name(), one.node_name))),
        ["all.g[0] n1", "bridge.g[0] n1", "shop.web[0] n1"]
    );
    assert!(bench.network_of("bridge.g[0]").names.contains_key("cache"));
    assert_eq!(NetworkView::of_cluster(&bench.state).gateways().count(), 1);
    assert!(bench.state.range_conflicts()[0].contains("10.0.0.0/8 on n3"));
}

#[test]
fn the_range_avoids_routes_and_changes_only_while_no_allocation_uses_it() {
    let mut bench = SchedulerBench::new(1);
    let range = |bench: &SchedulerBench| bench.state.network_range().unwrap().to_string();
    assert_eq!(range(&bench), "10.197.0.0/16");
    bench.send(join(2, machine_with_routes(2, "10.0.0.0/8,192.168.1.0/24")));
    assert_eq!(range(&bench), "198.19.0.0/16");
    let refusal = bench.try_send(set_range("192.168.0.0/16")).unwrap_err().to_string();
    assert!(refusal.contains("192.168.1.0/24 on the node n2"), "{refusal}");
    bench.send(compose("default", "shop", &[plain("web", 1)]));
    let refusal = bench.try_send(set_range("172.30.0.0/24")).unwrap_err().to_string();
    assert!(refusal.contains("in use, for example by the job \"shop\""), "{refusal}");
    bench.send(stop("shop", false));
    bench.converge();
    bench.send(set_range("172.30.0.0/24"));
    bench.send(compose("default", "shop", &[plain("web", 1)]));
    let leases = Vec::from_iter(bench.state.all::<AddressLease>().map(|lease| lease.address.to_string()));
    assert_eq!(leases, ["172.30.0.1", "172.30.0.2", "172.30.0.3", "172.30.0.4"]);
}

#[test]
fn an_exhausted_range_makes_new_replicas_wait_until_an_address_has_rested() {
    let mut bench = SchedulerBench::new(1);
    bench.send(set_range("10.50.0.0/29"));
    bench.send(compose("default", "first", &[plain("web", 4)]));
    bench.send(compose("default", "second", &[plain("web", 1)]));
    assert!(bench.try_send(put(pod_service("default", "web", None))).is_err());
    assert_eq!(bench.live().len(), 4);
    let waiting = &bench.state.get::<JobRecord>(&key("second")).unwrap().waiting["web"];
    assert!(waiting.contains("all 6 of the range 10.50.0.0/29"), "{waiting}");
    bench.send(stop("first", false));
    bench.converge();
    bench.wait(9 * SECOND);
    assert!(bench.live().is_empty());
    bench.wait(SECOND);
    assert!(bench.named("second.web[0]").address.is_some());
}

#[test]
fn a_service_gets_its_address_back_and_an_allocation_gets_a_new_one() {
    let mut bench = SchedulerBench::new(1);
    let mut addresses = Vec::new();
    for _ in 0..2 {
        bench.send(compose("default", "shop", &[plain("web", 1)]));
        addresses.push((
            bench.network_of("shop.web[0]").routes[0].address,
            bench.live()[0].address,
        ));
        bench.send(stop("shop", true));
        bench.converge();
        bench.change_leader();
        bench.wait(600 * SECOND);
    }
    assert!(addresses[0].0 == addresses[1].0 && addresses[0].1 != addresses[1].1);
}

#[test]
fn the_stored_and_the_sent_form_are_pinned() {
    let mut bench = SchedulerBench::new(1);
    bench.send(put(pod_service("default", "web", Some(0))));
    bench.send(pods("default", "web", 1, "web"));
    bench.serve_all();
    let records = bench.stored.iter().filter(|(key, _)| b"klw".contains(&key[0]));
    let line = |(key, value): (&Vec<u8>, &Vec<u8>)| String::from_utf8([key, &b" "[..], value, b"\n"].concat()).unwrap();
    let view = serde_json::to_string(&NetworkView::of_cluster(&bench.state).as_whole()).unwrap();
    assert_snapshot("network_records", &(records.map(line).collect::<String>() + &view));
}
