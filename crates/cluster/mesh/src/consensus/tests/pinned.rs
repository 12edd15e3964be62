//! The bytes of what Raft has in the log, and of checkpoints.

use std::fs;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::{EntryPayload, RaftLogReader};

use super::super::types::{CommandBatch, Entry, RaftMembership, RaftTypes};
use super::*;
use crate::files::SystemFiles;
use crate::log::LogEntry;
use crate::pinned_file::compare_pinned;

const NODES: [NodeId; 3] = [
    NodeId::from_bytes([0xe1; 32]),
    NodeId::from_bytes([0xe2; 32]),
    NodeId::from_bytes([0xe3; 32]),
];

fn at(index: u64) -> LogId {
    LogId::new(Vote::new(2, NODES[0]).leader_id().to_committed(), index)
}

fn disk() -> DiskId {
    DiskId::of([5; 8])
}

/// Voters with each kind of seat; joint where there are two groups of them.
fn membership(groups: &[&[usize]]) -> RaftMembership {
    let seats = [VoterSeat::InitialMember, VoterSeat::Disk(disk()), VoterSeat::Any];
    let members = NODES.into_iter().zip(seats).zip(1..);
    let members = members.map(|((node, seat), number)| {
        let name = format!("node-{number}");
        (node, RaftMember { name, seat })
    });
    let voters = groups.iter().map(|group| group.iter().map(|nth| NODES[*nth]).collect());
    RaftMembership::new(voters.collect(), members.collect::<BTreeMap<_, _>>()).unwrap()
}

fn entries() -> Vec<(&'static str, Entry)> {
    let payloads = [
        ("blank entry", EntryPayload::Blank),
        (
            "entry with commands",
            EntryPayload::Normal(CommandBatch(Bytes::from_static(b"commands"))),
        ),
        ("membership", EntryPayload::Membership(membership(&[&[0, 1]]))),
        (
            "joint membership",
            EntryPayload::Membership(membership(&[&[0, 1], &[0]])),
        ),
    ];
    let entries = payloads.into_iter().zip(1..).map(|((name, payload), index)| {
        let log_id = at(index);
        (name, Entry { log_id, payload })
    });
    entries.collect()
}

fn open(folder: &Path) -> LogStore {
    LogStore::new(
        LogEngine::open(folder, RaftLogOptions::default()).unwrap().engine,
        NODES[0],
    )
    .unwrap()
}

#[tokio::test]
async fn the_entries_and_the_metadata_of_the_log_are_pinned() {
    let vote = Vote::new_committed(3, NODES[1]);
    let folder = tempfile::tempdir().unwrap();
    let mut store = open(folder.path());
    store.name_disk(disk()).await.unwrap();
    store.confirm_disk().await.unwrap();
    store.save_vote(&vote).await.unwrap();
    let (done, flushed) = RaftTypes::<Tokio>::oneshot();
    let written = entries().into_iter().map(|(_, entry)| entry);
    let signal = IOFlushed::<RaftTypes<Tokio>>::signal(done);
    store.append(written.collect::<Vec<_>>(), signal).await.unwrap();
    flushed.await.unwrap().unwrap();
    store.save_committed(Some(at(2))).await.unwrap();
    let written = store.engine().read(0..u64::MAX, usize::MAX).unwrap();
    store.purge(at(1)).await.unwrap();

    let folder = tempfile::tempdir().unwrap();
    let read = open(folder.path());
    compare_pinned("log.txt", |file| {
        let stored = written.into_iter().zip(entries()).map(|(entry, (name, _))| LogEntry {
            index: entry.index,
            payload: file.written(name, &entry.payload).into(),
        });
        read.engine().append(stored.collect(), |appended| appended.unwrap());
        for (slot, name) in (0..).zip(["vote", "committed position", "purged position", "disk"]) {
            let written = store.engine().metadata(slot).unwrap();
            let stored = file.written(name, &written);
            read.engine().put_metadata_lazily(slot, stored.into()).unwrap();
        }
    });
    read.engine().close().unwrap();
    drop(read);
    let mut read = open(folder.path());
    assert_eq!(read.read_vote().await.unwrap(), Some(vote));
    assert_eq!(read.read_committed().await.unwrap(), Some(at(2)));
    assert_eq!(read.get_log_state().await.unwrap().last_purged_log_id, Some(at(1)));
    let shown = PresentedDisk {
        disk: disk(),
        confirmed: true,
    };
    assert_eq!(read.seats().own(), shown);
    let expected: Vec<_> = entries().into_iter().map(|(_, entry)| entry).collect();
    assert_eq!(read.try_get_log_entries(0..u64::MAX - 1).await.unwrap(), expected);
}

#[test]
fn a_checkpoint_file_is_pinned() {
    let open =
        |folder: &Path| CheckpointFolder::open(Arc::new(SystemFiles::default()), folder, cluster_file()).unwrap();
    let meta = SnapshotMeta {
        last_log_id: Some(at(4)),
        last_membership: StoredMembership::new(Some(at(3)), membership(&[&[0, 1]])),
    };
    let folder = tempfile::tempdir().unwrap();
    let file = open(folder.path())
        .checkpoints
        .write(meta.clone(), ReplicatedState::new(&cluster_file()));
    let written = fs::read(file.unwrap().path()).unwrap();
    compare_pinned("checkpoint.txt", |file| {
        // The case has format 1, which differs only in that number, and so in the digest at the end.
        let stored = file.stored("file", || written.clone());
        assert_eq!(written[..12], *b"RVCHKPNT\x02\0\0\0");
        assert_eq!(written[12..written.len() - 32], stored[12..stored.len() - 32]);
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("00000000000000000002.checkpoint"), stored).unwrap();
        let found = open(folder.path()).loaded.unwrap();
        assert_eq!(found.meta, meta);
        assert_eq!(found.state.chain().cluster(), cluster_file().digest());
    });
}
