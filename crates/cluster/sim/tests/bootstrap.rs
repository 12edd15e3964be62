//! Scripted faults in the first seconds of a simulated cluster and of fenced machines, and unusual declarations.
//!
//! Keep tests that start a cluster out of `src/`: the binary of the unit tests would compile the whole node a second time.

mod fences;
mod restarts;

use std::sync::Arc;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant as _};
use revoada_attest::NodeKey;
use revoada_core::FeatureLevel;
use revoada_core::cluster_file::{ClusterFile, InitialMember};
use revoada_core::declaration::{ClusterDeclaration, DraftDeclaration, prescribed_for};
use revoada_core::keyspace::{KeyspaceOperation, Txn, TxnOp};
use revoada_core::limits;
use revoada_core::roles::MemberLiveness;
use revoada_sim::cluster::{SimCluster, name_of};
use revoada_sim::disk::DiskFaults;
use revoada_sim::executor::{SimInstant, SimRuntime};
use revoada_sim::pace::ClusterPace;
use revoada_sim::runtime::SimNodeRuntime;
use revoada_sim::wire::LinkQuality;
use revoada_store::Keyspace;
use revoada_store::admin::QuorumState;
use revoada_store::admin::declaring::DeclarationRequest;

async fn until(what: &str, poll: Duration, holds: impl Fn() -> bool) {
    let start = SimInstant::now();
    while !holds() {
        assert!(start.elapsed() < Duration::from_secs(30), "waited in vain until {what}");
        SimNodeRuntime::sleep(poll).await;
    }
}

#[test]
fn five_nodes_form_write_lose_their_leader_and_are_whole_again() {
    let cluster = five(7);
    SimRuntime::with_seed(7).block_on(async move {
        for place in 0..5 {
            cluster.start(place);
        }
        let leader = loop {
            SimNodeRuntime::sleep(Duration::from_millis(50)).await;
            if let Some(leader) = cluster.leader() {
                break leader;
            }
        };
        let put = |n: u64| KeyspaceOperation::Txn(Txn::always(vec![TxnOp::put(format!("key-{n}"), "value")]));
        for n in 0..20 {
            let running = cluster.running((n % 5) as usize).unwrap();
            if let Err(error) = running.keyspace.execute(put(n)).await {
                for (place, running) in cluster.all_running() {
                    println!("{place} {:?}", running.consensus().view());
                    println!("{place} {:?}", cluster.ids[place].short());
                }
                for line in cluster.trace.last(100) {
                    println!("{line}");
                }
                panic!("{n}: {error}");
            }
        }
        cluster.kill(leader, false);
        SimNodeRuntime::sleep(Duration::from_secs(3)).await;
        let next = cluster.leader().unwrap();
        assert_ne!(next, leader);
        let view = cluster.running(next).unwrap().consensus().view();
        assert_eq!(view.voters.len(), 3);
        assert!(!view.voters.contains(&cluster.ids[leader]), "{view:?}");
        cluster.running(next).unwrap().keyspace.execute(put(99)).await.unwrap();
        cluster.end_all();
    });
}

fn five(seed: u64) -> Arc<SimCluster> {
    cluster_of("cluster-3m-nw", 5, seed)
}

fn cluster_of(topology: &str, nodes: u8, seed: u64) -> Arc<SimCluster> {
    declared_cluster(prescribed_for(topology, nodes.into()).unwrap(), nodes, seed)
}

fn declared_cluster(draft: DraftDeclaration, nodes: u8, seed: u64) -> Arc<SimCluster> {
    let keys: Vec<_> = (1..=nodes).map(|n| NodeKey::from_seed([n; 32])).collect();
    let declaration = ClusterDeclaration::validate(draft).unwrap();
    let initial_members = keys
        .iter()
        .enumerate()
        .map(|(place, key)| (key.id(), InitialMember::named(name_of(place))));
    let cluster_file = ClusterFile::validate(declaration, initial_members, None).unwrap();
    let cluster_file = Arc::new(cluster_file.at_level(FeatureLevel::NEWEST));
    SimCluster::new(seed, ClusterPace::PRESCRIBED, cluster_file, keys, 0)
}

#[test]
fn an_idle_cluster_with_rare_heartbeats_keeps_its_quorum_and_its_voters_reachable() {
    let mut draft = prescribed_for("quorum-3m", 3).unwrap();
    draft.strategy.consensus.election_timeout = Duration::from_secs(10);
    draft.strategy.consensus.heartbeat = Duration::from_secs(4);
    let cluster = declared_cluster(draft, 3, 1);
    SimRuntime::with_seed(1).block_on(async move {
        (0..3).for_each(|place| cluster.start(place));
        SimNodeRuntime::sleep(Duration::from_secs(40)).await;
        for place in [0, 1, 2, 0, 1, 2] {
            // A status reads from the leader, which counts as contact: each one needs a pause before it.
            SimNodeRuntime::sleep(Duration::from_millis(3_300)).await;
            let node = cluster.running(place).unwrap();
            let checks = node.keyspace.checks().await;
            assert!(checks.iter().all(|check| check.ok), "{checks:?}");
            let leader = cluster.running(cluster.leader().unwrap()).unwrap();
            let unchanged = DeclarationRequest::dry_run(cluster.cluster_file.declaration());
            assert_eq!(leader.admin.change_declaration(unchanged).await.unwrap().survives, 1);
            assert_eq!(node.admin.status().await.unwrap().cluster.state, QuorumState::Formed);
        }
        cluster.end_all();
    });
}

#[test]
fn slow_gossip_makes_no_running_node_dead_after_the_start() {
    let mut draft = prescribed_for("cluster-3m-nw", 5).unwrap();
    draft.strategy.membership.gossip_cadence = Duration::from_secs(5);
    let cluster = declared_cluster(draft, 5, 1);
    SimRuntime::with_seed(1).block_on(async move {
        (0..5).for_each(|place| cluster.start(place));
        for _ in 0..20 {
            SimNodeRuntime::sleep(Duration::from_secs(1)).await;
            let leader = cluster.running(cluster.leader().unwrap()).unwrap();
            let nodes = leader.admin.status().await.unwrap().nodes;
            assert!(
                nodes.iter().all(|node| node.membership != MemberLiveness::Dead),
                "{nodes:?}"
            );
        }
        cluster.end_all();
    });
}

#[test]
fn distant_nodes_work_with_an_election_timeout_of_ten_round_trips() {
    for round_trip in [90, 350].map(Duration::from_millis) {
        let mut draft = prescribed_for("quorum-3m", 3).unwrap();
        draft.strategy.consensus.election_timeout = 10 * round_trip;
        let cluster = declared_cluster(draft, 3, 1);
        SimRuntime::with_seed(1).block_on(async move {
            let delay_us = round_trip.as_micros() as u64 / 2;
            let distant = LinkQuality {
                delay_us,
                ..LinkQuality::default()
            };
            cluster.net.spoil(3, distant);
            (0..3).for_each(|place| cluster.start(place));
            SimNodeRuntime::sleep(100 * round_trip).await;
            for node in cluster.all_running().into_values() {
                let status = node.admin.status().await.unwrap().cluster;
                let seen = (
                    status.state,
                    status.redundancy.voters_caught_up,
                    status.redundancy.survives,
                );
                assert_eq!(seen, (QuorumState::Formed, 3, 1), "{round_trip:?}");
                let put = KeyspaceOperation::Txn(Txn::always(vec![TxnOp::put("key", "value")]));
                node.keyspace.execute(put).await.unwrap();
                node.consensus().newest().await.unwrap();
                SimNodeRuntime::sleep(10 * round_trip).await;
                let unchanged = DeclarationRequest::dry_run(cluster.cluster_file.declaration());
                assert_eq!(node.admin.change_declaration(unchanged).await.unwrap().survives, 1);
            }
            assert_eq!(cluster.all_running().len(), 3);
            cluster.end_all();
        });
    }
}

#[test]
fn a_voter_that_dies_before_gossip_has_told_of_it_is_replaced_as_soon_as_any_other() {
    const SOON: Duration = Duration::from_millis(1_500);
    for seed in 0..5 {
        let cluster = five(seed);
        SimRuntime::with_seed(seed).block_on(async move {
            for place in 0..5 {
                cluster.start(place);
            }
            let began = SimInstant::now();
            // As soon as a voter has answered the leader.
            let victim = loop {
                SimNodeRuntime::sleep(Duration::from_millis(1)).await;
                let leader = cluster.leader().and_then(|leader| cluster.running(leader));
                let view = leader.map(|leader| leader.consensus().view());
                let answered = view.and_then(|view| view.voters.into_iter().find(|id| view.answered.contains_key(id)));
                if let Some(victim) = answered {
                    break victim;
                }
            };
            cluster.kill(cluster.place_of(&victim).unwrap(), false);
            println!("{seed}: killed after {:?}", began.elapsed());
            let killed = SimInstant::now();
            loop {
                SimNodeRuntime::sleep(Duration::from_millis(10)).await;
                let view = cluster.leader().and_then(|leader| cluster.running(leader));
                let voters = view
                    .map(|running| running.consensus().view().voters)
                    .unwrap_or_default();
                if voters.len() == 3 && !voters.contains(&victim) {
                    break;
                }
                assert!(killed.elapsed() < SOON, "{seed}: not replaced: {voters:?}");
            }
            println!("{seed}: replaced after {:?}", killed.elapsed());
            cluster.end_all();
        });
    }
}

/// If it paused too long between its attempts, the bootstrapped nodes would treat it as a node that has lost its disk.
#[test]
fn an_initial_member_that_starts_late_keeps_its_vote() {
    for seed in 0..40 {
        let cluster = five(seed);
        SimRuntime::with_seed(seed).block_on(async move {
            let late = (0..5).find(|place| cluster.cluster_file.first_voters().contains(&cluster.ids[*place]));
            let late = late.unwrap();
            for place in (0..5).filter(|place| *place != late) {
                cluster.start(place);
            }
            SimNodeRuntime::sleep(Duration::from_millis(100 + 20 * seed)).await;
            cluster.start(late);
            for _ in 0..60 {
                SimNodeRuntime::sleep(Duration::from_millis(50)).await;
                let leader = cluster.leader().and_then(|at| cluster.running(at));
                let voters = leader
                    .map(|leader| leader.consensus().view().voters)
                    .unwrap_or_default();
                assert!(
                    voters.is_empty() || voters == cluster.cluster_file.first_voters(),
                    "{seed}: others vote"
                );
            }
            assert!(cluster.leader().is_some(), "{seed}: nobody leads");
            cluster.end_all();
        });
    }
}

/// The workers that can confirm its disk are no seeds, and return long after it has started.
#[test]
fn a_late_first_voter_with_one_seed_completes_a_quorum() {
    for seed in 0..10 {
        let cluster = five(seed);
        SimRuntime::with_seed(seed).block_on(async move {
            let first_voters = cluster.cluster_file.first_voters();
            let (voters, workers): (Vec<_>, Vec<_>) = (0..5).partition(|at| first_voters.contains(&cluster.ids[*at]));
            let (only_seed, late) = (voters[0], voters[2]);
            cluster.seeds.set(vec![only_seed]).unwrap();
            (0..5).filter(|at| *at != late).for_each(|at| cluster.start(at));
            let has_log = |at| {
                cluster
                    .running(at)
                    .is_some_and(|node| node.consensus().position().index > 0)
            };
            until("the seed has a log", Duration::from_millis(1), || has_log(only_seed)).await;
            (0..5).filter(|at| *at != late).for_each(|at| cluster.kill(at, false));

            [only_seed, late].into_iter().for_each(|at| cluster.start(at));
            SimNodeRuntime::sleep(Duration::from_millis(3 * limits::BOOTSTRAP_GRACE_MS)).await;
            assert_eq!(cluster.leader(), None, "{seed}: an unconfirmed disk has voted");
            workers.iter().for_each(|at| cluster.start(*at));
            let has_leader = || cluster.leader().is_some();
            until("a node leads", Duration::from_millis(50), has_leader).await;
            cluster.end_all();
        });
    }
}

/// Wipes the disks of some first voters of a running cluster, and checks that they do not bootstrap it again. They are
/// a majority of the initial members, so they confirm each other's disks. Gossip about the others does not reach them.
/// With odd seeds, one of them reaches no survivor. In the end, the survivors stop.
fn assert_no_second_cluster(draft: &DraftDeclaration, nodes: u8, wiped: usize) {
    for seed in 0..6 {
        let cluster = declared_cluster(draft.clone(), nodes, seed);
        SimRuntime::with_seed(seed).block_on(async move {
            let (all, first_voters) = (0..usize::from(nodes), cluster.cluster_file.first_voters());
            let voters: Vec<_> = all
                .clone()
                .filter(|at| first_voters.contains(&cluster.ids[*at]))
                .collect();
            let wiped = &voters[..wiped];
            cluster.seeds.set(voters.clone()).unwrap();
            all.clone().for_each(|at| cluster.start(at));
            let has_log = |at: &usize| {
                cluster
                    .running(*at)
                    .is_some_and(|node| node.consensus().position().index > 0)
            };
            let grace = Duration::from_millis(limits::BOOTSTRAP_GRACE_MS);
            SimNodeRuntime::sleep(grace).await;
            assert!(voters.iter().all(has_log), "{seed}");
            let survivors: Vec<_> = all.filter(|at| !wiped.contains(at)).collect();
            for &voter in wiped {
                cluster.kill(voter, true);
                cluster.disk(voter).wipe();
                for &survivor in &survivors {
                    cluster.board.hide(survivor, voter);
                    if seed % 2 == 1 && voter == wiped[0] {
                        cluster.net.cut(survivor, voter, true);
                        cluster.net.cut(voter, survivor, true);
                    }
                }
            }
            wiped.iter().for_each(|at| cluster.start(*at));
            SimNodeRuntime::sleep(6 * grace).await;
            survivors.iter().for_each(|at| cluster.kill(*at, false));
            SimNodeRuntime::sleep(6 * grace).await;
            assert!(!wiped.iter().any(has_log), "{seed}: a wiped voter has bootstrapped");
            cluster.end_all();
        });
    }
}

#[test]
fn wiped_voters_start_no_second_cluster_beside_a_voter_that_refuses_them() {
    assert_no_second_cluster(&prescribed_for("quorum-3m", 3).unwrap(), 3, 2);
}

#[test]
fn wiped_voters_start_no_second_cluster_beside_standbys_that_are_no_seeds() {
    assert_no_second_cluster(&prescribed_for("cluster-3m-nw", 5).unwrap(), 5, 3);
}

#[test]
fn wiped_voters_start_no_second_cluster_beside_workers_that_have_no_log_and_are_no_seeds() {
    let mut draft = prescribed_for("cluster-3m-nw", 5).unwrap();
    draft.strategy.standbys = 0;
    assert_no_second_cluster(&draft, 5, 3);
}

/// Otherwise only two of three nodes vote, and one more failure stops the cluster.
#[test]
fn an_initial_member_keeps_its_vote_while_another_cannot_record_its_disk() {
    const FULL: Duration = Duration::from_secs(3);
    for seed in 0..20 {
        let is_full_for_good = seed % 2 == 1;
        let cluster = cluster_of("quorum-3m", 3, seed);
        SimRuntime::with_seed(seed).block_on(async move {
            cluster.start(1);
            cluster.start(2);
            // They record each other's disk, and one of them can record nothing further.
            SimNodeRuntime::sleep(Duration::from_millis(200)).await;
            let disk = cluster.disk(2);
            disk.suffer(DiskFaults {
                is_full: true,
                ..DiskFaults::default()
            });
            cluster.start(0);
            let is_confirmed = || cluster.running(0).unwrap().consensus().shown().confirmed;
            let began = SimInstant::now();
            while began.elapsed() < 4 * FULL {
                SimNodeRuntime::sleep(Duration::from_millis(50)).await;
                if began.elapsed() >= FULL && disk.ills().is_full && !is_full_for_good {
                    assert!(cluster.leader().is_some(), "{seed}: two do not form the cluster");
                    assert!(!is_confirmed(), "{seed}: it was written down on a full disk");
                    disk.suffer(DiskFaults::default());
                }
                for running in cluster.all_running().values() {
                    let voters = running.consensus().view().voters;
                    assert!(voters.is_empty() || voters.len() == 3, "{seed}: somebody was let go");
                }
            }
            assert!(is_confirmed(), "{seed}: its disk is still unknown");
            cluster.end_all();
        });
    }
}

/// The nodes that have voted must start over instead of waiting for ever.
#[test]
fn a_cluster_bootstraps_without_the_member_that_led_and_lost_its_disk_before_it_sent_anything() {
    const SOON: Duration = Duration::from_secs(20);
    // In some of them no other initial member has written the first membership by then.
    for seed in 0..100 {
        let cluster = five(seed);
        SimRuntime::with_seed(seed).block_on(async move {
            for place in 0..5 {
                cluster.start(place);
            }
            let first = loop {
                SimNodeRuntime::sleep(Duration::from_micros(20)).await;
                if let Some(leader) = cluster.leader() {
                    break leader;
                }
            };
            for (place, running) in cluster.all_running() {
                let wrote = running.consensus().view().last_index > 0;
                assert!(place == first || !wrote, "node-{place} was sent something already");
            }
            cluster.kill(first, true);
            cluster.disk(first).wipe();
            let killed = SimInstant::now();
            while cluster.leader().is_none() {
                SimNodeRuntime::sleep(Duration::from_millis(50)).await;
                assert!(killed.elapsed() < SOON, "{seed}: nobody leads");
            }
            cluster.start(first);
            while cluster
                .leader()
                .and_then(|at| cluster.running(at))
                .is_none_or(|running| {
                    let view = running.consensus().view();
                    view.voters.len() < 3 || view.changing || view.matched.len() < 2
                })
            {
                SimNodeRuntime::sleep(Duration::from_millis(50)).await;
                assert!(killed.elapsed() < 2 * SOON, "{seed}: three do not vote");
            }
            cluster.end_all();
        });
    }
}
