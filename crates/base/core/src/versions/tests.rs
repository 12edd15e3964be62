//! Tests of the trails, through the commands of the state machine.

use revoada_attest::NodeKey;

use super::VersionAction::{Created, Deleted, Updated};
use super::*;
use crate::cluster_file::{ClusterFile, InitialMember};
use crate::declaration::{ClusterDeclaration, prescribed_for};
use crate::feature_level::FeatureLevel;
use crate::keyspace::{KeyspaceOperation, KeyspaceRestore};
use crate::machine::{ClusterCommand, CommandPosition, ReplicatedState};
use crate::pinned_file::compare_pinned;

fn cluster_file() -> ClusterFile {
    let declaration = ClusterDeclaration::validate(prescribed_for("solo", 1).unwrap()).unwrap();
    let member = (NodeKey::from_seed([1; 32]).id(), InitialMember::named("node-1"));
    let cluster_file = ClusterFile::validate(declaration, [member], None).unwrap();
    cluster_file.at_level(FeatureLevel::up_to(4))
}

fn key(name: &str) -> Bytes {
    format!("\0resource\0\0A\0\0{name}\0").into()
}

fn by(author: &str) -> Authorship {
    Authorship {
        author: author.into(),
        time_ms: 1_764_000_000_000,
    }
}

/// Returns the command that writes a resource, or deletes it if `content` is empty; an empty author is none.
fn write(author: &str, name: &str, content: impl Into<Bytes>) -> ClusterCommand {
    let content = content.into();
    let txn = Txn::always(vec![match content.is_empty() {
        true => TxnOp::delete(KeyRange::One(key(name))),
        false => TxnOp::put(key(name), content),
    }]);
    match author {
        "" => ClusterCommand::Keyspace(KeyspaceOperation::Txn(txn)),
        _ => ClusterCommand::Authored { txn, by: by(author) },
    }
}

/// Returns the report that revision `to` replaced revision `from`; fingerprints are the revisions' tens.
fn report(author: &str, from: u64, to: u64) -> ClusterCommand {
    let mark = |revision| VersionMark {
        revision,
        fingerprint: revision / 10,
        action: Updated,
    };
    ClusterCommand::Reported(Box::new(ReportedChange {
        key: key("a"),
        mark: mark(to),
        by: by(author),
        replaced: Some(ReplacedVersion {
            mark: mark(from),
            content: Some(from.to_string().into()),
        }),
    }))
}

fn apply(state: &mut ReplicatedState, commands: impl IntoIterator<Item = ClusterCommand>) {
    for command in commands {
        state.apply(command, CommandPosition { index: 1, term: 1 }).unwrap();
    }
}

fn after(commands: impl IntoIterator<Item = ClusterCommand>) -> ReplicatedState {
    let mut state = ReplicatedState::new(&cluster_file());
    apply(&mut state, commands);
    state
}

/// Returns the trail of the resource `a` as `author:content`.
fn trail(state: &ReplicatedState) -> String {
    let shown = |version: RecordedVersion| {
        let author = version.by.map(|by| by.author).unwrap_or_default();
        format!(
            "{author}:{}",
            String::from_utf8_lossy(&version.content.unwrap_or_default())
        )
    };
    let versions = state.versions().versions_of(&key("a"));
    versions.into_iter().map(shown).collect::<Vec<_>>().join(" ")
}

fn checkpoint(state: &ReplicatedState) -> Vec<u8> {
    let mut written = Vec::new();
    state.clone().write_checkpoint(&mut written).unwrap();
    written
}

#[test]
fn the_estimate_of_a_checkpoint_includes_versions_that_outlast_compaction() {
    let writes = (0..8).map(|byte| write("al", "a", vec![byte; 100_000]));
    let mut state = after(writes.chain([write("al", "b", "1")]));
    let revision = state.keyspace().revision();
    apply(
        &mut state,
        [ClusterCommand::Keyspace(KeyspaceOperation::Compact { revision })],
    );
    let (estimate, actual) = (state.checkpoint_bytes(), checkpoint(&state).len() as u64);
    assert!(estimate.abs_diff(actual) < actual / 10, "{estimate} for {actual}");
}

#[test]
fn versions_outlast_compaction_and_writes_without_an_author_have_none() {
    let mut state = after([write("", "a", "1")]);
    assert!(state.versions().is_unused());
    let compact = ClusterCommand::Keyspace(KeyspaceOperation::Compact { revision: 5 });
    let changes = [write("al", "a", "2"), write("", "a", "3"), write("bo", "a", "")];
    apply(&mut state, changes.into_iter().chain([compact, write("cy", "a", "")]));
    assert_eq!(trail(&state), ":1 al:2 :3 bo:");
    let versions = state.versions().versions_of(&key("a"));
    let actions: Vec<_> = versions.iter().map(|version| version.mark.action).collect();
    assert_eq!(actions, [Created, Updated, Updated, Deleted]);
    assert_eq!(state.keyspace().revision(), 5, "a record takes no revision");
    assert_eq!(state.versions().author_of(&key("a"), 3, || 0), Some(by("al")));
    assert_eq!(state.versions().author_of(&key("a"), 4, || 0), None);
    assert_eq!(state.versions().groups(), [""]);
}

#[test]
fn a_busy_resource_keeps_ten_versions_and_displaces_none_of_another() {
    let mut state = after([write("al", "b", "1"), write("al", "b", "2")]);
    apply(&mut state, (1..=100).map(|n| write("al", "a", n.to_string())));
    assert_eq!(
        trail(&state),
        "al:91 al:92 al:93 al:94 al:95 al:96 al:97 al:98 al:99 al:"
    );
    assert_eq!(state.versions().order.keys.len(), RESOURCE_VERSIONS_MAX);
}

#[test]
fn the_versions_that_were_replaced_first_are_evicted_and_last_authors_stay() {
    let small = [("a", "1"), ("a", "2"), ("gone", "1"), ("gone", "")];
    let mut state = after(small.map(|(name, content)| write("al", name, content)));
    let large = Bytes::from(vec![1; 1 << 20]);
    apply(
        &mut state,
        (0..140).map(|n| write("bo", &(n / 2).to_string(), large.clone())),
    );
    let versions = state.versions();
    assert!(versions.order.bytes <= RESOURCE_VERSIONS_BYTES_MAX);
    assert_eq!(trail(&state), "al:");
    assert!(!versions.has(&key("gone")));
    let kept = |name| versions.versions_of(&key(name)).len();
    assert_eq!((kept("6"), kept("7"), kept("69")), (1, 2, 2));
}

#[test]
fn a_restore_of_resources_clears_all_version_histories() {
    let restore = |prefix: &'static [u8]| {
        ClusterCommand::Keyspace(KeyspaceOperation::Restore(KeyspaceRestore {
            prefix: prefix.into(),
            ..KeyspaceRestore::default()
        }))
    };
    let mut state = after([write("al", "a", "1"), restore(b"e")]);
    assert_eq!(trail(&state), "al:");
    apply(&mut state, [restore(RESOURCE_PREFIX)]);
    assert!(state.versions().is_unused());
}

#[test]
fn reports_from_another_system_never_give_a_wrong_previous_version() {
    let first = || report("al", 10, 20);
    assert_eq!(trail(&after([first(), report("bo", 21, 30)])), ":10 al:21 bo:");
    assert_eq!(trail(&after([first(), report("bo", 30, 40)])), ":10 al: :30 bo:");
    assert_eq!(trail(&after([first(), report("bo", 10, 30)])), ":10 al: bo:");
    assert_eq!(trail(&after([report("bo", 10, 30), first()])), ":10 al: bo:");
}

#[test]
fn the_entries_and_the_section_of_a_checkpoint_are_pinned() {
    let commands = vec![
        write("al", "b", "1"),
        write("bo", "b", ""),
        report("al", 10, 20),
        report("bo", 30, 40),
    ];
    let state = after(commands.clone());
    compare_pinned("resource-versions.txt", |file| {
        let encode = |commands: &Vec<ClusterCommand>| ClusterCommand::encode_batch(commands).to_vec();
        file.case("log entry", &commands, encode, ClusterCommand::decode_batch);
        let stored = file.written("state in a checkpoint", &checkpoint(&state));
        let read = |mut bytes: &[u8]| ReplicatedState::read_checkpoint(&cluster_file(), &mut bytes);
        assert_eq!(read(&stored).unwrap().versions(), state.versions());
        assert!(read(&stored[..stored.len() - 1]).is_err());
    });
}
