//! Pins the bytes of commands in the log, of their replies, and of the state in a checkpoint.

use std::sync::Arc;

use bytes::Bytes;
use revoada_attest::{Block, BlockBody, Digest, NodeId, NodeKey, Role, Signature, Transition, TransitionKind, Witness};

use super::*;
use crate::cluster_file::InitialMember;
use crate::declaration::{ClusterDeclaration, prescribed_for};
use crate::keyspace::{
    Compare, CompareRelation, CompareTarget, KeyEntry, KeyRange, KeyVersion, KeyspaceOutcome, NO_LEASE, OpResult,
    OperationAnswer, OperationRefused, RangeAnswer, RangeQuery, Txn, TxnAnswer, TxnOp,
};
use crate::pinned_file::compare_pinned;
use crate::roles::{NodeLocation, NodeRecord, PendingRoleChange, Quarantine, QuarantinedBy, RoleNote};
use crate::roster::{RosterChange, RosterMember};

const NODE: NodeId = NodeId::from_bytes([0xe1; 32]);

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn numbers() -> EntryNumbers {
    EntryNumbers {
        create_revision: 2,
        mod_revision: 300,
        version: 4,
    }
}

fn restored_lease() -> RestoredLease {
    RestoredLease {
        id: 7,
        ttl_ms: 5_000,
        keys: vec![bytes("key")],
    }
}

fn member() -> RosterMember {
    RosterMember {
        id: 0x0123_4567_89ab_cdef,
        name: "m1".to_owned(),
        peer_urls: vec!["http://10.0.0.1:2380".to_owned()],
        client_urls: vec!["http://10.0.0.1:2379".to_owned()],
        learner: true,
        node: Some(NODE),
    }
}

fn compare(range: KeyRange, target: CompareTarget, relation: CompareRelation) -> Compare {
    Compare {
        range,
        target,
        relation,
    }
}

fn transactions() -> Vec<(&'static str, Txn)> {
    let span = KeyRange::Span {
        start: bytes("a"),
        end: bytes("b"),
    };
    let compares = vec![
        compare(
            KeyRange::One(bytes("k")),
            CompareTarget::Create(1),
            CompareRelation::Equal,
        ),
        compare(
            KeyRange::Prefix(bytes("k")),
            CompareTarget::Mod(2),
            CompareRelation::NotEqual,
        ),
        compare(span, CompareTarget::VersionNumber(3), CompareRelation::Greater),
        compare(
            KeyRange::From(bytes("k")),
            CompareTarget::Lease(4),
            CompareRelation::Less,
        ),
        compare(KeyRange::All, CompareTarget::Value(bytes("v")), CompareRelation::Equal),
        compare(KeyRange::All, CompareTarget::Exists(true), CompareRelation::Equal),
    ];
    let put = TxnOp::Put {
        key: bytes("k"),
        value: bytes("v"),
        lease: 7,
        keep_value: true,
        keep_lease: true,
        same_prefix_bytes: 33,
        previous: true,
    };
    let delete = TxnOp::Delete {
        range: KeyRange::One(bytes("k")),
        previous: true,
    };
    let range = TxnOp::Range(RangeQuery {
        range: KeyRange::Prefix(bytes("k")),
        revision: Some(5),
        limit: 6,
        after: Some(bytes("ka")),
        keys_only: true,
        count_only: true,
        min_mod_revision: 7,
        max_mod_revision: 8,
        min_create_revision: 9,
        max_create_revision: 10,
    });
    let nested = Txn {
        otherwise: vec![
            TxnOp::delete(KeyRange::All),
            TxnOp::Range(RangeQuery::of(KeyRange::All)),
        ],
        ..Txn::default()
    };
    vec![
        (
            "transaction with each compare",
            Txn {
                compares,
                ..Txn::default()
            },
        ),
        (
            "transaction with each operation",
            Txn::always(vec![put, delete, range, TxnOp::Txn(Box::new(nested))]),
        ),
        ("transaction with a put", Txn::always(vec![TxnOp::put("k", "v")])),
    ]
}

fn operations() -> Vec<(&'static str, KeyspaceOperation)> {
    let restore = KeyspaceRestore {
        prefix: bytes("p"),
        also: vec![bytes("q")],
        revision: 41,
        entries: vec![(bytes("pk"), bytes("v"))],
        numbers: vec![numbers()],
        leases: vec![restored_lease()],
        now_ms: 9,
    };
    let small = KeyspaceRestore {
        prefix: bytes("p"),
        ..KeyspaceRestore::default()
    };
    let mut operations = vec![
        ("compaction", KeyspaceOperation::Compact { revision: 300 }),
        (
            "grant of a lease",
            KeyspaceOperation::LeaseGrant {
                id: 7,
                ttl_ms: 5_000,
                now_ms: 9,
            },
        ),
        ("revocation of a lease", KeyspaceOperation::LeaseRevoke { id: 7 }),
        (
            "keep-alive of a lease",
            KeyspaceOperation::LeaseKeepAlive { id: 7, now_ms: 9 },
        ),
        ("renewal of all leases", KeyspaceOperation::LeasesRenew { now_ms: 9 }),
        (
            "expiry of leases",
            KeyspaceOperation::LeaseExpire {
                ids: vec![7, 8],
                ends: vec![1, 2],
                now_ms: 9,
            },
        ),
        ("restore", KeyspaceOperation::Restore(restore)),
        ("restore without options", KeyspaceOperation::Restore(small)),
    ];
    operations.extend(
        transactions()
            .into_iter()
            .map(|(name, txn)| (name, KeyspaceOperation::Txn(txn))),
    );
    operations
}

fn notes() -> Vec<(&'static str, RoleNote)> {
    let location = NodeLocation {
        address: "10.0.0.1:7400".to_owned(),
        zone: Some("a".to_owned()),
        rack: Some("r1".to_owned()),
    };
    vec![
        ("confirm", RoleNote::Confirm { node: NODE }),
        ("lost", RoleNote::Lost { node: NODE, at_ms: 5 }),
        (
            "returned",
            RoleNote::Returned {
                node: NODE,
                at_ms: 5,
                excused: true,
            },
        ),
        ("excuse", RoleNote::Excuse { node: NODE }),
        ("located", RoleNote::Located { node: NODE, location }),
        ("drain", RoleNote::Drain { node: NODE, on: true }),
        (
            "wish",
            RoleNote::Wish {
                node: NODE,
                role: Some(Role::Observer),
            },
        ),
    ]
}

fn roster_changes() -> Vec<(&'static str, RosterChange)> {
    let peer_urls = member().peer_urls;
    vec![
        (
            "found",
            RosterChange::Found {
                members: vec![member()],
            },
        ),
        (
            "add",
            RosterChange::Add {
                id: 5,
                peer_urls: peer_urls.clone(),
                learner: true,
                learners_max: 1,
            },
        ),
        ("remove", RosterChange::Remove { id: 5 }),
        ("update", RosterChange::Update { id: 5, peer_urls }),
        ("promote", RosterChange::Promote { id: 5 }),
        (
            "publish",
            RosterChange::Publish {
                id: 5,
                name: "m1".to_owned(),
                client_urls: member().client_urls,
            },
        ),
        ("introduce", RosterChange::Introduce { id: 5, node: NODE }),
    ]
}

fn block() -> Block {
    let transition = Transition {
        node: NODE,
        name: "node-1".to_owned(),
        kind: TransitionKind::Promote,
        from: Some(Role::Worker),
        to: Some(Role::ControlPlane),
        reason: "a voter is down".to_owned(),
    };
    let body = BlockBody {
        cluster: Digest::from_bytes([0xc1; 32]),
        index: 7,
        parent: Digest::from_bytes([0xd1; 32]),
        term: 3,
        time_ms: 1_764_000_000_000,
        proposer: NODE,
        transition,
    };
    let signature = Signature::from_bytes([0xf1; 64]);
    Block { body, signature }
}

fn commands() -> Vec<(String, ClusterCommand)> {
    let witness = Witness {
        node: NODE,
        signature: Signature::from_bytes([0xf1; 64]),
    };
    let mut commands = vec![
        ("transition", ClusterCommand::Transit(block())),
        (
            "witness",
            ClusterCommand::Witness {
                index: 7,
                digest: Digest::from_bytes([0xd1; 32]),
                witness,
            },
        ),
        (
            "part of a snapshot",
            ClusterCommand::Stage {
                id: 8,
                first: true,
                entries: vec![(bytes("pk"), bytes("v"))],
                numbers: vec![numbers()],
                leases: vec![restored_lease()],
            },
        ),
        (
            "part of a snapshot without options",
            ClusterCommand::Stage {
                id: 8,
                first: false,
                entries: Vec::new(),
                numbers: Vec::new(),
                leases: Vec::new(),
            },
        ),
        (
            "restore of the parts",
            ClusterCommand::RestoreStaged {
                id: 8,
                prefix: bytes("p"),
                also: vec![bytes("q")],
                now_ms: 9,
                revision: 41,
            },
        ),
    ]
    .into_iter()
    .map(|(name, command)| (name.to_owned(), command))
    .collect::<Vec<_>>();
    let operations = operations().into_iter();
    commands.extend(operations.map(|(name, operation)| (name.to_owned(), ClusterCommand::Keyspace(operation))));
    let notes = notes().into_iter();
    commands.extend(notes.map(|(name, note)| (format!("note {name}"), ClusterCommand::Note(note))));
    let changes = roster_changes().into_iter();
    commands.extend(changes.map(|(name, change)| (format!("roster {name}"), ClusterCommand::Roster(change))));
    commands
}

#[test]
fn every_command_is_pinned() {
    compare_pinned("commands.txt", |file| {
        for (name, command) in commands() {
            let encode = |batch: &Vec<ClusterCommand>| ClusterCommand::encode_batch(batch).to_vec();
            file.case(&name, &vec![command], encode, ClusterCommand::decode_batch);
        }
    });
}

fn version() -> KeyVersion {
    KeyVersion {
        create_revision: 2,
        mod_revision: 300,
        version: 4,
        lease: 7,
        value: bytes("v"),
    }
}

fn answers() -> Vec<(&'static str, OperationAnswer)> {
    let entry = KeyEntry {
        key: bytes("k"),
        version: version(),
    };
    let range = RangeAnswer {
        revision: 300,
        entries: vec![entry.clone()],
        more: true,
        count: 2,
    };
    let results = vec![
        OpResult::Put {
            previous: Some(version()),
            created: true,
        },
        OpResult::Put {
            previous: None,
            created: false,
        },
        OpResult::Unchanged { mod_revision: 300 },
        OpResult::Deleted {
            count: 1,
            previous: vec![entry],
        },
        OpResult::Range(range),
        OpResult::Txn(TxnAnswer {
            succeeded: false,
            results: Vec::new(),
        }),
    ];
    vec![
        (
            "transaction",
            OperationAnswer::Txn(TxnAnswer {
                succeeded: true,
                results,
            }),
        ),
        ("compaction", OperationAnswer::Compacted { events: 3 }),
        (
            "lease",
            OperationAnswer::Lease {
                id: 7,
                ttl_ms: 5_000,
                expires_at_ms: 5_009,
            },
        ),
        ("renewal of all leases", OperationAnswer::LeasesRenewed { count: 2 }),
        (
            "end of leases",
            OperationAnswer::LeasesEnded {
                ids: vec![7],
                deleted: 2,
            },
        ),
        ("restore", OperationAnswer::Restored { deleted: 2, entries: 3 }),
    ]
}

fn refused_operations() -> [(&'static str, OperationRefused); 20] {
    let key = || bytes("k");
    [
        ("lease not found", OperationRefused::LeaseNotFound { id: 7 }),
        ("lease exists", OperationRefused::LeaseExists { id: 7 }),
        ("lease 0", OperationRefused::LeaseIdZero),
        ("time of a lease", OperationRefused::LeaseTime { ttl_ms: 0, max: 1 }),
        ("too many leases", OperationRefused::TooManyLeases { max: 1 }),
        ("compacted", OperationRefused::Compacted { asked: 1, oldest: 2 }),
        ("future", OperationRefused::Future { asked: 2, current: 1 }),
        ("not new", OperationRefused::NotNew { revision: 2 }),
        ("numbers of an entry", OperationRefused::EntryNumbers { key: key() }),
        ("no revision left", OperationRefused::NoRevisionLeft { revision: 2 }),
        ("duplicate key", OperationRefused::DuplicateKey { key: key() }),
        ("key not found", OperationRefused::KeyNotFound { key: key() }),
        ("empty key", OperationRefused::EmptyKey),
        ("key too long", OperationRefused::KeyTooLong { bytes: 2, max: 1 }),
        ("value too long", OperationRefused::ValueTooLong { bytes: 2, max: 1 }),
        ("value given", OperationRefused::ValueGiven),
        ("lease given", OperationRefused::LeaseGiven),
        ("too many operations", OperationRefused::TooManyOps { max: 1 }),
        ("too deep", OperationRefused::TooDeep { max: 1 }),
        ("outside the prefix", OperationRefused::OutsidePrefix { key: key() }),
    ]
}

const ERROR_KINDS: [ErrorKind; 11] = [
    ErrorKind::NotFound,
    ErrorKind::AlreadyExists,
    ErrorKind::Conflict,
    ErrorKind::Compacted,
    ErrorKind::Invalid,
    ErrorKind::Unsupported,
    ErrorKind::Unauthenticated,
    ErrorKind::Denied,
    ErrorKind::Unavailable,
    ErrorKind::OutcomeUnknown,
    ErrorKind::Exhausted,
];

fn replies() -> Vec<(String, CommandReply)> {
    let done = [
        (
            "chained",
            CommandResult::Chained {
                index: 7,
                digest: Digest::from_bytes([0xd1; 32]),
            },
        ),
        ("noted", CommandResult::Noted),
        ("witnessed", CommandResult::Witnessed { new: true }),
        ("staged", CommandResult::Staged { entries: 2 }),
        ("roster", CommandResult::Roster),
    ];
    let done = done.into_iter().map(|(name, done)| (name.to_owned(), Ok(done)));
    let answered = answers().into_iter().map(|(name, answer)| {
        let changed = true;
        let outcome = KeyspaceOutcome {
            revision: 300,
            changed,
            answer,
        };
        (name.to_owned(), Ok(CommandResult::Keyspace(Box::new(outcome))))
    });
    // The message is not taken from the error, because its wording may change at any time.
    let refused = |kind, operation| CommandRefused {
        kind,
        reason: "why".to_owned(),
        operation,
    };
    let kinds = ERROR_KINDS.map(|kind| (format!("refused as {}", kind.name()), Err(refused(kind, None))));
    let operations = refused_operations().map(|(name, operation)| {
        let name = format!("operation refused, {name}");
        (name, Err(refused(operation.kind(), Some(Box::new(operation)))))
    });
    done.chain(answered).chain(kinds).chain(operations).collect()
}

#[test]
fn every_reply_is_pinned() {
    compare_pinned("replies.txt", |file| {
        for (name, reply) in replies() {
            let encode = |reply: &CommandReply| cbor4ii::serde::to_vec(Vec::new(), reply).unwrap();
            file.case(&name, &reply, encode, |bytes| {
                cbor4ii::serde::from_slice::<CommandReply>(bytes)
            });
        }
    });
}

fn records() -> [NodeRecord; 3] {
    let full = NodeRecord {
        id: NodeId::from_bytes([0xe2; 32]),
        name: "node-2".to_owned(),
        role: Role::Worker,
        location: NodeLocation {
            address: "10.0.0.2:7400".to_owned(),
            zone: Some("a".to_owned()),
            rack: Some("r1".to_owned()),
        },
        admitted_at_ms: 1,
        changed_at_ms: Some(2),
        moving: Some(PendingRoleChange::Promoting),
        losses_ms: vec![3, 4],
        last_loss_ms: Some(4),
        lost_since_ms: Some(4),
        quarantined: Some(Quarantine {
            since_ms: 5,
            by: QuarantinedBy::Flapping,
            alive_since_ms: Some(6),
            loss_ms: Some(4),
        }),
        drained: true,
        leaving: false,
        wish: Some(Role::Observer),
        asked: true,
        evicted_at_ms: Some(7),
        number: None,
        requested_by: None,
    };
    let by_operator = NodeRecord {
        id: NodeId::from_bytes([0xe3; 32]),
        name: "node-3".to_owned(),
        moving: Some(PendingRoleChange::Demoting),
        quarantined: Some(Quarantine {
            since_ms: 5,
            by: QuarantinedBy::Operator,
            alive_since_ms: None,
            loss_ms: None,
        }),
        ..full.clone()
    };
    let new = NodeRecord {
        id: NodeId::from_bytes([0xe4; 32]),
        name: "node-4".to_owned(),
        location: NodeLocation::default(),
        changed_at_ms: None,
        moving: None,
        losses_ms: Vec::new(),
        last_loss_ms: None,
        lost_since_ms: None,
        quarantined: None,
        drained: false,
        wish: None,
        asked: false,
        evicted_at_ms: None,
        ..full.clone()
    };
    [full, by_operator, new]
}

/// Returns a state in which every field is used, and the cluster file that it belongs to.
fn state() -> (ClusterFile, ReplicatedState) {
    let key = NodeKey::from_seed([1; 32]);
    let declaration = ClusterDeclaration::validate(prescribed_for("solo", 1).unwrap()).unwrap();
    let cluster_file = ClusterFile::validate(declaration, [(key.id(), InitialMember::named("node-1"))], None).unwrap();
    let mut state = ReplicatedState::new(&cluster_file);
    let admission = Transition {
        node: key.id(),
        name: "node-1".to_owned(),
        kind: TransitionKind::Admit,
        from: None,
        to: Some(Role::Bootstrap),
        reason: "it founded the cluster".to_owned(),
    };
    let body = BlockBody {
        cluster: cluster_file.digest(),
        index: 0,
        parent: cluster_file.digest(),
        term: 1,
        time_ms: 1_764_000_000_000,
        proposer: key.id(),
        transition: admission,
    };
    let put = |lease| TxnOp::Put {
        key: bytes("k"),
        value: bytes("v"),
        lease,
        keep_value: false,
        keep_lease: false,
        same_prefix_bytes: 0,
        previous: false,
    };
    let lease = KeyspaceOperation::LeaseGrant {
        id: 7,
        ttl_ms: 5_000,
        now_ms: 9,
    };
    let txn = |op| ClusterCommand::Keyspace(KeyspaceOperation::Txn(Txn::always(vec![op])));
    let applied = [
        ClusterCommand::Transit(Block::seal(body, &key)),
        ClusterCommand::Keyspace(lease),
        txn(put(NO_LEASE)),
        txn(TxnOp::delete(KeyRange::One(bytes("k")))),
        txn(put(7)),
        ClusterCommand::Keyspace(KeyspaceOperation::Compact { revision: 2 }),
        ClusterCommand::Roster(RosterChange::Found {
            members: vec![
                member(),
                RosterMember {
                    id: 5,
                    peer_urls: vec!["http://10.0.0.2:2380".to_owned()],
                    learner: false,
                    node: None,
                    ..member()
                },
            ],
        }),
        ClusterCommand::Roster(RosterChange::Remove { id: member().id }),
        ClusterCommand::Stage {
            id: 8,
            first: true,
            entries: vec![(bytes("pk"), bytes("v"))],
            numbers: vec![numbers()],
            leases: vec![restored_lease()],
        },
    ];
    for (index, command) in (1..).zip(applied) {
        state.apply(command, CommandPosition { index, term: 1 }).unwrap();
    }
    let roles = Arc::make_mut(&mut state.roles);
    roles.nodes.extend(records().map(|record| (record.id, record)));
    (cluster_file, state)
}

#[test]
fn the_state_in_a_checkpoint_is_pinned() {
    compare_pinned("checkpoint.txt", |file| {
        let (cluster_file, state) = state();
        let mut written = Vec::new();
        state.clone().write_checkpoint(&mut written).unwrap();
        let stored = file.written("state", &written);
        let read = ReplicatedState::read_checkpoint(&cluster_file, &mut stored.as_slice()).unwrap();
        assert_eq!(read.keyspace, state.keyspace);
        assert_eq!(read.roles, state.roles);
        assert_eq!(read.chain, state.chain);
        assert_eq!(read.staged, state.staged);
    });
}

/// The entries with authors of resources are pinned with their versions.
#[test]
fn the_entries_of_the_fourth_level_are_pinned() {
    let authority = ClusterCommand::ReplaceHttpsAuthority {
        replaces: 0,
        text: "{}".to_owned(),
    };
    let permit = crate::joining::JoinPermit {
        key: NODE,
        terms: crate::joining::JoinTerms::default(),
        created_ms: 1,
        expires_ms: 2,
        used_by: None,
        created_by: Some("ana".to_owned()),
    };
    let commands = vec![
        authority.clone(),
        ClusterCommand::Note(RoleNote::Requester {
            node: NODE,
            user: Some("ana".to_owned()),
        }),
        ClusterCommand::Permit(crate::joining::JoinPermitChange::Create { permit }),
    ];
    let mut state = ReplicatedState::new(&state().0.at_level(crate::FeatureLevel::up_to(4)));
    state.apply(authority, CommandPosition { index: 3, term: 1 }).unwrap();
    let mut checkpoint = Vec::new();
    state.write_checkpoint(&mut checkpoint).unwrap();
    compare_pinned("feature-level-4.txt", |file| {
        let encode = |commands: &Vec<ClusterCommand>| ClusterCommand::encode_batch(commands).to_vec();
        file.case("log entry", &commands, encode, ClusterCommand::decode_batch);
        file.written("state in a checkpoint", &checkpoint);
    });
}
