//! The errors of cluster files.

use revoada_attest::NodeId;

use crate::declaration::{DeclarationSyntaxError, InvalidDeclaration};
use crate::error::ErrorKind;

/// The initial members of a cluster file are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InitialMembersError {
    /// Two initial members have the same name.
    #[error("two initial members are named {name}: give each one a unique name")]
    DuplicateName {
        /// That name.
        name: String,
    },
    /// Two initial members have the same key.
    #[error("the initial member {name} has the same key as another one: {id}")]
    DuplicateKey {
        /// That key.
        id: NodeId,
        /// The second member that has it.
        name: String,
    },
    /// A name has invalid characters or an invalid length.
    #[error("the {what} {name:?} of an initial member is invalid: use up to 63 letters, digits, '.', '-' and '_'")]
    InvalidName {
        /// `name`, `zone` or `rack`.
        what: &'static str,
        /// The invalid name.
        name: String,
    },
    /// A key is not a point on the curve, or is one of small order.
    #[error("the key of the initial member {name} is not an ed25519 public key: {id}")]
    InvalidKey {
        /// The invalid key.
        id: NodeId,
        /// The member that has it.
        name: String,
    },
    /// The topology requires more initial members.
    #[error("the topology {topology} requires at least {founders_min} initial members, and there are {founders}")]
    TooFewFounders {
        /// The name of the topology.
        topology: String,
        /// Number of initial members.
        founders: usize,
        /// Number that the topology requires.
        founders_min: usize,
    },
    /// The declaration names a witness that is not an initial member.
    #[error("the witness {witness} is not among the initial members: add it, or declare another witness")]
    NoWitness {
        /// Its name.
        witness: String,
    },
}

impl InitialMembersError {
    /// Returns [`ErrorKind::Invalid`].
    pub const fn kind(&self) -> ErrorKind {
        ErrorKind::Invalid
    }
}

/// A cluster file is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ClusterFileError {
    /// It is not a JSON document.
    #[error("the cluster file cannot be parsed")]
    Syntax {
        /// The syntax error.
        source: DeclarationSyntaxError,
    },
    /// A field is missing, unknown, or of the wrong type.
    #[error("{path}: {problem}")]
    Shape {
        /// The field.
        path: String,
        /// The problem.
        problem: String,
    },
    /// Its declaration is invalid.
    #[error("the declaration in the cluster file cannot be used; create a new cluster file from a valid declaration")]
    Declaration {
        /// The errors of the declaration.
        source: InvalidDeclaration,
    },
    /// Its initial members are invalid.
    #[error("the initial members in the cluster file are invalid")]
    Founders {
        /// The reason.
        source: InitialMembersError,
    },
}

impl ClusterFileError {
    /// Returns [`ErrorKind::Invalid`].
    pub const fn kind(&self) -> ErrorKind {
        ErrorKind::Invalid
    }
}
