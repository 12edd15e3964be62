//! The record of a release, and the rules for replacing it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::architecture::ReleaseArchitecture;
use crate::checksums::is_digest;
use crate::sandbox::is_image_name;
use crate::upstream::{PartVersions, ReleasePart};
use crate::version::PartVersion;

/// The first containerd that looks for CNI plugins in several folders.
const CONTAINERD_MIN: PartVersion = PartVersion::new(2, 1, 0);
/// The most minor versions by which a kubelet may be older than the API servers.
const KUBELET_SKEW_MAX: u32 = 3;

/// The programs of a cluster's Kubernetes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KubernetesRelease {
    /// The architecture of all programs.
    pub architecture: ReleaseArchitecture,
    /// The name of the image that holds a Pod's namespaces.
    pub sandbox_image: String,
    /// Its parts.
    pub parts: BTreeMap<ReleasePart, StoredPart>,
}

/// A part of a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredPart {
    /// Its version. The sandbox image has none, and that of runc may be unknown.
    pub version: Option<PartVersion>,
    /// Its files, as its maker has published them.
    pub files: Vec<ReleaseFile>,
}

/// A file of a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseFile {
    /// Its maker's name for it.
    pub name: String,
    /// Its SHA-256 digest, in hexadecimal.
    pub sha256: String,
    /// Its address in the cluster's content: its BLAKE3 hash, in hexadecimal.
    pub address: String,
    /// Its size.
    pub size_bytes: u64,
}

/// A release that no node could use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRelease {
    /// A part is missing, or has other files than its maker publishes.
    #[error("the release lacks the version or the files of the part {0}")]
    Incomplete(ReleasePart),
    /// The nodes cannot configure this containerd.
    #[error("containerd {0} is too old: use {CONTAINERD_MIN} or later")]
    OldContainerd(PartVersion),
    /// The sandbox image has no valid name.
    #[error("{0:?} is not the name of an image")]
    ImageName(String),
}

impl KubernetesRelease {
    /// Returns the known versions of its parts.
    pub fn versions(&self) -> PartVersions {
        let parts = self.parts.iter();
        parts
            .filter_map(|(part, stored)| Some((*part, stored.version?)))
            .collect()
    }

    /// Returns the version of a part, if it is known.
    pub fn version(&self, part: ReleasePart) -> Option<PartVersion> {
        self.parts.get(&part)?.version
    }

    /// Returns all of its files.
    pub fn files(&self) -> impl Iterator<Item = &ReleaseFile> {
        self.parts.values().flat_map(|stored| &stored.files)
    }

    /// Checks that it has all parts, with the makers' file names. Nodes use these names in paths.
    pub fn validate(&self) -> Result<(), InvalidRelease> {
        let required = ReleasePart::PINNED.iter().map(|(part, _)| part);
        for part in required.chain(self.parts.keys()).copied() {
            let is_complete = self.parts.get(&part).is_some_and(|stored| {
                let version = stored.version.map(String::from).unwrap_or_default();
                let names = stored.files.iter().map(|file| &file.name);
                names.eq(&part.file_names(&version, self.architecture))
                    && stored
                        .files
                        .iter()
                        .all(|file| is_digest(&file.sha256) && is_digest(&file.address))
                    && (stored.version.is_some() || matches!(part, ReleasePart::Runc | ReleasePart::SandboxImage))
            });
            if !is_complete {
                return Err(InvalidRelease::Incomplete(part));
            }
        }
        match self.version(ReleasePart::Containerd) {
            Some(version) if version < CONTAINERD_MIN => Err(InvalidRelease::OldContainerd(version)),
            _ if !is_image_name(&self.sandbox_image) => Err(InvalidRelease::ImageName(self.sandbox_image.clone())),
            _ => Ok(()),
        }
    }
}

/// The release of a cluster, and the facts that limit its next one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRelease {
    /// The release; none before the first one is stored.
    pub release: Option<KubernetesRelease>,
    /// The revision of its record, or 0. A request to replace the release repeats it.
    pub revision: u64,
    /// The minor version of Kubernetes 1 that all API servers have reached.
    pub reached_minor: u32,
    /// The versions of the running kubelets, by the names of their nodes.
    pub kubelets: BTreeMap<String, PartVersion>,
}

/// A version of Kubernetes that upstream's skew policy forbids now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReleaseRefusal {
    /// It is older than the API servers.
    #[error("the API servers have reached 1.{reached_minor}, and Kubernetes does not support a downgrade to {target}")]
    Downgrade {
        /// The refused version.
        target: PartVersion,
        /// The minor version of the API servers.
        reached_minor: u32,
    },
    /// It skips a minor version.
    #[error(
        "Kubernetes cannot skip a minor version on its way to {target}: upgrade all API servers to 1.{next_minor} first"
    )]
    Skips {
        /// The refused version.
        target: PartVersion,
        /// The next minor version.
        next_minor: u32,
    },
    /// It leaves a kubelet too far behind.
    #[error(
        "the kubelet of {node} runs {version}, which is too old for Kubernetes {target}: upgrade it first, with `kubectl \
         drain {node} --ignore-daemonsets`"
    )]
    OldKubelet {
        /// The refused version.
        target: PartVersion,
        /// The kubelet's node.
        node: String,
        /// The kubelet's version.
        version: PartVersion,
    },
}

impl ClusterRelease {
    /// Decides if the cluster may go to a version of Kubernetes.
    pub fn admits(&self, target: PartVersion) -> Result<(), ReleaseRefusal> {
        let (reached_minor, next_minor) = (self.reached_minor, self.reached_minor.saturating_add(1));
        if (target.major, target.minor) < (1, reached_minor) {
            return Err(ReleaseRefusal::Downgrade { target, reached_minor });
        }
        if (target.major, target.minor) > (1, next_minor) {
            return Err(ReleaseRefusal::Skips { target, next_minor });
        }
        let mut kubelets = self.kubelets.iter();
        match kubelets.find(|(_, version)| version.minor + KUBELET_SKEW_MAX < target.minor) {
            Some((node, version)) => Err(ReleaseRefusal::OldKubelet {
                target,
                node: node.clone(),
                version: *version,
            }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_admits_its_own_minor_version_and_the_next_if_its_kubelets_can_follow() {
        let admitted = |kubelet_minor| {
            let cluster = ClusterRelease {
                release: None,
                revision: 0,
                reached_minor: 36,
                kubelets: [("a".to_owned(), PartVersion::new(1, kubelet_minor, 0))].into(),
            };
            let minors = (30..40).filter(|minor| cluster.admits(PartVersion::new(1, *minor, 1)).is_ok());
            minors.collect::<Vec<_>>()
        };
        assert_eq!(admitted(34), [36, 37]);
        assert_eq!(admitted(33), [36]);
    }
}
