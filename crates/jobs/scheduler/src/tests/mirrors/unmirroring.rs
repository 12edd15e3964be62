//! Mirrored volumes that become ordinary.

use super::*;

fn unmirror() -> WorkCommand {
    WorkCommand::Transfer(TransferCommand::Unmirror {
        volume: key("data"),
        author: String::new(),
    })
}

/// Returns a cluster whose job no longer asks for its volume to be mirrored.
fn unasked() -> MirrorBench {
    let mut cluster = MirrorBench::with_database(3);
    cluster.run(compose(&[service("db", &["data"], "")]));
    assert_eq!(cluster.volumes(), ["data mirrored Active"]);
    cluster
}

/// Begins to copy the files, and returns the command that reports the end of that.
fn begin(cluster: &mut MirrorBench) -> (WorkId, WorkCommand) {
    cluster.bench.send(unmirror());
    let transfer = cluster.bench.state.active_transfers(&key("data")).next().unwrap().id;
    let step = cluster.bench.state.transfer_step(transfer);
    assert!(
        matches!(step, Some(TransferStep::Wait)),
        "its service still runs: {step:?}"
    );
    cluster.converge();
    assert!(cluster.hosts().is_empty() && cluster.waiting().contains("being made ordinary"));
    cluster.run(WorkCommand::Transfer(TransferCommand::BeginCopy(transfer)));
    let target = &cluster.bench.state.get::<VolumeTransfer>(&transfer).unwrap().target;
    let finish = TransferCommand::Finish {
        transfer,
        engine_name: target.engine_name.clone(),
        filled: FilledVolume::default(),
    };
    (transfer, WorkCommand::Transfer(finish))
}

#[test]
fn the_copies_go_only_when_the_ordinary_volume_has_the_files_and_the_service_stays_with_that() {
    let mut cluster = unasked();
    let writer = cluster.writer();
    let (_, finish) = begin(&mut cluster);
    assert_eq!(cluster.in_sync().len(), 2);
    cluster.run(finish);
    assert_eq!(
        (cluster.volumes(), cluster.hosts()),
        (vec!["data Active".to_owned()], vec![writer])
    );
    assert!(cluster.disks.values().all(|disk| disk.is_empty()));
    assert_eq!(cluster.bench.state.all::<MirroredVolume>().len(), 0);
    cluster.power_off(writer);
    assert!(cluster.hosts().is_empty());
}

#[test]
fn after_the_loss_of_the_writer_the_volume_is_still_mirrored_and_fails_over() {
    let mut cluster = unasked();
    let (writer, standby) = (cluster.writer(), cluster.standby());
    let (transfer, finish) = begin(&mut cluster);
    cluster.power_off(writer);
    assert!(cluster.refusal(finish).contains("not responding"));
    let Some(TransferStep::Execute(failure)) = cluster.bench.state.transfer_step(transfer) else {
        panic!("the transfer goes on");
    };
    cluster.run(WorkCommand::Transfer(failure));
    assert_eq!(cluster.volumes(), ["data mirrored Active"]);
    assert_eq!(cluster.hosts(), [standby]);
}

#[test]
fn it_does_not_end_after_a_job_has_asked_for_the_mirror_again_or_the_cluster_was_recovered() {
    let mut cluster = unasked();
    let (_, finish) = begin(&mut cluster);
    let mut recovered = cluster.clone();
    (recovered.bench).send(node_status(recovered.standby(), WorkNodeStatus::Down));
    (recovered.bench).send(command(MirrorCommand::BeginTerm {
        cluster_epoch: 1,
        promise_ms: 1_500,
    }));
    assert!(recovered.refusal(finish.clone()).contains("recovered or restored"));
    cluster.run(compose(&[database()]));
    assert!(cluster.refusal(finish).contains("would mirror it again"));
}

#[test]
fn it_is_refused_before_anything_stops() {
    let mut asked = MirrorBench::with_database(3);
    assert!(asked.refusal(unmirror()).contains("first remove `x-revoada`"));

    let mut upgrading = unasked();
    upgrading.bench.state.is_upgrading = true;
    assert!(upgrading.refusal(unmirror()).contains("upgrade finish"));

    let mut of_job_file = unasked();
    of_job_file.run(run("other", 1, &json!({"TaskGroups": [service("g", &["data"], "")]})));
    assert!(of_job_file.refusal(unmirror()).contains("one replica of one job"));
    assert_eq!(of_job_file.hosts().len(), 2);
}

#[test]
fn the_plan_has_the_other_volumes_of_its_services() {
    let mut cluster = MirrorBench::new(2);
    for mirrors in ["data size=1GiB; logs size=1GiB", ""] {
        cluster.run(compose(&[service("db", &["data", "logs"], mirrors)]));
    }
    let planned = cluster.bench.state.plan_unmirroring(&key("logs")).unwrap();
    assert_eq!(
        Vec::from_iter(planned.into_iter().map(|key| key.name)),
        ["logs", "data"]
    );
}
