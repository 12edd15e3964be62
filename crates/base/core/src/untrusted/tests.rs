use revoada_attest::{BlockBody, NodeKey, Role, Transition, TransitionKind};

use super::*;
use crate::cluster_file::{ClusterFile, InitialMember};
use crate::declaration::{ClusterDeclaration, prescribed_for};
use crate::feature_level::FeatureLevel;
use crate::machine::{ClusterCommand, CommandPosition, ReplicatedState};
use crate::pinned_file::compare_pinned;

const NOW_MS: u64 = 1_000;
/// The seed of the token's key.
const TOKEN: u8 = 100;

fn id(seed: u8) -> NodeId {
    NodeKey::from_seed([seed; 32]).id()
}

fn cluster_file(level: FeatureLevel) -> ClusterFile {
    let declaration = ClusterDeclaration::validate(prescribed_for("solo", 1).unwrap()).unwrap();
    let cluster_file = ClusterFile::validate(declaration, [(id(1), InitialMember::named("node-1"))], None);
    cluster_file.unwrap().at_level(level)
}

fn permit() -> SharedPermit {
    SharedPermit {
        key: id(TOKEN),
        names: "rack4-{}".to_owned(),
        zone: Some("a".to_owned()),
        rack: None,
        from: vec!["10.4.0.0/16".parse().unwrap()],
        uses_max: 3,
        uses: 0,
        created_ms: NOW_MS,
        expires_ms: NOW_MS + 100,
        created_by: Some("ada".to_owned()),
        is_revoked: false,
    }
}

fn removal() -> UntrustedRemoval {
    UntrustedRemoval {
        at_ms: NOW_MS,
        reason: "a test".to_owned(),
    }
}

fn apply(state: &mut ReplicatedState, command: ClusterCommand) -> Result<(), String> {
    let before = checkpoint(state);
    let reply = state.apply(command, CommandPosition { index: 1, term: 1 });
    assert!(
        reply.is_ok() || checkpoint(state) == before,
        "a refusal changes nothing"
    );
    reply.map(drop).map_err(|refused| refused.reason)
}

fn change(state: &mut ReplicatedState, change: UntrustedChange) -> Result<(), String> {
    apply(state, ClusterCommand::Untrusted(Box::new(change)))
}

fn checkpoint(state: &ReplicatedState) -> Vec<u8> {
    let mut written = Vec::new();
    state.clone().write_checkpoint(&mut written).unwrap();
    written
}

fn with_permit() -> ReplicatedState {
    let mut state = ReplicatedState::new(&cluster_file(FeatureLevel::UNTRUSTED_NODES));
    change(&mut state, UntrustedChange::Permit(permit())).unwrap();
    state
}

fn record(state: &ReplicatedState, seed: u8) -> UntrustedRecord {
    UntrustedRecord {
        id: id(seed),
        name: state.untrusted().next_name(&permit(), state.roles()),
        location: NodeLocation {
            address: format!("10.4.0.{seed}:7100"),
            ..NodeLocation::default()
        },
        permit: id(TOKEN),
        source: [10, 4, 0, seed].into(),
        joined_ms: NOW_MS,
        is_drained: false,
        state: TrustState::Untrusted,
    }
}

fn join(state: &mut ReplicatedState, seed: u8) -> Result<(), String> {
    let record = record(state, seed);
    change(state, UntrustedChange::Join(record))
}

fn admission(state: &ReplicatedState, seed: u8, name: &str, proposer: u8) -> Block {
    let body = BlockBody {
        cluster: state.chain().cluster(),
        index: state.chain().len(),
        parent: state.chain().head(),
        term: 1,
        time_ms: NOW_MS,
        proposer: id(proposer),
        transition: Transition {
            node: id(seed),
            name: name.to_owned(),
            kind: TransitionKind::Admit,
            from: None,
            to: Some(Role::Worker),
            reason: "a test".to_owned(),
        },
    };
    Block::seal(body, &NodeKey::from_seed([proposer; 32]))
}

fn trust(state: &mut ReplicatedState, seed: u8, name: &str, proposer: u8) -> Result<(), String> {
    let block = admission(state, seed, name, proposer);
    change(state, UntrustedChange::Trust(block))
}

fn names(state: &ReplicatedState) -> BTreeSet<&str> {
    state.untrusted().nodes().map(|record| record.name.as_str()).collect()
}

#[track_caller]
fn assert_refused(result: Result<(), String>, part: &str) {
    let reason = result.unwrap_err();
    assert!(reason.contains(part), "{reason}");
}

#[test]
fn a_permit_admits_its_number_of_machines_and_none_is_a_member() {
    let mut state = with_permit();
    for seed in [2, 3, 3, 4] {
        join(&mut state, seed).unwrap();
    }
    assert_eq!(names(&state), ["rack4-1", "rack4-2", "rack4-3"].into());
    assert!(!state.is_member(&id(2)) && state.roles().nodes.is_empty() && state.chain().is_empty());
    let (node, removal) = (id(2), removal());
    change(&mut state, UntrustedChange::Remove { node, removal }).unwrap();
    change(&mut state, UntrustedChange::Permit(permit())).unwrap();
    assert_refused(join(&mut state, 5), "all 3 uses");
}

#[test]
fn a_machine_joins_only_in_time_from_the_range_and_with_valid_names() {
    let mut state = with_permit();
    let mut refuses = |part, alter: fn(&mut UntrustedRecord)| {
        let mut record = record(&state, 2);
        alter(&mut record);
        assert_refused(change(&mut state, UntrustedChange::Join(record)), part);
    };
    refuses("from 10.5.0.2", |record| record.source = [10, 5, 0, 2].into());
    refuses("has expired", |record| record.joined_ms += 100);
    refuses("valid zone", |record| record.location.zone = Some("\x1b[2J".to_owned()));
    refuses("was revoked", |record| record.permit = id(9));
}

#[test]
fn a_permit_is_validated_and_needs_the_feature_level() {
    let refuses = |level, part, alter: fn(&mut SharedPermit)| {
        let (mut state, mut permit) = (ReplicatedState::new(&cluster_file(level)), permit());
        alter(&mut permit);
        assert_refused(change(&mut state, UntrustedChange::Permit(permit)), part);
    };
    refuses(FeatureLevel::up_to(4), "upgrade finish", |_| {});
    refuses(FeatureLevel::UNTRUSTED_NODES, "admits 1 to", |permit| {
        permit.uses_max = 0
    });
    refuses(FeatureLevel::UNTRUSTED_NODES, "put {}", |permit| {
        permit.names = "rack4".to_owned()
    });
    refuses(FeatureLevel::UNTRUSTED_NODES, "valid name", |permit| {
        permit.names = "{}-{}".to_owned()
    });
}

#[test]
fn only_a_block_of_a_member_makes_an_untrusted_node_a_member() {
    let mut state = with_permit();
    join(&mut state, 2).unwrap();
    assert_refused(trust(&mut state, 2, "rack4-1", 2), "is not a member");
    assert_refused(trust(&mut state, 2, "other", 1), "not the admission");
    for (seed, name, part) in [(2, "other", "has joined before"), (9, "rack4-1", "is taken")] {
        let block = admission(&state, seed, name, 1);
        assert_refused(apply(&mut state, ClusterCommand::Transit(block)), part);
    }
    trust(&mut state, 2, "rack4-1", 1).unwrap();
    assert!(state.is_member(&id(2)) && names(&state).is_empty());
    assert_eq!((state.number_of(&id(2)), state.chain().len()), (Some(1), 1));
    assert_eq!(record(&state, 3).name, "rack4-2");
}

#[test]
fn a_revoked_permit_is_kept_until_its_nodes_are_removed() {
    let mut state = with_permit();
    join(&mut state, 2).unwrap();
    let key = id(TOKEN);
    let another = |seed| {
        UntrustedChange::Permit(SharedPermit {
            key: id(seed),
            ..permit()
        })
    };
    change(&mut state, UntrustedChange::Revoke { key, removal: None }).unwrap();
    assert_refused(join(&mut state, 3), "was revoked");
    change(&mut state, another(101)).unwrap();
    assert_eq!(names(&state).len(), 1);
    let removal = Some(removal());
    change(&mut state, UntrustedChange::Revoke { key, removal }).unwrap();
    assert!(names(&state).is_empty());
    assert_refused(trust(&mut state, 2, "rack4-1", 1), "no untrusted node");
    change(&mut state, another(102)).unwrap();
    assert_eq!(state.untrusted().permit(&key), None);
}

#[test]
fn the_commands_of_level_5_are_pinned() {
    let mut state = with_permit();
    let (node, key) = (id(3), id(TOKEN));
    compare_pinned("feature-level-5.txt", |file| {
        let mut pin = |name, change: &dyn Fn(&ReplicatedState) -> UntrustedChange| {
            let command = ClusterCommand::Untrusted(Box::new(change(&state)));
            let encode = |batch: &Vec<ClusterCommand>| ClusterCommand::encode_batch(batch).to_vec();
            file.case(name, &vec![command.clone()], encode, ClusterCommand::decode_batch);
            apply(&mut state, command).unwrap();
        };
        pin("permit", &|_| UntrustedChange::Permit(permit()));
        for (name, seed) in [("join", 2), ("second join", 3), ("third join", 4)] {
            pin(name, &|state| UntrustedChange::Join(record(state, seed)));
        }
        pin("trust", &|state| {
            UntrustedChange::Trust(admission(state, 2, "rack4-1", 1))
        });
        pin("drain", &|_| UntrustedChange::Drain { node, on: true });
        pin("removal", &|_| UntrustedChange::Remove {
            node,
            removal: removal(),
        });
        pin("revocation", &|_| UntrustedChange::Revoke { key, removal: None });
        let stored = file.written("state", &checkpoint(&state));
        let read =
            ReplicatedState::read_checkpoint(&cluster_file(FeatureLevel::UNTRUSTED_NODES), &mut stored.as_slice())
                .unwrap();
        assert_eq!((read.untrusted(), read.roles()), (state.untrusted(), state.roles()));
    });
}
