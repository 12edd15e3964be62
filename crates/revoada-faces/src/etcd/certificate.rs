//! The common name in a client's certificate, which logs the client in if that is enabled (etcd: `AuthInfoFromTLS`).
//!
//! The listener that terminated TLS has verified the certificate. This module only reads it up to the subject (RFC 5280
//! §4.1), and checks DER's lengths. Rejected: a parser for whole certificates, which is too much for one field.

use std::sync::Arc;

/// The common name of a connection's client, in the extensions of each of its requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateName(pub Arc<str>);

const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const OBJECT: u8 = 0x06;
/// The version, which the first version leaves out.
const VERSION: u8 = 0xa0;
/// UTF-8, printable, Teletex and IA5 strings: the types with at least one byte per character.
const TEXTS: [u8; 4] = [0x0c, 0x13, 0x14, 0x16];
/// `id-at-commonName`, 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];

impl CertificateName {
    /// Reads the common name of the subject in a DER certificate, the last one if there are several. Returns `None` if
    /// there is none, or the certificate is invalid.
    pub fn of(certificate: &[u8]) -> Option<Self> {
        let (whole, _) = expect(certificate, SEQUENCE)?;
        let (mut fields, _) = expect(whole, SEQUENCE)?;
        if fields.first() == Some(&VERSION) {
            fields = element(fields)?.2;
        }
        // The serial number, the signature's algorithm, the issuer, the validity.
        for _ in 0..4 {
            fields = element(fields)?.2;
        }
        let (mut names, _) = expect(fields, SEQUENCE)?;
        let mut found = None;
        while !names.is_empty() {
            let (mut set, rest) = expect(names, SET)?;
            names = rest;
            while !set.is_empty() {
                let (attribute, rest) = expect(set, SEQUENCE)?;
                set = rest;
                let (kind, value) = expect(attribute, OBJECT)?;
                let (tag, text, _) = element(value)?;
                if kind == COMMON_NAME && TEXTS.contains(&tag) {
                    found = Some(std::str::from_utf8(text).ok()?);
                }
            }
        }
        found.map(|name| Self(name.into()))
    }
}

/// Splits off the first element: returns its tag, its content, and the rest.
fn element(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&tag, rest) = der.split_first()?;
    let (&first, mut rest) = rest.split_first()?;
    let mut length = usize::from(first);
    if first >= 0x80 {
        let digits = usize::from(first & 0x7f);
        // Zero digits mean the indefinite form, which DER forbids; four are enough for any certificate.
        if !(1..=4).contains(&digits) {
            return None;
        }
        let (number, behind) = rest.split_at_checked(digits)?;
        length = number.iter().fold(0, |length, digit| length << 8 | usize::from(*digit));
        rest = behind;
    }
    let (content, behind) = rest.split_at_checked(length)?;
    Some((tag, content, behind))
}

/// Splits off the first element, which must have this tag: returns its content, and the rest.
fn expect(der: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    let (found, content, rest) = element(der)?;
    (found == tag).then_some((content, rest))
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
