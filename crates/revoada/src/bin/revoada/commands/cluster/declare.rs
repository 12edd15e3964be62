//! The declaration of a running cluster: `apply -f cluster.yaml` changes it, and `get Cluster` prints it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use revoada_core::declaration::{self, API_VERSION, ClusterDeclaration, DeclarationFormat, KIND};
use revoada_core::declaration::{DeclarationSyntaxError, DeclarationValidation, FindingSeverity};
use revoada_core::error::ErrorKind;
use revoada_core::limits;
use revoada_core::resource::KindSelector;
use revoada_core::roles::MemberLiveness;
use revoada_core::topology::{AsAsked, TopologyStrategy as _};
use revoada_store::ApplyAction;
use revoada_store::admin::ClusterStatus;
use revoada_store::admin::declaring::{DeclarationRequest, PlannedDeclaration};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{check, declaration_file};
use crate::commands::resources::{files, kinds};
use crate::connect::{CommandContext, RespondingNode};
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputFormat, note};

/// The hint after a node has refused a declaration.
pub const NEXT_AFTER_REFUSAL: &str = "correct that and run `revoada apply` with the same file again, or apply another \
                                      declaration; until then the node runs with the previous one";
/// Time limit for one node to restart with a changed declaration. It is longer than a node waits for its components before it
/// goes back.
const RESTART_LIMIT: Duration = Duration::from_secs(200);
/// A refusal counts after this time at least: the one before another attempt is reported until gossip has withdrawn it.
const REFUSAL_LASTS: Duration = Duration::from_secs(1);
/// Time for which a node that was due to restart may seem dead: it closes its port meanwhile.
const RETURN_LIMIT: Duration = Duration::from_secs(30);
/// Time for which a node may be down before the command reports it.
const OUTAGE_SILENT_MAX: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);

/// Returns the declaration among the files of `apply`, if there is one.
///
/// # Errors
/// There are other files beside it.
pub fn declaration_among(paths: &[PathBuf]) -> Result<Option<&Path>, CliError> {
    for path in paths.iter().filter(|path| !path.is_dir()) {
        let format = path.to_str().and_then(DeclarationFormat::from_file_name);
        if !declaration::is_declaration(&files::read(path)?, format) {
            continue;
        }
        if paths.len() > 1 {
            let message = format!("{} declares a cluster, and there are other files", files::name(path));
            return Err(CliError::invalid(message).hint("apply the declaration by itself"));
        }
        return Ok(Some(path));
    }
    Ok(None)
}

/// Changes the declaration of the cluster to that of a file.
pub async fn run(context: &CommandContext, file: &Path, dry_run: bool, yes: bool) -> CommandOutcome {
    context.out.must_fit_value()?;
    // An invalid file is reported without contacting a cluster.
    let read = declaration_file::accept(check::read_existing(file)?)?;
    let next = successor(read, file, &in_force(context).await?)?;
    let request = DeclarationRequest::dry_run(&next);
    let planned = compare(context, &request).await?;
    let is_changed = !planned.differences.is_empty();
    warn_of_timing(&next, &planned);
    if is_changed && !dry_run {
        note(changes(&planned).trim_end());
        context
            .confirm(&format!("this changes the declaration of {}", next.name()), yes)
            .await?;
        // The cluster refuses it if another one is in force by now than the one that was shown.
        let request = request.replacing(planned.replaces);
        context
            .call(async |client| client.change_declaration(&request).await)
            .await?;
        if !planned.restarts.is_empty() {
            until_restarted(context, &next, planned.restarts.len()).await?;
        }
    } else if !dry_run && refusal(&context.find().await?.status).is_some() {
        let request = request.replacing(planned.replaces);
        context
            .call(async |client| client.change_declaration(&request).await)
            .await?;
        until_restarted(context, &next, 1).await?;
    }
    let action = match is_changed {
        true => ApplyAction::Updated,
        false => ApplyAction::Unchanged,
    };
    let result = json!({"kind": KIND, "namespace": "", "name": next.name(), "action": action, "revision": 0});
    let value = json!({
        "results": [result],
        "differences": planned.differences,
        "survives": planned.survives,
        "steps": planned.steps,
        "restarts": planned.restarts,
        "warnings": planned.warnings,
    });
    context.out.value(&value, || {
        let (shown, what) = if dry_run {
            (changes(&planned), " (dry run)")
        } else {
            (String::new(), "")
        };
        format!("{shown}Cluster {} {}{what}\n", next.name(), action.name())
    })?;
    Ok(CommandExit::Done)
}

/// Repeats the notes of `check` about changed fields as warnings: a cluster that keeps no leader cannot undo the change.
fn warn_of_timing(next: &ClusterDeclaration, planned: &PlannedDeclaration) {
    let notes = next
        .findings()
        .iter()
        .filter(|finding| finding.severity == FindingSeverity::Note);
    for finding in notes {
        let path = finding.path.to_string();
        if planned.differences.iter().any(|difference| difference.path == path) {
            note(format!("warning: {path}: {}; {}", finding.message, finding.remedy));
        }
    }
}

/// Reads the next declaration of a cluster that exists.
pub fn declaration_of(file: &Path, in_force: &ClusterDeclaration) -> Result<ClusterDeclaration, CliError> {
    let next = declaration_file::accept(check::read_existing(file)?)?;
    successor(next, file, in_force)
}

/// Prepares a declaration from `file` to replace the one in force. Refuses half a credential that the change adds.
fn successor(
    next: ClusterDeclaration,
    file: &Path,
    in_force: &ClusterDeclaration,
) -> Result<ClusterDeclaration, CliError> {
    let known = check::credential_errors(in_force);
    let mut errors = check::credential_errors(&next);
    errors.retain(|error| !known.contains(error));
    if !errors.is_empty() {
        return Err(declaration_file::invalid(&errors));
    }
    let next = declaration_file::with_services(next, Some(in_force))?;
    declaration_file::with_absolute_paths(next, file, Some(in_force))
}

/// Finds out what a change would do.
pub async fn compare(context: &CommandContext, request: &DeclarationRequest) -> Result<PlannedDeclaration, CliError> {
    context
        .call(async |client| client.change_declaration(request).await)
        .await
}

/// Reads the declaration that a cluster reports. That of `revoada etcd` has a topology which no file may name.
pub fn read_reported(value: &Value) -> Result<DeclarationValidation, DeclarationSyntaxError> {
    let (text, format) = (value.to_string(), Some(DeclarationFormat::Json));
    match value["topology"]["kind"] == AsAsked.name() {
        true => declaration::check_with(text.as_bytes(), format, &[Arc::new(AsAsked)]),
        false => declaration::check_existing(text.as_bytes(), format),
    }
}

/// Returns the declaration in force.
pub async fn in_force(context: &CommandContext) -> Result<ClusterDeclaration, CliError> {
    let value = context.call(async |client| client.declaration().await).await?;
    read_reported(&value)
        .ok()
        .and_then(|read| read.declaration)
        .ok_or_else(|| {
            CliError::new(
                ErrorKind::Unsupported,
                "the cluster runs a newer version than this program, which cannot read its declaration",
            )
        })
}

/// Returns the message that a living node cannot start with the declaration, if there is one.
pub fn refusal(status: &ClusterStatus) -> Option<String> {
    let mut nodes = status.nodes.iter();
    nodes.find_map(|node| {
        let why = node.refused.as_ref()?;
        let name = &node.name;
        (node.membership != MemberLiveness::Dead)
            .then(|| format!("{name} cannot start with the changed declaration, and no other node restarts: {why}"))
    })
}

/// The outdated nodes, by name, with the time at which each was last seen alive.
#[derive(Default)]
struct AwaitedRestarts(BTreeMap<String, Instant>);

impl AwaitedRestarts {
    /// Returns true if a node is worth waiting for. One that was dead before the wait began is not.
    fn includes(&mut self, name: &str, membership: MemberLiveness, now: Instant) -> bool {
        if membership != MemberLiveness::Dead {
            self.0.insert(name.to_owned(), now);
        }
        self.0.get(name).is_some_and(|seen| now < *seen + RETURN_LIMIT)
    }
}

/// Follows a dead node while others have yet to restart.
#[derive(Default)]
struct NodeOutageWatch {
    /// Its name, and the time since which it is dead.
    down: Option<(String, Instant)>,
    is_reported: bool,
    /// The nodes that were up during the wait. A worker that was dead before the change delays nothing.
    were_up: BTreeSet<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum OutageVerdict {
    Wait,
    /// The node is down for longer than a restart takes.
    Report(String),
    /// The node votes, and the leader restarts no node while a voter is down.
    Blocked(String),
}

impl NodeOutageWatch {
    fn check(&mut self, status: &ClusterStatus, now: Instant) -> OutageVerdict {
        let (dead, up): (Vec<_>, Vec<_>) = status
            .nodes
            .iter()
            .partition(|node| node.membership == MemberLiveness::Dead);
        self.were_up.extend(up.iter().map(|node| node.name.clone()));
        let awaited = dead
            .into_iter()
            .filter(|node| node.voter || self.were_up.contains(&node.name));
        let node = awaited.max_by_key(|node| node.voter);
        if self
            .down
            .take_if(|(name, _)| node.is_none_or(|node| node.name != *name))
            .is_some()
        {
            self.is_reported = false;
        }
        let Some(node) = node else { return OutageVerdict::Wait };
        let lasts = now - self.down.get_or_insert_with(|| (node.name.clone(), now)).1;
        if node.voter && lasts >= RETURN_LIMIT {
            return OutageVerdict::Blocked(node.name.clone());
        }
        match lasts >= OUTAGE_SILENT_MAX && !std::mem::replace(&mut self.is_reported, true) {
            true => OutageVerdict::Report(node.name.clone()),
            false => OutageVerdict::Wait,
        }
    }
}

/// Waits until `restarts` nodes have restarted with the changed declaration.
///
/// # Errors
/// One of them cannot start with it.
pub async fn until_restarted(
    context: &CommandContext,
    next: &ClusterDeclaration,
    restarts: usize,
) -> Result<(), CliError> {
    let refusal_lasts = REFUSAL_LASTS.max(next.strategy().membership.gossip_cadence * limits::SILENT_ROUNDS_MIN);
    let limit = RESTART_LIMIT * u32::try_from(restarts).unwrap_or(u32::MAX);
    let deadline = Instant::now() + limit;
    let mut refused_since = None;
    let mut outage = NodeOutageWatch::default();
    let mut awaited = AwaitedRestarts::default();
    while Instant::now() < deadline {
        if let Ok(RespondingNode { status, .. }) = context.find().await {
            let refusal = refusal(&status);
            let outdated = status.nodes.iter().filter(|node| node.outdated);
            let pending = outdated.filter(|node| awaited.includes(&node.name, node.membership, Instant::now()));
            if pending.count() == 0 && refusal.is_none() {
                return Ok(());
            }
            match outage.check(&status, Instant::now()) {
                OutageVerdict::Wait => {}
                OutageVerdict::Report(node) => note(format!(
                    "{node} is down, which may delay the restarts: start it, or run `revoada remove {node}`"
                )),
                OutageVerdict::Blocked(node) => {
                    note(format!(
                        "the nodes restart once {node} is back: start it, or run `revoada remove {node}`"
                    ));
                    return Ok(());
                }
            }
            let since = *refused_since.get_or_insert_with(Instant::now);
            match refusal {
                Some(why) if since.elapsed() >= refusal_lasts => {
                    return Err(CliError::new(ErrorKind::Conflict, why).exit(1).hint(NEXT_AFTER_REFUSAL));
                }
                Some(_) => {}
                None => refused_since = None,
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    note("not all nodes have restarted yet: `revoada status` shows them");
    Ok(())
}

/// Describes the changed fields, and the steps that the cluster will take.
pub fn changes(planned: &PlannedDeclaration) -> String {
    let mut text = String::new();
    let mut say = |line: String| {
        text.push_str(&line);
        text.push('\n');
    };
    planned
        .differences
        .iter()
        .for_each(|difference| say(difference.to_string()));
    for (number, step) in planned.steps.iter().enumerate() {
        say(format!("{}. {step}", number + 1));
    }
    if !planned.restarts.is_empty() {
        let order = planned.restarts.join(", ");
        // The voters change first.
        let survives = planned.steps.last().map_or(planned.survives, |step| step.survives);
        let meanwhile = match survives {
            0 => "no writes while the voter restarts".to_owned(),
            survives => format!(
                "the cluster tolerates {} meanwhile",
                super::status::tolerated(survives as u64 - 1)
            ),
        };
        say(format!(
            "{}. the nodes restart their services, one at a time: {order}; {meanwhile}",
            planned.steps.len() + 1
        ));
    }
    let least = planned.steps.iter().map(|step| step.survives).min();
    if let Some(least) = least.filter(|least| *least < planned.survives) {
        say(format!(
            "warning: the number of tolerated failures drops from {} to {least} during the change",
            planned.survives
        ));
    }
    planned.warnings.iter().for_each(|what| say(format!("warning: {what}")));
    text
}

/// Returns true if a typed kind may mean the declaration.
pub fn is_meant(typed: &KindSelector) -> bool {
    let declaration = KindSelector {
        kind: KIND.to_owned(),
        group: API_VERSION.split('/').next().unwrap_or_default().to_owned(),
    };
    kinds::fits(typed, &declaration)
}

/// Prints the declaration in force, as a file that `apply` takes. With `name` it has to be that cluster's.
pub async fn print(context: &CommandContext, name: Option<&str>) -> CommandOutcome {
    let format = printed_format(context)?;
    let declaration = in_force(context).await?;
    if let Some(name) = name.filter(|name| *name != declaration.name()) {
        let message = format!("there is no Cluster {name}: this one is named {}", declaration.name());
        return Err(CliError::new(ErrorKind::NotFound, message));
    }
    context.out.text(&declaration.render(format))?;
    Ok(CommandExit::Done)
}

/// Returns the format in which `-o` asks for a declaration; YAML by default.
pub fn printed_format(context: &CommandContext) -> Result<DeclarationFormat, CliError> {
    match context.out.format(OutputFormat::Yaml) {
        OutputFormat::Yaml => Ok(DeclarationFormat::Yaml),
        OutputFormat::Json => Ok(DeclarationFormat::Json),
        OutputFormat::Hcl => Ok(DeclarationFormat::Hcl),
        other => {
            let message = format!("a declaration cannot be printed as {}", other.name());
            Err(CliError::invalid(message).hint("use -o yaml, json or hcl"))
        }
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::Digest;
    use revoada_core::policy::RehearsedStep;

    use super::*;

    #[test]
    fn a_node_that_seems_dead_while_it_restarts_is_waited_for() {
        let (mut awaited, now) = (AwaitedRestarts::default(), Instant::now());
        assert!(!awaited.includes("node-2", MemberLiveness::Dead, now));
        assert!(awaited.includes("node-1", MemberLiveness::Alive, now));
        assert!(awaited.includes("node-1", MemberLiveness::Dead, now + PAUSE));
        assert!(!awaited.includes("node-1", MemberLiveness::Dead, now + RETURN_LIMIT));
    }

    #[test]
    fn a_plan_counts_the_voters_that_there_are_when_the_nodes_restart() {
        let mut planned = PlannedDeclaration {
            replaces: Digest::default(),
            digest: Digest::default(),
            differences: Vec::new(),
            survives: 2,
            steps: Vec::new(),
            removed: Vec::new(),
            restarts: vec!["node-1".to_owned()],
            warnings: Vec::new(),
        };
        assert!(changes(&planned).contains("node-1; the cluster tolerates 1 failure meanwhile"));
        planned.steps.push(RehearsedStep {
            leader: None,
            enter: Vec::new(),
            leave: vec!["node-4".to_owned(), "node-5".to_owned()],
            voters: 3,
            survives: 1,
        });
        assert!(changes(&planned).contains("node-1; the cluster tolerates no failure meanwhile"));
    }

    #[test]
    fn a_dead_node_is_reported_once_and_a_dead_voter_ends_the_wait() {
        let (mut status, start) = (super::super::status::tests::example(), Instant::now());
        let (mut watch, name) = (NodeOutageWatch::default(), "node-2".to_owned());
        let mut after = |status: &ClusterStatus, seconds| watch.check(status, start + Duration::from_secs(seconds));
        assert_eq!(after(&status, 0), OutageVerdict::Wait);
        assert_eq!(after(&status, 10), OutageVerdict::Report(name.clone()));
        assert_eq!(after(&status, 11), OutageVerdict::Wait);
        assert_eq!(after(&status, 30), OutageVerdict::Blocked(name));
        status.nodes[1].voter = false;
        for seconds in [31, 99] {
            assert_eq!(after(&status, seconds), OutageVerdict::Wait, "this worker was never up");
        }
        status.nodes[2].membership = MemberLiveness::Dead;
        assert_eq!(after(&status, 100), OutageVerdict::Wait);
        assert_eq!(after(&status, 110), OutageVerdict::Report("node-3".to_owned()));
    }
}
