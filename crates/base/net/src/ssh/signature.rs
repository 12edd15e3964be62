//! The signature format SSHSIG (`PROTOCOL.sshsig` of OpenSSH), and the verification of each algorithm.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA256, SHA512, digest};
use ring::signature::{self as algorithms, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};

use super::wire::{SshReader, padded, strings};
use super::{ED25519, P256, P384, RSA, SK_ED25519, SK_P256, SshError, SshPublicKey, unsupported};

const MAGIC: &[u8] = b"SSHSIG";
const VERSION: u32 = 1;
/// The flag by which a security key reports a touch.
const USER_PRESENT: u8 = 1;

/// Signs bytes, and returns the signature as SSH encodes it.
type SignsBytes<'a> = &'a dyn Fn(&[u8]) -> Result<Vec<u8>, SshError>;

/// Returns the bytes that the key signs for a message.
fn signed_data(namespace: &str, hash: &[u8], message: &[u8]) -> Result<Vec<u8>, SshError> {
    let hashed = match hash {
        b"sha256" => digest(&SHA256, message),
        b"sha512" => digest(&SHA512, message),
        other => return Err(unsupported(other)),
    };
    Ok([MAGIC, &strings(&[namespace.as_bytes(), b"", hash, hashed.as_ref()])].concat())
}

pub(super) fn sign(
    key: &SshPublicKey,
    namespace: &str,
    message: &[u8],
    by: SignsBytes<'_>,
) -> Result<String, SshError> {
    let signature = by(&signed_data(namespace, b"sha512", message)?)?;
    let fields = strings(&[&key.blob, namespace.as_bytes(), b"", b"sha512", &signature]);
    Ok(STANDARD.encode([MAGIC, &VERSION.to_be_bytes(), &fields].concat()))
}

/// Verifies a signature in base64, and returns the key that made it. The caller decides whether it trusts that key.
pub fn verify(encoded: &str, namespace: &str, message: &[u8]) -> Result<SshPublicKey, SshError> {
    let blob = STANDARD.decode(encoded).map_err(|_| SshError::Format)?;
    let mut reader = SshReader(&blob);
    if reader.bytes(MAGIC.len())? != MAGIC || reader.uint32()? != VERSION {
        return Err(SshError::Format);
    }
    let key = SshPublicKey::from_blob(reader.string()?)?;
    if reader.string()? != namespace.as_bytes() {
        return Err(SshError::Namespace);
    }
    let (_reserved, hash, signature) = (reader.string()?, reader.string()?, reader.string()?);
    reader.end()?;
    verify_data(&key, &signed_data(namespace, hash, message)?, signature)?;
    Ok(key)
}

fn verify_data(key: &SshPublicKey, data: &[u8], signature: &[u8]) -> Result<(), SshError> {
    let (mut fields, mut signature) = (SshReader(&key.blob), SshReader(signature));
    fields.string()?;
    let (algorithm, value) = (signature.string()?, signature.string()?);
    if key.algorithm == RSA {
        let (e, n) = (fields.number()?, fields.number()?);
        fields.end().and(signature.end())?;
        return verify_rsa(RsaPublicKeyComponents { n, e }, algorithm, data, value);
    }
    if algorithm != key.algorithm.as_bytes() {
        return Err(SshError::Mismatch);
    }
    let (verifier, value): (&'static dyn VerificationAlgorithm, _) = match key.algorithm {
        ED25519 | SK_ED25519 => (&algorithms::ED25519, value.to_vec()),
        P256 | SK_P256 => (&algorithms::ECDSA_P256_SHA256_FIXED, fixed(value, 32)?),
        P384 => (&algorithms::ECDSA_P384_SHA384_FIXED, fixed(value, 48)?),
        _ => return Err(unsupported(algorithm)),
    };
    if matches!(key.algorithm, P256 | P384 | SK_P256) {
        // The name of the curve, which the algorithm implies.
        fields.string()?;
    }
    let point = fields.string()?;
    let mut data = data.to_vec();
    if matches!(key.algorithm, SK_ED25519 | SK_P256) {
        // `PROTOCOL.u2f`: the device signs its application, a byte of flags, a counter, and the data.
        let (application, flags_and_counter) = (fields.string()?, signature.bytes(5)?);
        // sshd demands the touch too, by default.
        if flags_and_counter[0] & USER_PRESENT == 0 {
            return Err(SshError::NotTouched);
        }
        let (application, hashed) = (digest(&SHA256, application), digest(&SHA256, &data));
        data = [application.as_ref(), flags_and_counter, hashed.as_ref()].concat();
    }
    fields.end().and(signature.end())?;
    let verified = UnparsedPublicKey::new(verifier, point).verify(&data, &value);
    verified.map_err(|_| SshError::Mismatch)
}

/// Verifies a signature of RFC 8332. Those with SHA-1 are refused.
fn verify_rsa(key: RsaPublicKeyComponents<&[u8]>, algorithm: &[u8], data: &[u8], value: &[u8]) -> Result<(), SshError> {
    let bits = key.n.len() * 8 - key.n.first().map_or(0, |first| first.leading_zeros() as usize);
    if !(2048..=8192).contains(&bits) {
        return Err(SshError::RsaBits(bits));
    }
    let parameters = match algorithm {
        b"rsa-sha2-256" => &algorithms::RSA_PKCS1_2048_8192_SHA256,
        b"rsa-sha2-512" => &algorithms::RSA_PKCS1_2048_8192_SHA512,
        other => return Err(unsupported(other)),
    };
    let verified = key.verify(parameters, data, &padded(value, key.n.len())?);
    verified.map_err(|_| SshError::Mismatch)
}

/// Converts the two numbers of an ECDSA signature (RFC 5656, section 3.1.2) to `length` bytes each.
fn fixed(value: &[u8], length: usize) -> Result<Vec<u8>, SshError> {
    let mut reader = SshReader(value);
    let numbers = [padded(reader.number()?, length)?, padded(reader.number()?, length)?];
    reader.end()?;
    Ok(numbers.concat())
}

#[cfg(test)]
mod tests {
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _};

    use super::super::wire::mpint;
    use super::*;

    /// Signs as a security key does.
    fn by_device(algorithm: &str, flags: u8) -> String {
        let random = SystemRandom::new();
        let edwards = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
        let nist = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
        let nist = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, nist.as_ref(), &random).unwrap();
        let name = algorithm.as_bytes();
        let blob = match algorithm {
            SK_ED25519 => strings(&[name, edwards.public_key().as_ref(), b"ssh:"]),
            _ => strings(&[name, b"nistp256", nist.public_key().as_ref(), b"ssh:"]),
        };
        let trailer = [flags, 0, 0, 0, 9];
        let device = |data: &[u8]| {
            let data = [
                digest(&SHA256, b"ssh:").as_ref(),
                &trailer,
                digest(&SHA256, data).as_ref(),
            ]
            .concat();
            let value = match algorithm {
                SK_ED25519 => edwards.sign(&data).as_ref().to_vec(),
                _ => nist
                    .sign(&random, &data)
                    .unwrap()
                    .as_ref()
                    .chunks(32)
                    .flat_map(mpint)
                    .collect(),
            };
            Ok([&strings(&[name, &value])[..], &trailer].concat())
        };
        sign(&SshPublicKey::from_blob(&blob).unwrap(), "test", b"hello", &device).unwrap()
    }

    #[test]
    fn a_security_key_signs_one_message_in_one_namespace_after_a_touch() {
        for algorithm in [SK_ED25519, SK_P256] {
            let signature = by_device(algorithm, USER_PRESENT);
            assert_eq!(verify(&signature, "test", b"hello").unwrap().algorithm, algorithm);
            assert!(matches!(verify(&signature, "test", b"hullo"), Err(SshError::Mismatch)));
            assert!(matches!(verify(&signature, "git", b"hello"), Err(SshError::Namespace)));
            let untouched = verify(&by_device(algorithm, 0), "test", b"hello");
            assert!(matches!(untouched, Err(SshError::NotTouched)));
        }
    }

    #[test]
    fn a_signature_that_is_cut_longer_or_changed_is_refused() {
        let blob = STANDARD.decode(by_device(SK_ED25519, USER_PRESENT)).unwrap();
        let is_refused = |blob: &[u8]| verify(&STANDARD.encode(blob), "test", b"hello").is_err();
        for at in 0..blob.len() {
            let mut changed = blob.clone();
            changed[at] ^= 0x10;
            assert!(is_refused(&blob[..at]) && is_refused(&changed), "{at}");
        }
        assert!(is_refused(&[&blob[..], &[0]].concat()));
    }

    #[test]
    fn short_rsa_keys_and_sha_1_are_refused() {
        let refusal = |bytes: usize, algorithm: &str| {
            let blob = [strings(&[RSA.as_bytes()]), mpint(&[1, 0, 1]), mpint(&vec![0xff; bytes])].concat();
            let key = SshPublicKey::from_blob(&blob).unwrap();
            verify_data(&key, b"hello", &strings(&[algorithm.as_bytes(), &[1]])).unwrap_err()
        };
        assert!(matches!(refusal(128, "rsa-sha2-512"), SshError::RsaBits(1024)));
        assert!(matches!(refusal(256, "ssh-rsa"), SshError::Algorithm(_)));
    }
}
