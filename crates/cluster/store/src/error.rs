//! Errors of backends: one struct per condition, one enum over them.
//!
//! Every condition carries the identifiers that a caller needs to act (the resource, the expected revision, the oldest
//! revision that is kept), because an API has to answer in its own protocol and cannot parse our prose.
//!
//! Rejected: one enum per operation. Layers, federations and APIs wrap all operations alike, and seven enums that
//! differ in two variants each made them convert instead of decide. The comment of each operation lists the errors that
//! it returns.
//!
//! [`Unavailable`], [`OutcomeUnknown`] and [`Exhausted`] are also conditions of keyspaces and of the administration of a
//! cluster. Code that finds one creates the struct, and `into` makes the error of the operation.

use std::error::Error;
use std::fmt;

use revoada_core::error::ErrorKind;
use revoada_core::resource::ResourceRef;

use crate::capability::Capability;
use crate::resources::ApplyResult;

/// The cause of a condition, as another component reported it.
pub type BoxedCause = Box<dyn Error + Send + Sync + 'static>;

/// No resource has this address (at the revision that was read).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reference} does not exist")]
pub struct NotFound {
    /// The address that was read or deleted.
    pub reference: ResourceRef,
}

/// The resource to create exists already.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reference} already exists, at revision {revision}")]
pub struct AlreadyExists {
    /// The resource.
    pub reference: ResourceRef,
    /// The revision of its last change.
    pub revision: u64,
}

/// A compare-and-set found another revision than the caller had seen. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reference} was expected at revision {expected}, but {}", describe_actual(*.actual))]
pub struct RevisionConflict {
    /// The resource.
    pub reference: ResourceRef,
    /// The revision that the caller gave.
    pub expected: u64,
    /// The revision of its last change; none when it does not exist.
    pub actual: Option<u64>,
}

fn describe_actual(actual: Option<u64>) -> String {
    actual.map_or_else(
        || "it does not exist".to_owned(),
        |revision| format!("it is at revision {revision}"),
    )
}

/// The revision asked for is no longer kept.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("revision {requested} is compacted; the oldest available revision is {oldest}")]
pub struct RevisionCompacted {
    /// The revision asked for.
    pub requested: u64,
    /// The oldest revision that can be read.
    pub oldest: u64,
}

/// The input is wrong for every backend; nothing was changed.
#[derive(Debug, thiserror::Error)]
#[error("{what}")]
pub struct Invalid {
    /// Description of the mistake, with its position.
    pub what: String,
    /// The resource with the mistake, where a request has several.
    pub reference: Option<ResourceRef>,
    /// Error of the component that found it, if another one did.
    #[source]
    pub source: Option<BoxedCause>,
}

/// This backend never supports the operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the {backend} backend cannot {}", .capability.verb())]
pub struct Unsupported {
    /// The backend's name.
    pub backend: String,
    /// The missing capability.
    pub capability: Capability,
}

/// The caller gave no credentials, or invalid ones.
#[derive(Debug, thiserror::Error)]
#[error("{what}")]
pub struct Unauthenticated {
    /// The credential that is missing or wrong.
    pub what: String,
    /// Error of the component that found it, if another one did.
    #[source]
    pub source: Option<BoxedCause>,
}

/// The caller lacks the permission.
#[derive(Debug, thiserror::Error)]
#[error("{what}")]
pub struct Denied {
    /// The operation that was refused.
    pub what: String,
    /// Error of the component that refused it, if another one did.
    #[source]
    pub source: Option<BoxedCause>,
}

/// The operation is not possible now. Nothing was changed: the caller may try again.
#[derive(Debug, thiserror::Error)]
#[error("{what}")]
pub struct Unavailable {
    /// The missing condition: a quorum, a leader, a reachable peer, a disk that accepts writes.
    pub what: String,
    /// Error of the component that failed, if another one did.
    #[source]
    pub source: Option<BoxedCause>,
}

/// The request was sent and no answer came: it may or may not have taken effect, and may still do so (invariant 6).
#[derive(Debug, thiserror::Error)]
#[error("the outcome is unknown: {what}")]
pub struct OutcomeUnknown {
    /// The request that was sent, and what happened to the answer.
    pub what: String,
    /// Error of the component that failed, if another one did.
    #[source]
    pub source: Option<BoxedCause>,
}

/// A limit was reached; nothing was changed.
#[derive(Debug, thiserror::Error)]
#[error("{what}")]
pub struct Exhausted {
    /// The limit, and the value that exceeds it.
    pub what: String,
    /// Error of the component that reached it, if another one did.
    #[source]
    pub source: Option<BoxedCause>,
}

macro_rules! constructors {
    ($($condition:ident)*) => {$(
        impl $condition {
            /// Creates the condition.
            pub fn new(what: impl fmt::Display) -> Self {
                Self { what: what.to_string(), source: None }
            }

            /// Creates the condition with the error that caused it.
            pub fn because(what: impl fmt::Display, source: impl Into<BoxedCause>) -> Self {
                Self { what: what.to_string(), source: Some(source.into()) }
            }
        }
    )*};
}

constructors! { Unavailable OutcomeUnknown Exhausted }

/// Converts conditions into an enum whose variants have the fields of the condition. Such an enum is matched by programs
/// of the first release, so its variants cannot hold the structs as those of [`StoreError`] do.
macro_rules! from_conditions {
    ($error:ident: $($condition:ident)*) => {$(
        impl From<$condition> for $error {
            fn from($condition { what, source }: $condition) -> Self {
                Self::$condition { what, source }
            }
        }
    )*};
}

pub(crate) use from_conditions;

/// Some of the resources of one apply were applied before one failed. Those stay applied.
#[derive(Debug, thiserror::Error)]
#[error("{} applied, then {failed} failed", count(.applied.len()))]
pub struct PartlyApplied {
    /// The applied resources, in input order.
    pub applied: Vec<ApplyResult>,
    /// The first resource that failed; later ones were not tried.
    pub failed: ResourceRef,
    /// Error of the resource that failed.
    #[source]
    pub source: Box<StoreError>,
}

fn count(number: usize) -> String {
    if number == 1 {
        "1 resource was".to_owned()
    } else {
        format!("{number} resources were")
    }
}

/// Error of an operation of a backend.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// See [`NotFound`].
    #[error(transparent)]
    NotFound(#[from] NotFound),
    /// See [`AlreadyExists`].
    #[error(transparent)]
    AlreadyExists(#[from] AlreadyExists),
    /// See [`RevisionConflict`].
    #[error(transparent)]
    Conflict(#[from] RevisionConflict),
    /// See [`RevisionCompacted`].
    #[error(transparent)]
    Compacted(#[from] RevisionCompacted),
    /// See [`Invalid`].
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// See [`Unsupported`].
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    /// See [`Unauthenticated`].
    #[error(transparent)]
    Unauthenticated(#[from] Unauthenticated),
    /// See [`Denied`].
    #[error(transparent)]
    Denied(#[from] Denied),
    /// See [`Unavailable`].
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// See [`OutcomeUnknown`].
    #[error(transparent)]
    OutcomeUnknown(#[from] OutcomeUnknown),
    /// See [`Exhausted`].
    #[error(transparent)]
    Exhausted(#[from] Exhausted),
    /// See [`PartlyApplied`]; its kind is the kind of what failed.
    #[error(transparent)]
    PartlyApplied(#[from] PartlyApplied),
}

impl StoreError {
    /// Returns the condition, for callers that branch.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::NotFound(_) => ErrorKind::NotFound,
            Self::AlreadyExists(_) => ErrorKind::AlreadyExists,
            Self::Conflict(_) => ErrorKind::Conflict,
            Self::Compacted(_) => ErrorKind::Compacted,
            Self::Invalid(_) => ErrorKind::Invalid,
            Self::Unsupported(_) => ErrorKind::Unsupported,
            Self::Unauthenticated(_) => ErrorKind::Unauthenticated,
            Self::Denied(_) => ErrorKind::Denied,
            Self::Unavailable(_) => ErrorKind::Unavailable,
            Self::OutcomeUnknown(_) => ErrorKind::OutcomeUnknown,
            Self::Exhausted(_) => ErrorKind::Exhausted,
            Self::PartlyApplied(partly) => partly.source.kind(),
        }
    }

    /// Returns the resource that the error is about, if it has one.
    pub fn reference(&self) -> Option<&ResourceRef> {
        match self {
            Self::NotFound(NotFound { reference })
            | Self::AlreadyExists(AlreadyExists { reference, .. })
            | Self::Conflict(RevisionConflict { reference, .. })
            | Self::PartlyApplied(PartlyApplied { failed: reference, .. }) => Some(reference),
            Self::Invalid(invalid) => invalid.reference.as_ref(),
            _ => None,
        }
    }

    /// Returns the error with the resource that has the mistake, if it is an `Invalid`.
    #[must_use]
    pub fn about(mut self, reference: &ResourceRef) -> Self {
        if let Self::Invalid(invalid) = &mut self {
            invalid.reference = Some(reference.clone());
        }
        self
    }

    /// Creates an `Invalid`: `what` names the mistake and its position.
    pub fn invalid(what: impl fmt::Display) -> Self {
        Self::Invalid(Invalid {
            what: what.to_string(),
            reference: None,
            source: None,
        })
    }

    /// Creates an `Invalid` that `source` caused.
    pub fn invalid_because(what: impl fmt::Display, source: impl Into<BoxedCause>) -> Self {
        Self::Invalid(Invalid {
            what: what.to_string(),
            reference: None,
            source: Some(source.into()),
        })
    }

    /// Creates an `Unavailable`: nothing was changed.
    pub fn unavailable(what: impl fmt::Display) -> Self {
        Unavailable::new(what).into()
    }

    /// Creates an `Unavailable` that `source` caused: nothing was changed.
    pub fn unavailable_because(what: impl fmt::Display, source: impl Into<BoxedCause>) -> Self {
        Unavailable::because(what, source).into()
    }

    /// Creates an `OutcomeUnknown`: the operation may or may not have taken effect.
    pub fn outcome_unknown(what: impl fmt::Display) -> Self {
        OutcomeUnknown::new(what).into()
    }

    /// Creates an `OutcomeUnknown` that `source` caused.
    pub fn outcome_unknown_because(what: impl fmt::Display, source: impl Into<BoxedCause>) -> Self {
        OutcomeUnknown::because(what, source).into()
    }

    /// Creates an `Unauthenticated`.
    pub fn unauthenticated(what: impl fmt::Display) -> Self {
        let what = what.to_string();
        Unauthenticated { what, source: None }.into()
    }

    /// Creates a `Denied`.
    pub fn denied(what: impl fmt::Display) -> Self {
        let what = what.to_string();
        Denied { what, source: None }.into()
    }

    /// Creates an `Exhausted`.
    pub fn exhausted(what: impl fmt::Display) -> Self {
        Exhausted::new(what).into()
    }

    /// Creates an `Unsupported`: the backend lacks `capability`.
    pub fn unsupported(backend: &str, capability: Capability) -> Self {
        Self::Unsupported(Unsupported {
            backend: backend.to_owned(),
            capability,
        })
    }
}
