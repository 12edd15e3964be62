//! `image`: pushes the images of this machine's engine to the cluster, and lists those of the cluster.
//!
//! The command reads the image from the engine and sends it itself, on the connection that every command uses. Rejected: a local
//! proxy for the engine's own push. An engine in a virtual machine cannot reach it, and every local user could.

mod archive;
pub mod engine;
pub mod name;
pub mod push;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use revoada::client::content::TaggedImage;
use revoada_core::text::byte_size;
use serde_json::json;

use self::engine::LocalEngine;
use self::name::ClusterImageName;
use crate::commands::resources::content::shown;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{TableCell, TextTable, note};

/// Pushes container images to the cluster, and lists them
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada image push shop:1             jobs name it localhost:5555/shop:1
  revoada image push ghcr.io/acme/shop:2 --as team/shop:2
  revoada image list

`push` takes the image from docker or podman on this machine, and sends only the
layers that the cluster lacks. It works wherever `revoada login` does.
`revoada deploy` builds and pushes the images of a Compose file by itself.")]
pub struct ImageArguments {
    #[command(subcommand)]
    pub what: ImageCommand,
}

/// The subcommands of `image`.
#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// Copies an image of this machine to the cluster
    Push {
        /// The image, as docker or podman names it
        name: String,
        /// Its name in the cluster [default: NAME without its registry]
        #[arg(long = "as", value_name = "NAME[:TAG]")]
        target: Option<String>,
        /// Program of the container engine [default: docker or podman, whichever has the image]
        #[arg(long, value_name = "PROGRAM", env = "REVOADA_ENGINE")]
        engine: Option<PathBuf>,
    },
    /// Lists the images in the cluster
    #[command(alias = "ls")]
    List,
}

pub async fn run(context: &CommandContext, arguments: ImageArguments) -> CommandOutcome {
    context.out.must_fit_value()?;
    match arguments.what {
        ImageCommand::Push { name, target, engine } => {
            let target = ClusterImageName::of(target.as_deref().unwrap_or(&name))?;
            let engine = LocalEngine::with_image(engine.as_deref(), &name).await?;
            context.name_target()?;
            let pushed = Box::pin(push::push(context, &engine, &name, &target)).await?;
            context.out.value(&pushed, || pushed.describe() + "\n")?;
        }
        ImageCommand::List => list(context).await?,
    }
    Ok(CommandExit::Done)
}

async fn list(context: &CommandContext) -> Result<(), CliError> {
    let images = context.call(async |client| client.images().await).await?;
    let name = |image: &TaggedImage| {
        let (repository, tag) = (image.repository.clone(), image.tag.clone());
        ClusterImageName { repository, tag }.to_string()
    };
    let item = |image: &TaggedImage| {
        let mut item = json!(image);
        item["image"] = name(image).into();
        item
    };
    let items: Vec<_> = images.iter().map(item).collect();
    context.out.value(&json!({"images": items}), || {
        if images.is_empty() {
            note("there are no images that you may list; `revoada image push NAME` adds one");
            return String::new();
        }
        let mut table = TextTable::new(&["IMAGE", "DIGEST", "SIZE", "SOURCE"]);
        for image in &images {
            let source = if image.mirrored { "mirror" } else { "push" };
            let digest = shown(&image.digest, context.out.is_wide());
            table.row([name(image), digest, byte_size(image.size_bytes), source.to_owned()].map(TableCell::from));
        }
        table.render(context.out.device())
    })
}
