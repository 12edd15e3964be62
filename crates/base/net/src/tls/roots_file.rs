//! A file with CAs that is renewed while connections to servers are opened.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};

use super::reloading::ReloadingValue;
use super::{TlsError, certificates, server_verifier};

/// Verifies servers by the newest certificates of a file.
#[derive(Debug)]
pub(super) struct ReloadingRoots {
    path: PathBuf,
    current: ReloadingValue<Arc<dyn ServerCertVerifier>>,
}

impl ReloadingRoots {
    pub fn open(path: PathBuf) -> Result<Self, TlsError> {
        let current = ReloadingValue::open(vec![path.clone()], || server_verifier(certificates(&path)?))?;
        Ok(Self { path, current })
    }

    fn newest(&self) -> Arc<dyn ServerCertVerifier> {
        self.current.newest(|| server_verifier(certificates(&self.path)?))
    }
}

impl ServerCertVerifier for ReloadingRoots {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.newest().verify_server_cert(shown, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.newest().verify_tls12_signature(message, shown, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.newest().verify_tls13_signature(message, shown, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.newest().supported_verify_schemes()
    }
}
