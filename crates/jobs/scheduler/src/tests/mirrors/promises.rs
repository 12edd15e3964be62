//! Users that rely on promises instead of the leader's lease, and the volumes of 0.8.0.

use revoada_core::FeatureLevel;

use super::*;

pub(super) fn join_with_freezer(node: WorkId) -> WorkCommand {
    let mut machine = capable(node.0);
    machine.set_check(&MachineCheck::new(MachineCheck::FREEZER, MachineCheckState::Passed, ""));
    join(node.0, machine)
}

impl MirrorBench {
    pub(super) fn with_freezers(nodes: u128) -> Self {
        let mut new = Self::new(0);
        (1..=nodes).for_each(|number| new.run(join_with_freezer(WorkId(number))));
        new
    }

    pub(super) fn with_guarded_database(nodes: u128) -> Self {
        let mut new = Self::with_freezers(nodes);
        new.run(compose(&[database()]));
        assert_eq!(new.protections(), ["guarded"]);
        new
    }

    /// Makes a cluster whose services have started during an upgrade, which is finished now.
    fn of_last_release(services: &[Value]) -> Self {
        let mut new = Self::with_freezers(2);
        new.bench.state.set_feature_level(FeatureLevel::OLDEST_SERVED);
        new.run(compose(services));
        assert_eq!(new.mirror().record.promise_ms, None);
        new.bench.state.set_feature_level(FeatureLevel::NEWEST);
        new.converge();
        new
    }

    fn protections(&self) -> Vec<&'static str> {
        let name = |one: &Arc<Allocation>| match (one.guarded, one.exclusive, one.single) {
            (true, false, false) => "guarded",
            (false, true, false) => "leased",
            _ => "wrong",
        };
        self.bench.live().iter().map(name).collect()
    }

    fn should_mount(&self, node: WorkId) -> bool {
        self.bench.state.assignment(node).mirrors[0].should_mount
    }

    /// Sends one report of a node, with a change to its copy.
    pub(super) fn report_changed(&mut self, node: WorkId, change: impl Fn(&mut ReportedCopy)) {
        let mut report = self.disks[&node].clone();
        report.values_mut().for_each(change);
        let report = Arc::new(report);
        self.bench.send(command(MirrorCommand::Report { node, report }));
    }

    /// Makes a cluster whose writer has dropped its partner, and is then cut off. Returns the two nodes.
    pub(super) fn with_lonely_writer() -> (Self, WorkId, WorkId) {
        let mut cluster = Self::with_guarded_database(2);
        let (writer, stale) = (cluster.writer(), cluster.standby());
        cluster.run(node_status(stale, WorkNodeStatus::Down));
        cluster.run(node_status(writer, WorkNodeStatus::Down));
        cluster.run(join_with_freezer(stale));
        (cluster, writer, stale)
    }
}

#[test]
fn a_guarded_service_is_replaced_as_soon_as_its_node_is_down() {
    let mut cluster = MirrorBench::with_guarded_database(2);
    let (writer, standby) = (cluster.writer(), cluster.standby());
    assert_eq!(cluster.bench.state.open_epochs_on(writer).len(), 1);
    cluster.run(node_status(writer, WorkNodeStatus::Down));
    assert_eq!((cluster.hosts(), cluster.writer()), (vec![standby], standby));
    let state = &cluster.bench.state;
    assert!(state.open_epochs_on(writer).is_empty());
    assert_eq!(state.unstopped_writers(), [standby].into());
}

#[test]
fn exclusive_work_and_a_node_without_a_freezer_keep_the_lease() {
    let mut exclusive = MirrorBench::with_freezers(2);
    exclusive.run(compose(&[merged(database(), &json!({"Meta": {"exclusive": "true"}}))]));
    for (mut cluster, unasked) in [(exclusive, 0), (MirrorBench::with_database(2), 1)] {
        assert_eq!(cluster.protections(), ["leased"]);
        assert_eq!(cluster.bench.state.troubled_mirrors().leased, unasked);
        let writer = cluster.writer();
        cluster.run(node_status(writer, WorkNodeStatus::Down));
        assert_eq!((cluster.hosts(), cluster.writer()), (vec![], writer));
    }
}

#[test]
fn an_accepted_loss_is_mounted_only_after_the_former_writer_has_stopped() {
    let (mut cluster, writer, stale) = MirrorBench::with_lonely_writer();
    let (volume, from) = (key("data"), None);
    cluster.run(command(MirrorCommand::AcceptLoss { volume, from }));
    assert_eq!((cluster.writer(), cluster.should_mount(stale)), (stale, false));
    assert!(cluster.summary().problem.unwrap().contains("silent for 70 s"));

    let mut returned = cluster.clone();
    returned.bench.send(join_with_freezer(writer));
    returned.report_changed(writer, |_| ());
    assert!(
        !returned.should_mount(stale),
        "its engine may still serve the old epoch"
    );
    assert!(returned.bench.state.open_epochs_on(writer).is_empty());
    returned.converge();
    assert!(returned.should_mount(stale));

    for proof in [
        command(MirrorCommand::NoteStop(writer)),
        WorkCommand::ConfirmNodeDead(writer),
    ] {
        let mut silent = cluster.clone();
        silent.run(proof);
        assert!(silent.should_mount(stale));
    }
}

#[test]
fn a_removed_writer_delays_an_accepted_loss_too() {
    let (mut cluster, writer, stale) = MirrorBench::with_lonely_writer();
    cluster.run(WorkCommand::PurgeNode(writer));
    let (volume, from) = (key("data"), None);
    cluster.run(command(MirrorCommand::AcceptLoss { volume, from }));
    assert_eq!((cluster.writer(), cluster.should_mount(stale)), (stale, false));
}

#[test]
fn a_writer_that_returns_after_its_silence_counts_as_running_again() {
    let (mut cluster, writer, _) = MirrorBench::with_lonely_writer();
    cluster.run(command(MirrorCommand::NoteStop(writer)));
    assert!(cluster.bench.state.open_epochs_on(writer).is_empty());
    cluster.bench.send(join_with_freezer(writer));
    assert_eq!(cluster.bench.state.unstopped_writers(), [writer].into());
}

#[test]
fn the_drop_of_a_silent_copy_waits_for_the_monitor() {
    let mut cluster = MirrorBench::with_guarded_database(2);
    let (writer, standby, mirror) = (cluster.writer(), cluster.standby(), cluster.mirror());
    let (record, own) = (&mirror.record, mirror.record.writer.unwrap());
    cluster.report_changed(writer, |copy| {
        let report = copy.report.as_mut().unwrap();
        report.lapsing = record.copies.iter().copied().filter(|id| *id != own).collect();
        report.proposal = Some(Proposal {
            volume: record.id,
            copy: own,
            epoch: record.epoch,
            version: record.version,
            change: Change::InSync([(own, ImageId(own.0))].into()),
        });
    });
    let lapses = Vec::from_iter(cluster.bench.state.lapsed_promises());
    assert_eq!((cluster.in_sync().len(), lapses.len()), (2, 1));
    assert_eq!((lapses[0].writer, &lapses[0].nodes), (writer, &[standby].into()));
    cluster.bench.send(command(MirrorCommand::AcceptLapse(record.id)));
    assert_eq!(
        (cluster.in_sync(), cluster.bench.state.lapsed_promises().count()),
        (vec![writer], 0)
    );
}

#[test]
fn a_copy_reports_that_it_still_hears_the_writer() {
    let mut cluster = MirrorBench::with_guarded_database(2);
    let (writer, standby) = (cluster.writer(), cluster.standby());
    assert_eq!(cluster.bench.state.nodes_that_hear(writer).count(), 0);
    cluster.report_changed(standby, |copy| copy.report.as_mut().unwrap().hears_writer = true);
    assert!(cluster.bench.state.nodes_that_hear(writer).eq([standby]));
}

#[test]
fn a_stalled_writer_is_replaced_at_once_if_another_copy_is_in_sync() {
    let stalls: [fn(&mut ReportedCopy); 2] = [
        |copy| copy.is_silent = true,
        |copy| copy.report.as_mut().unwrap().is_disk_stalled = true,
    ];
    for stall in stalls {
        let mut cluster = MirrorBench::with_guarded_database(2);
        let (writer, standby) = (cluster.writer(), cluster.standby());
        let mut alone = cluster.clone();
        cluster.report_changed(writer, stall);
        assert_eq!((cluster.hosts(), cluster.writer()), (vec![standby], standby));

        alone.run(node_status(standby, WorkNodeStatus::Down));
        alone.report_changed(writer, stall);
        assert_eq!(
            (alone.hosts(), alone.bench.state.troubled_mirrors().stalled),
            (vec![writer], 1)
        );
        assert!(alone.summary().problem.unwrap().contains("has failed: its "));
        assert!(alone.bench.state.freeze_reason(&alone.bench.live()[0]).is_some());
    }
}

#[test]
fn a_volume_of_the_last_release_keeps_its_lease_until_its_service_is_replaced() {
    let mut cluster = MirrorBench::of_last_release(&[database()]);
    assert_eq!(
        (cluster.protections(), cluster.mirror().record.promise_ms),
        (vec!["leased"], None)
    );
    let advice = cluster.bench.state.slow_failover_of(&cluster.bench.live()[0]).unwrap();
    assert!(advice.contains("revoada volume upgrade data"), "{advice}");

    let mut failed = cluster.clone();
    failed.run(node_status(cluster.writer(), WorkNodeStatus::Down));
    assert_eq!((failed.hosts(), failed.mirror().record.promise_ms), (vec![], None));
    failed.run(WorkCommand::FenceNode(cluster.writer()));
    let changed = merged(database(), &json!({"EphemeralDisk": {"SizeMB": 7}}));
    cluster.run(compose(&[changed]));
    for (cluster, copies) in [(failed, 1), (cluster, 2)] {
        assert_eq!(
            (cluster.protections(), cluster.in_sync().len()),
            (vec!["guarded"], copies)
        );
        assert!(cluster.mirror().record.promise_ms.is_some() && cluster.should_mount(cluster.writer()));
    }
}

#[test]
fn the_upgrade_of_a_volume_restarts_all_its_services_at_once() {
    let mut cluster = MirrorBench::of_last_release(&[database(), service("web", &["data"], "")]);
    assert_eq!(cluster.protections(), ["leased"; 2]);
    cluster.run(command(MirrorCommand::Upgrade(key("data"))));
    assert_eq!(
        (cluster.protections(), cluster.in_sync().len()),
        (vec!["guarded"; 2], 2)
    );
    let (summary, running) = (cluster.summary(), cluster.bench.live());
    assert_eq!((summary.is_upgrading, summary.slow_failover), (false, None));
    cluster.run(command(MirrorCommand::Upgrade(key("data"))));
    assert_eq!(cluster.bench.live(), running);
}
