//! The configuration of a removed node, which its machine takes along when it joins the same cluster again.
//!
//! The copy has the cluster's digest in its name, and outlasts attempts that fail. Rejected: using it for any cluster. A
//! section for another API keeps the node from starting, and `http.client_ca` would let the former users log in.

use std::fs;
use std::path::PathBuf;

use revoada::node::config::NodeConfig;
use revoada_core::error::ErrorKind;
use revoada_core::genesis::Genesis;

use super::machine::{MachineFolders, remove};
use crate::failure::CliError;

/// The copy of the configuration that this machine had in one cluster.
pub struct RemovedNodeConfig(pub PathBuf);

impl RemovedNodeConfig {
    pub fn of(folders: &MachineFolders, cluster: &Genesis) -> Self {
        let name = format!("removed-{}.yaml", cluster.digest().short());
        Self(folders.config().with_file_name(name))
    }

    /// Copies the configuration of this machine's node.
    pub fn save(&self, folders: &MachineFolders) -> Result<(), CliError> {
        let failed = |error| CliError::file(format!("cannot write {}", self.0.display()), &error);
        fs::copy(folders.config(), &self.0).map(drop).map_err(failed)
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
