//! The certificates that a node shows, and their files in its folder.
//!
//! `http.crt` is written once. It holds a first certificate that never expires, which an earlier version shows after a
//! downgrade, and the node's issuer, which makes the file a CA file for all later certificates. Those exist in memory only.
//! An `http.crt` without that issuer is the node's own, and the node shows it as it is.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs, io};

use parking_lot::{Mutex, RwLock};
use revoada_attest::NodeKey;
use revoada_core::limits;
use revoada_core::timestamp::milliseconds;
use revoada_net::tls::{self, CertificateFiles, ReloadingCertificate};
use revoada_store::access::login::CLUSTER_SERVER_NAME;
use revoada_system::durable_file::{self, FileReaders};
use rustls::pki_types::CertificateDer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};

use super::HttpsCertificateError;
use super::authority::{HttpsAuthority, StoredHttpsAuthority};
use super::issuer::{CertificateSigner, new_key};
use super::names::CertificateNames;
use crate::listen::ServedChain;

const CERTIFICATE: &str = "http.crt";
const KEY: &str = "http.key";
/// The node's own certificate and key after a rotation has replaced them.
const FORMER_CERTIFICATE: &str = "http.former.crt";
const FORMER_KEY: &str = "http.former.key";
/// The cluster's CA, for clients.
const AUTHORITY: &str = "ca.crt";
/// The file of [`StoredNodeIssuer`].
const ISSUER: &str = "https.json";

/// The node's issuer, with all that the node needs to show a chain without a majority. It has no key of the CA.
#[derive(Clone, Serialize, Deserialize)]
struct StoredNodeIssuer {
    key: String,
    /// Its self-signed certificate.
    certificate: String,
    endorsement: Option<IssuerEndorsement>,
    /// The id of the last requested rotation that this node has carried out.
    rotation: String,
}

/// The cluster's CA, and its certificate for the node's issuer.
#[derive(Clone, Serialize, Deserialize)]
struct IssuerEndorsement {
    authority: HttpsAuthority,
    certificate: String,
}

/// The certificate that the node has issued last.
pub(super) struct IssuedChains {
    pub names: Vec<String>,
    /// The CA that has signed its issuer.
    pub authority: Option<HttpsAuthority>,
    issued_ms: u64,
    usual: Arc<CertifiedKey>,
    /// The chain for [`CLUSTER_SERVER_NAME`]. It adds the certificates of the CAs themselves, the present one last.
    for_cluster: Option<Arc<CertifiedKey>>,
}

/// The certificates of a node's HTTPS API. The methods that change them block, and no handshake waits for them.
pub(crate) struct NodeCertificates {
    folder: PathBuf,
    names: CertificateNames,
    issuer: CertificateDer<'static>,
    in_files: ReloadingCertificate,
    stored: Mutex<StoredNodeIssuer>,
    issued: RwLock<Arc<IssuedChains>>,
}

impl fmt::Debug for NodeCertificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificates in {}", self.folder.display())
    }
}

impl ServedChain for NodeCertificates {
    fn served_chain(&self) -> Vec<CertificateDer<'static>> {
        self.chain_for(None).cert.clone()
    }
}

fn failed(verb: &'static str, path: PathBuf) -> impl FnOnce(io::Error) -> HttpsCertificateError {
    move |source| HttpsCertificateError::File { verb, path, source }
}

/// Reads a file; none if it does not exist.
fn read(path: PathBuf) -> Result<Option<Vec<u8>>, HttpsCertificateError> {
    match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some).map_err(failed("read", path)),
    }
}

fn write(path: PathBuf, bytes: &[u8], readers: FileReaders) -> Result<(), HttpsCertificateError> {
    durable_file::write(&path, bytes, readers).map_err(failed("write", path))
}

impl StoredNodeIssuer {
    fn load_or_create(folder: &Path) -> Result<Self, HttpsCertificateError> {
        let path = folder.join(ISSUER);
        if let Some(bytes) = read(path.clone())? {
            match serde_json::from_slice::<Self>(&bytes) {
                Ok(stored) if stored.issue(Vec::new(), 0).is_ok() => return Ok(stored),
                _ => {
                    tracing::warn!(path = %path.display(), "replacing a corrupt file: http.crt is now treated as a custom certificate")
                }
            }
        }
        let key = new_key()?;
        let signer = CertificateSigner::of_node(&key)?;
        let created = Self {
            certificate: signer.certify(&signer)?,
            key,
            endorsement: None,
            rotation: String::new(),
        };
        created.save(folder)?;
        Ok(created)
    }

    fn save(&self, folder: &Path) -> Result<(), HttpsCertificateError> {
        let text = serde_json::to_vec(self).expect("an issuer has string keys only");
        write(folder.join(ISSUER), &text, FileReaders::Owner)
    }

    /// Writes `http.key` and `http.crt`. After a crash between the two, the next start writes both again.
    fn write_first_certificate(&self, folder: &Path, names: &[String]) -> Result<(), HttpsCertificateError> {
        let first = CertificateSigner::of_node(&self.key)?.issue(names, None)?;
        let path = folder.join(CERTIFICATE);
        if path.exists() {
            fs::remove_file(&path).map_err(failed("replace", path.clone()))?;
        }
        write(folder.join(KEY), first.key.as_bytes(), FileReaders::Owner)?;
        let chain = first.certificate + &self.certificate;
        write(path, chain.as_bytes(), FileReaders::Everyone)
    }

    fn issue(&self, names: Vec<String>, now_ms: u64) -> Result<IssuedChains, HttpsCertificateError> {
        let issued = CertificateSigner::of_node(&self.key)?.issue(&names, Some(now_ms))?;
        let with_key = |chain: &str| tls::client_certificate(chain, &issued.key).map(Arc::new);
        let (mut chain, mut for_cluster) = (issued.certificate, None);
        if let Some(IssuerEndorsement { authority, certificate }) = &self.endorsement {
            chain.push_str(certificate);
            chain.extend(authority.former.iter().map(|former| former.successor.as_str()));
            // A first login may have the digest of a former CA.
            let former: String = authority.former.iter().map(|ca| ca.certificate.as_str()).collect();
            for_cluster = Some(with_key(&format!("{chain}{former}{}", authority.certificate))?);
        }
        Ok(IssuedChains {
            names,
            authority: self.endorsement.as_ref().map(|signed| signed.authority.clone()),
            issued_ms: now_ms,
            usual: with_key(&chain)?,
            for_cluster,
        })
    }
}

impl NodeCertificates {
    /// Reads the files in a node's folder, and creates those that are missing.
    pub(super) fn open(
        folder: &Path,
        names: CertificateNames,
        announced: IpAddr,
        now_ms: u64,
    ) -> Result<Self, HttpsCertificateError> {
        let stored = StoredNodeIssuer::load_or_create(folder)?;
        let issued = stored.issue(names.present(announced), now_ms)?;
        let files = CertificateFiles {
            cert: folder.join(CERTIFICATE),
            key: folder.join(KEY),
        };
        if !files.cert.exists() || !files.key.exists() {
            stored.write_first_certificate(folder, &issued.names)?;
        }
        Ok(Self {
            folder: folder.to_owned(),
            names,
            issuer: tls::certificates_in(&stored.certificate)?.swap_remove(0),
            in_files: ReloadingCertificate::open(files, Arc::new(tls::provider()))?,
            stored: Mutex::new(stored),
            issued: RwLock::new(Arc::new(issued)),
        })
    }

    /// Returns the certificate that the node has issued last.
    pub(super) fn issued(&self) -> Arc<IssuedChains> {
        self.issued.read().clone()
    }

    /// Returns the content of `http.crt`, if that is the node's own.
    pub(super) fn own(&self) -> Option<Arc<CertifiedKey>> {
        Some(self.in_files.newest()).filter(|found| !found.cert.contains(&self.issuer))
    }

    /// Returns the chain for a client that names this server.
    pub(crate) fn chain_for(&self, server_name: Option<&str>) -> Arc<CertifiedKey> {
        let issued = self.issued();
        match &issued.for_cluster {
            Some(chain) if server_name == Some(CLUSTER_SERVER_NAME) => chain.clone(),
            _ => self.own().unwrap_or_else(|| issued.usual.clone()),
        }
    }

    /// Issues a certificate if the names have changed, if the last one is old, or if the clock went back.
    pub(super) fn renew(&self, announced: IpAddr, now_ms: u64) -> Result<(), HttpsCertificateError> {
        let stored = self.stored.lock();
        let (names, last) = (self.names.present(announced), self.issued());
        let is_old = now_ms.abs_diff(last.issued_ms) >= milliseconds(limits::HTTPS_CERTIFICATE_RENEWED);
        if names != last.names || is_old {
            let issued = stored.issue(names, now_ms)?;
            *self.issued.write() = Arc::new(issued);
        }
        Ok(())
    }

    /// Shows certificates of this CA from now on, also if a file cannot be written. Call it again after an error.
    pub(super) fn adopt(
        &self,
        record: &StoredHttpsAuthority,
        me: &NodeKey,
        now_ms: u64,
    ) -> Result<(), HttpsCertificateError> {
        let mut stored = self.stored.lock();
        let mut next = stored.clone();
        let before = stored.endorsement.as_ref().map(|signed| &signed.authority);
        let is_new = before != Some(&record.public);
        if is_new {
            next.endorsement = Some(IssuerEndorsement {
                certificate: record.signer(me)?.certify(&CertificateSigner::of_node(&next.key)?)?,
                authority: record.public.clone(),
            });
        }
        let names = self.issued().names.clone();
        if self.issued().authority.as_ref() != Some(&record.public) {
            let issued = next.issue(names.clone(), now_ms)?;
            *self.issued.write() = Arc::new(issued);
        }
        // In this order, the issuer's file names the node's `ca.crt` wherever the node stops. A `ca.crt` that it
        // does not name counts as the operator's, and would outlive a `leave`.
        if is_new {
            if let Some(before) = before {
                self.withdraw(before, &record.public)?;
            }
            next.save(&self.folder)?;
            *stored = next.clone();
        }
        self.publish(&record.public)?;
        if next.rotation != record.rotation.id && record.rotation.nodes.contains(&me.id()) {
            if self.own().is_some() {
                self.back_up_own()?;
                next.write_first_certificate(&self.folder, &names)?;
                tracing::info!("replaced this node's own {CERTIFICATE}, which is now {FORMER_CERTIFICATE}");
            }
            next.rotation.clone_from(&record.rotation.id);
            next.save(&self.folder)?;
            *stored = next;
        }
        Ok(())
    }

    /// Deletes a `ca.crt` that this node wrote, if the next CA does not descend from it.
    fn withdraw(&self, before: &HttpsAuthority, next: &HttpsAuthority) -> Result<(), HttpsCertificateError> {
        let path = self.folder.join(AUTHORITY);
        if !read(path.clone())?.is_some_and(|found| before.is_or_succeeds(&found) && !next.is_or_succeeds(&found)) {
            return Ok(());
        }
        let deleted = fs::remove_file(&path).and_then(|()| durable_file::sync_folder(&self.folder));
        deleted.map_err(failed("replace", path))
    }

    /// Writes `ca.crt`, unless the operator keeps another file under that name.
    fn publish(&self, authority: &HttpsAuthority) -> Result<(), HttpsCertificateError> {
        let path = self.folder.join(AUTHORITY);
        if let Some(found) = read(path.clone())? {
            if found == authority.certificate.as_bytes() {
                return Ok(());
            }
            if !authority.is_or_succeeds(&found) {
                tracing::warn!(path = %path.display(), "keeping a file that is not the cluster's CA: see `revoada certs`");
                return Ok(());
            }
        }
        write(path, authority.certificate.as_bytes(), FileReaders::Everyone)
    }

    /// Copies the node's own certificate and key, of which the operator may have no other copy.
    fn back_up_own(&self) -> Result<(), HttpsCertificateError> {
        // Without it, an earlier attempt has failed later on, and the key may be the new one.
        let Some(certificate) = read(self.folder.join(CERTIFICATE))? else {
            return Ok(());
        };
        if let Some(key) = read(self.folder.join(KEY))? {
            write(self.folder.join(FORMER_KEY), &key, FileReaders::Owner)?;
        }
        // An operator's file may hold the key as well.
        write(self.folder.join(FORMER_CERTIFICATE), &certificate, FileReaders::Owner)
    }
}

impl ResolvesServerCert for NodeCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.chain_for(hello.server_name()))
    }
}
