//! Identifies callers and checks their permissions.
//!
//! Users and roles are stored under one key outside the prefix of etcd's clients, where no client can reach it. A read
//! is checked against the users and roles that this node has. So is a change, which also carries the condition that
//! they are still the same when it is applied. Otherwise a revoked permission would still work on a node that has not
//! applied the revocation (etcd: the revision of the auth store in each request). While authentication is disabled there
//! is no condition, which every write would pay for: a node allows everything until it has applied the change that
//! enables it, except changes of users and roles. Other calls, such as compactions and changes of members, cannot
//! carry a condition, so the node catches up before it checks them.
//!
//! A node that does not follow the cluster would never apply it: it neither votes nor replicates, or has not caught up
//! after its start. It reads the record through the leader, for each call that it does not answer from its own state.
//! Rejected: to refuse all calls there. It needs no read, but these nodes also serve clusters without users.

use std::sync::Arc;
use std::time::Duration;

use axum::http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use revoada_core::keyspace::{KeyspaceView, LeaseId, OpResult, Revision, Txn, TxnOp};
use revoada_core::limits::{ETCD_CATCH_UP_MS_MAX, ETCD_CURRENT_STATE_POLL_MS};
use revoada_net::backoff::Backoff;
use revoada_store::{Consistency, KeyspaceError, LOGIN_SECRET_BYTES, LoginSecret, TxnOutcome};
use tokio::time::MissedTickBehavior;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

use super::token::TokenRenewal;
use super::users::{AuthStore, NeededPermission};
use super::{token, users};
use crate::alarm::{self, Alarms};
use crate::record::{EtcdRecordEdit, KeyspaceRecord, RecordVersion, TRIES};
use crate::refusal::EtcdApiError;
use crate::{CertificateName, EtcdFace, refusal, refused};

/// Maximum number of checks of this node's state between two attempts to read the present one.
const CHECKS_PER_READ_MAX: u32 = 32;

/// Returns the record that stores users and roles.
pub const fn record() -> KeyspaceRecord<AuthStore> {
    KeyspaceRecord::new(b"\0etcd-auth", "the record of users and roles")
}

/// The credentials that came with a request.
#[derive(Debug, Clone, Default)]
pub struct EtcdCredentials {
    /// The token of a login; one that is not text is read as an empty, invalid token.
    token: Option<String>,
    /// The common name in the connection's client certificate.
    certificate: Option<Arc<str>>,
    /// The caller is an operator of the node.
    operator: bool,
}

/// Marks a request from an operator of the node, who uses the control socket; the listener puts it into the request's
/// extensions. Operators may do everything, whatever the users and roles are, because they can read the node's files
/// anyway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeOperator;

impl EtcdCredentials {
    /// Reads the credentials of a request.
    pub fn of<T>(request: &Request<T>) -> Self {
        Self::from_parts(request.metadata(), request.extensions())
    }

    fn from_parts(metadata: &MetadataMap, extensions: &Extensions) -> Self {
        static TOKEN: HeaderName = HeaderName::from_static("token");
        let headers: &HeaderMap = metadata.as_ref();
        // Most clients send `token`, some send `authorization`, with or without `Bearer` (etcd: `AuthInfoFromCtx`).
        let given = headers.get(&TOKEN).or_else(|| headers.get(AUTHORIZATION));
        let token = |given: &HeaderValue| {
            let text = given.to_str().unwrap_or_default();
            text.strip_prefix("Bearer ").unwrap_or(text).to_owned()
        };
        Self {
            token: given.map(token),
            certificate: extensions.get::<CertificateName>().map(|name| name.0.clone()),
            operator: extensions.get::<NodeOperator>().is_some(),
        }
    }
}

/// The caller of a request, with the users, the alarms and the size of the keyspace at that time.
#[derive(Debug, Clone)]
pub struct EtcdCaller {
    /// The users and roles, and the revision that wrote them; none while authentication is disabled.
    users: Option<RecordVersion<AuthStore>>,
    name: String,
    /// An operator of the node calls.
    is_operator: bool,
    alarms: Option<Arc<Alarms>>,
    taken: u64,
}

impl EtcdCaller {
    /// True for an operator of the node, on its control socket.
    pub fn is_operator(&self) -> bool {
        self.is_operator
    }

    /// True if the caller needs permissions: authentication is enabled, and the caller is no operator of the node.
    pub fn is_judged(&self) -> bool {
        self.users.is_some()
    }

    /// Checks that the caller has all of these permissions. With an empty list, checks only that it has logged in.
    pub fn may(&self, needs: &[NeededPermission]) -> Result<(), Status> {
        match &self.users {
            Some(users) => Ok(users.value.allows(&self.name, needs)?),
            None => Ok(()),
        }
    }

    /// Checks that the caller has logged in, if authentication is enabled.
    pub fn require_user(&self) -> Result<(), Status> {
        if self.users.is_some() && self.name.is_empty() {
            return Err(refusal::USER_EMPTY.into());
        }
        Ok(())
    }

    /// Checks that the caller has the role root, if authentication is enabled.
    pub fn may_administer(&self) -> Result<(), Status> {
        match &self.users {
            Some(users) => Ok(require_root(&users.value, &self.name)?),
            None => Ok(()),
        }
    }

    /// Checks that the caller is this user or root.
    pub fn is_or_administers(&self, user: &str) -> Result<(), Status> {
        if self.name == user {
            Ok(())
        } else {
            self.may_administer()
        }
    }

    /// Checks that the caller has this role or is root.
    pub fn has_or_administers(&self, role: &str) -> Result<(), Status> {
        let has = |users: &RecordVersion<AuthStore>| {
            users
                .value
                .users
                .get(&self.name)
                .is_some_and(|user| user.roles.contains(role))
        };
        if self.users.as_ref().is_some_and(has) {
            Ok(())
        } else {
            self.may_administer()
        }
    }

    /// Refuses a change of keys or leases while the alarm CORRUPT is raised.
    pub fn may_change(&self) -> Result<(), Status> {
        let corrupt = |alarms: &Arc<Alarms>| alarms.any(alarm::AlarmKind::Corrupt);
        if self.alarms.as_ref().is_some_and(corrupt) {
            return Err(refusal::CORRUPT.into());
        }
        Ok(())
    }

    /// True if a member has raised the alarm NOSPACE.
    pub fn is_capped(&self) -> bool {
        let full = |alarms: &Arc<Alarms>| alarms.any(alarm::AlarmKind::NoSpace);
        self.alarms.as_ref().is_some_and(full)
    }

    /// Returns the size of the keyspace, in bytes.
    pub fn taken(&self) -> u64 {
        self.taken
    }
}

impl EtcdFace {
    /// Reads the users and roles from a view, with the revision that wrote them; none if they were never written.
    pub(crate) fn users_in(&self, view: &KeyspaceView) -> Result<Option<RecordVersion<AuthStore>>, Status> {
        self.user_record.of(view)
    }

    /// Identifies the caller of a request by users that include every completed change, which a follower may not have
    /// applied yet. While authentication is enabled, that takes a linearizable read.
    pub(crate) async fn caller<T>(&self, request: &Request<T>) -> Result<EtcdCaller, Status> {
        let credentials = EtcdCredentials::of(request);
        let caller = self.caller_with(&credentials).await?;
        if !caller.is_judged() {
            return Ok(caller);
        }
        self.caller_in(&self.view(Consistency::Linearizable).await?, &credentials)
    }

    /// Identifies a caller by its credentials, and by users that may lack the newest changes: for calls that
    /// are checked again, or only start or renew a lease. Waits only on a node that does not follow the cluster.
    pub(crate) async fn caller_with(&self, credentials: &EtcdCredentials) -> Result<EtcdCaller, Status> {
        if credentials.operator || self.keyspace.is_current() {
            return self.at_hand(|view| self.caller_in(view, credentials));
        }
        // Boxed, because it would enlarge the future of every call.
        Box::pin(self.caller_by_leader(credentials)).await
    }

    /// Identifies the caller of a request that this node answers from its state at hand, whatever its age, by the users
    /// in that state. So it works without a quorum.
    pub(crate) fn caller_at_hand<T>(&self, request: &Request<T>) -> Result<EtcdCaller, Status> {
        let credentials = EtcdCredentials::of(request);
        self.at_hand(|view| self.caller_in(view, &credentials))
    }

    /// Identifies a caller without relying on this node's state. While authentication is disabled, that takes one read
    /// through the leader. Otherwise this node has to catch up, because permissions also depend on the keys of leases.
    async fn caller_by_leader(&self, credentials: &EtcdCredentials) -> Result<EtcdCaller, Status> {
        let read = Txn::always(vec![self.user_record.read(), self.alarm_record.read()]);
        let (_, answer) = self.keyspace.txn(read).await.map_err(|error| match error {
            // It was only a read, so the caller's request has certainly not been executed.
            KeyspaceError::OutcomeUnknown { .. } => refusal::NO_LEADER.into(),
            error => refused(error),
        })?;
        let users = self.user_record.read_by(answer.results.first())?;
        let alarms = self.alarm_record.read_by(answer.results.get(1))?;
        if users.is_some_and(|users| users.value.enabled) {
            let timeout = Duration::from_millis(ETCD_CATCH_UP_MS_MAX);
            return match tokio::time::timeout(timeout, self.view(Consistency::Linearizable)).await {
                Ok(Ok(view)) => self.caller_in(&view, credentials),
                Ok(Err(_)) | Err(_) => Err(refusal::NOT_REPLICATING.into()),
            };
        }
        Ok(EtcdCaller {
            users: None,
            name: String::new(),
            is_operator: false,
            alarms: alarms.map(|alarms| alarms.value),
            taken: self.at_hand(alarm::taken),
        })
    }

    /// Checks regularly that this node's state is kept up to date. Calls check it too, but after an interruption between
    /// two calls the second one would take an old state for the present one.
    pub(crate) async fn keep_checking_state(&self) {
        let interval = Duration::from_millis(ETCD_CURRENT_STATE_POLL_MS);
        let mut checks = tokio::time::interval(interval);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut backoff = Backoff::new(interval * 2, interval * CHECKS_PER_READ_MAX);
        let mut until_read = Duration::ZERO;
        loop {
            checks.tick().await;
            until_read = until_read.saturating_sub(interval);
            if self.keyspace.is_current() {
                backoff.reset();
                until_read = Duration::ZERO;
            } else if until_read.is_zero() {
                // If this succeeds, the node has caught up, and no call has to find that out. A node that does not
                // replicate asks ever less often.
                drop(self.view(Consistency::Linearizable).await);
                until_read = backoff.next_pause();
            }
        }
    }

    /// Returns the revision that wrote the users and roles in this node's state; 0 if they were never written.
    pub(crate) fn users_written(&self) -> Result<Revision, Status> {
        let users = self.at_hand(|view| self.users_in(view))?;
        Ok(users.map_or(0, |users| users.revision))
    }

    /// Returns the record of used tokens and their TTL, if using a token renews it.
    fn used_tokens(&self) -> Option<TokenRenewal<'_>> {
        let ttl = self.options.token_ttl;
        self.options.tokens_renew.then_some(TokenRenewal {
            used: &self.used_tokens,
            ttl,
        })
    }

    /// Identifies a caller by the users in a view.
    pub(crate) fn caller_in(&self, view: &KeyspaceView, credentials: &EtcdCredentials) -> Result<EtcdCaller, Status> {
        let alarms = self.alarm_record.of(view)?.map(|alarms| alarms.value);
        let mut caller = EtcdCaller {
            users: None,
            name: String::new(),
            is_operator: credentials.operator,
            alarms,
            taken: alarm::taken(view),
        };
        if credentials.operator {
            return Ok(caller);
        }
        let Some(users) = self.users_in(view)?.filter(|users| users.value.enabled) else {
            return Ok(caller);
        };
        caller.name = self.name_among(&users.value, credentials)?.to_owned();
        caller.users = Some(users);
        Ok(caller)
    }

    /// Returns the name of the user with these credentials; an empty one for an anonymous caller.
    fn name_among<'a>(&self, users: &'a AuthStore, credentials: &'a EtcdCredentials) -> Result<&'a str, EtcdApiError> {
        match (&credentials.token, &credentials.certificate) {
            (Some(token), _) => {
                token::owner(users, token, (self.clock_ms)(), self.used_tokens()).ok_or(refusal::INVALID_AUTH_TOKEN)
            }
            (None, Some(name)) if self.options.certificate_names => Ok(name),
            _ => Ok(""),
        }
    }

    /// Executes a transaction if the caller has the permissions `needs` when it is applied.
    pub(crate) async fn txn_as(
        &self,
        credentials: &EtcdCredentials,
        mut caller: EtcdCaller,
        needs: &[NeededPermission],
        txn: Txn,
    ) -> Result<TxnOutcome, Status> {
        for _ in 0..TRIES {
            let Some(written) = caller.users.as_ref().map(|users| users.revision) else {
                return self.keyspace.txn(txn).await.map(TxnOutcome::from).map_err(refused);
            };
            caller.may(needs)?;
            let guarded = Txn {
                compares: vec![self.user_record.unchanged_since(written)],
                then: vec![TxnOp::Txn(Box::new(txn.clone()))],
                otherwise: Vec::new(),
            };
            let (revision, mut answer) = self.keyspace.txn(guarded).await.map_err(refused)?;
            if answer.succeeded {
                return match answer.results.pop() {
                    Some(OpResult::Txn(answer)) => Ok(TxnOutcome { revision, answer }),
                    other => Err(Status::internal(format!("a transaction was answered by {other:?}"))),
                };
            }
            let view = self.view(Consistency::Linearizable).await?;
            caller = self.caller_in(&view, credentials)?;
        }
        Err(refusal::AUTH_OLD_REVISION.into())
    }

    /// Executes a transaction that puts `bytes` bytes and attaches keys to `lease`, if the caller has the permissions
    /// `needs` and those for the other keys of the lease, the quota has room, and no alarm forbids it.
    pub(crate) async fn change_as(
        &self,
        credentials: &EtcdCredentials,
        needs: &[NeededPermission],
        lease: LeaseId,
        bytes: u64,
        txn: Txn,
    ) -> Result<TxnOutcome, Status> {
        let caller = self.caller_with(credentials).await?;
        self.room_for(&caller, bytes).await?;
        // After the caller is identified: only then is the state at hand known to be current.
        let needs = [needs, &self.lease_needs(lease, true)].concat();
        self.txn_as(credentials, caller, &needs, txn).await
    }

    /// Changes users and roles if the version that it replaces allows the caller to; retries if another change came first.
    pub(super) async fn change_users(
        &self,
        credentials: &EtcdCredentials,
        change: EtcdRecordEdit<'_, AuthStore>,
    ) -> Result<(), Status> {
        let counted = |users: &mut AuthStore| {
            if users.enabled && !credentials.operator {
                require_root(users, self.name_among(users, credentials)?)?;
            }
            let before = users.clone();
            change(users)?;
            if *users != before {
                users.revision += 1;
            }
            Ok(())
        };
        let first = || Ok(AuthStore::nobody(Some(self.new_secret()?)));
        self.change_record(&self.user_record, &first, &counted).await.map(drop)
    }

    /// Generates a secret that signs login tokens.
    pub(super) fn new_secret(&self) -> Result<LoginSecret, Status> {
        let mut secret = [0; LOGIN_SECRET_BYTES];
        match (self.entropy)(&mut secret) {
            Ok(()) => Ok(secret),
            Err(error) => Err(Status::internal(format!(
                "the operating system returned no random bytes: {error}"
            ))),
        }
    }
}

fn require_root(users: &AuthStore, name: &str) -> Result<(), EtcdApiError> {
    if name.is_empty() {
        return Err(refusal::USER_EMPTY);
    }
    users.is_root(name).then_some(()).ok_or(refusal::PERMISSION_DENIED)
}

/// Returns the permission to read a range.
pub fn read(key: &Bytes, end: &Bytes) -> NeededPermission {
    need(false, key, end)
}

/// Returns the permission to write a range.
pub fn write(key: &Bytes, end: &Bytes) -> NeededPermission {
    need(true, key, end)
}

fn need(writes: bool, key: &Bytes, end: &Bytes) -> users::NeededPermission {
    NeededPermission {
        writes,
        key: key.clone(),
        end: end.clone(),
    }
}
