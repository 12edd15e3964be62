//! The parts of a release, their pinned versions, and the places of their files on the makers' sites.
//!
//! | part | folder | file | its checksum |
//! |---|---|---|---|
//! | Kubernetes | `dl.k8s.io/release/vV/bin/linux/A` | each program | `FILE.sha256` |
//! | CoreDNS | `github.com/coredns/coredns/releases/download/vV` | `coredns_V_linux_A.tgz` | `FILE.sha256` |
//! | containerd | `…/containerd/containerd/…` | `containerd-static-V-linux-A.tar.gz` | `FILE.sha256sum` |
//! | runc | `…/opencontainers/runc/…` | `runc.A` | `runc.sha256sum` |
//! | CNI plugins | `…/containernetworking/plugins/…` | `cni-plugins-linux-A-vV.tgz` | `FILE.sha256` |
//!
//! containerd's other archive needs a newer C library than some distributions have.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::architecture::ReleaseArchitecture;
use crate::sandbox::SANDBOX_ARCHIVE;
use crate::version::PartVersion;

/// The programs of Kubernetes. A node replaces them in this order, so that no other one is outdated before the API server.
pub(crate) const KUBERNETES_PROGRAMS: [&str; 6] = [
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kube-proxy",
    "kubelet",
    "kubectl",
];

/// A part of a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReleasePart {
    /// The components of Kubernetes, and kubectl.
    Kubernetes,
    /// The cluster's DNS.
    Coredns,
    /// The container runtime.
    Containerd,
    /// The program by which containerd starts containers.
    Runc,
    /// The programs that connect a Pod to the network.
    CniPlugins,
    /// The image that holds a Pod's namespaces. A release without it has containerd pull the image.
    SandboxImage,
}

/// Versions of some parts.
pub type PartVersions = BTreeMap<ReleasePart, PartVersion>;

impl ReleasePart {
    /// The parts that each release has, with the versions that this program installs by default.
    pub const PINNED: [(Self, PartVersion); 5] = [
        (Self::Kubernetes, PartVersion::new(1, 36, 3)),
        (Self::Coredns, PartVersion::new(1, 15, 0)),
        (Self::Containerd, PartVersion::new(2, 3, 9)),
        (Self::Runc, PartVersion::new(1, 5, 2)),
        (Self::CniPlugins, PartVersion::new(1, 9, 1)),
    ];

    /// Returns the option of the commands that selects its version.
    pub const fn option(self) -> &'static str {
        match self {
            Self::Kubernetes => "--kubernetes-version",
            Self::Coredns => "--coredns-version",
            Self::Containerd => "--containerd-version",
            Self::Runc => "--runc-version",
            Self::CniPlugins => "--cni-version",
            Self::SandboxImage => "--sandbox-image",
        }
    }

    /// Returns the names of its files. `version` is part of the name of an archive.
    pub(crate) fn file_names(self, version: &str, architecture: ReleaseArchitecture) -> Vec<String> {
        match self {
            Self::Kubernetes => KUBERNETES_PROGRAMS.map(str::to_owned).into(),
            Self::Coredns => vec![format!("coredns_{version}_linux_{architecture}.tgz")],
            Self::Containerd => vec![format!("containerd-static-{version}-linux-{architecture}.tar.gz")],
            Self::Runc => vec![format!("runc.{architecture}")],
            Self::CniPlugins => vec![format!("cni-plugins-linux-{architecture}-v{version}.tgz")],
            Self::SandboxImage => vec![SANDBOX_ARCHIVE.to_owned()],
        }
    }

    /// Returns the name of the file with the published checksum of one of its files.
    pub(crate) fn checksum_name(self, file: &str) -> Option<String> {
        match self {
            Self::Kubernetes | Self::Coredns | Self::CniPlugins => Some(format!("{file}.sha256")),
            Self::Containerd => Some(format!("{file}.sha256sum")),
            Self::Runc => Some("runc.sha256sum".to_owned()),
            Self::SandboxImage => None,
        }
    }

    /// Returns the path of the folder of its files on its site.
    pub(crate) fn folder_on_site(self, version: PartVersion, architecture: ReleaseArchitecture) -> Option<String> {
        let repository = match self {
            Self::Kubernetes => return Some(format!("release/v{version}/bin/linux/{architecture}")),
            Self::Coredns => "coredns/coredns",
            Self::Containerd => "containerd/containerd",
            Self::Runc => "opencontainers/runc",
            Self::CniPlugins => "containernetworking/plugins",
            Self::SandboxImage => return None,
        };
        Some(format!("{repository}/releases/download/v{version}"))
    }

    /// Returns true if its file is a compressed archive of programs.
    pub(crate) const fn is_archive(self) -> bool {
        matches!(self, Self::Coredns | Self::Containerd | Self::CniPlugins)
    }

    /// Returns the files that a node needs of it, after unpacking.
    pub(crate) const fn needed(self) -> &'static [&'static str] {
        match self {
            Self::Kubernetes => &KUBERNETES_PROGRAMS,
            Self::Coredns => &["coredns"],
            Self::Containerd => &["containerd", "containerd-shim-runc-v2", "ctr"],
            Self::Runc => &["runc"],
            Self::CniPlugins => &["host-local", "loopback", "portmap", "ptp"],
            Self::SandboxImage => &[SANDBOX_ARCHIVE],
        }
    }
}

impl fmt::Display for ReleasePart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Kubernetes => "Kubernetes",
            Self::Coredns => "CoreDNS",
            Self::Containerd => "containerd",
            Self::Runc => "runc",
            Self::CniPlugins => "CNI plugins",
            Self::SandboxImage => "sandbox image",
        })
    }
}

/// Decides what to download: each `named` version, and each pinned one that is newer than the `current` one. A version that
/// the cluster has is left out.
pub fn versions_to_download(named: &PartVersions, current: &PartVersions) -> PartVersions {
    let wanted = ReleasePart::PINNED.into_iter().filter_map(|(part, pinned)| {
        let current = current.get(&part).copied();
        let wanted = named.get(&part).copied().or_else(|| current.max(Some(pinned)))?;
        (Some(wanted) != current).then_some((part, wanted))
    });
    wanted.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_goes_to_its_named_version_or_to_a_newer_pinned_one() {
        let pinned = PartVersions::from(ReleasePart::PINNED);
        assert_eq!(versions_to_download(&[].into(), &[].into()), pinned);
        assert_eq!(versions_to_download(&[].into(), &pinned), [].into());
        let (older, newer) = (PartVersion::new(1, 0, 0), PartVersion::new(9, 0, 0));
        let mut current = pinned.clone();
        current.extend([(ReleasePart::Runc, older), (ReleasePart::Containerd, newer)]);
        let named = [(ReleasePart::Coredns, older)].into();
        let expected = [
            (ReleasePart::Coredns, older),
            (ReleasePart::Runc, pinned[&ReleasePart::Runc]),
        ];
        assert_eq!(versions_to_download(&named, &current), expected.into());
    }
}
