//! Several replicas that write to one mirrored volume.

use super::*;

fn web(count: u32, image: &str) -> WorkCommand {
    let mut group = merged(service("web", &["data"], "data size=1GiB"), &json!({"Count": count}));
    group["Tasks"][0]["Config"]["image"] = image.into();
    compose(&[group])
}

fn with_replicas() -> MirrorBench {
    let mut cluster = MirrorBench::new(3);
    cluster.run(web(3, "a"));
    assert_eq!(cluster.hosts(), [cluster.writer(); 3]);
    cluster
}

#[test]
fn replicas_fail_over_together() {
    let mut cluster = with_replicas();
    let standby = cluster.standby();
    cluster.power_off(cluster.writer());
    assert_eq!((cluster.writer(), cluster.hosts()), (standby, vec![standby; 3]));
}

#[test]
fn replicas_leave_a_drained_node_together_and_follow_a_move() {
    let mut cluster = with_replicas();
    let (first, second) = (cluster.writer(), cluster.standby());
    cluster.run(drain(first, 0));
    assert_eq!((cluster.writer(), cluster.hosts()), (second, vec![second; 3]));

    let (volume, third) = (key("data"), WorkId(6 - first.0 - second.0));
    cluster.run(command(MirrorCommand::Move {
        volume,
        to: Some(third),
    }));
    assert_eq!((cluster.writer(), cluster.hosts()), (third, vec![third; 3]));
}

#[test]
fn a_rebalance_leaves_them_together() {
    let step = with_replicas().bench.state.rebalance_step(&key("shop"));
    assert_eq!(step, RebalanceStep::Done);
}

#[test]
fn one_of_two_replicas_serves_throughout_an_update_and_the_volume_stays_mounted() {
    let mut cluster = MirrorBench::new(3);
    cluster.run(web(1, "a"));
    cluster.run(web(2, "a"));
    let (writer, epoch) = (cluster.writer(), cluster.mirror().record.epoch);
    cluster.bench.send(web(2, "b"));
    for _ in 0..10 {
        for one in cluster.bench.allocations().iter().filter(|one| one.may_run()) {
            assert!(cluster.bench.live().iter().any(|one| one.verdict() == Some(true)));
            cluster.bench.report(one, obedient(one));
            cluster.play_copies(writer);
        }
    }
    let newest = cluster.bench.state.newest_version(&key("shop")).unwrap().version;
    assert!(cluster.bench.live().iter().all(|one| one.job_version == newest));
    assert_eq!(
        (cluster.hosts(), cluster.mirror().record.epoch),
        (vec![writer; 2], epoch)
    );
}
