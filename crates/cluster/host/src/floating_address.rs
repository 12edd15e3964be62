//! The floating address of the ingress, as far as the rest of a node has to know it.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// The floating address as the ingress of a node has last noted it. It is known before the node has a leader.
#[derive(Debug, Clone)]
pub(crate) struct KnownFloatingAddress {
    #[cfg_attr(
        not(feature = "jobs"),
        expect(dead_code, reason = "only a node with jobs has an ingress")
    )]
    folder: PathBuf,
}

impl KnownFloatingAddress {
    /// Makes it for the node with this data folder.
    pub fn of(folder: &Path) -> Self {
        Self {
            folder: folder.join(crate::folder_entries::FLOATING_FOLDER),
        }
    }

    /// Returns the address. It reads a small file.
    pub fn get(&self) -> Option<IpAddr> {
        #[cfg(feature = "jobs")]
        return revoada_floating::known_address(&self.folder);
        #[cfg(not(feature = "jobs"))]
        None
    }

    /// Returns the address if it is in the subnet of `own`, an address of this machine.
    pub async fn in_subnet_of(&self, own: IpAddr) -> Option<IpAddr> {
        let address = self.get()?;
        #[cfg(feature = "jobs")]
        let is_in_subnet = revoada_floating::is_in_subnet_of(own, address).await;
        #[cfg(not(feature = "jobs"))]
        let is_in_subnet = address == own;
        is_in_subnet.then_some(address)
    }
}
