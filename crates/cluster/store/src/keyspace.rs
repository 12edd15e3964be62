//! The trait of keyspaces, for the operations that APIs need beyond resources: transactions, ranges, watches of keys,
//! leases.
//!
//! It has three parts. A change is an operation of core's keyspace, sent to the place that orders operations. A read is
//! a *view*: a root of the persistent map, which costs nothing, blocks nobody and answers every query (ranges at a
//! revision, events, leases) without another call. And a watcher waits for the next revision. Rejected: one method per
//! query; it repeats core's keyspace one level up, and every read pays for its own confirmation.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::Stream;
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::{
    KeyRange, KeyspaceEvent, KeyspaceOperation, KeyspaceOutcome, KeyspaceView, LeaseId, OperationAnswer,
    OperationRefused, Revision, Txn, TxnAnswer, space,
};
use revoada_core::planted::{Bug, is_planted};
use revoada_core::snapshot::{SnapshotContent, section};

use crate::error::{BoxedCause, Exhausted, OutcomeUnknown, StoreError, Unavailable, from_conditions};
use crate::health::HealthCheck;
use crate::limits::WATCH_EVENTS_MAX;

/// The result of a transaction.
#[derive(Debug)]
pub struct TxnOutcome {
    /// The keyspace's revision after the transaction.
    pub revision: Revision,
    /// The branch that ran, and the results of its operations.
    pub answer: TxnAnswer,
}

/// Converts the result of [`Keyspace::txn`], whose signature is released.
impl From<(Revision, TxnAnswer)> for TxnOutcome {
    fn from((revision, answer): (Revision, TxnAnswer)) -> Self {
        Self { revision, answer }
    }
}

/// Error of a keyspace.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyspaceError {
    /// The operation was refused; nothing was changed.
    #[error("the operation was refused")]
    Refused(#[source] OperationRefused),
    /// This keyspace never supports the operation.
    #[error("the {keyspace} keyspace cannot {what}")]
    Unsupported {
        /// The keyspace's name.
        keyspace: String,
        /// The missing ability, as the rest of "it cannot …".
        what: &'static str,
    },
    /// The operation is not possible now; nothing was changed.
    #[error("{what}")]
    Unavailable {
        /// The missing condition, such as a leader or a quorum.
        what: String,
        /// Error of the component that failed, if another one did.
        #[source]
        source: Option<BoxedCause>,
    },
    /// A limit was reached; nothing was changed.
    #[error("{what}")]
    Exhausted {
        /// The limit.
        what: String,
        /// Error of the component that failed, if another one did.
        #[source]
        source: Option<BoxedCause>,
    },
    /// The operation was sent and no answer came: it may or may not have taken effect, and may still do so.
    #[error("the outcome is unknown: {what}")]
    OutcomeUnknown {
        /// The operation that was sent.
        what: String,
        /// Error of the component that failed, if another one did.
        #[source]
        source: Option<BoxedCause>,
    },
}

from_conditions! { KeyspaceError: Unavailable Exhausted OutcomeUnknown }

impl KeyspaceError {
    /// Which condition it is, for callers that branch.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Refused(refused) => refused.kind(),
            Self::Unsupported { .. } => ErrorKind::Unsupported,
            Self::Unavailable { .. } => ErrorKind::Unavailable,
            Self::Exhausted { .. } => ErrorKind::Exhausted,
            Self::OutcomeUnknown { .. } => ErrorKind::OutcomeUnknown,
        }
    }
}

impl From<OperationRefused> for KeyspaceError {
    fn from(refused: OperationRefused) -> Self {
        Self::Refused(refused)
    }
}

/// For operations on resources, which are well formed and hold no leases: a refusal is then about size or space.
impl From<KeyspaceError> for StoreError {
    fn from(error: KeyspaceError) -> Self {
        match error {
            KeyspaceError::Refused(refused) => match refused.kind() {
                ErrorKind::Exhausted => Exhausted::because("the keyspace is full", refused).into(),
                _ => Self::invalid_because("the keyspace refused the operation", refused),
            },
            KeyspaceError::Unsupported { keyspace, what } => {
                Self::invalid(format_args!("the {keyspace} keyspace cannot {what}"))
            }
            KeyspaceError::Unavailable { what, source } => Unavailable { what, source }.into(),
            KeyspaceError::Exhausted { what, source } => Exhausted { what, source }.into(),
            KeyspaceError::OutcomeUnknown { what, source } => OutcomeUnknown { what, source }.into(),
        }
    }
}

/// Required freshness of a view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Consistency {
    /// The view holds at least everything that was acknowledged to any client before the call.
    #[default]
    Linearizable,
    /// The newest state at hand, without asking other nodes.
    Stale,
}

/// The length of a [`LoginSecret`], in bytes.
pub const LOGIN_SECRET_BYTES: usize = 32;

/// The key that signs logins of etcd users.
pub type LoginSecret = [u8; LOGIN_SECRET_BYTES];

/// A named, opaque section of a snapshot beside the resources. Readers skip names that they do not know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotSection {
    /// The name, see `revoada_core::snapshot::section`.
    pub name: String,
    /// The content.
    pub content: Bytes,
}

/// Content of a snapshot beside the resources. A new cluster can start from it; other readers skip it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotExtras {
    /// The declaration of the cluster, as text; empty where there is none.
    pub declaration: String,
    /// The contents of the keyspace that the snapshot holds.
    pub contents: Vec<SnapshotContent>,
    /// Sections by name, see `revoada_core::snapshot::section`.
    pub sections: Vec<SnapshotSection>,
}

/// Resources alone.
impl Default for SnapshotExtras {
    fn default() -> Self {
        Self {
            declaration: String::new(),
            contents: vec![SnapshotContent::Resources],
            sections: Vec::new(),
        }
    }
}

impl SnapshotExtras {
    /// The extras of a keyspace that holds more than resources: all contents, with the leases of their keys.
    pub fn of(view: &KeyspaceView) -> Self {
        let jobs = view.get(space::JOBS_LEADER).map(|_| SnapshotContent::Jobs);
        Self::holding(view, SnapshotContent::ALL.into_iter().chain(jobs).collect())
    }

    /// These contents of a view, with its leases.
    pub fn holding(view: &KeyspaceView, contents: Vec<SnapshotContent>) -> Self {
        Self {
            contents,
            sections: vec![SnapshotSection {
                name: section::LEASES.to_owned(),
                content: Self::leases_of(view),
            }],
            ..Self::default()
        }
    }

    /// Encodes the leases of a view as a section.
    pub(crate) fn leases_of(view: &KeyspaceView) -> Bytes {
        let leases: Vec<_> = view.leases().map(|lease| (lease.id, lease.ttl_ms)).collect();
        cbor4ii::serde::to_vec(Vec::new(), &leases)
            .unwrap_or_else(|_| unreachable!("a vector takes every write, and numbers have no keys that CBOR lacks"))
            .into()
    }
}

/// Used and allowed size of a keyspace, and the alarms that stop its writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyspaceRoom {
    /// Bytes of keys, values and history.
    pub taken_bytes: u64,
    /// Quota for them; none if there is no limit.
    pub quota_bytes: Option<u64>,
    /// The keyspace refuses every operation that needs more room.
    pub is_full: bool,
    /// The keyspace refuses every change, because an alarm says that members hold different data.
    pub is_corrupt: bool,
}

/// A keyspace that takes operations.
///
/// To ensure correctness:
/// - Operations take effect one after the other, in the order of their revisions, everywhere the same.
/// - When `execute` returns `Ok`, every later linearizable view holds it, and it is as durable as the backend says.
/// - A view never changes, and the revisions of views taken one after the other on one handle never go back.
/// - The owner of the keyspace expires leases and bounds the history; callers do neither.
#[async_trait]
pub trait Keyspace: Send + Sync {
    /// Executes one operation. The keyspace sets the times in lease operations (`now_ms`) itself and overwrites the
    /// caller's.
    ///
    /// Dropping the future leaves the outcome unknown.
    async fn execute(&self, operation: KeyspaceOperation) -> Result<KeyspaceOutcome, KeyspaceError>;

    /// Returns the state as a view. Fails only with `Unavailable`, and never for [`Consistency::Stale`].
    async fn view(&self, consistency: Consistency) -> Result<KeyspaceView, KeyspaceError>;

    /// Renews a lease as [`KeyspaceOperation::LeaseKeepAlive`] does, if that is possible without waiting. Otherwise
    /// returns `None` and has changed nothing; the caller then executes the operation.
    fn renew_at_once(&self, _lease: LeaseId) -> Option<KeyspaceOutcome> {
        None
    }

    /// Waits until the next linearizable view includes the expiry time of every renewal of a lease that was answered
    /// before the call. A keyspace may answer renewals before its views do.
    async fn settle_renewals(&self, _lease: LeaseId) {}

    /// Returns the state at hand, like `view` for [`Consistency::Stale`].
    fn view_at_hand(&self) -> KeyspaceView;

    /// Passes the state at hand to `look` without copying it, which costs less than a view. Writers wait meanwhile, so
    /// `look` has to be short: a few keys.
    fn look(&self, look: &mut dyn FnMut(&KeyspaceView)) {
        look(&self.view_at_hand());
    }

    /// Returns the revision of the state at hand as soon as it is above `revision`. `None` if no more changes will
    /// come: the keyspace was shut down, or is cut off from its source.
    async fn changed(&self, revision: Revision) -> Option<Revision>;

    /// Returns the keyspace's own health checks, beside the one of reads.
    async fn checks(&self) -> Vec<HealthCheck> {
        Vec::new()
    }

    /// Extends the timeout of a read or a write that suits one data center, by the round trips to distant nodes.
    fn allow_for_distance(&self, limit: Duration) -> Duration {
        limit
    }

    /// Returns the maximum age of the state at hand, in milliseconds; 0 if the keyspace has only one state.
    fn freshness_ms(&self) -> u64 {
        0
    }

    /// Returns true if the state at hand is kept up to date: it once held every acknowledged change, and has followed the
    /// cluster since. Otherwise it may be of any age, or empty, and must not decide anything that has to hold now, such
    /// as permissions. Cheap, and never blocks.
    fn is_current(&self) -> bool {
        true
    }

    /// Returns true if this node receives no changes: it has no views to read, and its transactions go to another node.
    async fn is_left_out(&self) -> bool {
        false
    }

    /// Returns the time by which leases expire, in milliseconds, at least as new as the newest linearizable view; 0 if
    /// there are no leases.
    fn time_ms(&self) -> u64 {
        0
    }

    /// Returns the content of a snapshot of this keyspace beside the resources.
    fn snapshot_extras(&self) -> SnapshotExtras {
        SnapshotExtras::default()
    }

    /// Returns a new secret to sign logins of etcd users with, for a restore. `None` if this keyspace has no random
    /// numbers; nobody can log in then until authentication is enabled again.
    fn new_login_secret(&self) -> Result<Option<LoginSecret>, KeyspaceError> {
        Ok(None)
    }

    /// Executes a transaction, the most frequent operation. Returns the keyspace's revision after it.
    async fn txn(&self, txn: Txn) -> Result<(Revision, TxnAnswer), KeyspaceError> {
        let outcome = self.execute(KeyspaceOperation::Txn(txn)).await?;
        match outcome.answer {
            OperationAnswer::Txn(answer) => Ok((outcome.revision, answer)),
            other => {
                let what = format_args!("a transaction got the response to another operation: {other:?}");
                Err(OutcomeUnknown::new(what).into())
            }
        }
    }
}

/// An item of a stream of key events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyEvents {
    /// Changes, in order, whole revisions only, at least one.
    Changed(Vec<KeyspaceEvent>),
    /// No key in the range has changed between the last item and this revision.
    Progress(Revision),
    /// Events are missing, because they were compacted or a restore replaced everything. Always the last item.
    Compacted {
        /// The oldest revision from which a watch can start now.
        oldest: Revision,
    },
}

/// Watches a range of keys from behind `after`: exactly the changes of later revisions, which may all be in the future.
/// It works alike on every keyspace, and pulls: events that nobody reads cost nothing.
///
/// A `Progress` comes whenever the watcher has caught up with the state at hand without a change in its range. The
/// stream ends after `Compacted`, and when the keyspace was shut down.
pub fn watch_keys<K: Keyspace + ?Sized + 'static>(
    keyspace: Arc<K>,
    range: KeyRange,
    after: Revision,
) -> KeyEventStream {
    struct KeyWatch<K: ?Sized> {
        keyspace: Arc<K>,
        range: KeyRange,
        position: Revision,
        ended: bool,
        /// Events that a planted bug delivers too late.
        late: Vec<KeyspaceEvent>,
    }

    let after = match after {
        after if is_planted(Bug::WatchLosesEvents) => after + 1,
        after if is_planted(Bug::WatchRepeatsEvents) => after.saturating_sub(1).max(1),
        after => after,
    };
    let watch = KeyWatch {
        keyspace,
        range,
        position: after,
        ended: false,
        late: Vec::new(),
    };
    Box::pin(futures::stream::unfold(watch, |mut watch| async move {
        if watch.ended {
            return None;
        }
        if !watch.late.is_empty() {
            return Some((KeyEvents::Changed(std::mem::take(&mut watch.late)), watch));
        }
        loop {
            let view = watch.keyspace.view_at_hand();
            let newest = view.revision();
            if newest <= watch.position && view.oldest_position() <= watch.position {
                drop(view);
                let slept_through = u64::from(is_planted(Bug::WatchFallsSilent));
                watch.keyspace.changed(watch.position + slept_through).await?;
                continue;
            }
            match view.events_in(&watch.range, watch.position, WATCH_EVENTS_MAX) {
                Err(compacted) => {
                    watch.ended = true;
                    return Some((
                        KeyEvents::Compacted {
                            oldest: compacted.oldest,
                        },
                        watch,
                    ));
                }
                Ok(mut events) => {
                    watch.position = events.position;
                    if is_planted(Bug::WatchTearsRevisions) && events.events.len() > 1 {
                        watch.late = events.events.split_off(1);
                    } else if is_planted(Bug::WatchBookmarksEarly) && !events.events.is_empty() {
                        watch.late = events.events;
                        return Some((KeyEvents::Progress(watch.position), watch));
                    }
                    if !events.events.is_empty() {
                        return Some((KeyEvents::Changed(events.events), watch));
                    }
                    if watch.position >= newest {
                        return Some((KeyEvents::Progress(watch.position), watch));
                    }
                }
            }
        }
    }))
}

/// The stream that [`watch_keys`] returns.
pub type KeyEventStream = Pin<Box<dyn Stream<Item = KeyEvents> + Send>>;
