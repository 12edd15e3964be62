//! The forecast of an outage names what stops, and why.

use super::*;

pub(super) fn outage(nodes: &[WorkId], kind: OutageKind) -> Outage {
    let nodes = nodes.iter().copied().collect();
    Outage { nodes, kind }
}

impl MirrorBench {
    pub(super) fn forecast(&self, nodes: &[WorkId], kind: OutageKind) -> Vec<ServiceForecast> {
        self.bench.state.forecast(&outage(nodes, kind), self.bench.now_ns)
    }

    /// Returns the forecast of the only service for the death of the node of its first replica.
    fn loss_of_host(&self) -> ServiceForecast {
        let [forecast] = self.forecast(&self.hosts()[..1], OutageKind::Death).try_into().unwrap();
        forecast
    }
}

fn running(job: WorkCommand) -> MirrorBench {
    let mut cluster = MirrorBench::new(3);
    cluster.run(job);
    cluster
}

fn reasons_of(cause: Option<OutageCause>) -> Vec<String> {
    let Some(OutageCause::NoNode { metrics, .. }) = cause else {
        panic!("{cause:?}")
    };
    let reasons = metrics.constraint_filtered.into_keys();
    reasons.chain(metrics.dimension_exhausted.into_keys()).collect()
}

#[test]
fn a_constraint_a_port_or_the_lack_of_memory_prevents_a_takeover() {
    let name = json!({"Constraints": [{"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": "n2"}]});
    let port = json!({"group": {"Networks": [{"ReservedPorts": [{"Label": "http", "Value": 80}]}]}});
    let memory = json!({"task": {"Resources": {"MemoryMB": 3_000}}});
    for (changes, count, reason) in [
        (name, 1, "${node.unique.name} = n2"),
        (port, 3, "network: reserved port collision http=80"),
        (memory, 3, "memory"),
    ] {
        let forecast = running(run("web", count, &changes)).loss_of_host();
        assert_eq!((forecast.lost, forecast.left), (1, count - 1));
        assert_eq!(reasons_of(forecast.cause), [reason]);
    }
    let free = running(run("web", 1, &json!({}))).loss_of_host();
    assert_eq!((free.left, free.heirs.len(), free.cause), (1, 1, None));
}

#[test]
fn an_ordinary_volume_stops_its_service_only_with_its_own_node() {
    let cluster = running(compose(&[service("db", &["data"], "")]));
    let cause = OutageCause::Data {
        volumes: vec!["data".to_owned()],
        image_folders: Vec::new(),
        paths: Vec::new(),
    };
    let forecast = cluster.loss_of_host();
    assert_eq!((forecast.left, forecast.cause), (0, Some(cause)));
    let other = WorkId(cluster.hosts()[0].0 % 3 + 1);
    assert_eq!(cluster.forecast(&[other], OutageKind::Death), []);
}

#[test]
fn a_mirrored_volume_saves_its_service_once_a_copy_is_in_sync_on_a_node_with_room() {
    let mut cluster = MirrorBench::new(3);
    cluster.are_resyncs_held = true;
    cluster.run(compose(&[database()]));
    let early = cluster.loss_of_host();
    assert_eq!(
        (early.cause, early.awaits_copy),
        (Some(OutageCause::NoCopy("data".to_owned())), true)
    );

    cluster.are_resyncs_held = false;
    cluster.converge();
    let (saved, standby) = (cluster.loss_of_host(), cluster.standby());
    assert_eq!((saved.cause, saved.heirs), (None, [format!("n{}", standby.0)].into()));
    assert_eq!(cluster.forecast(&[standby], OutageKind::Death), []);

    let mut small = capable(standby.0);
    small.memory_mb = 1;
    cluster.run(join(standby.0, small));
    assert_eq!(reasons_of(cluster.loss_of_host().cause), ["memory"]);
}

#[test]
fn writes_that_wait_for_two_copies_stop_with_either_node() {
    let cluster = running(compose(&[service("db", &["data"], "data size=1GiB min_copies=2")]));
    for node in cluster.in_sync() {
        let [forecast] = cluster.forecast(&[node], OutageKind::Death).try_into().unwrap();
        let is_short = matches!(forecast.cause, Some(OutageCause::TooFewCopies { min_copies: 2, .. }));
        assert!(is_short && forecast.left == 0, "{forecast:?}");
    }
}

#[test]
fn without_a_majority_nothing_is_replaced_and_mirrored_services_stop_everywhere() {
    let mut cluster = MirrorBench::with_database(3);
    let other = cluster.standby();
    cluster.run(run("web", 3, &json!({})));
    let forecasts = cluster.forecast(&[other], OutageKind::DeathOfMajority);
    let outcomes = Vec::from_iter(forecasts.into_iter().map(|one| (one.lost, one.left, one.cause)));
    let cause = Some(OutageCause::NoMajority);
    assert_eq!(outcomes, [(0, 0, cause.clone()), (1, 2, cause)]);
}

#[test]
fn work_that_waits_for_its_old_replica_survives_a_drain_and_no_death() {
    let resource = JobResource {
        kind: "StatefulSet".to_owned(),
        ..JobResource::default()
    };
    let cluster = running(WorkCommand::Register(JobRegistration {
        resource: Some(resource),
        ..registration(job_json("set", 1, &json!({})))
    }));
    assert_eq!(cluster.loss_of_host().cause, Some(OutageCause::UnconfirmedEnd));
    let [drained] = cluster
        .forecast(&cluster.hosts(), OutageKind::Drain)
        .try_into()
        .unwrap();
    assert_eq!((drained.left, drained.cause), (1, None));
}

#[test]
fn a_global_service_stops_only_with_its_last_node() {
    let cluster = running(run("agent", 1, &json!({"Type": "system"})));
    let one = cluster.loss_of_host();
    assert_eq!((one.left, one.cause), (2, None));
    let [all] = cluster
        .forecast(&cluster.hosts(), OutageKind::Death)
        .try_into()
        .unwrap();
    assert_eq!((all.left, all.cause), (0, Some(OutageCause::LastNode)));
}

#[test]
#[ignore = "measures: cargo test --release -p revoada-scheduler the_forecasts_of_a_hundred -- --ignored --nocapture"]
#[allow(
    clippy::disallowed_types,
    reason = "the test measures the scheduler, which does not see this clock"
)]
fn the_forecasts_of_a_hundred_nodes_with_a_thousand_replicas() {
    let project = |number: u32, services: Vec<Value>| {
        let changes = json!({"Meta": {META_GROUP_NAMES: "true"}, "TaskGroups": services});
        run(&format!("job-{number}"), 1, &changes)
    };
    let web = |name: &str, count: u32| merged(service(name, &[], ""), &json!({"Count": count}));
    let db = |number: u32, is_mirrored: bool| {
        let name = format!("data-{number}");
        let mirrors = is_mirrored.then(|| format!("{name} size=64MiB"));
        service("db", &[&name], &mirrors.unwrap_or_default())
    };
    let shops = |is_mirrored| (0..200).map(move |at| project(at, vec![db(at, is_mirrored), web("web", 4)]));
    let services = Vec::from_iter((0..100).map(|at| web(&format!("web-{at}"), 10)));
    for (name, jobs) in [
        ("one service", vec![project(0, vec![web("web", 1_000)])]),
        ("one job of 100 services", vec![project(0, services)]),
        (
            "1,000 jobs with a volume",
            (0..1_000).map(|at| project(at, vec![db(at, false)])).collect(),
        ),
        ("200 jobs with a volume", shops(false).collect()),
        ("200 jobs with a mirrored volume", shops(true).collect()),
    ] {
        let mut cluster = MirrorBench::new(100);
        for job in jobs {
            cluster.bench.state.execute(job, cluster.bench.now_ns).unwrap();
        }
        cluster.bench.settle();
        // One report for each node is much faster than one for each replica.
        for node in (1..=100).map(WorkId) {
            let state = &mut cluster.bench.state;
            let states = state
                .allocations_of_node(node)
                .map(|one| (one.id, obedient(one)))
                .collect();
            let of_engine = crate::tests::properties::engine_report(state, node);
            let of_engine = (state.all::<MirroredVolume>().len() == 0).then_some(of_engine);
            for report in of_engine.into_iter().chain([WorkCommand::Report { node, states }]) {
                state.execute(report, cluster.bench.now_ns).unwrap();
            }
        }
        cluster.bench.settle();
        if cluster.bench.state.all::<MirroredVolume>().len() > 0 {
            cluster.converge();
        }
        println!("{name}:");
        assert_eq!(cluster.bench.live().len(), 1_000);
        let start = std::time::Instant::now();
        let forecasts = (1..=100).flat_map(|node| cluster.forecast(&[WorkId(node)], OutageKind::Death));
        let (lost, stopped) = forecasts.fold((0, 0), |sums, one| {
            (sums.0 + one.lost, sums.1 + one.replicas - one.left)
        });
        println!(
            "  {:?} for the death of each node; {stopped} replicas stop",
            start.elapsed()
        );
        assert_eq!(lost, 1_000);
    }
}
