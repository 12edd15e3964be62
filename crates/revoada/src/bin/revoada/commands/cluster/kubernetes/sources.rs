//! The options that say where the files of a release come from, and the way from there to a verified folder.

use std::path::{Path, PathBuf};

use clap::Args;
use indicatif::ProgressBar;
use revoada_core::error::ErrorKind;
use revoada_kubernetes_release::{
    DownloadError, DownloadProgress, DownloadSite, DownloadSites, FolderRequest, InvalidRelease, KubernetesRelease,
    PartVersion, PartVersions, ReleaseArchitecture, ReleaseDownloader, ReleasePart, is_image_name, read_folder,
    versions_to_download,
};
use revoada_net::proxy_settings::ProxySettings;
use revoada_net::tls::ServerTrust;
use revoada_net::web_client::WebClient;
use tempfile::TempDir;

use crate::commands::resources::content::progress_bar;
use crate::failure::CliError;
use crate::output::note;

const HEADING: &str = "Programs of Kubernetes";

/// The versions that replace the pinned ones.
#[derive(Debug, Args)]
pub struct VersionArguments {
    /// Version of Kubernetes, such as 1.36.3
    #[arg(long, value_name = "VERSION", help_heading = HEADING)]
    kubernetes_version: Option<PartVersion>,
    /// Version of CoreDNS
    #[arg(long, value_name = "VERSION", help_heading = HEADING)]
    coredns_version: Option<PartVersion>,
    /// Version of containerd
    #[arg(long, value_name = "VERSION", help_heading = HEADING)]
    containerd_version: Option<PartVersion>,
    /// Version of runc
    #[arg(long, value_name = "VERSION", help_heading = HEADING)]
    runc_version: Option<PartVersion>,
    /// Version of the CNI plugins
    #[arg(long, value_name = "VERSION", help_heading = HEADING)]
    cni_version: Option<PartVersion>,
}

impl VersionArguments {
    /// Returns the versions on the command line.
    pub fn named(&self) -> PartVersions {
        let named = [
            (ReleasePart::Kubernetes, self.kubernetes_version),
            (ReleasePart::Coredns, self.coredns_version),
            (ReleasePart::Containerd, self.containerd_version),
            (ReleasePart::Runc, self.runc_version),
            (ReleasePart::CniPlugins, self.cni_version),
        ];
        named
            .into_iter()
            .filter_map(|(part, version)| Some((part, version?)))
            .collect()
    }
}

/// The sites of the downloads.
#[derive(Debug, Args)]
pub struct SiteArguments {
    /// Site of Kubernetes, or a mirror of it
    #[arg(long, value_name = "URL", help_heading = HEADING)]
    #[arg(env = "REVOADA_KUBERNETES_SITE", default_value = DownloadSites::KUBERNETES)]
    kubernetes_site: DownloadSite,
    /// Site of the other programs, or a mirror of it
    #[arg(long, value_name = "URL", help_heading = HEADING)]
    #[arg(env = "REVOADA_GITHUB_SITE", default_value = DownloadSites::GITHUB)]
    github_site: DownloadSite,
}

impl SiteArguments {
    /// Downloads these parts into a folder, and shows the progress.
    pub async fn download(
        &self,
        versions: &PartVersions,
        architecture: ReleaseArchitecture,
        folder: &Path,
    ) -> Result<(), CliError> {
        if versions.is_empty() {
            return Ok(());
        }
        let sites = DownloadSites {
            kubernetes: self.kubernetes_site.clone(),
            github: self.github_site.clone(),
        };
        let client = WebClient::new(ProxySettings::from_environment(), ServerTrust::System);
        let downloader = ReleaseDownloader::new(sites, client);
        let mut shown: Option<(String, ProgressBar)> = None;
        let mut show = |progress: DownloadProgress<'_>| {
            shown.take_if(|(name, _)| name != progress.name);
            let (_, bar) = shown.get_or_insert_with(|| {
                note(format!("downloading {}", progress.name));
                (progress.name.to_owned(), progress_bar("receiving", progress.size_bytes))
            });
            bar.set_position(progress.received_bytes);
        };
        downloader
            .download(versions, architecture, folder, &mut show)
            .await
            .map_err(failed)
    }
}

fn failed(error: DownloadError) -> CliError {
    let failure = CliError::because(ErrorKind::Unavailable, "the download has failed", &error);
    failure.hint(error.remedy()).exit(1)
}

/// The source of a release.
#[derive(Debug, Args)]
pub struct SourceArguments {
    /// Downloads Kubernetes, kubectl, CoreDNS, containerd, runc and the CNI plugins from their makers
    #[arg(long, help_heading = HEADING)]
    pub download: bool,
    /// Takes the same files from this folder, and the sandbox image pause.tar
    #[arg(long, value_name = "FOLDER", conflicts_with = "download", help_heading = HEADING)]
    pub from: Option<PathBuf>,
    #[command(flatten)]
    pub versions: VersionArguments,
    /// Sandbox image that the nodes pull [default: registry.k8s.io/pause:3.10.1]
    #[arg(long, value_name = "IMAGE", value_parser = image_name, help_heading = HEADING)]
    sandbox_image: Option<String>,
    #[command(flatten)]
    sites: SiteArguments,
}

fn image_name(text: &str) -> Result<String, InvalidRelease> {
    let name = text.to_owned();
    if is_image_name(text) {
        Ok(name)
    } else {
        Err(InvalidRelease::ImageName(name))
    }
}

/// A release whose new files are verified, in a folder of this machine.
pub struct GatheredRelease {
    pub release: KubernetesRelease,
    pub folder: PathBuf,
    /// The folder of a download, which is deleted with this.
    _temporary: TempDir,
}

impl SourceArguments {
    /// Returns true if the command line names a source.
    pub const fn is_given(&self) -> bool {
        self.download || self.from.is_some()
    }

    /// Returns the option on the command line that means nothing without a source.
    pub fn stray_option(&self) -> Option<&'static str> {
        let image = self.sandbox_image.as_ref().map(|_| ReleasePart::SandboxImage);
        let part = self.versions.named().into_keys().chain(image).next();
        part.filter(|_| !self.is_given()).map(ReleasePart::option)
    }

    /// Returns the version of Kubernetes that `--download` will get, or that `--from` has to find.
    pub fn kubernetes_version(&self, current: Option<&KubernetesRelease>) -> Option<PartVersion> {
        self.wanted(current).get(&ReleasePart::Kubernetes).copied()
    }

    fn wanted(&self, current: Option<&KubernetesRelease>) -> PartVersions {
        let (named, current) = (self.versions.named(), current.map(KubernetesRelease::versions));
        match self.download {
            true => versions_to_download(&named, &current.unwrap_or_default()),
            false => named,
        }
    }

    /// Gets and verifies the files. The parts of the `current` release that do not change are not needed.
    pub async fn gather(
        &self,
        architecture: ReleaseArchitecture,
        current: Option<&KubernetesRelease>,
    ) -> Result<GatheredRelease, CliError> {
        let temporary = temporary_folder().map_err(|error| CliError::temporary_file(&error))?;
        let (versions, folder) = (self.wanted(current), self.from.as_deref().unwrap_or(temporary.path()));
        if self.download {
            self.sites.download(&versions, architecture, folder).await?;
        }
        let request = FolderRequest {
            architecture,
            versions: &versions,
            sandbox_image: self.sandbox_image.as_deref(),
            current,
            scratch: self.from.as_ref().map(|_| temporary.path()),
        };
        Ok(GatheredRelease {
            release: verify(folder, &request)?,
            folder: folder.to_owned(),
            _temporary: temporary,
        })
    }
}

/// Creates a folder for half a gigabyte. `/tmp` is often in memory.
fn temporary_folder() -> std::io::Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("revoada-kubernetes-");
    match std::env::var_os("TMPDIR") {
        Some(_) => builder.tempdir(),
        None => builder.tempdir_in("/var/tmp").or_else(|_| builder.tempdir()),
    }
}

/// Verifies the files in a folder.
pub fn verify(folder: &Path, request: &FolderRequest<'_>) -> Result<KubernetesRelease, CliError> {
    read_folder(folder, request).map_err(|error| {
        let failure = CliError::because(ErrorKind::Invalid, "the files cannot be used", &error).exit(1);
        match error.remedy() {
            Some(remedy) => failure.hint(remedy),
            None => failure,
        }
    })
}

/// Returns the architecture of this machine.
pub fn own_architecture() -> Result<ReleaseArchitecture, CliError> {
    ReleaseArchitecture::of_this_machine().map_err(|error| {
        CliError::new(ErrorKind::Unsupported, error.to_string())
            .hint("install the programs yourself, and run `revoada init` without --download and --from")
    })
}
