//! `volume`: the data that jobs keep on nodes.

mod adopt;
pub mod create;
mod delete;
pub mod evacuate;
mod export;
pub mod import;
pub mod left_behind;
mod list;
pub mod mirror;
mod mirror_switch;
mod restore;
pub mod transfer;
mod unmirror;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use revoada::client::nomad::NomadRequest;
use revoada_core::error::ErrorKind;
use revoada_scheduler::{DEFAULT_NAMESPACE, VolumeSummary};

use super::job::api;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::OutputFormat;

/// Lists and manages the volumes of jobs
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada volume list -A
  revoada volume inspect shop_db
  revoada volume create photos --node node-2
  revoada volume export shop_db --to db.tar
  revoada volume import shop_db --from db.tar
  revoada volume move shop_db --to node-2
  revoada volume restore shop_db --at 2h --as shop_db_old
  revoada volume cancel shop_db
  revoada volume mirror enable
  revoada volume grow shop_db --size 20GiB
  revoada volume recover shop_db --accept-loss
  revoada volume upgrade shop_db
  revoada volume unmirror shop_db
  revoada volume delete shop_db --node node-2
  revoada volume adopt shop_db --to node-3     after node-3 has joined again

A volume stays on its node until you delete it, also after its job is gone.")]
pub struct VolumeArguments {
    #[command(subcommand)]
    pub what: VolumeSubcommand,
}

/// The subcommands of `volume`.
#[derive(Debug, Subcommand)]
pub enum VolumeSubcommand {
    /// Lists the volumes, with their nodes, sizes and users
    List(list::ListArguments),
    /// Shows everything about a volume
    Inspect(NamedVolume),
    /// Creates an empty volume, such as an external one of a Compose file
    Create(NamedVolume),
    /// Writes the files of a volume as a tar archive
    Export(export::ExportArguments),
    /// Creates a volume from a tar archive, or replaces its files
    Import(import::ImportArguments),
    /// Moves a volume to another node, with the services that use it
    Move(transfer::MoveArguments),
    /// Brings a volume back from a backup
    Restore(restore::VolumeRestoreArguments),
    /// Ends a move, import or restore, and keeps the volume as it was
    Cancel(NamedVolume),
    /// Mirrors all new volumes of the cluster, or stops that
    #[command(subcommand)]
    Mirror(mirror_switch::SwitchSubcommand),
    /// Enlarges a mirrored volume
    Grow(mirror::GrowArguments),
    /// Switches a mirrored volume of 0.8.0 to the fast failover
    Upgrade(mirror::UpgradeArguments),
    /// Continues with an outdated copy of a mirrored volume
    Recover(mirror::RecoverArguments),
    /// Makes a mirrored volume an ordinary one, with its files
    Unmirror(unmirror::UnmirrorArguments),
    /// Deletes a volume that no job uses, with its files
    Delete(delete::DeleteArguments),
    /// Uses data that a node's engine already has as a volume
    Adopt(adopt::AdoptArguments),
}

/// A volume.
#[derive(Debug, Clone, Args)]
pub struct NamedVolume {
    /// Name of the volume
    #[arg(value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    pub name: String,
    /// Namespace of the volume
    #[arg(short = 'n', long, value_name = "NS", default_value = DEFAULT_NAMESPACE)]
    pub namespace: String,
    /// Name or id of its node, if several nodes have a volume of this name
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    pub node: Option<String>,
}

impl NamedVolume {
    /// Returns the segments of its path in the API.
    pub fn path(&self) -> [&str; 3] {
        ["revoada", "volume", &self.name]
    }

    /// Adds its namespace and its node to a request.
    pub fn request(&self, request: NomadRequest) -> NomadRequest {
        let request = request.with("namespace", &self.namespace);
        match &self.node {
            Some(node) => request.with("node", node),
            None => request,
        }
    }

    /// Reads the volumes of its name, with their sizes; at least one.
    pub async fn copies(&self, context: &CommandContext) -> Result<Vec<VolumeSummary>, CliError> {
        let request = self.request(NomadRequest::get(&self.path())).with("sizes", "true");
        read(context, &request).await
    }
}

/// Sends a request about volumes.
async fn call(context: &CommandContext, request: &NomadRequest) -> Result<serde_json::Value, CliError> {
    match api::call(context, request).await {
        Ok(reply) => Ok(reply.body),
        Err(error) if error.failure.message.starts_with("there is no volume") => {
            Err(error.hint("`revoada volume list -A` shows all volumes"))
        }
        Err(error) => Err(error),
    }
}

async fn read(context: &CommandContext, request: &NomadRequest) -> Result<Vec<VolumeSummary>, CliError> {
    serde_json::from_value(call(context, request).await?).map_err(|error| {
        CliError::because(
            ErrorKind::Unsupported,
            "cannot read the leader's list of volumes",
            &error,
        )
    })
}

pub async fn run(context: &CommandContext, arguments: VolumeArguments) -> CommandOutcome {
    let format = context.out.format(OutputFormat::Table);
    let lists_names = format == OutputFormat::Name && matches!(arguments.what, VolumeSubcommand::List(_));
    if !(lists_names || matches!(format, OutputFormat::Table | OutputFormat::Json | OutputFormat::Yaml)) {
        return Err(context.out.unsupported(format));
    }
    api::require_volumes(context).await?;
    match arguments.what {
        VolumeSubcommand::List(arguments) => list::list(context, &arguments).await,
        VolumeSubcommand::Inspect(volume) => list::inspect(context, &volume).await,
        VolumeSubcommand::Create(volume) => create::run(context, &volume).await,
        VolumeSubcommand::Export(arguments) => export::run(context, &arguments).await.map(|()| CommandExit::Done),
        VolumeSubcommand::Import(arguments) => import::run(context, &arguments).await.map(|()| CommandExit::Done),
        VolumeSubcommand::Move(arguments) => transfer::relocate(context, &arguments)
            .await
            .map(|()| CommandExit::Done),
        VolumeSubcommand::Restore(arguments) => restore::run(context, arguments).await.map(|()| CommandExit::Done),
        VolumeSubcommand::Cancel(volume) => transfer::cancel(context, &volume).await.map(|()| CommandExit::Done),
        VolumeSubcommand::Grow(arguments) => mirror::grow(context, &arguments).await.map(|()| CommandExit::Done),
        VolumeSubcommand::Upgrade(arguments) => mirror::upgrade(context, &arguments).await.map(|()| CommandExit::Done),
        VolumeSubcommand::Recover(arguments) => mirror::recover(context, &arguments).await.map(|()| CommandExit::Done),
        VolumeSubcommand::Mirror(what) => mirror_switch::run(context, &what).await.map(|()| CommandExit::Done),
        VolumeSubcommand::Unmirror(arguments) => unmirror::run(context, &arguments).await,
        VolumeSubcommand::Delete(arguments) => delete::run(context, &arguments).await,
        VolumeSubcommand::Adopt(arguments) => adopt::run(context, &arguments).await,
    }
}
