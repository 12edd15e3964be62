//! Private key files in the format of OpenSSH, and signing with their keys.

use ring::rand::SystemRandom;
use ring::rsa::{KeyPairComponents, PublicKeyComponents};
use ring::signature::{self as algorithms, EcdsaKeyPair, Ed25519KeyPair, RsaKeyPair};
use ssh_key::private::{KeypairData, RsaKeypair};
use ssh_key::{EcdsaCurve, PrivateKey};

use super::wire::{mpint, strings, trimmed};
use super::{SK_ED25519, SK_P256, SshError, SshKeyHolder, SshPublicKey, SshSigner};

/// The content of a private key file.
pub struct SshKeyFile {
    key: SshPublicKey,
    private: PrivateKey,
}

impl SshKeyFile {
    /// Reads the text of a file. Its public key needs no passphrase.
    pub fn parse(text: &str) -> Result<Self, SshError> {
        let private = PrivateKey::from_openssh(text.trim()).map_err(SshError::KeyFile)?;
        let key = SshPublicKey::from_blob(&private.public_key().to_bytes().map_err(SshError::KeyFile)?)?;
        Ok(Self { key, private })
    }

    /// Returns its public key.
    pub const fn key(&self) -> &SshPublicKey {
        &self.key
    }

    /// Returns true if [`Self::unlock`] uses the passphrase.
    pub fn needs_passphrase(&self) -> bool {
        self.private.is_encrypted() && !matches!(self.key.algorithm, SK_ED25519 | SK_P256)
    }

    /// Returns the signer of its key.
    pub fn unlock(&self, passphrase: &str) -> Result<SshSigner, SshError> {
        let secret = match self.needs_passphrase() {
            true => {
                let decrypted = self.private.decrypt(passphrase).map_err(|_| SshError::Passphrase)?;
                SshSecret::of(decrypted.key_data())
            }
            false => SshSecret::of(self.private.key_data()),
        };
        Ok(SshSigner {
            key: self.key.clone(),
            holder: SshKeyHolder::Process(Box::new(secret.ok_or(SshError::NeedsAgent)?)),
        })
    }
}

/// A private key in this process.
pub(super) enum SshSecret {
    Ed25519(Ed25519KeyPair),
    Ecdsa(EcdsaKeyPair),
    Rsa(RsaKeyPair),
}

impl SshSecret {
    /// Returns none for a key that ring cannot sign with, such as RSA with more than 4096 bits.
    fn of(data: &KeypairData) -> Option<Self> {
        match data {
            KeypairData::Ed25519(pair) => {
                let pair = Ed25519KeyPair::from_seed_and_public_key(&pair.private.to_bytes(), &pair.public.0);
                pair.ok().map(Self::Ed25519)
            }
            KeypairData::Ecdsa(pair) => {
                let algorithm = match pair.curve() {
                    EcdsaCurve::NistP256 => &algorithms::ECDSA_P256_SHA256_FIXED_SIGNING,
                    EcdsaCurve::NistP384 => &algorithms::ECDSA_P384_SHA384_FIXED_SIGNING,
                    EcdsaCurve::NistP521 => return None,
                };
                let (private, public) = (pair.private_key_bytes(), pair.public_key_bytes());
                let pair =
                    EcdsaKeyPair::from_private_key_and_public_key(algorithm, private, public, &SystemRandom::new());
                pair.ok().map(Self::Ecdsa)
            }
            KeypairData::Rsa(pair) => rsa(pair).map(Self::Rsa),
            _ => None,
        }
    }

    /// Signs bytes, and returns the signature as SSH encodes it. `algorithm` is that of the public key.
    pub fn sign(&self, algorithm: &str, data: &[u8]) -> Result<Vec<u8>, SshError> {
        let random = SystemRandom::new();
        match self {
            Self::Ed25519(pair) => Ok(strings(&[algorithm.as_bytes(), pair.sign(data).as_ref()])),
            Self::Ecdsa(pair) => {
                let signature = pair.sign(&random, data).map_err(|_| SshError::NeedsAgent)?;
                let (r, s) = signature.as_ref().split_at(signature.as_ref().len() / 2);
                Ok(strings(&[algorithm.as_bytes(), &[mpint(r), mpint(s)].concat()]))
            }
            Self::Rsa(pair) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                let signed = pair.sign(&algorithms::RSA_PKCS1_SHA512, &random, data, &mut signature);
                signed.map_err(|_| SshError::NeedsAgent)?;
                Ok(strings(&[b"rsa-sha2-512", &signature]))
            }
        }
    }
}

fn rsa(pair: &RsaKeypair) -> Option<RsaKeyPair> {
    let (public, private) = (pair.public(), pair.private());
    let (d, p, q) = (private.d().as_bytes(), private.p().as_bytes(), private.q().as_bytes());
    let (of_p, of_q) = (exponent_for(d, p), exponent_for(d, q));
    let components = KeyPairComponents {
        public_key: PublicKeyComponents {
            n: public.n().as_bytes(),
            e: public.e().as_bytes(),
        },
        d,
        p,
        q,
        dP: trimmed(&of_p),
        dQ: trimmed(&of_q),
        qInv: private.iqmp().as_bytes(),
    };
    RsaKeyPair::from_components(&components).ok()
}

/// Returns `d mod (prime - 1)`, which ring needs and the file does not have. All numbers are big-endian.
///
/// It is a binary long division without a branch that depends on the numbers. ring checks each signature with the public
/// key, so a wrong result cannot leak the key.
fn exponent_for(d: &[u8], prime: &[u8]) -> Vec<u8> {
    let mut modulus = [&[0][..], prime].concat();
    let length = modulus.len();
    modulus[length - 1] &= 0xfe;
    let (mut rest, mut reduced) = (vec![0u8; length], vec![0u8; length]);
    for bit in 0..d.len() * 8 {
        let (mut carry, mut borrow) = ((d[bit / 8] >> (7 - bit % 8)) & 1, 0u8);
        for at in (0..length).rev() {
            (rest[at], carry) = ((rest[at] << 1) | carry, rest[at] >> 7);
            let difference = u16::from(rest[at]).wrapping_sub(u16::from(modulus[at]) + u16::from(borrow));
            let [high, low] = difference.to_be_bytes();
            (reduced[at], borrow) = (low, high & 1);
        }
        let keep = borrow.wrapping_neg();
        for (rest, reduced) in rest.iter_mut().zip(&reduced) {
            *rest = (*rest & keep) | (reduced & !keep);
        }
    }
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exponent_for_a_prime_is_the_remainder() {
        for d in [0, 1, 250, 65_537, u128::MAX / 7, u128::MAX] {
            for prime in [3, 251, 257, 65_537, u128::from(u64::MAX - 58)] {
                let rest = exponent_for(&d.to_be_bytes(), trimmed(&prime.to_be_bytes()));
                assert_eq!(trimmed(&rest), trimmed(&(d % (prime - 1)).to_be_bytes()), "{d} {prime}");
            }
        }
    }
}
