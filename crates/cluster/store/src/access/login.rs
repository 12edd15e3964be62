//! The facts that a client saves when it logs in.

use revoada_core::Digest;
use serde::{Deserialize, Serialize};

/// The route of [`LoginInfo`]. Every user may read it.
pub const LOGIN_PATH: &str = "/v1/login";

/// The TLS server name for which every node shows a certificate of the cluster's CA, also one with an `http.crt` of its own.
/// The chain ends with the CA, so that a client which knows only its digest can verify it.
pub const CLUSTER_SERVER_NAME: &str = "api.revoada.internal";

/// The namespace of the SSH signature by which a user logs in.
pub const SSH_NAMESPACE: &str = "revoada.dev";

/// The label of the 32 bytes that both sides export from a connection of TLS 1.3, without a context (RFC 9266).
pub const TLS_EXPORTER_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// Returns the message that an SSH key signs. It is valid for one cluster and one connection, so it needs no clock.
pub fn login_message(cluster: Digest, exported: &[u8; 32]) -> Vec<u8> {
    [&cluster.as_bytes()[..], exported].concat()
}

/// A cluster, as its clients have to know it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginInfo {
    /// The cluster's name.
    pub name: String,
    /// The digest of its cluster file.
    pub cluster: Digest,
    /// The name of the caller.
    pub user: String,
    /// The certificates of the CAs to trust, in PEM, the one that signs now first. Empty until the cluster has one.
    pub ca: String,
    /// The SHA-256 of the first of them in DER, in lower-case hex.
    pub ca_sha256: String,
    /// The URLs of the nodes that serve the HTTPS API, those that replicate first.
    pub endpoints: Vec<String>,
}
