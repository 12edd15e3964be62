//! Random histories of a cluster, and what has to hold of its network after each step.

use core::net::Ipv4Addr;
use std::collections::BTreeSet;

use super::network::{compose, joining, machine_without_tun, pod_service, pods, put, serving, set_range, small_group};
use super::*;

const NODES: u128 = 4;
/// This node is not trusted.
const UNTRUSTED: WorkId = WorkId(1);

/// A node's end of its stream.
struct FedNode {
    feed: NetworkFeed,
    view: NetworkView,
    /// The revision and the network that each of its allocations saw last.
    seen: BTreeMap<(WorkId, u64), (u64, Option<AllocationNetwork>)>,
}

struct NetworkHistory {
    bench: SchedulerBench,
    dice: SeededDice,
    cluster: NetworkView,
    nodes: BTreeMap<WorkId, FedNode>,
    /// The last allocation with each address, and the last time at which it had not ended.
    users: BTreeMap<Ipv4Addr, (WorkId, u64)>,
}

fn registration_of(number: u128) -> WorkCommand {
    WorkCommand::RegisterNode {
        node: WorkId(number),
        name: format!("n{number}"),
        trusted: WorkId(number) != UNTRUSTED,
        fingerprint: if number == NODES {
            machine_without_tun(number)
        } else {
            machine(number)
        },
    }
}

impl NetworkHistory {
    fn new(seed: u64) -> Self {
        let mut bench = SchedulerBench::new(0);
        (1..=NODES).for_each(|number| drop(bench.send(registration_of(number))));
        bench.send(set_range(["10.50.0.0/28", "10.50.0.0/24"][seed as usize % 2]));
        Self {
            cluster: NetworkView::of_cluster(&bench.state),
            bench,
            dice: SeededDice(seed),
            nodes: BTreeMap::new(),
            users: BTreeMap::new(),
        }
    }

    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.dice.below(choices.len() as u64) as usize]
    }

    fn random_group(&mut self, name: &str) -> Value {
        let networks = ["edge", "back", "inner"].into_iter().filter(|_| self.dice.one_in(3));
        let changes = joining(&Vec::from_iter(networks));
        small_group(name, self.dice.below(3) as u32, &changes)
    }

    fn random_command(&mut self) -> Option<WorkCommand> {
        let (namespace, app) = (self.pick(&["default", "other"]), self.pick(&["web", "db"]));
        let node = 1 + u128::from(self.dice.below(NODES as u64));
        Some(match self.dice.below(12) {
            0 | 1 => {
                let groups = [self.random_group("web"), self.random_group("db")];
                compose(namespace, self.pick(&["a", "b"]), &groups)
            }
            2 => pods(namespace, self.pick(&["p", "q"]), self.dice.below(3) as u32, app),
            3 => put(PodService {
                is_headless: self.dice.one_in(3),
                ..pod_service(namespace, app, None)
            }),
            4 => WorkCommand::Network(NetworkCommand::DeleteService(NamespacedName::new(namespace, app))),
            5 => stop(self.pick(&["a", "b", "p"]), self.dice.one_in(2)),
            6 if self.dice.one_in(3) => node_status(WorkId(node), WorkNodeStatus::Down),
            6 => registration_of(node),
            7 | 8 => return None,
            _ => {
                let present = self.bench.state.allocations_of_node(WorkId(node));
                let states = present.map(|one| (one.id, serving(one, !self.dice.one_in(4))));
                WorkCommand::Report {
                    node: WorkId(node),
                    states: states.collect(),
                }
            }
        })
    }

    fn step(&mut self) {
        let before = self.bench.state.clone();
        match self.random_command() {
            Some(command) => drop(self.bench.try_send(command)),
            None if self.dice.one_in(4) => {
                self.bench.change_leader();
                (self.nodes.iter_mut()).for_each(|(id, node)| node.feed = NetworkFeed::new(*id));
            }
            None => self.bench.wait(self.dice.below(20).pow(3) * SECOND / 10),
        }
        self.cluster.follow(&before, &self.bench.state);
        self.check_addresses();
        self.check_cluster_view();
        for id in (1..=NODES).map(WorkId) {
            if !self.dice.one_in(3) {
                self.check_node(id);
            }
        }
    }

    fn check_addresses(&mut self) {
        let (state, now_ns) = (&self.bench.state, self.bench.now_ns);
        let of_endpoints = self.cluster.endpoints().filter_map(|endpoint| endpoint.address);
        let of_services = self.cluster.services().filter_map(|service| service.address);
        let of_gateways = self.cluster.gateways().map(|(_, address)| address);
        let all: Vec<Ipv4Addr> = of_endpoints.chain(of_services).chain(of_gateways).collect();
        assert_eq!(BTreeSet::from_iter(&all).len(), all.len(), "an address has two users");
        assert_eq!(all.len(), state.addresses_in_use(), "a lease has no user");
        assert!(
            all.iter()
                .all(|address| self.cluster.range().unwrap().contains(*address))
        );
        assert_eq!(self.cluster.gateway_of(UNTRUSTED), None);
        for allocation in state.all::<Allocation>().filter(|one| !one.state.status.is_terminal()) {
            assert_eq!(allocation.address.is_some(), allocation.node != WorkId(NODES));
            let former = allocation
                .address
                .and_then(|address| self.users.insert(address, (allocation.id, now_ns)));
            if let Some((_, used_ns)) = former.filter(|(other, _)| *other != allocation.id) {
                assert!(now_ns - used_ns >= 10 * SECOND, "an address is reused at once");
            }
        }
    }

    /// The view that has followed each commit equals that of a new leader, which lacks only what purged jobs have left.
    fn check_cluster_view(&self) {
        let state = &self.bench.state;
        let difference = self.cluster.changes_since(&NetworkView::of_cluster(state));
        let is_purged = |one: &Arc<NetworkEndpoint>| state.version_of(state.get(&one.allocation).unwrap()).is_none();
        assert!(difference.endpoints.iter().all(is_purged), "{difference:?}");
        let endpoints = Vec::new();
        assert_eq!(
            NetworkChange {
                endpoints,
                ..difference
            },
            NetworkChange::default()
        );
    }

    fn check_node(&mut self, id: WorkId) {
        let (state, cluster) = (&self.bench.state, &self.cluster);
        let node = self.nodes.entry(id).or_insert_with(|| FedNode {
            feed: NetworkFeed::new(id),
            view: NetworkView::default(),
            seen: BTreeMap::new(),
        });
        if let Some(change) = node.feed.next(cluster, id != UNTRUSTED) {
            node.view
                .apply(serde_json::from_str(&serde_json::to_string(&change).unwrap()).unwrap());
        }
        if id == UNTRUSTED {
            let needed = |one: &&Arc<NetworkEndpoint>| one.node == id || cluster.is_reached_from(id, one.allocation);
            let ids = |one: &Arc<NetworkEndpoint>| one.allocation;
            assert!(
                node.view
                    .endpoints()
                    .map(ids)
                    .eq(cluster.endpoints().filter(needed).map(ids))
            );
            let own = BTreeSet::from_iter(cluster.endpoints_on(id).flat_map(|one| one.network_keys()));
            let of_services = node.view.services().flat_map(|service| {
                let names = service.networks.iter().map(|network| &network.name);
                names.map(|name| NamespacedName::new(&service.key.namespace, name))
            });
            let of_endpoints = node.view.endpoints().flat_map(|one| one.network_keys());
            assert!(of_services.chain(of_endpoints).all(|network| own.contains(&network)));
        } else {
            assert_eq!(node.view, *cluster);
        }
        for allocation in state.allocations_of_node(id).filter(|one| one.is_live()) {
            let job = &state.version_of(allocation).unwrap().job;
            let network = node.view.allocation_network(allocation, job);
            assert_eq!(network, cluster.allocation_network(allocation, job));
            check_answers(
                cluster,
                cluster.endpoint(allocation.id).unwrap(),
                network.as_ref().unwrap(),
            );
            let revision = node.view.revision_for(job, job.group(&allocation.group).unwrap());
            let former = node
                .seen
                .insert((allocation.id, allocation.job_version), (revision, network.clone()));
            assert!(former.is_none_or(|former| former.0 < revision || former.1 == network));
        }
    }
}

/// Each name leads only to allocations that the client may reach and that should run, and to ready ones if there are any.
fn check_answers(cluster: &NetworkView, client: &NetworkEndpoint, network: &AllocationNetwork) {
    let may_use =
        |target: &NetworkEndpoint| client.shares_network_with(target) && target.phase != EndpointPhase::Stopping;
    for (name, address) in network
        .names
        .iter()
        .flat_map(|(name, all)| all.iter().map(move |one| (name, one)))
    {
        let is_service = network.routes.iter().any(|route| route.address == *address);
        let target = cluster.endpoints().find(|one| one.address == Some(*address));
        assert!(
            is_service || address.is_loopback() || may_use(target.unwrap()),
            "{name}"
        );
    }
    for route in &network.routes {
        let service = cluster
            .services()
            .find(|one| one.address == Some(route.address))
            .unwrap();
        let has_ready =
            (cluster.replicas_of(&service.key)).any(|one| may_use(one) && one.phase == EndpointPhase::Ready);
        assert!(!has_ready || !route.backends.is_empty());
        for backend in &route.backends {
            let target = cluster.endpoint(backend.allocation).unwrap();
            assert!(may_use(target) && (target.phase == EndpointPhase::Ready) == has_ready);
        }
    }
}

#[test]
fn addresses_are_unique_and_each_node_knows_exactly_what_its_allocations_may_reach() {
    for seed in 0..24 {
        println!("seed {seed}");
        let mut history = NetworkHistory::new(seed);
        (0..150).for_each(|_| history.step());
    }
}

/// A cluster of three nodes with projects of ten replicas, and a node's end of the stream.
struct LargeNetwork {
    bench: SchedulerBench,
    cluster: NetworkView,
    feed: NetworkFeed,
    view: NetworkView,
    is_trusted: bool,
}

impl LargeNetwork {
    fn new(allocations: u32, is_trusted: bool) -> Self {
        let mut bench = SchedulerBench::new(3);
        for number in 0..allocations / 10 {
            let groups = ["web", "db"].map(|name| small_group(name, 5, &json!({})));
            bench.send(compose("default", &format!("p{number}"), &groups));
        }
        assert_eq!(bench.live().len(), allocations as usize);
        let (cluster, mut feed) = (NetworkView::of_cluster(&bench.state), NetworkFeed::new(WorkId(1)));
        let mut view = NetworkView::default();
        view.apply(feed.next(&cluster, is_trusted).unwrap());
        Self {
            bench,
            cluster,
            feed,
            view,
            is_trusted,
        }
    }

    /// Changes the health of a replica, and takes that to the node and to a replica's tables. Returns the bytes sent.
    fn change(&mut self, is_ready: bool) -> usize {
        let before = self.bench.state.clone();
        let replica = before.allocations_of_job(&key("p0")).next().unwrap();
        self.bench.report(replica, serving(replica, is_ready));
        assert!(self.cluster.follow(&before, &self.bench.state));
        let sent = serde_json::to_vec(&self.feed.next(&self.cluster, self.is_trusted).unwrap()).unwrap();
        self.view.apply(serde_json::from_slice(&sent).unwrap());
        let job = &before.version_of(replica).unwrap().job;
        assert_eq!(self.view.allocation_network(replica, job).unwrap().routes.len(), 2);
        sent.len()
    }
}

#[test]
fn a_change_sends_as_much_in_a_large_cluster_as_in_a_small_one() {
    let [small, large] = [100, 1_000].map(|allocations| LargeNetwork::new(allocations, true).change(true));
    assert!(large <= small + 8, "{small} and {large} bytes");
}

#[test]
#[ignore = "measures: cargo test -p revoada-scheduler --lib the_time_of_one_change -- --ignored --nocapture"]
#[allow(
    clippy::disallowed_types,
    reason = "the test measures the scheduler, which does not see this clock"
)]
fn the_time_of_one_change_of_the_network() {
    for is_trusted in [true, false] {
        let [small, large] = [100, 1_000].map(|allocations| {
            let mut network = LargeNetwork::new(allocations, is_trusted);
            let times = (0..501).map(|round| {
                let start = std::time::Instant::now();
                network.change(round % 2 == 0);
                start.elapsed()
            });
            let mut times: Vec<_> = times.collect();
            times.sort();
            times[times.len() / 2]
        });
        let ratio = large.div_duration_f64(small);
        println!("trusted {is_trusted}: {small:?} with 100 allocations, {large:?} with 1,000; ratio {ratio:.2}");
    }
}
