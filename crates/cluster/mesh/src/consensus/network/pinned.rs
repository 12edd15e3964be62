//! The bytes of Raft's messages, each with the header that it travels behind.

use std::collections::BTreeMap;
use std::fmt::Debug;

use bytes::BytesMut;
use openraft::EntryPayload;
use openraft::raft::TransferLeaderError;
use openraft::vote::RaftLeaderId;

use super::super::seats::VoterSeat;
use super::super::types::{CommandBatch, Entry, LogId, RaftMembership, StoredMembership};
use super::*;
use crate::pinned_file::{PinnedFile, compare_pinned};
use crate::runtime::Tokio;

type LeaderTransferResponse = TransferLeaderResponse<RaftTypes<Tokio>>;

const NODE: NodeId = NodeId::from_bytes([0xe1; 32]);

fn vote() -> Vote {
    Vote::new_committed(3, NODE)
}

fn at(index: u64) -> LogId {
    LogId::new(vote().leader_id().to_committed(), index)
}

/// A message with `body` is exactly the case, and the case is read as `body` again.
fn pin<T: Serialize + DeserializeOwned + Debug>(file: &mut PinnedFile, name: &str, verb: u8, body: &T) {
    let call = 7;
    let encoded = encode::<Tokio, _>(body).unwrap();
    let message = LinkMessage {
        verb,
        call,
        body: encoded.clone(),
    };
    let stored = file.written(name, &message.encode());
    let stored = LinkMessage::decode(BytesMut::from(&stored[..])).unwrap();
    assert_eq!((stored.verb, stored.call), (verb, call), "{name}");
    let decoded: T = decode::<Tokio, _>(&stored.body).unwrap();
    assert_eq!(format!("{decoded:?}"), format!("{body:?}"), "{name}");
    assert_eq!(encode::<Tokio, _>(&decoded).unwrap(), encoded, "{name}");
}

#[test]
fn the_messages_of_raft_are_pinned() {
    let refused = "why".to_owned();
    compare_pinned("raft.txt", |file| {
        let append = AppendEntriesRequest::<Tokio> {
            vote: vote(),
            prev_log_id: Some(at(6)),
            entries: vec![Entry {
                log_id: at(7),
                payload: EntryPayload::Normal(CommandBatch(Bytes::from_static(b"commands"))),
            }],
            leader_commit: Some(at(5)),
        };
        pin(file, "append", verb::APPEND, &append);
        let answers: [(&str, StreamAppendResult<Tokio>); 3] = [
            ("appended", Ok(Some(at(7)))),
            ("conflict", Err(StreamAppendError::Conflict(at(7)))),
            ("higher vote", Err(StreamAppendError::HigherVote(vote()))),
        ];
        for (name, answer) in &answers {
            pin(file, name, verb::APPEND, answer);
        }

        let mut request = VoteRequest::<RaftTypes<Tokio>>::new(Vote::new(4, NODE), Some(at(7)));
        pin(file, "pre-vote request", verb::PRE_VOTE, &request);
        request.leadership_transfer = true;
        pin(file, "vote request", verb::VOTE, &request);
        let granted = VoteResponse::<RaftTypes<Tokio>>::new(vote(), Some(at(7)), true);
        let answers: [(&str, Result<_, String>); 2] = [
            ("vote granted", Ok(granted)),
            ("vote not answered", Err(refused.clone())),
        ];
        for (name, answer) in &answers {
            pin(file, name, verb::VOTE, answer);
        }

        let request = TransferLeaderRequest::<RaftTypes<Tokio>>::new(vote(), NODE, Some(at(7)));
        pin(file, "transfer of leadership", verb::TRANSFER, &request);
        let answers: [(&str, Result<LeaderTransferResponse, String>); 3] = [
            ("transfer accepted", Ok(Ok(()))),
            (
                "transfer with another vote",
                Ok(Err(TransferLeaderError::VoteChanged {
                    expected: vote(),
                    actual: Vote::new(4, NODE),
                })),
            ),
            (
                "transfer with a shorter log",
                Ok(Err(TransferLeaderError::LogNotFlushed {
                    expected: Some(at(7)),
                    actual: None,
                })),
            ),
        ];
        for (name, answer) in &answers {
            pin(file, name, verb::TRANSFER, answer);
        }
    });
}

#[test]
fn the_transfer_of_a_checkpoint_is_pinned() {
    let member = RaftMember {
        name: "node-1".to_owned(),
        seat: VoterSeat::Any,
    };
    let membership = RaftMembership::new(vec![[NODE].into()], BTreeMap::from([(NODE, member)])).unwrap();
    let meta = SnapshotMeta {
        last_log_id: Some(at(7)),
        last_membership: StoredMembership::new(Some(at(1)), membership),
    };
    compare_pinned("checkpoint-transfer.txt", |file| {
        let begin = encode::<Tokio, _>(&SnapshotBegin {
            vote: vote(),
            meta: meta.clone(),
            bytes: 300,
        });
        let stored = file.written("begin", &begin.unwrap());
        let SnapshotBegin {
            vote: read_vote,
            meta: read_meta,
            bytes,
        } = decode::<Tokio, _>(&stored).unwrap();
        assert_eq!((read_vote, read_meta, bytes), (vote(), meta, 300));
        pin(file, "begun", verb::SNAPSHOT_BEGIN, &Ok::<(), String>(()));
        pin(file, "refused", verb::SNAPSHOT_CHUNK, &Err::<(), _>("why".to_owned()));
        pin(file, "installed", verb::SNAPSHOT_END, &Ok::<_, String>(vote()));
    });
}
