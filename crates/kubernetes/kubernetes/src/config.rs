//! The part of a node's configuration that concerns Kubernetes.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use revoada_store::KubernetesConfig;

/// The node that Kubernetes runs on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KubernetesPlace {
    /// Its name.
    pub name: String,
    /// Its data folder.
    pub folder: PathBuf,
    /// Address under which other nodes reach its machine.
    pub address: IpAddr,
    /// Address on which its HTTPS API listens.
    pub https: Option<SocketAddr>,
    /// The watchdog device of its machine.
    pub watchdog: Option<PathBuf>,
    /// The section of its configuration.
    pub config: Option<KubernetesConfig>,
}
