//! The files with the trusted CAs and the bootstrap credentials of a machine's components.
//!
//! A node that restarts without a leader starts its components with them, so they have to survive a power loss. Rejected: to
//! write them without a sync, as the files of the control plane, which each start creates again.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::SystemTime;

use revoada_system::durable_file::{self, FileReaders};

use super::{KUBE_PROXY, PKI, SHOWN};
use crate::dns::COREDNS;
use crate::key_store::BootstrapCredentials;
use crate::keys::{is_certified, is_foreign};
use crate::kubeconfig::{self, KubeconfigCredentials};

/// The last file that is written.
const WRITTEN_LAST: &str = "kube-proxy.kubeconfig";

/// The folder of these files.
pub(super) struct CredentialsFolder {
    pub path: PathBuf,
    /// The local endpoint of the API.
    pub api: SocketAddr,
}

/// The outcome of a write.
pub(super) struct CredentialsWritten {
    /// The write has deleted former files, because the kubelet has missed a rotation of the CAs or is of another cluster.
    /// It is set after an error too, because a retry no longer finds those files.
    pub has_deleted_former: bool,
    pub result: io::Result<()>,
}

impl CredentialsFolder {
    /// Returns true if the node has ever stored credentials here.
    pub fn is_complete(&self) -> bool {
        self.path.join(WRITTEN_LAST).exists()
    }

    /// Returns true if the CAs that are stored here include none of the cluster's.
    pub fn is_foreign(&self, credentials: &BootstrapCredentials) -> bool {
        let stored = fs::read_to_string(self.path.join("ca.crt"));
        stored.is_ok_and(|stored| is_foreign(&stored, &credentials.authority))
    }

    /// Writes the files that differ, and blocks until they are on the disk.
    pub fn write(&self, credentials: &BootstrapCredentials, now: SystemTime) -> CredentialsWritten {
        let own = fs::read_to_string(self.path.join(PKI).join(SHOWN));
        let is_untrusted = own.is_ok_and(|own| !is_certified(&own, &credentials.authority, usize::MAX, now));
        let deleted = (is_untrusted || self.is_foreign(credentials)).then(|| fs::remove_dir_all(&self.path));
        CredentialsWritten {
            has_deleted_former: deleted.is_some(),
            result: deleted.unwrap_or(Ok(())).and_then(|()| self.put_all(credentials)),
        }
    }

    fn put_all(&self, credentials: &BootstrapCredentials) -> io::Result<()> {
        if !self.is_complete() {
            fs::create_dir_all(&self.path)?;
            durable_file::sync_folder(durable_file::folder_of(&self.path))?;
        }
        self.put("ca.crt", &credentials.authority)?;
        let users = [
            (COREDNS, &credentials.dns),
            ("kubelet-first", &credentials.kubelet),
            (KUBE_PROXY, &credentials.proxy),
        ];
        for (user, pem) in users.into_iter().filter(|(_, pem)| !pem.is_empty()) {
            // In one file, a certificate and its key always match.
            let name = format!("{user}.pem");
            self.put(&name, pem)?;
            let files = KubeconfigCredentials::Files {
                authority: "ca.crt",
                cert: &name,
                key: &name,
            };
            let text = kubeconfig::render("kubernetes", user, self.api, &files);
            self.put(&format!("{user}.kubeconfig"), &text)?;
        }
        Ok(())
    }

    /// Skips an unchanged file: each join and each removal in the cluster sends every node its credentials again.
    fn put(&self, name: &str, text: &str) -> io::Result<()> {
        let path = self.path.join(name);
        if fs::read(&path).is_ok_and(|stored| stored == text.as_bytes()) {
            return Ok(());
        }
        durable_file::write(&path, text.as_bytes(), FileReaders::Owner)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn only_changed_files_are_written_and_those_of_another_cluster_are_deleted() {
        let parent = tempfile::tempdir().unwrap();
        let folder = CredentialsFolder {
            path: parent.path().join("machine"),
            api: ([127, 0, 0, 1], 6443).into(),
        };
        let write_deletes = |authority: &str, kubelet: &str| {
            let credentials = BootstrapCredentials {
                authority: authority.to_owned(),
                kubelet: kubelet.to_owned(),
                proxy: "proxy".to_owned(),
                dns: String::new(),
            };
            let written = folder.write(&credentials, SystemTime::now());
            written.result.unwrap();
            written.has_deleted_former
        };
        let inode = |name: &str| fs::metadata(folder.path.join(name)).unwrap().ino();
        assert!(!folder.is_complete());
        assert!(!write_deletes("a", "first"));
        assert!(folder.is_complete());

        let (before, own) = (inode("ca.crt"), folder.path.join("kubelet.kubeconfig"));
        fs::write(&own, "").unwrap();
        assert!(!write_deletes("a", "second"));
        assert_eq!(inode("ca.crt"), before);
        assert_eq!(fs::read(folder.path.join("kubelet-first.pem")).unwrap(), b"second");
        assert!(own.exists());

        assert!(write_deletes("b", "second"));
        assert!(folder.is_complete() && !own.exists());
    }
}
