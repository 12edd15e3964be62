//! The parts that need no network: the plan, the relays, and the bytes of the messages.

use std::fmt::Debug;
use std::time::Duration;

use revoada_core::error::ErrorKind;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::network::id;
use crate::ContentAddress;
use crate::transfer::pace::FetchPace;
use crate::transfer::plan::{ChunkRequestOutcome, FetchNeeds, FetchPlan, FetchStep};
use crate::transfer::relays::RelayTable;
use crate::transfer::wire::{self, BlobReply, BlobRequest, ChunkRequestMode};

const ADDRESS: ContentAddress = ContentAddress([0xab; 32]);

/// Returns the steps towards one missing chunk in a cluster of three others.
fn steps(plan: &mut FetchPlan, now_ms: u64) -> String {
    steps_towards(1, plan, now_ms)
}

fn steps_towards(chunks: u32, plan: &mut FetchPlan, now_ms: u64) -> String {
    let wanted = 0..chunks;
    let needs = FetchNeeds {
        wanted: std::slice::from_ref(&wanted),
        first_missing: &|start| (start < chunks).then_some(start),
        members: &|| (1..=3).map(id).collect(),
        window_max: 8,
    };
    let show = |step| match step {
        FetchStep::Ask { ticket, node, mode, .. } => format!("#{ticket} {mode:?} {}", node.as_bytes()[0]),
        FetchStep::Probe { ticket, node } => format!("#{ticket} Probe {}", node.as_bytes()[0]),
        FetchStep::GiveUp { chunk } => format!("GiveUp {chunk}"),
    };
    let steps = plan.steps(&needs, Duration::from_millis(now_ms));
    steps.into_iter().map(show).collect::<Vec<_>>().join(", ")
}

#[test]
fn a_plan_goes_from_the_holder_to_its_relay_and_back_then_searches_then_gives_up() {
    let mut plan = FetchPlan::new();
    plan.add_holder(id(1));
    assert_eq!(steps(&mut plan, 0), "#1 Shared 1");
    plan.answered(1, ChunkRequestOutcome::Redirected(Some(id(2))));
    assert_eq!(steps(&mut plan, 0), "#2 Relayed 2");
    assert_eq!(steps(&mut plan, 999), "");
    assert_eq!(steps(&mut plan, 1000), "#3 Direct 1");
    // A second referral breaks the protocol.
    plan.answered(3, ChunkRequestOutcome::Redirected(Some(id(3))));
    plan.answered(2, ChunkRequestOutcome::Failed);
    assert_eq!(steps(&mut plan, 1001), "#4 Probe 3");
    plan.answered(4, ChunkRequestOutcome::Offering);
    assert_eq!(steps(&mut plan, 1002), "#5 Direct 3");
    plan.answered(5, ChunkRequestOutcome::Lacking);
    assert_eq!(steps(&mut plan, 1003), "GiveUp 0");
}

#[test]
fn the_takers_of_a_chunk_form_a_chain_that_forks_as_it_grows() {
    let mut table = RelayTable::default();
    let mut assign = |taker, now_s| table.assign(ADDRESS, 0, id(taker), Duration::from_secs(now_s));
    let mut depths = Vec::new();
    for taker in 0..250 {
        let relay = assign(taker, 0).map(|relay| usize::from(relay.as_bytes()[0]));
        assert!(taker > 8 || relay == taker.checked_sub(1));
        depths.push(relay.map_or(1, |relay| depths[relay] + 1));
    }
    assert!(depths[249] < 45, "{}", depths[249]);
    assert_eq!([assign(1, 31), assign(1, 31), assign(2, 31)], [None, None, Some(id(1))]);
}

#[test]
fn a_segment_follows_the_referral_for_its_first_chunk_unless_that_names_a_holder() {
    for (named, expected) in [(3, "#2 Relayed 3, #3 Relayed 3"), (2, "#2 Relayed 2, #3 Direct 2")] {
        let mut plan = FetchPlan::new();
        plan.add_holder(id(1));
        plan.add_holder(id(2));
        assert_eq!(steps_towards(8, &mut plan, 0), "#1 Shared 1");
        plan.answered(1, ChunkRequestOutcome::Redirected(Some(id(named))));
        assert_eq!(steps_towards(8, &mut plan, 0), expected);
    }
}

#[test]
fn a_segment_leaves_a_relay_that_lacks_its_first_chunk() {
    let mut plan = FetchPlan::new();
    plan.add_holder(id(1));
    assert_eq!(steps_towards(8, &mut plan, 0), "#1 Shared 1");
    plan.answered(1, ChunkRequestOutcome::Redirected(Some(id(2))));
    assert_eq!(steps(&mut plan, 0), "#2 Relayed 2");
    plan.answered(2, ChunkRequestOutcome::Lacking);
    assert_eq!(steps_towards(8, &mut plan, 0), "#3 Direct 1, #4 Shared 1");
}

#[test]
fn a_relay_that_let_one_taker_down_is_not_named_to_the_next() {
    let mut table = RelayTable::default();
    for (chunk, taker) in [(0, 1), (8, 1), (0, 2)] {
        table.assign(ADDRESS, chunk, id(taker), Duration::ZERO);
    }
    table.withdraw_relay_of(ADDRESS, 0, id(2));
    assert_eq!(table.assign(ADDRESS, 8, id(3), Duration::ZERO), None);
    assert_eq!(table.assign(ADDRESS, 0, id(3), Duration::ZERO), Some(id(2)));
}

#[test]
fn a_download_waits_longer_before_each_attempt_to_overtake() {
    let (mut pace, mut now) = (FetchPace::new(), Duration::ZERO);
    let waits_s = [(); 4].map(|()| {
        let began = now;
        while !pace.is_held_back() {
            now += Duration::from_millis(10);
            pace.record_parked(now);
        }
        pace.record(id(1), Duration::from_millis(10), &[], now);
        (now - began).as_secs()
    });
    assert_eq!(waits_s, [1, 4, 16, 16]);
}

/// `@` stands for the text of the address, and `#` for the bytes of the node.
fn assert_pinned<T: Serialize + DeserializeOwned + PartialEq + Debug>(message: T, pinned: &[u8]) {
    let mut frame = vec![2, 1, 0, 0, 0, 0, 0, 0];
    for byte in pinned {
        match byte {
            b'@' => frame.extend([&b"\x78\x40"[..], &b"ab".repeat(32)].concat()),
            b'#' => frame.extend([&b"\x58\x20"[..], &[7; 32]].concat()),
            byte => frame.push(*byte),
        }
    }
    assert_eq!(wire::encode(258, &message), bytes::Bytes::from(frame.clone()));
    let decoded = wire::decode(&frame).unwrap();
    assert_eq!((decoded.call, decoded.message), (258, Some(message)));
}

#[test]
fn messages_keep_their_bytes() {
    let (address, size_bytes) = (ADDRESS, 5);
    let chunk = BlobRequest::Chunk {
        address,
        size_bytes,
        chunk: 1,
        mode: ChunkRequestMode::Shared,
    };
    assert_pinned(chunk, b"\xa1echunk\xa4gaddress@jsize_bytes\x05echunk\x01dmodefshared");
    assert_pinned(ChunkRequestMode::Direct, b"fdirect");
    assert_pinned(ChunkRequestMode::Relayed, b"grelayed");
    assert_pinned(BlobRequest::Probe { address }, b"\xa1eprobe\xa1gaddress@");
    let copy = BlobRequest::Copy {
        address,
        size_bytes,
        holders: vec![id(7)],
    };
    assert_pinned(copy, b"\xa1dcopy\xa3gaddress@jsize_bytes\x05gholders\x81#");
    let addresses = vec![address];
    assert_pinned(BlobRequest::Holds { addresses }, b"\xa1eholds\xa1iaddresses\x81@");
    assert_pinned(BlobRequest::Cancel, b"fcancel");

    assert_pinned(BlobReply::Chunk, b"echunk");
    assert_pinned(BlobReply::Waiting, b"gwaiting");
    assert_pinned(BlobReply::Redirect { node: id(7) }, b"\xa1hredirect\xa1dnode#");
    assert_pinned(BlobReply::Lacking, b"glacking");
    assert_pinned(BlobReply::Offering, b"hoffering");
    assert_pinned(BlobReply::Copied, b"fcopied");
    let complete = vec![true, false];
    assert_pinned(BlobReply::Holds { complete }, b"\xa1eholds\xa1hcomplete\x82\xf5\xf4");
    let (kind, message) = (ErrorKind::Exhausted, "full".to_owned());
    let failed = BlobReply::Failed { kind, message };
    assert_pinned(failed, b"\xa1ffailed\xa2dkindiexhaustedgmessagedfull");

    let unknown = wire::decode::<BlobRequest>(b"\x01\0\0\0\0\0\0\0enewer").unwrap();
    assert_eq!((unknown.call, unknown.message), (1, None));
    assert!(wire::decode::<BlobRequest>(b"short").is_err());
}
