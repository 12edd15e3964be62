//! `chain`: the signed history. Showing and exporting it needs a node; verifying it needs nothing but two files.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use revoada_attest::{ChainReport, Digest, TrustedKeys, verify};
use revoada_core::text::counted;
use revoada_store::admin::{ChainHead, TransitionHistory};
use revoada_system::durable_file::{self, FileReaders};
use serde_json::json;

use crate::commands::resources::files;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputDevice, OutputFormat, TextStyle, TextTable, paint};

/// The largest exported chain, in bytes.
const CHAIN_BYTES_MAX: u64 = 1 << 30;

/// Shows, exports and verifies the signed history
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada chain show
  revoada chain export chain.bin
  revoada chain trust > keys
  revoada chain heads
  revoada chain verify chain.bin --trust keys

`export` and `trust` write what a third party needs to verify the history,
offline. With `--head HEX`, a head that a node reported, `verify` also detects a
truncated chain.")]
pub struct ChainArguments {
    #[command(subcommand)]
    pub what: ChainCommand,
}

/// The subcommands of `chain`.
#[derive(Debug, Subcommand)]
pub enum ChainCommand {
    /// Shows the blocks
    Show,
    /// Writes the chain to a file, atomically
    Export {
        /// File to write
        #[arg(value_parser = files::replaced_file())]
        file: PathBuf,
    },
    /// Verifies an exported chain, without a cluster
    Verify(ChainVerifyArguments),
    /// Prints the public keys for a verifier
    Trust,
    /// Prints the head of the chain on each node
    Heads,
}

/// Verifies an exported chain, without a cluster
#[derive(Debug, Args)]
pub struct ChainVerifyArguments {
    /// Exported chain, or - for stdin
    pub file: PathBuf,
    /// File with the trusted keys, as `chain trust` prints them
    #[arg(long, value_name = "FILE")]
    pub trust: PathBuf,
    /// Head that a node reported, which the chain must contain; repeatable
    #[arg(long = "head", value_name = "HEX")]
    pub heads: Vec<Digest>,
}

pub async fn run(context: &CommandContext, arguments: ChainArguments) -> CommandOutcome {
    match arguments.what {
        ChainCommand::Show => show(context).await,
        ChainCommand::Export { file } => {
            let bytes = context.call(async |client| client.chain_export().await).await?;
            durable_file::write(&file, &bytes, FileReaders::Owner)
                .map_err(|error| CliError::file(format!("cannot write {}", file.display()), &error))?;
            let value = json!({"file": file.display().to_string(), "bytes": bytes.len()});
            context
                .out
                .value(&value, || format!("{} bytes in {}\n", bytes.len(), file.display()))?;
            Ok(CommandExit::Done)
        }
        ChainCommand::Verify(arguments) => verify_file(context, &arguments),
        ChainCommand::Trust => trust(context).await,
        ChainCommand::Heads => heads(context).await,
    }
}

async fn show(context: &CommandContext) -> CommandOutcome {
    let history = context.call(async |client| client.history().await).await?;
    let device = context.out.device();
    context.out.value(&history, || render_blocks(&history, device))?;
    Ok(CommandExit::Done)
}

/// Renders the blocks. `history` names the witnesses, and the reasons.
fn render_blocks(history: &TransitionHistory, device: OutputDevice) -> String {
    let mut table = TextTable::new(&["#", "DIGEST", "TIME", "CHANGE", "NODE", "BY", "WITNESSES"]);
    for item in &history.items {
        table.row([
            item.index.to_string().into(),
            item.digest.short().into(),
            crate::commands::resources::history::whole_seconds(&item.time).into(),
            item.transition.name().into(),
            item.node.as_str().into(),
            item.proposed_by.as_str().into(),
            item.witnesses.len().to_string().into(),
        ]);
    }
    table.render(device)
}

fn verify_file(context: &CommandContext, arguments: &ChainVerifyArguments) -> CommandOutcome {
    let chain = files::read_up_to(&arguments.file, CHAIN_BYTES_MAX)?;
    let trust_file = &arguments.trust;
    let not_keys = |error: &(dyn std::error::Error + 'static)| {
        let message = format!("{} is not a trusted keys file", trust_file.display());
        CliError::because(revoada_core::error::ErrorKind::Invalid, message, error)
    };
    let text = files::read_text(trust_file)?;
    let trust: TrustedKeys = text
        .parse()
        .map_err(|error: revoada_attest::TrustError| not_keys(&error))?;
    let report = verify(&chain, &trust, &arguments.heads);
    let device = context.out.device();
    context.out.value(&report, || render(&report, device))?;
    Ok(CommandExit::of_answer(report.valid))
}

fn render(report: &ChainReport, device: OutputDevice) -> String {
    let mut text = String::new();
    for problem in &report.problems {
        text.push_str(&format!("{problem}\n"));
    }
    if report.problems_omitted > 0 {
        text.push_str(&format!("and {} more\n", report.problems_omitted));
    }
    let verdict = if report.valid {
        paint("valid", TextStyle::Good, device)
    } else {
        paint("NOT VALID", TextStyle::Bad, device)
    };
    let head = report.head.map_or_else(String::new, |head| format!("  head {head}\n"));
    let blocks = counted(report.blocks, "block", "blocks");
    let awaiting = match report.awaiting_witness {
        0 => String::new(),
        blocks => format!(", the newest {blocks} not witnessed yet"),
    };
    format!("{text}{verdict}: {blocks}{awaiting}\n{head}")
}

async fn trust(context: &CommandContext) -> CommandOutcome {
    let text = context.call(async |client| client.chain_trust().await).await?;
    if context.out.format(OutputFormat::Table) == OutputFormat::Table {
        context.out.text(&text)?;
        return Ok(CommandExit::Done);
    }
    let keys: TrustedKeys = text.parse().map_err(|error: revoada_attest::TrustError| {
        CliError::because(
            revoada_core::error::ErrorKind::Unavailable,
            "the node sent no trusted keys",
            &error,
        )
    })?;
    let list: Vec<_> = keys.iter().map(|(id, name)| json!({"id": id, "name": name})).collect();
    context
        .out
        .value(&json!({"cluster": keys.cluster(), "keys": list}), String::new)?;
    Ok(CommandExit::Done)
}

async fn heads(context: &CommandContext) -> CommandOutcome {
    let heads = context.call(async |client| client.chain_heads().await).await?;
    let device = context.out.device();
    context.out.value(&heads, || render_heads(&heads.items, device))?;
    Ok(CommandExit::Done)
}

/// Renders the heads, whole, as `verify --head` needs them.
fn render_heads(heads: &[ChainHead], device: OutputDevice) -> String {
    let mut table = TextTable::new(&["NODE", "#", "HEAD"]);
    for head in heads {
        table.row([
            head.node.as_str().into(),
            head.index
                .map_or_else(|| "-".to_owned(), |index| index.to_string())
                .into(),
            head.head.map_or_else(|| "-".to_owned(), |head| head.to_string()).into(),
        ]);
    }
    table.render(device)
}

#[cfg(test)]
mod tests {
    use revoada_attest::{NodeId, Role, TransitionKind};
    use revoada_store::admin::HistoryItem;

    use super::*;
    use crate::output::assert_fits;

    #[test]
    fn blocks_and_heads_fit_a_terminal() {
        let block = HistoryItem {
            index: 1_234,
            time: "2026-12-23T19:49:06.365Z".to_owned(),
            node: "node-100".to_owned(),
            id: NodeId::from_bytes([1; 32]),
            transition: TransitionKind::Quarantine,
            from: Some(Role::ControlPlane),
            to: Some(Role::ControlPlane),
            reason: "an operator asked for it".to_owned(),
            proposed_by: "node-101".to_owned(),
            witnesses: vec!["node-102".to_owned(), "node-103".to_owned()],
            digest: Digest::from_bytes([2; 32]),
        };
        let blocks = render_blocks(&TransitionHistory { items: vec![block] }, OutputDevice::PLAIN);
        let row = "1234  02020202  2026-12-23T19:49:06Z  quarantine  node-100  node-101  2\n";
        assert!(blocks.ends_with(row), "{blocks}");
        assert_fits(&blocks);

        let head = ChainHead {
            node: "node-100".to_owned(),
            id: NodeId::from_bytes([1; 32]),
            index: Some(999),
            head: Some(Digest::from_bytes([2; 32])),
        };
        let heads = render_heads(&[head], OutputDevice::PLAIN);
        assert!(heads.contains(&"02".repeat(32)), "{heads}");
        assert_fits(&heads);
    }
}
