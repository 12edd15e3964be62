//! A certificate chain with its private key.

use std::fmt;

use revoada_net::tls::{self, TlsError};
use serde::{Deserialize, Serialize};
use x509_cert::der::Decode as _;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::time::Time;

use crate::names::covers;

/// The most bytes of a chain and its key in PEM.
const PEM_BYTES_MAX: usize = 64 << 10;

/// The reason why a certificate cannot be served.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCertificate {
    /// A field of the Secret is absent, or is not text in base64.
    #[error("{0} is missing, or is not valid base64")]
    Field(&'static str),
    /// The chain and the key are too large.
    #[error("the certificate chain and the key are larger than {} KiB", PEM_BYTES_MAX >> 10)]
    TooLarge,
    /// The chain cannot be parsed.
    #[error("the certificate is not an X.509 certificate in PEM")]
    Chain,
    /// The key cannot be parsed, or is of an unsupported kind.
    #[error("the key is not an unencrypted RSA (2048 to 4096 bits), ECDSA (P-256 or P-384) or Ed25519 key in PEM")]
    Key,
    /// The key belongs to another certificate.
    #[error("the key does not match the first certificate of the chain")]
    KeyMismatch,
}

/// A certificate chain with the key of its first certificate.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyedCertificate {
    /// The certificate and its intermediate certificates, in PEM.
    pub chain: String,
    /// The private key, in PEM.
    pub key: String,
    /// The host names that it is valid for, in lower case.
    pub names: Vec<String>,
    /// The start of its validity, in milliseconds since 1970.
    pub not_before_ms: u64,
    /// The end of its validity, in milliseconds since 1970.
    pub not_after_ms: u64,
}

/// Leaves out the key.
impl fmt::Debug for KeyedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, until) = (self.not_before_ms, self.not_after_ms);
        write!(f, "a certificate for {:?} from {from} until {until}", self.names)
    }
}

fn milliseconds(time: Time) -> u64 {
    time.to_unix_duration().as_secs().saturating_mul(1_000)
}

impl KeyedCertificate {
    /// Parses a chain and its key, both in PEM.
    ///
    /// # Errors
    /// One of them cannot be used, or they do not belong together.
    pub fn parse(chain: String, key: String) -> Result<Self, InvalidCertificate> {
        if chain.len() + key.len() > PEM_BYTES_MAX {
            return Err(InvalidCertificate::TooLarge);
        }
        let certificates = tls::certificates_in(&chain).map_err(|_| InvalidCertificate::Chain)?;
        let first = x509_cert::Certificate::from_der(&certificates[0]).map_err(|_| InvalidCertificate::Chain)?;
        tls::client_certificate(&chain, &key).map_err(|error| match error {
            TlsError::Certificates(rustls::Error::InconsistentKeys(_)) => InvalidCertificate::KeyMismatch,
            TlsError::Certificates(rustls::Error::InvalidCertificate(_)) => InvalidCertificate::Chain,
            _ => InvalidCertificate::Key,
        })?;
        let content = first.tbs_certificate();
        let alternatives = content
            .get_extension::<SubjectAltName>()
            .map_err(|_| InvalidCertificate::Chain)?;
        let names = alternatives.into_iter().flat_map(|(_, names)| names.0);
        let names = names.filter_map(|name| match name {
            GeneralName::DnsName(name) => Some(name.as_str().to_ascii_lowercase()),
            _ => None,
        });
        Ok(Self {
            names: names.collect(),
            not_before_ms: milliseconds(content.validity().not_before),
            not_after_ms: milliseconds(content.validity().not_after),
            chain,
            key,
        })
    }

    pub(crate) fn covers(&self, host: &str) -> bool {
        self.names.iter().any(|name| covers(name, host))
    }

    pub(crate) fn is_valid_at(&self, now_ms: u64) -> bool {
        (self.not_before_ms..self.not_after_ms).contains(&now_ms)
    }

    pub(crate) fn lifetime_ms(&self) -> u64 {
        self.not_after_ms.saturating_sub(self.not_before_ms)
    }
}
