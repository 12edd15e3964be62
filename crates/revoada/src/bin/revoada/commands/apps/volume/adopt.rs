//! `volume adopt`.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use revoada::client::nomad::NomadRequest;
use serde_json::json;

use super::NamedVolume;
use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};
use crate::output::printable;

/// The volume, and the place of its data.
#[derive(Debug, Args)]
pub struct AdoptArguments {
    #[command(flatten)]
    volume: NamedVolume,
    /// Name or id of the node whose engine has the data
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    to: String,
    /// The engine's name for the data, if several of its volumes fit
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    engine_name: Option<String>,
    /// Does not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub async fn run(context: &CommandContext, arguments: &AdoptArguments) -> CommandOutcome {
    let AdoptArguments {
        volume,
        to,
        engine_name,
        yes,
    } = arguments;
    let question = format!(
        "jobs that mount {:?} will get the data that the engine of {to:?} has; no file is changed",
        volume.name
    );
    context.confirm(&question, *yes).await?;
    let request = NomadRequest::put(&[&volume.path()[..], &["adopt"]].concat(), &json!({}));
    let mut request = volume.request(request).with("to", to);
    if let Some(engine_name) = engine_name {
        request = request.with("engine_name", engine_name);
    }
    super::call(context, &request).await?;
    let adopted = NamedVolume {
        node: Some(to.clone()),
        ..volume.clone()
    };
    let mut copies = super::read(context, &adopted.request(NomadRequest::get(&adopted.path()))).await?;
    copies.retain(|copy| copy.node_status.is_some());
    let copy = copies.pop().unwrap_or_default();
    let fields = json!({
        "name": volume.name, "namespace": volume.namespace, "node": copy.node, "engine_name": copy.engine_name,
        "action": "adopted",
    });
    let sentence = format!("{}: adopted {} on {}", volume.name, copy.engine_name, copy.node);
    context.out.value(&fields, || printable(&sentence) + "\n")?;
    Ok(CommandExit::Done)
}
