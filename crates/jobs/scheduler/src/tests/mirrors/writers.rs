//! The writers of mirrored volumes spread again after a node has returned.

use super::*;

const JOBS: [&str; 3] = ["a", "b", "c"];

fn with_databases(nodes: u128, copies: u32) -> MirrorBench {
    let mut cluster = MirrorBench::new(nodes);
    for name in JOBS {
        let db = service("db", &[name], &format!("{name} size=1GiB copies={copies}"));
        cluster.run(run(
            name,
            1,
            &json!({"Meta": {META_GROUP_NAMES: "true"}, "TaskGroups": [db]}),
        ));
    }
    cluster
}

/// Follows the steps as the command does, and returns the services that have restarted.
fn rebalance(cluster: &mut MirrorBench) -> Vec<String> {
    let mut restarted = Vec::new();
    for job in JOBS.map(key) {
        while let RebalanceStep::MoveWriter {
            volume, to, services, ..
        } = cluster.bench.state.writer_rebalance_step(&job)
        {
            let (volume, to) = (key(&volume), Some(WorkId(to[1..].parse().unwrap())));
            cluster.bench.send(command(MirrorCommand::Move { volume, to }));
            let step = cluster.bench.state.writer_rebalance_step(&job);
            assert!(matches!(step, RebalanceStep::Waiting { .. }), "{step:?}");
            cluster.converge();
            restarted.extend(services);
            assert!(restarted.len() <= JOBS.len(), "the steps do not end");
        }
        assert_eq!(cluster.bench.state.writer_rebalance_step(&job), RebalanceStep::Done);
    }
    restarted
}

fn hosts(cluster: &MirrorBench) -> Vec<u128> {
    let mut hosts = Vec::from_iter(cluster.hosts().iter().map(|node| node.0));
    hosts.sort_unstable();
    hosts
}

#[test]
fn one_writer_moves_to_the_node_that_has_returned() {
    let mut cluster = with_databases(3, 3);
    assert_eq!((hosts(&cluster), rebalance(&mut cluster).len()), (vec![1, 2, 3], 0));
    cluster.power_off(WorkId(2));
    assert_eq!(rebalance(&mut cluster).len(), 0);
    cluster.power_on(WorkId(2));
    assert_eq!(cluster.bench.state.rebalance_step(&key("a")), RebalanceStep::Done);
    let restarted = rebalance(&mut cluster);
    assert!(restarted.len() == 1 && restarted[0].ends_with("/db"), "{restarted:?}");
    assert_eq!(hosts(&cluster), [1, 2, 3]);
}

#[test]
fn a_new_node_gets_a_writer_only_if_it_can_run_the_service() {
    let mut cluster = with_databases(2, 2);
    let mut small = capable(3);
    small.memory_mb = 1;
    cluster.run(join(3, small));
    assert_eq!(rebalance(&mut cluster).len(), 0);
    cluster.power_on(WorkId(3));
    assert_eq!((rebalance(&mut cluster).len(), hosts(&cluster)), (1, vec![1, 2, 3]));
}
