//! The files of the contexts.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use revoada::client::Endpoint;
use revoada_core::Digest;
use revoada_core::error::ErrorKind;
use revoada_net::tls;
use revoada_store::access::login::LoginInfo;
use revoada_system::durable_file::{self, FileReaders};
use serde::{Deserialize, Serialize};

use super::{SavedCredential, variable};
use crate::failure::CliError;

/// The longest name of a context, in bytes.
const NAME_BYTES_MAX: usize = 128;
/// Number of the cluster's endpoints that are tried before the URL of the login, if that is none of them.
const BEFORE_LOGIN_URL: usize = 3;

/// A login to a cluster. It names the place of its credential, and contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedContext {
    /// The cluster's name.
    pub cluster: String,
    /// The digest of its cluster file.
    pub digest: Digest,
    /// The user's name.
    pub user: String,
    /// The URL of the login. Behind a NAT or a load balancer it is the only one that works.
    pub url: String,
    /// The URLs that the cluster reports, those of nodes that replicate first.
    pub endpoints: Vec<String>,
    /// The trusted certificates, in PEM.
    pub ca: String,
    /// They are the cluster's CAs. Until it has one, they are valid for `url` alone.
    pub is_cluster_ca: bool,
    /// The place of the credential.
    pub credential: SavedCredential,
}

impl SavedContext {
    /// Returns the URLs to try, in order.
    pub fn urls(&self) -> Vec<String> {
        let mut urls = self.endpoints.clone();
        // Only nodes with `client_ca` accept a certificate, and that of the login has it.
        if matches!(self.credential, SavedCredential::Certificate { .. }) {
            urls.retain(|url| *url != self.url);
            urls.insert(0, self.url.clone());
        } else if !urls.contains(&self.url) {
            urls.insert(urls.len().min(BEFORE_LOGIN_URL), self.url.clone());
        }
        urls
    }

    /// Takes over the endpoints and the CAs that a verified node of the same cluster reports.
    pub fn update(&mut self, info: &LoginInfo) {
        if info.cluster != self.digest || tls::certificates_in(&info.ca).is_err() {
            return;
        }
        let urls = info.endpoints.iter().filter_map(|url| Endpoint::login_url(url).ok());
        self.endpoints = urls.collect();
        self.ca.clone_from(&info.ca);
        self.is_cluster_ca = true;
    }

    /// Returns true if it trusts the certificate with this SHA-256.
    pub fn trusts(&self, sha256: &str) -> bool {
        let trusted = tls::certificates_in(&self.ca).unwrap_or_default();
        trusted.iter().any(|der| tls::fingerprint(der) == sha256)
    }
}

/// Returns true for the characters of a context's name, which is also that of a file.
pub const fn is_name_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '@')
}

/// The folder with the contexts of this user.
#[derive(Debug, Clone)]
pub struct ContextFolder(PathBuf);

impl ContextFolder {
    /// Returns `$XDG_CONFIG_HOME/revoada`, or else `~/.config/revoada`.
    pub fn of_user() -> Result<Self, CliError> {
        // The XDG Base Directory Specification ignores relative paths.
        let configured = variable("XDG_CONFIG_HOME").map(PathBuf::from);
        let base = configured.filter(|path| path.is_absolute());
        let base = base.or_else(|| Some(Path::new(&variable("HOME")?).join(".config")));
        base.map(|base| Self(base.join("revoada")))
            .ok_or_else(|| CliError::invalid("there is no folder for contexts").hint("set HOME or XDG_CONFIG_HOME"))
    }

    /// Returns the file of a context, or an error if the name is not valid.
    pub fn file(&self, name: &str) -> Result<PathBuf, CliError> {
        let begins_well = name.starts_with(|c: char| c.is_ascii_alphanumeric());
        if !begins_well || name.len() > NAME_BYTES_MAX || !name.chars().all(is_name_character) {
            let rule =
                format!("a name begins with a letter or a digit, and has at most {NAME_BYTES_MAX} of them and of -_.@");
            return Err(CliError::invalid(format!("{name:?} is not a valid context name")).hint(rule));
        }
        Ok(self.0.join("contexts").join(format!("{name}.json")))
    }

    /// Returns the folder with the records of the logins that podman and docker have.
    pub(super) fn registries(&self) -> PathBuf {
        self.0.join("registries")
    }

    fn current_file(&self) -> PathBuf {
        self.0.join("current-context")
    }

    /// Returns the name of the current context. A folder that this user may not read is that of another user, whose
    /// `HOME` has stayed after `su`.
    pub fn current(&self) -> Option<String> {
        let name = fs::read_to_string(self.current_file()).ok()?;
        Some(name.trim().to_owned()).filter(|name| !name.is_empty())
    }

    /// Makes a context the current one, or none.
    pub fn select(&self, name: Option<&str>) -> Result<(), CliError> {
        write(
            &self.current_file(),
            format!("{}\n", name.unwrap_or_default()).as_bytes(),
        )
    }

    /// Returns the names of all contexts, sorted.
    pub fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.0.join("contexts")).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(".json")?.to_owned()));
        let mut names: Vec<String> = names.filter(|name| self.file(name).is_ok()).collect();
        names.sort();
        names
    }

    /// Returns the contexts that can be read, by name.
    pub fn readable(&self) -> BTreeMap<String, SavedContext> {
        let read = |name: String| self.read(&name).ok().map(|saved| (name, saved));
        self.names().into_iter().filter_map(read).collect()
    }

    /// Reads a context.
    pub fn read(&self, name: &str) -> Result<SavedContext, CliError> {
        let path = self.file(name)?;
        let bytes = fs::read(&path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => missing(name),
            _ => CliError::unreadable(&path, &error),
        })?;
        serde_json::from_slice(&bytes).map_err(|error| {
            CliError::because(
                ErrorKind::Invalid,
                format!("{} is not a context", path.display()),
                &error,
            )
            .hint(format!(
                "run `revoada login` again with --name {name}, or `revoada context delete {name}`"
            ))
        })
    }

    /// Creates or replaces a context.
    pub fn save(&self, name: &str, saved: &SavedContext) -> Result<(), CliError> {
        let text = serde_json::to_string_pretty(saved);
        let text = text.map_err(|error| CliError::because(ErrorKind::Invalid, "cannot save the context", &error))?;
        write(&self.file(name)?, format!("{text}\n").as_bytes())
    }

    /// Deletes a context. If it is the current one, there is none afterwards.
    pub fn delete(&self, name: &str) -> Result<(), CliError> {
        let path = self.file(name)?;
        if self.current().as_deref() == Some(name) {
            self.select(None)?;
        }
        let deleted = fs::remove_file(&path).and_then(|()| durable_file::sync_folder(durable_file::folder_of(&path)));
        deleted.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => missing(name).exit(1),
            _ => CliError::file(format!("cannot delete {}", path.display()), &error),
        })
    }

    /// Returns the time since a context was saved or confirmed; none if that is unknown, or in the future.
    pub fn age(&self, name: &str) -> Option<Duration> {
        fs::metadata(self.file(name).ok()?)
            .ok()?
            .modified()
            .ok()?
            .elapsed()
            .ok()
    }

    /// Records that a context is up to date.
    pub fn touch(&self, name: &str) -> Result<(), CliError> {
        self.set_refreshed(name, SystemTime::now())
    }

    /// Makes the next command refresh a context.
    pub fn expire(&self, name: &str) -> Result<(), CliError> {
        self.set_refreshed(name, SystemTime::UNIX_EPOCH)
    }

    fn set_refreshed(&self, name: &str, time: SystemTime) -> Result<(), CliError> {
        let touched = fs::File::open(self.file(name)?).and_then(|file| file.set_modified(time));
        touched.map_err(|error| CliError::file(format!("cannot update the context {name}"), &error))
    }
}

/// A missing context is wrong usage, so that no script takes it for a missing resource.
fn missing(name: &str) -> CliError {
    CliError::invalid(format!("there is no context {name}"))
        .hint("`revoada context list` shows the contexts, and `revoada login URL` adds one")
}

pub(super) fn write(path: &Path, bytes: &[u8]) -> Result<(), CliError> {
    let folder = durable_file::folder_of(path);
    let write = || {
        durable_file::create_folder(folder, FileReaders::Owner)?;
        durable_file::write(path, bytes, FileReaders::Owner)
    };
    write().map_err(|error| CliError::file(format!("cannot write {}", path.display()), &error))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn saved() -> SavedContext {
        SavedContext {
            cluster: "lab".to_owned(),
            digest: Digest::from_bytes([1; 32]),
            user: "ada".to_owned(),
            url: "https://lab:7200".to_owned(),
            endpoints: Vec::new(),
            ca: String::new(),
            is_cluster_ca: false,
            credential: SavedCredential::Token { file: "/token".into() },
        }
    }

    #[test]
    fn a_context_is_private_and_no_longer_current_once_it_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let folder = ContextFolder(dir.path().join("config/revoada"));
        assert_eq!((folder.current(), folder.names()), (None, Vec::new()));
        folder.save("lab", &saved()).unwrap();
        folder.select(Some("lab")).unwrap();
        let mode = fs::metadata(folder.file("lab").unwrap()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(folder.readable(), BTreeMap::from([("lab".to_owned(), saved())]));
        assert_eq!(folder.current().as_deref(), Some("lab"));
        folder.delete("lab").unwrap();
        assert_eq!((folder.current(), folder.names()), (None, Vec::new()));
        for name in ["", "../lab", "a/b", ".lab", "-n", "a\nb", "a b"] {
            assert!(folder.save(name, &saved()).is_err(), "{name:?}");
        }
    }

    #[test]
    fn a_context_takes_endpoints_only_from_its_own_cluster_and_keeps_its_url() {
        let info = LoginInfo {
            name: "lab".to_owned(),
            cluster: saved().digest,
            user: "ada".to_owned(),
            ca: rcgen::generate_simple_self_signed([]).unwrap().cert.pem(),
            ca_sha256: String::new(),
            endpoints: vec!["https://10.0.0.1:7200".to_owned(), "\u{1b}[2J".to_owned()],
        };
        let mut context = saved();
        let (cluster, ca) = (Digest::from_bytes([2; 32]), String::new());
        context.update(&LoginInfo {
            cluster,
            ..info.clone()
        });
        context.update(&LoginInfo { ca, ..info.clone() });
        assert_eq!(context, saved());
        context.update(&info);
        assert_eq!(context.urls(), ["https://10.0.0.1:7200", "https://lab:7200"]);
        assert!(context.is_cluster_ca);
        let (file, key_file) = ("/ada.crt".into(), "/ada.key".into());
        context.credential = SavedCredential::Certificate { file, key_file };
        assert_eq!(context.urls(), ["https://lab:7200", "https://10.0.0.1:7200"]);
    }
}
