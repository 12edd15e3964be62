//! Routes, and the replicas behind them.

use super::*;

pub(super) fn settings(is_enabled: bool) -> WorkCommand {
    WorkCommand::Ingress(IngressCommand::Configure(IngressRecord {
        is_enabled,
        http_port: 80,
        https_port: 443,
        domain: "internal".to_owned(),
        ..IngressRecord::default()
    }))
}

fn cluster(nodes: u128, is_enabled: bool) -> SchedulerBench {
    let mut bench = SchedulerBench::new(nodes);
    bench.send(settings(is_enabled));
    bench
}

fn service(ports: &[&str], image: &str) -> Value {
    let changes = json!({"Meta": {META_GROUP_NAMES: "true"}, "group": {"Ingress": {"Ports": ports}}});
    with_image(&changes, image)
}

impl SchedulerBench {
    fn withdrawn(&self) -> Vec<WorkId> {
        let all = self.allocations().into_iter();
        all.filter(|one| one.ingress.withdrawn_ns.is_some())
            .map(|one| one.id)
            .collect()
    }

    fn live_versions(&self) -> Vec<u64> {
        let mut versions: Vec<u64> = self.live().iter().map(|one| one.job_version).collect();
        versions.sort_unstable();
        versions
    }

    pub(super) fn refusal_of(&mut self, command: WorkCommand) -> String {
        self.try_send(command).unwrap_err().to_string()
    }
}

#[test]
fn a_job_from_before_the_upgrade_gets_its_routes_when_the_ingress_is_enabled() {
    // The job `old` has a label of Traefik with the rule Host(`${NOMAD_JOB_ID}.test`).
    let mut bench = SchedulerBench::of_old_records(include_str!("../../testdata/0.7.0/ingress.txt"));
    bench.change_leader();
    assert!(bench.state.route_plan().http.is_empty());
    bench.send(settings(true));
    bench.change_leader();
    assert_eq!(bench.state.route_plan().http[0].route.host.name(), "old.test");
}

#[test]
fn a_route_or_a_port_of_another_job_is_refused_until_that_stops() {
    let mut bench = cluster(1, true);
    bench.send(run("first", 1, &service(&["a.test:80", "5432:5432"], "a")));
    let on_host = |port: u16| json!({"group": {"Networks": [{"ReservedPorts": [{"Label": "p", "Value": port}]}]}});
    bench.send(run("plain", 1, &on_host(6_000)));
    for (changes, named) in [
        (service(&["a.test:81"], "a"), "\"first\""),
        (service(&["5432:1"], "a"), "\"first\""),
        (on_host(5_432), "\"first\""),
        (service(&["6000:1"], "a"), "\"plain\""),
        (on_host(443), "the ingress's own"),
    ] {
        let refusal = bench.refusal_of(run("second", 1, &changes));
        assert!(refusal.contains(named), "{refusal}");
    }
    bench.send(stop("first", false));
    bench.send(run("second", 1, &service(&["a.test:81", "5432:1"], "a")));
    bench.send(stop("second", true));
    bench.send(stop("first", true));
    assert_eq!(bench.state.all::<RouteRecord>().len(), 0);
}

#[test]
fn a_low_port_opens_only_for_a_submission_with_host_access() {
    let mut bench = cluster(1, false);
    let submit = |has_host_access| {
        WorkCommand::Register(JobRegistration {
            has_host_access,
            ..registration(job_json("ssh", 1, &service(&["22:22"], "a")))
        })
    };
    bench.send(submit(true));
    bench.send(submit(false));
    bench.send(settings(true));
    assert!(bench.state.route_plan().ports.is_empty());
    assert!(bench.refusal_of(submit(false)).contains("host access"));
    bench.send(submit(true));
    bench.change_leader();
    assert_eq!(bench.state.route_plan().ports.len(), 1);
}

#[test]
fn every_kind_of_stop_waits_for_the_release_or_its_time_limit() {
    let stop_first = merged(service(&["80"], "b"), &json!({"group": {"UpdateOrder": "stop-first"}}));
    for case in 0..5 {
        let mut bench = cluster(2, true);
        bench.send(run("shop", 2, &service(&["80"], "a")));
        bench.converge();
        bench.send(match case {
            0 => run("shop", 2, &stop_first),
            1 => run("shop", 1, &service(&["80"], "a")),
            2 => drain(bench.live()[0].node, 3_600),
            _ => stop("shop", case == 3),
        });
        let withdrawn = bench.withdrawn();
        let is_due = |bench: &SchedulerBench| bench.state.get::<Allocation>(&withdrawn[0]).unwrap().is_due_to_stop();
        bench.change_leader();
        bench.wait(WITHDRAWAL_NS_MAX - SECOND);
        assert!(!is_due(&bench), "case {case}");
        if case % 2 == 0 {
            bench.send(WorkCommand::Ingress(IngressCommand::Release(withdrawn.clone())));
        } else {
            bench.wait(SECOND);
        }
        assert!(is_due(&bench), "case {case}");
    }
    let mut disabled = cluster(1, false);
    disabled.send(run("shop", 1, &service(&["80"], "a")));
    disabled.converge();
    disabled.send(stop("shop", false));
    assert_eq!(disabled.withdrawn(), []);
}

#[test]
fn a_routed_replica_stops_only_after_its_successor_is_healthy() {
    let mut bench = cluster(1, true);
    bench.send(run("shop", 2, &service(&["a.test:8080", "5432:5432"], "a")));
    bench.converge();
    bench.send(run("shop", 2, &service(&["a.test:8080", "5432:5432"], "b")));
    bench.change_leader();
    assert_eq!((bench.live_versions(), bench.withdrawn()), (vec![0, 0, 1], vec![]));
    let new = bench.live().into_iter().find(|one| one.job_version == 1).unwrap();
    assert_eq!(new.ingress.awaited_ports, [8_080]);
    bench.report(&new, obedient(&new));
    assert_eq!(
        (bench.live_versions(), bench.withdrawn()),
        (vec![0, 1, 1], Vec::from_iter(new.previous))
    );
    bench.converge();
    assert_eq!(bench.live_versions(), [1, 1]);
    assert!(bench.state.newest_version(&key("shop")).unwrap().stable);
}

#[test]
fn a_failed_start_first_update_keeps_the_old_replica_through_its_rollback() {
    let mut bench = cluster(1, false);
    let job = |image| {
        merged(
            service(&[], image),
            &json!({"group": {"UpdateOrder": "start-first", "Update": {"AutoRevert": true}}}),
        )
    };
    bench.send(run("shop", 1, &job("a")));
    bench.converge();
    let old = bench.live()[0].id;
    bench.send(run("shop", 1, &job("b")));
    let new = bench.live().into_iter().find(|one| one.id != old).unwrap();
    let mut state = obedient(&new);
    state.health.as_mut().unwrap().healthy = false;
    bench.report(&new, state);
    bench.converge();
    let live = bench.live();
    assert!(
        matches!(&live[..], [one] if (one.id, one.job_version, one.next) == (old, 2, None)),
        "{live:?}"
    );
}

#[test]
fn a_fixed_port_or_a_volume_makes_an_update_stop_first() {
    let port = json!({"group": {"Networks": [{"ReservedPorts": [{"Label": "p", "Value": 6_000}]}]}});
    let volume = json!({"task": {"Config": {"mount": [{"type": "volume", "source": "rows", "target": "/data"}]}}});
    for changes in [port, volume] {
        let mut bench = cluster(1, true);
        bench.send(run("shop", 1, &merged(service(&["80"], "a"), &changes)));
        bench.converge();
        bench.send(run("shop", 1, &merged(service(&["80"], "b"), &changes)));
        assert_eq!((bench.live_versions(), bench.withdrawn().len()), (vec![], 1));
        bench.converge();
        assert_eq!(bench.live_versions(), [1]);
    }
}
