//! Selects the kubelet that a machine runs. One of another minor version starts only when the machine has no Pods.
//!
//! Upstream requires that, even if the kubelet restarts meanwhile for another reason: a crash, other settings, other
//! CAs. So a machine runs its own copy of the binary, and replaces it from the folder of binaries when it may. It does
//! not matter who drains the node: its object is unschedulable, and it has no Pods that would run elsewhere.
//!
//! Rejected: not restarting the kubelet until its node is drained. The CAs could not be rotated before that, because
//! that needs a restart as well.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use revoada_core::limits;
use revoada_core::payloads::ProgramState;
use revoada_supervise::FoundBinary;
use revoada_system::durable_file::{DurableFile, FileReaders};
use revoada_system::file_stamp::FileStamp;
use tokio::time::sleep;

use super::KubernetesHost;
use super::api::{KubernetesClient, KubernetesClientError};
use super::nodes::has_to_go;
use super::programs::{KubernetesBinaries, KubernetesMinorVersion};

/// The kubelet, which runs the Pods of its machine.
pub(super) const KUBELET: &str = "kubelet";

/// The kubelet of one machine.
pub(super) struct OwnKubelet {
    programs: Option<Arc<KubernetesBinaries>>,
    /// The name of its node.
    node: String,
    /// Path of the copy.
    file: PathBuf,
    /// Stamp of the binary that was copied, once it is known.
    original: Mutex<Option<FileStamp>>,
    waits: Mutex<WaitingKubelet>,
    /// The machine has no Pods, and gets none.
    is_empty: AtomicBool,
    /// It has to restart, in order to register its Node again.
    must_restart: AtomicBool,
}

/// A kubelet that is available and has to wait, with the reason. Empty if there is none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct WaitingKubelet {
    /// Its version, if it waits only for the Pods of the machine to leave.
    pub next: String,
    /// The reason, for people.
    pub why: String,
}

impl OwnKubelet {
    /// Creates it for the node with this name. The copy is in `folder`.
    pub fn new(programs: Option<Arc<KubernetesBinaries>>, node: &str, folder: &Path) -> Self {
        Self {
            programs,
            node: node.to_owned(),
            file: folder.join(KUBELET),
            original: Mutex::default(),
            waits: Mutex::default(),
            is_empty: AtomicBool::new(false),
            must_restart: AtomicBool::new(false),
        }
    }

    /// Returns the kubelet that has to wait.
    pub fn waits(&self) -> WaitingKubelet {
        self.waits.lock().clone()
    }

    /// Asks for a restart, without a wait for this node's turn.
    pub fn request_restart(&self) {
        self.must_restart.store(true, Ordering::Relaxed);
    }

    /// Returns true once after each [`Self::request_restart`].
    pub fn take_restart_request(&self) -> bool {
        self.must_restart.swap(false, Ordering::Relaxed)
    }

    /// Returns the kubelet to start now, or the reason why there is none. Blocks for a moment.
    pub fn find(&self) -> Result<FoundBinary, String> {
        let programs = self.programs.as_deref().ok_or("the declared API needs no components")?;
        let offered = super::find(Some(programs), KUBELET);
        let own = Some(programs.version_at(&self.file)).filter(|own| !own.is_empty());
        let (waits, version) = match (own, offered) {
            (Some(own), Ok(offered)) if !self.may_replace(&own, &offered.version) => {
                let (next, node) = (offered.version, &self.node);
                let why =
                    format!("{next} starts when the node has no Pods: `kubectl drain {node} --ignore-daemonsets`");
                (WaitingKubelet { next, why }, own)
            }
            (_, Ok(offered)) => {
                self.copy(&offered.file).map_err(|error| {
                    let (from, to) = (offered.file.display(), self.file.display());
                    format!("cannot copy {from} to {to}: {error}")
                })?;
                programs.copied(&offered.file, &self.file);
                (WaitingKubelet::default(), offered.version)
            }
            // The copy stays in use.
            (Some(own), Err(why)) => {
                let next = String::new();
                (WaitingKubelet { next, why }, own)
            }
            (None, Err(why)) => return Err(why),
        };
        *self.waits.lock() = waits;
        let file = self.file.clone();
        Ok(FoundBinary { file, version })
    }

    fn may_replace(&self, own: &str, offered: &str) -> bool {
        KubernetesMinorVersion::of(own) == KubernetesMinorVersion::of(offered) || self.is_empty.load(Ordering::Relaxed)
    }

    /// Copies a kubelet, unless that was done already. A running one is not affected.
    fn copy(&self, from: &Path) -> io::Result<()> {
        let stamp = FileStamp::of(from)?;
        let mut original = self.original.lock();
        if *original == Some(stamp) && self.file.exists() {
            return Ok(());
        }
        // Another process of this node may have done it.
        if !is_same(from, &self.file)? {
            let mut source = File::open(from)?;
            let part = DurableFile::create(&self.file, FileReaders::Owner)?;
            io::copy(&mut source, &mut part.file())?;
            part.file().set_permissions(source.metadata()?.permissions())?;
            // The next start compares the contents.
            part.commit_without_sync()?;
        }
        *original = Some(stamp);
        Ok(())
    }
}

impl KubernetesHost {
    /// Returns true if the kubelet of this machine answers its probes.
    pub(super) fn has_ready_kubelet(&self) -> bool {
        let reported = self.reported.lock();
        (reported.iter()).any(|seen| seen.name == KUBELET && seen.state == ProgramState::Ready)
    }
}

/// Returns true if a copy has the same contents as a file.
fn is_same(file: &Path, copy: &Path) -> io::Result<bool> {
    let bytes = fs::metadata(file)?.len();
    if !fs::metadata(copy).is_ok_and(|copy| copy.len() == bytes) {
        return Ok(false);
    }
    let hash = |file| Ok::<_, io::Error>(blake3::Hasher::new().update_reader(File::open(file)?)?.finalize());
    Ok(hash(file)? == hash(copy)?)
}

/// Checks if the machine has Pods, while a kubelet waits for them to leave.
pub(super) async fn check_for_pods(host: Arc<KubernetesHost>) {
    loop {
        let is_asked = !host.kubelet.waits().next.is_empty();
        let is_empty = is_asked
            && is_empty(&host).await.unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot check if this machine has Pods");
                false
            });
        host.kubelet.is_empty.store(is_empty, Ordering::Relaxed);
        sleep(limits::KUBERNETES_NODES_POLL).await;
    }
}

/// Asks with the credentials of this machine's kubelet, which may read the Pods of its own node.
async fn is_empty(host: &KubernetesHost) -> Result<bool, KubernetesClientError> {
    let Some(api) = KubernetesClient::of_kubelet(host)? else {
        return Ok(false);
    };
    let name = &host.place.name;
    let node = api.get(&format!("/api/v1/nodes/{name}")).await?;
    if node["spec"]["unschedulable"] != true {
        return Ok(false);
    }
    let pods = api
        .get(&format!("/api/v1/pods?fieldSelector=spec.nodeName={name}"))
        .await?;
    Ok(!pods["items"].as_array().into_iter().flatten().any(has_to_go))
}

#[cfg(test)]
mod tests {
    use revoada_core::declaration::FaceSpec;

    use super::*;
    use crate::programs::put_program;

    #[test]
    fn a_kubelet_upgrade_waits_for_a_drain_only_if_the_minor_version_changes() {
        let [offers, home] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let programs = KubernetesBinaries::of(&FaceSpec::kubernetes_by("1.37", offers.path().display().to_string()));
        let own = OwnKubelet::new(programs.map(Arc::new), "node-1", home.path());
        let offer = |version: &str| put_program(offers.path(), KUBELET, &format!("Kubernetes v{version}"));
        let found = || own.find().map(|found| found.version);
        assert!(found().unwrap_err().contains("program-missing"));
        for version in ["1.36.1", "1.36.2"] {
            offer(version);
            assert_eq!(
                (found().as_deref(), own.waits()),
                (Ok(version), WaitingKubelet::default())
            );
        }

        offer("1.37.0");
        assert_eq!(found().as_deref(), Ok("1.36.2"));
        let waits = own.waits();
        assert!(
            waits.next == "1.37.0" && waits.why.contains("kubectl drain node-1"),
            "{waits:?}"
        );
        own.is_empty.store(true, Ordering::Relaxed);
        assert_eq!(
            (found().as_deref(), own.waits()),
            (Ok("1.37.0"), WaitingKubelet::default())
        );

        // A binary that does not fit the API servers, or is missing, does not keep the current one from running.
        offer("1.38.0");
        assert_eq!(found().as_deref(), Ok("1.37.0"));
        assert!(own.waits().why.contains("program-version"), "{:?}", own.waits());
        fs::remove_file(offers.path().join(KUBELET)).unwrap();
        assert_eq!(found().as_deref(), Ok("1.37.0"));
    }
}
