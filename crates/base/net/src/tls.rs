//! TLS with certificates in files or in PEM, for servers and clients.
//!
//! Certificates and revocation lists are read again when their files change, as in etcd, so that a renewal needs no
//! restart. If a new file is not valid, that is logged, and the old one stays in use. Rejected: a configuration beside
//! each caller, which lets them disagree about damaged files. Nodes use no certificates between each other:
//! `revoada_mesh::transport` sets up TLS with raw public keys. The bridge to Kubernetes lets `kube` read a kubeconfig,
//! and adds this module's verifiers.

mod certificate;
mod provider;
mod reloading;
mod revocation;
mod roots_file;
mod verifier;

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::client::ResolvesClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme, SupportedProtocolVersion,
};

use self::certificate::readable;
pub use self::provider::{generate_key, provider, ring_provider};
use self::reloading::ReloadingValue;
use self::revocation::ReloadingRevocations;
use self::roots_file::ReloadingRoots;
pub use self::verifier::{AllowedNames, NODE_ISSUER};
use self::verifier::{ClientCertificateVerifier, ServerCertificateVerifier, TrustedCertificates};
use revoada_system::durable_file::{self, FileReaders};

const DAY: Duration = Duration::from_secs(86_400);

/// TLS cannot be configured, or a certificate cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file with certificates, a key or a revocation list cannot be used or written.
    #[error("cannot use {}", path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// Cause of the failure.
        #[source]
        source: Box<dyn Error + Send + Sync>,
    },
    /// A text has no valid certificate or key in PEM.
    #[error("there is no valid certificate or key in the PEM text")]
    Pem(#[source] Box<dyn Error + Send + Sync>),
    /// No CA is configured, and the machine has none.
    #[error("this machine has no CA certificates: name a file with the CA of the server")]
    NoAuthorities,
    /// None of the configured cipher suites is supported.
    #[error("none of these cipher suites is supported: {}", .0.join(", "))]
    CipherSuites(Vec<String>),
    /// The certificates, the key and the versions do not go together.
    #[error("the certificates cannot be used")]
    Certificates(#[from] rustls::Error),
}

/// Versions, cipher suites and names, for servers and clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsRules {
    /// TLS 1.3 and nothing older.
    pub only_1_3: bool,
    /// TLS 1.2 and nothing newer.
    pub only_1_2: bool,
    /// The cipher suites that may be used, by their names at IANA; any where empty.
    pub cipher_suites: Vec<String>,
    /// The names that a certificate of the other side may have, if its certificate is verified.
    pub allowed_names: AllowedNames,
    /// A server whose own certificate is trusted, rather than a CA that signed it, may be called by any name or address.
    pub pinned_by_any_name: bool,
}

/// A certificate and its key, in files in PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate, followed by its intermediate certificates.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
}

/// TLS settings of a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerTls {
    /// The certificate that it presents.
    pub shown: CertificateFiles,
    /// CAs that have to sign the certificates of clients. Without them clients need no certificate.
    pub client_ca: Option<PathBuf>,
    /// Revocation list for the certificates of clients.
    pub revoked: Option<PathBuf>,
    /// Versions and suites.
    pub rules: TlsRules,
}

/// The servers that a client trusts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServerTrust {
    /// Servers with a certificate of these CAs.
    Roots(PathBuf),
    /// Servers with a certificate of the CAs in this PEM text.
    Pem(String),
    /// Servers with a certificate of a CA that the system trusts.
    System,
    /// All servers.
    Anyone,
}

/// TLS settings of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientTls {
    /// The certificate that it presents, if the server asks for one.
    pub shown: Option<CertificateFiles>,
    /// The servers that it trusts.
    pub trust: ServerTrust,
    /// Versions and suites.
    pub rules: TlsRules,
}

fn unusable(path: &Path, source: impl Into<Box<dyn Error + Send + Sync>>) -> TlsError {
    TlsError::File {
        path: path.to_owned(),
        source: source.into(),
    }
}

/// Reads the certificates of a PEM file, of which there is at least one.
///
/// # Errors
/// [`TlsError::File`].
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let certificates = CertificateDer::pem_file_iter(path).and_then(|certs| certs.collect::<Result<Vec<_>, _>>());
    let certificates = certificates.map_err(|error| unusable(path, error))?;
    if certificates.is_empty() {
        return Err(unusable(path, "it contains no certificate"));
    }
    Ok(certificates)
}

/// Reads the certificates of a PEM text, of which there is at least one.
///
/// # Errors
/// [`TlsError::Pem`].
pub fn certificates_in(pem: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
    let certificates = certificates.map_err(|error| TlsError::Pem(error.into()))?;
    if certificates.is_empty() {
        return Err(TlsError::Pem("it contains no certificate".into()));
    }
    Ok(certificates)
}

/// Returns the common name of a certificate's subject, the last one if there are several.
pub fn common_name(shown: &CertificateDer<'_>) -> Option<String> {
    certificate::common_name(&readable(shown))
}

/// Returns the SHA-256 of a certificate, in lower-case hex.
pub fn fingerprint(shown: &CertificateDer<'_>) -> String {
    hex::encode(ring::digest::digest(&ring::digest::SHA256, shown))
}

/// Returns a store of trusted CAs with these certificates.
///
/// # Errors
/// One of them is not valid.
pub fn roots(certificates: Vec<CertificateDer<'static>>) -> Result<Arc<RootCertStore>, rustls::Error> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate)?;
    }
    Ok(Arc::new(roots))
}

fn trusted(path: &Path) -> Result<TrustedCertificates, TlsError> {
    TrustedCertificates::new(certificates(path)?).map_err(|error| unusable(path, error))
}

/// Returns the CAs that the machine trusts.
fn trusted_by_system() -> Result<TrustedCertificates, TlsError> {
    let mut certificates = rustls_native_certs::load_native_certs().certs;
    // Some of the hundreds of certificates there are of unsupported kinds.
    certificates.retain(|certificate| TrustedCertificates::new(vec![certificate.clone()]).is_ok());
    if certificates.is_empty() {
        return Err(TlsError::NoAuthorities);
    }
    Ok(TrustedCertificates::new(certificates)?)
}

/// Returns a verifier of servers for a configuration that somebody else builds. It trusts these certificates.
///
/// # Errors
/// [`TlsError::Certificates`].
pub fn server_verifier(certificates: Vec<CertificateDer<'static>>) -> Result<Arc<dyn ServerCertVerifier>, TlsError> {
    verifier_of(TrustedCertificates::new(certificates)?)
}

fn verifier_of(trusted: TrustedCertificates) -> Result<Arc<dyn ServerCertVerifier>, TlsError> {
    let verifier = ServerCertificateVerifier::of_servers(trusted, AllowedNames::Any, &Arc::new(provider()))?;
    Ok(Arc::new(verifier))
}

/// Returns a verifier as [`server_verifier`] does. It trusts the certificates of a file, also when they are renewed.
///
/// # Errors
/// [`TlsError::File`].
pub fn server_verifier_of(file: PathBuf) -> Result<Arc<dyn ServerCertVerifier>, TlsError> {
    Ok(Arc::new(ReloadingRoots::open(file)?))
}

/// Returns a verifier as [`server_verifier`] does. It trusts the machine's CAs.
///
/// # Errors
/// [`TlsError::NoAuthorities`].
pub fn server_verifier_of_system() -> Result<Arc<dyn ServerCertVerifier>, TlsError> {
    verifier_of(trusted_by_system()?)
}

/// Returns a certificate with its key, both from PEM strings.
///
/// # Errors
/// [`TlsError::Pem`], or [`TlsError::Certificates`] if they do not belong together.
pub fn client_certificate(shown: &str, key: &str) -> Result<CertifiedKey, TlsError> {
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|error| TlsError::Pem(error.into()))?;
    Ok(certified_key(certificates_in(shown)?, key, &provider())?)
}

/// Returns a certificate with its key, if they belong together.
fn certified_key(
    shown: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, rustls::Error> {
    let first = shown.first().ok_or(rustls::Error::NoCertificatesPresented)?;
    let readable = vec![readable(first).into_owned()];
    let mut certified = CertifiedKey::from_der(readable, key, provider)?;
    certified.cert = shown;
    Ok(certified)
}

impl CertificateFiles {
    /// Creates a key and a self-signed certificate for `hosts`, and replaces the files. The certificate never expires if
    /// `valid` is none.
    ///
    /// # Errors
    /// [`TlsError::File`].
    pub fn self_sign(&self, hosts: Vec<String>, valid: Option<Duration>) -> Result<(), TlsError> {
        let mut parameters = rcgen::CertificateParams::new(hosts).map_err(|error| unusable(&self.cert, error))?;
        if let Some(valid) = valid {
            let now = SystemTime::now();
            // A day of grace for clocks that differ.
            parameters.not_before = (now - DAY).into();
            parameters.not_after = (now + valid).into();
        }
        let key = generate_key().map_err(|error| unusable(&self.key, error))?;
        let cert = parameters
            .self_signed(&key)
            .map_err(|error| unusable(&self.cert, error))?;
        // Without its certificate, a key is replaced at the next start.
        durable_file::write(&self.key, key.serialize_pem().as_bytes(), FileReaders::Owner)
            .map_err(|error| unusable(&self.key, error))?;
        durable_file::write(&self.cert, cert.pem().as_bytes(), FileReaders::Everyone)
            .map_err(|error| unusable(&self.cert, error))
    }

    fn read(&self, provider: &CryptoProvider) -> Result<Arc<CertifiedKey>, TlsError> {
        let shown = certificates(&self.cert)?;
        let key = PrivateKeyDer::from_pem_file(&self.key).map_err(|error| match error {
            pem::Error::NoItemsFound => unusable(&self.key, "it contains no private key, or an encrypted one"),
            error => unusable(&self.key, error),
        })?;
        certified_key(shown, key, provider)
            .map(Arc::new)
            .map_err(|error| match error {
                rustls::Error::General(_) => unusable(
                    &self.key,
                    "the key is not supported: use RSA with 2048 bits or more, ECDSA or Ed25519",
                ),
                error => unusable(&self.cert, error),
            })
    }
}

/// Certificates that are read again when their files change.
#[derive(Debug)]
pub struct ReloadingCertificate {
    files: CertificateFiles,
    provider: Arc<CryptoProvider>,
    current: ReloadingValue<Arc<CertifiedKey>>,
}

impl ReloadingCertificate {
    /// Reads the files.
    ///
    /// # Errors
    /// [`TlsError::File`].
    pub fn open(files: CertificateFiles, provider: Arc<CryptoProvider>) -> Result<Self, TlsError> {
        let paths = vec![files.cert.clone(), files.key.clone()];
        let current = ReloadingValue::open(paths, || files.read(&provider))?;
        Ok(Self {
            files,
            provider,
            current,
        })
    }

    /// Returns the last valid content of the files.
    pub fn newest(&self) -> Arc<CertifiedKey> {
        self.current.newest(|| self.files.read(&self.provider))
    }
}

impl ResolvesServerCert for ReloadingCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.newest())
    }
}

impl ResolvesClientCert for ReloadingCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.newest())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl TlsRules {
    fn provider(&self) -> Result<Arc<CryptoProvider>, TlsError> {
        let mut provider = provider();
        if !self.cipher_suites.is_empty() {
            let chosen = |suite: &rustls::SupportedCipherSuite| {
                let name = format!("{:?}", suite.suite());
                // Go does not let programs choose the suites of TLS 1.3, so they are always enabled.
                name.starts_with("TLS13_") || self.cipher_suites.contains(&name)
            };
            provider.cipher_suites.retain(chosen);
            let understood = |given: &&String| {
                let mut known = provider.cipher_suites.iter();
                !known.any(|suite| format!("{:?}", suite.suite()) == **given)
            };
            let unknown: Vec<&String> = self.cipher_suites.iter().filter(understood).collect();
            if unknown.len() == self.cipher_suites.len() {
                return Err(TlsError::CipherSuites(self.cipher_suites.clone()));
            }
            for suite in unknown {
                tracing::warn!(suite, "ignoring a cipher suite that is not supported");
            }
        }
        Ok(Arc::new(provider))
    }

    fn versions(&self) -> &'static [&'static SupportedProtocolVersion] {
        const ONLY_1_2: &[&SupportedProtocolVersion] = &[&rustls::version::TLS12];
        const ONLY_1_3: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];
        match (self.only_1_2, self.only_1_3) {
            (true, _) => ONLY_1_2,
            (false, true) => ONLY_1_3,
            (false, false) => rustls::ALL_VERSIONS,
        }
    }
}

impl ServerTls {
    /// Reads the files. `protocols` are the ALPN names of the protocols over TLS (RFC 7301).
    ///
    /// # Errors
    /// [`TlsError::File`] names the file, [`TlsError::Certificates`] the settings that contradict each other.
    pub fn config(&self, protocols: &[&[u8]]) -> Result<Arc<ServerConfig>, TlsError> {
        let provider = self.rules.provider()?;
        let builder =
            ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(self.rules.versions())?;
        let builder = match &self.client_ca {
            None => builder.with_no_client_auth(),
            Some(path) => {
                let allowed = self.rules.allowed_names.clone();
                let verifier = ClientCertificateVerifier::of_clients(trusted(path)?, None, allowed, &provider);
                let verifier = verifier.map_err(|error| unusable(path, error))?;
                builder.with_client_cert_verifier(match &self.revoked {
                    Some(list) => Arc::new(ReloadingRevocations::open(verifier, list.clone(), provider.clone())?),
                    None => Arc::new(verifier),
                })
            }
        };
        let resolver = ReloadingCertificate::open(self.shown.clone(), provider)?;
        let mut config = builder.with_cert_resolver(Arc::new(resolver));
        if self.revoked.is_some() {
            // A client that resumes a session shows no certificate.
            config.session_storage = Arc::new(NoServerSessionStorage {});
        }
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        Ok(Arc::new(config))
    }
}

/// Returns the configuration of a server that chooses its certificate for each connection. With `client_ca` it asks clients
/// for a certificate of those CAs: it refuses any other, and serves clients that have none.
///
/// # Errors
/// [`TlsError::File`].
pub fn server_with(
    shown: Arc<dyn ResolvesServerCert>,
    client_ca: Option<&Path>,
    protocols: &[&[u8]],
) -> Result<Arc<ServerConfig>, TlsError> {
    let provider = Arc::new(provider());
    let builder = ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions()?;
    let builder = match client_ca {
        None => builder.with_no_client_auth(),
        Some(path) => {
            let verifier = ClientCertificateVerifier::of_clients(trusted(path)?, None, AllowedNames::Any, &provider);
            let mut verifier = verifier.map_err(|error| unusable(path, error))?;
            verifier.is_optional = true;
            builder.with_client_cert_verifier(Arc::new(verifier))
        }
    };
    let mut config = builder.with_cert_resolver(shown);
    config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
    Ok(Arc::new(config))
}

impl ClientTls {
    /// Reads the files. `protocols` are the ALPN names of the protocols that the client offers.
    ///
    /// # Errors
    /// As [`ServerTls::config`], and [`TlsError::NoAuthorities`].
    pub fn config(&self, protocols: &[&[u8]]) -> Result<Arc<ClientConfig>, TlsError> {
        let provider = self.rules.provider()?;
        let builder =
            ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(self.rules.versions())?;
        let trusted = match &self.trust {
            ServerTrust::Roots(path) => Some(trusted(path)?),
            ServerTrust::Pem(pem) => Some(TrustedCertificates::new(certificates_in(pem)?)?),
            ServerTrust::System => Some(trusted_by_system()?),
            ServerTrust::Anyone => None,
        };
        let verifier: Arc<dyn ServerCertVerifier> = match trusted {
            Some(trusted) => {
                let allowed = self.rules.allowed_names.clone();
                let mut verifier = ServerCertificateVerifier::of_servers(trusted, allowed, &provider)?;
                verifier.pinned_by_any_name = self.rules.pinned_by_any_name;
                Arc::new(verifier)
            }
            None => Arc::new(AnyCertificate(provider.clone())),
        };
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = match &self.shown {
            None => builder.with_no_client_auth(),
            Some(files) => {
                builder.with_client_cert_resolver(Arc::new(ReloadingCertificate::open(files.clone(), provider)?))
            }
        };
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        Ok(Arc::new(config))
    }
}

/// Returns the configuration of a client whose files exist only as PEM strings. `shown` has its certificate and key,
/// and `authorities` the CAs that it trusts.
///
/// # Errors
/// [`TlsError::Pem`], or [`TlsError::Certificates`] if the certificate and the key do not belong together.
pub fn client_from_pem(shown: &str, authorities: &str) -> Result<Arc<ClientConfig>, TlsError> {
    let certified = client_certificate(shown, shown)?;
    let config = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(server_verifier(certificates_in(authorities)?)?)
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    Ok(Arc::new(config))
}

/// Accepts every certificate, so that the connection is encrypted, but the server is not authenticated. etcd does the
/// same with certificates that it generated itself.
#[derive(Debug)]
struct AnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(
            message,
            &readable(cert),
            signed,
            &self.0.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(
            message,
            &readable(cert),
            signed,
            &self.0.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// Longest validity of a self-signed certificate, in years: X.509 has no date after the year 9999.
const SELF_SIGNED_YEARS_MAX: u32 = 5_000;

/// Creates a self-signed certificate for `hosts` in `folder`, with its key. Returns the existing one until `years` have
/// passed.
///
/// # Errors
/// [`TlsError::File`].
pub fn self_signed(folder: &Path, hosts: Vec<String>, years: u32) -> Result<CertificateFiles, TlsError> {
    let files = CertificateFiles {
        cert: folder.join("cert.pem"),
        key: folder.join("key.pem"),
    };
    let valid = DAY * 365 * years.clamp(1, SELF_SIGNED_YEARS_MAX);
    // The certificate is written last, so its age is that of the pair.
    let written = fs::metadata(&files.cert).and_then(|found| found.modified());
    let age = written.ok().and_then(|written| written.elapsed().ok());
    if !files.key.exists() || age.is_none_or(|age| age >= valid - DAY) {
        durable_file::create_folder(folder, FileReaders::Everyone).map_err(|error| unusable(folder, error))?;
        files.self_sign(hosts, Some(valid))?;
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_self_signed_certificate_is_made_once_and_serves_both_sides() {
        let dir = tempfile::tempdir().unwrap();
        let made = self_signed(dir.path(), vec!["localhost".to_owned()], 1).unwrap();
        let before = fs::read(&made.cert).unwrap();
        assert_eq!(self_signed(dir.path(), vec!["localhost".to_owned()], 1).unwrap(), made);
        assert_eq!(fs::read(&made.cert).unwrap(), before);
        self_signed(&dir.path().join("for-ever"), Vec::new(), u32::MAX).unwrap();
        let server = ServerTls {
            shown: made.clone(),
            client_ca: Some(made.cert.clone()),
            revoked: None,
            rules: TlsRules::default(),
        };
        assert_eq!(server.config(&[b"h2"]).unwrap().alpn_protocols, [b"h2".to_vec()]);
        let client = ClientTls {
            shown: Some(made.clone()),
            trust: ServerTrust::Anyone,
            rules: TlsRules::default(),
        };
        client.config(&[]).unwrap();
    }

    #[test]
    fn a_renewal_that_ended_after_the_key_starts_again() {
        let dir = tempfile::tempdir().unwrap();
        let made = self_signed(dir.path(), vec!["localhost".to_owned()], 1).unwrap();
        let cert = fs::File::options().write(true).open(&made.cert).unwrap();
        cert.set_modified(SystemTime::now() - DAY * 365).unwrap();
        fs::write(&made.key, rcgen::KeyPair::generate().unwrap().serialize_pem()).unwrap();
        let provider = provider();
        made.read(&provider).unwrap_err();
        self_signed(dir.path(), vec!["localhost".to_owned()], 1).unwrap();
        made.read(&provider).unwrap();
    }

    #[test]
    fn a_client_can_be_configured_from_pem_texts() {
        let dir = tempfile::tempdir().unwrap();
        let made = self_signed(dir.path(), vec!["localhost".to_owned()], 1).unwrap();
        let [cert, key] = [&made.cert, &made.key].map(|path| fs::read_to_string(path).unwrap());
        client_from_pem(&format!("{cert}{key}"), &cert).unwrap();
        for (shown, authorities) in [(&cert, &cert), (&key, &cert), (&format!("{cert}{key}"), &key)] {
            let error = client_from_pem(shown, authorities).unwrap_err();
            assert!(matches!(error, TlsError::Pem(_)), "{error}");
        }
    }

    #[test]
    fn the_error_for_a_missing_or_invalid_file_names_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let made = self_signed(dir.path(), vec!["localhost".to_owned()], 1).unwrap();
        let server = |shown: CertificateFiles, client_ca: Option<PathBuf>| ServerTls {
            shown,
            client_ca,
            revoked: None,
            rules: TlsRules::default(),
        };
        let missing = dir.path().join("missing.pem");
        let no_cert = CertificateFiles {
            cert: missing.clone(),
            ..made.clone()
        };
        for tls in [server(no_cert, None), server(made.clone(), Some(missing))] {
            let error = tls.config(&[]).unwrap_err();
            assert!(error.to_string().contains("missing.pem"), "{error}");
        }
        let error = server(made.clone(), Some(made.key.clone())).config(&[]).unwrap_err();
        assert!(error.to_string().contains("key.pem"), "{error}");
    }

    #[test]
    fn cipher_suites_are_chosen_by_name() {
        let rules = |names: &[&str]| TlsRules {
            cipher_suites: names.iter().map(ToString::to_string).collect(),
            ..TlsRules::default()
        };
        let one = rules(&["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_RSA_WITH_AES_128_CBC_SHA"]);
        let suites = one.provider().unwrap().cipher_suites.clone();
        let old = suites.iter().filter(|suite| suite.tls13().is_none()).count();
        assert_eq!(old, 1);
        let error = rules(&["TLS_RSA_WITH_AES_128_CBC_SHA"]).provider().unwrap_err();
        assert!(error.to_string().contains("TLS_RSA_WITH_AES_128_CBC_SHA"), "{error}");
    }

    #[test]
    fn a_renewed_certificate_is_reloaded() {
        let dir = tempfile::tempdir().unwrap();
        let made = self_signed(dir.path(), vec!["localhost".to_owned()], 1).unwrap();
        let renewed = ReloadingCertificate::open(made.clone(), Arc::new(provider())).unwrap();
        let before = renewed.newest().cert[0].clone();
        fs::remove_file(&made.cert).unwrap();
        self_signed(dir.path(), vec!["localhost".to_owned()], 1).unwrap();
        let after = renewed.newest().cert[0].clone();
        assert_ne!(after, before);
        // A certificate that cannot be read leaves the one before it in use.
        fs::write(&made.cert, "nothing").unwrap();
        assert_eq!(renewed.newest().cert[0], after);
    }

    #[test]
    fn servers_and_clients_present_a_certificate_that_is_moved_in_after_its_key() {
        let dir = tempfile::tempdir().unwrap();
        let [used, next] = ["used", "next"].map(|name| self_signed(&dir.path().join(name), Vec::new(), 1).unwrap());
        let expected = certificates(&next.cert).unwrap();
        let older = fs::File::options().write(true).open(&next.cert).unwrap();
        older.set_modified(SystemTime::now() - DAY).unwrap();
        let of_server = ReloadingCertificate::open(used.clone(), Arc::new(provider())).unwrap();
        let client = ClientTls {
            shown: Some(used.clone()),
            trust: ServerTrust::Anyone,
            rules: TlsRules::default(),
        };
        let client = client.config(&[]).unwrap();
        let shown = || {
            let of_client = client.client_auth_cert_resolver.resolve(&[], &[]).unwrap();
            [of_server.newest(), of_client].map(|shown| shown.cert == expected)
        };
        fs::rename(&next.key, &used.key).unwrap();
        assert_eq!(shown(), [false, false]);
        fs::rename(&next.cert, &used.cert).unwrap();
        assert_eq!(shown(), [true, true]);
    }
}
