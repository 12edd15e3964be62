//! Snapshots from before an operator has accepted a loss.

use revoada_mirror::StreamPosition;

use super::replacements::accept_loss;
use super::*;

type StoredRecords = BTreeMap<Vec<u8>, Vec<u8>>;

impl MirrorBench {
    /// Restores a snapshot, while these nodes are down.
    fn restore_snapshot(&mut self, snapshot: &StoredRecords, down: &[WorkId]) {
        self.bench.stored.clone_from(snapshot);
        self.bench.change_leader();
        self.bench.send(WorkCommand::Volume(VolumeCommand::CancelDeletions));
        for node in down {
            self.power_off(*node);
        }
        self.converge();
    }

    /// Raises the epoch in the header of a node's copy, as many mounts without the others would.
    fn write_alone(&mut self, node: WorkId) {
        for (id, copy) in self.disks.get_mut(&node).unwrap() {
            let header = &mut copy.report.as_mut().unwrap().header;
            (header.epoch, header.state) = (100, CopyState::Whole { epoch: 100 });
            header.token = Some(StreamPosition {
                epoch: 100,
                sequence: 1,
            });
            header.members.retain(|member, _| member == id);
        }
    }
}

#[test]
fn an_abandoned_copy_with_a_higher_epoch_is_used_only_if_an_operator_names_it() {
    let mut cluster = MirrorBench::with_database(3);
    let (abandoned, chosen, snapshot) = (cluster.writer(), cluster.standby(), cluster.bench.stored.clone());
    cluster.write_alone(abandoned);
    cluster.restore_snapshot(&snapshot, &[abandoned]);
    cluster.run(accept_loss("data", None));
    assert_eq!(cluster.hosts(), [chosen]);

    cluster.restore_snapshot(&snapshot, &[]);
    assert!(cluster.mirror().record.recovering);
    let problem = cluster.summary().problem.unwrap();
    assert!(
        problem.contains(&format!("the copy on n{}, which was set aside", abandoned.0)),
        "{problem}"
    );

    let mut named = cluster.clone();
    named.run(accept_loss("data", Some(abandoned)));
    assert_eq!(named.writer(), abandoned);
    cluster.run(accept_loss("data", None));
    assert_ne!(cluster.writer(), abandoned);
}

#[test]
fn a_recovery_leaves_the_abandoned_copy_set_aside() {
    let mut cluster = MirrorBench::with_database(3);
    let (abandoned, chosen, snapshot) = (cluster.writer(), cluster.standby(), cluster.bench.stored.clone());
    cluster.power_off(chosen);
    cluster.power_off(abandoned);
    cluster.power_on(chosen);
    cluster.run(accept_loss("data", None));
    let copy = *cluster.disks[&abandoned].keys().next().unwrap();

    cluster.restore_snapshot(&snapshot, &[]);
    let mirror = cluster.mirror();
    assert_eq!(
        (mirror.record.recovering, mirror.copies[&copy].duty),
        (false, CopyDuty::Keep)
    );
}

#[test]
fn an_abandoned_copy_that_is_found_alone_is_not_mounted() {
    let mut cluster = MirrorBench::new(3);
    let snapshot = cluster.bench.stored.clone();
    cluster.run(compose(&[database()]));
    let (abandoned, chosen) = (cluster.writer(), cluster.standby());
    cluster.power_off(chosen);
    cluster.power_off(abandoned);
    cluster.write_alone(abandoned);
    cluster.power_on(chosen);
    cluster.run(accept_loss("data", None));

    // It has not learned that it was given up, and reports first.
    let mut unaware = cluster.clone();
    unaware.bench.stored.clone_from(&snapshot);
    unaware.bench.change_leader();
    unaware.play_copies(abandoned);
    assert!(unaware.mirror().record.recovering);
    unaware.converge();
    assert!(unaware.mirror().record.recovering);

    // It has learned that, and the others are down.
    cluster.power_on(abandoned);
    let others = Vec::from_iter((1..=3).map(WorkId).filter(|node| *node != abandoned));
    cluster.bench.stored.clone_from(&snapshot);
    cluster.bench.change_leader();
    for node in others {
        cluster.bench.send(node_status(node, WorkNodeStatus::Down));
    }
    cluster.converge();
    assert!(cluster.mirror().record.recovering);
    let refusal = cluster.refusal(accept_loss("data", None));
    assert!(refusal.ends_with("--from NODE"), "{refusal}");
}
