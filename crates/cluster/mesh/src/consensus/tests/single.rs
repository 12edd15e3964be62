use std::time::Instant;

use openraft::storage::RaftLogStorage as _;

use super::*;
use crate::consensus::retry::LeaderBackoff;
use crate::runtime::InstantOf;

/// An empty keyspace is at revision 1, and the first write goes past it.
const FIRST: u64 = 2;

pub(super) async fn alone(nodes: &Nodes) -> Running {
    let node = nodes.start(1).await;
    node.bootstrap(&ids([1])).await.unwrap();
    node.sees(|view| view.leads && view.applied > 0).await;
    node
}

#[tokio::test]
async fn concurrent_commands_are_batched_and_each_gets_its_own_reply() {
    let nodes = Nodes::new(3);
    let node = alone(&nodes).await;
    let entries = node.log_stats().entries;
    let keys: Vec<_> = (0..500).map(|n| format!("key-{n}")).collect();
    let puts = keys.iter().map(|key| node.propose(put(key, b"value")));
    let replies = timeout(SOON, futures::future::join_all(puts)).await.unwrap();
    for (key, reply) in keys.iter().zip(replies) {
        let written = node.read(|state| state.keyspace().get(key.as_bytes()).unwrap().mod_revision);
        assert_eq!(revision(reply.unwrap()), written, "{key} got somebody else's reply");
    }
    let entries = node.log_stats().entries - entries;
    assert!(entries < 100, "500 commands took {entries} entries");
    node.stop().await;
}

#[tokio::test]
async fn a_refused_command_does_not_fail_concurrent_commands() {
    let nodes = Nodes::new(3);
    let node = alone(&nodes).await;
    let refused = || ClusterCommand::Keyspace(KeyspaceOperation::Compact { revision: 1_000 });
    let (before, bad, after) = timeout(SOON, async {
        tokio::join!(
            node.propose(put("a", b"1")),
            node.propose(refused()),
            node.propose(put("b", b"2"))
        )
    })
    .await
    .unwrap();
    assert_eq!(
        (revision(before.unwrap()), revision(after.unwrap())),
        (FIRST, FIRST + 1)
    );
    let bad = bad.unwrap().unwrap_err();
    assert!(bad.operation.is_some(), "{bad:?}");
    node.stop().await;
}

/// After Raft has panicked on a leader, the task that confirms its reads must not retry in a busy loop.
#[tokio::test]
async fn a_retry_backs_off_even_after_consensus_has_stopped() {
    let nodes = Nodes::new(3);
    let node = alone(&nodes).await;
    let raft = node.raft.clone();
    node.stop().await;
    let mut retry = LeaderBackoff::<Tokio>::new(&raft);
    retry.attempt();
    let began = Instant::now();
    retry.wait(InstantOf::<Tokio>::now() + SOON).await;
    assert!(began.elapsed() >= Duration::from_millis(limits::RETRY_PAUSE_MS));
}

#[tokio::test]
async fn a_command_that_no_entry_holds_is_refused_before_it_is_sent() {
    let nodes = Nodes::new(3);
    let node = alone(&nodes).await;
    let entries = vec![(Bytes::new(), Bytes::from(vec![0; limits::COMMAND_BYTES_MAX + 1]))];
    let large = ClusterCommand::Stage {
        id: 1,
        first: true,
        entries,
        numbers: Vec::new(),
        leases: Vec::new(),
    };
    let refused = node.propose(large).await.unwrap_err();
    assert!(matches!(refused, ProposeError::TooLarge { .. }), "{refused:?}");
    assert_eq!(node.put("a", b"1").await, FIRST);
    node.stop().await;
}

#[tokio::test]
async fn the_largest_request_is_read_again_from_the_log_and_from_a_checkpoint() {
    let nodes = Nodes::new(3);
    let node = alone(&nodes).await;
    let largest = vec![7; limits::REQUEST_BYTES_MAX];
    node.put("key", &largest).await;
    node.stop().await;
    let node = nodes.start(1).await;
    assert!(node.newest_value("key").await.unwrap() == largest);
    node.checkpoint().await;
    node.stop().await;
    let node = nodes.start(1).await;
    assert!(node.newest_value("key").await.unwrap() == largest);
    node.stop().await;
}

#[tokio::test]
async fn the_leader_of_an_old_cluster_appends_a_command_only_after_it_has_raised_the_level() {
    let mut nodes = Nodes::new(3);
    nodes.cluster_file = cluster_file();
    let node = alone(&nodes).await;
    assert_eq!(node.read(ReplicatedState::feature_level), FeatureLevel::FIRST);
    assert_eq!(node.feature_level(), FeatureLevel::OLDEST_SERVED);
    // The state machine would refuse it at the first level.
    let long = vec![7; limits::FIRST_LEVEL_VALUE_BYTES_MAX + 1];
    let (revision, ()) = futures::join!(node.put("key", &long), node.raise_to_oldest_served());
    assert_eq!(revision, FIRST);
    assert_eq!(node.read(ReplicatedState::feature_level), FeatureLevel::OLDEST_SERVED);
    node.stop().await;
}

#[tokio::test]
async fn a_large_command_and_many_small_ones_all_arrive() {
    let nodes = Nodes::new(3);
    let node = alone(&nodes).await;
    let large = vec![5; limits::BATCH_BYTES_MAX * 2];
    let puts = (0..20).map(|n| match n % 5 {
        0 => node.propose(put(&format!("key-{n}"), &large)),
        _ => node.propose(put(&format!("key-{n}"), b"small")),
    });
    let replies = timeout(SOON, futures::future::join_all(puts)).await.unwrap();
    let revisions: Vec<_> = replies.into_iter().map(|reply| revision(reply.unwrap())).collect();
    assert_eq!(revisions, (FIRST..FIRST + 20).collect::<Vec<_>>());
    assert_eq!(node.newest_value("key-15").await.unwrap().len(), large.len());
    node.stop().await;
}

#[tokio::test]
async fn without_a_leader_writes_and_reads_are_unavailable_after_a_while() {
    let nodes = Nodes::new(3);
    let node = nodes.start(1).await;
    // Nothing is bootstrapped, so nothing but clocks runs here.
    tokio::time::pause();
    let refused = node.propose(put("a", b"1")).await.unwrap_err();
    assert!(
        matches!(&refused, ProposeError::Unavailable(why) if why.contains("no leader")),
        "{refused:?}"
    );
    let refused = node.newest().await.unwrap_err();
    assert!(refused.to_string().contains("bootstrapped cluster"), "{refused}");
    tokio::time::resume();
    node.stop().await;
}

#[tokio::test]
async fn a_write_after_a_stop_fails_as_unavailable_or_with_an_unknown_outcome() {
    let nodes = Nodes::new(3);
    let node = alone(&nodes).await;
    let consensus = node.consensus.clone();
    node.stop().await;
    let refused = timeout(SOON, consensus.propose(put("a", b"1")))
        .await
        .unwrap()
        .unwrap_err();
    assert!(
        matches!(refused, ProposeError::Unavailable(_) | ProposeError::OutcomeUnknown(_)),
        "{refused:?}"
    );
    assert!(timeout(SOON, consensus.newest()).await.unwrap().is_err());
}

#[tokio::test]
async fn checkpointed_and_later_writes_survive_a_restart() {
    let nodes = Nodes::new(3);
    let node = alone(&nodes).await;
    for n in 0..10 {
        node.put(&format!("key-{n}"), b"1").await;
    }
    let index = node.checkpoint().await;
    node.put("late", b"2").await;
    let (position, voters) = (node.position(), node.view().voters);
    node.stop().await;
    let node = nodes.start(1).await;
    // The voters come from the log and the checkpoint: this start did not bootstrap.
    let view = node.sees(|view| view.leads && view.applied > index + 1).await;
    assert_eq!(view.voters, voters);
    assert!(node.position() >= position);
    assert_eq!(node.newest_value("key-3").await.unwrap(), "1");
    assert_eq!(node.newest_value("late").await.unwrap(), "2");
    assert_eq!(node.put("key-0", b"3").await, FIRST + 11);
    node.stop().await;
}

#[tokio::test]
async fn a_stopped_consensus_releases_its_state() {
    let nodes = Nodes::new(3);
    let node = alone(&nodes).await;
    let shared = Arc::downgrade(&node.shared);
    node.stop().await;
    let gone = async {
        while shared.strong_count() > 0 {
            tokio::task::yield_now().await;
        }
    };
    timeout(SOON, gone)
        .await
        .expect("no task holds the state of a consensus that is gone");
}

#[tokio::test]
async fn a_survivor_becomes_the_sole_voter_after_a_quorum_loss() {
    let nodes = Nodes::new(3);
    let mut running = nodes.bootstrap(1..=3).await;
    running[0].put("a", b"1").await;
    for node in &running {
        assert_eq!(node.newest_value("a").await.unwrap(), "1");
    }
    for node in running.drain(..) {
        node.stop().await;
    }
    let mut opened: OpenedConsensus = OpenedConsensus::open(nodes.config(2)).unwrap();
    opened.make_sole_voter(0, 0).await.unwrap();
    opened.log.engine().close().unwrap();
    drop(opened);
    let node = nodes.start(2).await;
    let view = node.sees(|view| view.leads && view.voters == ids([2])).await;
    assert!(view.learners.is_empty());
    assert_eq!(node.newest_value("a").await.unwrap(), "1");
    assert_eq!(node.put("b", b"2").await, FIRST + 1);
    node.stop().await;
}

#[tokio::test]
async fn the_sole_voter_of_an_earlier_recovery_does_not_lead_in_a_later_epoch() {
    let nodes = Nodes::new(3);
    for node in nodes.bootstrap(1..=3).await {
        node.stop().await;
    }
    let recover = async |n: u8| {
        let mut opened: OpenedConsensus = OpenedConsensus::open(nodes.config(n)).unwrap();
        opened.make_sole_voter(0, 0).await.unwrap();
        opened.log.engine().close().unwrap();
        drop(opened);
        let node = nodes.start(n).await;
        node.sees(|view| view.leads).await;
        node
    };
    // Within one minute, the greater key has the later epoch.
    let [first, second] = if id(1) < id(2) { [1, 2] } else { [2, 1] };
    let earlier = recover(first).await;
    earlier.put("lost", b"1").await;
    earlier.stop().await;
    let later = recover(second).await;
    for _ in 0..10 {
        later.put("kept", b"2").await;
    }

    // It has taken the term of the new leader, and none of its entries.
    let mut opened: OpenedConsensus = OpenedConsensus::open(nodes.config(first)).unwrap();
    let vote = Vote::new_committed(later.term(), id(second));
    opened.log.save_vote(&vote).await.unwrap();
    opened.log.engine().close().unwrap();
    drop(opened);
    let earlier = nodes.start(first).await;
    assert!(!earlier.log.seats().may_stand(&id(first)));
    later.set_membership(&ids([second]), &ids([first])).await.unwrap();
    let stopped = earlier.sees(|view| view.stopped.is_some()).await.stopped.unwrap();
    assert!(stopped.contains("lost in a recovery"), "{stopped}");
    assert_eq!(later.newest_value("kept").await.unwrap(), "2");
    later.stop().await;
}
