//! The served Ingresses of Kubernetes in the keyspace, one key for each. No snapshot holds them, and no API reads them.
//!
//! Rejected: keeping them only in the leader's memory. The API servers may be away for a while after the leader's machine has
//! failed, and its successor would close all routes.

use std::sync::Arc;

use bytes::Bytes;
use revoada_core::keyspace::{KeyRange, RangeQuery, TxnOp};
use revoada_node::leadership::{LeaderTerm, TermWriteError, TermWriter};
use revoada_routes::RouteOwner;
use revoada_store::{Consistency, Keyspace};

use crate::kubernetes::{KubernetesRoutes, ServedIngress};
use crate::message::encode;

const RECORDS: &str = "\0ingress-kubernetes/";
/// The fence of the leader that may write them.
const WRITER: &[u8] = b"\0ingress-kubernetes-writer";
/// The numbers of operations and of bytes at which a transaction is full.
const TXN_OPERATIONS_MAX: usize = 1_000;
const TXN_BYTES_MAX: usize = 4 << 20;

/// The records cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RouteRecordsError {
    #[error("cannot reach the stored routes of Kubernetes")]
    Keyspace(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("this version cannot read the stored routes of Kubernetes")]
    Unreadable(#[from] serde_json::Error),
    #[error("cannot write the routes of Kubernetes")]
    Write(#[from] TermWriteError),
}

fn unreachable(error: impl std::error::Error + Send + Sync + 'static) -> RouteRecordsError {
    RouteRecordsError::Keyspace(Box::new(error))
}

fn key_of(owner: &RouteOwner) -> Bytes {
    format!("{RECORDS}{}/{}", owner.namespace, owner.name).into()
}

/// Reads the committed records.
pub(crate) async fn read(keyspace: &dyn Keyspace) -> Result<KubernetesRoutes, RouteRecordsError> {
    let view = keyspace.view(Consistency::Linearizable).await.map_err(unreachable)?;
    let found = view.range(&RangeQuery::of(KeyRange::Prefix(RECORDS.into())));
    let mut routes = KubernetesRoutes::default();
    for entry in found.map_err(unreachable)?.entries {
        let ingress = ServedIngress::parse(&entry.version.value)?;
        routes.0.insert(ingress.owner.clone(), Arc::new(ingress));
    }
    Ok(routes)
}

/// The only writer of the records. It has to be dropped after a write that fails or is cancelled.
pub(crate) struct RouteRecordsWriter {
    writer: TermWriter,
    pub committed: KubernetesRoutes,
}

impl RouteRecordsWriter {
    /// Ends the writes of all earlier writers, and reads the records.
    pub async fn take_over(term: &LeaderTerm, keyspace: &dyn Keyspace) -> Result<Self, RouteRecordsError> {
        let writer = term.writer(WRITER).await?;
        let committed = read(keyspace).await?;
        Ok(Self { writer, committed })
    }

    /// Writes the records that differ.
    pub async fn commit(&mut self, next: KubernetesRoutes) -> Result<(), RouteRecordsError> {
        let (mut operations, mut bytes) = (Vec::new(), 0);
        let before = &self.committed.0;
        let changed = next.0.iter().filter(|(owner, new)| before.get(owner) != Some(new));
        let deleted = before.keys().filter(|owner| !next.0.contains_key(owner));
        let changes: Vec<_> = (changed.map(|(owner, new)| (owner, Some(new))))
            .chain(deleted.map(|owner| (owner, None)))
            .collect();
        for (owner, ingress) in changes {
            let value = ingress.map(|ingress| encode(&**ingress));
            bytes += value.as_ref().map_or(0, Bytes::len);
            operations.push(match value {
                Some(value) => TxnOp::put(key_of(owner), value),
                None => TxnOp::delete(KeyRange::One(key_of(owner))),
            });
            if operations.len() >= TXN_OPERATIONS_MAX || bytes >= TXN_BYTES_MAX {
                self.writer.commit(std::mem::take(&mut operations)).await?;
                bytes = 0;
            }
        }
        if !operations.is_empty() {
            self.writer.commit(operations).await?;
        }
        self.committed = next;
        Ok(())
    }
}
