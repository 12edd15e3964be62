//! `events`: what happened to the nodes and the jobs. Any node answers, also without a quorum.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use clap::Args;
use revoada::client::job_reports::JobEvent;
use revoada::client::nomad::NomadRequest;
use revoada_store::admin::{ClusterEvent, ClusterEventKind};
use serde_json::{Value, json};

use crate::commands::apps::job::reports::{read_aside, style_of};
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputDevice, OutputFormat, TextStyle, continuation_lines, paint, printable};
use crate::polling::next_poll;

/// Widths of the columns, which have to be known before the rows.
const KIND_COLUMNS: usize = 14;
const NODE_COLUMNS: usize = 12;

/// Shows failures of nodes, crashes, failing checks and deployments
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada events --since 1h
  revoada events -f                 waits for new ones
  revoada events -f -o json         one document per line

Events of nodes: node-down, node-back, leader-changed, quarantined, restored,
low-disk, joined, removed, out-of-service, in-service, component-exited. Events
of jobs: crashed, crash-loop, interrupted, check-failed, check-passed,
deployed, deploy-failed. `revoada history` shows role changes.")]
pub struct EventsArguments {
    /// Shows only events newer than this duration, such as 30m or 2h
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub since: Option<Duration>,
    /// Waits for new events, and prints them
    #[arg(short = 'f', long)]
    pub follow: bool,
}

pub async fn run(context: &CommandContext, arguments: &EventsArguments) -> CommandOutcome {
    let format = context.out.format(OutputFormat::Table);
    if !matches!(format, OutputFormat::Table | OutputFormat::Json) {
        return Err(context.out.unsupported(format).hint("use -o table or json"));
    }
    let oldest = arguments.since.and_then(|since| SystemTime::now().checked_sub(since));
    let (mut of_nodes, mut of_jobs) = (PrintedEvents::default(), PrintedEvents::default());
    let mut events = read(context).await?;
    if let Err(error) = &events.of_jobs {
        context.out.warn(&printable(&format!(
            "the events of jobs are missing: {}",
            error.failure.message
        )));
    }
    loop {
        let mut new = of_nodes.keep_new(events.of_nodes);
        new.extend(
            events
                .of_jobs
                .map(|listed| of_jobs.keep_new(listed))
                .unwrap_or_default(),
        );
        new.retain(|event| is_recent(event, oldest));
        new.sort_by(|one, other| one.time.cmp(&other.time));
        for event in &new {
            match format {
                OutputFormat::Json => context.out.json(&event.json)?,
                _ => context.out.line(&line(event, context.out.device()))?,
            }
        }
        if !arguments.follow {
            return Ok(CommandExit::Done);
        }
        events = next_poll(async || read(context).await).await?;
    }
}

/// An event of a node or of a job.
struct ListedEvent {
    id: String,
    time: String,
    kind: &'static str,
    style: TextStyle,
    node: String,
    detail: String,
    json: Value,
}

impl ListedEvent {
    fn of_node(event: ClusterEvent) -> Self {
        let style = match event.event {
            ClusterEventKind::NodeDown
            | ClusterEventKind::Quarantined
            | ClusterEventKind::ComponentExited
            | ClusterEventKind::LowDisk
            | ClusterEventKind::OutOfService => TextStyle::Bad,
            ClusterEventKind::NodeBack | ClusterEventKind::Restored | ClusterEventKind::InService => TextStyle::Good,
            ClusterEventKind::LeaderChanged | ClusterEventKind::Joined | ClusterEventKind::Removed => TextStyle::Plain,
        };
        Self {
            json: json!(event),
            id: event.id,
            time: event.time,
            kind: event.event.name(),
            style,
            node: event.node,
            detail: event.detail,
        }
    }

    fn of_job(event: JobEvent) -> Self {
        Self {
            json: json!(event),
            detail: printable(&format!("{}: {}", event.qualified_job(), event.detail)),
            id: event.id,
            time: event.time,
            kind: event.event.name(),
            style: style_of(event.event.severity()),
            node: if event.node.is_empty() {
                "-".to_owned()
            } else {
                event.node
            },
        }
    }
}

/// The ids of the last list of events from one source. Events that it no longer has are never printed again.
#[derive(Default)]
struct PrintedEvents(BTreeSet<String>);

impl PrintedEvents {
    /// Takes the next list, and returns its events that the last one lacked.
    fn keep_new(&mut self, mut listed: Vec<ListedEvent>) -> Vec<ListedEvent> {
        let known = std::mem::replace(&mut self.0, listed.iter().map(|event| event.id.clone()).collect());
        listed.retain(|event| !known.contains(&event.id));
        listed
    }
}

/// The events that a node reports at one time.
struct ReportedEvents {
    of_nodes: Vec<ListedEvent>,
    of_jobs: Result<Vec<ListedEvent>, CliError>,
}

async fn read(context: &CommandContext) -> Result<ReportedEvents, CliError> {
    let of_nodes = context.call(async |client| client.events().await).await?;
    let client = context.find().await?.client;
    let of_jobs = read_aside(&client, NomadRequest::get(&["revoada", "events"])).await;
    Ok(ReportedEvents {
        of_nodes: of_nodes.items.into_iter().map(ListedEvent::of_node).collect(),
        of_jobs: of_jobs.map(|events| events.into_iter().map(ListedEvent::of_job).collect()),
    })
}

fn is_recent(event: &ListedEvent, oldest: Option<SystemTime>) -> bool {
    let time = humantime::parse_rfc3339(&event.time).ok();
    time.is_none_or(|time| oldest.is_none_or(|oldest| time >= oldest))
}

/// Renders an event on one line. On a terminal, a detail that does not fit goes below it.
fn line(event: &ListedEvent, device: OutputDevice) -> String {
    let kind = format!("{:<KIND_COLUMNS$}", event.kind);
    let row = |kind: &str, detail: &str| {
        let text = format!("{}  {kind}  {:<NODE_COLUMNS$}  {detail}", event.time, event.node);
        text.trim_end().to_owned()
    };
    let painted = paint(&kind, event.style, device);
    match device.columns {
        Some(columns) if !event.detail.is_empty() && !device.fits(&row(&kind, &event.detail)) => {
            row(&painted, "") + "\n" + &continuation_lines(&event.detail, columns).join("\n")
        }
        _ => row(&painted, &event.detail),
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::NodeId;

    use super::*;
    use crate::output::assert_fits;

    fn event(event: ClusterEventKind, detail: &str) -> ListedEvent {
        ListedEvent::of_node(ClusterEvent {
            time: "2026-12-24T03:00:00.250Z".to_owned(),
            event,
            node: "node-1".to_owned(),
            node_id: NodeId::from_bytes([1; 32]),
            detail: detail.to_owned(),
            id: "x".to_owned(),
        })
    }

    #[test]
    fn a_long_detail_goes_below_its_event_only_on_a_terminal() {
        let detail = "no contact for 24 s; its Pods start on other machines";
        let event = event(ClusterEventKind::OutOfService, detail);
        assert_eq!(line(&event, OutputDevice::PLAIN).lines().count(), 1);
        let text = line(&event, OutputDevice::terminal(80));
        assert!(text.ends_with(&format!("node-1\n  {detail}")), "{text}");
        assert_fits(&text);
    }

    #[test]
    fn an_event_is_a_line_with_its_time_first() {
        let text = line(&event(ClusterEventKind::LeaderChanged, "term 4"), OutputDevice::PLAIN);
        assert_eq!(text, "2026-12-24T03:00:00.250Z  leader-changed  node-1        term 4");
        assert_fits(&text);
        let text = line(&event(ClusterEventKind::NodeDown, ""), OutputDevice::PLAIN);
        assert_eq!(text, "2026-12-24T03:00:00.250Z  node-down       node-1");
    }

    #[test]
    fn older_events_than_asked_for_are_left_out() {
        let event = event(ClusterEventKind::NodeDown, "");
        let at = |time: &str| Some(humantime::parse_rfc3339(time).unwrap());
        assert!(is_recent(&event, None));
        assert!(is_recent(&event, at("2026-12-24T03:00:00Z")));
        assert!(!is_recent(&event, at("2026-12-24T03:00:01Z")));
    }
}
