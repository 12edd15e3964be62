//! Rolling restarts and transfers of leadership.

mod guards;

use super::*;

const POLL: Duration = Duration::from_millis(1);

/// Returns three voters whose answers make them look reachable for several seconds.
fn with_rare_heartbeats() -> Arc<SimCluster> {
    let mut draft = prescribed_for("quorum-3m", 3).unwrap();
    draft.strategy.consensus.election_timeout = Duration::from_secs(6);
    draft.strategy.consensus.heartbeat = Duration::from_secs(2);
    declared_cluster(draft, 3, 1)
}

/// Starts the nodes, and returns the leader once the cluster is idle.
async fn settled(cluster: &Arc<SimCluster>, nodes: usize) -> usize {
    (0..nodes).for_each(|place| cluster.start(place));
    until("a node leads", POLL, || cluster.leader().is_some()).await;
    SimNodeRuntime::sleep(Duration::from_secs(5)).await;
    cluster.leader().unwrap()
}

async fn declare_election_timeout(cluster: &SimCluster, timeout: Duration) {
    let mut draft = cluster.cluster_file.declaration().draft();
    draft.strategy.consensus.election_timeout = timeout;
    let next = ClusterDeclaration::validate(draft).unwrap();
    let request = DeclarationRequest::dry_run(&next);
    let admin = cluster.running(cluster.leader().unwrap()).unwrap().admin.clone();
    let shown = admin.change_declaration(request.clone()).await.unwrap();
    admin
        .change_declaration(request.replacing(shown.replaces))
        .await
        .unwrap();
}

fn restarted(cluster: &SimCluster) -> Vec<usize> {
    let running = cluster.all_running().into_keys();
    running.filter(|place| cluster.starts(*place) > 1).collect()
}

#[test]
fn no_voter_restarts_until_the_previous_one_answers_raft() {
    let cluster = with_rare_heartbeats();
    SimRuntime::with_seed(1).block_on(async move {
        let leader = settled(&cluster, 3).await;
        declare_election_timeout(&cluster, Duration::from_secs(8)).await;
        until("a voter restarts", POLL, || !restarted(&cluster).is_empty()).await;
        let first = restarted(&cluster)[0];
        // Its gossip still reaches the leader through the third node.
        cluster.net.cut(leader, first, true);
        SimNodeRuntime::sleep(Duration::from_secs(3)).await;
        assert_eq!(restarted(&cluster), [first]);
        cluster.net.cut(leader, first, false);
        until("all nodes restart", POLL, || restarted(&cluster).len() == 3).await;
        cluster.end_all();
    });
}

#[test]
fn a_voter_that_has_just_restarted_takes_over_an_idle_cluster_at_once() {
    let cluster = with_rare_heartbeats();
    SimRuntime::with_seed(1).block_on(async move {
        let leader = settled(&cluster, 3).await;
        let (node, heir) = (cluster.running(leader).unwrap(), (leader + 1) % 3);
        cluster.kill(heir, false);
        cluster.start(heir);
        until("the voter is back", POLL, || cluster.running(heir).is_some()).await;
        node.consensus().hand_over(cluster.ids[heir]).await.unwrap();
        let began = SimInstant::now();
        until("it leads", POLL, || cluster.leader() == Some(heir)).await;
        assert!(began.elapsed() < Duration::from_secs(1));
        cluster.end_all();
    });
}

#[test]
fn a_transfer_to_a_voter_that_is_down_fails_and_writes_continue() {
    let cluster = with_rare_heartbeats();
    SimRuntime::with_seed(1).block_on(async move {
        let leader = settled(&cluster, 3).await;
        let (node, heir) = (cluster.running(leader).unwrap(), (leader + 1) % 3);
        let term = node.consensus().term();
        cluster.kill(heir, false);
        node.consensus().hand_over(cluster.ids[heir]).await.unwrap_err();
        let put = KeyspaceOperation::Txn(Txn::always(vec![TxnOp::put("key", "value")]));
        node.keyspace.execute(put).await.unwrap();
        assert_eq!(node.consensus().term(), term);
        cluster.end_all();
    });
}

#[test]
fn a_stopping_leader_skips_a_successor_that_does_not_answer() {
    // One of the two followers is the first choice.
    for (down, heir) in [(1, 2), (2, 1)] {
        let cluster = with_rare_heartbeats();
        SimRuntime::with_seed(1).block_on(async move {
            let leader = settled(&cluster, 3).await;
            let (node, heir) = (cluster.running(leader).unwrap(), (leader + heir) % 3);
            cluster.kill((leader + down) % 3, false);
            let began = SimInstant::now();
            assert!(node.consensus().hand_over_before_stop().await);
            until("the other voter leads", POLL, || cluster.leader() == Some(heir)).await;
            assert!(began.elapsed() < Duration::from_secs(2));
            cluster.end_all();
        });
    }
}

/// Begins a write whose sync takes both followers 1.5 seconds.
async fn stall_followers(cluster: &SimCluster, leader: usize) {
    let slow_by = |slow_us| {
        for place in (0..3).filter(|place| *place != leader) {
            cluster.disk(place).suffer(DiskFaults {
                slow_us,
                ..DiskFaults::default()
            });
        }
    };
    slow_by(1_500_000);
    let node = cluster.running(leader).unwrap();
    let put = KeyspaceOperation::Txn(Txn::always(vec![TxnOp::put("key", "value")]));
    let written = SimNodeRuntime::timeout(Duration::from_millis(100), node.keyspace.execute(put)).await;
    assert!(written.is_err());
    slow_by(0);
}

#[test]
fn a_sync_within_the_election_timeout_does_not_fail_a_transfer() {
    for stops in [false, true] {
        let cluster = with_rare_heartbeats();
        SimRuntime::with_seed(1).block_on(async move {
            let leader = settled(&cluster, 3).await;
            let node = cluster.running(leader).unwrap();
            stall_followers(&cluster, leader).await;
            let began = SimInstant::now();
            match stops {
                true => assert!(node.consensus().hand_over_before_stop().await),
                false => node.consensus().hand_over(cluster.ids[(leader + 1) % 3]).await.unwrap(),
            }
            let has_moved = || cluster.leader().is_some_and(|heir| heir != leader);
            until("another node leads", POLL, has_moved).await;
            assert!(began.elapsed() < Duration::from_secs(5), "{stops}");
            cluster.end_all();
        });
    }
}

fn five_with_slow_elections(seed: u64) -> Arc<SimCluster> {
    let mut draft = prescribed_for("cluster-3m-nw", 5).unwrap();
    draft.strategy.consensus.election_timeout = Duration::from_millis(600);
    declared_cluster(draft, 5, seed)
}

#[test]
fn a_shorter_election_timeout_moves_leadership_only_to_a_restarted_voter() {
    for seed in 0..4 {
        let cluster = five_with_slow_elections(seed);
        SimRuntime::with_seed(seed).block_on(async move {
            let first = settled(&cluster, 5).await;
            // Each seed meets another phase of gossip.
            SimNodeRuntime::sleep(Duration::from_millis(25 * seed)).await;
            declare_election_timeout(&cluster, Duration::from_millis(150)).await;
            let heir = || cluster.leader().filter(|leader| *leader != first);
            until("another node leads", POLL, || heir().is_some()).await;
            assert!(restarted(&cluster).contains(&heir().unwrap()), "{seed}");
            cluster.end_all();
        });
    }
}

#[test]
fn the_voter_that_restarted_last_is_replaced_as_soon_as_any_other() {
    let cluster = five_with_slow_elections(1);
    SimRuntime::with_seed(1).block_on(async move {
        settled(&cluster, 5).await;
        declare_election_timeout(&cluster, Duration::from_millis(150)).await;
        until("four nodes restart", POLL, || restarted(&cluster).len() == 4).await;
        let last = (0..5).find(|place| !restarted(&cluster).contains(place)).unwrap();
        until("all nodes restart", POLL, || restarted(&cluster).len() == 5).await;
        SimNodeRuntime::sleep(Duration::from_secs(2)).await;
        let leader = cluster.running(cluster.leader().unwrap()).unwrap();
        let votes = || leader.consensus().votes(&cluster.ids[last]);
        assert!(votes());
        cluster.kill(last, false);
        let began = SimInstant::now();
        until("it is replaced", POLL, || !votes()).await;
        assert!(began.elapsed() < Duration::from_secs(5));
        cluster.end_all();
    });
}
