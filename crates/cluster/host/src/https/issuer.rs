//! Keys that sign certificates: those of CAs and of nodes' issuers. All keys are ECDSA P-256, which every browser accepts.

use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData as _,
};
use revoada_core::limits;
use revoada_core::timestamp::milliseconds;

/// Number of hex digits of a key's digest in the name of its certificates.
const NAME_DIGITS: usize = 16;

/// A key that signs certificates. Its name follows from the key, so all certificates for it have the same subject.
pub(super) struct CertificateSigner {
    key: KeyPair,
    parameters: CertificateParams,
}

/// A server's certificate and its key, in PEM.
pub(super) struct IssuedCertificate {
    pub certificate: String,
    pub key: String,
}

/// Returns a new private key, in PEM.
pub(super) fn new_key() -> Result<String, rcgen::Error> {
    Ok(revoada_net::tls::generate_key()?.serialize_pem())
}

/// Returns the time for milliseconds since 1970.
fn time_of(ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(ms)
}

/// Returns parameters with this name, valid from 1975 to 4096: whatever the clock of the signing machine shows.
fn named(name: String) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.use_authority_key_identifier_extension = true;
    parameters
}

impl CertificateSigner {
    /// Reads the key of a cluster's CA.
    pub fn of_cluster(key: &str, valid_until_ms: u64) -> Result<Self, rcgen::Error> {
        let mut signer = Self::parse(key, "revoada cluster ", BasicConstraints::Unconstrained)?;
        signer.parameters.not_after = time_of(valid_until_ms).into();
        Ok(signer)
    }

    /// Reads the key of a node's issuer, which signs no other issuers.
    pub fn of_node(key: &str) -> Result<Self, rcgen::Error> {
        Self::parse(key, revoada_net::tls::NODE_ISSUER, BasicConstraints::Constrained(0))
    }

    fn parse(key: &str, name: &str, below: BasicConstraints) -> Result<Self, rcgen::Error> {
        let key = KeyPair::from_pem(key)?;
        let digest = blake3::hash(key.der_bytes()).to_hex();
        let mut parameters = named(format!("{name}{}", &digest[..NAME_DIGITS]));
        parameters.is_ca = IsCa::Ca(below);
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        Ok(Self { key, parameters })
    }

    /// Returns a certificate for another signer or for this one, in PEM.
    pub fn certify(&self, subject: &Self) -> Result<String, rcgen::Error> {
        self.sign(&subject.parameters, &subject.key)
    }

    /// Issues a certificate for a server with these names, and a new key. Without `now_ms` it never expires.
    pub fn issue(&self, names: &[String], now_ms: Option<u64>) -> Result<IssuedCertificate, rcgen::Error> {
        let mut parameters = named("revoada API".to_owned());
        parameters.subject_alt_names = CertificateParams::new(names)?.subject_alt_names;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        if let Some(now_ms) = now_ms {
            // webpki reads no time before 1970.
            let from_ms = now_ms.saturating_sub(milliseconds(limits::HTTPS_CERTIFICATE_BACKDATED));
            parameters.not_before = time_of(from_ms).into();
            parameters.not_after = (time_of(now_ms) + limits::HTTPS_CERTIFICATE_VALID).into();
        }
        let key = revoada_net::tls::generate_key()?;
        Ok(IssuedCertificate {
            certificate: self.sign(&parameters, &key)?,
            key: key.serialize_pem(),
        })
    }

    fn sign(&self, subject: &CertificateParams, key: &KeyPair) -> Result<String, rcgen::Error> {
        let issuer = Issuer::from_params(&self.parameters, &self.key);
        Ok(subject.signed_by(key, &issuer)?.pem())
    }
}
