//! The errors of etcd's protocol. Clients match on code and text, so both are etcd's own (etcd 3.6,
//! `api/v3rpc/rpctypes/error.go`).

use axum::http::Response;
use revoada_core::keyspace::{OperationRefused, RevisionReadError};
use revoada_store::KeyspaceError;
use tonic::body::Body;
use tonic::{Code, Status};

/// An error of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EtcdApiError {
    code: Code,
    text: &'static str,
}

impl EtcdApiError {
    const fn new(code: Code, text: &'static str) -> Self {
        Self { code, text }
    }

    /// Returns the text that clients match on.
    pub const fn text(self) -> &'static str {
        self.text
    }
}

impl From<EtcdApiError> for Status {
    fn from(refusal: EtcdApiError) -> Self {
        Self::new(refusal.code, refusal.text)
    }
}

/// The key is empty.
pub const EMPTY_KEY: EtcdApiError = EtcdApiError::new(Code::InvalidArgument, "etcdserver: key is not provided");
/// A put keeps the value or the lease of a key that does not exist.
pub const KEY_NOT_FOUND: EtcdApiError = EtcdApiError::new(Code::InvalidArgument, "etcdserver: key not found");
/// A put keeps the value and also has one.
pub const VALUE_PROVIDED: EtcdApiError = EtcdApiError::new(Code::InvalidArgument, "etcdserver: value is provided");
/// A put keeps the lease and also has one.
pub const LEASE_PROVIDED: EtcdApiError = EtcdApiError::new(Code::InvalidArgument, "etcdserver: lease is provided");
/// The transaction has too many operations.
pub const TOO_MANY_OPS: EtcdApiError =
    EtcdApiError::new(Code::InvalidArgument, "etcdserver: too many operations in txn request");
/// The transaction changes a key twice.
pub const DUPLICATE_KEY: EtcdApiError =
    EtcdApiError::new(Code::InvalidArgument, "etcdserver: duplicate key given in txn request");
/// The sort order is unknown.
pub const INVALID_SORT: EtcdApiError = EtcdApiError::new(Code::InvalidArgument, "etcdserver: invalid sort option");
/// The request is too large.
pub const TOO_LARGE: EtcdApiError = EtcdApiError::new(Code::InvalidArgument, "etcdserver: request is too large");
/// The revision was compacted.
pub const COMPACTED: EtcdApiError = EtcdApiError::new(
    Code::OutOfRange,
    "etcdserver: mvcc: required revision has been compacted",
);
/// The revision does not exist yet.
pub const FUTURE: EtcdApiError = EtcdApiError::new(
    Code::OutOfRange,
    "etcdserver: mvcc: required revision is a future revision",
);
/// The keyspace has reached its quota.
pub const NO_SPACE: EtcdApiError =
    EtcdApiError::new(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
/// The alarm CORRUPT is raised, so every change is refused.
pub const CORRUPT: EtcdApiError = EtcdApiError::new(Code::DataLoss, "etcdserver: corrupt cluster");
/// The target of a downgrade is not a version.
pub const WRONG_DOWNGRADE_VERSION_FORMAT: EtcdApiError = EtcdApiError::new(
    Code::InvalidArgument,
    "etcdserver: wrong downgrade target version format",
);
/// The cluster cannot be downgraded to this version.
pub const INVALID_DOWNGRADE_TARGET_VERSION: EtcdApiError =
    EtcdApiError::new(Code::InvalidArgument, "etcdserver: invalid downgrade target version");
/// A downgrade is already in progress.
pub const DOWNGRADE_IN_PROCESS: EtcdApiError = EtcdApiError::new(
    Code::FailedPrecondition,
    "etcdserver: cluster has a downgrade job in progress",
);
/// The lease does not exist.
pub const LEASE_NOT_FOUND: EtcdApiError = EtcdApiError::new(Code::NotFound, "etcdserver: requested lease not found");
/// The lease exists already.
pub const LEASE_EXISTS: EtcdApiError = EtcdApiError::new(Code::FailedPrecondition, "etcdserver: lease already exists");
/// The TTL of the lease is too long.
pub const LEASE_TOO_LONG: EtcdApiError = EtcdApiError::new(Code::OutOfRange, "etcdserver: too large lease TTL");
/// The node is overloaded.
pub const TOO_MANY_REQUESTS: EtcdApiError = EtcdApiError::new(Code::ResourceExhausted, "etcdserver: too many requests");
/// The request cannot be served now, and nothing was changed.
pub const NO_LEADER: EtcdApiError = EtcdApiError::new(Code::Unavailable, "etcdserver: no leader");
/// The outcome of the request is unknown.
pub const TIMEOUT: EtcdApiError = EtcdApiError::new(Code::Unavailable, "etcdserver: request timed out");
/// This node is stopping.
pub const STOPPED: EtcdApiError = EtcdApiError::new(Code::Unavailable, "etcdserver: server stopped");
/// The target of a leader transfer is not a voter.
pub const BAD_TRANSFEREE: EtcdApiError =
    EtcdApiError::new(Code::FailedPrecondition, "etcdserver: bad leader transferee");
/// Only the leader can serve the request.
pub const NOT_LEADER: EtcdApiError = EtcdApiError::new(Code::FailedPrecondition, "etcdserver: not leader");

/// Authentication cannot be enabled without a user root.
pub const ROOT_USER_MISSING: EtcdApiError =
    EtcdApiError::new(Code::FailedPrecondition, "etcdserver: root user does not exist");
/// Authentication cannot be enabled while the user root lacks the role root.
pub const ROOT_ROLE_MISSING: EtcdApiError = EtcdApiError::new(
    Code::FailedPrecondition,
    "etcdserver: root user does not have root role",
);
/// The user exists already.
pub const USER_EXISTS: EtcdApiError =
    EtcdApiError::new(Code::FailedPrecondition, "etcdserver: user name already exists");
/// The user name is empty.
pub const USER_EMPTY: EtcdApiError = EtcdApiError::new(Code::InvalidArgument, "etcdserver: user name is empty");
/// The user does not exist.
pub const USER_NOT_FOUND: EtcdApiError = EtcdApiError::new(Code::FailedPrecondition, "etcdserver: user name not found");
/// The role exists already.
pub const ROLE_EXISTS: EtcdApiError =
    EtcdApiError::new(Code::FailedPrecondition, "etcdserver: role name already exists");
/// The role does not exist.
pub const ROLE_NOT_FOUND: EtcdApiError = EtcdApiError::new(Code::FailedPrecondition, "etcdserver: role name not found");
/// The role name is empty.
pub const ROLE_EMPTY: EtcdApiError = EtcdApiError::new(Code::InvalidArgument, "etcdserver: role name is empty");
/// The user name or the password is wrong.
pub const AUTH_FAILED: EtcdApiError = EtcdApiError::new(
    Code::InvalidArgument,
    "etcdserver: authentication failed, invalid user ID or password",
);
/// The request has no permission to grant.
pub const PERMISSION_NOT_GIVEN: EtcdApiError =
    EtcdApiError::new(Code::InvalidArgument, "etcdserver: permission not given");
/// The caller lacks a permission.
pub const PERMISSION_DENIED: EtcdApiError = EtcdApiError::new(Code::PermissionDenied, "etcdserver: permission denied");
/// The user does not have the role.
pub const ROLE_NOT_GRANTED: EtcdApiError =
    EtcdApiError::new(Code::FailedPrecondition, "etcdserver: role is not granted to the user");
/// The role does not have the permission.
pub const PERMISSION_NOT_GRANTED: EtcdApiError = EtcdApiError::new(
    Code::FailedPrecondition,
    "etcdserver: permission is not granted to the role",
);
/// Authentication is disabled, so nobody can log in.
pub const AUTH_NOT_ENABLED: EtcdApiError =
    EtcdApiError::new(Code::FailedPrecondition, "etcdserver: authentication is not enabled");
/// The token is invalid or has expired.
pub const INVALID_AUTH_TOKEN: EtcdApiError = EtcdApiError::new(Code::Unauthenticated, "etcdserver: invalid auth token");
/// The change would leave nobody with the role root, or the range of a permission is invalid.
pub const INVALID_AUTH_MANAGEMENT: EtcdApiError =
    EtcdApiError::new(Code::InvalidArgument, "etcdserver: invalid auth management");
/// This node has no current copy of the users and their permissions, and authentication is enabled. etcd has no such
/// members: each of them replicates.
pub const NOT_REPLICATING: EtcdApiError = EtcdApiError::new(
    Code::Unavailable,
    "etcdserver: this node has no current copy of the users and their permissions: use a node that replicates, a \
     voter or a standby in `revoada members`",
);
/// Users or roles changed during each attempt.
pub const AUTH_OLD_REVISION: EtcdApiError =
    EtcdApiError::new(Code::InvalidArgument, "etcdserver: revision of auth store is old");

/// Maps an error of the keyspace to the protocol's error, and logs the details that the protocol cannot express.
pub fn refused(error: KeyspaceError) -> Status {
    let refusal = match &error {
        KeyspaceError::Refused(operation) => match operation {
            OperationRefused::LeaseNotFound { .. } | OperationRefused::LeaseIdZero => LEASE_NOT_FOUND,
            OperationRefused::LeaseExists { .. } => LEASE_EXISTS,
            OperationRefused::LeaseTime { .. } => LEASE_TOO_LONG,
            OperationRefused::TooManyLeases { .. } => TOO_MANY_REQUESTS,
            OperationRefused::Compacted { .. } => COMPACTED,
            OperationRefused::Future { .. } => FUTURE,
            OperationRefused::DuplicateKey { .. } => DUPLICATE_KEY,
            OperationRefused::KeyNotFound { .. } => KEY_NOT_FOUND,
            OperationRefused::EmptyKey => EMPTY_KEY,
            OperationRefused::KeyTooLong { .. } | OperationRefused::ValueTooLong { .. } => TOO_LARGE,
            OperationRefused::ValueGiven => VALUE_PROVIDED,
            OperationRefused::LeaseGiven => LEASE_PROVIDED,
            OperationRefused::TooManyOps { .. } | OperationRefused::TooDeep { .. } => TOO_MANY_OPS,
            OperationRefused::NoRevisionLeft { .. }
            | OperationRefused::NotNew { .. }
            | OperationRefused::EntryNumbers { .. }
            | OperationRefused::OutsidePrefix { .. } => {
                return Status::internal(operation.to_string());
            }
        },
        KeyspaceError::Unsupported { .. } => return Status::unimplemented(error.to_string()),
        KeyspaceError::Unavailable { .. } => NO_LEADER,
        KeyspaceError::Exhausted { .. } => TOO_MANY_REQUESTS,
        KeyspaceError::OutcomeUnknown { .. } => TIMEOUT,
        other => return Status::unknown(other.to_string()),
    };
    tracing::debug!(
        error = &error as &dyn std::error::Error,
        answer = refusal.text,
        "the keyspace did not execute an operation"
    );
    refusal.into()
}

/// Rewrites tonic's error for a message that is too large into that of etcd's Go server. tonic's code is OUT_OF_RANGE,
/// which clients interpret as a compacted revision.
pub fn in_gos_words(response: Response<Body>) -> Response<Body> {
    let Some(status) = Status::from_header_map(response.headers()).filter(|status| status.code() == Code::OutOfRange)
    else {
        return response;
    };
    match too_large(status.message()) {
        Some((bytes, max)) => {
            let text = format!("grpc: received message larger than max ({bytes} vs. {max})");
            Status::resource_exhausted(text).into_http()
        }
        None => response,
    }
}

/// Parses the size and the limit in tonic's error for a message that is too large.
fn too_large(message: &str) -> Option<(&str, &str)> {
    let sizes = message.strip_prefix("Error, decoded message length too large: found ")?;
    let (bytes, max) = sizes.split_once(" bytes, the limit is: ")?;
    Some((bytes, max.strip_suffix(" bytes")?))
}

/// Maps an unreadable revision to the protocol's error.
pub fn unreadable(error: RevisionReadError) -> Status {
    match error {
        RevisionReadError::Compacted { .. } => COMPACTED.into(),
        RevisionReadError::Future { .. } => FUTURE.into(),
    }
}
