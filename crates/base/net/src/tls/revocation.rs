//! A revocation list that is replaced while a server runs, as in etcd.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, SignatureScheme};

use super::reloading::ReloadingValue;
use super::verifier::ClientCertificateVerifier;
use super::{TlsError, unusable};

/// Verifies clients by the newest revocation list in a file.
#[derive(Debug)]
pub(super) struct ReloadingRevocations {
    /// The verifier without a list.
    plain: ClientCertificateVerifier,
    path: PathBuf,
    provider: Arc<CryptoProvider>,
    current: ReloadingValue<Arc<ClientCertificateVerifier>>,
}

impl ReloadingRevocations {
    pub fn open(
        plain: ClientCertificateVerifier,
        path: PathBuf,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, TlsError> {
        let current = ReloadingValue::open(vec![path.clone()], || read(&plain, &path, &provider))?;
        Ok(Self {
            plain,
            path,
            provider,
            current,
        })
    }
}

/// Reads a revocation list in PEM or DER, because etcd accepts both, and returns `plain` with it.
fn read(
    plain: &ClientCertificateVerifier,
    path: &Path,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<ClientCertificateVerifier>, TlsError> {
    let bytes = fs::read(path).map_err(|error| unusable(path, error))?;
    let list = match bytes.starts_with(b"-----BEGIN") {
        true => CertificateRevocationListDer::from_pem_slice(&bytes).map_err(|error| unusable(path, error))?,
        false => CertificateRevocationListDer::from(bytes),
    };
    let verifier = plain.with_revoked(list, provider);
    verifier.map(Arc::new).map_err(|error| unusable(path, error))
}

impl ClientCertVerifier for ReloadingRevocations {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.plain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let newest = self.current.newest(|| read(&self.plain, &self.path, &self.provider));
        newest.verify_client_cert(shown, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.plain.verify_tls12_signature(message, shown, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.plain.verify_tls13_signature(message, shown, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.plain.supported_verify_schemes()
    }
}
