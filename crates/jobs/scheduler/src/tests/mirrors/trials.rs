//! Nodes that have not shown that they can mount a volume, or cannot.

use super::*;

fn with_check(node: WorkId, name: &str, state: MachineCheckState) -> WorkCommand {
    let mut machine = capable(node.0);
    machine.set_check(&MachineCheck::new(name, state, "no loop device"));
    join(node.0, machine)
}

fn with_trial(node: WorkId, state: MachineCheckState) -> WorkCommand {
    with_check(node, MachineCheck::MOUNT, state)
}

#[test]
fn a_running_trial_delays_a_copy_and_refuses_no_job() {
    let mut cluster = MirrorBench::new(0);
    cluster.run(with_trial(WorkId(1), MachineCheckState::Running));
    cluster.run(with_trial(WorkId(2), MachineCheckState::Running));
    cluster.run(compose(&[database()]));
    assert_eq!(cluster.hosts(), []);
    cluster.run(with_trial(WorkId(1), MachineCheckState::Passed));
    assert_eq!(cluster.in_sync(), [WorkId(1)]);
    assert!(cluster.summary().problem.unwrap().contains("n2 is still mounting"));
    cluster.run(with_trial(WorkId(2), MachineCheckState::Passed));
    assert_eq!(cluster.in_sync().len(), 2);
}

#[test]
fn only_a_failed_mount_prevents_new_copies_and_it_removes_none() {
    let mut cluster = MirrorBench::new(1);
    cluster.run(with_trial(WorkId(2), MachineCheckState::Failed));
    let refusal = cluster.refusal(compose(&[database()]));
    assert!(
        refusal.contains("n2 cannot mount a trial volume (no loop device"),
        "{refusal}"
    );
    cluster.run(with_check(WorkId(2), MachineCheck::MODULES, MachineCheckState::Failed));
    cluster.run(compose(&[database()]));
    let (allocation, copies, standby) = (cluster.bench.live()[0].id, cluster.in_sync(), cluster.standby());
    assert_eq!(copies.len(), 2);

    cluster.power_on(WorkId(3));
    for node in &copies {
        cluster.run(with_trial(*node, MachineCheckState::Failed));
    }
    cluster.bench.wait(3_600 * SECOND);
    cluster.run(compose(&[database()]));
    assert_eq!((cluster.bench.live()[0].id, cluster.in_sync()), (allocation, copies));
    let (volume, to) = (key("data"), Some(standby));
    assert!(
        cluster
            .refusal(command(MirrorCommand::Move { volume, to }))
            .contains("trial volume")
    );
    cluster.power_off(cluster.writer());
    assert_eq!(cluster.hosts(), [standby], "its copy is the last resort");
}

#[test]
fn a_volume_cannot_be_mounted_until_some_writer_has_mounted_it() {
    let mut cluster = MirrorBench::with_database(2);
    let (writer, standby) = (cluster.writer(), cluster.standby());
    let condition = |cluster: &MirrorBench| {
        let state = &cluster.bench.state;
        let summaries = state.volume_summaries(state.all::<VolumeRecord>());
        (summaries[0].condition(), state.troubled_mirrors().unmountable)
    };
    cluster.stuck_mounts = [(writer, Some("I/O error")), (standby, None)].into();
    cluster.converge();
    assert_eq!(condition(&cluster), (VolumeCondition::CannotMount, 1));
    let expected = format!("the mount on n{} has failed: I/O error", writer.0);
    assert_eq!((cluster.writer(), cluster.summary().problem), (standby, Some(expected)));
    cluster.stuck_mounts.clear();
    cluster.converge();
    assert_eq!(condition(&cluster), (VolumeCondition::InUse, 0));
}
