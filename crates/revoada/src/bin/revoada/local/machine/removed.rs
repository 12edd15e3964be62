//! The configuration of a removed node, which its machine takes along when it joins the same cluster again.
//!
//! The copy has the cluster's digest in its name, and outlasts attempts that fail. Rejected: using it for any cluster. A
//! section for another API keeps the node from starting, and `http.client_ca` would let the former users log in.

use std::fs;
use std::path::PathBuf;

use revoada::node::config::NodeConfig;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::error::ErrorKind;
use revoada_core::resource::decode_text;
use revoada_system::durable_file::FileReaders;

use super::{MachineFolders, remove};
use crate::failure::CliError;

/// The copy of the configuration that this machine had in one cluster.
pub struct RemovedNodeConfig(pub PathBuf);

impl RemovedNodeConfig {
    pub fn of(folders: &MachineFolders, cluster: &ClusterFile) -> Self {
        let name = format!("removed-{}.yaml", cluster.digest().short());
        Self(folders.config().with_file_name(name))
    }

    /// Reads the newest copy, if an attempt to join has failed and left its new key. The next attempt has to listen on the
    /// same addresses: the defaults are open to all networks.
    pub fn of_unfinished_join(folders: &MachineFolders) -> Option<NodeConfig> {
        let entries = fs::read_dir(folders.config().parent()?).ok()?.flatten();
        let is_copy = |name: &str| name.starts_with("removed-") && name.ends_with(".yaml");
        let copies = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_copy));
        let newest = copies.max_by_key(|entry| entry.metadata().and_then(|found| found.modified()).ok())?;
        NodeConfig::load(&newest.path()).ok().filter(|_| folders.key().exists())
    }

    /// Copies the configuration of this machine's node durably: the original is deleted next.
    pub fn save(&self, folders: &MachineFolders) -> Result<(), CliError> {
        let original = folders.config();
        let bytes = fs::read(&original).map_err(|error| CliError::unreadable(&original, &error))?;
        let not_text = |error| CliError::invalid(format!("cannot read {}: {error}", original.display()));
        let text = decode_text(&bytes).map_err(not_text)?;
        folders.write(&self.0, &text, FileReaders::Owner)
    }

    /// Reads the copy, if there is one.
    pub fn load(&self) -> Result<Option<NodeConfig>, CliError> {
        let invalid = |error| CliError::because(ErrorKind::Invalid, "cannot use the former settings", &error);
        self.0
            .exists()
            .then(|| NodeConfig::load(&self.0).map_err(invalid))
            .transpose()
    }

    /// Deletes the copy, if there is one.
    pub fn delete(&self) -> Result<(), CliError> {
        remove(&self.0, fs::remove_file(&self.0))
    }
}
