//! SIGKILL at every production failpoint: just before a node writes something, or after the write and before any
//! acknowledgement.
//!
//! The process kills itself there, so the moment is exact. It runs the program that was built with the tests, the only
//! one that has failpoints. Each test covers a group of failpoints, and one test checks that the groups cover them all.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use revoada::core::error::ErrorKind;
use revoada::core::roles::{MemberLiveness, NodeState};
use revoada::store::admin::RoleRequest;
use revoada_mesh::failpoints::Failpoint;

use crate::support::{Chance, Load, NodeProcess, PATIENCE, Recorder, TestCluster, WRITES, Written, config_map, until};

/// When an initial member meets the others.
const BIRTHS: &[Failpoint] = &[Failpoint::BeforeFirstDisks, Failpoint::AfterFirstDisks];
/// When a node stands for election.
const VOTES: &[Failpoint] = &[Failpoint::BeforeVote, Failpoint::AfterVote];
/// On the leader, when roles change.
const ROLES: &[Failpoint] = &[
    Failpoint::BeforeMembership,
    Failpoint::AfterMembership,
    Failpoint::BeforeTransition,
    Failpoint::AfterTransition,
];
/// When much was written.
const CHECKPOINTS: &[Failpoint] = &[
    Failpoint::BeforeCheckpoint,
    Failpoint::BeforeCheckpointSync,
    Failpoint::BeforeCheckpointName,
    Failpoint::AfterCheckpointName,
    Failpoint::AfterCheckpoint,
];
/// When the log has grown, and a checkpoint has come after that.
const CUTS: &[Failpoint] = &[
    Failpoint::BeforePurge,
    Failpoint::AfterPurge,
    Failpoint::BeforeSegment,
    Failpoint::AfterSegment,
    Failpoint::BeforeRemove,
    Failpoint::AfterRemove,
];
/// On a node that was away while the others forgot what it lacks.
const INSTALLS: &[Failpoint] = &[Failpoint::BeforeInstall, Failpoint::AfterInstall];
/// On a leader that was alone with what it wrote last.
const TRUNCATIONS: &[Failpoint] = &[Failpoint::BeforeTruncate, Failpoint::AfterTruncate];

/// Time limit for a process to reach the failpoint at which it is to die.
const REACHED_WITHIN: Duration = PATIENCE;
/// Time limit for a restored role: a node that changed its role within the last minute may have to wait for the rest of
/// it.
const RESTORED_WITHIN: Duration = Duration::from_secs(90);
/// Fewer than the declared 10,000, so that checkpoints come while a test looks.
const ENTRIES_PER_CHECKPOINT: u64 = 50;
/// More than stay in the log behind a checkpoint, and a batch of those that go.
const ENTRIES_UNTIL_PURGE: usize = 2_600;
const LARGE_BYTES: usize = 200_000;

/// A cluster whose nodes can be armed. Nothing runs yet.
fn armable(topology: &str, count: usize) -> TestCluster {
    let mut cluster = TestCluster::prepare_as(topology, count, |draft| {
        draft.strategy.consensus.snapshot_interval = ENTRIES_PER_CHECKPOINT;
    });
    cluster.nodes.iter_mut().for_each(|node| node.with_failpoints());
    cluster
}

/// Waits until the process has killed itself at the point that it was armed with.
async fn dies_at(cluster: &mut TestCluster, victim: usize, point: Failpoint) {
    let name = point.name();
    let what = format!("{} dies at {name}", cluster.nodes[victim].name());
    let ended = until(&what, REACHED_WITHIN, async || {
        cluster.nodes[victim].ended().ok_or_else(|| "it runs".to_owned())
    })
    .await;
    confirm_death(&cluster.nodes[victim], point, ended);
}

/// Asserts that a process has ended at this point, and disarms its node.
fn confirm_death(node: &NodeProcess, point: Failpoint, ended: ExitStatus) {
    let message = format!("killed at the failpoint {}", point.name());
    assert_eq!(ended.signal(), Some(9), "{} was not {message}: {ended}", node.name());
    assert!(
        node.log_text().contains(&message),
        "{} does not say: {message}",
        node.name()
    );
    node.arm("");
}

/// Starts nodes that died here again, and waits until all is as declared. That they died was the test's own doing.
async fn come_back(cluster: &mut TestCluster, victims: &[usize]) {
    for &victim in victims {
        cluster.nodes[victim].start();
    }
    let leader = cluster.leader().await;
    for &victim in victims {
        let (client, name) = (cluster.nodes[leader].client(), cluster.nodes[victim].name().to_owned());
        until(&format!("{name} is excused"), PATIENCE, async || {
            client.excuse(&name).await.map_err(|error| error.to_string())
        })
        .await;
        // Only the last death is excused. On a slow machine the leader also notices the kill that arms a node.
        until(&format!("{name} is active"), RESTORED_WITHIN, async || {
            (end_quarantine(cluster, &name).await? == MemberLiveness::Alive)
                .then_some(())
                .ok_or("it is down".to_owned())
        })
        .await;
    }
    cluster.settled().await;
}

/// Returns the liveness of a node that is not quarantined. For one that is, it requests the end of that, and fails.
async fn end_quarantine(cluster: &TestCluster, name: &str) -> Result<MemberLiveness, String> {
    let (leader, status) = cluster.look_from_leader().await?;
    let node = status.nodes.iter().find(|node| node.name == name).unwrap();
    if node.state != NodeState::Quarantined {
        return Ok(node.membership);
    }
    let client = cluster.nodes[leader].client();
    let requested = client.request_role(name, RoleRequest::Restore, false).await;
    Err(format!("it was quarantined: {requested:?}"))
}

async fn judge(cluster: &TestCluster, written: Written) {
    let (leader, _) = cluster.settled().await;
    written.assert_kept(cluster, leader).await;
    cluster.assert_chain_verifies(leader).await;
}

fn arm(cluster: &TestCluster, victim: usize, point: Failpoint) {
    cluster.nodes[victim].arm(&format!("{}=return", point.name()));
}

/// Arms a process that runs, and waits until it has read the failpoint: it could pass the point before that.
async fn arm_running(cluster: &TestCluster, victim: usize, point: Failpoint) {
    arm(cluster, victim, point);
    until("the node is armed", PATIENCE, async || {
        let armed = cluster.nodes[victim].is_armed();
        armed.then_some(()).ok_or_else(|| "not yet".to_owned())
    })
    .await;
}

#[tokio::test]
async fn a_node_that_dies_at_any_step_of_a_write_loses_nothing() {
    let mut cluster = armable("cluster-3m-nw", 5);
    cluster.start_all();
    cluster.settled().await;
    let recorder = Recorder::start(&cluster.sockets(), 3, 3, Duration::from_millis(1));
    let load = Load::start(&cluster.sockets(), 2, "write");
    let mut chance = Chance::new(3);
    for (number, &point) in WRITES.iter().enumerate() {
        // Every node in turn, leaders among them; not at the first time that it comes there.
        let victim = (cluster.leader().await + number) % cluster.nodes.len();
        cluster.nodes[victim].arm(&format!("{}={}*off->return", point.name(), chance.below(30)));
        dies_at(&mut cluster, victim, point).await;
        come_back(&mut cluster, &[victim]).await;
        load.more(20).await;
    }
    recorder
        .stop()
        .await
        .assert_linearizable("what clients were told while nodes died in a write");
    judge(&cluster, load.stop().await).await;
}

#[tokio::test]
async fn an_initial_member_that_dies_while_it_records_the_others_takes_part_in_the_bootstrap() {
    for &point in BIRTHS {
        let mut cluster = armable("quorum-3m", 3);
        arm(&cluster, 0, point);
        cluster.start_all();
        dies_at(&mut cluster, 0, point).await;
        cluster.nodes[0].start();
        let (leader, _) = cluster.settled().await;
        cluster.assert_chain_verifies(leader).await;
    }
}

#[tokio::test]
async fn a_voter_that_dies_at_its_vote_does_not_vote_twice() {
    let mut cluster = armable("cluster-3m-nw", 5);
    cluster.start_all();
    cluster.settled().await;
    let load = Load::start(&cluster.sockets(), 2, "vote");
    for &point in VOTES {
        let leader = cluster.leader().await;
        let (followers, _) = cluster.followers_and_workers().await;
        arm_running(&cluster, followers[0], point).await;
        cluster.nodes[leader].kill();
        dies_at(&mut cluster, followers[0], point).await;
        come_back(&mut cluster, &[leader, followers[0]]).await;
        load.more(20).await;
    }
    judge(&cluster, load.stop().await).await;
}

#[tokio::test]
async fn a_leader_that_dies_in_the_middle_of_a_change_of_roles_leaves_nothing_half_done() {
    // Each round needs a worker that has not changed its role in the last minute. A leader that is replaced while it
    // restarts, as on a busy machine, would use up one of the two.
    let mut cluster = TestCluster::prepare_as("cluster-3m-nw", 5, |draft| {
        draft.strategy.consensus.snapshot_interval = ENTRIES_PER_CHECKPOINT;
        draft.strategy.membership.failsafe_timeout = Duration::from_secs(10);
        draft.strategy.reconciliation = Duration::from_secs(11);
    });
    cluster.nodes.iter_mut().for_each(|node| node.with_failpoints());
    cluster.start_all();
    cluster.settled().await;
    let load = Load::start(&cluster.sockets(), 2, "role");
    for &point in ROLES {
        let (followers, _) = cluster.followers_and_workers().await;
        let leader = cluster.leader().await;
        let client = cluster.nodes[leader].client();
        arm_running(&cluster, leader, point).await;
        // An operator's request, and not a failure: two voters that are down at once would leave no quorum of three.
        let name = cluster.nodes[followers[0]].name().to_owned();
        let action = tokio::spawn(async move { client.request_role(&name, RoleRequest::Quarantine, false).await });
        dies_at(&mut cluster, leader, point).await;
        // The answer does not matter: the leader died before or after it committed the request.
        drop(action.await.unwrap());
        cluster.nodes[leader].start();
        let name = cluster.nodes[followers[0]].name().to_owned();
        // What the dead leader had begun is committed by the next one before this is, or never.
        cluster.apply_patiently(leader, "since", point.name()).await;
        until(
            "the request is withdrawn, and the topology is restored",
            RESTORED_WITHIN,
            async || {
                let (leader, status) = cluster.look_from_leader().await?;
                let node = status.nodes.iter().find(|node| node.name == name).unwrap();
                if node.state != NodeState::Active {
                    let client = cluster.nodes[leader].client();
                    let restored = client.request_role(&name, RoleRequest::Restore, false).await;
                    return Err(format!("{:?}, {restored:?}", node.state));
                }
                let redundancy = &status.cluster.redundancy;
                if redundancy.voters_caught_up == redundancy.voters_declared {
                    Ok(())
                } else {
                    Err(format!("{redundancy:?}"))
                }
            },
        )
        .await;
        come_back(&mut cluster, &[]).await;
        load.more(20).await;
    }
    judge(&cluster, load.stop().await).await;
}

/// Lets both die: each is armed before it starts, and has what it lacks to catch up with.
async fn restart_armed(cluster: &mut TestCluster, pairs: &[(usize, Failpoint)]) {
    for &(victim, point) in pairs {
        cluster.nodes[victim].kill();
        arm(cluster, victim, point);
        cluster.nodes[victim].start();
    }
    for &(victim, point) in pairs {
        // These kills can add up to flapping. A quarantined node does not replicate, so it reaches no failpoint.
        let name = cluster.nodes[victim].name().to_owned();
        let what = format!("{name} dies at {}", point.name());
        let ended = until(&what, RESTORED_WITHIN, async || {
            if let Some(ended) = cluster.nodes[victim].ended() {
                return Ok(ended);
            }
            end_quarantine(cluster, &name).await?;
            Err("it runs".to_owned())
        })
        .await;
        confirm_death(&cluster.nodes[victim], point, ended);
    }
}

async fn write_large(cluster: &TestCluster, bytes: usize) {
    let leader = cluster.leader().await;
    let client = cluster.nodes[leader].client();
    let large = "x".repeat(LARGE_BYTES);
    for number in 0..bytes / LARGE_BYTES {
        client
            .apply(&config_map(&format!("large-{}", number % 4), &large))
            .await
            .unwrap();
    }
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn a_node_that_dies_while_it_checkpoints_purges_its_log_or_installs_a_checkpoint_loses_nothing() {
    let mut cluster = armable("cluster-3m-nw", 5);
    cluster.start_all();
    // Workers replicate as well, and the cluster goes on without them.
    let (_, workers) = cluster.followers_and_workers().await;
    let load = Load::start(&cluster.sockets()[..1], 1, "first");
    for pair in CHECKPOINTS.chunks(2) {
        let pairs: Vec<_> = workers.iter().copied().zip(pair.iter().copied()).collect();
        restart_armed(&mut cluster, &pairs).await;
        let victims: Vec<_> = pairs.iter().map(|(victim, _)| *victim).collect();
        come_back(&mut cluster, &victims).await;
    }
    let mut written = load.stop().await;

    arm(&cluster, workers[0], Failpoint::BeforeSegment);
    arm(&cluster, workers[1], Failpoint::AfterSegment);
    write_large(&cluster, 36 << 20).await;
    dies_at(&mut cluster, workers[0], Failpoint::BeforeSegment).await;
    dies_at(&mut cluster, workers[1], Failpoint::AfterSegment).await;
    come_back(&mut cluster, &workers).await;

    // So many entries stay behind a checkpoint: what was large is behind them, and with it a whole segment.
    let load = Load::start(&cluster.sockets(), 1, "second");
    more_entries(&load).await;
    restart_armed(
        &mut cluster,
        &[
            (workers[0], Failpoint::BeforeRemove),
            (workers[1], Failpoint::AfterRemove),
        ],
    )
    .await;
    come_back(&mut cluster, &workers).await;
    load.more(400).await;
    restart_armed(
        &mut cluster,
        &[
            (workers[0], Failpoint::BeforePurge),
            (workers[1], Failpoint::AfterPurge),
        ],
    )
    .await;
    written.absorb(load.stop().await);

    // What the two lack the others no longer have, once they have written checkpoints of their own.
    let others: Vec<usize> = (0..cluster.nodes.len())
        .filter(|node| !workers.contains(node))
        .collect();
    let sockets: Vec<_> = others
        .iter()
        .map(|node| cluster.nodes[*node].config.control_socket())
        .collect();
    let load = Load::start(&sockets, 1, "third");
    more_entries(&load).await;
    for &other in &others {
        cluster.nodes[other].kill();
    }
    for &other in &others {
        cluster.nodes[other].start();
    }
    load.more(200).await;
    restart_armed(
        &mut cluster,
        &[
            (workers[0], Failpoint::BeforeInstall),
            (workers[1], Failpoint::AfterInstall),
        ],
    )
    .await;
    come_back(&mut cluster, &workers).await;
    written.absorb(load.stop().await);
    for &worker in &workers {
        written.assert_kept(&cluster, worker).await;
    }
    judge(&cluster, written).await;
}

async fn more_entries(load: &Load) {
    const AT_A_TIME: usize = 400;
    // One writer, so that each of its writes is an entry of its own.
    for _ in 0..ENTRIES_UNTIL_PURGE.div_ceil(AT_A_TIME) {
        load.more(AT_A_TIME).await;
    }
}

#[tokio::test]
async fn a_deposed_leader_that_dies_while_it_truncates_its_log_converges_with_the_others() {
    let mut cluster = armable("quorum-3m", 3);
    cluster.start_all();
    cluster.settled().await;
    let mut written = Written::default();
    for &point in TRUNCATIONS {
        let load = Load::start(&cluster.sockets(), 2, point.name());
        load.more(20).await;
        written.absorb(load.stop().await);
        let (leader, followers) = left_alone_with_a_write(&mut cluster, point.name()).await;
        cluster.nodes[leader].kill();
        for &follower in &followers {
            cluster.nodes[follower].start();
        }
        let next = cluster.leader().await;
        cluster.apply_patiently(next, "together", point.name()).await;
        arm(&cluster, leader, point);
        cluster.nodes[leader].start();
        dies_at(&mut cluster, leader, point).await;
        come_back(&mut cluster, &[leader]).await;
        written.assert_kept(&cluster, leader).await;
    }
    judge(&cluster, written).await;
}

/// Kills the followers of a leader and has it append what nobody else has: the leader, and who followed.
async fn left_alone_with_a_write(cluster: &mut TestCluster, content: &str) -> (usize, Vec<usize>) {
    let end = Instant::now() + PATIENCE;
    loop {
        let (followers, _) = cluster.followers_and_workers().await;
        let leader = cluster.leader().await;
        // A follower that only stood still would find the write in its socket when it goes on.
        for &follower in &followers {
            cluster.nodes[follower].kill();
        }
        // Its own log has it before anybody can answer.
        let message = cluster.apply(leader, "alone", content).await;
        let error = message.expect_err("one of three acknowledged a write");
        if error.kind() == ErrorKind::OutcomeUnknown {
            return (leader, followers);
        }
        // It had found out that it is alone before it was asked, and appended nothing.
        assert!(
            Instant::now() < end,
            "a leader that is left alone refuses each time: {error}"
        );
        for &follower in &followers {
            cluster.nodes[follower].start();
        }
        cluster.settled().await;
    }
}

#[test]
fn every_failpoint_is_in_exactly_one_test_group() {
    let groups = [BIRTHS, WRITES, VOTES, ROLES, CHECKPOINTS, CUTS, INSTALLS, TRUNCATIONS];
    let named: Vec<Failpoint> = groups.concat();
    let distinct: BTreeSet<Failpoint> = named.iter().copied().collect();
    assert_eq!(named.len(), distinct.len());
    assert_eq!(distinct, Failpoint::ALL.iter().copied().collect());
}

#[test]
#[ignore = "long: needs REVOADA_BIN"]
fn a_release_has_no_failpoints() {
    let release = std::env::var("REVOADA_BIN").unwrap();
    let holds = |file: &str| {
        let bytes = std::fs::read(file).unwrap();
        let wanted = Failpoint::BeforeCheckpointName.name().as_bytes();
        bytes.windows(wanted.len()).any(|window| window == wanted)
    };
    assert!(holds(&crate::support::program_with_failpoints()));
    assert!(!holds(&release), "{release} can be told to die");
}
