//! The volumes of PersistentVolumes.

use super::*;

const ONE: WorkId = WorkId(1);

fn binding(command: BindingCommand) -> WorkCommand {
    WorkCommand::Volume(VolumeCommand::Binding(command))
}

fn create(node: WorkId, cluster: &MirrorBench, copies: Option<u32>) -> WorkCommand {
    binding(BindingCommand::Create {
        volume: key("data"),
        owner: PersistentVolumeNames {
            name: "pvc-1".to_owned(),
            claim: "db".to_owned(),
        },
        node: cluster.bench.state.get::<WorkNode>(&node).unwrap().name.clone(),
        mirror: copies.map(|copies| MirrorOptions::validate(Some(GIB), Some(copies), None).unwrap()),
    })
}

fn out_of_service(nodes: &[WorkId]) -> WorkCommand {
    binding(BindingCommand::SetOutOfService(nodes.iter().copied().collect()))
}

impl MirrorBench {
    /// Makes three nodes, of which the first has the volume mounted.
    fn with_pod(copies: Option<u32>) -> Self {
        let mut new = Self::new(3);
        new.run(create(ONE, &new, copies));
        new.report_folders(ONE, copies.is_none(), Some(1));
        assert_eq!(new.holder(), Some((ONE, 1)));
        new
    }

    /// Has a node report whether it has the folder of the record, and the ticket of its wish.
    fn report_folders(&mut self, node: WorkId, has_folder: bool, ticket: Option<u64>) {
        let wish = |ticket| VolumeWish {
            volume: key("data"),
            ticket,
        };
        let report = VolumeReport {
            engine: FOLDER_ENGINE.to_owned(),
            present: has_folder
                .then(|| self.record().engine_name.clone())
                .into_iter()
                .collect(),
            wishes: ticket.map(wish).into_iter().collect(),
            ..VolumeReport::default()
        };
        self.run(WorkCommand::Volume(VolumeCommand::Report { node, report }));
    }

    fn record(&self) -> Arc<VolumeRecord> {
        self.bench.state.current_volume(&key("data")).unwrap().clone()
    }

    fn bound(&self) -> Arc<BoundVolume> {
        self.bench.state.get::<BoundVolume>(&key("data")).unwrap().clone()
    }

    fn holder(&self) -> Option<(WorkId, u64)> {
        self.bound().holder.map(|holder| (holder.node, holder.ticket))
    }
}

#[test]
fn a_folder_is_created_once_and_a_missing_one_makes_its_pod_wait() {
    let mut cluster = MirrorBench::new(2);
    cluster.run(create(ONE, &cluster, None));
    assert_eq!(cluster.bench.state.assignment(ONE).bound[0].creating_on, Some(ONE));
    cluster.report_folders(ONE, true, None);
    cluster.report_folders(ONE, false, Some(1));
    cluster.run(create(WorkId(2), &cluster, None));
    let bound = cluster.bound();
    assert_eq!((bound.creating_on, bound.holder), (None, None));
    assert!(bound.waiting[&ONE].contains("is missing"), "{bound:?}");
    cluster.report_folders(ONE, true, Some(1));
    assert_eq!(cluster.holder(), Some((ONE, 1)));
}

#[test]
fn only_the_deletion_of_its_persistent_volume_deletes_a_bound_volume() {
    let mut cluster = MirrorBench::with_pod(None);
    let by_user = WorkCommand::Volume(VolumeCommand::Delete(cluster.record().key.clone()));
    let delete = binding(BindingCommand::Delete(key("data")));
    assert!(cluster.refusal(by_user.clone()).contains("PersistentVolume \"pvc-1\""));
    assert!(cluster.refusal(delete.clone()).contains("mounted"));
    cluster.report_folders(ONE, true, None);

    let mut retained = cluster.clone();
    retained.run(binding(BindingCommand::Release(key("data"))));
    retained.run(delete.clone());
    assert_eq!(retained.volumes(), ["data Active"]);
    retained.run(by_user);
    assert_eq!(retained.volumes(), ["data Deleting"]);

    cluster.run(delete);
    assert_eq!(cluster.volumes(), ["data Deleting"]);
    cluster.run(WorkCommand::Volume(VolumeCommand::CancelDeletions));
    assert_eq!(cluster.volumes(), ["data Released"]);
}

#[test]
fn the_next_writer_begins_after_the_old_one_has_unmounted() {
    let mut cluster = MirrorBench::with_pod(Some(2));
    let (other, epoch) = (cluster.standby(), cluster.mirror().record.epoch);
    assert_eq!(cluster.bench.state.nodes_for_pods(&cluster.record()).len(), 2);
    cluster.report_folders(other, false, Some(7));
    assert!(cluster.bound().waiting[&other].contains("has it mounted"));
    assert_eq!(cluster.writer(), ONE);
    cluster.report_folders(ONE, false, None);
    assert_eq!((cluster.holder(), cluster.writer()), (Some((other, 7)), other));
    assert!(cluster.mirror().record.epoch > epoch);
}

#[test]
fn a_silent_holder_keeps_a_mirrored_volume_until_it_is_out_of_service() {
    let mut cluster = MirrorBench::with_pod(Some(2));
    let other = cluster.standby();
    cluster.power_off(ONE);
    cluster.bench.change_leader();
    cluster.report_folders(other, false, Some(7));
    cluster.bench.wait(300 * SECOND);
    assert_eq!((cluster.holder(), cluster.writer()), (Some((ONE, 1)), ONE));
    cluster.run(out_of_service(&[ONE]));
    assert_eq!((cluster.holder(), cluster.writer()), (Some((other, 7)), other));
}

#[test]
fn after_a_fence_all_copies_stay_in_sync_until_the_next_pod_has_a_node() {
    let mut cluster = MirrorBench::with_pod(Some(3));
    cluster.power_off(ONE);
    cluster.run(out_of_service(&[ONE]));
    assert_eq!((cluster.holder(), cluster.writer()), (None, ONE));
    cluster.bench.wait(31 * SECOND);
    assert_ne!(cluster.writer(), ONE);
}

#[test]
fn a_move_displaces_the_pod_and_waits_until_it_has_unmounted() {
    let mut cluster = MirrorBench::with_pod(None);
    cluster.run(WorkCommand::Transfer(TransferCommand::Move {
        volume: cluster.record().key.clone(),
        to: WorkId(2),
        author: String::new(),
    }));
    let transfer = cluster.bench.state.all::<VolumeTransfer>().next().unwrap().id;
    assert!(cluster.bound().waiting[&ONE].contains("being moved"));
    assert!(cluster.bench.state.nodes_for_pods(&cluster.record()).is_empty());
    let step = |cluster: &MirrorBench| cluster.bench.state.transfer_step(transfer);
    assert!(matches!(step(&cluster), Some(TransferStep::Wait)));
    cluster.report_folders(ONE, true, None);
    assert!(matches!(step(&cluster), Some(TransferStep::Copy)));
}

#[test]
fn a_claim_for_more_copies_than_nodes_is_refused_and_leaves_nothing() {
    let mut cluster = MirrorBench::new(2);
    let refusal = cluster.refusal(create(ONE, &cluster, Some(3)));
    assert!(refusal.contains("only 2 nodes"), "{refusal}");
    assert!(cluster.volumes().is_empty());
}

#[test]
fn guarded_pods_lose_their_volume_when_their_node_is_down_and_another_copy_can_take_over() {
    let mut cluster = MirrorBench::with_freezers(2);
    cluster.run(create(ONE, &cluster, Some(2)));
    cluster.report_folders(ONE, false, Some(1));
    assert!(cluster.bound().is_guarded && cluster.bench.state.guards_pods(&cluster.record()));

    let mut alone = cluster.clone();
    alone.run(node_status(WorkId(2), WorkNodeStatus::Down));
    alone.run(node_status(ONE, WorkNodeStatus::Down));
    assert_eq!(alone.holder(), Some((ONE, 1)));
    assert!(alone.bench.state.deserted_by_pods(&alone.record()).is_empty());

    cluster.run(node_status(ONE, WorkNodeStatus::Down));
    let (state, record) = (&cluster.bench.state, cluster.record());
    assert_eq!(state.deserted_by_pods(&record), ["n1".to_owned()].into());
    assert_eq!(state.nodes_for_pods(&record), ["n2".to_owned()].into());

    let mut returned = cluster.clone();
    returned.run(promises::join_with_freezer(ONE));
    assert!(returned.holder().is_none() && returned.bound().waiting[&ONE].contains("have to end"));
    returned.report_folders(ONE, false, Some(2));
    assert_eq!(returned.holder(), Some((ONE, 2)));

    cluster.report_folders(WorkId(2), false, Some(7));
    assert_eq!((cluster.holder(), cluster.writer()), (Some((WorkId(2), 7)), WorkId(2)));
}
