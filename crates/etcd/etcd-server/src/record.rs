//! The API's own records in the keyspace, outside the prefix of etcd's clients, where no client can reach them.
//!
//! A record is one key. It is read from this node's state, and changed only if nobody else has changed it meanwhile.
//! Each node has a change as soon as it has applied it.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use revoada_core::keyspace::{
    Compare, CompareRelation, CompareTarget, KeyRange, KeyVersion, KeyspaceView, OpResult, RangeQuery, Revision, Txn,
    TxnOp,
};
use revoada_store::Consistency;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Status;

use crate::{EtcdFace, refusal, refused};

/// Number of attempts to change a record that others change at the same time.
pub(super) const TRIES: usize = 16;

/// A change of a record. It is a trait object, so that the retries are compiled once for each record.
pub(super) type EtcdRecordEdit<'a, T> = &'a (dyn Fn(&mut T) -> Result<(), refusal::EtcdApiError> + Sync);

/// The value of a record.
#[derive(Debug, Clone)]
pub struct RecordVersion<T> {
    /// The revision that wrote it.
    pub revision: Revision,
    /// The decoded value.
    pub value: Arc<T>,
}

/// A record, with its last decoded value.
#[derive(Debug)]
pub struct KeyspaceRecord<T> {
    key: &'static [u8],
    what: &'static str,
    known: Mutex<Option<RecordVersion<T>>>,
}

impl<T: Serialize + DeserializeOwned + Clone + PartialEq> KeyspaceRecord<T> {
    /// Makes the record under `key`; `what` describes it in messages.
    pub const fn new(key: &'static [u8], what: &'static str) -> Self {
        Self {
            key,
            what,
            known: Mutex::new(None),
        }
    }

    /// Reads the record from a view; none if it was never written.
    pub fn of(&self, view: &KeyspaceView) -> Result<Option<RecordVersion<T>>, Status> {
        view.get(self.key).map(|version| self.decoded(version)).transpose()
    }

    /// Returns the operation that reads the record in a transaction.
    pub fn read(&self) -> TxnOp {
        TxnOp::Range(RangeQuery::of(KeyRange::One(Bytes::from_static(self.key))))
    }

    /// Reads the record from the result of [`Self::read`], as [`Self::of`] does from a view.
    pub fn read_by(&self, result: Option<&OpResult>) -> Result<Option<RecordVersion<T>>, Status> {
        match result {
            Some(OpResult::Range(answer)) => {
                let entry = answer.entries.first();
                entry.map(|entry| self.decoded(&entry.version)).transpose()
            }
            other => Err(Status::internal(format!(
                "{} was read with the result {other:?}",
                self.what
            ))),
        }
    }

    fn decoded(&self, version: &KeyVersion) -> Result<RecordVersion<T>, Status> {
        let mut known = self.known.lock();
        if let Some(record) = &*known
            && record.revision == version.mod_revision
        {
            return Ok(record.clone());
        }
        let record: T = cbor4ii::serde::from_slice(&version.value)
            .map_err(|error| Status::data_loss(format!("{} cannot be read: {error}", self.what)))?;
        let record = RecordVersion {
            revision: version.mod_revision,
            value: Arc::new(record),
        };
        *known = Some(record.clone());
        Ok(record)
    }

    /// Returns the condition that `written` was the last revision to write the record; 0 means never.
    pub fn unchanged_since(&self, written: Revision) -> Compare {
        Compare {
            range: KeyRange::One(Bytes::from_static(self.key)),
            target: CompareTarget::Mod(written),
            relation: CompareRelation::Equal,
        }
    }
}

impl EtcdFace {
    /// Changes a record and returns the result; retries if another change came first. `first` provides the value of a
    /// record that was never written.
    pub(super) async fn change_record<T: Serialize + DeserializeOwned + Clone + PartialEq>(
        &self,
        record: &KeyspaceRecord<T>,
        first: &(dyn Fn() -> Result<T, Status> + Sync),
        change: EtcdRecordEdit<'_, T>,
    ) -> Result<Arc<T>, Status> {
        for _ in 0..TRIES {
            let view = self.view(Consistency::Linearizable).await?;
            let (written, before) = match record.of(&view)? {
                Some(stored) => (stored.revision, stored.value),
                None => (0, Arc::new(first()?)),
            };
            drop(view);
            let mut after = T::clone(&before);
            change(&mut after)?;
            if after == *before {
                return Ok(before);
            }
            let value = cbor4ii::serde::to_vec(Vec::new(), &after)
                .map_err(|error| Status::internal(format!("{} cannot be written: {error}", record.what)))?;
            let txn = Txn {
                compares: vec![record.unchanged_since(written)],
                then: vec![TxnOp::put(Bytes::from_static(record.key), value)],
                otherwise: Vec::new(),
            };
            if self.keyspace.txn(txn).await.map_err(refused)?.1.succeeded {
                return Ok(Arc::new(after));
            }
        }
        Err(refusal::TOO_MANY_REQUESTS.into())
    }
}
