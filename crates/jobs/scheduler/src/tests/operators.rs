//! Single rules, each with a table or a few commands.

use super::*;
use crate::placement::constraints::NodeCondition;

#[test]
fn each_operator_decides_as_in_nomad() {
    let node = WorkNode {
        fingerprint: machine(1),
        ..WorkNode::default()
    };
    for (left, operator, right, holds) in [
        ("${attr.kernel.name}", "=", "linux", true),
        ("${attr.none}", "=", "", false),
        ("${attr.none}", "!=", "x", true),
        ("${attr.none}", "is_not_set", "", true),
        ("${meta.rack}", "is_set", "", true),
        ("${node.trusted}", "=", "false", true),
        ("10", ">", "9", true),
        ("1.5", "<=", "1.25", false),
        ("b", ">=", "a", true),
        ("${meta.rack}", "regexp", "^r[0-9]$", true),
        ("a", "regexp", "(", false),
        ("a, b,c", "set_contains", "c,b", true),
        ("a,b", "set_contains", "b,d", false),
        ("a,b", "set_contains_any", "b,d", true),
        ("1.10.0", "version", ">= 1.9, < 2", true),
        ("1.3.0", "version", "~> 1.2", true),
        ("1.3.0", "version", "~> 1.2.3", false),
        ("1.3.0-beta1", "version", ">= 0.6.1", false),
        ("1.3.0-beta1", "semver", ">= 0.6.1", true),
        ("1.3.0-beta.2", "semver", "< 1.3.0-beta.10", true),
        ("1.3.0-rc1", "semver", ">= 1.3.0", false),
        ("x", "version", ">= 1", false),
        ("1", "version", ">=", false),
    ] {
        assert_eq!(
            NodeCondition::new(left, operator, right).holds_on(&node),
            holds,
            "{left} {operator} {right}"
        );
    }
}

#[test]
fn affinities_and_spreads_come_before_packing() {
    let in_first_rack = |changes: Value| {
        let mut bench = SchedulerBench::new(40);
        bench.send(run("web", 10, &changes));
        bench.live().iter().filter(|one| one.node.0 % 2 == 0).count()
    };
    let affinity = |weight: i32| json!({"Affinities": [{"LTarget": "${meta.rack}", "Operand": "=", "RTarget": "r0", "Weight": weight}]});
    let spread =
        |targets: Value| json!({"Spreads": [{"Attribute": "${meta.rack}", "Weight": 50, "SpreadTarget": targets}]});
    assert_eq!(in_first_rack(affinity(50)), 10);
    assert_eq!(in_first_rack(affinity(-50)), 0);
    assert_eq!(in_first_rack(spread(json!([]))), 5);
    assert_eq!(in_first_rack(spread(json!([{"Value": "r0", "Percent": 70}]))), 7);

    let mut bench = SchedulerBench::new(3);
    bench.send(run("a", 1, &json!({})));
    bench.send(run("b", 1, &json!({})));
    assert_eq!(bench.live()[0].node, bench.live()[1].node);
}

#[test]
fn a_report_keeps_only_what_the_job_declares() {
    let mut bench = SchedulerBench::new(2);
    let service =
        json!({"Name": "${NOMAD_JOB_NAME}-http", "Tags": ["n-${NOMAD_ALLOC_INDEX}", "on-${node.unique.name}"]});
    bench.send(run("web", 1, &json!({"group": {"Services": [service]}})));
    let allocation = bench.live()[0].clone();
    let event = TaskEvent {
        message: "\u{1b}é".repeat(5_000),
        ..TaskEvent::default()
    };
    let task = TaskState {
        events: vec![event; 100],
        ..TaskState::default()
    };
    let offer = |name: &str, tags: [&str; 2]| ServiceInstance {
        name: name.to_owned(),
        tags: tags.map(str::to_owned).into(),
        ..ServiceInstance::default()
    };
    let state = AllocationState {
        tasks: [("t".to_owned(), task.clone()), ("other".to_owned(), task)].into(),
        services: vec![
            offer("bank-http", ["n-0", "on-n1"]),
            offer("web-http", ["route=all", "on-n1"]),
        ],
        ..with_status(ClientStatus::Running)
    };
    let (before, other_node) = (bench.state.index(), WorkId(3 - allocation.node.0));
    bench.send(WorkCommand::Report {
        node: other_node,
        states: [(allocation.id, state.clone())].into(),
    });
    assert_eq!(bench.state.index(), before);

    bench.report(&allocation, state);
    let kept = &bench.live()[0].state;
    let events = &kept.tasks["t"].events;
    assert_eq!((kept.tasks.len(), events.len()), (1, limits::TASK_EVENTS_KEPT));
    assert!(events[0].message.len() <= limits::TASK_MESSAGE_BYTES_MAX && !events[0].message.contains('\u{1b}'));
    let services = bench.state.services(Some("default"));
    assert_eq!((services.len(), services[0].service.name.as_str()), (1, "web-http"));
    assert_eq!(services[0].service.tags, ["on-n1"]);
}

#[test]
fn a_fingerprint_is_bounded() {
    let mut bench = SchedulerBench::new(0);
    let meta = (0..1_000)
        .map(|number| (number.to_string(), "x".repeat(1_000)))
        .collect();
    bench.send(join(
        1,
        NodeFingerprint {
            meta,
            cpu_mhz: u64::MAX,
            address: "not an address".to_owned(),
            ..machine(1)
        },
    ));
    bench.send(run(
        "web",
        2,
        &json!({"task": {"Resources": {"Cores": u64::MAX, "MemoryMB": u64::MAX}}}),
    ));
    assert!(bench.stored.values().all(|record| record.len() < 200_000));
}

#[test]
fn a_node_that_becomes_untrusted_loses_the_work_that_requires_trust() {
    let mut bench = SchedulerBench::new(1);
    bench.send(run("any", 1, &json!({})));
    bench.send(run(
        "vault",
        1,
        &json!({"Constraints": [{"LTarget": "${node.trusted}", "Operand": "=", "RTarget": "true"}]}),
    ));
    bench.send(WorkCommand::RegisterNode {
        node: WorkId(1),
        name: "n1".to_owned(),
        trusted: false,
        fingerprint: machine(1),
    });
    assert_eq!(
        bench.live().iter().map(|one| one.name()).collect::<Vec<_>>(),
        ["any.g[0]"]
    );
}

#[test]
fn a_node_gets_only_the_variables_of_its_work() {
    let mut bench = SchedulerBench::new(1);
    let put = |path: &str, check_index| WorkCommand::PutVariable {
        key: key(path),
        items: [("k".to_owned(), "v".to_owned())].into(),
        check_index,
    };
    for path in [
        "nomad/jobs",
        "nomad/jobs/web/g/t",
        "nomad/jobs/web2",
        "nomad/jobs/web/h",
        "secret",
    ] {
        bench.send(put(path, Some(0)));
    }
    assert!(matches!(
        bench.try_send(put("secret", Some(0))),
        Err(WorkRefused::Conflict(_))
    ));
    assert!(matches!(
        bench.try_send(put("nomad/other", None)),
        Err(WorkRefused::Invalid(_))
    ));
    bench.send(run("web", 1, &json!({})));
    let variables = bench.state.assignment(WorkId(1)).variables;
    assert_eq!(
        variables.iter().map(|one| one.key.name.as_str()).collect::<Vec<_>>(),
        ["nomad/jobs", "nomad/jobs/web/g/t"]
    );
}

#[test]
fn a_namespace_with_a_live_job_cannot_be_deleted() {
    let mut bench = SchedulerBench::new(1);
    let job = registration(job_json("web", 1, &json!({"Namespace": "shop"})));
    let refusal = bench.try_send(WorkCommand::Register(job.clone())).unwrap_err();
    assert_eq!(refusal.to_string(), r#"job "web" is in nonexistent namespace "shop""#);
    bench.send(WorkCommand::Register(JobRegistration {
        create_namespace: true,
        ..job.clone()
    }));
    let delete = || WorkCommand::DeleteNamespace("shop".to_owned());
    assert!(
        bench
            .try_send(delete())
            .unwrap_err()
            .to_string()
            .contains("has non-terminal jobs")
    );
    bench.send(WorkCommand::Deregister {
        job: job.job.key(),
        purge: false,
        no_shutdown_delay: false,
        author: String::new(),
    });
    bench.send(delete());
    assert_eq!(bench.state.all::<JobRecord>().len(), 0);
}

#[test]
fn a_job_with_many_updates_keeps_a_bounded_history() {
    let mut bench = SchedulerBench::new(1);
    for number in 0..70 {
        bench.send(run("web", 1, &with_image(&json!({}), &number.to_string())));
        bench.converge();
    }
    assert_eq!(bench.state.all::<JobVersion>().len(), limits::JOB_VERSIONS_KEPT);
    assert_eq!(
        bench.state.all::<JobDeployment>().len(),
        limits::ENDED_DEPLOYMENTS_MAX + 1
    );
    assert_eq!(bench.allocations().len(), limits::ENDED_ALLOCATIONS_MAX + 2);
}

#[test]
fn a_drain_moves_nothing_during_its_pause_even_under_a_new_leader() {
    for deadline_ns in [-1, 0] {
        let mut bench = SchedulerBench::new(1);
        bench.send(run("web", 1, &json!({})));
        bench.send(join(2, machine(2)));
        bench.converge();
        let drain = NodeDrain {
            deadline_ns,
            pause_ns: SECOND,
            ..NodeDrain::default()
        };
        bench.send(WorkCommand::Drain {
            node: WorkId(1),
            drain: Some(drain),
            mark_eligible: false,
        });
        bench.change_leader();
        bench.wait(SECOND - 1);
        assert_eq!(bench.live()[0].node, WorkId(1));
        bench.wait(1);
        bench.converge();
        assert_eq!(bench.live()[0].node, WorkId(2));
        assert_eq!(bench.state.get::<WorkNode>(&WorkId(1)).unwrap().drain, None);
    }
}

#[test]
fn a_progress_deadline_that_passed_without_a_leader_restarts() {
    let mut bench = SchedulerBench::new(1);
    let reverts = json!({"group": {"Update": {"AutoRevert": true}}});
    bench.send(run("web", 1, &reverts));
    bench.converge();
    bench.send(run("web", 1, &with_image(&reverts, "b")));
    let version = |bench: &SchedulerBench| bench.state.newest_version(&key("web")).unwrap().version;
    bench.now_ns += 3_600 * SECOND;
    bench.change_leader();
    bench.wait(300 * SECOND);
    // One that has not passed stays as it is.
    bench.change_leader();
    bench.wait(300 * SECOND - 1);
    assert_eq!(version(&bench), 1);
    bench.wait(1);
    assert_eq!(version(&bench), 2);
}

#[test]
fn the_progress_deadline_waits_for_the_turn_of_a_first_start() {
    let report = |bench: &mut SchedulerBench, kind: &str, restarts: u32| {
        let (allocation, mut task) = (bench.live().remove(0), crate::TaskState::default());
        task.events.push(crate::TaskEvent {
            kind: kind.to_owned(),
            ..crate::TaskEvent::default()
        });
        task.restarts = restarts;
        let tasks = allocation.reserved.keys().map(|name| (name.clone(), task.clone()));
        let state = AllocationState {
            tasks: tasks.collect(),
            ..AllocationState::default()
        };
        bench.report(&allocation, state);
    };
    let fails_within = |bench: &mut SchedulerBench, seconds: u64| {
        bench.wait(seconds * SECOND);
        bench.state.active_deployment(&key("web")).is_none()
    };
    let mut bench = SchedulerBench::new(1);
    bench.send(run("web", 1, &json!({})));
    let mut crashing = bench.clone();
    report(&mut crashing, crate::QUEUED_EVENT, 1);
    assert!(fails_within(&mut crashing, 600));

    report(&mut bench, crate::QUEUED_EVENT, 0);
    assert!(!fails_within(&mut bench, 1_790));
    report(&mut bench, "Started", 0);
    assert!(!fails_within(&mut bench, 599));
    assert!(fails_within(&mut bench, 1));
}

#[test]
fn work_that_was_stopped_since_a_snapshot_runs_again_after_the_restore() {
    let report = json!({"status": ClientStatus::Complete, "description": "Done (interrupted)"});
    let interrupted: AllocationState = serde_json::from_value(report).unwrap();
    for kind in ["system", "sysbatch", "batch", "service"] {
        for exclusive in ["false", "true"] {
            let mut bench = SchedulerBench::new(1);
            bench.send(run("work", 1, &json!({"Type": kind, "Meta": {"exclusive": exclusive}})));
            bench.converge();
            let (mut restored, old) = (bench.clone(), bench.live().remove(0));
            bench.send(stop("work", false));
            bench.report(&old, interrupted.clone());
            assert!(bench.live().is_empty(), "{kind}");
            assert_eq!(
                bench.state.get::<crate::Allocation>(&old.id).unwrap().state.description,
                "Done"
            );
            restored.change_leader();
            restored.report(&old, interrupted.clone());
            let replaced: Vec<_> = restored.live().iter().map(|new| new.previous).collect();
            assert_eq!(replaced, [Some(old.id)], "{kind}");
        }
    }
}

#[test]
fn an_allocation_of_a_failed_deployment_stays_given_up_after_garbage_collection() {
    let mut bench = SchedulerBench::new(2);
    bench.send(run("web", 1, &json!({})));
    let first = bench.live()[0].clone();
    bench.report(&first, with_status(ClientStatus::Failed));
    bench.send(WorkCommand::Fail(first.deployment.unwrap()));
    bench.send(WorkCommand::CollectGarbage);
    bench.change_leader();
    assert_eq!(bench.live(), []);
    bench.send(WorkCommand::Evaluate {
        job: key("web"),
        force_reschedule: true,
    });
    assert_eq!(bench.live()[0].previous, Some(first.id));
}

#[test]
fn a_replacement_beside_canaries_is_updated_in_place_at_once() {
    let canary = json!({"group": {"Update": {"Canary": 1}}});
    let mut bench = SchedulerBench::new(1);
    bench.send(run("web", 1, &canary));
    bench.converge();
    bench.send(join(2, machine(2)));
    // The tasks stay the same, so only the node of an allocation makes it outdated.
    let on_second = json!({"Constraints": [{"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": "n2"}]});
    bench.send(run("web", 1, &merged(canary, &on_second)));
    let live = |bench: &SchedulerBench| {
        Vec::from_iter(bench.live().iter().map(|one| (one.node.0, one.job_version, one.canary)))
    };
    assert_eq!(live(&bench), [(1, 0, false), (2, 1, true)]);
    bench.send(node_status(WorkId(1), WorkNodeStatus::Down));
    assert_eq!(live(&bench), [(2, 1, true), (2, 1, false)]);
}

#[test]
fn a_drain_continues_when_an_update_replaces_the_instance_that_it_waits_for() {
    let live = |bench: &SchedulerBench| Vec::from_iter(bench.live().iter().map(|one| (one.node.0, one.job_version)));
    let mut bench = SchedulerBench::new(1);
    bench.send(run("web", 2, &json!({})));
    bench.converge();
    bench.send(join(2, machine(2)));
    bench.send(drain(WorkId(1), 600));
    assert_eq!(live(&bench), [(2, 0), (1, 0)]);
    bench.send(run("web", 2, &with_image(&json!({}), "b")));
    assert_eq!(live(&bench), [(2, 1), (2, 1)]);
}
