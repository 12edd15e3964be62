//! Access control for connections from other nodes. Committed members of the cluster may connect, except for voters
//! whose log went back, and for programs that are too old. Untrusted nodes may connect for work alone.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use revoada_attest::planted::{Bug, is_planted};
use revoada_attest::{Digest, NodeId};
use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::RaftPosition;
use revoada_core::feature_level::{OLDEST_SERVED_VERSION, is_too_old};
use revoada_core::machine::ReplicatedState;
use revoada_core::untrusted::TrustState;
use revoada_mesh::addresses::{AddressBook, OwnAddress};
use revoada_mesh::consensus::{ChainVersion, Consensus, VoterSeat};
use revoada_mesh::disk_id::{DiskId, PresentedDisk};
use revoada_mesh::runtime::{Runtime, Tokio, WatchedValue, newest, wait_until};
use revoada_mesh::transport::{
    ConnectionGate, DurablePosition, Hello, KnownPositions, NodeRefusal, NodeRefusalKind, NodeTransport,
};

use crate::directory::{ListedStanding, StoredDirectory};
use crate::positions::{DistrustReason, PeerPositions, went_back};
use crate::untrusted_peers::UntrustedPeers;

pub(crate) struct NodeGate<R: Runtime = Tokio> {
    pub me: NodeId,
    pub cluster_file: Arc<ClusterFile>,
    pub name: String,
    pub address: Arc<OwnAddress>,
    pub book: Arc<AddressBook>,
    pub positions: Arc<PeerPositions<R>>,
    /// Members that this node received when it joined. They may connect until its log has caught up to its own
    /// joining.
    pub acquaintances: BTreeSet<NodeId>,
    /// An operator has given up all of them, so they count as removed before that is committed.
    pub has_left_acquaintances: AtomicBool,
    /// The members, for a node whose log is older than that.
    pub directory: Arc<StoredDirectory>,
    pub untrusted: Arc<UntrustedPeers>,
    /// Term and index that were found on disk, for as long as consensus does not run.
    pub opened_at: RaftPosition,
    /// Set while consensus runs. Taken out when it stops, because consensus owns the transport that owns this gate.
    pub consensus: RwLock<Option<Consensus<R>>>,
}

/// The version in hellos and status.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Returns the hello between a member and an untrusted node, which omits logs and disks.
pub(crate) fn hello_for_work(cluster: Digest, name: &str, address: &OwnAddress) -> Hello {
    let announced = address.announced();
    Hello {
        cluster,
        name: name.to_owned(),
        version: VERSION.to_owned(),
        address: announced.address(),
        bootstrapped: false,
        term: 0,
        last_index: 0,
        shown: PresentedDisk::default(),
        your_first_disk: None,
        announced: Some(announced),
        your_address: None,
    }
}

/// Refuses a node whose version does not run in a cluster with this one, that of the node named `me`.
pub(crate) fn check_version(me: &str, hello: &Hello) -> Result<(), NodeRefusal> {
    if !is_too_old(&hello.version) {
        return Ok(());
    }
    let (them, version) = (hello.name.escape_debug(), hello.version.escape_debug());
    Err(NodeRefusal {
        // Old versions can read no new kind. They only report this one, and keep trying.
        kind: NodeRefusalKind::OtherCluster,
        reason: format!(
            "{them} runs revoada {version}, and {me} runs {VERSION}, which works only with {OLDEST_SERVED_VERSION} or \
             newer: stop all older nodes and start them with {VERSION}, or upgrade node by node to \
             {OLDEST_SERVED_VERSION} first"
        ),
    })
}

impl<R: Runtime> ConnectionGate for NodeGate<R> {
    fn hello(&self, to: &NodeId) -> Hello {
        if self.is_untrusted(to) {
            return hello_for_work(self.cluster_file.digest(), &self.name, &self.address);
        }
        let consensus = self.consensus.read().clone();
        let RaftPosition {
            term,
            index: last_index,
        } = consensus.as_ref().map_or(self.opened_at, Consensus::position);
        let announced = self.address.announced();
        Hello {
            cluster: self.cluster_file.digest(),
            name: self.name.clone(),
            version: VERSION.to_owned(),
            address: announced.address(),
            // A member that has replicated nothing itself may still know that others have, and informs its peers.
            bootstrapped: last_index > 0 || self.positions.any(),
            term,
            last_index,
            shown: consensus.map(|consensus| consensus.shown()).unwrap_or_default(),
            your_first_disk: self.positions.durable_first_disk(to),
            announced: Some(announced),
            your_address: self.book.signed(to),
        }
    }

    fn known_positions(&self) -> KnownPositions {
        // A voter may reconnect before the driver has recorded how far it had replicated.
        if let Some(consensus) = &*self.consensus.read()
            && consensus.summary().leads
        {
            self.positions.record_replicated(&self.me, &consensus.view());
        }
        self.positions.all()
    }

    fn admit(&self, peer: &NodeId, hello: &Hello, before: &KnownPositions) -> Result<(), NodeRefusal> {
        let standing = self.standing(peer);
        let decided = self.decide(peer, (hello, before), standing);
        let distrust = match &decided {
            Err(refusal) => matches!(refusal.kind, NodeRefusalKind::LogWentBack | NodeRefusalKind::OtherDisk)
                .then_some(DistrustReason::Refused),
            Ok(()) => is_unconfirmed(standing, hello).then_some(DistrustReason::Unconfirmed),
        };
        self.positions.answered(peer, distrust);
        if decided.is_ok()
            && self.cluster_file.initial_members().contains_key(peer)
            && hello.shown.disk != DiskId::default()
        {
            self.positions.record_disk(*peer, hello.shown.disk);
        }
        if decided.is_ok() {
            self.book.met(*peer, hello);
            if let Some(known) = &hello.your_address {
                self.address.supersede(known);
            }
        }
        decided
    }

    fn admit_for_work(&self, peer: &NodeId, hello: &Hello) -> Option<Result<(), NodeRefusal>> {
        match self.trust_state(peer)? {
            TrustState::Trusted => None,
            TrustState::Untrusted => {
                // Also one that is too old, so that the status shows its version.
                self.untrusted.met(*peer, hello);
                Some(check_version(&self.name, hello))
            }
            TrustState::Removed(_) => Some(Err(NodeRefusal {
                kind: NodeRefusalKind::Evicted,
                reason: format!("{} was removed from this cluster permanently", peer.short()),
            })),
        }
    }

    fn is_untrusted(&self, peer: &NodeId) -> bool {
        self.trust_state(peer) == Some(TrustState::Untrusted) && !is_planted(Bug::TrustsEveryNode)
    }

    fn keeps(&self, peer: &NodeId) -> Result<(), NodeRefusal> {
        let standing = self.standing(peer);
        let name = self.consensus.read().as_ref().map(|consensus| consensus.name_of(peer));
        self.belongs(peer, &name.unwrap_or_else(|| peer.short()), standing)
    }
}

/// Closes the connections of evicted nodes as soon as the eviction is committed. Runs until consensus stops.
pub(crate) async fn watch<R: Runtime>(
    consensus: Consensus<R>,
    transport: Arc<NodeTransport<R>>,
    untrusted: Arc<UntrustedPeers>,
) {
    let mut applied: WatchedValue<R, _> = consensus.applied();
    loop {
        let seen = newest::<R, _>(&mut applied);
        transport.review();
        untrusted.follow(&consensus.read(|state| state.untrusted().clone()));
        if wait_until::<R, _>(&mut applied, |applied| {
            (applied.blocks, applied.untrusted, applied.declared) != (seen.blocks, seen.untrusted, seen.declared)
        })
        .await
        .is_none()
        {
            return;
        }
    }
}

/// The committed state of a node, as far as it decides about access.
#[derive(Debug, Clone, Copy)]
struct CommittedPeerState {
    /// The node is a member now.
    member: bool,
    /// The node has been admitted at some time.
    known: bool,
    /// The node is a voter.
    votes: bool,
    /// The disk that it votes with.
    seat: Option<VoterSeat>,
}

impl<R: Runtime> NodeGate<R> {
    /// Returns the standing of a machine that joined as an untrusted node, unless the directory knows better.
    fn trust_state(&self, peer: &NodeId) -> Option<TrustState> {
        let (state, chain) = self.consensus.read().as_ref()?.read_versioned(|chain, state| {
            let record = state.untrusted().record(peer)?;
            Some((record.state.clone(), chain))
        })?;
        match self.directory.standing(peer, chain) {
            Some(ListedStanding::Member | ListedStanding::Removed) => Some(TrustState::Trusted),
            Some(ListedStanding::Unknown) | None => Some(state),
        }
    }

    /// Reads the committed state of a node; none before consensus runs.
    fn standing(&self, peer: &NodeId) -> Option<CommittedPeerState> {
        self.consensus.read().as_ref().map(|consensus| {
            let (member, known, chain) = consensus.read_versioned(|chain, state| {
                let known = state.roles().get(peer).is_some();
                let is_mistaken = is_planted(Bug::TrustsEveryNode) && state.untrusted().get(peer).is_some();
                (state.is_member(peer) || is_mistaken, known, chain)
            });
            let (member, known) = match self.directory.standing(peer, chain) {
                Some(ListedStanding::Member) => (true, true),
                Some(ListedStanding::Removed) => (false, true),
                // The initial members may not all have been admitted when the directory was sent.
                Some(ListedStanding::Unknown) => (self.cluster_file.initial_members().contains_key(peer), false),
                None => (member, known),
            };
            CommittedPeerState {
                member,
                known,
                votes: consensus.votes(peer),
                seat: consensus.seat(peer),
            }
        })
    }

    /// Refuses nodes that are not members of this cluster. Without a committed state the cluster file decides.
    fn belongs(&self, peer: &NodeId, them: &str, standing: Option<CommittedPeerState>) -> Result<(), NodeRefusal> {
        let (member, known) = standing.map_or_else(
            || match self.directory.standing(peer, ChainVersion::default()) {
                Some(listed) => (listed == ListedStanding::Member, listed == ListedStanding::Removed),
                None => (self.cluster_file.initial_members().contains_key(peer), false),
            },
            |standing| (standing.member, standing.known),
        );
        let is_left = self.has_left_acquaintances.load(Ordering::Relaxed)
            && *peer != self.me
            && self.acquaintances.contains(peer);
        match (member && !is_left, known || is_left) {
            (true, _) => Ok(()),
            (false, false) if self.acquaintances.contains(peer) && self.is_arriving() => Ok(()),
            (false, true) => Err(NodeRefusal {
                kind: NodeRefusalKind::Evicted,
                reason: format!("{them} was removed from this cluster permanently"),
            }),
            (false, false) => Err(NodeRefusal {
                kind: NodeRefusalKind::UnknownKey,
                reason: unknown(&self.name, them, peer),
            }),
        }
    }

    /// Returns true until this node has applied the entry that makes it a member. Until then, its state is older than
    /// the data that it received when it joined.
    fn is_arriving(&self) -> bool {
        let consensus = self.consensus.read();
        let is_listed = |state: &ReplicatedState| state.roles().roster.of_node(&self.me).is_some();
        !consensus.as_ref().is_some_and(|consensus| consensus.read(is_listed))
    }

    /// Decides about a connection. `standing` is none before consensus runs; then the cluster file decides.
    fn decide(
        &self,
        peer: &NodeId,
        (hello, before): (&Hello, &KnownPositions),
        standing: Option<CommittedPeerState>,
    ) -> Result<(), NodeRefusal> {
        let refuse = |kind, reason| Err(NodeRefusal { kind, reason });
        let (me, them) = (&self.name, &hello.name);
        let mine = self.cluster_file.digest();
        if hello.cluster != mine {
            let cluster = self.cluster_file.declaration().name();
            return refuse(
                NodeRefusalKind::OtherCluster,
                format!(
                    "{them} belongs to cluster {}, and {me} to {cluster} ({})",
                    hello.cluster.short(),
                    mine.short()
                ),
            );
        }
        self.belongs(peer, them, standing)?;
        check_version(me, hello)?;
        let votes = standing
            .filter(|standing| standing.votes)
            .and_then(|standing| standing.seat);
        let votes_with = match votes {
            Some(VoterSeat::Disk(disk)) => Some(disk),
            Some(VoterSeat::InitialMember) => self.positions.first_disk(peer),
            Some(VoterSeat::Any) | None => None,
        };
        if let Some(disk) = votes_with
            && disk != hello.shown.disk
            && !is_planted(Bug::CountsOtherDisks)
        {
            return refuse(
                NodeRefusalKind::OtherDisk,
                format!(
                    "{them} is a voter with another disk: it reports the disk {}, but votes with {disk}; its disk was \
                     wiped, or its key was copied, and it can vote again only after it was replaced",
                    hello.shown.disk
                ),
            );
        }
        let claimed = DurablePosition {
            term: hello.term,
            index: hello.last_index,
        };
        if standing.is_some_and(|standing| standing.votes)
            && !is_planted(Bug::AdmitsForgetful)
            && !is_planted(Bug::CountsOtherDisks)
            && let Some(remembered) = went_back(before, peer, claimed)
        {
            return refuse(
                NodeRefusalKind::LogWentBack,
                format!(
                    "{them} is a voter whose log was rolled back: it reports term {} and index {}, but {me} has seen \
                     term {} and index {}; its disk was restored or wiped, and it can vote again only after it was \
                     replaced",
                    claimed.term, claimed.index, remembered.term, remembered.index
                ),
            );
        }
        Ok(())
    }
}

/// Returns true for an initial voter whose disk too few others have confirmed. Its votes are not counted. If that
/// lasts, it counts as down like a voter whose log went back, and can be admitted again in the same way. It may connect
/// meanwhile, to get its disk confirmed.
fn is_unconfirmed(standing: Option<CommittedPeerState>, hello: &Hello) -> bool {
    standing.is_some_and(|standing| standing.votes && standing.seat == Some(VoterSeat::InitialMember))
        && !hello.shown.confirmed
}

fn unknown(me: &str, them: &str, peer: &NodeId) -> String {
    format!("{me} does not trust the key {peer} of {them}: it is not a member of this cluster")
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use revoada_attest::NodeKey;
    use revoada_core::cluster_file::InitialMember;
    use revoada_core::declaration::{ClusterDeclaration, prescribed_for};
    use revoada_mesh::files::SystemFiles;

    use super::*;

    fn id(n: u8) -> NodeId {
        NodeKey::from_seed([n; 32]).id()
    }

    fn gate(folder: &std::path::Path) -> NodeGate {
        let declaration = ClusterDeclaration::validate(prescribed_for("quorum-3m", 3).unwrap()).unwrap();
        let initial_members = (1..=3).map(|n| (id(n), InitialMember::named(format!("node-{n}"))));
        NodeGate {
            me: id(1),
            cluster_file: Arc::new(ClusterFile::validate(declaration, initial_members, None).unwrap()),
            name: "node-1".to_owned(),
            address: Arc::new(OwnAddress::new(
                NodeKey::from_seed([1; 32]),
                SocketAddr::from(([127, 0, 0, 1], 1)),
                1,
            )),
            book: Arc::default(),
            positions: Arc::new(PeerPositions::open(
                Arc::new(SystemFiles::default()),
                folder.join("positions.json"),
            )),
            acquaintances: BTreeSet::new(),
            has_left_acquaintances: AtomicBool::new(false),
            directory: Arc::new(
                StoredDirectory::open(Arc::new(SystemFiles::default()), folder.join("directory.json")).unwrap(),
            ),
            untrusted: Arc::default(),
            opened_at: RaftPosition { term: 3, index: 9 },
            consensus: RwLock::new(None),
        }
    }

    fn hello_at(gate: &NodeGate, term: u64, last_index: u64) -> Hello {
        Hello {
            name: "node-2".to_owned(),
            term,
            last_index,
            shown: PresentedDisk {
                disk: DISK,
                confirmed: true,
            },
            ..gate.hello(&id(2))
        }
    }

    const DISK: DiskId = DiskId::of([7; 8]);
    const OTHER_DISK: DiskId = DiskId::of([9; 8]);

    const VOTER: Option<CommittedPeerState> = Some(CommittedPeerState {
        member: true,
        known: true,
        votes: true,
        seat: Some(VoterSeat::Disk(DISK)),
    });
    const LEARNER: Option<CommittedPeerState> = Some(CommittedPeerState {
        member: true,
        known: true,
        votes: false,
        seat: None,
    });
    const EVICTED: Option<CommittedPeerState> = Some(CommittedPeerState {
        member: false,
        known: true,
        votes: false,
        seat: None,
    });
    const NOBODY: Option<CommittedPeerState> = Some(CommittedPeerState {
        member: false,
        known: false,
        votes: false,
        seat: None,
    });

    #[test]
    fn the_gate_accepts_or_refuses_a_peer_by_the_committed_state() {
        let dir = tempfile::tempdir().unwrap();
        let gate = gate(dir.path());
        gate.positions.record(id(2), DurablePosition { term: 5, index: 100 });
        let cases = [
            (2, (5, 100), None, Ok(())),
            (7, (5, 100), None, Err(NodeRefusalKind::UnknownKey)),
            (7, (5, 100), NOBODY, Err(NodeRefusalKind::UnknownKey)),
            (2, (5, 100), EVICTED, Err(NodeRefusalKind::Evicted)),
            (2, (5, 100), VOTER, Ok(())),
            (2, (6, 101), VOTER, Ok(())),
            // Its position was never seen, so nothing contradicts it.
            (3, (0, 0), VOTER, Ok(())),
            (2, (0, 0), VOTER, Err(NodeRefusalKind::LogWentBack)),
            (2, (5, 99), VOTER, Err(NodeRefusalKind::LogWentBack)),
            (2, (4, 200), VOTER, Err(NodeRefusalKind::LogWentBack)),
            // A node that does not vote cannot vote twice.
            (2, (0, 0), LEARNER, Ok(())),
        ];
        for (node, (term, index), standing, expected) in cases {
            let decided = gate.decide(
                &id(node),
                (&hello_at(&gate, term, index), &gate.positions.all()),
                standing,
            );
            assert_eq!(
                decided.map_err(|refusal| refusal.kind),
                expected,
                "node {node} at {term}/{index}: {standing:?}"
            );
        }
    }

    #[test]
    fn a_hello_is_compared_with_the_positions_known_before_it_was_sent() {
        let dir = tempfile::tempdir().unwrap();
        let gate = gate(dir.path());
        gate.positions.record(id(2), DurablePosition { term: 5, index: 100 });
        let before = gate.known_positions();
        // The hello is on its way while the node replicates more on another connection.
        let hello = hello_at(&gate, 5, 100);
        gate.positions.record(id(2), DurablePosition { term: 5, index: 200 });
        assert_eq!(gate.decide(&id(2), (&hello, &before), VOTER), Ok(()));
        let refused = gate.decide(&id(2), (&hello, &gate.known_positions()), VOTER);
        assert_eq!(refused.unwrap_err().kind, NodeRefusalKind::LogWentBack);
    }

    #[test]
    fn a_joining_node_accepts_the_members_that_it_received_when_it_joined() {
        let dir = tempfile::tempdir().unwrap();
        let mut gate = gate(dir.path());
        let decided = |gate: &NodeGate, standing| {
            let decided = gate.decide(&id(7), (&hello_at(gate, 5, 100), &gate.positions.all()), standing);
            decided.map_err(|refusal| refusal.kind)
        };
        assert_eq!(decided(&gate, NOBODY), Err(NodeRefusalKind::UnknownKey));
        gate.acquaintances.insert(id(7));
        assert_eq!(decided(&gate, None), Ok(()));
        // Its log is older than the member list that it received.
        assert_eq!(decided(&gate, NOBODY), Ok(()));
        assert_eq!(decided(&gate, EVICTED), Err(NodeRefusalKind::Evicted));
        gate.has_left_acquaintances.store(true, Ordering::Relaxed);
        for standing in [None, VOTER] {
            assert_eq!(decided(&gate, standing), Err(NodeRefusalKind::Evicted));
        }
    }

    #[test]
    fn a_voter_with_a_different_disk_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let gate = gate(dir.path());
        let initial_member = Some(CommittedPeerState {
            seat: Some(VoterSeat::InitialMember),
            ..VOTER.unwrap()
        });
        let on = |disk| Hello {
            shown: PresentedDisk { disk, confirmed: false },
            ..hello_at(&gate, 5, 100)
        };
        let decided = |node, disk, standing| {
            gate.decide(&id(node), (&on(disk), &gate.positions.all()), standing)
                .map_err(|refusal| refusal.kind)
        };
        assert_eq!(decided(2, DISK, VOTER), Ok(()));
        assert_eq!(decided(2, OTHER_DISK, VOTER), Err(NodeRefusalKind::OtherDisk));
        assert_eq!(decided(2, OTHER_DISK, LEARNER), Ok(()));
        // In the first membership, the first disk that was seen counts.
        assert_eq!(decided(2, OTHER_DISK, initial_member), Ok(()));
        gate.admit(&id(2), &on(DISK), &gate.known_positions()).unwrap();
        gate.admit(&id(2), &on(OTHER_DISK), &gate.known_positions()).unwrap();
        assert_eq!(decided(2, DISK, initial_member), Ok(()));
        assert_eq!(decided(2, OTHER_DISK, initial_member), Err(NodeRefusalKind::OtherDisk));
        // The hello reports the disk once it is durable, and after a restart as well.
        assert_eq!(gate.hello(&id(2)).your_first_disk, None);
        gate.positions.save_disks();
        assert_eq!(gate.hello(&id(2)).your_first_disk, Some(DISK));
        let positions: PeerPositions =
            PeerPositions::open(Arc::new(SystemFiles::default()), dir.path().join("positions.json"));
        assert_eq!(positions.durable_first_disk(&id(2)), Some(DISK));
    }

    #[test]
    fn a_refusal_names_both_nodes_and_the_mismatch() {
        let dir = tempfile::tempdir().unwrap();
        let gate = gate(dir.path());
        let other = Hello {
            cluster: Digest::from_bytes([7; 32]),
            ..hello_at(&gate, 5, 100)
        };
        let refusal = gate.decide(&id(2), (&other, &gate.positions.all()), VOTER).unwrap_err();
        assert_eq!(refusal.kind, NodeRefusalKind::OtherCluster);
        for part in [
            "node-2",
            "node-1",
            "homelab",
            &other.cluster.short(),
            &gate.cluster_file.digest().short(),
        ] {
            assert!(refusal.reason.contains(part), "{part} is missing: {refusal}");
        }
        gate.positions.record(id(2), DurablePosition { term: 5, index: 100 });
        let behind = hello_at(&gate, 1, 2);
        let refusal = gate
            .decide(&id(2), (&behind, &gate.positions.all()), VOTER)
            .unwrap_err();
        for part in ["node-2", "node-1", "term 1 and index 2", "term 5 and index 100"] {
            assert!(refusal.reason.contains(part), "{part} is missing: {refusal}");
        }
    }

    #[test]
    fn a_member_with_a_program_before_the_oldest_served_is_refused_with_the_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let gate = gate(dir.path());
        let decided = |version: &str| {
            let hello = Hello {
                version: version.to_owned(),
                ..hello_at(&gate, 5, 100)
            };
            gate.decide(&id(2), (&hello, &gate.positions.all()), VOTER)
        };
        assert_eq!(decided(OLDEST_SERVED_VERSION), Ok(()));
        let refusal = decided("0.7.0").unwrap_err();
        assert_eq!(refusal.kind, NodeRefusalKind::OtherCluster);
        for part in ["node-2 runs revoada 0.7.0", "stop all older nodes", "to 0.8.0 first"] {
            assert!(refusal.reason.contains(part), "{part} is missing: {refusal}");
        }
    }

    #[test]
    fn before_consensus_starts_the_hello_reports_the_position_on_disk() {
        let dir = tempfile::tempdir().unwrap();
        let hello = gate(dir.path()).hello(&id(2));
        assert_eq!((hello.term, hello.last_index, hello.bootstrapped), (3, 9, true));
    }
}
