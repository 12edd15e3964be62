//! The client of an ssh-agent (draft-ietf-sshm-ssh-agent). Its calls block.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use super::wire::{SshReader, strings};
use super::{RSA, SshError, SshKeyHolder, SshPublicKey, SshSigner};

const REQUEST_IDENTITIES: u8 = 11;
const IDENTITIES_ANSWER: u8 = 12;
const SIGN_REQUEST: u8 = 13;
const SIGN_RESPONSE: u8 = 14;
/// The flag of a request without which an agent signs with SHA-1.
const RSA_SHA2_512: u32 = 4;

/// The longest answer, in bytes.
const ANSWER_BYTES_MAX: usize = 256 << 10;
/// Time limit for an answer. An agent may ask its user first.
const ANSWER_MAX: Duration = Duration::from_secs(60);

/// An ssh-agent.
#[derive(Debug, Clone)]
pub struct SshAgent {
    socket: PathBuf,
}

impl SshAgent {
    /// Returns the agent that listens at a socket.
    pub const fn new(socket: PathBuf) -> Self {
        Self { socket }
    }

    /// Lists its keys of supported types.
    pub fn keys(&self) -> Result<Vec<SshPublicKey>, SshError> {
        let answer = self.ask(&[REQUEST_IDENTITIES], IDENTITIES_ANSWER)?;
        let mut reader = SshReader(&answer);
        let mut keys = Vec::new();
        for _ in 0..reader.uint32()? {
            let (blob, _comment) = (reader.string()?, reader.string()?);
            keys.extend(SshPublicKey::from_blob(blob).ok());
        }
        Ok(keys)
    }

    /// Returns the signer of one of its keys.
    pub fn signer(&self, key: SshPublicKey) -> SshSigner {
        let holder = SshKeyHolder::Agent(self.clone());
        SshSigner { key, holder }
    }

    pub(super) fn sign(&self, key: &SshPublicKey, data: &[u8]) -> Result<Vec<u8>, SshError> {
        let flags = if key.algorithm == RSA { RSA_SHA2_512 } else { 0 };
        let request = [&[SIGN_REQUEST][..], &strings(&[&key.blob, data]), &flags.to_be_bytes()].concat();
        let answer = self.ask(&request, SIGN_RESPONSE)?;
        Ok(SshReader(&answer).string()?.to_vec())
    }

    /// Sends a request, and returns the content of an answer of the type `expected`.
    fn ask(&self, request: &[u8], expected: u8) -> Result<Vec<u8>, SshError> {
        let answer = self.exchange(request).map_err(|source| SshError::Agent {
            socket: self.socket.clone(),
            source,
        })?;
        let content = answer.strip_prefix(&[expected]).ok_or(SshError::AgentRefused)?;
        Ok(content.to_vec())
    }

    fn exchange(&self, request: &[u8]) -> io::Result<Vec<u8>> {
        let mut stream = UnixStream::connect(&self.socket)?;
        stream.set_read_timeout(Some(ANSWER_MAX))?;
        stream.write_all(&strings(&[request]))?;
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > ANSWER_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "its answer is too long"));
        }
        let mut answer = vec![0; length];
        stream.read_exact(&mut answer)?;
        Ok(answer)
    }
}
