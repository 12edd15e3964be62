//! Keys and certificates as files, because upstream's components read them in that form. They exist only while the node
//! is in the control plane.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use parking_lot::Mutex;
use rcgen::KeyPair;
use revoada_core::limits;
use revoada_system::durable_file::{DurableFile, FileReaders};

use super::flags::{self, KEYS, KubernetesAddresses};
use super::keys::{ADMINISTRATORS, CertificateAuthority, CertificateSubject, KeysError, KubernetesKeys};
use super::kubeconfig::{self, KubeconfigCredentials};

/// The files could not be written.
#[derive(Debug, thiserror::Error)]
pub(super) enum KubernetesKeyFilesError {
    /// A certificate could not be created.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// A file could not be written.
    #[error("cannot write {}", path.display())]
    Write {
        /// Its path.
        path: PathBuf,
        /// The file system's error.
        #[source]
        source: io::Error,
    },
}

/// A certificate that this node issues to its components and renews. Its key stays the same, so that the two files
/// match at any moment.
struct ComponentCertificate {
    name: &'static str,
    subject: CertificateSubject,
    by: fn(&KubernetesKeys) -> &CertificateAuthority,
    key: KeyPair,
}

/// A file in the folder of keys whose content depends on no key.
pub(super) struct SettingsFile {
    pub name: &'static str,
    pub text: String,
}

/// The files that were written.
pub(super) struct KubernetesKeyFiles {
    folder: PathBuf,
    keys: KubernetesKeys,
    leaves: Vec<ComponentCertificate>,
    settings: Vec<SettingsFile>,
    issued: SystemTime,
    /// Hashes of the contents, by file name.
    written: Mutex<BTreeMap<String, blake3::Hash>>,
}

impl KubernetesKeyFiles {
    /// Creates the folder of keys below `folder`, and writes all files.
    pub fn write(
        folder: &Path,
        keys: KubernetesKeys,
        place: &KubernetesAddresses,
        settings: Vec<SettingsFile>,
        now: SystemTime,
    ) -> Result<Self, KubernetesKeyFilesError> {
        let folder = folder.join(KEYS);
        fs::create_dir_all(&folder).map_err(|source| KubernetesKeyFilesError::Write {
            path: folder.clone(),
            source,
        })?;
        let leaf = |name, user: &str, group: Option<&str>, hosts| -> Result<ComponentCertificate, KeysError> {
            Ok(ComponentCertificate {
                name,
                subject: CertificateSubject {
                    user: user.to_owned(),
                    group: group.map(str::to_owned),
                    hosts,
                },
                by: match name {
                    "server" => KubernetesKeys::for_servers,
                    "front-proxy" => |keys| &keys.signers.front_proxy,
                    _ => |keys| &keys.signers.cluster,
                },
                key: revoada_net::tls::generate_key()?,
            })
        };
        let leaves = vec![
            leaf("server", "kube-apiserver", None, flags::api_hosts(place))?,
            leaf("front-proxy", "front-proxy-client", None, Vec::new())?,
            leaf(
                "kubelet-client",
                "kube-apiserver-kubelet-client",
                Some(ADMINISTRATORS),
                Vec::new(),
            )?,
            leaf("controller-manager", "system:kube-controller-manager", None, Vec::new())?,
            leaf("scheduler", "system:kube-scheduler", None, Vec::new())?,
        ];
        let files = Self {
            folder,
            keys,
            leaves,
            settings,
            issued: now,
            written: Mutex::default(),
        };
        files.put_all(place, now)?;
        Ok(files)
    }

    fn put_all(&self, place: &KubernetesAddresses, now: SystemTime) -> Result<(), KubernetesKeyFilesError> {
        for leaf in &self.leaves {
            self.put(&format!("{}.key", leaf.name), &leaf.key.serialize_pem())?;
        }
        for name in ["controller-manager", "scheduler"] {
            let credentials = KubeconfigCredentials::Files {
                authority: "ca.crt",
                cert: &format!("{name}.crt"),
                key: &format!("{name}.key"),
            };
            let text = kubeconfig::render("kubernetes", name, place.api, &credentials);
            self.put(&format!("{name}.kubeconfig"), &text)?;
        }
        for SettingsFile { name, text } in &self.settings {
            self.put(name, text)?;
        }
        self.sign(&self.keys, now)
    }

    /// Returns the keys that are in the files.
    pub const fn keys(&self) -> &KubernetesKeys {
        &self.keys
    }

    /// Writes all files again if one has changed, and returns the path of that one. An API server that reads a foreign
    /// CA refuses all clients.
    pub fn repair(
        &self,
        place: &KubernetesAddresses,
        now: SystemTime,
    ) -> Result<Option<PathBuf>, KubernetesKeyFilesError> {
        let is_other = |(name, hash): (&String, &blake3::Hash)| {
            let path = self.folder.join(name);
            let found = fs::read(&path).map(|bytes| blake3::hash(&bytes));
            (found.ok() != Some(*hash)).then_some(path)
        };
        let other = self.written.lock().iter().find_map(is_other);
        if other.is_some() {
            self.put_all(place, now)?;
        }
        Ok(other)
    }

    /// Writes one of the files of settings again, if its text has changed.
    pub fn update(&mut self, file: SettingsFile) -> Result<(), KubernetesKeyFilesError> {
        let index = self
            .settings
            .iter()
            .position(|old| old.name == file.name && old.text != file.text);
        if let Some(index) = index {
            self.put(file.name, &file.text)?;
            self.settings[index] = file;
        }
        Ok(())
    }

    /// Replaces the keys. Components reload some of the files by themselves, and read the others when they restart.
    pub fn change(&mut self, keys: KubernetesKeys, now: SystemTime) -> Result<(), KubernetesKeyFilesError> {
        if self.keys != keys {
            self.sign(&keys, now)?;
            // Set only now, so that a partial write is repeated.
            (self.keys, self.issued) = (keys, now);
        }
        Ok(())
    }

    fn sign(&self, keys: &KubernetesKeys, now: SystemTime) -> Result<(), KubernetesKeyFilesError> {
        self.put("ca.crt", &keys.authorities())?;
        self.put("front-proxy-ca.crt", &keys.front_proxies())?;
        self.put("accounts.key", &keys.signers.accounts)?;
        self.put("accounts.pub", &keys.accounts_public()?)?;
        self.certify(keys, now)
    }

    /// Renews the certificates if that is due. Components reload them by themselves.
    pub fn renew(&mut self, now: SystemTime) -> Result<bool, KubernetesKeyFilesError> {
        // They are also due if the clock was set back to a time before they were issued.
        let age = now
            .duration_since(self.issued)
            .unwrap_or(limits::KUBERNETES_LEAF_RENEWED);
        if age < limits::KUBERNETES_LEAF_RENEWED {
            return Ok(false);
        }
        self.certify(&self.keys, now)?;
        self.issued = now;
        Ok(true)
    }

    fn certify(&self, keys: &KubernetesKeys, now: SystemTime) -> Result<(), KubernetesKeyFilesError> {
        for leaf in &self.leaves {
            let cert = (leaf.by)(keys).certify(&leaf.subject, &leaf.key, now, limits::KUBERNETES_LEAF_VALID)?;
            self.put(&format!("{}.crt", leaf.name), &cert)?;
        }
        Ok(())
    }

    fn put(&self, name: &str, text: &str) -> Result<(), KubernetesKeyFilesError> {
        let path = self.folder.join(name);
        put(&path, text).map_err(|source| KubernetesKeyFilesError::Write { path, source })?;
        let hash = blake3::hash(text.as_bytes());
        self.written.lock().insert(name.to_owned(), hash);
        Ok(())
    }
}

/// Replaces a file atomically, with access for its owner only. It need not survive a power failure, because each start
/// writes all files. To wait for the disk dozens of times would delay the heartbeats, which use the same thread.
pub(super) fn put(path: &Path, text: &str) -> io::Result<()> {
    let mut file = DurableFile::create(path, FileReaders::Owner)?;
    file.write_all(text.as_bytes())?;
    file.commit_without_sync()
}

/// Deletes the files of this process or of an earlier one.
pub(super) fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder.join(KEYS)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::time::Duration;

    use rcgen::PublicKeyData as _;
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject as _;

    use super::*;
    use crate::config::KubernetesPlace;
    use crate::keys::is_certified;

    fn place() -> KubernetesAddresses {
        let here = KubernetesPlace {
            name: "a".to_owned(),
            folder: "f".into(),
            address: [127, 0, 0, 1].into(),
            https: None,
            watchdog: None,
            config: None,
        };
        KubernetesAddresses::of(&here).unwrap()
    }

    fn written(folder: &Path, now: SystemTime) -> KubernetesKeyFiles {
        KubernetesKeyFiles::write(folder, KubernetesKeys::mint(now).unwrap(), &place(), Vec::new(), now).unwrap()
    }

    /// Asserts that the folder of keys has all files for `keys`, and that each certificate matches its key.
    fn assert_complete(folder: &Path, keys: &KubernetesKeys, now: SystemTime) {
        let read = |name: &str| fs::read_to_string(folder.join(name)).expect(name);
        assert_eq!(read("ca.crt"), keys.authorities());
        assert_eq!(read("front-proxy-ca.crt"), keys.front_proxies());
        assert_eq!(read("accounts.key"), keys.signers.accounts);
        assert_eq!(read("accounts.pub"), keys.accounts_public().unwrap());
        for (name, client_ca) in [
            ("server", None),
            ("front-proxy", Some("front-proxy-ca.crt")),
            ("kubelet-client", Some("ca.crt")),
            ("controller-manager", Some("ca.crt")),
            ("scheduler", Some("ca.crt")),
        ] {
            let key = KeyPair::from_pem(&read(&format!("{name}.key"))).unwrap();
            let public = key.der_bytes();
            let cert = read(&format!("{name}.crt"));
            let der = CertificateDer::from_pem_slice(cert.as_bytes()).unwrap();
            let has_key = der.windows(public.len()).any(|bytes| bytes == public);
            assert!(has_key, "{name}.crt certifies another key");
            if let Some(client_ca) = client_ca {
                assert!(is_certified(&cert, &read(client_ca), 1, now), "{name}.crt");
            }
        }
        for name in ["controller-manager", "scheduler"] {
            assert!(read(&format!("{name}.kubeconfig")).contains(&format!("{name}.crt")));
        }
    }

    #[test]
    fn the_next_start_completes_an_interrupted_write() {
        let now = SystemTime::now();
        let keys = KubernetesKeys::mint(now).unwrap();
        for stops_at in ["front-proxy.key", "accounts.pub", "kubelet-client.crt"] {
            let dir = tempfile::tempdir().unwrap();
            let folder = dir.path().join(KEYS);
            let start = || KubernetesKeyFiles::write(dir.path(), keys.clone(), &place(), Vec::new(), now);
            // A file cannot replace a folder.
            fs::create_dir_all(folder.join(stops_at)).unwrap();
            assert!(start().is_err(), "{stops_at}");
            fs::remove_dir(folder.join(stops_at)).unwrap();
            assert!(folder.join("server.key").exists() && !folder.join("scheduler.crt").exists());
            start().unwrap();
            assert_complete(&folder, &keys, now);
        }
    }

    #[test]
    fn a_key_change_that_fails_halfway_is_completed_by_the_next_attempt() {
        let dir = tempfile::tempdir().unwrap();
        let now = SystemTime::now();
        let mut files = written(dir.path(), now);
        let next = KubernetesKeys::mint(now).unwrap();
        let folder = dir.path().join(KEYS);
        // A file cannot replace a folder.
        let blocked = folder.join("accounts.pub");
        fs::remove_file(&blocked).unwrap();
        fs::create_dir(&blocked).unwrap();
        assert!(files.change(next.clone(), now).is_err());
        assert_eq!(fs::read_to_string(folder.join("ca.crt")).unwrap(), next.authorities());
        assert!(files.keys() != &next, "the new keys count as written");
        fs::remove_dir(&blocked).unwrap();
        files.change(next.clone(), now).unwrap();
        assert!(files.keys() == &next);
        assert_complete(&folder, &next, now);
    }

    #[test]
    fn an_externally_modified_file_is_reported_and_rewritten() {
        let dir = tempfile::tempdir().unwrap();
        let now = SystemTime::now();
        let files = written(dir.path(), now);
        assert_eq!(files.repair(&place(), now).unwrap(), None);
        let authority = dir.path().join(KEYS).join("ca.crt");
        let before = fs::read(&authority).unwrap();
        fs::write(&authority, KubernetesKeys::mint(now).unwrap().authorities()).unwrap();
        assert_eq!(files.repair(&place(), now).unwrap(), Some(authority.clone()));
        assert_eq!(fs::read(&authority).unwrap(), before);
        assert_eq!(files.repair(&place(), now).unwrap(), None);
    }

    #[test]
    fn a_failed_key_change_keeps_the_old_files_and_can_be_retried() {
        let dir = tempfile::tempdir().unwrap();
        let now = SystemTime::now();
        let mut files = written(dir.path(), now);
        let next = KubernetesKeys::mint(now).unwrap();
        let folder = dir.path().join(KEYS);
        let read = |name: &str| fs::read_to_string(folder.join(name)).unwrap();
        let before = read("ca.crt");
        // As on a full disk, nothing can be written.
        let away = dir.path().join("away");
        fs::rename(&folder, &away).unwrap();
        assert!(files.change(next.clone(), now).is_err());
        fs::rename(&away, &folder).unwrap();
        assert_eq!(read("ca.crt"), before);
        files.change(next.clone(), now).unwrap();
        assert_eq!(read("ca.crt"), next.authorities());
    }

    #[test]
    fn certificates_are_renewed_in_time_and_keys_stay() {
        let dir = tempfile::tempdir().unwrap();
        let now = SystemTime::now();
        let mut files = written(dir.path(), now);
        let read = |name: &str| fs::read(dir.path().join(KEYS).join(name)).unwrap();
        let before = (read("server.crt"), read("server.key"), read("ca.crt"));
        assert!(
            !files
                .renew(now + limits::KUBERNETES_LEAF_RENEWED - Duration::from_secs(1))
                .unwrap()
        );
        assert_eq!(read("server.crt"), before.0);
        assert!(files.renew(now + limits::KUBERNETES_LEAF_RENEWED).unwrap());
        assert_ne!(read("server.crt"), before.0);
        assert_eq!((read("server.key"), read("ca.crt")), (before.1, before.2));
        for entry in fs::read_dir(dir.path().join(KEYS)).unwrap() {
            let entry = entry.unwrap();
            let mode = entry.metadata().unwrap().permissions().mode() & 0o777;
            assert_eq!(mode, 0o600, "{:?}", entry.file_name());
        }
        remove(dir.path()).unwrap();
        remove(dir.path()).unwrap();
        assert!(!dir.path().join(KEYS).exists());
    }
}
