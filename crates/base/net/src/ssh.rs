//! Signatures by SSH keys, as `ssh-keygen -Y sign` makes them: by a key file, or by an ssh-agent.
//!
//! The crate `ssh-key` reads and decrypts private key files, and ring does the arithmetic. Rejected: the signatures of
//! `ssh-key`, which link second implementations of RSA and of the NIST curves; and calling `ssh-keygen`, which a machine
//! may not have.

mod agent;
mod key_file;
mod signature;
mod wire;

use std::fmt;
use std::io;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use ring::digest::{SHA256, digest};

pub use self::agent::SshAgent;
pub use self::key_file::SshKeyFile;
use self::key_file::SshSecret;
pub use self::signature::verify;
use self::wire::SshReader;

const ED25519: &str = "ssh-ed25519";
const P256: &str = "ecdsa-sha2-nistp256";
const P384: &str = "ecdsa-sha2-nistp384";
const RSA: &str = "ssh-rsa";
/// Keys in FIDO security keys.
const SK_ED25519: &str = "sk-ssh-ed25519@openssh.com";
const SK_P256: &str = "sk-ecdsa-sha2-nistp256@openssh.com";

/// A key or a signature cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SshError {
    /// Bytes or a text do not have the format of SSH.
    #[error("it is not in SSH format")]
    Format,
    /// A key or a signature has an algorithm that is not supported.
    #[error("{0:?} is not supported: use Ed25519, ECDSA with 256 or 384 bits, or RSA with SHA-2")]
    Algorithm(String),
    /// An RSA key is too short or too long.
    #[error("the RSA key has {0} bits, and needs 2048 to 8192")]
    RsaBits(usize),
    /// A signature was made for another purpose.
    #[error("it was made for another namespace")]
    Namespace,
    /// A signature is not that of the message.
    #[error("it was made for another message, or by another key")]
    Mismatch,
    /// A security key signed without a touch.
    #[error("the security key was not touched")]
    NotTouched,
    /// A file is not a private key in the format of OpenSSH.
    #[error("it is not a private key in OpenSSH format")]
    KeyFile(#[source] ssh_key::Error),
    /// A passphrase does not decrypt a key file.
    #[error("the passphrase is wrong")]
    Passphrase,
    /// A private key is of a kind that only an agent can sign with.
    #[error("only an ssh-agent can sign with this key")]
    NeedsAgent,
    /// The agent is unreachable.
    #[error("cannot talk to the ssh-agent at {}", socket.display())]
    Agent {
        /// Its socket.
        socket: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The agent answered with a failure.
    #[error("the ssh-agent refuses: it is locked, does not have the key, or its use was not confirmed")]
    AgentRefused,
}

/// A public key of a supported type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SshPublicKey {
    algorithm: &'static str,
    /// The key as SSH encodes it, beginning with the algorithm.
    blob: Vec<u8>,
}

impl SshPublicKey {
    /// Reads the line of a `.pub` file.
    pub fn parse(line: &str) -> Result<Self, SshError> {
        let encoded = line.split_whitespace().nth(1).ok_or(SshError::Format)?;
        Self::from_blob(&STANDARD.decode(encoded).map_err(|_| SshError::Format)?)
    }

    fn from_blob(blob: &[u8]) -> Result<Self, SshError> {
        let name = SshReader(blob).string()?;
        let mut supported = [ED25519, P256, P384, RSA, SK_ED25519, SK_P256].into_iter();
        let algorithm = supported.find(|algorithm| algorithm.as_bytes() == name);
        Ok(Self {
            algorithm: algorithm.ok_or_else(|| unsupported(name))?,
            blob: blob.to_vec(),
        })
    }

    /// Returns the key in base64: the second word of its `.pub` file.
    pub fn encoded(&self) -> String {
        STANDARD.encode(&self.blob)
    }

    /// Returns the fingerprint that `ssh-add -l` shows.
    pub fn fingerprint(&self) -> String {
        format!("SHA256:{}", STANDARD_NO_PAD.encode(digest(&SHA256, &self.blob)))
    }
}

/// The line of a `.pub` file, without a comment.
impl fmt::Display for SshPublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.algorithm, self.encoded())
    }
}

fn unsupported(name: &[u8]) -> SshError {
    // RFC 4251, section 6: a name has at most 64 characters.
    SshError::Algorithm(String::from_utf8_lossy(&name[..name.len().min(64)]).into_owned())
}

/// A key that can sign. Two signers are equal if their public keys are.
pub struct SshSigner {
    key: SshPublicKey,
    holder: SshKeyHolder,
}

enum SshKeyHolder {
    Process(Box<SshSecret>),
    Agent(SshAgent),
}

impl SshSigner {
    /// Returns its public key.
    pub const fn key(&self) -> &SshPublicKey {
        &self.key
    }

    /// Signs a message, and returns the signature in base64 on one line. It blocks while an agent asks its user.
    pub fn sign(&self, namespace: &str, message: &[u8]) -> Result<String, SshError> {
        signature::sign(&self.key, namespace, message, &|data| match &self.holder {
            SshKeyHolder::Process(secret) => secret.sign(self.key.algorithm, data),
            SshKeyHolder::Agent(agent) => agent.sign(&self.key, data),
        })
    }
}

impl PartialEq for SshSigner {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for SshSigner {}

impl fmt::Debug for SshSigner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SshSigner({})", self.key.fingerprint())
    }
}
