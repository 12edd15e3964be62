//! Meaning of etcd's errors for a write.

use std::fmt;

use revoada_store::{Denied, Exhausted, StoreError, Unauthenticated};
use tonic::{Code, Status};

use super::client::is_about_token;
use super::connect::NOT_SENT;

/// Description of the written resource, for messages.
pub(super) type WriteSubject = dyn fmt::Display + Sync;

/// Returns true if a write has certainly not started: it was not sent, or the member has no leader or is a learner.
pub(super) fn is_not_begun(status: &Status) -> bool {
    let refusals = [
        "etcdserver: no leader",
        "etcdserver: rpc not supported for learner",
        NOT_SENT,
    ];
    refusals.iter().any(|refusal| status.message().ends_with(refusal))
}

/// Returns the store's condition for a failed write. Only errors from etcd itself are certain; a broken connection
/// leaves the outcome unknown.
pub(super) fn refusal(what: &WriteSubject, status: Status) -> StoreError {
    let said = format!("etcd rejected {what}: {}", status.message());
    let certain = status.message().starts_with("etcdserver: ");
    match status.code() {
        Code::Unauthenticated if certain => Unauthenticated {
            what: said,
            source: None,
        }
        .into(),
        Code::InvalidArgument if is_about_token(status.message()) => Unauthenticated {
            what: said,
            source: None,
        }
        .into(),
        Code::PermissionDenied if certain => Denied {
            what: said,
            source: None,
        }
        .into(),
        Code::ResourceExhausted if certain => Exhausted {
            what: said,
            source: None,
        }
        .into(),
        Code::InvalidArgument if status.message().ends_with("request is too large") => Exhausted {
            what: said,
            source: None,
        }
        .into(),
        Code::InvalidArgument | Code::FailedPrecondition | Code::Unimplemented if certain => StoreError::invalid(said),
        _ => StoreError::outcome_unknown_because(format_args!("{what} was sent to etcd"), status),
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::error::ErrorKind;

    use super::*;

    #[test]
    fn only_what_etcd_says_itself_is_a_refusal() {
        for (status, kind) in [
            (
                Status::permission_denied("etcdserver: permission denied"),
                ErrorKind::Denied,
            ),
            (
                Status::unauthenticated("etcdserver: invalid auth token"),
                ErrorKind::Unauthenticated,
            ),
            (
                Status::invalid_argument("etcdserver: user name is empty"),
                ErrorKind::Unauthenticated,
            ),
            (
                Status::invalid_argument("etcdserver: request is too large"),
                ErrorKind::Exhausted,
            ),
            (
                Status::resource_exhausted("etcdserver: mvcc: database space exceeded"),
                ErrorKind::Exhausted,
            ),
            (
                Status::unavailable("etcdserver: request timed out"),
                ErrorKind::OutcomeUnknown,
            ),
            (
                Status::unavailable("etcdserver: server stopped"),
                ErrorKind::OutcomeUnknown,
            ),
            (Status::unknown("h2 protocol error"), ErrorKind::OutcomeUnknown),
            (
                Status::resource_exhausted("h2 protocol error: too calm"),
                ErrorKind::OutcomeUnknown,
            ),
        ] {
            assert_eq!(refusal(&"a resource", status.clone()).kind(), kind, "{status:?}");
        }
    }
}
