//! Errors that keep a node from starting. The control socket reports them while the node retries.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use revoada_core::cluster_file::ClusterFileError;
use revoada_mesh::consensus::ConsensusOpenError;
use revoada_mesh::identity::KeyFileError;
use revoada_mesh::log::LogOpenError;
use revoada_mesh::membership::GossipError;
use revoada_net::tls::TlsError;

/// The node failed between reading its configuration and contacting the first other node.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The folder cannot be used.
    #[error("cannot {verb} {}", path.display())]
    Folder {
        /// The operation, as a verb.
        verb: &'static str,
        /// The file or folder.
        path: PathBuf,
        /// The file system's error.
        #[source]
        source: io::Error,
    },
    /// Another process runs on the folder.
    #[error("{} is in use by the process {owner}: stop that, or use another folder", path.display())]
    Owned {
        /// The folder.
        path: PathBuf,
        /// Process id of the owner, as it wrote it into the folder.
        owner: String,
    },
    /// The cluster file is not valid.
    #[error("the cluster file {} is not valid", path.display())]
    Genesis {
        /// The file.
        path: PathBuf,
        /// The first problem in the file.
        #[source]
        source: ClusterFileError,
    },
    /// The folder belongs to another cluster.
    #[error("{} belongs to cluster {found}, but the cluster file is for {expected}: use the original cluster file, or \
             an empty folder", path.display())]
    OtherCluster {
        /// The folder.
        path: PathBuf,
        /// Digest of the configured cluster file.
        expected: String,
        /// Digest of the cluster that the folder belongs to.
        found: String,
    },
    /// The node's key cannot be read or created.
    #[error("cannot read or create the node's key")]
    Key(#[source] KeyFileError),
    /// The cluster file does not list this node.
    #[error("the cluster file has no initial member {name} with the key {id}{hint}")]
    NotAFounder {
        /// The configured name.
        name: String,
        /// The key in the folder.
        id: String,
        /// The closest entry of the cluster file, or an empty string.
        hint: String,
    },
    /// The declaration or the configuration asks for something that this build does not support.
    #[error("{what}")]
    Unsupported {
        /// The unsupported setting, and the remedy.
        what: String,
    },
    /// The log or the checkpoint cannot be opened.
    #[error("cannot open the node's log or checkpoint")]
    Consensus(#[source] ConsensusOpenError),
    /// The disk cannot hold the log, on which it had failed before.
    #[error("the disk cannot hold the node's log")]
    Disk(#[source] LogOpenError),
    /// The storage backend cannot be opened.
    #[error("cannot open the storage backend")]
    Backend(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// A subsystem in another crate cannot start. Its error says which, and why.
    #[error(transparent)]
    Subsystem(#[from] Box<dyn std::error::Error + Send + Sync>),
    /// A TCP port cannot be opened.
    #[error("cannot listen on {address}{hint}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The cause in plain words, if it is known, or an empty string.
        hint: &'static str,
        /// The system's error.
        #[source]
        source: io::Error,
    },
    /// A Unix socket cannot be opened: the control socket, or one of the etcd API.
    #[error("cannot listen on the Unix socket {}", path.display())]
    Control {
        /// Path of the socket.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: io::Error,
    },
    /// TLS cannot be configured.
    #[error("cannot set up TLS")]
    Tls(#[source] rustls::Error),
    /// A certificate, or a file that belongs to one.
    #[error("cannot create or read a certificate: {what}")]
    Certificate {
        /// The problem, with the name of the file.
        what: String,
    },
    /// Gossip cannot start.
    #[error("cannot start gossip")]
    Gossip(#[source] GossipError),
}

impl From<TlsError> for BootError {
    fn from(error: TlsError) -> Self {
        match error {
            TlsError::Certificates(source) => Self::Tls(source),
            TlsError::File { path, source } => Self::Certificate {
                what: format!("{}: {source}", path.display()),
            },
            TlsError::Pem(_) | TlsError::NoAuthorities | TlsError::CipherSuites(_) => Self::Certificate {
                what: error.to_string(),
            },
        }
    }
}
