//! Leases expire by the leader's own timer, regardless of wall clocks and of leader changes.

use std::time::Duration;

use revoada_etcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest, MemberListRequest, MoveLeaderRequest, PutRequest,
    RangeRequest,
};

use crate::support::{Channel, EtcdEndpoint, PATIENCE, TestCluster, library_for_clocks, not_run, steady, until};

const KEY: &[u8] = b"leased";
/// In seconds.
const TTL: i64 = 4;

async fn open(endpoint: &EtcdEndpoint) -> Channel {
    until("the face answers", PATIENCE, async || {
        endpoint.connect().await.map_err(|error| error.to_string())
    })
    .await
}

/// A key on a new lease, all by one node.
async fn grant(channel: &Channel) -> i64 {
    let granted = channel.lease().lease_grant(LeaseGrantRequest { ttl: TTL, id: 0 }).await;
    let lease = granted.unwrap().into_inner().id;
    let put = PutRequest {
        key: KEY.into(),
        lease,
        ..PutRequest::default()
    };
    channel.kv().put(put).await.expect("the lease is there at once");
    lease
}

async fn is_there(channel: &Channel) -> Result<bool, String> {
    let range = RangeRequest {
        key: KEY.into(),
        ..RangeRequest::default()
    };
    let found = channel.kv().range(range).await.map_err(|status| status.to_string())?;
    Ok(found.into_inner().count == 1)
}

async fn left(channel: &Channel, id: i64) -> i64 {
    let asked = LeaseTimeToLiveRequest { id, keys: false };
    channel
        .lease()
        .lease_time_to_live(asked)
        .await
        .unwrap()
        .into_inner()
        .ttl
}

async fn ends(channel: &Channel) {
    until(
        "a lease that nobody keeps alive ends",
        Duration::from_secs(15),
        async || match is_there(channel).await {
            Ok(false) => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )
    .await;
}

#[tokio::test]
async fn a_lease_expires_by_its_ttl_through_any_node_despite_clock_skew() {
    let library = match library_for_clocks() {
        Ok(library) => library,
        Err(missing) => return not_run("leases beside wrong clocks", &missing),
    };
    let mut cluster = TestCluster::prepare_with_etcd_as("quorum-3m", 3, steady);
    cluster.nodes.iter_mut().for_each(|node| node.with_own_clock(&library));
    cluster.start_all();
    let (leader, _) = cluster.settled().await;
    let endpoints = cluster.etcd_endpoints();
    let mut others = (0..3).filter(|node| *node != leader);
    for (node, seconds) in [(others.next().unwrap(), -3_600), (others.next().unwrap(), 3_600)] {
        cluster.nodes[node].set_clock(seconds);
        let (wrong, right) = (open(&endpoints[node]).await, open(&endpoints[leader]).await);
        let id = grant(&wrong).await;
        let kept = futures::stream::iter([LeaseKeepAliveRequest { id }]);
        let mut kept = wrong.lease().lease_keep_alive(kept).await.unwrap().into_inner();
        assert_eq!(kept.message().await.unwrap().unwrap().ttl, TTL);
        for channel in [&wrong, &right] {
            assert!(
                (1..=TTL).contains(&left(channel, id).await),
                "by a clock that is {seconds} s ahead"
            );
            assert_eq!(is_there(channel).await, Ok(true));
        }
        ends(&right).await;
    }
}

#[tokio::test]
async fn the_ttl_of_a_lease_restarts_after_an_outage_longer_than_the_ttl() {
    let mut cluster = TestCluster::start_with_etcd("quorum-3m", 3).await;
    let endpoints = cluster.etcd_endpoints();
    let id = grant(&open(&endpoints[0]).await).await;
    cluster.kill_all();
    // What is tested is that this time does not count.
    tokio::time::sleep(Duration::from_secs(TTL as u64 + 1)).await;
    cluster.start_all();
    let channel = open(&endpoints[1]).await;
    let there = until("somebody leads again", PATIENCE, async || is_there(&channel).await).await;
    assert!(there, "the lease has ended while nobody could keep it alive");
    assert!((0..=TTL).contains(&left(&channel, id).await));
    ends(&channel).await;
}

/// Each node counts from its own start, so times of the leader before mean nothing to the next one.
#[tokio::test]
async fn a_lease_survives_a_failover_to_a_leader_with_a_longer_uptime() {
    let mut cluster = TestCluster::start_with_etcd("quorum-3m", 3).await;
    let (leader, _) = cluster.settled().await;
    let endpoints = cluster.etcd_endpoints();
    // What is tested is that this time does not count either.
    tokio::time::sleep(Duration::from_secs(TTL as u64 + 1)).await;
    let young = (leader + 1) % 3;
    cluster.nodes[young].kill();
    cluster.nodes[young].start();
    let name = cluster.nodes[young].name().to_owned();
    until("the youngest node leads", PATIENCE, async || {
        let (leader, _) = cluster.look_from_leader().await?;
        if leader == young {
            return Ok(());
        }
        let channel = endpoints[leader].connect().await.map_err(|error| error.to_string())?;
        let members = channel.cluster().member_list(MemberListRequest::default()).await;
        let members = members.map_err(|status| status.to_string())?.into_inner().members;
        let target_id = members
            .iter()
            .find(|member| member.name == name)
            .ok_or("no such member")?
            .id;
        let moved = channel.maintenance().move_leader(MoveLeaderRequest { target_id }).await;
        Err(format!("{moved:?}"))
    })
    .await;
    let id = grant(&open(&endpoints[young]).await).await;
    cluster.nodes[young].kill();
    let channel = open(&endpoints[leader]).await;
    let there = until("somebody leads again", PATIENCE, async || is_there(&channel).await).await;
    assert!(there && (0..=TTL).contains(&left(&channel, id).await));
    ends(&channel).await;
}
