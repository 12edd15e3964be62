//! Machines die, and the cluster loses its newest records.

use super::*;

#[test]
fn a_service_starts_on_the_other_copy_once_its_lease_has_ended() {
    let mut cluster = MirrorBench::with_database(3);
    let (writer, standby) = (cluster.writer(), cluster.standby());
    let order = &cluster.bench.state.assignment(standby).mirrors[0];
    assert_eq!((order.should_mount, &*order.standby[0].group), (false, "db"));

    cluster.run(node_status(writer, WorkNodeStatus::Down));
    assert_eq!(
        (cluster.writer(), cluster.hosts()),
        (writer, vec![]),
        "its lease may still be valid"
    );
    cluster.bench.change_leader();
    cluster.run(WorkCommand::FenceNode(writer));
    assert_eq!((cluster.writer(), cluster.hosts()), (standby, vec![standby]));
    let records = Vec::from_iter(cluster.bench.state.all::<VolumeRecord>().map(|one| one.key.node));
    assert_eq!(
        (records, cluster.bench.state.troubled_mirrors().degraded),
        (vec![standby], 1)
    );

    cluster.power_on(writer);
    assert_eq!((cluster.in_sync().len(), cluster.hosts()), (2, vec![standby]));
    assert_eq!(cluster.bench.state.troubled_mirrors().degraded, 0);
}

#[test]
fn a_copy_whose_machine_shuts_down_has_no_address_unless_min_copies_needs_it() {
    for (mirrors, is_needed) in [("data size=1GiB", false), ("data size=1GiB min_copies=2", true)] {
        let mut cluster = MirrorBench::new(3);
        cluster.run(compose(&[service("db", &["data"], mirrors)]));
        let (writer, standby) = (cluster.writer(), cluster.standby());
        let has_address = |cluster: &MirrorBench| {
            let orders = cluster.bench.state.assignment(standby).mirrors;
            orders[0].peers.values().next().unwrap().address.is_some()
        };
        let mut leaving = capable(writer.0);
        (leaving.attributes).insert(MIRROR_PROBLEM_ATTRIBUTE.to_owned(), MIRROR_SHUTDOWN_PROBLEM.to_owned());
        cluster.run(join(writer.0, leaving));
        assert_eq!(has_address(&cluster), is_needed, "{mirrors}");
        cluster.power_on(writer);
        assert!(has_address(&cluster), "{mirrors}");
    }
}

#[test]
fn a_copy_whose_folder_was_emptied_does_not_take_over() {
    let mut cluster = MirrorBench::with_database(3);
    let (writer, standby) = (cluster.writer(), cluster.standby());
    cluster.emptied = Some(standby);
    cluster.power_off(writer);
    assert_eq!((cluster.writer(), cluster.hosts()), (writer, vec![]));
    assert!(
        cluster.waiting().contains("has lost the folder"),
        "{}",
        cluster.waiting()
    );
}

#[test]
fn garbage_collection_keeps_a_node_that_has_a_copy() {
    let mut cluster = MirrorBench::with_database(3);
    let standby = cluster.standby();
    cluster.power_off(standby);
    cluster.run(WorkCommand::CollectGarbage);
    assert!(cluster.bench.state.get::<WorkNode>(&standby).is_some());
}

#[test]
fn a_copy_that_is_absent_for_ten_minutes_is_replaced_and_deleted_when_it_returns() {
    let mut cluster = MirrorBench::with_database(3);
    let (standby, allocation) = (cluster.standby(), cluster.bench.live()[0].id);
    cluster.power_off(standby);
    cluster.bench.wait(590 * SECOND);
    cluster.converge();
    assert_eq!((cluster.in_sync().len(), cluster.mirror().copies.len()), (1, 2));
    cluster.bench.wait(11 * SECOND);
    cluster.converge();
    assert!(cluster.in_sync().len() == 2 && !cluster.in_sync().contains(&standby));

    cluster.power_on(standby);
    assert!(cluster.disks[&standby].is_empty());
    assert_eq!(
        (cluster.mirror().copies.len(), cluster.bench.live()[0].id),
        (2, allocation)
    );
}

#[test]
fn a_stale_copy_is_used_only_when_an_operator_accepts_the_loss() {
    let mut cluster = MirrorBench::with_database(3);
    let (writer, standby) = (cluster.writer(), cluster.standby());
    let accept = || {
        command(MirrorCommand::AcceptLoss {
            volume: key("data"),
            from: None,
        })
    };
    assert!(cluster.refusal(accept()).contains("is in sync and answers"));
    cluster.power_off(standby);
    cluster.power_off(writer);
    cluster.power_on(standby);
    cluster.bench.wait(3_600 * SECOND);
    cluster.converge();
    let waiting = cluster.waiting();
    assert!(
        cluster.hosts().is_empty()
            && waiting.contains(&format!("only on n{}, which is down", writer.0))
            && waiting.ends_with("revoada volume recover data --accept-loss"),
        "{waiting}"
    );

    cluster.run(command(MirrorCommand::NoteStop(writer)));
    cluster.run(accept());
    assert_eq!((cluster.hosts(), cluster.in_sync().len()), (vec![standby], 2));
    cluster.power_on(writer);
    let summary = cluster.bench.state.mirror_summary(&cluster.mirror());
    let aside = summary
        .copies
        .iter()
        .filter(|copy| copy.state == CopyCondition::SetAside);
    assert_eq!(Vec::from_iter(aside.map(|copy| copy.node_id)), [writer]);
    assert_eq!(cluster.disks[&writer].len(), 1);
}

#[test]
fn an_old_record_waits_for_the_copy_that_has_written_last() {
    let after_recovery = || {
        command(MirrorCommand::BeginTerm {
            cluster_epoch: 1,
            promise_ms: 1_500,
        })
    };
    let after_restore = || WorkCommand::Volume(VolumeCommand::CancelDeletions);
    for event in [after_recovery(), after_restore()] {
        let mut cluster = MirrorBench::with_database(3);
        let (old_writer, new_writer, snapshot) = (cluster.writer(), cluster.standby(), cluster.bench.stored.clone());
        cluster.power_off(old_writer);

        // The snapshot lists both copies as in sync, and the old writer as running.
        cluster.bench.stored = snapshot;
        cluster.bench.change_leader();
        cluster.bench.send(event);
        cluster.bench.send(node_status(new_writer, WorkNodeStatus::Down));
        cluster.converge();
        let waiting = cluster.waiting();
        assert!(cluster.hosts().is_empty(), "{waiting}");
        assert!(
            waiting.contains(&format!("has not heard from the copy on n{}", new_writer.0)),
            "{waiting}"
        );

        cluster.are_resyncs_held = true;
        cluster.power_on(new_writer);
        assert_eq!(
            (cluster.hosts(), cluster.in_sync()),
            (vec![new_writer], vec![new_writer])
        );
    }
}

#[test]
fn copies_that_are_newer_than_a_snapshot_get_their_record_back() {
    let mut cluster = MirrorBench::new(3);
    let snapshot = cluster.bench.stored.clone();
    cluster.run(compose(&[database()]));
    let (id, writer) = (cluster.mirror().record.id, cluster.writer());
    cluster.bench.stored = snapshot;
    cluster.bench.change_leader();
    cluster.converge();
    cluster.run(compose(&[database()]));
    assert_eq!((cluster.mirror().record.id, cluster.hosts()), (id, vec![writer]));
}

#[test]
fn the_node_with_the_last_copy_in_sync_is_removed_only_with_an_accepted_loss() {
    let mut cluster = MirrorBench::with_database(3);
    let (writer, standby) = (cluster.writer(), cluster.standby());
    let refusal = |cluster: &MirrorBench, leaving: &[WorkId]| {
        let leaving = leaving.iter().copied().collect();
        cluster
            .bench
            .state
            .removal_refusal(writer, &leaving, cluster.bench.now_ns)
    };
    assert_eq!(refusal(&cluster, &[]), None);
    assert!(refusal(&cluster, &[standby]).is_some());
    cluster.power_off(standby);
    assert!(refusal(&cluster, &[]).unwrap().contains("--accept-loss"));
    cluster.run(command(MirrorCommand::AcceptRemoval(writer)));
    assert_eq!(refusal(&cluster, &[]), None);
    cluster.bench.wait(3_600 * SECOND);
    assert!(refusal(&cluster, &[]).is_some());
}

#[test]
fn an_ordinary_volume_holds_a_replica_whose_first_start_was_never_reported() {
    let mut cluster = MirrorBench::new(3);
    let mut group = service("db", &["data"], "");
    group["Count"] = 2.into();
    cluster.bench.send(run("shop", 1, &json!({"TaskGroups": [group]})));
    let first = cluster.bench.live()[0].clone();
    cluster.report_ordinary(first.node, "data", std::slice::from_ref(&first));
    cluster.bench.send(node_status(first.node, WorkNodeStatus::Down));
    assert_eq!(cluster.bench.live().len(), 1);
    assert!(
        cluster
            .waiting()
            .starts_with(&format!("waits for node {}", first.node_name))
    );
}

#[test]
fn a_port_is_blamed_only_when_its_engine_has_listened_for_a_while() {
    let mut cluster = MirrorBench::with_database(2);
    let standby = cluster.standby();
    let blames_port_after = |cluster: &mut MirrorBench, seconds: u64| {
        cluster.converge();
        cluster.bench.wait(seconds * SECOND);
        cluster.converge();
        cluster.summary().problem.unwrap().contains("has to be open")
    };
    cluster.power_off(standby);
    (cluster.are_resyncs_held, cluster.unreachable) = (true, Some((standby, 0)));
    cluster.power_on(standby);
    assert!(!blames_port_after(&mut cluster, 60));
    cluster.unreachable = Some((standby, 7_400));
    assert!(!blames_port_after(&mut cluster, 5));
    assert!(blames_port_after(&mut cluster, 15));
}

#[test]
fn a_volume_that_a_service_no_longer_mounts_does_not_keep_it_from_failing_over() {
    let mut cluster = MirrorBench::new(2);
    cluster.bench.send(compose(&[service("db", &["former"], "")]));
    let (node, users) = (cluster.hosts()[0], cluster.bench.live());
    cluster.report_ordinary(node, "former", &users);
    cluster.converge();
    cluster.run(compose(&[database()]));
    let other = cluster.in_sync().into_iter().find(|copy| *copy != node).unwrap();
    cluster.power_off(node);
    assert_eq!(cluster.hosts(), [other]);
}
