//! The served Ingresses of Kubernetes in the keyspace, one key for each. No snapshot holds them, and no API reads them.
//!
//! Rejected: keeping them only in the leader's memory. The API servers may be away for a while after the leader's machine has
//! failed, and its successor would close all routes.

use std::sync::Arc;

use bytes::Bytes;
use revoada_core::keyspace::{Compare, CompareRelation, CompareTarget, KeyRange, RangeQuery, Txn, TxnOp};
use revoada_net::random::insecure_random_u64;
use revoada_routes::RouteOwner;
use revoada_store::{Consistency, Keyspace};

use crate::kubernetes::{KubernetesRoutes, ServedIngress};
use crate::message::encode;

const RECORDS: &str = "\0ingress-kubernetes/";
/// The id of the leader that may write them. A former leader's write would otherwise be forwarded to its successor.
const WRITER: &str = "\0ingress-kubernetes-writer";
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
    #[error("another leader has taken over the routes of Kubernetes")]
    Deposed,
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
pub(crate) struct RouteRecordsWriter<'a> {
    keyspace: &'a dyn Keyspace,
    id: Bytes,
    pub committed: KubernetesRoutes,
}

impl<'a> RouteRecordsWriter<'a> {
    /// Ends the writes of all earlier writers, and reads the records.
    pub async fn take_over(keyspace: &'a dyn Keyspace) -> Result<Self, RouteRecordsError> {
        let id = Bytes::from(insecure_random_u64().to_string());
        let claim = Txn::always(vec![TxnOp::put(WRITER, id.clone())]);
        keyspace.txn(claim).await.map_err(unreachable)?;
        let committed = read(keyspace).await?;
        Ok(Self {
            keyspace,
            id,
            committed,
        })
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
                self.write(std::mem::take(&mut operations)).await?;
                bytes = 0;
            }
        }
        if !operations.is_empty() {
            self.write(operations).await?;
        }
        self.committed = next;
        Ok(())
    }

    async fn write(&self, operations: Vec<TxnOp>) -> Result<(), RouteRecordsError> {
        let is_writer = Compare {
            range: KeyRange::One(WRITER.into()),
            target: CompareTarget::Value(self.id.clone()),
            relation: CompareRelation::default(),
        };
        let txn = Txn {
            compares: vec![is_writer],
            ..Txn::always(operations)
        };
        let (_, answer) = self.keyspace.txn(txn).await.map_err(unreachable)?;
        answer.succeeded.then_some(()).ok_or(RouteRecordsError::Deposed)
    }
}
