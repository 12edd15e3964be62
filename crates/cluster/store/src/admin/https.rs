//! The CA of the HTTPS API and the certificates of the nodes, as operators see them.

use serde::{Deserialize, Serialize};

/// Path of [`HttpsStatus`].
pub const HTTPS_CERTS_PATH: &str = "/v1/certs";
/// Path of the request (`POST`) that replaces the CA and the nodes' own certificates. It returns [`HttpsStatus`].
pub const HTTPS_ROTATE_PATH: &str = "/v1/certs/rotate";

/// The certificates of the HTTPS API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpsStatus {
    /// The cluster's CA; none if no node serves HTTPS.
    pub ca: Option<HttpsAuthorityStatus>,
    /// The nodes that serve HTTPS, by name.
    pub nodes: Vec<HttpsNodeStatus>,
}

/// The CA of the HTTPS API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpsAuthorityStatus {
    /// The SHA-256 of its certificate in DER, in lower-case hex.
    pub sha256: String,
    /// End of its validity, in RFC 3339.
    pub valid_until: String,
    /// Its certificate, in PEM.
    pub certificate: String,
}

/// The HTTPS API of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpsNodeStatus {
    /// The node's name.
    pub name: String,
    /// The URL of its API.
    pub url: String,
    /// The certificate that it shows.
    pub shows: ShownCertificate,
    /// The names and addresses in the certificate that it has issued to itself.
    pub names: Vec<String>,
}

/// The origin of the certificate that a node shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ShownCertificate {
    /// The cluster's CA has signed it.
    Cluster,
    /// It is an `http.crt` of the operator or of an earlier version.
    Own,
    /// The node has not received the cluster's present CA yet.
    Pending,
    /// The node did not answer.
    Unknown,
}
