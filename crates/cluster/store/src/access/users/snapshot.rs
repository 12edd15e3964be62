//! Adds a cluster's users, roles, bindings and tokens to its snapshots, and restores them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use revoada_core::access::{AccessDocuments, AccessObject, AccessPolicy, AccessRefused, AccessRequest, AccessSubject};
use revoada_core::keyspace::{KeyRange, Txn, TxnOp, space};
use revoada_core::limits::{ACCESS_BYTES_MAX, ACCESS_CHANGE_ATTEMPTS_MAX, ACCESS_OBJECTS_MAX, TXN_OPS_MAX};
use revoada_core::resource::{KindSelector, ResourceRef, stored};
use tokio::time::Instant;

use crate::access::control::changed_at;
use crate::access::state::key_of;
use crate::access::{AccessControl, AccessState, AuthenticatedCaller};
use crate::backend::{
    ApplyRequest, DeleteResult, ListRequest, ReadOptions, ResourcePage, RestoreResult, SnapshotResult, StoreBackend,
};
use crate::capability::Capabilities;
use crate::error::StoreError;
use crate::health::BackendHealth;
use crate::resources::{ApplyResult, StoredResource};
use crate::snapshot_users::SnapshotUsers;
use crate::watch::{WatchRequest, WatchStream};

impl SnapshotUsers {
    fn validate(&self) -> Result<AccessPolicy, StoreError> {
        const REFUSED: &str = "the snapshot's users cannot be restored";
        let mut documents = AccessDocuments::new();
        let mut bytes = 0;
        for (reference, value) in &self.0 {
            let resource =
                stored::decode(value, reference).map_err(|error| StoreError::invalid_because(REFUSED, error))?;
            let object = AccessObject::parse(reference, &resource.content)
                .map_err(|error| StoreError::invalid_because(REFUSED, error))?;
            documents.insert(reference.clone(), object);
            bytes += key_of(reference).len() + value.len();
        }
        if documents.len() > ACCESS_OBJECTS_MAX || bytes > ACCESS_BYTES_MAX {
            return Err(StoreError::exhausted(format_args!(
                "{REFUSED}: a cluster has at most {ACCESS_OBJECTS_MAX} users, roles, bindings and tokens, in \
                 {ACCESS_BYTES_MAX} bytes"
            )));
        }
        Ok(AccessPolicy::new(documents))
    }
}

impl AccessControl {
    /// Returns `backend` with snapshots that hold the cluster's users too.
    pub fn in_snapshots_of(&self, backend: Arc<dyn StoreBackend>) -> Arc<dyn StoreBackend> {
        let access = self.clone();
        Arc::new(BackendWithUsers { backend, access })
    }

    /// Restores a snapshot through `backend`, and then replaces all users, roles, bindings and tokens by `users` in one
    /// write. Both are checked before either happens.
    ///
    /// # Errors
    /// Those of [`StoreBackend::restore`] and [`Self::change`]; `OutcomeUnknown` if only the second step failed.
    pub async fn restore_with_users(
        &self,
        caller: &AuthenticatedCaller,
        backend: &dyn StoreBackend,
        source: &mut (dyn io::Read + Send),
        users: &SnapshotUsers,
    ) -> Result<RestoreResult, StoreError> {
        let policy = users.validate()?;
        self.replacement(caller, &self.newest().await?, users, &policy)?;
        let restored = backend.restore(source).await?;
        let replace = async {
            for _ in 0..ACCESS_CHANGE_ATTEMPTS_MAX {
                let state = self.newest().await?;
                let txn = self.replacement(caller, &state, users, &policy)?;
                if self.commit_recorded(caller, &state, txn).await?.is_some() {
                    drop(self.newest().await);
                    return Ok(restored);
                }
            }
            Err(StoreError::unavailable("others keep changing the users and roles"))
        };
        replace.await.map_err(|error: StoreError| {
            StoreError::outcome_unknown_because(
                "the data is restored, but the users may still be the previous ones; run the restore again",
                error,
            )
        })
    }

    /// Checks that the caller may replace the objects of `state`, and returns the transaction that does.
    fn replacement(
        &self,
        caller: &AuthenticatedCaller,
        state: &Arc<AccessState>,
        users: &SnapshotUsers,
        policy: &AccessPolicy,
    ) -> Result<Txn, StoreError> {
        caller.standing_in(state)?.require(&AccessRequest::EVERYTHING)?;
        let may_lock_out = caller.subject() == AccessSubject::Root || self.operator_token(state).is_ok();
        if !may_lock_out && !policy.has_administrator(self.node().now_ms()) {
            return Err(StoreError::denied(AccessRefused::LastAdministrator));
        }
        let mut wanted: BTreeMap<Bytes, &Bytes> = users
            .0
            .iter()
            .map(|(reference, value)| (key_of(reference), value))
            .collect();
        let mut ops = vec![TxnOp::put(space::ACCESS_GENERATION, self.secret(state)?)];
        let is_object = |key: &Bytes| key.starts_with(space::ACCESS) && key != space::ACCESS_GENERATION;
        for entry in state.records.entries.iter().filter(|entry| is_object(&entry.key)) {
            match wanted.get(&entry.key) {
                None => ops.push(TxnOp::delete(KeyRange::One(entry.key.clone()))),
                Some(value) if **value == entry.version.value => drop(wanted.remove(&entry.key)),
                Some(_) => {}
            }
        }
        ops.extend(wanted.into_iter().map(|(key, value)| TxnOp::put(key, value.clone())));
        if ops.len() > TXN_OPS_MAX {
            return Err(StoreError::exhausted(format_args!(
                "a restore changes fewer than {TXN_OPS_MAX} users, roles, bindings and tokens; delete some of the \
                 existing ones first"
            )));
        }
        Ok(Txn {
            compares: vec![
                changed_at(space::ACCESS_GENERATION, state.generation.objects),
                changed_at(space::API_TOKEN, state.generation.operator_token),
            ],
            then: ops,
            otherwise: Vec::new(),
        })
    }
}

/// A backend whose snapshots hold the cluster's users.
struct BackendWithUsers {
    backend: Arc<dyn StoreBackend>,
    access: AccessControl,
}

#[async_trait]
impl StoreBackend for BackendWithUsers {
    fn name(&self) -> &str {
        self.backend.name()
    }

    fn capabilities(&self) -> Capabilities {
        self.backend.capabilities()
    }

    async fn apply(&self, request: ApplyRequest) -> Result<Vec<ApplyResult>, StoreError> {
        self.backend.apply(request).await
    }

    async fn get(&self, reference: &ResourceRef, options: ReadOptions) -> Result<StoredResource, StoreError> {
        self.backend.get(reference, options).await
    }

    async fn list(&self, request: ListRequest) -> Result<ResourcePage, StoreError> {
        self.backend.list(request).await
    }

    async fn kinds(&self, read: ReadOptions) -> Result<BTreeSet<KindSelector>, StoreError> {
        self.backend.kinds(read).await
    }

    async fn delete(&self, reference: &ResourceRef, if_revision: Option<u64>) -> Result<DeleteResult, StoreError> {
        self.backend.delete(reference, if_revision).await
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, StoreError> {
        self.backend.watch(request).await
    }

    async fn snapshot(&self, sink: &mut (dyn io::Write + Send)) -> Result<SnapshotResult, StoreError> {
        // Another system answers without a majority of the nodes. Its snapshot then has the last known users.
        let state = self.access.confirmed_since(Instant::now()).await;
        if state.objects().is_empty() {
            return self.backend.snapshot(sink).await;
        }
        let objects = state.objects().iter();
        let objects = objects.map(|(reference, object)| (reference.clone(), stored::encode(&object.resource)));
        let users = SnapshotUsers(objects.collect());
        users.write_with(&*self.backend, sink).await
    }

    async fn restore(&self, source: &mut (dyn io::Read + Send)) -> Result<RestoreResult, StoreError> {
        self.backend.restore(source).await
    }

    async fn health(&self) -> BackendHealth {
        self.backend.health().await
    }
}
