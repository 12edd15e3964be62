//! Decides which certificates of the other side are accepted, for servers and clients.
//!
//! webpki builds and checks the path to a trusted CA. As in Go, a certificate that is itself trusted needs no path, and a
//! trusted certificate that may not sign others is no CA. Rejected: a verifier for each protocol, of which some would
//! refuse what others accept.

#[cfg(test)]
mod tests;

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, OtherError, RootCertStore, SignatureScheme};
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::oid::db::rfc5280::{ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH};

use super::certificate::{CertificateFields, common_name, readable, revoked_serials};

/// Names of which the certificate of the other side must have one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum AllowedNames {
    /// All names are allowed.
    #[default]
    Any,
    /// The common name of its subject is one of these.
    CommonNames(Vec<String>),
    /// It is valid for one of these host names or IP addresses.
    Hostnames(Vec<String>),
}

/// A certificate has none of the allowed names. The text begins with etcd's.
#[derive(thiserror::Error)]
#[error("client certificate authentication failed: it has none of the allowed names")]
struct NameNotAllowed;

impl fmt::Debug for NameNotAllowed {
    /// Writes the text, because rustls puts this form into its own.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl AllowedNames {
    /// Checks the names of a certificate that [`readable`] returned.
    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), rustls::Error> {
        let is_allowed = match self {
            Self::Any => true,
            Self::CommonNames(names) => {
                let name = common_name(certificate);
                name.is_some_and(|name| names.contains(&name))
            }
            Self::Hostnames(names) => {
                let fields = CertificateFields::read(certificate)?;
                let certificate = ParsedCertificate::try_from(certificate)?;
                names.iter().any(|name| match ServerName::try_from(&**name) {
                    Ok(name) => verify_server_name(&certificate, &name).is_ok(),
                    // Go compares what is no host name, such as a wildcard, letter by letter.
                    Err(_) => fields.has_dns_name(name),
                })
            }
        };
        let refused = || CertificateError::Other(OtherError(Arc::new(NameNotAllowed))).into();
        is_allowed.then_some(()).ok_or_else(refused)
    }
}

/// The certificates of a file with CAs.
#[derive(Debug, Clone)]
pub(super) struct TrustedCertificates {
    certificates: Vec<CertificateDer<'static>>,
    /// Those that may sign others.
    issuers: Arc<RootCertStore>,
    subjects: Vec<DistinguishedName>,
}

impl TrustedCertificates {
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Self, rustls::Error> {
        let (mut all, mut issuers) = (RootCertStore::empty(), RootCertStore::empty());
        for certificate in &certificates {
            all.add(certificate.clone())?;
            if CertificateFields::read(certificate)?.is_issuer() {
                issuers.add(certificate.clone())?;
            }
        }
        Ok(Self {
            certificates,
            issuers: Arc::new(issuers),
            subjects: all.subjects(),
        })
    }
}

/// Verifies the certificates of servers or clients; `V` is webpki's verifier for their paths.
pub(super) struct CertificateVerifier<V: ?Sized> {
    trusted: TrustedCertificates,
    /// None if no trusted certificate may sign others.
    paths: Option<Arc<V>>,
    /// Encoded serial numbers of revoked certificates.
    revoked: Vec<Vec<u8>>,
    allowed: AllowedNames,
    /// See [`super::TlsRules::pinned_by_any_name`].
    pub pinned_by_any_name: bool,
    /// A client may present no certificate.
    pub is_optional: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Verifies the certificates of servers.
pub(super) type ServerCertificateVerifier = CertificateVerifier<WebPkiServerVerifier>;
/// Verifies the certificates of clients.
pub(super) type ClientCertificateVerifier = CertificateVerifier<dyn ClientCertVerifier>;

impl<V: ?Sized> fmt::Debug for CertificateVerifier<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("CertificateVerifier");
        shown.field("allowed", &self.allowed).finish_non_exhaustive()
    }
}

type VerifierError = Box<dyn Error + Send + Sync>;

impl ServerCertificateVerifier {
    pub fn of_servers(
        trusted: TrustedCertificates,
        allowed: AllowedNames,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, rustls::Error> {
        let paths = || {
            let paths = WebPkiServerVerifier::builder_with_provider(trusted.issuers.clone(), provider.clone());
            paths.build().map_err(|error| rustls::Error::General(error.to_string()))
        };
        Ok(Self {
            paths: (!trusted.issuers.is_empty()).then(paths).transpose()?,
            trusted,
            revoked: Vec::new(),
            allowed,
            pinned_by_any_name: false,
            is_optional: false,
            algorithms: provider.signature_verification_algorithms,
        })
    }
}

impl ClientCertificateVerifier {
    /// Returns a verifier with the same CAs and names that refuses the certificates in `list`.
    pub fn with_revoked(
        &self,
        list: CertificateRevocationListDer<'static>,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, VerifierError> {
        Self::of_clients(self.trusted.clone(), Some(list), self.allowed.clone(), provider)
    }

    pub fn of_clients(
        trusted: TrustedCertificates,
        revoked: Option<CertificateRevocationListDer<'static>>,
        allowed: AllowedNames,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, VerifierError> {
        let serials = revoked
            .as_ref()
            .map(|list| revoked_serials(list))
            .transpose()?
            .unwrap_or_default();
        let paths = || {
            let paths = WebPkiClientVerifier::builder_with_provider(trusted.issuers.clone(), provider.clone());
            // As in etcd, only the client's own certificate is looked up in the list, and not its CAs.
            let paths = paths.with_crls(revoked).only_check_end_entity_revocation();
            paths.allow_unknown_revocation_status().build()
        };
        Ok(Self {
            paths: (!trusted.issuers.is_empty()).then(paths).transpose()?,
            trusted,
            revoked: serials,
            allowed,
            pinned_by_any_name: false,
            is_optional: false,
            algorithms: provider.signature_verification_algorithms,
        })
    }
}

impl<V: ?Sized> CertificateVerifier<V> {
    /// Accepts a certificate with a valid path, or one that is trusted itself. `leaf` is its readable form.
    fn accept(
        &self,
        shown: &CertificateDer<'_>,
        leaf: &CertificateDer<'_>,
        path: Result<(), rustls::Error>,
        purpose: ObjectIdentifier,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        if let Err(error) = path {
            if !self.trusted.certificates.contains(shown) {
                return Err(error);
            }
            let fields = CertificateFields::read(leaf)?;
            fields.check(now, purpose)?;
            if self.revoked.iter().any(|serial| serial == fields.serial) {
                return Err(CertificateError::Revoked.into());
            }
        }
        self.allowed.check(leaf)
    }

    fn without_issuers() -> Result<(), rustls::Error> {
        Err(CertificateError::UnknownIssuer.into())
    }
}

/// The beginning of the common name of a node's own issuer, which signs for that node alone.
pub const NODE_ISSUER: &str = "revoada node ";

impl ServerCertificateVerifier {
    fn trusts_one_node(&self) -> bool {
        let is_of_node = |subject: &[u8]| {
            subject
                .windows(NODE_ISSUER.len())
                .any(|part| part == NODE_ISSUER.as_bytes())
        };
        matches!(&self.trusted.issuers.roots[..], [only] if is_of_node(&only.subject))
    }
}

impl ServerCertVerifier for ServerCertificateVerifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let leaf = readable(shown);
        // The issuer of one node pins that node as its certificate would, and every node has this name.
        let any_node = ServerName::try_from("localhost")
            .ok()
            .filter(|_| self.pinned_by_any_name && self.trusts_one_node());
        let name = any_node.as_ref().unwrap_or(name);
        let path = self.paths.as_ref().map_or_else(Self::without_issuers, |paths| {
            paths
                .verify_server_cert(&leaf, intermediates, name, ocsp, now)
                .map(drop)
        });
        self.accept(shown, &leaf, path, ID_KP_SERVER_AUTH, now)?;
        if !self.pinned_by_any_name || !self.trusted.certificates.contains(shown) {
            verify_server_name(&ParsedCertificate::try_from(&leaf)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, &readable(shown), signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, &readable(shown), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for ClientCertificateVerifier {
    fn client_auth_mandatory(&self) -> bool {
        !self.is_optional
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.trusted.subjects
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let leaf = readable(shown);
        let path = self.paths.as_ref().map_or_else(Self::without_issuers, |paths| {
            paths.verify_client_cert(&leaf, intermediates, now).map(drop)
        });
        self.accept(shown, &leaf, path, ID_KP_CLIENT_AUTH, now)?;
        // webpki reads it in the handshake's signature only: what it cannot read is refused here already.
        ParsedCertificate::try_from(&leaf)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, &readable(shown), signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, &readable(shown), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
