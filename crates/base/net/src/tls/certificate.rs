//! Reads what webpki does not show of a certificate, and lets it read those of X.509 v1.
//!
//! webpki parses version 3 alone. A certificate of version 1 has no extensions, so it is read as one of version 3 without
//! extensions, which webpki accepts as a leaf and never between a leaf and a root. Its signature covers the original bytes:
//! [`SignatureOfEitherVersion`] restores them. Rejected: building paths here, for one missing number.

use rustls::CertificateError;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm, UnixTime,
};
use x509_cert::der::asn1::{AnyRef, BmpString, ObjectIdentifier};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::oid::db::rfc5280::ANY_EXTENDED_KEY_USAGE;
use x509_cert::der::{self, Decode, Encode, Reader as _, SliceReader, Tag, Tagged as _};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAltName};
use x509_cert::time::Time;

/// The field `version` of a certificate of version 3 (RFC 5280 §4.1.2.1). Version 1 omits it.
const VERSION_3: &[u8] = &[0xa0, 3, 2, 1, 2];
/// Number of fields without a version and extensions.
const FIELDS: usize = 6;

/// Returns the encoded elements of a SEQUENCE.
pub(super) fn elements(sequence: &[u8]) -> der::Result<Vec<&[u8]>> {
    let sequence = AnyRef::from_der(sequence)?;
    sequence.tag().assert_eq(Tag::Sequence)?;
    let mut reader = SliceReader::new(sequence.value())?;
    let mut elements = Vec::new();
    while !reader.is_finished() {
        elements.push(reader.tlv_bytes()?);
    }
    Ok(elements)
}

/// Returns a SEQUENCE of encoded elements.
pub(super) fn sequence(elements: &[&[u8]]) -> der::Result<Vec<u8>> {
    AnyRef::new(Tag::Sequence, &elements.concat())?.to_der()
}

/// Returns the encoded serial numbers in a revocation list (RFC 5280 §5.1).
pub(super) fn revoked_serials(list: &[u8]) -> der::Result<Vec<Vec<u8>>> {
    let has =
        |element: &[u8], tags: &[Tag]| AnyRef::from_der(element).is_ok_and(|element| tags.contains(&element.tag()));
    let signed = elements(list)?.into_iter().next().unwrap_or_default();
    // The revoked certificates follow one or two times.
    let fields = elements(signed)?.into_iter();
    let mut times = fields.skip_while(|field| !has(field, &[Tag::UtcTime, Tag::GeneralizedTime]));
    let revoked = times.find(|field| has(field, &[Tag::Sequence]));
    let revoked = revoked.map(elements).transpose()?.unwrap_or_default();
    let serial = |revoked: &[u8]| Ok(elements(revoked)?.first().copied().unwrap_or_default().to_vec());
    revoked.into_iter().map(serial).collect()
}

/// Returns a certificate of version 1 as one of version 3, and none for all others.
fn promoted(certificate: &[u8]) -> Option<Vec<u8>> {
    let parts = elements(certificate).ok()?;
    let (signed, signature) = parts.split_first()?;
    let mut fields = elements(signed).ok()?;
    if fields.len() != FIELDS {
        return None;
    }
    fields.insert(0, VERSION_3);
    let signed = sequence(&fields).ok()?;
    sequence(&[&[&*signed], signature].concat()).ok()
}

/// Returns a certificate in the form that webpki parses.
pub(super) fn readable<'a>(certificate: &'a CertificateDer<'_>) -> CertificateDer<'a> {
    promoted(certificate).map_or_else(|| CertificateDer::from(certificate.as_ref()), CertificateDer::from)
}

/// An algorithm that also accepts the signature of a certificate of version 1 that [`readable`] returned.
#[derive(Debug)]
pub(super) struct SignatureOfEitherVersion(pub &'static dyn SignatureVerificationAlgorithm);

impl SignatureVerificationAlgorithm for SignatureOfEitherVersion {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        self.0.verify_signature(key, message, signature).or_else(|invalid| {
            let fields = elements(message).map_err(|_| invalid)?;
            match fields.split_first() {
                Some((&VERSION_3, fields)) if fields.len() == FIELDS => {
                    let original = sequence(fields).map_err(|_| invalid)?;
                    self.0.verify_signature(key, &original, signature)
                }
                _ => Err(invalid),
            }
        })
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}

/// The fields of a certificate that decide what it may be used for.
pub(super) struct CertificateFields<'a> {
    is_version_1: bool,
    /// The encoded serial number.
    pub serial: &'a [u8],
    validity: &'a [u8],
    extensions: Vec<Extension>,
}

impl<'a> CertificateFields<'a> {
    pub fn read(certificate: &'a [u8]) -> Result<Self, CertificateError> {
        Self::parse(certificate).map_err(|_| CertificateError::BadEncoding)
    }

    fn parse(certificate: &'a [u8]) -> der::Result<Self> {
        let invalid = || der::Error::from(der::ErrorKind::Failed);
        let signed = *elements(certificate)?.first().ok_or_else(invalid)?;
        let mut fields = elements(signed)?;
        let is_version_1 = fields.len() == FIELDS;
        if !is_version_1 {
            fields.remove(0);
        }
        let [serial, _, _, validity, _, _, rest @ ..] = &*fields else {
            return Err(invalid());
        };
        // The extensions are the last field. The two optional ones before them identify nobody today.
        let extensions = match rest.last().map(|last| AnyRef::from_der(last)).transpose()? {
            Some(last) => Vec::<Extension>::from_der(last.value())?,
            None => Vec::new(),
        };
        Ok(Self {
            is_version_1,
            serial,
            validity,
            extensions,
        })
    }

    fn extension<T: for<'d> Decode<'d, Error = der::Error> + AssociatedOid>(&self) -> der::Result<Option<T>> {
        let found = self.extensions.iter().find(|extension| extension.extn_id == T::OID);
        found.map(|found| T::from_der(found.extn_value.as_bytes())).transpose()
    }

    /// Returns true if the certificate may sign others. webpki asks this of intermediate certificates, and not of roots.
    pub fn is_issuer(&self) -> bool {
        let signs = self
            .extension::<KeyUsage>()
            .map(|usage| usage.is_none_or(|usage| usage.key_cert_sign()));
        let is_ca = self
            .extension::<BasicConstraints>()
            .map(|basic| basic.is_some_and(|basic| basic.ca));
        self.is_version_1 || (signs == Ok(true) && is_ca == Ok(true))
    }

    /// Checks the validity period and the purpose of a leaf.
    pub fn check(&self, now: UnixTime, purpose: ObjectIdentifier) -> Result<(), CertificateError> {
        let invalid = |_| CertificateError::BadEncoding;
        let times = elements(self.validity).map_err(invalid)?;
        let times = times
            .into_iter()
            .map(Time::from_der)
            .collect::<Result<Vec<_>, _>>()
            .map_err(invalid)?;
        let [not_before, not_after] = times[..] else {
            return Err(CertificateError::BadEncoding);
        };
        if now.as_secs() < not_before.to_unix_duration().as_secs() {
            return Err(CertificateError::NotValidYet);
        }
        if now.as_secs() > not_after.to_unix_duration().as_secs() {
            return Err(CertificateError::Expired);
        }
        match self.extension::<ExtendedKeyUsage>().map_err(invalid)? {
            Some(ExtendedKeyUsage(purposes))
                if !purposes.contains(&purpose) && !purposes.contains(&ANY_EXTENDED_KEY_USAGE) =>
            {
                Err(CertificateError::InvalidPurpose)
            }
            _ => Ok(()),
        }
    }

    /// Returns true if the certificate has exactly this DNS name; case does not matter.
    pub fn has_dns_name(&self, name: &str) -> bool {
        let names = self.extension::<SubjectAltName>().ok().flatten();
        names.into_iter().flat_map(|names| names.0).any(|found| match found {
            GeneralName::DnsName(found) => found.as_str().eq_ignore_ascii_case(name),
            _ => false,
        })
    }
}

/// Returns the common name of the subject of a certificate that [`readable`] returned: as in Go, the last one.
///
/// It decodes nothing else. `x509_cert::Certificate` refuses some certificates that the verifier accepts, such as those with a
/// long serial number or an attribute of a rare type.
pub(super) fn common_name(certificate: &[u8]) -> Option<String> {
    let signed = *elements(certificate).ok()?.first()?;
    let [_version, _serial, _algorithm, _issuer, _validity, subject, ..] = elements(signed).ok()?[..] else {
        return None;
    };
    let mut last = None;
    for set in Vec::<AnyRef<'_>>::from_der(subject).ok()? {
        let mut attributes = SliceReader::new(set.value()).ok()?;
        while !attributes.is_finished() {
            let mut attribute = SliceReader::new(AnyRef::decode(&mut attributes).ok()?.value()).ok()?;
            if ObjectIdentifier::decode(&mut attribute) == Ok(COMMON_NAME) {
                last = Some(AnyRef::decode(&mut attribute).ok()?);
            }
        }
    }
    let name = last?;
    match name.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::TeletexString | Tag::Ia5String => {
            String::from_utf8(name.value().to_vec()).ok()
        }
        Tag::BmpString => Some(name.decode_as::<BmpString>().ok()?.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORGANIZATION: u8 = 10;
    const NAME: u8 = 3;

    /// Returns the common name of a certificate whose subject has these attributes: each an arc below 2.5.4, a tag and a value.
    fn name_among(attributes: &[(u8, u8, &[u8])]) -> Option<String> {
        let set = |(arc, tag, value): &(u8, u8, &[u8])| {
            let attribute = sequence(&[&[6, 3, 0x55, 4, *arc], &[*tag, value.len() as u8], value]).unwrap();
            AnyRef::new(Tag::Set, &attribute).unwrap().to_der().unwrap()
        };
        let subject = sequence(&[&attributes.iter().flat_map(set).collect::<Vec<u8>>()]).unwrap();
        let issuer = sequence(&[&set(&(NAME, 0x0c, b"the issuer"))]).unwrap();
        let (serial, empty) = ([&[2, 30][..], &[1; 30]].concat(), sequence(&[]).unwrap());
        let version_1 = sequence(&[&serial, &empty, &issuer, &empty, &subject, &empty]).unwrap();
        common_name(&readable(&sequence(&[&version_1, &empty]).unwrap().into()))
    }

    #[test]
    fn the_common_name_is_the_last_one_of_the_subject_whatever_else_that_has() {
        let universal_string = (ORGANIZATION, 0x1c, &b"\0\0\0a"[..]);
        let names = [(NAME, 0x0c, &b"root"[..]), (NAME, 0x13, b"eve"), universal_string];
        assert_eq!(name_among(&names).as_deref(), Some("eve"));
        assert_eq!(name_among(&[(ORGANIZATION, 0x0c, b"root")]), None);
    }

    #[test]
    fn a_common_name_is_decoded_by_its_type() {
        assert_eq!(name_among(&[(NAME, 0x1e, b"\0e\0v\0e")]).as_deref(), Some("eve"));
        assert_eq!(
            name_among(&[(NAME, 0x1e, b"root")]).as_deref(),
            Some("\u{726f}\u{6f74}")
        );
        assert_eq!(name_among(&[(NAME, 0x0c, b"root"), (NAME, 0x04, b"root")]), None);
    }
}
