//! The cryptography of all TLS connections: ring's, and keys of P-521, which ring lacks and Go's programs use.
//!
//! etcd creates such keys for `--auto-tls`. Rejected: aws-lc, which has them, for a C build of several minutes.

use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use p521::ecdsa::{DerSignature, VerifyingKey};
use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
    alg_id,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{SignatureAlgorithm, SignatureScheme};
use sha2::{Digest as _, Sha256, Sha384, Sha512};

use super::certificate::SignatureOfEitherVersion;

/// Signatures by keys of P-521, over a digest.
#[derive(Debug)]
struct P521Signature {
    id: AlgorithmIdentifier,
    digest: fn(&[u8]) -> Vec<u8>,
}

static P521_SHA512: P521Signature = P521Signature {
    id: alg_id::ECDSA_SHA512,
    digest: |message| Sha512::digest(message).to_vec(),
};
static P521_SHA384: P521Signature = P521Signature {
    id: alg_id::ECDSA_SHA384,
    digest: |message| Sha384::digest(message).to_vec(),
};
// The one that openssl uses for certificates by default.
static P521_SHA256: P521Signature = P521Signature {
    id: alg_id::ECDSA_SHA256,
    digest: |message| Sha256::digest(message).to_vec(),
};

impl SignatureVerificationAlgorithm for P521Signature {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let key = VerifyingKey::from_sec1_bytes(key).map_err(|_| InvalidSignature)?;
        let signature = DerSignature::from_bytes(signature).map_err(|_| InvalidSignature)?;
        let digest = (self.digest)(message);
        key.verify_prehash(&digest, &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.id
    }
}

type Algorithms = Vec<&'static dyn SignatureVerificationAlgorithm>;

/// Signatures of certificates.
static OF_CERTIFICATES: LazyLock<Vec<SignatureOfEitherVersion>> = LazyLock::new(|| {
    let of_ring = ring_provider().signature_verification_algorithms.all;
    let of_p521: [&dyn SignatureVerificationAlgorithm; 3] = [&P521_SHA512, &P521_SHA384, &P521_SHA256];
    of_ring
        .iter()
        .copied()
        .chain(of_p521)
        .map(SignatureOfEitherVersion)
        .collect()
});
static ALL: LazyLock<Algorithms> = LazyLock::new(|| {
    OF_CERTIFICATES
        .iter()
        .map(|algorithm| algorithm as &dyn SignatureVerificationAlgorithm)
        .collect()
});

/// Signatures of handshakes. A scheme of TLS 1.2 fixes the digest and not the curve (RFC 8422 §5.1.1), and one of TLS 1.3
/// uses the first algorithm.
static OF_HANDSHAKES: LazyLock<Vec<(SignatureScheme, Algorithms)>> = LazyLock::new(|| {
    let of_ring = ring_provider().signature_verification_algorithms.mapping;
    let mut schemes: Vec<_> = of_ring
        .iter()
        .map(|(scheme, algorithms)| (*scheme, algorithms.to_vec()))
        .collect();
    for (scheme, algorithms) in &mut schemes {
        match *scheme {
            SignatureScheme::ECDSA_NISTP384_SHA384 => algorithms.push(&P521_SHA384),
            SignatureScheme::ECDSA_NISTP256_SHA256 => algorithms.push(&P521_SHA256),
            _ => {}
        }
    }
    schemes.push((SignatureScheme::ECDSA_NISTP521_SHA512, vec![&P521_SHA512]));
    schemes
});
static MAPPING: LazyLock<Vec<(SignatureScheme, &'static [&'static dyn SignatureVerificationAlgorithm])>> =
    LazyLock::new(|| {
        OF_HANDSHAKES
            .iter()
            .map(|(scheme, algorithms)| (*scheme, &**algorithms))
            .collect()
    });

/// Reads keys of all kinds that ring supports, and of P-521.
#[derive(Debug)]
struct KeysOfEveryKind;

impl KeyProvider for KeysOfEveryKind {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, rustls::Error> {
        let of_ring = ring_provider().key_provider.load_private_key(key.clone_key());
        of_ring.or_else(|error| match p521::SecretKey::from_der(key.secret_der()) {
            Ok(key) => Ok(Arc::new(P521Key(Arc::new(key.into())))),
            Err(_) => Err(error),
        })
    }
}

#[derive(Debug, Clone)]
struct P521Key(Arc<p521::ecdsa::SigningKey>);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered
            .contains(&self.scheme())
            .then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = self.0.verifying_key().to_sec1_point(false);
        Some(public_key_to_spki(&alg_id::ECDSA_P521, point))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let signature: DerSignature = self.0.sign(message);
        Ok(signature.as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}

/// Generates the key of a certificate, on P-256: every client supports that curve, and it signs several times faster than P-384.
///
/// # Errors
/// The system has no random numbers.
pub fn generate_key() -> Result<rcgen::KeyPair, rcgen::Error> {
    rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// Returns ring's cryptography as it is, for connections between nodes.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but aws-lc would add a second cryptographic library and its build tools"
)]
pub fn ring_provider() -> CryptoProvider {
    ring::default_provider()
}

/// Returns the cryptography for TLS connections by certificates.
pub fn provider() -> CryptoProvider {
    CryptoProvider {
        signature_verification_algorithms: WebPkiSupportedAlgorithms {
            all: &ALL,
            mapping: &MAPPING,
        },
        key_provider: &KeysOfEveryKind,
        ..ring_provider()
    }
}
