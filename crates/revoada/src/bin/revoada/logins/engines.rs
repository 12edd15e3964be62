//! Sets this user's podman and docker up for the registry of a cluster that has a node on this machine.
//!
//! A record for each port names the cluster and the user, so that deleting one context removes no login of another. Rejected:
//! reading that back from the engines' files, whose passwords may be with a credential helper.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use revoada::client::Client;
use revoada::node::engine_files::EngineFile;
use revoada_core::Digest;
use revoada_core::error::ErrorKind;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;

use super::auth_files::EngineAuthFile;
use super::folder::write;
use super::{ContextFolder, variable};
use crate::failure::CliError;
use crate::local::machine::remove;

/// A login that podman and docker have. It contains no secret.
#[derive(Debug, Serialize, Deserialize)]
pub struct EngineLoginRecord {
    /// The registry's port.
    pub port: u16,
    /// The digest of its cluster's file.
    pub cluster: Digest,
    /// The user.
    pub user: String,
    /// The expiry, in milliseconds since 1970.
    pub expires_ms: u64,
}

/// The outcome of a set-up.
pub enum EngineSetUp {
    /// The engines have the login.
    Done(EngineLoginRecord),
    /// The machine has no registry of that cluster, for this reason.
    NoRegistry(CliError),
}

impl EngineLoginRecord {
    /// Returns the registry, as the names of images begin.
    pub fn registry(&self) -> String {
        format!("localhost:{}", self.port)
    }

    /// Returns the sentence that reports it.
    pub fn describe(&self) -> String {
        let (registry, user) = (self.registry(), &self.user);
        format!("podman and docker push to {registry} as {user:?}:\n  podman push {registry}/NAME:TAG\n")
    }

    fn file(&self) -> Result<PathBuf, CliError> {
        Ok(ContextFolder::of_user()?
            .registries()
            .join(format!("{}.json", self.port)))
    }

    /// podman reads this folder whatever `XDG_CONFIG_HOME` is.
    fn podman_file(&self, home: &Path) -> EngineFile {
        EngineFile::for_podman(&home.join(".config/containers"), self.port)
    }

    fn save(&self, token: &str) -> Result<(), CliError> {
        let (home, text) = (home()?, serde_json::to_vec(self).unwrap_or_default());
        write(&self.file()?, &text)?;
        let podman = self.podman_file(&home);
        let written = podman.write();
        written.map_err(|error| CliError::file(format!("cannot write {}", podman.path.display()), &error))?;
        let mut files = EngineAuthFile::of_user(&home).into_iter();
        files.try_for_each(|file| file.set(&self.registry(), Some(token)))
    }

    fn delete(&self) -> Result<(), CliError> {
        let (home, record) = (home()?, self.file()?);
        for file in EngineAuthFile::of_user(&home) {
            file.set(&self.registry(), None)?;
        }
        let podman = self.podman_file(&home);
        remove(&podman.path, podman.delete())?;
        remove(&record, fs::remove_file(&record))
    }
}

fn home() -> Result<PathBuf, CliError> {
    let missing = || CliError::invalid("there is no folder for the settings of podman and docker").hint("set HOME");
    variable("HOME").map(PathBuf::from).ok_or_else(missing)
}

/// Gives the engines a login as the user of `client`, if a registry of its cluster listens on this machine.
pub async fn set_up_engines(client: &Client, cluster: Digest) -> Result<EngineSetUp, CliError> {
    let absent = |kind, why: &str, hint: &str| Ok(EngineSetUp::NoRegistry(CliError::new(kind, why).hint(hint)));
    let port = match client.registry_port().await {
        Ok(Some(port)) => port,
        Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error.into()),
        // A member of `revoada etcd` has no such route.
        Ok(None) | Err(_) => {
            let hint = "it needs `registry.enabled` in its configuration";
            return absent(ErrorKind::Unsupported, "the node does not serve a registry", hint);
        }
    };
    if TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.is_err() {
        let hint = "`revoada image push NAME` needs no registry on this machine";
        let why = format!("no registry listens on localhost:{port} of this machine");
        return absent(ErrorKind::Unavailable, &why, hint);
    }
    let login = client.engine_login().await?;
    if !login.is_for_port(port).await {
        let why =
            format!("localhost:{port} is not a trusted node of this cluster, so podman and docker were not logged in");
        return Err(CliError::new(ErrorKind::Conflict, why).hint(
            "push on a trusted node; if another program uses the port, stop it, or set `registry.port` on all nodes",
        ));
    }
    let record = EngineLoginRecord {
        port,
        cluster,
        user: login.user,
        expires_ms: login.expires_ms,
    };
    record.save(&login.token)?;
    Ok(EngineSetUp::Done(record))
}

/// Takes the chosen logins from the engines, and returns their registries.
pub fn forget_engine_logins(is_chosen: &dyn Fn(&EngineLoginRecord) -> bool) -> Result<Vec<String>, CliError> {
    let folder = ContextFolder::of_user().ok();
    let files = folder.and_then(|folder| fs::read_dir(folder.registries()).ok());
    let mut registries = Vec::new();
    for file in files.into_iter().flatten().flatten() {
        let record = serde_json::from_slice::<EngineLoginRecord>(&fs::read(file.path()).unwrap_or_default());
        if let Some(record) = record.ok().filter(is_chosen) {
            record.delete()?;
            registries.push(record.registry());
        }
    }
    Ok(registries)
}
