//! The places of credentials: files, the ssh-agent, and the terminal for a passphrase.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use revoada::client::login::LoginCredential;
use revoada_core::Digest;
use revoada_core::error::ErrorKind;
use revoada_net::ssh::{SshAgent, SshError, SshKeyFile, SshPublicKey, SshSigner};
use revoada_net::tls::CertificateFiles;
use rustix::termios::{self, LocalModes, OptionalActions};
use serde::{Deserialize, Serialize};

use super::variable;
use crate::failure::CliError;
use crate::output::note;

/// Number of times that a passphrase is asked for.
const PASSPHRASE_ATTEMPTS: usize = 3;

/// The place of a credential. Paths are absolute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum SavedCredential {
    /// An SSH key in a file. If the agent has it too, no passphrase is asked for.
    SshKey { file: PathBuf },
    /// An SSH key that only the agent has.
    SshAgent { public_key: String },
    /// A token.
    Token { file: PathBuf },
    /// A client certificate and its key.
    Certificate { file: PathBuf, key_file: PathBuf },
}

impl SavedCredential {
    /// Reads the credential, for the cluster with this digest. It may ask for a passphrase.
    pub fn load(&self, cluster: Digest) -> Result<LoginCredential, CliError> {
        let signer = match self {
            Self::Token { file } => return Ok(LoginCredential::Token(read_token(file)?)),
            Self::Certificate { file, key_file } => {
                let (cert, key) = (file.clone(), key_file.clone());
                return Ok(LoginCredential::Certificate(CertificateFiles { cert, key }));
            }
            Self::SshKey { file } => signer_of(file)?,
            Self::SshAgent { public_key } => {
                let key = SshPublicKey::parse(public_key).map_err(|error| {
                    CliError::because(ErrorKind::Invalid, "the saved public key is not valid", &error)
                })?;
                in_agent(&key).ok_or_else(|| {
                    let message = format!("no ssh-agent has the key {}", key.fingerprint());
                    CliError::new(ErrorKind::Unauthenticated, message)
                        .hint("add it with `ssh-add`; SSH_AUTH_SOCK names the agent")
                })?
            }
        };
        let signer = Arc::new(signer);
        Ok(LoginCredential::SshKey { signer, cluster })
    }
}

/// Reads the file of a token.
pub fn read_token(path: &Path) -> Result<String, CliError> {
    let text = fs::read_to_string(path).map_err(|error| CliError::unreadable(path, &error))?;
    Ok(text.trim().to_owned())
}

/// An SSH key of this user.
pub struct SshKeySource {
    /// Its public key.
    pub key: SshPublicKey,
    /// Its file, unless only the agent has it.
    pub file: Option<PathBuf>,
}

impl SshKeySource {
    /// Returns the keys of the agent, and then those in `~/.ssh/id_*`, each once. Keys that need a passphrase are last.
    pub fn all() -> Vec<Self> {
        let listed = agent().map_or_else(|| Ok(Vec::new()), |agent| agent.keys());
        let listed = listed.inspect_err(|error| note(format!("warning: {error}")));
        let keys = listed.unwrap_or_default().into_iter();
        let mut all: Vec<Self> = keys.map(|key| Self { key, file: None }).collect();
        let folder = variable("HOME").and_then(|home| fs::read_dir(Path::new(&home).join(".ssh")).ok());
        let mut files = Vec::new();
        for entry in folder.into_iter().flatten().flatten() {
            let path = entry.path();
            if entry.file_name().as_encoded_bytes().starts_with(b"id_")
                && path.is_file()
                && let Ok(Ok(parsed)) = fs::read_to_string(&path).map(|text| SshKeyFile::parse(&text))
            {
                files.push((parsed.needs_passphrase(), path, parsed.key().clone()));
            }
        }
        files.sort_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
        for (_, file, key) in files {
            match all.iter_mut().find(|known| known.key == key) {
                Some(known) => known.file = Some(file),
                None => all.push(Self { key, file: Some(file) }),
            }
        }
        all
    }

    /// Returns its place, as a context saves it.
    pub fn saved(&self) -> SavedCredential {
        match self.file.clone() {
            Some(file) => SavedCredential::SshKey { file },
            None => SavedCredential::SshAgent {
                public_key: self.key.to_string(),
            },
        }
    }
}

fn agent() -> Option<SshAgent> {
    variable("SSH_AUTH_SOCK").map(|socket| SshAgent::new(socket.into()))
}

fn in_agent(key: &SshPublicKey) -> Option<SshSigner> {
    let agent = agent()?;
    agent.keys().ok()?.contains(key).then(|| agent.signer(key.clone()))
}

/// Returns the signer for a private key file, or for the `.pub` file beside one or of a key in the agent.
fn signer_of(path: &Path) -> Result<SshSigner, CliError> {
    let mut path = path.to_owned();
    let read = |path: &Path| fs::read_to_string(path).map_err(|error| CliError::unreadable(path, &error));
    let mut text = read(&path)?;
    if let Ok(key) = SshPublicKey::parse(&text) {
        if let Some(signer) = in_agent(&key) {
            return Ok(signer);
        }
        let private = path.with_extension("");
        if private == path || !private.is_file() {
            let message = format!(
                "{} is a public key, and no ssh-agent has its private key",
                path.display()
            );
            return Err(CliError::new(ErrorKind::Unauthenticated, message).hint("add the private key with `ssh-add`"));
        }
        (text, path) = (read(&private)?, private);
    }
    let unusable = |error: SshError| {
        let (kind, hint) = match error {
            SshError::KeyFile(_) => (
                ErrorKind::Invalid,
                "`ssh-keygen -p -f FILE` converts a key in an older format",
            ),
            SshError::Algorithm(_) => (ErrorKind::Invalid, "`ssh-keygen -t ed25519` creates a key"),
            _ => (ErrorKind::Unauthenticated, "`ssh-add FILE` gives the key to the agent"),
        };
        CliError::because(kind, format!("cannot use the SSH key {}", path.display()), &error).hint(hint)
    };
    let file = SshKeyFile::parse(&text).map_err(unusable)?;
    if !file.needs_passphrase() {
        return file
            .unlock("")
            .or_else(|error| in_agent(file.key()).ok_or_else(|| unusable(error)));
    }
    if let Some(signer) = in_agent(file.key()) {
        return Ok(signer);
    }
    for attempt in 1..=PASSPHRASE_ATTEMPTS {
        let Some(passphrase) = ask_passphrase(&path).ok().filter(|typed| !typed.is_empty()) else {
            break;
        };
        match file.unlock(&passphrase) {
            Err(SshError::Passphrase) if attempt < PASSPHRASE_ATTEMPTS => {}
            unlocked => return unlocked.map_err(unusable),
        }
    }
    let message = format!("the SSH key {} needs its passphrase", path.display());
    Err(CliError::new(ErrorKind::Unauthenticated, message).hint("`ssh-add FILE` asks for it once, for all commands"))
}

/// Reads a passphrase from the terminal, without an echo. Stdin may be a manifest.
fn ask_passphrase(key: &Path) -> io::Result<String> {
    if !io::stderr().is_terminal() {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let terminal = File::options().read(true).write(true).open("/dev/tty")?;
    let before = termios::tcgetattr(&terminal)?;
    let mut silent = before.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    silent.local_modes.insert(LocalModes::ECHONL);
    termios::tcsetattr(&terminal, OptionalActions::Flush, &silent)?;
    let mut line = String::new();
    let asked = write!(&terminal, "Passphrase of {key:?}: ");
    let read = asked.and_then(|()| BufReader::new(&terminal).read_line(&mut line));
    termios::tcsetattr(&terminal, OptionalActions::Now, &before)?;
    read.map(|_| line.trim_end_matches(['\r', '\n']).to_owned())
}
