use super::single::alone;
use super::*;

const LEASE: u64 = 7;
/// The time for which a confirmation serves keep-alives. Nodes of different versions rely on it.
const CONFIRMATION_MS: u64 = 20;
/// More than the log would take as entries of their own.
const KEEP_ALIVES: usize = 500;

async fn grant(node: &Running, ttl_ms: u64) -> u64 {
    let grant = KeyspaceOperation::LeaseGrant {
        id: LEASE,
        ttl_ms,
        now_ms: 0,
    };
    let granted = node.propose(ClusterCommand::Keyspace(grant)).await;
    granted.unwrap().unwrap();
    expires_at_ms(node)
}

fn expires_at_ms(node: &Running) -> u64 {
    node.read(|state| state.keyspace().lease(LEASE).unwrap().expires_at_ms)
}

fn expired(node: &Running) -> Vec<u64> {
    node.read(|state| node.expired_leases(state.keyspace(), 10).ids)
}

#[tokio::test]
async fn keep_alives_are_answered_from_memory_and_committed_as_one_renewal() {
    let nodes = Nodes::new(3);
    let node = alone(&nodes).await;
    let granted = grant(&node, 60_000).await;
    assert_eq!(
        node.keep_alive(LEASE).await,
        Ok(None),
        "a new leader restarts the TTLs first"
    );
    node.restarted_leases(node.term());
    let entries = node.log_stats().entries;
    while node.own_time_ms() <= granted - 60_000 {
        tokio::task::yield_now().await;
    }
    let began_ms = node.own_time_ms();
    let renewals = (0..KEEP_ALIVES).map(|_| node.keep_alive(LEASE));
    for renewed in timeout(SOON, futures::future::join_all(renewals)).await.unwrap() {
        let Some(OperationAnswer::Lease { ttl_ms: 60_000, .. }) = renewed.unwrap().map(|renewed| renewed.answer) else {
            panic!("it is not renewed in memory");
        };
    }
    timeout(SOON, node.settle_renewals(LEASE)).await.unwrap();
    assert!(expires_at_ms(&node) > granted);
    let entries = node.log_stats().entries - entries;
    let pauses = (node.own_time_ms() - began_ms) / limits::LEASE_RENEWALS_GATHER_MS;
    assert!(
        entries <= 3 + pauses,
        "{KEEP_ALIVES} keep-alives took {entries} entries"
    );
    assert_eq!(
        node.keep_alive(LEASE + 1).await,
        Ok(None),
        "only the log tells that a lease is missing"
    );
    node.stop().await;
}

#[tokio::test]
async fn a_lease_does_not_expire_between_its_renewal_and_the_commit() {
    let nodes = Nodes::new(3);
    let node = alone(&nodes).await;
    node.restarted_leases(node.term());
    grant(&node, 1).await;
    while expired(&node).is_empty() {
        tokio::task::yield_now().await;
    }
    assert_eq!(node.keep_alive(LEASE).await, Ok(None), "it may be expiring already");
    node.renewals.leases.lock().waiting.insert(LEASE);
    assert!(expired(&node).is_empty());
    assert!(node.keep_alive(LEASE).await.unwrap().is_some());
    node.stop().await;
}

#[tokio::test]
async fn a_leader_without_a_quorum_renews_leases_only_for_a_moment() {
    let nodes = Nodes::new(3);
    let mut running = nodes.bootstrap(1..=2).await;
    let leader = running[0].sees(|view| view.leader.is_some()).await.leader;
    let node = running.swap_remove(usize::from(leader == Some(id(2))));
    node.restarted_leases(node.term());
    grant(&node, 60_000).await;
    assert_eq!(node.keep_alive_at_once(LEASE), None, "nobody has confirmed it yet");
    let is_confirmed = async {
        // On a busy machine a confirmation can be too old when it arrives.
        while node.keep_alive_at_once(LEASE).is_none() {
            node.keep_alive(LEASE).await.unwrap().unwrap();
        }
    };
    timeout(SOON, is_confirmed).await.unwrap();
    running.remove(0).stop().await;
    let alone_since_ms = node.own_time_ms();
    while node.own_time_ms() < alone_since_ms + CONFIRMATION_MS {
        // A confirmation that is only asked for extends nothing.
        drop(timeout(Duration::from_millis(1), node.keep_alive(LEASE)).await);
        tokio::task::yield_now().await;
    }
    assert_eq!(node.keep_alive_at_once(LEASE), None);
    node.stop().await;
}

#[tokio::test]
async fn a_lease_outlives_its_ttl_by_the_time_in_which_a_former_leader_may_have_renewed_it() {
    let nodes = Nodes::new(3);
    let node = alone(&nodes).await;
    let expires_at_ms = grant(&node, 1).await;
    while expired(&node).is_empty() {
        tokio::task::yield_now().await;
    }
    assert!(node.own_time_ms() >= expires_at_ms + CONFIRMATION_MS);
    node.stop().await;
}

#[tokio::test]
async fn a_node_measures_the_round_trip_to_each_other_one() {
    let nodes = Nodes::new(3);
    let running = nodes.bootstrap(1..=2).await;
    let (node, other) = (&running[0], id(2));
    let before = node.traffic(&other);
    assert!(node.round_trip(other, SOON).await.unwrap() < SOON);
    let after = node.traffic(&other);
    assert!(after.sent > before.sent && after.received > before.received);
    node.round_trip(id(3), SOON).await.unwrap_err();
    for node in running {
        node.stop().await;
    }
}
