//! The errors of a cluster that a program embeds.

use std::io;
use std::path::PathBuf;

use revoada_core::cluster_file::{ClusterFileError, InitialMembersError};
use revoada_core::declaration::{BackendKind, DeclarationSyntaxError, FaceKind, InvalidDeclaration};
use revoada_core::error::ErrorKind;
use revoada_host::BootError;
use revoada_store::StoreError;
use revoada_store::admin::AdminError;

/// An error of [`Cluster`](super::Cluster) or its builder. Each condition is one variant.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterRuntimeError {
    /// The builder was not given a part that has no default.
    #[error("a cluster needs a {part}: call .{part}(…) before it is started")]
    MissingPart {
        /// The builder's method that was not called.
        part: &'static str,
    },
    /// The parts do not fit together; nothing was started.
    #[error("the declaration is invalid")]
    Incoherent(#[source] InvalidDeclaration),
    /// The declaration's file cannot be parsed.
    #[error("the declaration {} cannot be parsed", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The error, and its position in the file.
        #[source]
        source: DeclarationSyntaxError,
    },
    /// An embedded cluster does not serve this API.
    #[error("an embedded cluster does not serve the API {}: declare pure-raft", kind.name())]
    FaceNotServed {
        /// The declared API.
        kind: FaceKind,
    },
    /// This build does not serve the rest of what was declared.
    #[error("{what}")]
    NotServed {
        /// The unsupported part, and what to declare instead.
        what: String,
    },
    /// The declaration names a backend, and another was given beside it.
    #[error("the backend {} was given, and the declaration names {}", given.name(), declared.name())]
    OtherBackend {
        /// The one that was given.
        given: BackendKind,
        /// The one that is declared.
        declared: BackendKind,
    },
    /// The declaration needs more nodes.
    #[error("{id} needs at least {least} nodes, not {nodes}")]
    TooFewNodes {
        /// The declaration's id.
        id: String,
        /// The requested number of nodes.
        nodes: usize,
        /// The smallest possible number of nodes.
        least: usize,
    },
    /// It runs already.
    #[error("the cluster is already running")]
    AlreadyRunning,
    /// It does not run: it was never started, or was stopped.
    #[error("the cluster is not running")]
    NotRunning,
    /// The cluster file cannot be created for these initial members.
    #[error("the cluster file cannot be created")]
    Genesis(#[source] InitialMembersError),
    /// The folder's cluster file cannot be read.
    #[error("the cluster file in {} cannot be read", path.display())]
    StoredGenesis {
        /// The folder.
        path: PathBuf,
        /// The reason.
        #[source]
        source: ClusterFileError,
    },
    /// The folder belongs to a cluster with another declaration.
    #[error("{} contains a cluster with another declaration ({found}, not {asked})", path.display())]
    OtherCluster {
        /// The folder.
        path: PathBuf,
        /// The id of the declaration that was asked for.
        asked: String,
        /// The id of the declaration that is there.
        found: String,
    },
    /// The folder cannot be used.
    #[error("cannot use {}", path.display())]
    Folder {
        /// The path.
        path: PathBuf,
        /// The reason.
        #[source]
        source: io::Error,
    },
    /// A node could not be prepared.
    #[error("{node} cannot start")]
    Boot {
        /// The node.
        node: String,
        /// The reason.
        #[source]
        source: BootError,
    },
    /// The nodes run, and elected no leader in time.
    #[error("the cluster could not be bootstrapped within {seconds} s: {why}")]
    NotFormed {
        /// The time limit.
        seconds: u64,
        /// The last report of the nodes.
        why: String,
    },
    /// A verb on resources failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A request about the cluster failed.
    #[error(transparent)]
    Admin(#[from] AdminError),
}

impl ClusterRuntimeError {
    /// Returns the kind of error, for callers that branch.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::MissingPart { .. }
            | Self::Incoherent(_)
            | Self::Syntax { .. }
            | Self::OtherBackend { .. }
            | Self::TooFewNodes { .. }
            | Self::Genesis(_) => ErrorKind::Invalid,
            Self::FaceNotServed { .. } | Self::NotServed { .. } => ErrorKind::Unsupported,
            Self::AlreadyRunning => ErrorKind::AlreadyExists,
            Self::OtherCluster { .. } | Self::StoredGenesis { .. } => ErrorKind::Conflict,
            Self::NotRunning | Self::Folder { .. } | Self::Boot { .. } | Self::NotFormed { .. } => {
                ErrorKind::Unavailable
            }
            Self::Store(error) => error.kind(),
            Self::Admin(error) => error.kind(),
        }
    }
}
