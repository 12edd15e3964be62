//! Safety checks on a node whose gossip view is incomplete, or whose leadership ends.

use std::collections::BTreeSet;

use revoada_core::machine::ClusterCommand;
use revoada_core::roster::{RosterChange, RosterMember};
use revoada_core::topology::AsAsked;
use revoada_node::roster::{self, RosterChangeRequest};
use revoada_sim::cluster::SimNode;
use revoada_sim::plan::DeclarationRefusal;
use revoada_store::{GroupChange, GroupChangeError};

use super::*;

const REFUSED_TIMEOUT: Duration = Duration::from_secs(8);

async fn write(node: &SimNode) {
    let put = KeyspaceOperation::Txn(Txn::always(vec![TxnOp::put("key", "value")]));
    node.keyspace.execute(put).await.unwrap();
}

/// Returns the places of the voters that do not lead, and of the standbys.
fn followers_and_standbys(cluster: &SimCluster, leader: usize) -> [Vec<usize>; 2] {
    let raft = cluster.running(leader).unwrap().consensus().view();
    [raft.voters, raft.learners].map(|ids| {
        let places = ids.into_iter().map(|id| cluster.place_of(&id).unwrap());
        places.filter(|place| *place != leader).collect()
    })
}

/// Restarts `heir` and makes it the leader. Gossip never reports the `hidden` nodes to it.
async fn lead_without_gossip(cluster: &Arc<SimCluster>, heir: usize, hidden: &[usize]) -> SimNode {
    let leader = cluster.running(cluster.leader().unwrap()).unwrap();
    cluster.kill(heir, false);
    hidden.iter().for_each(|place| cluster.board.hide(*place, heir));
    cluster.start(heir);
    until("the voter is back", POLL, || cluster.running(heir).is_some()).await;
    // Gossip reports the other nodes meanwhile.
    SimNodeRuntime::sleep(Duration::from_secs(1)).await;
    leader.consensus().hand_over(cluster.ids[heir]).await.unwrap();
    until("it leads", POLL, || cluster.leader() == Some(heir)).await;
    let node = cluster.running(heir).unwrap();
    write(&node).await;
    node
}

#[test]
fn a_strict_removal_counts_an_unreported_voter_only_if_it_answers_raft() {
    let mut draft = with_rare_heartbeats().cluster_file.declaration().draft();
    draft.strategy = draft.strategy.with_size(1);
    draft.topology = Arc::new(AsAsked);
    let cluster = declared_cluster(draft, 3, 1);
    SimRuntime::with_seed(1).block_on(async move {
        let living = settled(&cluster, 3).await;
        let (heir, dead) = ((living + 1) % 3, (living + 2) % 3);
        let id = |place: usize| place as u64 + 1;
        let member = |place: usize| RosterMember {
            id: id(place),
            name: name_of(place),
            peer_urls: vec![format!("http://node-{place}:2380")],
            client_urls: Vec::new(),
            learner: false,
            node: Some(cluster.ids[place]),
        };
        let members = (0..3).map(member).collect();
        let found = ClusterCommand::Roster(RosterChange::Found { members });
        let first = cluster.running(living).unwrap();
        assert!(first.consensus().propose(found).await.unwrap().is_ok());
        SimNodeRuntime::sleep(Duration::from_secs(1)).await;
        let leader = lead_without_gossip(&cluster, heir, &[living, dead]).await;
        cluster.kill(dead, false);
        SimNodeRuntime::sleep(Duration::from_secs(8)).await;
        let removal = |place: usize| RosterChangeRequest {
            change: GroupChange::Remove { id: id(place) },
            token: String::new(),
            strict: true,
            learners_max: 1,
        };
        let refused = roster::ask(&*leader.roster, removal(living)).await;
        assert_eq!(refused, Err(GroupChangeError::Unhealthy));
        assert_eq!(roster::ask(&*leader.roster, removal(dead)).await, Ok(id(dead)));
        cluster.end_all();
    });
}

fn refuses(cluster: &SimCluster, place: usize) -> bool {
    cluster
        .running(place)
        .is_some_and(|node| !node.facts.borrow().refused.is_empty())
}

/// Lets one of three voters refuse a declaration, and hides it from the next leader. Returns its place.
async fn unreported_refusal(cluster: &Arc<SimCluster>) -> usize {
    let leader = settled(cluster, 3).await;
    let mut draft = cluster.cluster_file.declaration().draft();
    draft.strategy.consensus.election_timeout = REFUSED_TIMEOUT;
    let digest = ClusterDeclaration::validate(draft).unwrap().digest();
    cluster.refusals.add(digest, DeclarationRefusal::BeforeItsRestart);
    declare_election_timeout(cluster, REFUSED_TIMEOUT).await;
    let refusing = || (0..3).find(|place| refuses(cluster, *place));
    until("a voter refuses", POLL, || refusing().is_some()).await;
    let hidden = refusing().unwrap();
    let heir = (0..3).find(|place| ![leader, hidden].contains(place)).unwrap();
    lead_without_gossip(cluster, heir, &[hidden]).await;
    hidden
}

#[test]
fn a_rolling_restart_waits_for_a_running_member_that_gossip_has_not_reported() {
    let cluster = with_rare_heartbeats();
    SimRuntime::with_seed(1).block_on(async move {
        unreported_refusal(&cluster).await;
        SimNodeRuntime::sleep(Duration::from_secs(10)).await;
        assert_eq!(cluster.refusals.tried().into_values().sum::<usize>(), 1);
        cluster.end_all();
    });
}

#[test]
fn a_retry_of_a_declaration_reaches_a_member_that_gossip_has_not_reported() {
    let cluster = with_rare_heartbeats();
    SimRuntime::with_seed(1).block_on(async move {
        let hidden = unreported_refusal(&cluster).await;
        cluster.refusals.end();
        declare_election_timeout(&cluster, REFUSED_TIMEOUT).await;
        until("it forgets its refusal", POLL, || !refuses(&cluster, hidden)).await;
        cluster.end_all();
    });
}

#[test]
fn a_rolling_restart_continues_without_a_dead_standby_that_gossip_has_not_reported() {
    let cluster = five_with_slow_elections(1);
    SimRuntime::with_seed(1).block_on(async move {
        let first = settled(&cluster, 5).await;
        let [followers, standbys] = followers_and_standbys(&cluster, first);
        cluster.kill(standbys[0], false);
        lead_without_gossip(&cluster, followers[0], &[standbys[0]]).await;
        declare_election_timeout(&cluster, Duration::from_millis(800)).await;
        until("the others restart", POLL, || restarted(&cluster).len() == 4).await;
        cluster.end_all();
    });
}

#[test]
fn a_recovery_compares_with_a_suspect_survivor_that_has_applied_most() {
    let mut draft = prescribed_for("cluster-3m-nw", 5).unwrap();
    // Silent nodes stay suspect until the test ends.
    draft.strategy.membership.failsafe_timeout = Duration::from_secs(20);
    draft.strategy.reconciliation = Duration::from_secs(21);
    let cluster = declared_cluster(draft, 5, 1);
    SimRuntime::with_seed(1).block_on(async move {
        let leader = settled(&cluster, 5).await;
        let [followers, standbys] = followers_and_standbys(&cluster, leader);
        let (stale, between, furthest) = (standbys[0], standbys[1], followers[0]);
        for place in [stale, between] {
            cluster.net.cut(leader, place, true);
            write(&cluster.running(leader).unwrap()).await;
            SimNodeRuntime::sleep(Duration::from_secs(1)).await;
        }
        cluster.kill(leader, true);
        cluster.kill(followers[1], true);
        cluster.board.hide(furthest, stale);
        SimNodeRuntime::sleep(Duration::from_secs(5)).await;
        let node = cluster.running(stale).unwrap();
        let why = node.admin.recover("a test").await.unwrap_err().to_string();
        assert!(
            why.contains(&format!("{} has applied more", name_of(furthest))),
            "{why}"
        );
        cluster.end_all();
    });
}

#[test]
fn a_deposed_leader_stops_waiting_for_the_next_voters() {
    let cluster = with_rare_heartbeats();
    SimRuntime::with_seed(1).block_on(async move {
        let leader = settled(&cluster, 3).await;
        let (heir, dead) = ((leader + 1) % 3, (leader + 2) % 3);
        let node = cluster.running(leader).unwrap();
        cluster.kill(dead, false);
        write(&node).await;
        SimNodeRuntime::sleep(Duration::from_millis(10)).await;
        let voters = BTreeSet::from([cluster.ids[leader], cluster.ids[dead]]);
        let learners = BTreeSet::from([cluster.ids[heir]]);
        let began = SimInstant::now();
        let change = node.consensus().set_membership(&voters, &learners);
        let transfer = node.consensus().hand_over(cluster.ids[heir]);
        let (changed, transferred) = futures::future::join(change, transfer).await;
        transferred.unwrap();
        assert_eq!(changed.unwrap_err().to_string(), "this node is no longer the leader");
        assert!(began.elapsed() < Duration::from_millis(500));
        cluster.end_all();
    });
}
