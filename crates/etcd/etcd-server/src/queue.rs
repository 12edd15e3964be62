//! The queue behind locks and elections: each client that wants a name puts a key with its lease under it, and holds
//! the name once no older key is left. The keys are those of etcd's `client/v3/concurrency`, so clients of both kinds
//! can share a queue.

use bytes::Bytes;
use futures::StreamExt;
use revoada_core::keyspace::{
    Compare, CompareRelation, CompareTarget, EventKind, KeyEntry, KeyRange, LeaseId, OpResult, RangeQuery, Revision,
    Txn, TxnOp,
};
use revoada_store::{Consistency, KeyEvents, TxnOutcome, watch_keys};
use tonic::Status;

use crate::alarm::LEASE_BYTES;
use crate::auth::{self, EtcdCredentials, NeededPermission};
use crate::txn::{one, put_size};
use crate::{EtcdFace, keys, refusal};

/// TTL of the lease for a client that brings none, in seconds (etcd: the default of a session).
const OWN_LEASE_TTL_S: i64 = 60;

/// A place in a queue.
pub struct QueuePlace {
    /// Its key, without the prefix.
    pub key: Bytes,
    /// The revision that created the key; it determines the order.
    pub created: Revision,
    /// The key existed already.
    pub was_there: bool,
}

/// Returns the prefix of the keys in the queue of a name.
pub fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// Returns the permissions to enter a queue, and to read who is first.
pub fn queue_needs(name: &[u8]) -> [NeededPermission; 2] {
    let (key, end) = (Bytes::from(prefix(name)), Bytes::from([name, b"0"].concat()));
    [auth::write(&key, &end), auth::read(&key, &end)]
}

/// Compares the revision that created a key.
pub fn created_at(key: &[u8], revision: Revision) -> Compare {
    Compare {
        range: one(key),
        target: CompareTarget::Create(revision),
        relation: CompareRelation::Equal,
    }
}

/// Deletes a client's key when the client stops waiting.
struct GivesUp<'a> {
    face: &'a EtcdFace,
    key: Bytes,
    armed: bool,
}

impl Drop for GivesUp<'_> {
    fn drop(&mut self) {
        if self.armed {
            let (face, key) = (self.face.clone(), self.key.clone());
            tokio::spawn(async move {
                // If this fails, the key expires with its lease.
                drop(face.keyspace.txn(Txn::always(vec![TxnOp::delete(one(&key))])).await);
            });
        }
    }
}

/// The holder of a lock or the leader of an election.
pub(super) struct QueueHead {
    /// The revision at which the queue was read.
    pub revision: Revision,
    /// The oldest key; none if the queue is empty.
    pub first: Option<KeyEntry>,
}

/// A place that has become the first of its queue.
pub(super) struct QueueTurn {
    /// The revision at which no older place was left.
    pub revision: Revision,
    /// The caller's place.
    pub place: QueuePlace,
}

impl EtcdFace {
    /// Returns the client's lease, or grants one if the client may enter the queue.
    pub(super) async fn lease_for(
        &self,
        credentials: &EtcdCredentials,
        name: &[u8],
        lease: i64,
    ) -> Result<LeaseId, Status> {
        if lease != 0 {
            return Ok(lease as u64);
        }
        let caller = self.caller_with(credentials).await?;
        caller.may(&queue_needs(name))?;
        self.room_for(&caller, LEASE_BYTES).await?;
        self.grant(0, OWN_LEASE_TTL_S).await.map(|granted| granted.id)
    }

    /// Enters the queue of `name` with `value`, and waits until it is first.
    pub(super) async fn queue_up(
        &self,
        credentials: &EtcdCredentials,
        name: &[u8],
        lease: LeaseId,
        value: Bytes,
    ) -> Result<QueueTurn, Status> {
        let place = self.take_place(credentials, name, lease, value).await?;
        let mut gives_up = GivesUp {
            face: self,
            key: place.key.clone(),
            armed: true,
        };
        let revision = self.wait_for_older(name, place.created).await?;
        // The lease may have expired meanwhile, and the key with it.
        let view = self.view(Consistency::Linearizable).await?;
        let mine = view
            .get(&keys::stored(&place.key))
            .map(|version| version.create_revision);
        gives_up.armed = false;
        if mine != Some(place.created) {
            return Err(refusal::LEASE_NOT_FOUND.into());
        }
        Ok(QueueTurn { revision, place })
    }

    async fn take_place(
        &self,
        credentials: &EtcdCredentials,
        name: &[u8],
        lease: LeaseId,
        value: Bytes,
    ) -> Result<QueuePlace, Status> {
        let mut key = prefix(name);
        key.extend_from_slice(format!("{lease:x}").as_bytes());
        let key = Bytes::from(key);
        let bytes = put_size(&key, &value);
        let txn = Txn {
            compares: vec![created_at(&key, 0)],
            then: vec![TxnOp::Put {
                key: keys::stored(&key),
                value,
                lease,
                keep_value: false,
                keep_lease: false,
                same_prefix_bytes: 0,
                previous: false,
            }],
            otherwise: vec![TxnOp::Range(RangeQuery::of(one(&key)))],
        };
        let TxnOutcome { revision, answer } = self
            .change_as(credentials, &queue_needs(name), lease, bytes, txn)
            .await?;
        let there = match answer.results.into_iter().next() {
            Some(OpResult::Range(mut answer)) => answer.entries.pop(),
            _ => None,
        };
        Ok(QueuePlace {
            key,
            created: there.as_ref().map_or(revision, |entry| entry.version.create_revision),
            was_there: there.is_some(),
        })
    }

    /// Waits until no key of the queue is older than `created`.
    async fn wait_for_older(&self, name: &[u8], created: Revision) -> Result<Revision, Status> {
        loop {
            let view = self.view(Consistency::Linearizable).await?;
            let query = RangeQuery {
                max_create_revision: created - 1,
                keys_only: true,
                ..RangeQuery::of(keys::prefix(&prefix(name)))
            };
            let answer = view.range(&query).map_err(refusal::unreadable)?;
            // Wait for the newest of the older keys: when it is deleted, most others are gone too.
            let last = answer
                .entries
                .into_iter()
                .max_by_key(|entry| entry.version.create_revision);
            let Some(last) = last else { return Ok(view.revision()) };
            self.wait_until_deleted(last, view.revision()).await?;
        }
    }

    async fn wait_until_deleted(&self, entry: KeyEntry, after: Revision) -> Result<(), Status> {
        let range = KeyRange::One(entry.key);
        let mut events = watch_keys(self.keyspace.clone(), range, after);
        let mut stopping = std::pin::pin!(self.stopping());
        loop {
            let event = tokio::select! {
                event = events.next() => event,
                () = &mut stopping => return Err(refusal::STOPPED.into()),
            };
            match event {
                Some(KeyEvents::Changed(events))
                    if events
                        .iter()
                        .any(|event| matches!(event.kind, EventKind::Delete { .. })) =>
                {
                    return Ok(());
                }
                Some(KeyEvents::Changed(_) | KeyEvents::Progress(_)) => {}
                // The caller reads the queue again.
                Some(KeyEvents::Compacted { .. }) => return Ok(()),
                None => return Err(refusal::STOPPED.into()),
            }
        }
    }

    /// Returns the oldest key of a queue, which holds the name.
    pub(super) async fn first_of(&self, name: &[u8]) -> Result<QueueHead, Status> {
        let view = self.view(Consistency::Linearizable).await?;
        let query = RangeQuery::of(keys::prefix(&prefix(name)));
        let answer = view.range(&query).map_err(refusal::unreadable)?;
        let first = answer
            .entries
            .into_iter()
            .min_by_key(|entry| entry.version.create_revision);
        Ok(QueueHead {
            revision: view.revision(),
            first,
        })
    }
}
