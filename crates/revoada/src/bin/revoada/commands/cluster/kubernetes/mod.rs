//! `kubernetes`: the programs of a cluster that `init --download` or `init --from` has created.

mod progress;
pub mod setup;
mod sources;
mod stored;
mod upgrade;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use revoada_kubernetes_release::{FolderRequest, KubernetesRelease, ReleaseArchitecture, versions_to_download};

use self::sources::{SiteArguments, VersionArguments};
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{TextTable, note};

/// Upgrades the Kubernetes that `init --download` has installed, and shows its files
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada kubernetes status                 versions and digests
  revoada kubernetes upgrade --download     to the versions of this revoada
  revoada kubernetes download ./files       for `init --from ./files`")]
pub struct KubernetesArguments {
    #[command(subcommand)]
    command: KubernetesCommand,
}

#[derive(Debug, Subcommand)]
enum KubernetesCommand {
    /// Shows the versions and the digests of the cluster's files
    #[command(after_help = "\
Examples:
  revoada kubernetes status
  revoada kubernetes status -o json")]
    Status,
    Upgrade(upgrade::ReleaseUpgradeArguments),
    Download(DownloadArguments),
}

/// Downloads the files into a folder, for machines without internet access
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada kubernetes download ./files
  revoada kubernetes download ./files --architecture arm64

Add the sandbox image, and pass the folder to `init --from`:
  docker pull --platform linux/amd64 registry.k8s.io/pause:3.10.1
  docker save -o files/pause.tar registry.k8s.io/pause:3.10.1")]
struct DownloadArguments {
    /// Folder for the files and their checksums
    folder: PathBuf,
    /// Architecture of the servers: amd64 or arm64 [default: that of this machine]
    #[arg(long, value_name = "NAME")]
    architecture: Option<ReleaseArchitecture>,
    #[command(flatten)]
    versions: VersionArguments,
    #[command(flatten)]
    sites: SiteArguments,
}

pub async fn run(context: &CommandContext, arguments: KubernetesArguments) -> CommandOutcome {
    match arguments.command {
        KubernetesCommand::Status => status(context).await,
        KubernetesCommand::Upgrade(arguments) => upgrade::run(context, &arguments).await,
        KubernetesCommand::Download(arguments) => download(context, &arguments).await,
    }
}

async fn status(context: &CommandContext) -> CommandOutcome {
    let cluster = stored::read(context).await?;
    context.out.value(&cluster, || match &cluster.release {
        Some(release) => {
            let (architecture, image) = (release.architecture, &release.sandbox_image);
            format!(
                "{}\narchitecture: {architecture}\nsandbox image: {image}\n",
                files_table(context, release)
            )
        }
        None => "the cluster has no programs yet: `revoada kubernetes upgrade --download` stores them\n".to_owned(),
    })?;
    Ok(CommandExit::Done)
}

async fn download(context: &CommandContext, arguments: &DownloadArguments) -> CommandOutcome {
    let architecture = arguments.architecture.map_or_else(sources::own_architecture, Ok)?;
    let (folder, versions) = (
        &arguments.folder,
        versions_to_download(&arguments.versions.named(), &[].into()),
    );
    let uncreated = |error| CliError::file(format!("cannot create {}", folder.display()), &error);
    std::fs::create_dir_all(folder).map_err(uncreated)?;
    arguments.sites.download(&versions, architecture, folder).await?;
    let request = FolderRequest {
        architecture,
        versions: &versions,
        sandbox_image: None,
        current: None,
        scratch: None,
    };
    let release = sources::verify(folder, &request)?;
    context.out.value(&release, || files_table(context, &release))?;
    if !context.out.is_json() {
        note("`init --from` also needs the sandbox image: see `revoada kubernetes download --help`");
    }
    Ok(CommandExit::Done)
}

fn files_table(context: &CommandContext, release: &KubernetesRelease) -> String {
    let mut table = TextTable::new(&["FILE", "VERSION", "SHA-256"]);
    for part in release.parts.values() {
        let version = part.version.map_or_else(|| "-".to_owned(), String::from);
        for file in &part.files {
            table.row([
                file.name.clone().into(),
                version.clone().into(),
                file.sha256.clone().into(),
            ]);
        }
    }
    table.render(context.out.device())
}
