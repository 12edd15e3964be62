//! The disks of the voters. A voter is a key and a disk: the membership in the log names the disk with which each voter
//! votes, its *seat*.
//!
//! openraft counts votes and acknowledgements by key. A node that returns on another disk has the same key but has lost
//! its stored votes and entries, so its answers must not count until it was added again. In Raft's terms it is another
//! server, outside the membership, and Raft's proofs hold for pairs of key and disk as they do for servers: answers
//! count only from the disk that the effective membership names ([`VoterSeats::counts`]), and a node stands for election
//! only if the membership that makes it a voter names its own disk ([`VoterSeats::may_stand`]).
//!
//! The log store updates the effective membership when it writes one. openraft's metrics would be too late: an answer
//! to an entry can arrive as soon as the entry is in the log.
//!
//! The first membership follows from the cluster file and names no disks ([`VoterSeat::InitialMember`]). Until the leader has
//! named them, only a *confirmed* disk counts: a majority of the other initial members has durably recorded it as the
//! first disk of its node. Two disks of one node cannot both be confirmed, because two majorities share a member.
//!
//! Rejected: to store the disk with the roles. Raft uses a membership as soon as it is written, before it is committed,
//! so any other record would be older or newer than the one by which votes are counted.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_attest::planted::{Bug, is_planted};
use serde::{Deserialize, Serialize};

use super::epochs::epoch_of;
use super::types::RaftMembership;
use crate::disk_id::{DiskId, PresentedDisk};

/// The disk with which a node votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum VoterSeat {
    /// The node does not vote: any disk.
    #[default]
    Any,
    /// An initial member whose disk the membership does not name yet: any confirmed disk.
    #[serde(rename = "Founder")]
    InitialMember,
    /// A voter: this disk.
    Disk(DiskId),
}

/// Number of memberships that are kept: openraft needs two, and a truncation removes only a few.
const REMEMBERED: usize = 16;

/// The seats by the memberships in the log; see the module.
pub struct VoterSeats {
    inner: Mutex<VoterSeatsState>,
}

#[derive(Default)]
struct VoterSeatsState {
    own: PresentedDisk,
    /// The memberships by the index of their entry, the newest last.
    memberships: BTreeMap<u64, RaftMembership>,
    /// The latest epoch known to this node.
    known_epoch: u64,
    /// The latest epoch of its log. Each one begins with a membership.
    log_epoch: u64,
    /// Called whenever [`VoterSeats::may_stand`] may have changed.
    listener: Option<CandidacyListener>,
}

/// The node, and a callback that receives whether it may stand for election.
type CandidacyListener = (NodeId, Box<dyn Fn(bool) + Send>);

impl VoterSeatsState {
    fn effective(&self) -> Option<&RaftMembership> {
        self.memberships.values().next_back()
    }

    fn notify_listener(&self) {
        if let Some((me, listener)) = &self.listener {
            listener(self.may_stand(me));
        }
    }

    fn may_stand(&self, me: &NodeId) -> bool {
        if is_planted(Bug::CountsOtherDisks) {
            return true;
        }
        if self.log_epoch < self.known_epoch {
            return false;
        }
        let votes = |membership: &&RaftMembership| membership.voter_ids().any(|voter| voter == *me);
        // A node that the newest membership removes as a voter may have to be elected once more by the one before.
        let Some(membership) = self.memberships.values().rev().find(votes) else {
            return true;
        };
        match membership.get_node(me).map(|member| member.seat) {
            Some(VoterSeat::InitialMember) => self.own.confirmed,
            Some(VoterSeat::Disk(disk)) => disk == self.own.disk,
            Some(VoterSeat::Any) | None => false,
        }
    }
}

impl VoterSeats {
    /// No memberships yet, for a node that presents the disk `own`.
    pub fn new(own: PresentedDisk) -> Self {
        Self {
            inner: Mutex::new(VoterSeatsState {
                own,
                ..VoterSeatsState::default()
            }),
        }
    }

    /// The disk that this node presents to others.
    pub fn own(&self) -> PresentedDisk {
        self.inner.lock().own
    }

    /// Sets the disk that this node presents from now on; it must already be durable.
    pub fn show(&self, own: PresentedDisk) {
        let mut inner = self.inner.lock();
        inner.own = own;
        inner.notify_listener();
    }

    /// Calls `listener` with whether `me` may stand for election, now and after each change. It runs under a lock, so
    /// it must be short.
    pub fn listen(&self, me: NodeId, listener: impl Fn(bool) + Send + 'static) {
        let mut inner = self.inner.lock();
        inner.listener = Some((me, Box::new(listener)));
        inner.notify_listener();
    }

    /// Removes the listener.
    pub fn remove_listener(&self) {
        self.inner.lock().listener = None;
    }

    /// Records a term of this node or of another one.
    pub fn note_term(&self, term: u64) {
        self.raise(|inner| &mut inner.known_epoch, term);
    }

    /// Records the term of a membership in the log.
    pub fn note_membership_term(&self, term: u64) {
        self.raise(|inner| &mut inner.log_epoch, term);
    }

    fn raise(&self, epoch: fn(&mut VoterSeatsState) -> &mut u64, term: u64) {
        let mut inner = self.inner.lock();
        if *epoch(&mut inner) < epoch_of(term) {
            *epoch(&mut inner) = epoch_of(term);
            inner.notify_listener();
        }
    }

    /// Adds the membership that is about to be written at `index`, and drops those at or behind that index.
    pub fn append(&self, index: u64, membership: RaftMembership) {
        let mut inner = self.inner.lock();
        inner.memberships.split_off(&index);
        inner.memberships.insert(index, membership);
        while inner.memberships.len() > REMEMBERED {
            inner.memberships.pop_first();
        }
        inner.notify_listener();
    }

    /// Drops the memberships from `index` on, because the log was truncated there.
    pub fn truncate_from(&self, index: u64) {
        let mut inner = self.inner.lock();
        if !inner.memberships.split_off(&index).is_empty() {
            inner.notify_listener();
        }
    }

    /// Replaces the memberships up to the entry `last` by the one of a snapshot, which was written at `index`.
    pub fn install(&self, last: u64, index: u64, membership: RaftMembership) {
        let mut inner = self.inner.lock();
        inner.memberships = inner.memberships.split_off(&(last + 1));
        inner.memberships.insert(index, membership);
        inner.notify_listener();
    }

    /// True if votes and acknowledgements of `node` count from the disk that it presents, by the effective membership.
    /// Always true for a node that does not vote, because nothing of it is counted.
    pub fn counts(&self, node: &NodeId, shown: PresentedDisk) -> bool {
        let inner = self.inner.lock();
        let Some(membership) = inner.effective() else {
            return true;
        };
        let counts = match membership.get_node(node).map(|member| member.seat) {
            Some(VoterSeat::InitialMember) => shown.confirmed,
            Some(VoterSeat::Disk(disk)) => disk == shown.disk,
            Some(VoterSeat::Any) | None => membership.voter_ids().all(|voter| voter != *node),
        };
        counts || is_planted(Bug::CountsOtherDisks)
    }

    /// True if this node may stand for election: the newest membership in which it votes names its disk, and it knows of no
    /// recovery that its log lacks.
    pub fn may_stand(&self, me: &NodeId) -> bool {
        self.inner.lock().may_stand(me)
    }

    /// Returns the seat of a node in the effective membership; none if it is not a member.
    pub fn seat(&self, node: &NodeId) -> Option<VoterSeat> {
        let inner = self.inner.lock();
        inner.effective()?.get_node(node).map(|member| member.seat)
    }

    /// Returns the seats that the membership should have instead: the disk of a voter whose disk is not named yet and
    /// is confirmed, and no disk for a node that no longer votes. Empty while the membership is joint. `shown` returns
    /// the disks that nodes other than `me` have presented.
    pub fn unsettled(
        &self,
        me: &NodeId,
        shown: impl Fn(&NodeId) -> Option<PresentedDisk>,
    ) -> BTreeMap<NodeId, VoterSeat> {
        let inner = self.inner.lock();
        let shown = |node: &NodeId| if node == me { Some(inner.own) } else { shown(node) };
        let Some(membership) = inner
            .effective()
            .filter(|membership| membership.get_joint_config().len() == 1)
        else {
            return BTreeMap::new();
        };
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let settled = membership.nodes().filter_map(|(node, member)| {
            let seat = match (voters.contains(node), member.seat) {
                (true, VoterSeat::InitialMember) => VoterSeat::Disk(shown(node).filter(|shown| shown.confirmed)?.disk),
                (false, _) => VoterSeat::Any,
                (true, seat) => seat,
            };
            (seat != member.seat).then_some((*node, seat))
        });
        settled.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::types::RaftMember;
    use super::*;

    const ME: u8 = 1;
    const MINE: DiskId = DiskId::of([3; 8]);
    const OTHER: DiskId = DiskId::of([5; 8]);

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 32])
    }

    fn shows(disk: DiskId, confirmed: bool) -> PresentedDisk {
        PresentedDisk { disk, confirmed }
    }

    /// A membership in which `voters` vote and these nodes have these seats.
    fn membership(voters: &[u8], seats: &[(u8, VoterSeat)]) -> RaftMembership {
        let nodes = seats.iter().map(|(n, seat)| {
            let name = format!("node-{n}");
            (id(*n), RaftMember { name, seat: *seat })
        });
        let voters: BTreeSet<NodeId> = voters.iter().map(|n| id(*n)).collect();
        RaftMembership::new(vec![voters], nodes.collect::<BTreeMap<_, _>>()).unwrap()
    }

    #[test]
    fn only_the_disk_that_the_membership_names_counts() {
        let seats = VoterSeats::new(shows(MINE, false));
        assert!(
            seats.counts(&id(2), shows(OTHER, false)),
            "before any membership nothing is counted"
        );
        seats.append(
            1,
            membership(
                &[2, 3],
                &[
                    (2, VoterSeat::Disk(MINE)),
                    (3, VoterSeat::InitialMember),
                    (4, VoterSeat::Any),
                ],
            ),
        );
        let cases = [
            (2, MINE, false, true),
            (2, OTHER, true, false),
            (3, OTHER, true, true),
            (3, OTHER, false, false),
            (4, OTHER, false, true),
        ];
        for (node, disk, confirmed, counts) in cases {
            assert_eq!(
                seats.counts(&id(node), shows(disk, confirmed)),
                counts,
                "node {node} on {disk}, {confirmed}"
            );
        }
    }

    #[test]
    fn a_truncated_or_superseded_membership_no_longer_assigns_disks() {
        let seats = VoterSeats::new(shows(MINE, false));
        seats.append(1, membership(&[2], &[(2, VoterSeat::Disk(MINE))]));
        seats.append(5, membership(&[2], &[(2, VoterSeat::Disk(OTHER))]));
        assert!(!seats.counts(&id(2), shows(MINE, false)));
        seats.truncate_from(5);
        assert!(seats.counts(&id(2), shows(MINE, false)));
        // A checkpoint replaces everything up to its last entry.
        seats.append(9, membership(&[2], &[(2, VoterSeat::Disk(OTHER))]));
        seats.install(20, 7, membership(&[2], &[(2, VoterSeat::Disk(MINE))]));
        assert!(seats.counts(&id(2), shows(MINE, false)));
    }

    /// A node on a new disk gets the log from its beginning, with memberships in which it was a voter.
    #[test]
    fn a_node_campaigns_only_with_a_membership_that_names_its_disk() {
        let notified = std::sync::Arc::new(Mutex::new(None));
        let seats = VoterSeats::new(shows(MINE, false));
        let received = notified.clone();
        seats.listen(id(ME), move |may_stand| *received.lock() = Some(may_stand));
        let stands = |at: u64, voters: &[u8], seat| {
            seats.append(at, membership(voters, &[(ME, seat), (2, VoterSeat::InitialMember)]));
            assert_eq!(
                Some(seats.may_stand(&id(ME))),
                *notified.lock(),
                "the listener has the current answer"
            );
            seats.may_stand(&id(ME))
        };
        assert!(!stands(1, &[ME, 2], VoterSeat::InitialMember), "not confirmed");
        assert!(!stands(2, &[ME, 2], VoterSeat::Disk(OTHER)));
        assert!(
            !stands(3, &[2], VoterSeat::Any),
            "by the one before it would vote on another disk"
        );
        assert!(stands(4, &[ME, 2], VoterSeat::Disk(MINE)));
        assert!(
            stands(5, &[2], VoterSeat::Disk(MINE)),
            "it may have to lead once more to be let go"
        );
        seats.append(6, membership(&[ME], &[(ME, VoterSeat::InitialMember)]));
        assert!(!seats.may_stand(&id(ME)));
        seats.show(shows(MINE, true));
        assert_eq!(*notified.lock(), Some(true));
    }

    #[test]
    fn a_voters_disk_is_recorded_once_confirmed_and_cleared_when_it_stops_voting() {
        let seats = VoterSeats::new(shows(MINE, true));
        let seat = [
            (ME, VoterSeat::InitialMember),
            (2, VoterSeat::InitialMember),
            (3, VoterSeat::InitialMember),
            (4, VoterSeat::Disk(OTHER)),
            (5, VoterSeat::Any),
        ];
        seats.append(1, membership(&[ME, 2, 3], &seat));
        let shown = |node: &NodeId| (*node != id(3)).then_some(shows(OTHER, *node == id(2)));
        let expected = [
            (id(ME), VoterSeat::Disk(MINE)),
            (id(2), VoterSeat::Disk(OTHER)),
            (id(4), VoterSeat::Any),
        ];
        assert_eq!(seats.unsettled(&id(ME), shown), BTreeMap::from(expected));
        assert_eq!(seats.unsettled(&id(ME), |_| Some(shows(OTHER, false))).len(), 2);
    }
}
