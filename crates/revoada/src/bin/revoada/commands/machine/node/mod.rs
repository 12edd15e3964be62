//! `node`: runs one node in the foreground. `up` starts its nodes with it, and it runs on your own servers.

mod launcher;
mod parent;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use revoada::node::config::{ConfigError, NodeConfig};
use revoada::node::program_upgrade::ProgramDescription;
use revoada::node::{self, NodeOptions, NodeOutcome};
use revoada::{Bridges, NativeFaces, system};
use revoada_core::FeatureLevel;
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_mesh::consensus::{CheckpointFileError, ConsensusOpenError};
use revoada_mesh::failpoints;
use revoada_mesh::log::LogOpenError;
use tokio_util::sync::CancellationToken;

use crate::commands::interruption::Interruption;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::printable;
use launcher::{LaunchOutcome, NodeLauncher};

/// For tests of durability: faults of the log's disk, as the log's documentation has them.
const FAULTS: &str = "REVOADA_LOG_FAULTS";

/// For tests, in builds that have failpoints: the file that names those at which the process dies.
const FAILPOINTS: &str = "REVOADA_FAILPOINTS";

/// Runs one node in the foreground
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  revoada node --config /etc/revoada/node.yaml

A configuration, in YAML or JSON; paths are relative to the file's folder:
  name: node-1
  folder: /var/lib/revoada
  cluster_file: /etc/revoada/lab.json    # older versions call it `genesis`
  listen: 10.0.0.1:7100
  seeds: [\"10.0.0.2:7100\", \"10.0.0.3:7100\"]
  http:                                  # optional: the native API over TLS
    listen: 10.0.0.1:7200
    names: [api.example.org]             # optional: more DNS names (SANs)
    client_ca: people.crt                # optional: CA of client certificates
  backup: { every: 6h, keep: 20, to: /srv/backups }    # optional

`revoada key` creates the key of a node, and `revoada cluster-file create` the
cluster file. `revoada backup --help` explains the backups.

After `revoada upgrade --to`, this command starts the upgraded binary, until you
install another one that supports its feature level.")]
pub struct NodeArguments {
    /// Configuration file of the node
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Only checks that this version can parse the configuration file
    #[arg(long)]
    pub check: bool,
}

fn load(config: &Path) -> Result<NodeConfig, CliError> {
    NodeConfig::load(config).map_err(|error| match &error {
        ConfigError::Read { .. } | ConfigError::Invalid { .. } => CliError::because(
            ErrorKind::Invalid,
            "the configuration of the node cannot be used",
            &error,
        ),
    })
}

/// Describes this program, if it accepts a configuration. Nodes of earlier versions ask that before they switch to it.
fn check(context: &CommandContext, config: &Path) -> CommandOutcome {
    let name = load(config)?.name;
    let program = ProgramDescription {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        feature_level: FeatureLevel::NEWEST.number(),
    };
    let text = || {
        format!(
            "{} accepts the configuration of {}\n",
            program.version,
            printable(&name)
        )
    };
    context.out.value(&program, text)?;
    Ok(CommandExit::Done)
}

/// Runs the node of a configuration file until SIGINT or SIGTERM.
pub async fn run(context: &CommandContext, arguments: &NodeArguments) -> CommandOutcome {
    let file = &arguments.config;
    if arguments.check {
        return check(context, file);
    }
    let folder = match launcher::folder_of(file) {
        Some(folder) => folder,
        None => load(file)?.folder,
    };
    match launcher::launch(folder, file).await? {
        LaunchOutcome::Serve(launcher) => serve(load(file)?, &launcher).await,
        LaunchOutcome::Ended(exit) => Ok(exit),
    }
}

/// Returns the sentence that follows the error of a damaged log or checkpoint; empty for other errors.
const fn remedy(error: &node::BootError) -> &'static str {
    match error {
        node::BootError::Consensus(
            ConsensusOpenError::Log {
                source: LogOpenError::Rot(_),
                ..
            }
            | ConsensusOpenError::Checkpoint(CheckpointFileError::Damaged { .. }),
        ) => {
            "; if the other nodes have a quorum, move `log` and `checkpoints` out of this node's folder, and start it again"
        }
        _ => "",
    }
}

async fn serve(config: NodeConfig, launcher: &NodeLauncher) -> CommandOutcome {
    if node::program_upgrade::fails_trial_at_once(&config.folder).await {
        return launcher.finish(false);
    }
    if failpoints::ENABLED
        && let Some(file) = std::env::var_os(FAILPOINTS)
    {
        failpoints::follow(PathBuf::from(file));
    }
    let mut log = node::RaftLogOptions::default();
    if let Ok(script) = std::env::var(FAULTS) {
        let faults = script.parse::<node::ScriptedFaults>();
        let faults =
            faults.map_err(|error| CliError::invalid(format!("{FAULTS} is not a valid fault script: {error}")))?;
        log.faults = Some(Arc::new(faults));
    }
    let options = NodeOptions {
        config,
        faces: Arc::new(NativeFaces::default()),
        backends: Arc::new(Bridges::default()),
        clock_ms: system::clock(),
        entropy: Arc::new(system::entropy),
        log,
        topologies: Vec::new(),
        store: None,
        as_member: None,
    };
    node::guard::provide_guard(&["guard", "run"]);
    let (stop, signalled) = (launcher.restart.child_token(), CancellationToken::new());
    let asked = [signalled.clone(), stop.clone()];
    let mut interruption = Interruption::listen_except_hangup()?;
    tokio::spawn(async move {
        interruption.received().await;
        asked.iter().for_each(CancellationToken::cancel);
    });
    // On one line, so that the last line of a log has all of it.
    let ended =
        |what: &str, why: &dyn std::fmt::Display| CliError::new(ErrorKind::Unavailable, format!("{what}: {why}"));
    let not_started = |error: &node::BootError| {
        let why = format!("{}{}", ErrorChain(error), remedy(error));
        ended("this node could not start", &why)
    };
    let node = node::ClusterNode::prepare(options).map_err(|error| not_started(&error))?;
    let outcome = node.run(stop, |_| tracing::info!("this node has started"));
    match outcome.await {
        NodeOutcome::Asked => launcher.finish(signalled.is_cancelled()),
        NodeOutcome::Removed => launcher.finish(true),
        NodeOutcome::NeverBooted(error) => Err(not_started(&error)),
        NodeOutcome::Failed(why) => Err(ended("this node has failed", &why)),
    }
}
