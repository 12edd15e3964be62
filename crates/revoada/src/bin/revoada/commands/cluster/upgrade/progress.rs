//! A rollout in words: the news while a command follows it, and its state for `upgrade status`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use revoada::node::program_upgrade::{RolloutNodeState, RolloutNodeStatus, RolloutPhase, RolloutStatus};
use revoada_core::text::counted;

use crate::output::printable;

/// The number of nodes that a summary names.
const NAMES_MAX: usize = 5;

/// Returns a node's state in a word or two.
pub fn state_text(status: &RolloutStatus, node: &RolloutNodeStatus) -> &'static str {
    let is_backward = status.phase.is_backward();
    match &node.state {
        RolloutNodeState::Failed { .. } => "failed",
        RolloutNodeState::Reverted if status.version.is_empty() => "as before the rollout",
        RolloutNodeState::Reverted => "rolled back",
        RolloutNodeState::Replaced => "runs an installed program",
        RolloutNodeState::Unknown => "unknown",
        state if is_backward && state.has_switched() && status.version.is_empty() => "waiting",
        state if is_backward && state.has_switched() => "rolling back",
        _ if is_backward => "unchanged",
        RolloutNodeState::Waiting => "waiting",
        RolloutNodeState::Fetching => "fetching",
        RolloutNodeState::Ready { .. } if node.has_turn => "restarting",
        RolloutNodeState::Ready { .. } => "verified",
        RolloutNodeState::Trying { .. } => "on trial",
        RolloutNodeState::Upgraded => "upgraded",
    }
}

fn headline(status: &RolloutStatus) -> String {
    let trial = humantime::format_duration(Duration::from_millis(status.trial_ms));
    let program = match status.version.as_str() {
        "" => "the new program",
        version => version,
    };
    match status.phase {
        RolloutPhase::Preparing => "the nodes fetch and verify the program".to_owned(),
        RolloutPhase::Trial => {
            let first = status.nodes.iter().find(|node| node.has_turn);
            let first = first.map_or("one node", |node| &node.name);
            format!("{first} tries {program} first, for {trial}")
        }
        RolloutPhase::Spreading => format!("the other nodes switch to {program}"),
        RolloutPhase::Done => {
            let upgraded = status.nodes.iter().filter(|node| node.state.has_switched()).count();
            let all = counted(status.nodes.len() as u64, "node", "nodes");
            format!("{program} runs on {upgraded} of {all}")
        }
        RolloutPhase::Reverting if status.version.is_empty() => "the rollout stops".to_owned(),
        RolloutPhase::Reverting => "the nodes roll back to their previous program".to_owned(),
        RolloutPhase::Reverted if has_only_prepared(status) => {
            "the rollout was stopped before any node restarted".to_owned()
        }
        RolloutPhase::Reverted if status.nodes.iter().any(|node| not_back(node).is_some()) => {
            "the rollout was undone, but not on every node".to_owned()
        }
        RolloutPhase::Reverted if status.version.is_empty() => {
            "the rollout was undone, and the nodes run the same program as before it".to_owned()
        }
        RolloutPhase::Reverted => "the rollout was undone, and the nodes run their previous program".to_owned(),
    }
}

/// Returns true if a rollout was stopped while the nodes checked the program.
///
/// The version is set for the first trial. That is skipped if all reachable trusted nodes run the program already, and late
/// or untrusted nodes still restart.
fn has_only_prepared(status: &RolloutStatus) -> bool {
    // `Trying` proves nothing: a refused rollout shows the trials of the one before.
    let took_program = |node: &RolloutNodeStatus| match &node.state {
        RolloutNodeState::Upgraded | RolloutNodeState::Reverted | RolloutNodeState::Replaced => true,
        state => state.is_stuck(),
    };
    status.version.is_empty() && !status.nodes.iter().any(took_program)
}

/// Returns the reason why a node does not run its previous program after a rollback, if that is known.
fn not_back(node: &RolloutNodeStatus) -> Option<String> {
    let name = &node.name;
    match &node.state {
        RolloutNodeState::Failed { why } if node.state.is_stuck() => Some(format!(
            "{name} keeps the new program: {why}; correct that, and restart the node"
        )),
        RolloutNodeState::Replaced => Some(format!(
            "{name} runs a program that was installed later: to change it, install another version there"
        )),
        state if state.has_switched() && !node.alive => Some(format!("{name} is down, and rolls back when it returns")),
        _ => None,
    }
}

fn failure_text(status: &RolloutStatus) -> Option<String> {
    let failure = status.failure.as_ref()?;
    Some(match &failure.node {
        Some(node) => format!("{node} failed: {}", failure.why),
        None => failure.why.clone(),
    })
}

/// Returns true for an untrusted node that has not finished its part of a rollout that has ended.
fn is_behind(status: &RolloutStatus, node: &RolloutNodeStatus) -> bool {
    // A rollout that fails has never reached these nodes.
    let has_failed = status.failure.as_ref().is_some_and(|failure| failure.node.is_some());
    let may_have_switched = node.state.has_switched() || node.state == RolloutNodeState::Unknown;
    match status.phase {
        RolloutPhase::Done => node.untrusted && !node.state.is_settled(),
        RolloutPhase::Reverted => node.untrusted && !has_failed && may_have_switched,
        _ => false,
    }
}

/// Returns the state of a rollout, with everything that an operator has to act on.
pub fn summary(status: &RolloutStatus) -> String {
    let mut lines = vec![headline(status)];
    lines.extend(failure_text(status));
    lines.extend(
        status
            .held_up
            .iter()
            .map(|why| format!("no voter restarts while {why}")),
    );
    if status.failure.is_none() {
        let failures = status.nodes.iter().filter_map(|node| match &node.state {
            RolloutNodeState::Failed { why } => Some(format!("{} failed: {why}", node.name)),
            _ => None,
        });
        let failures: Vec<String> = failures.take(NAMES_MAX).collect();
        let may_repeat = !failures.is_empty() && status.phase == RolloutPhase::Done;
        lines.extend(failures);
        lines.extend(may_repeat.then(|| "correct that, and run `revoada upgrade --to` again".to_owned()));
    }
    if status.phase == RolloutPhase::Reverted {
        lines.extend(status.nodes.iter().filter_map(not_back).take(NAMES_MAX));
    }
    let behind = status.nodes.iter().filter(|node| node.alive && is_behind(status, node));
    let missing = match status.phase {
        RolloutPhase::Reverted => "rolled back",
        _ => "finished its upgrade",
    };
    let behind = behind.map(|node| format!("the untrusted node {} has not {missing} yet", node.name));
    lines.extend(behind.take(NAMES_MAX));
    let is_left = |node: &&RolloutNodeStatus| !node.alive && !node.state.is_settled();
    let down = status.nodes.iter().filter(is_left).take(NAMES_MAX);
    if status.phase == RolloutPhase::Done {
        lines.extend(down.map(|node| format!("{} is down, and upgrades when it returns", node.name)));
    }
    lines.iter().map(|line| printable(line) + "\n").collect()
}

/// Returns the reason why a rollback of this rollout restores no earlier program, and what does.
pub fn nothing_to_undo(status: &RolloutStatus) -> Option<String> {
    let why = match status.phase {
        // No node had the first turn. The status does not show whether one that followed late has restarted.
        RolloutPhase::Done if status.version.is_empty() => {
            " on nodes that ran this program before the last rollout, as all reachable trusted nodes did"
        }
        RolloutPhase::Reverted => ": the last rollout has failed, or was rolled back before",
        _ => return None,
    };
    Some(format!(
        "a rollback changes nothing{why}\n\
         to return to an earlier program, sign it, and run `revoada upgrade --to FILE --allow-older`"
    ))
}

/// Tracks the rollout progress that a command has already printed.
#[derive(Default)]
pub struct RolloutReporter {
    phase: Option<RolloutPhase>,
    held_up: Option<String>,
    nodes: BTreeMap<String, &'static str>,
    /// The nodes that were up at some check. One that restarts, or whose leader does, is down for a moment.
    were_up: BTreeSet<String>,
}

impl RolloutReporter {
    /// Returns true while untrusted nodes that were up at one of the calls have yet to follow.
    pub fn awaits_untrusted(&mut self, status: &RolloutStatus) -> bool {
        let up = status.nodes.iter().filter(|node| node.alive && node.untrusted);
        self.were_up.extend(up.map(|node| node.name.clone()));
        let mut behind = status.nodes.iter().filter(|node| is_behind(status, node));
        behind.any(|node| self.were_up.contains(&node.name))
    }

    /// Returns a line for each change since the last call. The end is left to the summary.
    pub fn new_lines(&mut self, status: &RolloutStatus) -> Vec<String> {
        let mut lines = Vec::new();
        for node in &status.nodes {
            let text = state_text(status, node);
            let is_news = !matches!(text, "unknown" | "waiting" | "fetching" | "unchanged");
            if is_news && self.nodes.insert(node.name.clone(), text) != Some(text) {
                lines.push(format!("  {}: {text}", node.name));
            }
        }
        if self.phase.replace(status.phase) != Some(status.phase) && !status.phase.has_ended() {
            lines.insert(0, headline(status));
        }
        if let Some(why) = status
            .held_up
            .as_ref()
            .filter(|why| self.held_up.as_ref() != Some(*why))
        {
            lines.push(format!("  no voter restarts while {why}"));
            self.held_up = Some(why.clone());
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use revoada::node::program_upgrade::RolloutFailure;

    use super::*;

    fn example(phase: RolloutPhase, states: [RolloutNodeState; 2]) -> RolloutStatus {
        let nodes = states
            .into_iter()
            .zip(["a", "b"])
            .map(|(state, name)| RolloutNodeStatus {
                name: name.to_owned(),
                alive: state != RolloutNodeState::Unknown,
                untrusted: name == "b",
                has_turn: name == "a",
                state,
            });
        RolloutStatus {
            id: 1,
            address: revoada_content::ContentAddress([0; 32]),
            version: "0.8.0".to_owned(),
            phase,
            trial_ms: 60_000,
            failure: None,
            held_up: None,
            nodes: nodes.collect(),
        }
    }

    #[test]
    fn a_rollback_without_effect_names_the_way_back() {
        for (phase, version, has_no_effect) in [
            (RolloutPhase::Done, "", true),
            (RolloutPhase::Reverted, "", true),
            (RolloutPhase::Reverted, "0.8.0", true),
            (RolloutPhase::Done, "0.8.0", false),
            (RolloutPhase::Preparing, "", false),
        ] {
            let mut status = example(phase, [RolloutNodeState::Unknown, RolloutNodeState::Unknown]);
            status.version = version.to_owned();
            let has_hint = nothing_to_undo(&status).map(|text| text.contains("--allow-older"));
            assert_eq!(has_hint, has_no_effect.then_some(true), "{phase:?} {version}");
        }
    }

    #[test]
    fn a_node_that_ran_the_program_already_is_not_called_rolled_back() {
        let mut status = example(
            RolloutPhase::Reverted,
            [RolloutNodeState::Reverted, RolloutNodeState::Unknown],
        );
        assert_eq!(state_text(&status, &status.nodes[0]), "rolled back");
        status.version.clear();
        assert_eq!(state_text(&status, &status.nodes[0]), "as before the rollout");
    }

    #[test]
    fn the_headline_denies_restarts_only_if_no_node_took_the_program() {
        use RolloutNodeState::{Reverted, Trying, Waiting};
        let failed = |why: &str| RolloutNodeState::Failed { why: why.to_owned() };
        let stuck = failed("its previous program cannot start");
        for (states, part) in [
            ([Reverted, Reverted], "the same program as before"),
            ([Reverted, failed("it exited")], "the same program as before"),
            ([Reverted, stuck], "not on every node"),
            ([Waiting, failed("no")], "before any node restarted"),
            ([Trying { served_ms: 0 }, failed("no")], "before any node restarted"),
        ] {
            let mut status = example(RolloutPhase::Reverted, states);
            status.version.clear();
            let text = headline(&status);
            assert!(text.contains(part), "{text}: {status:?}");
        }
    }

    #[test]
    fn each_change_is_reported_once() {
        let trying = |served_ms| {
            let states = [RolloutNodeState::Trying { served_ms }, RolloutNodeState::Unknown];
            example(RolloutPhase::Trial, states)
        };
        let mut reporter = RolloutReporter::default();
        assert_eq!(
            reporter.new_lines(&trying(0)),
            ["a tries 0.8.0 first, for 1m", "  a: on trial"]
        );
        assert!(reporter.new_lines(&trying(500)).is_empty());
    }

    #[test]
    fn an_untrusted_node_is_awaited_after_the_end_if_it_was_up() {
        let done = |state| example(RolloutPhase::Done, [RolloutNodeState::Upgraded, state]);
        let mut reporter = RolloutReporter::default();
        assert!(!reporter.awaits_untrusted(&done(RolloutNodeState::Unknown)));
        let mut on_trial = done(RolloutNodeState::Trying { served_ms: 0 });
        assert!(reporter.awaits_untrusted(&on_trial));
        assert!(summary(&on_trial).contains("the untrusted node b has not finished its upgrade yet"));
        let reverted = RolloutStatus {
            phase: RolloutPhase::Reverted,
            ..on_trial.clone()
        };
        assert!(summary(&reverted).contains("the untrusted node b has not rolled back yet"));
        on_trial.nodes[0].has_turn = false;
        assert!(!on_trial.is_unsettled(), "it does not hold up `upgrade finish`");
        assert!(reporter.awaits_untrusted(&done(RolloutNodeState::Unknown)));
        assert!(!reporter.awaits_untrusted(&done(RolloutNodeState::Upgraded)));
    }

    #[test]
    fn the_summary_names_nodes_that_are_down_and_quotes_a_failure_as_text() {
        let mut status = example(
            RolloutPhase::Done,
            [RolloutNodeState::Upgraded, RolloutNodeState::Unknown],
        );
        let text = "0.8.0 runs on 1 of 2 nodes\nb is down, and upgrades when it returns\n";
        assert_eq!(summary(&status), text);
        status.nodes[1].state = RolloutNodeState::Failed { why: "no".to_owned() };
        let text = "0.8.0 runs on 1 of 2 nodes\nb failed: no\ncorrect that, and run `revoada upgrade --to` again\n";
        assert_eq!(summary(&status), text);
        status.phase = RolloutPhase::Reverted;
        status.failure = Some(RolloutFailure {
            node: Some("a".to_owned()),
            why: "no\u{1b}[2J".to_owned(),
        });
        let text = summary(&status);
        assert!(text.contains("a failed: no") && !text.contains('\u{1b}'), "{text}");
        status.nodes[1].state = RolloutNodeState::Replaced;
        let text = summary(&status);
        assert!(
            text.contains("not on every node") && text.contains("b runs a program that"),
            "{text}"
        );
    }
}
