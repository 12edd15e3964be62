//! `upgrade --to` and `upgrade rollback`: start a rollout or turn it back, and follow it. The cluster does the rest.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use revoada::client::Client;
use revoada::node::program_upgrade::{
    ReleaseSignatureError, RolloutNodeState, RolloutPhase, RolloutRequest, RolloutStatus, SIGNATURE_BYTES_MAX,
    TRIAL_MAX, TRIAL_MIN, silence_max, verify_release,
};
use revoada_content::ContentError;
use revoada_core::access::{AccessRequest, AccessVerb, cluster_resource};
use revoada_core::error::ErrorKind;
use revoada_core::text::shell_word;
use revoada_core::timestamp::milliseconds;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::VERSION;
use super::progress::{self, RolloutReporter};
use crate::commands::resources::content::add_file;
use crate::connect::{CommandContext, RespondingNode};
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{note, printable};

/// The pause between two checks of a rollout.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The time for which the cluster may be unreachable, on top of the time that a hanging node needs to go back.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

const DECLARE_KEY: &str = "add the second line of minisign.pub to strategy.content.releaseKeys: `revoada get Cluster > \
                           cluster.yaml`, edit it, `revoada apply -f cluster.yaml`; `minisign -G` creates a key";

/// The options of `upgrade --to`.
#[derive(Debug, Args)]
pub struct RolloutArguments {
    /// Rolls out this signed binary to all nodes
    #[arg(long, value_name = "FILE", conflicts_with = "check")]
    to: Option<PathBuf>,
    /// Signature of the binary [default: FILE.minisig]
    #[arg(long, value_name = "FILE", requires = "to")]
    signature: Option<PathBuf>,
    /// Time that a node must serve with the new binary to pass its trial [default: 1m]
    #[arg(long, value_name = "DURATION", requires = "to", value_parser = parse_trial)]
    trial: Option<Duration>,
    /// Allows a downgrade to an older version
    #[arg(long, requires = "to")]
    allow_older: bool,
    /// Returns as soon as the rollout has started
    #[arg(long, requires = "to")]
    detach: bool,
}

impl RolloutArguments {
    const USUAL_TRIAL: Duration = Duration::from_secs(60);

    /// Returns the program to roll out, if there is one.
    pub fn program(&self) -> Option<&Path> {
        self.to.as_deref()
    }
}

fn parse_trial(text: &str) -> Result<Duration, String> {
    let trial = humantime::parse_duration(text).ok();
    let trial = trial.filter(|trial| (TRIAL_MIN..=TRIAL_MAX).contains(trial));
    trial.ok_or_else(|| "write a duration from 1s to 1h, such as 30s or 5m".to_owned())
}

pub async fn start(context: &CommandContext, program: &Path, arguments: &RolloutArguments) -> CommandOutcome {
    File::open(program).map_err(|error| CliError::unreadable(program, &error))?;
    let signature = read_signature(program, arguments.signature.as_deref())?;
    let RespondingNode { client, .. } = context.find().await?;
    // Nodes that cannot switch, and users who may not, learn it before the upload.
    context.call(async |client| client.rollout().await).await?;
    verify(&client, program, &signature).await?;
    // The record of the rollout keeps the file for as long as nodes need it.
    let address = add_file(context, program, None, false).await?.address.parse();
    let trial = arguments.trial.unwrap_or(RolloutArguments::USUAL_TRIAL);
    let request = RolloutRequest {
        address: address.map_err(|error: ContentError| CliError::new(error.kind, error.message))?,
        signature,
        trial_ms: milliseconds(trial),
        allow_older: arguments.allow_older,
    };
    let request = json!(request);
    let started = context
        .call(async |client| client.start_rollout(&request).await)
        .await?;
    follow(context, started, arguments.detach, RolloutPhase::Done).await
}

pub async fn roll_back(context: &CommandContext, yes: bool, detach: bool) -> CommandOutcome {
    let last = parse(context.call(async |client| client.rollout().await).await?)?;
    let no_effect = last.as_ref().and_then(progress::nothing_to_undo);
    if last.is_some_and(|last| last.phase == RolloutPhase::Done) {
        let what = "every node that the last rollout changed restarts with its previous program";
        context.confirm(what, yes).await?;
    }
    let reverted = context.call(async |client| client.revert_rollout().await).await?;
    let exit = follow(context, reverted, detach, RolloutPhase::Reverted).await?;
    if let Some(text) = no_effect.filter(|_| !context.out.is_json()) {
        text.lines().map(printable).for_each(note);
    }
    Ok(exit)
}

/// Returns the last rollout, as far as this node can tell and this user may know.
pub async fn last(client: &Client) -> Result<Option<RolloutStatus>, CliError> {
    let read = AccessRequest::of_cluster(AccessVerb::Get, cluster_resource::CLUSTERS);
    if !client.may(read).await {
        return Ok(None);
    }
    match client.rollout().await {
        Ok(status) => parse(status),
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::Unsupported | ErrorKind::Denied
            ) =>
        {
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

fn parse(status: Value) -> Result<Option<RolloutStatus>, CliError> {
    serde_json::from_value(status)
        .map_err(|error| CliError::because(ErrorKind::Unsupported, "cannot read the rollout status", &error))
}

fn sign_hint(program: &Path) -> String {
    let program = shell_word(&program.to_string_lossy());
    format!("sign the program with `minisign -S -m {program}`")
}

fn read_signature(program: &Path, given: Option<&Path>) -> Result<String, CliError> {
    let mut beside = program.as_os_str().to_owned();
    beside.push(".minisig");
    let path = given.unwrap_or(Path::new(&beside));
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(SIGNATURE_BYTES_MAX as u64).read_to_end(&mut bytes)) {
        Ok(_) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let message = format!("{} is not signed: there is no {}", program.display(), path.display());
            let hint = format!(
                "{}, or pass --signature; `minisign -G` creates a key",
                sign_hint(program)
            );
            Err(CliError::invalid(message).hint(hint))
        }
        Err(error) => Err(CliError::unreadable(path, &error)),
    }
}

/// Verifies the signature as each node will.
async fn verify(client: &Client, program: &Path, signature: &str) -> Result<(), CliError> {
    let keys = client.declaration().await?["strategy"]["content"]["releaseKeys"].clone();
    let keys: Vec<String> = serde_json::from_value(keys).unwrap_or_default();
    if keys.is_empty() {
        let message = "this cluster has no trusted release keys";
        return Err(CliError::new(ErrorKind::Denied, message).hint(DECLARE_KEY));
    }
    let refused = |kind, error: &ReleaseSignatureError| {
        CliError::because(kind, format!("{} is refused", program.display()), error)
    };
    verify_release(program, signature, &keys).map_err(|error| match &error {
        ReleaseSignatureError::Unreadable(error) => CliError::unreadable(program, error),
        ReleaseSignatureError::ForeignKey => refused(ErrorKind::Denied, &error).hint(DECLARE_KEY),
        ReleaseSignatureError::Mismatch => refused(ErrorKind::Invalid, &error)
            .hint("get both files again from where they were published")
            .exit(1),
        ReleaseSignatureError::Malformed => refused(ErrorKind::Invalid, &error).hint(sign_hint(program)),
        ReleaseSignatureError::Legacy => refused(ErrorKind::Invalid, &error).hint(format!(
            "{}; use minisign 0.10 or later, without -l",
            sign_hint(program)
        )),
    })
}

/// Reports the progress until the rollout has ended. The answer is yes if it ends in the phase `wanted`, and no trusted node
/// stays behind after a failure.
async fn follow(context: &CommandContext, first: Value, detach: bool, wanted: RolloutPhase) -> CommandOutcome {
    let lost = |message: &str| CliError::new(ErrorKind::OutcomeUnknown, message).hint("see `revoada upgrade status`");
    let mut status = parse(first)?.ok_or_else(|| lost("the cluster has no rollout"))?;
    if detach {
        let text = "the rollout continues in the cluster: `revoada upgrade status` shows it\n";
        context.out.value(&status, || match status.phase.has_ended() {
            true => progress::summary(&status),
            false => text.to_owned(),
        })?;
        return Ok(CommandExit::Done);
    }
    let print_line = |line: String| {
        if !context.out.is_json() {
            note(printable(&line));
        }
    };
    if !status.phase.has_ended() {
        print_line("the rollout continues if you interrupt this command".to_owned());
    }
    let (mut reporter, mut answered) = (RolloutReporter::default(), Instant::now());
    let outage_max = silence_max(Duration::from_millis(status.trial_ms)) + OUTAGE_MAX;
    let mut ended = None;
    loop {
        reporter.new_lines(&status).into_iter().for_each(print_line);
        let is_awaiting = reporter.awaits_untrusted(&status);
        if status.phase.has_ended() {
            // An untrusted node gets as much time as a cluster that does not answer.
            let since: Instant = *ended.get_or_insert_with(Instant::now);
            if !is_awaiting || since.elapsed() > outage_max {
                break;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        match context.call(async |client| client.rollout().await).await {
            Ok(newer) => {
                let newer = parse(newer)?.filter(|newer| newer.id == status.id);
                status = newer.ok_or_else(|| lost("another rollout has replaced this one"))?;
                answered = Instant::now();
            }
            // Nodes restart, also the one that this command talks to.
            Err(_) if answered.elapsed() < outage_max => {}
            Err(error) => return Err(lost("the cluster no longer reports on the rollout").with_causes_of(error)),
        }
    }
    context.out.value(&status, || progress::summary(&status))?;
    if status.phase == RolloutPhase::Done {
        print_line(format!(
            "the installed command stays at {VERSION}: only the nodes run the new program"
        ));
        let promise = "`revoada upgrade rollback` undoes this, until the feature level is raised";
        let way_back = progress::nothing_to_undo(&status).unwrap_or_else(|| promise.to_owned());
        way_back.lines().map(str::to_owned).for_each(print_line);
    }
    let mut trusted = status.nodes.iter().filter(|node| !node.untrusted);
    let has_failure = trusted.any(|node| matches!(node.state, RolloutNodeState::Failed { .. }));
    let is_stuck = status.nodes.iter().any(|node| node.state.is_stuck());
    let is_partial = has_failure && status.phase == RolloutPhase::Done || is_stuck;
    Ok(CommandExit::of_answer(status.phase == wanted && !is_partial))
}
