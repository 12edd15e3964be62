use revoada_attest::{Block, BlockBody, NodeId, NodeKey, Role, Transition, TransitionKind};

use super::*;
use crate::cluster_file::{ClusterFile, InitialMember};
use crate::declaration::{ClusterDeclaration, prescribed_for};
use crate::feature_level::FeatureLevel;
use crate::machine::{ClusterCommand, CommandPosition, CommandReply, ReplicatedState};
use crate::pinned_file::compare_pinned;
use crate::roles::RoleNote;

const NOW_MS: u64 = 1_000;

fn key(seed: u8) -> NodeKey {
    NodeKey::from_seed([seed; 32])
}

fn permit(seed: u8, expires_ms: u64) -> JoinPermit {
    JoinPermit {
        key: key(seed).id(),
        terms: JoinTerms::default(),
        created_ms: NOW_MS,
        expires_ms,
        used_by: None,
        created_by: None,
    }
}

fn create(permit: JoinPermit) -> JoinPermitChange {
    JoinPermitChange::Create { permit }
}

fn cluster_file() -> ClusterFile {
    let declaration = ClusterDeclaration::validate(prescribed_for("solo", 1).unwrap()).unwrap();
    let initial_member = (key(1).id(), InitialMember::named("node-1"));
    let cluster_file = ClusterFile::validate(declaration, [initial_member], None).unwrap();
    cluster_file.at_level(FeatureLevel::up_to(2))
}

/// A cluster whose only initial member has the key 1.
struct Cluster {
    state: ReplicatedState,
    index: u64,
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self {
            state: ReplicatedState::new(&cluster_file()),
            index: 0,
        };
        let admission = cluster.transition(1, "node-1", TransitionKind::Admit, Some(Role::ControlPlane));
        let blocks = cluster.seal(vec![admission]);
        for block in blocks {
            cluster.apply(ClusterCommand::Transit(block)).unwrap();
        }
        cluster
    }

    fn apply(&mut self, command: ClusterCommand) -> CommandReply {
        self.index += 1;
        let position = CommandPosition {
            index: self.index,
            term: 1,
        };
        self.state.apply(command, position)
    }

    fn permit(&mut self, seed: u8) {
        let change = create(permit(seed, NOW_MS + 100));
        self.apply(ClusterCommand::Permit(change)).unwrap();
    }

    fn transition(&self, node: u8, name: &str, kind: TransitionKind, to: Option<Role>) -> Transition {
        let node = key(node).id();
        Transition {
            node,
            name: name.to_owned(),
            kind,
            from: self.state.roles().get(&node).map(|record| record.role),
            to,
            reason: "a test".to_owned(),
        }
    }

    fn seal(&self, transitions: Vec<Transition>) -> Vec<Block> {
        let chain = self.state.chain();
        let (mut index, mut parent) = (chain.len(), chain.head());
        let seal = |transition| {
            let body = BlockBody {
                cluster: chain.cluster(),
                index,
                parent,
                term: 1,
                time_ms: NOW_MS,
                proposer: key(1).id(),
                transition,
            };
            let block = Block::seal(body, &key(1));
            (index, parent) = (index + 1, block.digest());
            block
        };
        transitions.into_iter().map(seal).collect()
    }

    /// Lets the node with the key `node` join with the permit of the key `token`.
    fn join(&mut self, token: u8, node: u8, name: &str, removed: Option<(u8, &str)>) -> CommandReply {
        let removal = removed.map(|(node, name)| self.transition(node, name, TransitionKind::Evict, None));
        let admission = self.transition(node, name, TransitionKind::Admit, Some(Role::Worker));
        let join = NodeJoin {
            permit: key(token).id(),
            blocks: self.seal(removal.into_iter().chain([admission]).collect()),
            location: NodeLocation::default(),
        };
        self.apply(ClusterCommand::Join(join))
    }

    fn members(&self) -> Vec<(String, Option<u32>)> {
        let members = self.state.roles().members();
        let mut members: Vec<_> = members
            .map(|record| (record.name.clone(), self.state.number_of(&record.id)))
            .collect();
        members.sort();
        members
    }
}

#[test]
fn a_permit_admits_one_machine_until_it_expires() {
    let mut permits = JoinPermits::default();
    let (token, node, other) = (key(2).id(), key(3).id(), key(4).id());
    assert_eq!(permits.check(&token, &node, NOW_MS), Err(JoinRefused::NoPermit));
    permits.apply(&create(permit(2, NOW_MS + 10))).unwrap();
    permits.apply(&create(permit(2, NOW_MS + 10))).unwrap();
    assert!(permits.check(&token, &node, NOW_MS + 9).is_ok());
    assert_eq!(permits.check(&token, &node, NOW_MS + 10), Err(JoinRefused::Expired));
    permits.use_up(&token, node);
    assert!(permits.check(&token, &node, NOW_MS + 99).is_ok(), "the answer was lost");
    assert_eq!(permits.check(&token, &other, NOW_MS), Err(JoinRefused::Used));
    permits.apply(&JoinPermitChange::Revoke { key: token }).unwrap();
    assert_eq!(permits.check(&token, &node, NOW_MS), Err(JoinRefused::NoPermit));
}

#[test]
fn a_permit_with_other_terms_or_an_invalid_name_is_refused() {
    let mut permits = JoinPermits::default();
    permits.apply(&create(permit(2, NOW_MS + 10))).unwrap();
    let mut named = permit(2, NOW_MS + 10);
    named.terms.name = Some("node-9".to_owned());
    assert_eq!(permits.apply(&create(named.clone())), Err(JoinRefused::PermitExists));
    named.terms.name = Some("no name".to_owned());
    assert!(matches!(
        permits.apply(&create(named)),
        Err(JoinRefused::InvalidName { .. })
    ));
}

#[test]
fn expired_permits_make_room_for_new_ones() {
    let mut permits = JoinPermits::default();
    for number in 0..JOIN_PERMITS_MAX {
        let key = NodeId::from_bytes(
            [[number as u8, (number >> 8) as u8].repeat(16)]
                .concat()
                .try_into()
                .unwrap(),
        );
        let permit = JoinPermit {
            key,
            ..permit(2, NOW_MS + 10)
        };
        permits.apply(&create(permit)).unwrap();
    }
    assert_eq!(
        permits.apply(&create(permit(2, NOW_MS + 10))),
        Err(JoinRefused::TooManyPermits)
    );
    let later = JoinPermit {
        created_ms: NOW_MS + 10,
        ..permit(2, NOW_MS + 20)
    };
    permits.apply(&create(later)).unwrap();
    assert_eq!(permits.iter().len(), 1);
}

#[test]
fn a_join_uses_its_permit_and_adds_the_node_or_changes_nothing() {
    let mut cluster = Cluster::new();
    assert!(cluster.join(2, 3, "node-2", None).is_err(), "without a permit");
    cluster.permit(2);
    assert!(cluster.join(2, 3, "node-1", None).is_err(), "with a name that is taken");
    assert_eq!(cluster.state.chain().len(), 1);
    cluster.join(2, 3, "node-2", None).unwrap();
    assert!(cluster.join(2, 4, "node-3", None).is_err(), "with a used permit");
    assert!(cluster.join(2, 3, "node-2", None).is_err(), "a second time");
    assert_eq!(cluster.state.chain().len(), 2);
    let numbers = [("node-1".to_owned(), Some(0)), ("node-2".to_owned(), Some(1))];
    assert_eq!(cluster.members(), numbers);
}

#[test]
fn a_machine_takes_the_name_and_the_number_of_the_one_that_it_replaces() {
    let mut cluster = Cluster::new();
    for (token, node, name) in [(2, 3, "node-2"), (4, 5, "node-3"), (6, 7, "node-4")] {
        cluster.permit(token);
        cluster.join(token, node, name, None).unwrap();
    }
    cluster.permit(8);
    cluster.join(8, 9, "node-3", Some((5, "node-3"))).unwrap();
    assert_eq!(cluster.members()[2], ("node-3".to_owned(), Some(2)));
    assert!(!cluster.state.is_member(&key(5).id()));
    assert_eq!(cluster.state.last_removal(), 5);
    // A new name gets the lowest free number.
    cluster.permit(10);
    cluster.join(10, 11, "node-5", Some((3, "node-2"))).unwrap();
    assert_eq!(cluster.members()[3], ("node-5".to_owned(), Some(1)));
}

#[test]
fn the_commands_of_level_2_are_pinned() {
    let location = NodeLocation {
        address: "10.0.0.2:7100".to_owned(),
        zone: Some("a".to_owned()),
        rack: None,
    };
    let terms = JoinTerms {
        name: Some("node-2".to_owned()),
        zone: Some("a".to_owned()),
        rack: Some("r".to_owned()),
        replaces: Some(key(5).id()),
    };
    let full = JoinPermit {
        terms,
        used_by: Some(key(3).id()),
        ..permit(2, 5_000)
    };
    let cluster = Cluster::new();
    let admission = cluster.transition(3, "node-2", TransitionKind::Admit, Some(Role::Worker));
    let join = NodeJoin {
        permit: key(2).id(),
        blocks: cluster.seal(vec![admission]),
        location,
    };
    let commands = [
        ("permit", ClusterCommand::Permit(create(full))),
        ("permit without terms", ClusterCommand::Permit(create(permit(2, 5_000)))),
        (
            "revocation",
            ClusterCommand::Permit(JoinPermitChange::Revoke { key: key(2).id() }),
        ),
        ("join", ClusterCommand::Join(join)),
        ("leave", ClusterCommand::Note(RoleNote::Leave { node: key(3).id() })),
    ];
    compare_pinned("feature-level-2.txt", |file| {
        for (name, command) in commands {
            let encode = |batch: &Vec<ClusterCommand>| ClusterCommand::encode_batch(batch).to_vec();
            file.case(name, &vec![command], encode, ClusterCommand::decode_batch);
        }
        let mut cluster = Cluster::new();
        cluster.permit(2);
        cluster.join(2, 3, "node-2", None).unwrap();
        let mut written = Vec::new();
        cluster.state.clone().write_checkpoint(&mut written).unwrap();
        let stored = file.written("state", &written);
        let read = ReplicatedState::read_checkpoint(&cluster_file(), &mut stored.as_slice()).unwrap();
        assert_eq!(read.roles(), cluster.state.roles());
    });
}
