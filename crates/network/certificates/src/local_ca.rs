//! The local CA, which certifies private names.
//!
//! People install its root in their browsers, so name constraints keep it from certifying anything but the private domains.
//! Rejected: the CA of the HTTPS API. That one is replaced whenever a node is removed.

use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints, PublicKeyData as _,
};
use serde::{Deserialize, Serialize};

use crate::{InvalidCertificate, KeyedCertificate, PRIVATE_DOMAINS};

const DAY_MS: u64 = 86_400_000;
const ROOT_VALID_MS: u64 = 30 * 365 * DAY_MS;
const CERTIFICATE_VALID_MS: u64 = 90 * DAY_MS;
/// Certificates are valid from this long before their issue, for clients whose clocks are behind.
const BACKDATED_MS: u64 = DAY_MS;
/// Number of hex digits of the key's digest in the root's name, which tell the CAs of two clusters apart.
const NAME_DIGITS: usize = 12;

/// The local CA could not sign a certificate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SigningError {
    #[error(transparent)]
    Sign(#[from] rcgen::Error),
    #[error(transparent)]
    Invalid(#[from] InvalidCertificate),
}

/// The local CA as it is stored. Both parts are in PEM.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct LocalCa {
    pub root: String,
    key: String,
    /// Number of the CAs that it has replaced.
    #[serde(default, skip_serializing_if = "crate::record::is_first_generation")]
    pub generation: u32,
}

fn parameters(name: String, now_ms: u64, valid_ms: u64) -> CertificateParams {
    let time = |ms| SystemTime::UNIX_EPOCH + Duration::from_millis(ms);
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.use_authority_key_identifier_extension = true;
    parameters.not_before = time(now_ms.saturating_sub(BACKDATED_MS)).into();
    parameters.not_after = time(now_ms + valid_ms).into();
    parameters
}

fn root_parameters(key: &KeyPair, now_ms: u64) -> CertificateParams {
    let digest = blake3::hash(key.der_bytes()).to_hex();
    let name = format!("revoada local CA {}", &digest[..NAME_DIGITS]);
    let mut root = parameters(name, now_ms, ROOT_VALID_MS);
    root.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    root.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    root.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let domains = PRIVATE_DOMAINS.map(|domain| GeneralSubtree::DnsName(domain.to_owned()));
    let addresses = [CidrSubnet::V4([0; 4], [0; 4]), CidrSubnet::V6([0; 16], [0; 16])];
    root.name_constraints = Some(NameConstraints {
        permitted_subtrees: domains.into(),
        excluded_subtrees: addresses.map(GeneralSubtree::IpAddress).into(),
    });
    root
}

impl LocalCa {
    pub fn create(now_ms: u64) -> Result<Self, SigningError> {
        let key = revoada_net::tls::generate_key()?;
        Ok(Self {
            root: root_parameters(&key, now_ms).self_signed(&key)?.pem(),
            key: key.serialize_pem(),
            generation: 0,
        })
    }

    /// Issues a certificate with a new key.
    pub fn issue(&self, host: &str, now_ms: u64) -> Result<KeyedCertificate, SigningError> {
        // The common name is limited to 64 characters, so the host is only among the alternative names.
        let mut server = parameters("revoada ingress".to_owned(), now_ms, CERTIFICATE_VALID_MS);
        server.subject_alt_names = CertificateParams::new([host.to_owned()])?.subject_alt_names;
        server.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let (root_key, key) = (KeyPair::from_pem(&self.key)?, revoada_net::tls::generate_key()?);
        let issuer = Issuer::new(root_parameters(&root_key, now_ms), root_key);
        let chain = server.signed_by(&key, &issuer)?.pem();
        Ok(KeyedCertificate::parse(chain, key.serialize_pem())?)
    }
}

#[cfg(test)]
mod tests {
    use revoada_net::tls;
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::{ServerName, UnixTime};

    use super::*;

    #[test]
    fn a_client_that_trusts_the_root_accepts_only_private_names() {
        let now_ms = 20_000 * DAY_MS;
        let ca = LocalCa::create(now_ms).unwrap();
        let roots = tls::roots(tls::certificates_in(&ca.root).unwrap()).unwrap();
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, tls::provider().into());
        let verifier = verifier.build().unwrap();
        let accepts = |certified: &str, host: &'static str| {
            let chain = tls::certificates_in(&ca.issue(certified, now_ms).unwrap().chain).unwrap();
            let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms));
            let host = ServerName::try_from(host).unwrap();
            verifier.verify_server_cert(&chain[0], &[], &host, &[], now).is_ok()
        };
        assert!(accepts("web.shop.localhost", "web.shop.localhost"));
        assert!(accepts("*.lab.home.arpa", "nas.lab.home.arpa"));
        assert!(!accepts("bank.example.org", "bank.example.org"));
        assert!(!accepts("192.0.2.1", "192.0.2.1"));
    }
}
