//! `events`: what happened to the nodes. Any node answers, also without a quorum.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use clap::Args;
use revoada_store::admin::{ClusterEvent, ClusterEventKind, ClusterEvents};

use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputDevice, OutputFormat, TextStyle, continuation_lines, paint};
use crate::polling::next_poll;

/// Widths of the columns, which have to be known before the rows.
const KIND_COLUMNS: usize = 14;
const NODE_COLUMNS: usize = 12;

/// Shows what happened to the nodes: failures, leaders, full disks
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada events --since 1h
  revoada events -f                 waits for new ones
  revoada events -f -o json         one document per line

Events: node-down, node-back, leader-changed, quarantined, restored, low-disk,
joined, removed, out-of-service, in-service. `revoada history` shows role
changes.")]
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
    let mut printed = BTreeSet::new();
    let mut events = read(context).await?;
    loop {
        for event in events.items.iter().filter(|event| is_recent(event, oldest)) {
            if !printed.insert(event.id.clone()) {
                continue;
            }
            match format {
                OutputFormat::Json => context.out.json(event)?,
                _ => context.out.line(&line(event, context.out.device()))?,
            }
        }
        if !arguments.follow {
            return Ok(CommandExit::Done);
        }
        // Events that no node reports any more are never printed again.
        let known: BTreeSet<&String> = events.items.iter().map(|event| &event.id).collect();
        printed.retain(|id| known.contains(id));
        events = next_poll(async || read(context).await).await?;
    }
}

async fn read(context: &CommandContext) -> Result<ClusterEvents, CliError> {
    context.call(async |client| client.events().await).await
}

fn is_recent(event: &ClusterEvent, oldest: Option<SystemTime>) -> bool {
    let time = humantime::parse_rfc3339(&event.time).ok();
    time.is_none_or(|time| oldest.is_none_or(|oldest| time >= oldest))
}

/// Renders an event on one line. On a terminal, a detail that does not fit goes below it.
fn line(event: &ClusterEvent, device: OutputDevice) -> String {
    let style = match event.event {
        ClusterEventKind::NodeDown
        | ClusterEventKind::Quarantined
        | ClusterEventKind::LowDisk
        | ClusterEventKind::OutOfService => TextStyle::Bad,
        ClusterEventKind::NodeBack | ClusterEventKind::Restored | ClusterEventKind::InService => TextStyle::Good,
        ClusterEventKind::LeaderChanged | ClusterEventKind::Joined | ClusterEventKind::Removed => TextStyle::Plain,
    };
    let kind = format!("{:<KIND_COLUMNS$}", event.event.name());
    let row = |kind: &str, detail: &str| {
        let text = format!("{}  {kind}  {:<NODE_COLUMNS$}  {detail}", event.time, event.node);
        text.trim_end().to_owned()
    };
    let painted = paint(&kind, style, device);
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

    fn event(event: ClusterEventKind, detail: &str) -> ClusterEvent {
        ClusterEvent {
            time: "2026-12-24T03:00:00.250Z".to_owned(),
            event,
            node: "node-1".to_owned(),
            node_id: NodeId::from_bytes([1; 32]),
            detail: detail.to_owned(),
            id: "x".to_owned(),
        }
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
