//! The native API over TLS: its listener, the cluster's CA, and each node's certificates.
//!
//! Each node has an issuer of its own, from its first start on, and issues its certificate with that: again whenever a name
//! or an address changes, and without a majority. The cluster's CA signs every issuer, and each former CA has signed its
//! successor. So one certificate is valid for a client that trusts the node's `http.crt`, the cluster's `ca.crt`, or a
//! former one:
//!
//! ```text
//! certificate ← issuer (http.crt) ← CA (ca.crt) ← former CA ← …
//! ```
//!
//! Rejected: certificates that the CA signs directly. A node would have none before the first election, and a copy of
//! `http.crt` from that time would stop working.

mod authority;
mod ca_rotation;
mod certificates;
mod floating_listener;
mod gateway;
mod issuer;
mod listener;
mod names;
mod routes;
mod subsystem;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;

use revoada_net::tls::TlsError;
use revoada_node::sealed_secret::SealError;

pub(crate) use certificates::NodeCertificates;
pub(crate) use gateway::KubernetesGateway;
pub(crate) use listener::HttpsListener;
pub(crate) use subsystem::HttpsSubsystem;

/// A certificate of the HTTPS API could not be created, read or stored.
#[derive(Debug, thiserror::Error)]
enum HttpsCertificateError {
    #[error("cannot sign a certificate")]
    Sign(#[from] rcgen::Error),
    #[error("cannot use the key of the CA")]
    Seal(#[from] SealError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot {verb} {}", path.display())]
    File {
        verb: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}
