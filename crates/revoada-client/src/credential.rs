//! The credential of a user, and the CAs that the user trusts.

use std::fmt;
use std::sync::Arc;

use revoada_core::Digest;
use revoada_net::ssh::SshSigner;
use revoada_net::tls::{CertificateFiles, ServerTrust};

/// The proof of a user's identity.
#[derive(Clone, PartialEq, Eq)]
pub enum LoginCredential {
    /// None. A node answers only with the digest of its cluster.
    Anonymous,
    /// A bearer token.
    Token(String),
    /// An SSH key, which signs once for each connection.
    SshKey {
        /// The key.
        signer: Arc<SshSigner>,
        /// The digest of the cluster file. No other cluster accepts the signatures.
        cluster: Digest,
    },
    /// A client certificate, whose common name is the user.
    Certificate(CertificateFiles),
}

/// Never the token.
impl fmt::Debug for LoginCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => f.write_str("Anonymous"),
            Self::Token(_) => f.write_str("Token"),
            Self::SshKey { signer, .. } => signer.fmt(f),
            Self::Certificate(files) => files.fmt(f),
        }
    }
}

/// The settings with which a user connects to any node of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterLogin {
    /// The CAs that may sign a node's certificate.
    pub trust: ServerTrust,
    /// They are the cluster's own, so the client asks for the name that all nodes share. Otherwise it asks for the host.
    pub is_cluster_ca: bool,
    /// The user's credential.
    pub credential: LoginCredential,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_credential_does_not_print_its_token() {
        assert!(!format!("{:?}", LoginCredential::Token("secret".to_owned())).contains("secret"));
    }
}
