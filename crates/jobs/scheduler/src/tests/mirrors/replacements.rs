//! Imports and restores of mirrored volumes.

use super::*;

const SMALL: VolumeFootprint = VolumeFootprint { inodes: 1, blocks: 1 };

impl MirrorBench {
    fn volume_key(&self) -> VolumeKey {
        let record = self.bench.state.find_volume("default", "data", None).unwrap();
        record.key.clone()
    }

    fn import_command(&self) -> TransferCommand {
        TransferCommand::Import {
            volume: self.volume_key(),
            may_replace: true,
            author: String::new(),
        }
    }

    fn restore_command(&self, to: WorkId) -> TransferCommand {
        self.restore_of_kind(to, false)
    }

    fn restore_of_kind(&self, to: WorkId, precedes_snapshot: bool) -> TransferCommand {
        TransferCommand::Restore {
            volume: self.volume_key(),
            to,
            owner: VolumeOwner::default(),
            precedes_snapshot,
            may_replace: true,
        }
    }

    /// Begins a transfer, and has its node fill the target.
    fn transfer(&mut self, begin: TransferCommand, footprint: VolumeFootprint) -> WorkId {
        self.run(WorkCommand::Transfer(begin));
        let transfer = self.bench.state.active_transfers(&key("data")).next().unwrap().id;
        let step = self.bench.state.transfer_step(transfer);
        assert!(matches!(step, Some(TransferStep::Copy)), "{step:?}");
        self.run(WorkCommand::Transfer(TransferCommand::BeginCopy(transfer)));
        let finish = TransferCommand::Finish {
            transfer,
            engine_name: self.transfer_record(transfer).target.engine_name.clone(),
            filled: FilledVolume {
                files: footprint.inodes,
                footprint: Some(footprint),
                ..FilledVolume::default()
            },
        };
        self.run(WorkCommand::Transfer(finish));
        transfer
    }

    fn transfer_record(&self, id: WorkId) -> Arc<VolumeTransfer> {
        self.bench.state.get::<VolumeTransfer>(&id).unwrap().clone()
    }

    /// Returns the copies on all disks.
    fn copy_ids(&self) -> Vec<CopyId> {
        self.disks.values().flat_map(|disk| disk.keys().copied()).collect()
    }

    /// Checks that a transfer has failed, and has left only its target for deletion.
    fn check_failure(&self, transfer: WorkId, before: &Self, reason: &str) {
        let transfer = self.transfer_record(transfer);
        assert!(transfer.failure.contains(reason), "{transfer:?}");
        assert_eq!(transfer.obsolete, std::slice::from_ref(&transfer.target));
        assert_eq!(self.volumes(), ["data mirrored Active"]);
        assert_eq!(self.copy_ids(), before.copy_ids());
        assert_eq!(self.bench.live()[0].id, before.bench.live()[0].id, "it has stopped");
    }
}

#[test]
fn files_that_do_not_fit_are_refused_and_the_service_never_stops() {
    let before = MirrorBench::with_database(3);
    for (inodes, blocks) in [(70_000, 0), (1, 250_000)] {
        let mut cluster = before.clone();
        let transfer = cluster.transfer(cluster.import_command(), VolumeFootprint { inodes, blocks });
        cluster.check_failure(transfer, &before, "first run: revoada volume grow data --size 2GiB");
    }
}

#[test]
fn a_successor_that_fails_or_is_cancelled_leaves_the_volume_and_its_service_alone() {
    let before = MirrorBench::with_database(3);
    let mut cluster = before.clone();
    cluster.are_fills_held = true;
    let transfer = cluster.transfer(cluster.import_command(), SMALL);
    assert_eq!(
        (
            cluster.copy_ids().len(),
            cluster.bench.state.troubled_mirrors().degraded
        ),
        (3, 0)
    );
    let step = cluster.bench.state.transfer_step(transfer);
    assert!(matches!(step, Some(TransferStep::Wait)), "{step:?}");
    let records = Vec::from_iter(cluster.bench.state.all::<VolumeRecord>().map(|one| one.key.clone()));
    for incoming in records.into_iter().filter(|record| record.name != "data") {
        let refusal = cluster.refusal(WorkCommand::Volume(VolumeCommand::Delete(incoming)));
        assert!(refusal.ends_with("revoada volume cancel data"), "{refusal}");
    }

    let mut cancelled = cluster.clone();
    let reason = "ann has cancelled it".to_owned();
    cancelled.run(WorkCommand::Transfer(TransferCommand::Fail { transfer, reason }));
    cancelled.check_failure(transfer, &before, "cancelled");

    cluster.fill_error = Some("No space left on device");
    cluster.converge();
    cluster.check_failure(transfer, &before, "No space left on device");
}

#[test]
fn the_former_copies_are_deleted_when_the_successor_is_filled_also_under_another_leader() {
    let mut cluster = MirrorBench::new(3);
    cluster.run(compose(&[service("db", &["data"], "data size=1GiB min_copies=2")]));
    let (old, former_copies, snapshot) = (cluster.mirror(), cluster.copy_ids(), cluster.bench.stored.clone());
    cluster.are_fills_held = true;
    let transfer = cluster.transfer(cluster.import_command(), SMALL);
    assert!(former_copies.iter().all(|id| cluster.copy_ids().contains(id)));

    cluster.bench.change_leader();
    cluster.are_fills_held = false;
    cluster.converge();
    let new = cluster.mirror();
    assert_eq!(cluster.transfer_record(transfer).phase, TransferPhase::Done);
    assert_eq!((new.options, new.record.min_copies), (old.options, 2));
    assert_eq!((cluster.in_sync().len(), cluster.hosts().len()), (2, 1));
    assert!(cluster.copy_ids().iter().all(|id| !former_copies.contains(id)));
    assert_eq!(cluster.volumes(), ["data mirrored Active", "data.unmirrored Deleting"]);

    cluster.bench.stored = snapshot;
    cluster.bench.change_leader();
    cluster.run(WorkCommand::Volume(VolumeCommand::CancelDeletions));
    assert_eq!(
        cluster.volumes(),
        ["data mirrored Active", "data.found mirrored Active"]
    );
}

#[test]
fn an_import_needs_room_for_a_copy_beside_the_present_one() {
    let mut cluster = MirrorBench::new(2);
    cluster.run(compose(&[service("db", &["data"], "data size=6GiB")]));
    let refusal = cluster.refusal(WorkCommand::Transfer(cluster.import_command()));
    assert!(refusal.contains("has room for only 4.0 GiB"), "{refusal}");
}

#[test]
fn without_a_running_job_an_import_is_mirrored_at_once_and_the_restore_of_a_cluster_at_the_next_start() {
    let mut imported = MirrorBench::with_database(3);
    imported.run(stop("shop", false));
    let mut restored = imported.clone();
    imported.transfer(imported.import_command(), SMALL);
    assert_eq!(imported.volumes(), ["data mirrored Active", "data.unmirrored Deleting"]);

    restored.transfer(restored.restore_of_kind(restored.writer(), true), SMALL);
    assert_eq!(restored.volumes(), ["data Active"]);
    restored.run(compose(&[database()]));
    assert_eq!((restored.in_sync().len(), restored.hosts().len()), (2, 1));
}

#[test]
fn the_restore_of_a_stopped_job_keeps_the_copies_if_the_new_volume_cannot_be_filled() {
    let mut cluster = MirrorBench::with_database(3);
    cluster.run(stop("shop", false));
    let former_copies = cluster.copy_ids();
    cluster.are_fills_held = true;
    let transfer = cluster.transfer(cluster.restore_command(cluster.writer()), SMALL);
    cluster.fill_error = Some("No space left on device");
    cluster.converge();
    assert_eq!(cluster.transfer_record(transfer).phase, TransferPhase::Failed);
    assert_eq!(cluster.volumes(), ["data mirrored Active"]);
    assert_eq!(cluster.copy_ids(), former_copies);
}

#[test]
fn a_grown_volume_that_is_restored_with_its_cluster_is_mirrored_again_with_that_size() {
    let mut cluster = MirrorBench::with_database(3);
    let (volume, size_bytes) = (key("data"), 3 * GIB);
    cluster.run(command(MirrorCommand::Grow { volume, size_bytes }));
    cluster.run(cluster.bench.state.stop_for_restore(&key("shop")).unwrap());
    cluster.transfer(cluster.restore_of_kind(cluster.writer(), true), SMALL);
    cluster.run(cluster.bench.state.start_after_restore(&key("shop")).unwrap());
    assert_eq!((cluster.in_sync().len(), cluster.hosts().len()), (2, 1));
    assert_eq!(cluster.mirror().record.wanted_size_bytes, size_bytes);
}

impl MirrorBench {
    fn kept(&self) -> Arc<VolumeRecord> {
        let mut records = self.bench.state.all::<VolumeRecord>();
        records.find(|record| record.is_replaced()).unwrap().clone()
    }

    /// Checks that this node lists a volume that is kept, and that the service runs. Returns its key.
    fn check_kept(&self, node: WorkId) -> VolumeKey {
        let (state, kept) = (&self.bench.state, self.kept());
        let summary = state.volume_summaries([&kept]).remove(0);
        assert_eq!((kept.key.node, summary.condition()), (node, VolumeCondition::Released));
        assert_eq!((state.troubled_mirrors().degraded, self.hosts().len()), (0, 1));
        kept.key.clone()
    }

    /// Makes a cluster whose only copy in sync is on a node that is down. Returns that node, and the one with a stale copy.
    fn without_its_writer() -> (Self, WorkId, WorkId) {
        let mut cluster = Self::with_database(3);
        let (writer, standby) = (cluster.writer(), cluster.standby());
        cluster.power_off(standby);
        cluster.power_off(writer);
        cluster.power_on(standby);
        (cluster, writer, standby)
    }
}

pub(super) fn accept_loss(name: &str, from: Option<WorkId>) -> WorkCommand {
    let volume = key(name);
    command(MirrorCommand::AcceptLoss { volume, from })
}

#[test]
fn a_restore_on_another_node_keeps_an_ordinary_volume_until_it_is_deleted() {
    let (mut cluster, former) = operators::with_ordinary_volume();
    let to = WorkId(former.0 % 3 + 1);
    cluster.power_off(former);
    let transfer = cluster.transfer(cluster.restore_command(to), SMALL);
    cluster.power_on(former);
    cluster.report_ordinary(former, "data", &[]);
    cluster.converge();
    assert!(cluster.bench.state.transfer_step(transfer).is_none());
    assert_eq!(cluster.volumes(), ["data Active", "data.replaced Released"]);
    assert_eq!(
        cluster.kept().engine_name,
        engine_volume_name(former, "default", "data")
    );
    assert_eq!(cluster.hosts(), [to]);

    let kept = cluster.check_kept(former);
    cluster.run(WorkCommand::Volume(VolumeCommand::Delete(kept)));
    assert_eq!(cluster.volumes(), ["data Active", "data.replaced Deleting"]);
}

#[test]
fn a_restore_on_another_node_waits_until_the_former_writer_has_stopped() {
    let (mut cluster, writer, stale) = MirrorBench::with_lonely_writer();
    cluster.transfer(cluster.restore_command(stale), SMALL);
    assert_eq!(cluster.hosts(), []);
    cluster.run(command(MirrorCommand::NoteStop(writer)));
    assert_eq!(cluster.hosts(), [stale]);
}

#[test]
fn a_restore_on_another_node_keeps_the_copy_that_has_written_last() {
    let (mut cluster, writer, standby) = MirrorBench::without_its_writer();
    let newest = cluster.mirror().record.writer.unwrap();
    cluster.transfer(cluster.restore_command(standby), SMALL);
    cluster.power_on(writer);
    let kept = cluster.check_kept(writer);
    assert!(cluster.disks[&writer].contains_key(&newest));

    let mut recovered = cluster.clone();
    recovered.run(accept_loss(&kept.name, Some(writer)));
    let record = recovered.bench.state.get::<VolumeRecord>(&kept).unwrap();
    assert_eq!(
        (record.status, &record.engine_name),
        (VolumeStatus::Active, &mirror_engine_name(newest))
    );

    cluster.run(WorkCommand::Volume(VolumeCommand::Delete(kept)));
    assert_eq!(cluster.copy_ids().len(), 2);
    assert_eq!(cluster.bench.state.all::<MirroredVolume>().len(), 1);
}

#[test]
fn the_snapshot_of_a_backup_deletes_no_copy_that_the_restore_of_its_volume_has_left() {
    let mut cluster = MirrorBench::with_database(3);
    let (former_copies, writer) = (cluster.copy_ids(), cluster.writer());
    let restored = RestoredVolume {
        former: cluster.volume_key(),
        engine: "docker".to_owned(),
        copy: EngineCopy {
            node: writer,
            node_name: format!("n{}", writer.0),
            engine_name: engine_volume_name(writer, "default", "data"),
        },
        replaced: None,
    };
    cluster.run(WorkCommand::Volume(VolumeCommand::Restored(vec![restored])));
    assert!(cluster.kept().is_mirrored());
    assert!(former_copies.iter().all(|id| cluster.copy_ids().contains(id)));
}

#[test]
fn an_import_deletes_the_current_copies_and_keeps_those_that_were_set_aside() {
    let (mut cluster, writer, _) = MirrorBench::without_its_writer();
    let abandoned = cluster.mirror().record.writer.unwrap();
    cluster.run(accept_loss("data", None));
    cluster.power_on(writer);
    let current = cluster.mirror().record.copies.clone();
    cluster.transfer(cluster.import_command(), SMALL);
    cluster.check_kept(writer);
    let copies = cluster.copy_ids();
    assert!(copies.contains(&abandoned) && copies.iter().all(|id| !current.contains(id)));

    // An operator deletes its folder.
    cluster.disks.get_mut(&writer).unwrap().remove(&abandoned);
    cluster.converge();
    assert_eq!(cluster.volumes(), ["data mirrored Active", "data.unmirrored Deleting"]);
    assert_eq!(cluster.bench.state.all::<MirroredVolume>().len(), 1);
}
