//! JSON values in the cluster's own part of the keyspace, each of which one writer at a time replaces whole.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use revoada_core::keyspace::{
    Compare, CompareRelation, CompareTarget, KeyRange, KeyspaceOperation, Revision, Txn, TxnOp,
};
use revoada_core::machine::{ClusterCommand, CommandResult};
use revoada_mesh::consensus::{Consensus, ProposeError};
use revoada_mesh::runtime::Runtime;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A value could not be replaced.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceValueError {
    /// It is not valid JSON.
    #[error("the value cannot be encoded")]
    Encode(#[from] serde_json::Error),
    /// It could not be committed, or nobody knows if it was.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The state machine refused it, with this reason.
    #[error("{0}")]
    Refused(String),
}

/// A value as it was read.
#[derive(Debug)]
pub struct RevisionedValue<T> {
    /// The revision at which it was written.
    pub revision: Revision,
    /// Its content.
    pub value: T,
}

impl<T> RevisionedValue<T> {
    /// Converts the content.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> RevisionedValue<U> {
        RevisionedValue {
            revision: self.revision,
            value: convert(self.value),
        }
    }
}

/// Reads a value from the applied state of this node; none if the key does not exist.
pub fn read_value<T: DeserializeOwned, R: Runtime>(
    consensus: &Consensus<R>,
    key: &[u8],
) -> Option<RevisionedValue<serde_json::Result<T>>> {
    read_bytes(consensus, key).map(|read| read.map(|json| serde_json::from_slice(&json)))
}

fn read_bytes<R: Runtime>(consensus: &Consensus<R>, key: &[u8]) -> Option<RevisionedValue<Bytes>> {
    consensus.read(|state| {
        let version = state.keyspace().get(key);
        version.map(|version| RevisionedValue {
            revision: version.mod_revision,
            value: version.value.clone(),
        })
    })
}

/// Parses a value only when it has changed. A value with a part for each node needs that if each node asks the leader for
/// its part: the leader's work would grow with the square of their number.
pub struct ParsedValueCache<T>(Mutex<Option<(Bytes, Arc<T>)>>);

impl<T> Default for ParsedValueCache<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T: DeserializeOwned> ParsedValueCache<T> {
    /// Reads a value as [`read_value`] does.
    pub fn read<R: Runtime>(
        &self,
        consensus: &Consensus<R>,
        key: &[u8],
    ) -> Option<RevisionedValue<serde_json::Result<Arc<T>>>> {
        read_bytes(consensus, key).map(|read| read.map(|json| self.parse(json)))
    }

    /// Parses JSON, unless it is the same as in the last call.
    pub fn parse(&self, json: Bytes) -> serde_json::Result<Arc<T>> {
        let mut last = self.0.lock();
        let parsed = match &*last {
            // The keyspace returns the same memory for a value that has not changed.
            Some((known, parsed)) if std::ptr::eq(&**known, &*json) || *known == json => parsed.clone(),
            _ => Arc::new(serde_json::from_slice(&json)?),
        };
        *last = Some((json, parsed.clone()));
        Ok(parsed)
    }
}

/// Replaces a value and applies `besides` with it, unless it was changed since `revision`, which is 0 for a new key.
/// Returns true if it was replaced.
pub async fn replace_value<R: Runtime>(
    consensus: &Consensus<R>,
    key: &'static [u8],
    revision: Revision,
    value: &impl Serialize,
    besides: Option<TxnOp>,
) -> Result<bool, ReplaceValueError> {
    let value = serde_json::to_vec(value)?;
    let key = Bytes::from_static(key);
    let txn = Txn {
        compares: vec![Compare {
            range: KeyRange::One(key.clone()),
            target: CompareTarget::Mod(revision),
            relation: CompareRelation::Equal,
        }],
        then: [TxnOp::put(key, value)].into_iter().chain(besides).collect(),
        otherwise: Vec::new(),
    };
    let txn = ClusterCommand::Keyspace(KeyspaceOperation::Txn(txn));
    match consensus.propose(txn).await? {
        Ok(CommandResult::Keyspace(outcome)) => Ok(outcome.changed),
        Ok(_) => Ok(false),
        Err(refused) => Err(ReplaceValueError::Refused(refused.reason)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_parsed_again_only_after_a_change() {
        let cache = ParsedValueCache::<Vec<u8>>::default();
        let parse = |json: &str| cache.parse(Bytes::from(json.to_owned()));
        let first = parse("[1]").unwrap();
        assert!(Arc::ptr_eq(&first, &parse("[1]").unwrap()));
        assert_eq!(*parse("[2]").unwrap(), [2]);
        assert!(parse("[3").is_err());
        assert_eq!(*parse("[1]").unwrap(), [1]);
    }
}
