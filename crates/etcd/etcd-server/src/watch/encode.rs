//! Encodes events for responses, once for all watches that want the same.
//!
//! A thousand watchers of one key get the same response, except for the id of the watch. So the events are encoded
//! once, separately from the rest of the response, and appended to each copy of it. They are field 11 (`WatchResponse`
//! in etcd's `rpc.proto`), and protobuf allows fields in any order.

use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use revoada_core::keyspace::{EventKind, KeyspaceEvent, Revision};
use revoada_core::limits::ETCD_WATCH_BATCH_BYTES;
use revoada_etcd_proto::etcdserverpb::{WatchRequest, WatchResponse};
use revoada_etcd_proto::mvccpb;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::{keys, version_of};

/// The number of the response's field for events.
const EVENTS_FIELD: u32 = 11;

/// The events that a watch wants, and their content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WantedEvents {
    /// Include the previous value.
    pub previous: bool,
    /// Include puts.
    pub puts: bool,
    /// Include deletions.
    pub deletions: bool,
}

impl WantedEvents {
    fn place(self) -> usize {
        usize::from(self.previous) | usize::from(self.puts) << 1 | usize::from(self.deletions) << 2
    }
}

/// Events for watchers: complete revisions, in order; at least one event.
#[derive(Debug)]
pub struct EventBatch {
    events: Vec<Arc<KeyspaceEvent>>,
    /// Estimated size, in bytes.
    bytes: usize,
    /// The encoded events by [`WantedEvents::place`].
    encoded: [OnceLock<EncodedEvents>; 8],
}

/// The wanted events of a batch, encoded for a response.
#[derive(Debug, Clone)]
pub struct EncodedEvents {
    /// All wanted events.
    bytes: Bytes,
    /// End of each event in `bytes`.
    ends: Vec<usize>,
}

fn size(event: &KeyspaceEvent) -> usize {
    let (version, previous) = match &event.kind {
        EventKind::Put { version, previous } => (version.value.len(), previous.as_ref()),
        EventKind::Delete { previous } => (0, Some(previous)),
    };
    event.key.len() + version + previous.map_or(0, |previous| event.key.len() + previous.value.len())
}

impl EventBatch {
    /// Splits events into batches that are not much larger than one response should be.
    pub fn of(events: Vec<Arc<KeyspaceEvent>>) -> Vec<Arc<Self>> {
        let mut batches = Vec::new();
        let mut batch: Vec<Arc<KeyspaceEvent>> = Vec::new();
        let mut bytes = 0;
        for event in events {
            let begins = batch.last().is_none_or(|last| last.revision != event.revision);
            if begins && bytes >= ETCD_WATCH_BATCH_BYTES {
                batches.push(Self::new(std::mem::take(&mut batch)));
                bytes = 0;
            }
            bytes += size(&event);
            batch.push(event);
        }
        if !batch.is_empty() {
            batches.push(Self::new(batch));
        }
        batches
    }

    fn new(events: Vec<Arc<KeyspaceEvent>>) -> Arc<Self> {
        Arc::new(Self {
            bytes: events.iter().map(|event| size(event)).sum(),
            events,
            encoded: [const { OnceLock::new() }; 8],
        })
    }

    /// Joins consecutive batches.
    pub fn joined(mut batches: Vec<Arc<Self>>) -> Arc<Self> {
        match batches.pop() {
            Some(only) if batches.is_empty() => only,
            last => {
                let all = batches.iter().chain(&last);
                Self::new(all.flat_map(|batch| batch.events.iter().cloned()).collect())
            }
        }
    }

    /// Returns the revision of the first event.
    pub fn first(&self) -> Revision {
        self.events.first().map_or(0, |event| event.revision)
    }

    /// Returns the revision of the last event.
    pub fn last(&self) -> Revision {
        self.events.last().map_or(0, |event| event.revision)
    }

    /// Returns the estimated size, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the events behind the revision `after`, if there are any.
    pub fn behind(self: &Arc<Self>, after: Revision) -> Option<Arc<Self>> {
        if self.first() > after {
            return Some(self.clone());
        }
        let events: Vec<_> = self
            .events
            .iter()
            .filter(|event| event.revision > after)
            .cloned()
            .collect();
        (!events.is_empty()).then(|| Self::new(events))
    }

    /// Returns the encoded events that a watch wants.
    pub fn encoded(&self, wants: WantedEvents) -> &EncodedEvents {
        self.encoded[wants.place()].get_or_init(|| {
            let mut bytes = BytesMut::new();
            let mut ends = Vec::new();
            for event in &self.events {
                if let Some(shown) = shown(event, wants) {
                    prost::encoding::message::encode(EVENTS_FIELD, &shown, &mut bytes);
                    ends.push(bytes.len());
                }
            }
            EncodedEvents {
                bytes: bytes.freeze(),
                ends,
            }
        })
    }
}

/// Converts an event for a watch; returns `None` if the watch does not want it.
fn shown(event: &KeyspaceEvent, wants: WantedEvents) -> Option<mvccpb::Event> {
    let key = keys::shown(event.key.clone());
    let (kind, kv, previous) = match &event.kind {
        EventKind::Put { version, previous } => {
            if !wants.puts {
                return None;
            }
            let kv = version_of(key.clone(), version.clone());
            (mvccpb::event::EventType::Put, kv, previous.as_ref())
        }
        EventKind::Delete { previous } => {
            if !wants.deletions {
                return None;
            }
            let deleted = mvccpb::KeyValue {
                key: key.clone(),
                mod_revision: event.revision as i64,
                ..mvccpb::KeyValue::default()
            };
            (mvccpb::event::EventType::Delete, deleted, Some(previous))
        }
    };
    Some(mvccpb::Event {
        r#type: kind as i32,
        kv: Some(kv),
        prev_kv: previous
            .filter(|_| wants.previous)
            .map(|previous| version_of(key, previous.clone())),
    })
}

/// A response: its head without events, and the encoded events.
#[derive(Debug, Clone, PartialEq)]
pub struct EncodedWatchResponse {
    /// All fields except the events.
    pub head: WatchResponse,
    /// The encoded events.
    pub events: Bytes,
}

impl From<WatchResponse> for EncodedWatchResponse {
    fn from(head: WatchResponse) -> Self {
        Self {
            head,
            events: Bytes::new(),
        }
    }
}

impl EncodedEvents {
    /// True if the watch wants none of the events.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the encoded size, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Builds one response with all events.
    pub fn whole(&self, head: WatchResponse) -> EncodedWatchResponse {
        EncodedWatchResponse {
            head,
            events: self.bytes.clone(),
        }
    }

    /// Splits the response into fragments, each with less than `bytes_max` of events or a single event. All but the
    /// last are marked as incomplete (etcd: `sendFragments`).
    pub fn fragments(&self, head: &WatchResponse, bytes_max: usize) -> Vec<EncodedWatchResponse> {
        let mut parts = Vec::new();
        let mut from = 0;
        let mut reached = 0;
        for end in &self.ends {
            if reached > from && end - from >= bytes_max {
                parts.push((from, reached));
                from = reached;
            }
            reached = *end;
        }
        parts.push((from, reached));
        let last = parts.len() - 1;
        let part = |(n, (from, to)): (usize, (usize, usize))| EncodedWatchResponse {
            head: WatchResponse {
                fragment: n < last,
                ..head.clone()
            },
            events: self.bytes.slice(from..to),
        };
        parts.into_iter().enumerate().map(part).collect()
    }
}

/// The codec of the watch service: normal requests, and responses as [`EncodedWatchResponse`].
#[derive(Debug, Clone, Copy, Default)]
pub struct WatchCodec;

impl Codec for WatchCodec {
    type Encode = EncodedWatchResponse;
    type Decode = WatchRequest;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for WatchCodec {
    type Item = EncodedWatchResponse;
    type Error = Status;

    fn encode(&mut self, answer: EncodedWatchResponse, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(answer.head.encoded_len() + answer.events.len());
        answer.head.encode_raw(buffer);
        buffer.put(answer.events);
        Ok(())
    }
}

impl Decoder for WatchCodec {
    type Item = WatchRequest;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<WatchRequest>, Status> {
        WatchRequest::decode(buffer)
            .map(Some)
            .map_err(|error| Status::internal(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::keyspace::KeyVersion;

    use super::*;

    fn put(revision: Revision, bytes: usize) -> Arc<KeyspaceEvent> {
        let version = KeyVersion {
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: 0,
            value: Bytes::from(vec![0; bytes]),
        };
        Arc::new(KeyspaceEvent {
            revision,
            sub: 0,
            key: Bytes::from(format!("e{revision}")),
            kind: EventKind::Put {
                version,
                previous: None,
            },
        })
    }

    fn decoded(answer: &EncodedWatchResponse) -> WatchResponse {
        let bytes = [answer.head.encode_to_vec(), answer.events.to_vec()].concat();
        WatchResponse::decode(&bytes[..]).unwrap()
    }

    const EVERYTHING: WantedEvents = WantedEvents {
        previous: true,
        puts: true,
        deletions: true,
    };

    #[test]
    fn fragments_hold_each_event_once_and_all_but_the_last_are_flagged() {
        let head = WatchResponse {
            watch_id: 7,
            ..WatchResponse::default()
        };
        let max = 30_000;
        let batch = EventBatch::new((0..8).map(|_| put(5, max / 3)).collect());
        let encoded = batch.encoded(EVERYTHING);
        let whole = decoded(&encoded.whole(head.clone()));
        assert_eq!((whole.watch_id, whole.events.len()), (7, 8));
        let parts: Vec<_> = encoded.fragments(&head, max).iter().map(decoded).collect();
        assert_eq!(
            parts.iter().map(|part| part.events.len()).collect::<Vec<_>>(),
            [2, 2, 2, 2]
        );
        let (last, others) = parts.split_last().unwrap();
        assert!(!last.fragment && others.iter().all(|part| part.fragment));
        assert!(parts.iter().all(|part| part.watch_id == 7 && !part.events.is_empty()));
        let events: Vec<_> = parts.into_iter().flat_map(|part| part.events).collect();
        assert_eq!(events, whole.events);
        let small = EventBatch::new(vec![put(5, 1)]);
        let parts = small.encoded(EVERYTHING).fragments(&head, max);
        assert_eq!(parts.len(), 1);
        assert!(!parts[0].head.fragment);
    }

    #[test]
    fn batches_are_split_only_between_revisions() {
        let large = ETCD_WATCH_BATCH_BYTES / 2;
        let events: Vec<_> = [1, 1, 1, 2, 3, 3].map(|revision| put(revision, large)).into();
        let batches = EventBatch::of(events);
        let revisions: Vec<_> = batches.iter().map(|batch| (batch.first(), batch.last())).collect();
        assert_eq!(revisions, [(1, 1), (2, 3)]);
        assert_eq!(batches[1].behind(2).unwrap().first(), 3);
        assert!(batches[1].behind(3).is_none());
        let nothing = WantedEvents {
            puts: false,
            ..EVERYTHING
        };
        assert!(batches[0].encoded(nothing).is_empty());
    }
}
