//! Linearizable reads of records, on nodes that replicate the log and on those that do not.
//!
//! A node that replicates reads its own state after one confirmation. Any other asks the leader, who does the same. Rejected:
//! a transaction for each such read, which makes every pull on a worker a log entry; it remains for the time in which no leader
//! answers, because it waits for the election.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::BoxFuture;
use revoada_core::FeatureLevel;
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_core::keyspace::{KeyEntry, KeyRange, KeyspaceView, OpResult, RangeQuery, Txn, TxnOp, space};
use revoada_store::{Consistency, Keyspace};
use serde::{Deserialize, Serialize};

use super::ContentService;
use super::limits::{LEADER_ANSWER_BYTES_MAX, RECORDS_PAGE, REPLICATION_CHECK_AFTER};
use super::record::RecordSlot;
use crate::ContentError;

/// The answer to a list of [`RangeQuery`]; both are CBOR.
#[derive(Serialize, Deserialize)]
pub(super) struct LeaderRecords {
    /// Nodes of 0.8.0 require it, and serve no content until it has reached them.
    pub feature_level: u32,
    /// The entries of each range.
    pub ranges: Vec<Vec<KeyEntry>>,
}

/// Answers the request of [`ContentPeers::ask_leader`](crate::ContentPeers::ask_leader). The answer is empty after a failure.
pub async fn answer_record_read(keyspace: &dyn Keyspace, request: &[u8]) -> Bytes {
    let answer = async {
        let queries: Vec<RangeQuery> = cbor4ii::serde::from_slice(request).ok()?;
        let is_ours = |query: &RangeQuery| match &query.range {
            KeyRange::One(key) | KeyRange::Prefix(key) => key.starts_with(space::CONTENT),
            _ => false,
        };
        queries.iter().all(is_ours).then_some(())?;
        let view = keyspace.view(Consistency::Linearizable).await.ok()?;
        let records = LeaderRecords {
            feature_level: FeatureLevel::OLDEST_SERVED.number(),
            ranges: read_view(&view, &queries).ok()?,
        };
        cbor4ii::serde::to_vec(Vec::new(), &records).ok()
    };
    let answer = answer.await.filter(|answer| answer.len() <= LEADER_ANSWER_BYTES_MAX);
    answer.unwrap_or_default().into()
}

/// Returns the entries of each range.
pub(super) fn read_view(view: &KeyspaceView, queries: &[RangeQuery]) -> Result<Vec<Vec<KeyEntry>>, ContentError> {
    let read = queries.iter().map(|query| view.range(query).map(|range| range.entries));
    read.collect::<Result<_, _>>()
        .map_err(|error| ContentError::new(ErrorKind::Unavailable, ErrorChain(&error).to_string()))
}

/// Returns the query for at most `limit` keys with a prefix, above `after`.
pub(super) fn page_of(prefix: Bytes, after: Option<Bytes>, limit: usize) -> RangeQuery {
    RangeQuery {
        limit: limit as u64,
        after,
        ..RangeQuery::of(KeyRange::Prefix(prefix))
    }
}

/// Reads records. Each read includes all changes that were acknowledged before the reader was made.
pub(super) struct RecordReader<'a> {
    service: &'a ContentService,
    /// None on a node that does not replicate.
    view: Option<KeyspaceView>,
}

impl ContentService {
    pub(super) fn reader(&self) -> BoxFuture<'_, Result<RecordReader<'_>, ContentError>> {
        Box::pin(async move {
            let view = self.own_view().await?;
            self.0.was_left_out.store(view.is_none(), Ordering::Relaxed);
            Ok(RecordReader { service: self, view })
        })
    }

    /// Returns a linearizable view; none on a node that does not replicate, whose read would fail only after seconds.
    async fn own_view(&self) -> Result<Option<KeyspaceView>, ContentError> {
        let keyspace = &self.0.settings.keyspace;
        if self.0.was_left_out.load(Ordering::Relaxed) && keyspace.is_left_out().await {
            return Ok(None);
        }
        let is_left_out = async {
            tokio::time::sleep(REPLICATION_CHECK_AFTER).await;
            keyspace.is_left_out().await
        };
        let view = tokio::select! {
            biased;
            view = keyspace.view(Consistency::Linearizable) => view,
            true = is_left_out => return Ok(None),
        };
        match view {
            Ok(view) => Ok(Some(view)),
            Err(_) if keyspace.is_left_out().await => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the leader's answer, if it gives one.
    async fn read_at_leader(&self, queries: &[RangeQuery]) -> Option<LeaderRecords> {
        let request = cbor4ii::serde::to_vec(Vec::new(), &queries).ok()?;
        let answer = self.peers().ask_leader(request.into()).await?;
        let records: LeaderRecords = cbor4ii::serde::from_slice(&answer).ok()?;
        (records.ranges.len() == queries.len()).then_some(records)
    }

    async fn read_through_log(&self, queries: Vec<RangeQuery>) -> Result<Vec<Vec<KeyEntry>>, ContentError> {
        let txn = Txn::always(queries.into_iter().map(TxnOp::Range).collect());
        let (_, answer) = self.0.settings.keyspace.txn(txn).await.map_err(|error| {
            // It writes nothing, so its outcome does not matter.
            let message = format!("cannot read the content records: {}", ErrorChain(&error));
            ContentError::new(ErrorKind::Unavailable, message)
        })?;
        let ranges = answer.results.into_iter().map(|result| match result {
            OpResult::Range(range) => range.entries,
            _ => Vec::new(),
        });
        Ok(ranges.collect())
    }
}

impl RecordReader<'_> {
    /// Returns the entries of each range, all at one revision.
    pub fn ranges(&self, queries: Vec<RangeQuery>) -> BoxFuture<'_, Result<Vec<Vec<KeyEntry>>, ContentError>> {
        Box::pin(async move {
            if let Some(view) = &self.view {
                return read_view(view, &queries);
            }
            match self.service.read_at_leader(&queries).await {
                Some(records) => Ok(records.ranges),
                None => self.service.read_through_log(queries).await,
            }
        })
    }

    pub async fn range(&self, query: RangeQuery) -> Result<Vec<KeyEntry>, ContentError> {
        Ok(self.ranges(vec![query]).await?.pop().unwrap_or_default())
    }

    /// Returns one slot for each key, in their order.
    pub async fn slots(&self, keys: Vec<Bytes>) -> Result<Vec<RecordSlot>, ContentError> {
        let mut slots = Vec::with_capacity(keys.len());
        for page in keys.chunks(RECORDS_PAGE) {
            let queries = page.iter().map(|key| RangeQuery::of(KeyRange::One(key.clone())));
            let ranges = self.ranges(queries.collect()).await?;
            for (key, entries) in page.iter().zip(ranges) {
                slots.push(RecordSlot::parse(key.clone(), entries.first())?);
            }
        }
        Ok(slots)
    }

    /// As [`Self::slots`], for a fixed number of keys.
    pub async fn get<const KEYS: usize>(&self, keys: [Bytes; KEYS]) -> Result<[RecordSlot; KEYS], ContentError> {
        let slots = self.slots(keys.into()).await?.try_into();
        slots.map_err(|_| ContentError::new(ErrorKind::Unavailable, "a read returned too few records"))
    }
}
