//! Certificates for revoada's ingress: from an ACME CA, a local CA or a Secret.
//!
//! Each host name of an HTTPS route has one record. The leader runs a [`CertificateIssuer`], which compares the
//! records with the routes, and stores every step before it takes the next one. So a new leader continues an order instead of
//! placing another. Only routes cause orders; a client that asks for an unknown name never does.
//!
//! The crate knows nothing of clusters: its caller stores the records, and delivers the [`PublishedCertificates`] to the nodes.

#![warn(clippy::unwrap_used)]

mod acme;
mod certificate;
mod issuer;
mod local_ca;
mod names;
mod plan;
mod published;
mod record;
mod secret;
mod settings;
mod status;

pub use acme::{AcmeFailure, terms_of_service};
pub use certificate::{InvalidCertificate, KeyedCertificate};
pub use issuer::{CertificateDemand, CertificateIssuer, IssuerCluster, IssuerStopped, RecordWrite};
pub use names::{PRIVATE_DOMAINS, is_private};
pub use plan::CertificateWish;
pub use published::{CertificateUpdate, PublishedCertificates};
pub use secret::{TlsSecret, check_secret};
pub use settings::{CertificateSettings, ExternalAccount, InvalidCertificateSettings, LETS_ENCRYPT};
pub use status::{CertificateSource, CertificateStatus, CertificatesStatus};
