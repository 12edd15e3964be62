//! The programs that make a machine a node of Kubernetes, as their makers publish them.
//!
//! A *release* is one version of each part: Kubernetes, CoreDNS, containerd, runc and the CNI plugins. A command downloads
//! their files into a folder ([`ReleaseDownloader`]), or is given such a folder, and verifies it ([`read_folder`]). The
//! cluster stores the files unchanged, so each recorded digest is the one that the maker has published. Each node verifies
//! them again, and unpacks them ([`ProgramFolder`]).
//!
//! Rejected: a download by each node. All of them would need the internet, and could end up with different programs.

#![warn(clippy::unwrap_used)]

mod architecture;
mod checksums;
mod contents;
mod download;
mod folder;
mod model;
mod program_folder;
mod sandbox;
mod site;
#[cfg(test)]
mod tests;
mod upstream;
mod version;

pub use architecture::{ReleaseArchitecture, UnsupportedArchitecture};
pub use contents::ContentsError;
pub use download::{DownloadError, DownloadProgress, ReleaseDownloader};
pub use folder::{FolderRequest, ReleaseFolderError, read_folder};
pub use model::{ClusterRelease, InvalidRelease, KubernetesRelease, ReleaseFile, ReleaseRefusal, StoredPart};
pub use program_folder::{ProgramFolder, ProgramFolderError, StagedPrograms};
pub use sandbox::{SANDBOX_ARCHIVE, SANDBOX_IMAGE, is_image_name};
pub use site::{DownloadSite, DownloadSites, InvalidSite};
pub use upstream::{PartVersions, ReleasePart, versions_to_download};
pub use version::{InvalidVersion, PartVersion};
