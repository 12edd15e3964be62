//! Drains leave work running that cannot move, and replicas spread again after a node has returned.

use super::*;

fn cordon(node: WorkId, cordoned: bool) -> WorkCommand {
    WorkCommand::Cordon { node, cordoned }
}

fn nodes_of(bench: &SchedulerBench) -> Vec<u128> {
    let mut nodes: Vec<u128> = bench.live().iter().map(|one| one.node.0).collect();
    nodes.sort_unstable();
    nodes
}

#[test]
fn work_with_data_runs_until_the_deadline_of_either_drain_and_says_why() {
    for (is_cordon, deadline_s) in [(true, 3_600), (false, 60)] {
        let mut bench = SchedulerBench::new(2);
        bench.send(run("db", 1, &json!({"group": {"EphemeralDisk": {"Sticky": true}}})));
        bench.converge();
        let first = bench.live()[0].clone();
        bench.send(if is_cordon {
            cordon(first.node, true)
        } else {
            drain(first.node, 60)
        });
        bench.wait((deadline_s - 1) * SECOND);
        bench.converge();
        let [live] = &bench.live()[..] else {
            panic!("it was stopped")
        };
        assert_eq!(live.id, first.id);
        let reason = &live.desired_description;
        assert!(reason.starts_with("cannot move: its data is on this node"), "{reason}");
        bench.wait(2 * SECOND);
        assert!(bench.live().is_empty());
    }
}

#[test]
fn work_without_another_node_stays_until_one_joins_or_the_drain_ends() {
    let mut bench = SchedulerBench::new(1);
    bench.send(run("web", 1, &json!({})));
    bench.converge();
    let first = bench.live()[0].clone();
    bench.send(cordon(first.node, true));
    assert!(bench.live()[0].desired_description.contains("no other node"));
    bench.send(cordon(first.node, false));
    assert_eq!(
        (bench.live()[0].id, &*bench.live()[0].desired_description),
        (first.id, "")
    );
    bench.send(cordon(first.node, true));
    bench.change_leader();
    bench.send(join(2, machine(2)));
    bench.converge();
    assert_eq!(nodes_of(&bench), [2]);
}

/// Follows the steps as the command does, and returns the number of moves.
fn rebalance(bench: &mut SchedulerBench, job: &str) -> usize {
    for moves in 0..20 {
        let RebalanceStep::Move { allocation, .. } = bench.state.rebalance_step(&key(job)) else {
            assert_eq!(bench.state.rebalance_step(&key(job)), RebalanceStep::Done);
            return moves;
        };
        let no_shutdown_delay = false;
        bench.send(WorkCommand::StopAllocation {
            allocation,
            no_shutdown_delay,
        });
        let step = bench.state.rebalance_step(&key(job));
        assert!(matches!(step, RebalanceStep::Waiting { .. }), "{step:?}");
        bench.converge();
    }
    panic!("the steps do not end");
}

#[test]
fn replicas_spread_again_one_at_a_time_after_a_node_has_returned() {
    let mut bench = SchedulerBench::new(3);
    bench.send(run("web", 6, &json!({})));
    assert_eq!(bench.state.rebalance_step(&key("web")), RebalanceStep::Deploying);
    bench.converge();
    assert_eq!(nodes_of(&bench), [1, 1, 2, 2, 3, 3]);
    bench.send(node_status(WorkId(3), WorkNodeStatus::Down));
    bench.converge();
    assert_eq!(rebalance(&mut bench, "web"), 0);
    bench.send(join(3, machine(3)));
    bench.converge();
    assert_eq!(nodes_of(&bench), [1, 1, 1, 2, 2, 2]);
    assert_eq!(rebalance(&mut bench, "web"), 2);
    assert_eq!(nodes_of(&bench), [1, 1, 2, 2, 3, 3]);
}

#[test]
fn replicas_with_data_or_a_constraint_are_not_spread() {
    let on_first = json!({"Constraints": [{"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": "n1"}]});
    for changes in [json!({"group": {"EphemeralDisk": {"Sticky": true}}}), on_first] {
        let mut bench = SchedulerBench::new(1);
        bench.send(run("web", 3, &changes));
        bench.converge();
        bench.send(join(2, machine(2)));
        assert_eq!(rebalance(&mut bench, "web"), 0, "{changes}");
    }
}
