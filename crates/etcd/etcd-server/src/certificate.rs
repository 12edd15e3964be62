//! The common name in a client's certificate, which logs the client in if that is enabled (etcd: `AuthInfoFromTLS`).
//!
//! The listener that terminated TLS has verified the certificate.

use std::sync::Arc;

/// The common name of a connection's client, in the extensions of each of its requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateName(pub Arc<str>);

impl CertificateName {
    /// Reads the common name of the subject in a DER certificate, the last one if there are several. Returns `None` if
    /// there is none, or the certificate is invalid.
    pub fn of(certificate: &[u8]) -> Option<Self> {
        revoada_net::tls::common_name(&certificate.into()).map(|name| Self(name.into()))
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    fn certificate(names: &[(DnType, &str)]) -> Vec<u8> {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        for (kind, name) in names {
            params.distinguished_name.push(kind.clone(), *name);
        }
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().der().to_vec()
    }

    #[test]
    fn only_the_subjects_common_name_is_read_from_a_certificate() {
        let named = certificate(&[
            (DnType::OrganizationName, "an organization"),
            (DnType::CommonName, "root"),
            (DnType::CountryName, "CH"),
        ]);
        assert_eq!(CertificateName::of(&named), Some(CertificateName("root".into())));
        let nameless = certificate(&[(DnType::OrganizationName, "root")]);
        assert_eq!(CertificateName::of(&nameless), None);
        for length in 0..named.len() {
            drop(CertificateName::of(&named[..length]));
        }
        assert_eq!(CertificateName::of(&[]), None);
        assert_eq!(CertificateName::of(&[0x30, 0x80, 0, 0]), None, "the indefinite form");
    }
}
