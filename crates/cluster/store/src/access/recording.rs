//! Records changes of users, roles, bindings and tokens, and refused credentials, in the node's audit log.
//!
//! The lines are made from the transaction itself, so they also name the tokens and bindings that go with a user. Rejected:
//! a line in each route, which the next route would forget.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use revoada_core::access::{AccessKind, OPERATOR};
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::{KeyRange, Revision, Txn, TxnOp, space};
use revoada_core::limits::ACCESS_CONFIRMED_FOR;
use revoada_core::resource::parse_key;
use tokio::time::Instant;

use super::{AccessControl, AccessState, AuthenticatedCaller, CallerApi, Credential};
use crate::audit::{AuditActor, AuditLog, WeakAuditLog};
use crate::keyspace::KeyspaceError;

/// The name in the line of a credential that belongs to no user.
const UNKNOWN_USER: &str = "(unknown)";

/// The link from an access control to the audit log.
#[derive(Default)]
pub(super) struct AccessRecording {
    /// Weak, because a connection may outlive the node's services, and must not keep the log locked.
    log: OnceLock<WeakAuditLog>,
    /// Time of the last search for users.
    searched: Mutex<Option<Instant>>,
}

/// One write of a transaction, in the words of a line.
struct RecordedWrite {
    verb: &'static str,
    reference: String,
    outcome: &'static str,
}

impl RecordedWrite {
    fn of(op: &TxnOp, state: &AccessState) -> Option<Self> {
        let (key, puts) = match op {
            TxnOp::Put { key, .. } => (key, true),
            TxnOp::Delete {
                range: KeyRange::One(key),
                ..
            } => (key, false),
            _ => return None,
        };
        let (reference, puts) = match key == space::API_TOKEN {
            true => (AccessKind::Token.reference("", OPERATOR), false),
            false => (key.strip_prefix(space::ACCESS).and_then(parse_key)?, puts),
        };
        let (verb, outcome) = match (puts, state.objects().contains_key(&reference)) {
            (true, true) => ("apply", "updated"),
            (true, false) => ("apply", "created"),
            (false, _) => ("delete", "ok"),
        };
        Some(Self {
            verb,
            reference: reference.to_string(),
            outcome,
        })
    }
}

impl AccessControl {
    pub(crate) fn record_in(&self, log: &AuditLog) {
        self.recording().log.get_or_init(|| log.downgrade());
    }

    fn audit_log(&self) -> Option<AuditLog> {
        self.recording().log.get()?.upgrade()
    }

    /// Returns true if a node that does not replicate finds that the cluster has users: requests on its control socket
    /// need no permission, so nothing else would reveal it. It asks at most once in [`ACCESS_CONFIRMED_FOR`].
    pub(crate) async fn finds_users(&self) -> bool {
        let now = Instant::now();
        {
            let mut searched = self.recording().searched.lock();
            if searched.is_some_and(|searched| now < searched + ACCESS_CONFIRMED_FOR) {
                return false;
            }
            *searched = Some(now);
        }
        self.keyspace().is_left_out().await && Box::pin(self.recent()).await.has_users()
    }

    /// Records that a client was refused, with its credential if that is well-formed. It does not wait.
    pub fn record_refused_login(&self, credential: Option<&Credential>, address: &Arc<str>, api: CallerApi) {
        let Some(log) = self.audit_log() else { return };
        let reference = credential.map(|credential| match credential {
            Credential::Token(_) => "Token".to_owned(),
            Credential::SshKey(key) => format!("SshKey {key}"),
            Credential::Certificate(name) => format!("Certificate {name}"),
        });
        let actor = AuditActor::calling(&UNKNOWN_USER.into(), Some(address), api);
        log.offer_refusal(actor.did("login", reference, ErrorKind::Unauthenticated.name()));
    }

    /// Commits a change of `state`, and returns its revision when its lines are durable; none if a comparison failed.
    pub(super) async fn commit_recorded(
        &self,
        caller: &AuthenticatedCaller,
        state: &AccessState,
        txn: Txn,
    ) -> Result<Option<Revision>, KeyspaceError> {
        let Some(log) = self.audit_log() else {
            let (revision, result) = self.keyspace().txn(txn).await?;
            return Ok(result.succeeded.then_some(revision));
        };
        let actor = AuditActor::calling(caller.user(), Some(caller.address()), caller.api());
        let writes: Vec<_> = txn.then.iter().filter_map(|op| RecordedWrite::of(op, state)).collect();
        let begun = ["apply", "delete"].map(|verb| {
            let writes = writes.iter().filter(|write| write.verb == verb);
            log.begin(&actor, verb, writes.map(|write| write.reference.clone()).collect())
        });
        let answer = self.keyspace().txn(txn).await;
        if !matches!(answer, Err(KeyspaceError::OutcomeUnknown { .. })) {
            begun.into_iter().for_each(|begun| drop(begun.end()));
        }
        let (revision, result) = answer?;
        if result.succeeded {
            let line = |write: RecordedWrite| actor.did(write.verb, Some(write.reference), write.outcome);
            let lines = writes.into_iter().map(|write| line(write).at(Some(revision)));
            log.record_if_possible(lines.collect()).await;
        }
        Ok(result.succeeded.then_some(revision))
    }
}
