//! Nodes that recover, get another address, or listen on ports of the dynamic range.

use std::collections::BTreeSet;

use super::*;

const NODE: WorkId = WorkId(1);

fn with_attribute(mut machine: NodeFingerprint, name: &str, value: &str) -> NodeFingerprint {
    machine.attributes.insert(name.to_owned(), value.to_owned());
    machine
}

#[test]
fn a_failed_system_job_runs_again_each_time_that_its_node_recovers() {
    let without_engine = NodeFingerprint {
        drivers: BTreeMap::new(),
        ..machine(1)
    };
    for (before, recovered) in [
        (node_status(NODE, WorkNodeStatus::Down), machine(1)),
        (node_status(NODE, WorkNodeStatus::Disconnected), machine(1)),
        (join(1, without_engine), machine(1)),
        (join(1, machine(1)), with_attribute(machine(1), "started", "later")),
    ] {
        let mut bench = SchedulerBench::new(1);
        bench.send(run("logs", 1, &json!({"Type": "system"})));
        bench.report(&bench.live()[0], with_status(ClientStatus::Failed));
        bench.send(before);
        assert!(bench.live().is_empty());
        bench.send(join(1, recovered));
        bench.report(&bench.live()[0], with_status(ClientStatus::Failed));
        // Neither time, a new leader nor another node is a reason for a further attempt.
        bench.wait(600 * SECOND);
        bench.change_leader();
        bench.send(join(2, machine(2)));
        assert!(bench.live().iter().all(|one| one.node != NODE));
    }
}

#[test]
fn work_that_may_end_does_not_run_again_when_its_node_recovers() {
    let once = json!({"Type": "system", "group": {"Meta": {META_RESTART: "never"}}});
    for changes in [json!({"Type": "sysbatch"}), once] {
        let mut bench = SchedulerBench::new(1);
        bench.send(run("setup", 1, &changes));
        bench.report(&bench.live()[0], with_status(ClientStatus::Failed));
        bench.send(node_status(NODE, WorkNodeStatus::Down));
        bench.send(join(1, machine(1)));
        assert!(bench.live().is_empty());
    }
}

#[test]
fn the_update_of_a_system_job_goes_on_when_the_node_of_its_step_takes_no_more_allocations() {
    let ineligible = WorkCommand::SetEligible {
        node: NODE,
        eligible: false,
    };
    for closing in [node_status(NODE, WorkNodeStatus::Disconnected), ineligible] {
        let (mut bench, system) = (SchedulerBench::new(2), json!({"Type": "system"}));
        bench.send(run("logs", 1, &system));
        bench.send(run("logs", 1, &with_image(&system, "b")));
        let versions = |bench: &SchedulerBench| bench.live().iter().map(|one| one.job_version).sum::<u64>();
        assert_eq!(versions(&bench), 1);
        bench.send(closing);
        assert_eq!(versions(&bench), 2);
    }
}

#[test]
fn only_work_that_is_bound_to_a_former_address_is_replaced_and_it_stays_on_its_node() {
    let mut bench = SchedulerBench::new(1);
    for (name, kind, network, port) in [
        ("all", "service", "all", 1),
        ("batch", "batch", "", 2),
        ("loopback", "service", "loopback", 3),
        ("service", "service", "", 4),
        ("system", "system", "", 5),
    ] {
        let ports = json!([{"Label": "http", "Value": port, "HostNetwork": network}]);
        let on_first = json!([{"LTarget": "${meta.rack}", "Operand": "=", "RTarget": "r1"}]);
        let constraints = if kind == "system" { on_first } else { json!([]) };
        let group = json!({"Networks": [{"ReservedPorts": ports}]});
        bench.send(run(
            name,
            1,
            &json!({"Type": kind, "Constraints": constraints, "group": group}),
        ));
    }
    bench.converge();
    // The scheduler would otherwise choose this node, which is fuller.
    let small = NodeFingerprint {
        cpu_mhz: 100,
        memory_mb: 300,
        ..machine(2)
    };
    bench.send(join(2, small));
    let moved = NodeFingerprint {
        address: "10.9.9.9".to_owned(),
        ..machine(1)
    };
    bench.send(join(1, moved));
    bench.converge();
    let describe = |one: &Arc<Allocation>| {
        let age = if one.previous.is_some() { "new" } else { "old" };
        format!("{} {age} {} {}", one.job.name, one.node_name, one.ports[0].host_ip)
    };
    assert_eq!(
        bench.live().iter().map(describe).collect::<Vec<_>>(),
        [
            "all old n1 0.0.0.0",
            "batch old n1 10.0.0.1",
            "loopback old n1 127.0.0.1",
            "service new n1 10.9.9.9",
            "system new n1 10.9.9.9",
        ]
    );
}

#[test]
fn no_dynamic_port_is_one_on_which_a_node_of_the_machine_listens() {
    let mut bench = SchedulerBench::new(0);
    for (number, ports) in [(1, "7100,20000,25000"), (2, "25000,32000")] {
        let machine = with_attribute(machine(1), NodeFingerprint::RESERVED_PORTS, ports);
        bench.send(join(number, machine));
    }
    bench.change_leader();
    let ports = |count: usize| {
        let labels: Vec<_> = (0..count).map(|at| json!({"Label": format!("p{at}")})).collect();
        json!({"group": {"Networks": [{"DynamicPorts": labels}]}})
    };
    bench.send(run("most", 7, &ports(1_714)));
    bench.send(run("more", 1, &ports(1)));
    let live = bench.live();
    let given: BTreeSet<u16> = live.iter().flat_map(|one| &one.ports).map(|port| port.value).collect();
    let left: Vec<u16> = limits::DYNAMIC_PORTS.filter(|port| !given.contains(port)).collect();
    assert_eq!((left, live.len()), (vec![20_000, 25_000, 32_000], 7));
}
