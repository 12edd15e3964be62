//! Keeps a node's copy of the users and roles up to date.
//!
//! A node that replicates sees a change when it applies it. That does not show that it has missed none, so it also confirms
//! its copy with a majority before it uses one that is older than [`ACCESS_CONFIRMED_FOR`]. A node that does not replicate
//! fetches the objects in the same step. Rejected: a confirmation for each request, which doubles the cost of a read.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use revoada_core::Digest;
use revoada_core::keyspace::{
    Compare, CompareRelation, CompareTarget, KeyRange, KeyspaceView, OpResult, Revision, Txn, TxnOp, space,
};
use revoada_core::limits::{
    ACCESS_CONFIRMATION_MAX, ACCESS_CONFIRMATION_PAUSE, ACCESS_CONFIRMED_FOR, ACCESS_FETCH_PAUSE,
    ACCESS_FIRST_CONFIRMATION_MAX, ACCESS_IDLE_CONFIRMED_FOR, ACCESS_UNCONFIRMED_MAX,
};
use tokio::sync::watch;
use tokio::time::Instant;

use super::journal::{self, AccessFileWrite, AccessJournal};
use super::recording::AccessRecording;
use super::state::{AccessGeneration, AccessRecords, AccessState};
use crate::keyspace::{Consistency, Keyspace, KeyspaceError};

/// The parts of a node that its access control uses.
#[async_trait]
pub trait AccessSurroundings: Send + Sync {
    /// Returns the time, in milliseconds since 1970.
    fn now_ms(&self) -> u64;

    /// Fills a buffer with random bytes.
    fn draw(&self, random: &mut [u8]) -> io::Result<()>;

    /// Returns the digest of the operator's token, given the record of its last renewal; or the reason why there is none.
    fn operator_token(&self, renewed: Option<&[u8]>) -> Result<Digest, String>;

    /// Stores the objects durably. Without them, a node that restarts without a majority would accept a revoked token.
    async fn remember(&self, write: AccessFileWrite) -> io::Result<()>;
}

/// The times of confirmations, each taken when it began.
#[derive(Debug, Clone, Copy, Default)]
struct Confirmations {
    succeeded: Option<Instant>,
    /// The end of the last attempt, if that failed.
    failed: Option<Instant>,
    /// The last one that succeeded took a log entry, because this node does not replicate.
    was_fetched: bool,
}

/// The access control of a node. Clones share their state.
#[derive(Clone)]
pub struct AccessControl(Arc<SharedAccessControl>);

struct SharedAccessControl {
    keyspace: Arc<dyn Keyspace>,
    node: Arc<dyn AccessSurroundings>,
    state: watch::Sender<Arc<AccessState>>,
    confirmations: Mutex<Confirmations>,
    /// Held during a confirmation, which concurrent callers share.
    confirming: tokio::sync::Mutex<()>,
    /// Wakes the open streams when a permission may have ended.
    recheck_signal: watch::Sender<()>,
    recording: AccessRecording,
}

impl AccessControl {
    /// Makes the access control of the cluster's own keyspace. `remembered` is the file that
    /// [`AccessSurroundings::remember`] has written.
    pub fn new(keyspace: Arc<dyn Keyspace>, node: Arc<dyn AccessSurroundings>, remembered: Option<&[u8]>) -> Self {
        let records = remembered.and_then(journal::read);
        if remembered.is_some() && records.is_none() {
            tracing::warn!("cannot read the cached users: their file is damaged");
        }
        let state = AccessState::read(records.unwrap_or_default(), &AccessState::default());
        Self(Arc::new(SharedAccessControl {
            keyspace,
            node,
            state: watch::Sender::new(Arc::new(state)),
            confirmations: Mutex::default(),
            confirming: tokio::sync::Mutex::default(),
            recheck_signal: watch::Sender::new(()),
            recording: AccessRecording::default(),
        }))
    }

    /// Returns the node.
    pub fn node(&self) -> &dyn AccessSurroundings {
        &*self.0.node
    }

    pub(super) fn recording(&self) -> &AccessRecording {
        &self.0.recording
    }

    pub(super) fn keyspace(&self) -> &dyn Keyspace {
        &*self.0.keyspace
    }

    /// Returns the newest state that this node has, without asking another one.
    pub fn at_hand(&self) -> Arc<AccessState> {
        let known = Arc::clone(&self.0.state.borrow());
        let mut newer = None;
        self.0.keyspace.look(&mut |view| {
            if view.revision() > known.revision() && AccessGeneration::of(view) != known.generation {
                newer = Some(view.clone());
            }
        });
        match newer {
            Some(view) => self.adopt(AccessRecords::of(&view), None),
            None => known,
        }
    }

    /// Replaces the state by a newer one, or by any other if it is still `stale`: a recovery can take revisions back.
    fn adopt(&self, records: AccessRecords, stale: Option<&Arc<AccessState>>) -> Arc<AccessState> {
        let former = Arc::clone(&self.0.state.borrow());
        let read = Arc::new(AccessState::read(records, &former));
        self.0.state.send_if_modified(|state| {
            let replaces = read.revision() > state.revision() || stale.is_some_and(|stale| Arc::ptr_eq(stale, state));
            if replaces {
                *state = read;
            }
            replaces
        });
        Arc::clone(&self.0.state.borrow())
    }

    /// Returns a state that holds every change that was acknowledged before the call.
    pub fn newest(&self) -> BoxFuture<'_, Result<Arc<AccessState>, KeyspaceError>> {
        // Boxed, so that it is compiled here and not in each crate that awaits it.
        Box::pin(async move {
            let (began, known) = (Instant::now(), self.at_hand());
            let view = self.own_view().await?;
            let was_fetched = view.is_none();
            let records = match view {
                Some(view) => (AccessGeneration::of(&view) != known.generation).then(|| AccessRecords::of(&view)),
                None => self.fetch(known.generation).await?,
            };
            let state = match records {
                Some(records) => self.adopt(records, Some(&known)),
                None => known,
            };
            let mut confirmations = self.0.confirmations.lock();
            *confirmations = Confirmations {
                succeeded: confirmations.succeeded.max(Some(began)),
                failed: None,
                was_fetched,
            };
            Ok(state)
        })
    }

    /// Returns a linearizable view; none on a node that does not replicate, whose read would fail only after seconds.
    async fn own_view(&self) -> Result<Option<KeyspaceView>, KeyspaceError> {
        let keyspace = &self.0.keyspace;
        let was_fetched = self.0.confirmations.lock().was_fetched;
        if was_fetched && keyspace.is_left_out().await {
            return Ok(None);
        }
        let is_left_out = async {
            tokio::time::sleep(ACCESS_FETCH_PAUSE).await;
            keyspace.is_left_out().await
        };
        tokio::select! {
            biased;
            view = keyspace.view(Consistency::Linearizable) => view.map(Some),
            true = is_left_out => Ok(None),
        }
    }

    /// Reads the records through the leader's log, unless they are of this generation.
    async fn fetch(&self, known: AccessGeneration) -> Result<Option<AccessRecords>, KeyspaceError> {
        let txn = Txn {
            compares: vec![
                changed_at(space::ACCESS_GENERATION, known.objects),
                changed_at(space::API_TOKEN, known.operator_token),
            ],
            then: Vec::new(),
            otherwise: AccessRecords::queries().map(TxnOp::Range).into(),
        };
        let (revision, answer) = self.0.keyspace.txn(txn).await.map_err(|error| match error {
            // It writes nothing, so its outcome does not matter.
            KeyspaceError::OutcomeUnknown { what, source } => KeyspaceError::Unavailable { what, source },
            other => other,
        })?;
        let entries = answer.results.into_iter().flat_map(|result| match result {
            OpResult::Range(range) => range.entries,
            _ => Vec::new(),
        });
        let entries = entries.collect();
        Ok((!answer.succeeded).then_some(AccessRecords { revision, entries }))
    }

    /// Returns the state after a confirmation that began at `since` or later, or after one has failed.
    pub async fn confirmed_since(&self, since: Instant) -> Arc<AccessState> {
        if self.needs_confirmation(since) {
            // In a task of its own: a caller whose client does not read is not polled, and would keep the others waiting.
            drop(tokio::spawn(self.clone().confirm(since)).await);
        }
        self.at_hand()
    }

    fn needs_confirmation(&self, since: Instant) -> bool {
        let Confirmations { succeeded, failed, .. } = *self.0.confirmations.lock();
        let has_failed = failed.is_some_and(|failed| failed.elapsed() < ACCESS_CONFIRMED_FOR);
        succeeded.is_none_or(|began| began < since) && !has_failed
    }

    async fn confirm(self, since: Instant) {
        let _alone = self.0.confirming.lock().await;
        if !self.needs_confirmation(since) {
            return;
        }
        let last = *self.0.confirmations.lock();
        if let Some(began) = last.succeeded {
            let pause = if last.was_fetched {
                ACCESS_FETCH_PAUSE
            } else {
                ACCESS_CONFIRMATION_PAUSE
            };
            tokio::time::sleep_until(began + pause).await;
        }
        // One election or one slow disk is no lost majority, and no reason to serve a user who may have been removed.
        let limit = match last.failed.is_none() && self.at_hand().has_users() {
            true => ACCESS_FIRST_CONFIRMATION_MAX,
            false => ACCESS_CONFIRMATION_MAX,
        };
        let limit = self.0.keyspace.allow_for_distance(limit);
        if !matches!(tokio::time::timeout(limit, self.newest()).await, Ok(Ok(_))) {
            self.0.confirmations.lock().failed = Some(Instant::now());
        }
    }

    /// Returns a state that is less than a second old, if this node reaches a majority.
    pub async fn recent(&self) -> Arc<AccessState> {
        // Without a majority nobody waits: `keep` tries again.
        if self.0.confirmations.lock().failed.is_some() {
            return self.at_hand();
        }
        let now = Instant::now();
        self.confirmed_since(now.checked_sub(ACCESS_CONFIRMED_FOR).unwrap_or(now))
            .await
    }

    /// Returns true if a majority has confirmed the state within [`ACCESS_UNCONFIRMED_MAX`].
    pub fn has_majority(&self) -> bool {
        let succeeded = self.0.confirmations.lock().succeeded;
        succeeded.is_some_and(|began| began.elapsed() < ACCESS_UNCONFIRMED_MAX)
    }

    /// Returns true if the last confirmation failed although a recent one succeeded, as during an election or after a
    /// demotion.
    pub(super) fn is_interrupted(&self) -> bool {
        let has_failed = self.0.confirmations.lock().failed.is_some();
        has_failed && self.has_majority()
    }

    /// Returns the digest of the operator's token, or the reason why there is none.
    pub fn operator_token(&self, state: &AccessState) -> Result<Digest, String> {
        self.0.node.operator_token(state.operator_token.as_deref())
    }

    /// Returns a receiver that is notified whenever a permission may have ended: by a new state, an expired token, or the
    /// loss of the majority. While one exists, [`Self::keep`] looks for those on every node.
    pub(super) fn recheck_signal(&self) -> watch::Receiver<()> {
        self.0.recheck_signal.subscribe()
    }

    /// Remembers each state, and wakes the open streams. It confirms the state while the cluster has users, so that an idle
    /// node knows since when it has no majority. It never returns.
    pub async fn keep(self) {
        let (mut remembered, mut journal) = (Arc::clone(&self.0.state.borrow()), AccessJournal::default());
        let (mut states, mut seen, started) = (self.0.state.subscribe(), None, Instant::now());
        loop {
            let mut state = self.at_hand();
            let last = *self.0.confirmations.lock();
            let is_watched = match last.was_fetched {
                true => self.0.recheck_signal.receiver_count() > 0,
                false => state.has_users(),
            };
            let is_old = last.succeeded.unwrap_or(started).elapsed() >= ACCESS_IDLE_CONFIRMED_FOR;
            if is_watched || is_old || last.failed.is_some() {
                state = self.confirmed_since(Instant::now()).await;
            }
            let now = Some((
                state.generation,
                state.has_users() && self.has_majority(),
                self.operator_token(&state).ok(),
                state.policy().expired_tokens(self.0.node.now_ms()),
            ));
            if std::mem::replace(&mut seen, now) != now {
                self.0.recheck_signal.send_replace(());
            }
            if state.generation != remembered.generation {
                let write = journal.next_write(&remembered.records, &state.records);
                if let Some(write) = write
                    && let Err(error) = self.0.node.remember(write).await
                {
                    tracing::warn!(%error, "cannot store the users and roles");
                    journal = AccessJournal::default();
                }
                remembered = state;
            }
            drop(tokio::time::timeout(ACCESS_CONFIRMED_FOR, states.changed()).await);
        }
    }
}

/// Compares the revision of a key's last change; 0 means that it does not exist.
pub(super) fn changed_at(key: &'static [u8], revision: Revision) -> Compare {
    Compare {
        range: KeyRange::One(Bytes::from_static(key)),
        target: CompareTarget::Mod(revision),
        relation: CompareRelation::Equal,
    }
}
