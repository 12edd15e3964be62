//! Keeps a node's programs at the release that its cluster has recorded, in a cluster with `managedPrograms`.
//!
//! This only puts files into the node's folder of binaries. The restarts that follow, and their order, are those of a cluster
//! whose operator replaces the files.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::Revision;
use revoada_core::payloads::ProgramState;
use revoada_kubernetes_release::{KubernetesRelease, ProgramFolder, ProgramFolderError, ReleaseFile};
use revoada_system::task;

use super::{KubernetesHost, in_full};

/// Name of the condition that reports programs which a node does not have yet.
pub const RELEASE_CONDITION: &str = "kubernetes-release";
/// The intervals at which a node reads the record: before it has any programs, and afterwards.
const FIRST_POLL: Duration = Duration::from_millis(500);
const POLL: Duration = Duration::from_secs(3);
/// The pause after an installation has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The cluster's record of its release, and the files of that.
#[async_trait]
pub trait ReleaseStore: Send + Sync {
    /// Reads the record.
    async fn read(&self) -> Result<RecordedRelease, ReleaseStoreError>;

    /// Replaces the record if it has this revision, and if the cluster has all files of the release. They never expire then.
    async fn replace(&self, revision: Revision, release: &KubernetesRelease) -> Result<(), ReleaseStoreError>;

    /// Writes a file of the release to a path, from whichever nodes have it.
    async fn fetch(&self, file: &ReleaseFile, path: &Path) -> Result<(), ReleaseStoreError>;
}

/// The record of a release.
#[derive(Debug, Default)]
pub struct RecordedRelease {
    /// None before the first one is stored.
    pub release: Option<KubernetesRelease>,
    /// The revision of its last change, or 0.
    pub revision: Revision,
}

/// An operation of a [`ReleaseStore`] has failed.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct ReleaseStoreError {
    /// The condition.
    pub kind: ErrorKind,
    /// The problem, with its causes and the next step.
    pub message: String,
}

#[derive(Debug, thiserror::Error)]
enum InstallError {
    #[error("{obstacle}")]
    OtherArchitecture { obstacle: String },
    #[error("cannot get {name} from the cluster")]
    Fetch { name: String, source: ReleaseStoreError },
    #[error(transparent)]
    Folder(#[from] ProgramFolderError),
}

/// The programs that a node gets from its cluster.
pub(super) struct ManagedPrograms {
    pub store: Arc<dyn ReleaseStore>,
    pub folder: ProgramFolder,
    /// The folder has some release.
    is_installed: AtomicBool,
}

impl ManagedPrograms {
    /// Looks into the folder of a node's Kubernetes.
    pub fn open(store: Arc<dyn ReleaseStore>, folder: &Path) -> Self {
        let folder = ProgramFolder::of(folder);
        Self {
            store,
            is_installed: folder.installed().is_some().into(),
            folder,
        }
    }

    /// Returns the installed release. Blocks for a moment.
    pub fn installed(&self) -> io::Result<KubernetesRelease> {
        let missing = || io::Error::other("the node has no release of Kubernetes");
        self.folder.installed().ok_or_else(missing)
    }

    /// Installs the parts of a release that the folder lacks. `begin` is called before the first transfer.
    async fn install(&self, release: KubernetesRelease, begin: impl FnOnce()) -> Result<(), InstallError> {
        let (folder, wanted) = (self.folder.clone(), release.clone());
        let staged = task::blocking(move || {
            let parts = folder.lacks(&wanted);
            let is_current = parts.is_empty() && folder.installed().as_ref() == Some(&wanted);
            (!is_current).then(|| folder.stage(wanted).map(|staged| (staged, parts)))
        });
        let Some((mut staged, parts)) = staged.await.transpose()? else {
            return Ok(());
        };
        begin();
        for part in parts {
            for file in release.parts[&part].files.clone() {
                if let Err(source) = self.store.fetch(&file, &staged.path_of(&file)).await {
                    let name = file.name;
                    return Err(InstallError::Fetch { name, source });
                }
                staged = task::blocking(move || staged.unpack(part, &file).map(|()| staged)).await?;
            }
        }
        task::blocking(move || staged.commit()).await?;
        tracing::info!(versions = ?release.versions(), "installed the cluster's release of Kubernetes");
        self.is_installed.store(true, Ordering::Relaxed);
        Ok(())
    }
}

impl KubernetesHost {
    /// Returns false while the node waits for its first release. A component that was started then would only back off.
    pub(super) fn has_programs(&self) -> bool {
        let managed = self.managed.as_ref();
        managed.is_none_or(|managed| managed.is_installed.load(Ordering::Relaxed))
    }
}

/// Follows the record for as long as the node runs.
pub(super) async fn keep(host: Arc<KubernetesHost>, managed: Arc<ManagedPrograms>) {
    let waits = |why: &str| {
        host.conditions
            .set_state(RELEASE_CONDITION, ProgramState::NotReady, why);
    };
    let mut has_failed = false;
    loop {
        match managed.store.read().await.map(|recorded| recorded.release) {
            // Without a leader the programs stay as they are, and other checks report that.
            Err(_) if host.has_programs() => {}
            Err(error) => waits(&format!("the node cannot read the cluster's release yet: {error}")),
            Ok(None) => waits(
                "the cluster has no programs yet: unless `revoada init` is still running, run `revoada kubernetes upgrade` \
                 with its --download or --from",
            ),
            Ok(Some(release)) => {
                // The reason of a failure stays listed during the next attempts.
                let begin = || {
                    if !has_failed {
                        waits("the node is fetching the programs");
                    }
                };
                let is_first = !host.has_programs();
                let installed = match release.architecture.obstacle_here() {
                    Some(obstacle) => Err(InstallError::OtherArchitecture { obstacle }),
                    None => managed.install(release, begin).await,
                };
                has_failed = installed.is_err();
                if is_first && !has_failed {
                    // A node that has become control plane meanwhile does not look for its missing binaries again.
                    for payload in host.payloads {
                        host.conditions.works(payload.program);
                    }
                }
                match installed {
                    Ok(()) => host.conditions.works(RELEASE_CONDITION),
                    Err(error @ InstallError::Fetch { .. }) => {
                        host.conditions.fails_if_lasting(RELEASE_CONDITION, &in_full(&error));
                    }
                    Err(error) => host.conditions.fails(RELEASE_CONDITION, &in_full(&error)),
                }
            }
        }
        tokio::time::sleep(match (has_failed, host.has_programs()) {
            (true, _) => RETRY_PAUSE,
            (false, true) => POLL,
            (false, false) => FIRST_POLL,
        })
        .await;
    }
}
