//! `watch`: prints every change of a kind as it happens.
//!
//! When the node stops or hangs, the watch resumes at another one, after the last revision that was printed completely. Events
//! of the next revision that were printed already are not repeated. Before all existing objects have arrived there is
//! no revision to resume from, and the watch ends.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use futures::StreamExt as _;
use revoada::client::message::{LineType, WatchLine, WatchResources};
use revoada::client::{Client, ClientError};
use revoada_core::error::ErrorKind;
use revoada_core::resource::ResourceRef;
use tokio::time::{Instant, sleep, timeout};

use super::kinds::{ALL, KindArgument};
use super::list::LabelText;
use super::target::{self, NamespaceFilterArguments};
use crate::commands::apps::job::documents;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputFormat, note};

/// Time limit for finding another node.
const RESUME_LIMIT: Duration = Duration::from_secs(30);
/// Pause before the next attempt.
const RESUME_PAUSE: Duration = Duration::from_millis(100);
/// Time without a line after which the node is asked for a sign of life, and time limit for its answer.
const SILENCE_LIMIT: Duration = Duration::from_secs(5);

/// Prints changes to the resources of a kind as they happen
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada watch ConfigMap -A
  revoada watch ConfigMap hello -o json
  revoada watch ConfigMap -A --from 42 -o json     everything after revision 42

A `reset` line, with exit code 3, means that events were missed: start the watch
again without --from.")]
pub struct WatchArguments {
    /// Kind of the resources: KIND or KIND.GROUP, or a kubectl name such as cm or pods, or KIND/NAME
    pub kind: KindArgument,
    /// Only the resource with this name
    pub name: Option<String>,
    #[command(flatten)]
    pub namespaces: NamespaceFilterArguments,
    /// Only resources with these labels, as for `list`
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub selector: Option<LabelText>,
    /// Resumes after this revision, and does not print the existing resources first
    #[arg(long, value_name = "R")]
    pub from: Option<u64>,
}

pub async fn run(context: &CommandContext, arguments: WatchArguments) -> CommandOutcome {
    let WatchArguments {
        kind,
        name,
        namespaces,
        selector,
        from,
    } = arguments;
    let format = context.out.format(OutputFormat::Table);
    if matches!(format, OutputFormat::Yaml | OutputFormat::Hcl) {
        return Err(
            CliError::invalid(format!("`watch` does not support -o {}", format.name()))
                .hint("use -o table, json or name"),
        );
    }
    let name = kind.name(name.as_ref())?;
    target::check(&kind.typed, namespaces.namespace.as_deref(), name.as_deref())?;
    let means_jobs = documents::is_meant(context, &kind.typed).await?;
    let kind = kind.resolve(context, None, false).await?;
    if means_jobs {
        note("warning: a watch omits the scheduler's jobs: `revoada job list` shows them");
    } else if !kind.is_there && kind.kind.to_string().eq_ignore_ascii_case(ALL) {
        context
            .out
            .warn("`watch` follows one kind, and no kind is named `all`: `revoada list all` shows the kinds");
    } else if !kind.is_there {
        note(format!("no {} exists yet", kind.kind));
    }
    let mut request = WatchResources {
        group: target::group(&kind.kind),
        kind: kind.kind.kind,
        namespace: namespaces.filter(),
        name,
        selector: selector.map(|LabelText(text)| text),
        from,
    };
    let mut position = WatchProgress::after(from);
    let mut deadline = Instant::now();
    loop {
        let open = async |client: &Client| Ok((client.watch(&request).await?, client.clone()));
        let (mut watch, client) = match context.call(open).await {
            Ok(opened) => opened,
            Err(error) if error.kind() == ErrorKind::Unavailable && Instant::now() < deadline => {
                sleep(RESUME_PAUSE).await;
                continue;
            }
            Err(error) => return Err(error),
        };
        let mut cause = "closed the watch";
        let ended = loop {
            let next = tokio::select! {
                biased;
                next = watch.next() => next,
                () = until_hung(&client), if position.is_place => {
                    cause = "does not answer";
                    None
                }
            };
            match next {
                Some(Ok(line)) => {
                    let last = line.line_type == LineType::Reset;
                    if position.is_new(&line) {
                        print(context, format, &line)?;
                    }
                    if last {
                        return Ok(CommandExit::Unavailable);
                    }
                }
                Some(Err(error)) => break Some(error),
                None => break None,
            }
        };
        if let Some(error) = &ended
            && error.kind() != ErrorKind::Unavailable
        {
            return Err(CliError::from(failure_of(ended)));
        }
        let Some(resume) = position.resume_after() else {
            return Err(CliError::from(failure_of(ended)).hint("start the watch again"));
        };
        note(format!(
            "the node {cause}: resuming at another node, after revision {resume}"
        ));
        request.from = Some(resume);
        deadline = Instant::now() + RESUME_LIMIT;
    }
}

fn failure_of(ended: Option<ClientError>) -> revoada::client::Failure {
    match ended {
        Some(error) => error.to_failure(),
        None => revoada::client::Failure::new(ErrorKind::Unavailable, "the node closed the watch"),
    }
}

/// Returns when the node no longer answers. A paused process keeps its connections open.
async fn until_hung(client: &Client) {
    loop {
        sleep(SILENCE_LIMIT).await;
        if let Err(_) | Ok(Err(ClientError::ConnectTimedOut { .. })) = timeout(SILENCE_LIMIT, client.status()).await {
            return;
        }
    }
}

/// The progress of a watch, from which another node can resume it.
#[derive(Debug, Default)]
struct WatchProgress {
    /// The newest revision with a printed event.
    revision: u64,
    /// The events of that revision that were printed.
    printed: BTreeSet<(u8, ResourceRef)>,
    /// Everything up to that revision was printed, so that a watch can resume there.
    is_place: bool,
}

impl WatchProgress {
    fn after(from: Option<u64>) -> Self {
        Self {
            revision: from.unwrap_or(0),
            printed: BTreeSet::new(),
            is_place: from.is_some(),
        }
    }

    /// Returns the revision after which a new watch has to begin: the one before the newest, of which more events may
    /// be missing.
    fn resume_after(&self) -> Option<u64> {
        self.is_place
            .then(|| self.revision.saturating_sub(u64::from(!self.printed.is_empty())))
    }

    /// Records a line, and returns true if it was not printed before.
    fn is_new(&mut self, line: &WatchLine) -> bool {
        match line.line_type {
            LineType::Bookmark => {
                if line.revision > self.revision || !self.is_place {
                    self.revision = line.revision.max(self.revision);
                    self.printed.clear();
                }
                self.is_place = true;
                true
            }
            LineType::Reset | LineType::Error => true,
            LineType::Added | LineType::Modified | LineType::Deleted => {
                if !self.is_place {
                    return true;
                }
                if line.revision < self.revision {
                    return false;
                }
                if line.revision > self.revision {
                    self.revision = line.revision;
                    self.printed.clear();
                }
                let kind = line.line_type as u8;
                let address = line
                    .object
                    .as_ref()
                    .map_or_else(|| target::address(&serde_json::Value::Null), target::address);
                self.printed.insert((kind, address))
            }
        }
    }
}

fn print(context: &CommandContext, format: OutputFormat, line: &WatchLine) -> Result<(), CliError> {
    if format == OutputFormat::Json {
        return context.out.json(line);
    }
    let what = match line.line_type {
        LineType::Added => "added",
        LineType::Modified => "modified",
        LineType::Deleted => "deleted",
        LineType::Reset => {
            note("events are missing from here on: start the watch again without --from");
            return context.out.line("reset");
        }
        LineType::Bookmark | LineType::Error => return Ok(()),
    };
    let address = line.object.as_ref().map(target::address);
    let Some(address) = address else {
        return Ok(());
    };
    let name = target::short_name(&address.group, &address.kind, &address.name);
    if format == OutputFormat::Name {
        return context.out.line(&name);
    }
    let place = match address.namespace.as_str() {
        "" => String::new(),
        namespace => format!(" in {namespace}"),
    };
    context
        .out
        .line(&format!("{what:<9} {:>8}  {name}{place}", line.revision))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn line(line_type: LineType, revision: u64, name: &str) -> WatchLine {
        WatchLine {
            line_type,
            revision,
            object: Some(json!({"kind": "A", "metadata": {"name": name}})),
            error: None,
        }
    }

    #[test]
    fn a_watch_has_no_place_to_resume_from_before_its_first_bookmark() {
        let mut position = WatchProgress::after(None);
        assert!(position.is_new(&line(LineType::Added, 7, "a")));
        assert_eq!(position.resume_after(), None);
        assert!(position.is_new(&line(LineType::Bookmark, 9, "")));
        assert_eq!(position.resume_after(), Some(9));
    }

    #[test]
    fn a_partly_received_revision_is_requested_again_without_duplicate_events() {
        let mut position = WatchProgress::after(Some(5));
        assert!(position.is_new(&line(LineType::Added, 6, "a")));
        assert_eq!(position.resume_after(), Some(5));
        assert!(!position.is_new(&line(LineType::Added, 6, "a")));
        assert!(position.is_new(&line(LineType::Added, 6, "b")));
        assert!(position.is_new(&line(LineType::Modified, 7, "a")));
        assert!(!position.is_new(&line(LineType::Modified, 6, "c")));
    }
}
