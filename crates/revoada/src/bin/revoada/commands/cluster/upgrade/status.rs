//! `upgrade status`: which version each node runs, and which one is next.

use revoada::node::program_upgrade::{RolloutPhase, RolloutStatus};
use revoada_core::FeatureLevel;
use revoada_core::Role;
use revoada_core::feature_level::version_order as order;
use revoada_core::roles::MemberLiveness;
use revoada_core::text::counted;
use revoada_store::admin::{ClusterStatus, UpgradeStatus};
use serde::Serialize;

use super::super::status::upgrade_text;
use super::{VERSION, progress, rollout};
use crate::connect::{CommandContext, RespondingNode};
use crate::failure::{CommandExit, CommandOutcome};
use crate::output::{OutputDevice, TableCell, TextStyle, TextTable};

/// `upgrade status -o json`.
#[derive(Debug, Serialize)]
struct UpgradeProgress<'a> {
    /// The newest version: that of a node, or of this program.
    newest: &'a str,
    /// The node to upgrade next, if there is one.
    next: Option<&'a str>,
    /// The cluster's feature level.
    feature_level: u32,
    /// The unfinished upgrade. Until it is finished, a node can go back to a program of 0.8.0 or newer.
    unfinished: Option<&'a UpgradeStatus>,
    nodes: Vec<NodeVersion<'a>>,
    /// The untrusted nodes. They report their own versions, so they decide neither `newest` nor `next`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    untrusted: Vec<NodeVersion<'a>>,
    /// The last `upgrade --to`.
    #[serde(skip_serializing_if = "Option::is_none")]
    rollout: Option<RolloutStatus>,
}

#[derive(Debug, Serialize)]
struct NodeVersion<'a> {
    name: &'a str,
    version: &'a str,
    upgraded: bool,
    membership: MemberLiveness,
}

pub async fn run(context: &CommandContext) -> CommandOutcome {
    let RespondingNode { client, status } = context.find().await?;
    let progress = UpgradeProgress {
        // The versions are known without a quorum too.
        rollout: rollout::last(&client).await.unwrap_or_default(),
        ..UpgradeProgress::of(&status)
    };
    let device = context.out.device();
    context
        .out
        .value(&progress, || progress.render(device) + &upgrade_text(&status, device))?;
    Ok(CommandExit::Done)
}

/// Returns the names of the living nodes with an older version.
pub fn older_nodes(status: &ClusterStatus) -> Vec<&str> {
    let progress = UpgradeProgress::of(status);
    let older = progress.nodes.iter().filter(|node| !node.upgraded);
    let alive = older.filter(|node| node.membership != MemberLiveness::Dead);
    alive.map(|node| node.name).collect()
}

impl<'a> UpgradeProgress<'a> {
    fn of(status: &'a ClusterStatus) -> Self {
        let versions = status.nodes.iter().map(|node| node.version.as_str());
        let newest = versions
            .chain([VERSION])
            .max_by_key(|version| order(version))
            .unwrap_or(VERSION);
        let is_old = |version: &str| order(version) < order(newest);
        // Nodes that do not vote first: their restart costs no redundancy. The leader hands over when it stops.
        let waiting = status.nodes.iter().filter(|node| is_old(&node.version));
        // At the newest level, nobody records versions: a node that is down since the others' start may be current.
        let is_newest_level = status.cluster.feature_level >= FeatureLevel::NEWEST.number();
        let waiting = waiting.filter(|node| !(is_newest_level && node.version.is_empty()));
        let next = waiting.min_by_key(|node| {
            let is_down = node.membership == MemberLiveness::Dead;
            (is_down, node.leader, node.role == Role::ControlPlane)
        });
        Self {
            newest,
            next: next.map(|node| node.name.as_str()),
            feature_level: status.cluster.feature_level,
            rollout: None,
            unfinished: status.cluster.upgrade.as_ref(),
            nodes: status
                .nodes
                .iter()
                .map(|node| NodeVersion {
                    name: &node.name,
                    version: &node.version,
                    upgraded: !is_old(&node.version),
                    membership: node.membership,
                })
                .collect(),
            untrusted: status
                .untrusted
                .iter()
                .map(|node| NodeVersion {
                    name: &node.name,
                    version: &node.version,
                    upgraded: !is_old(&node.version),
                    membership: node.membership,
                })
                .collect(),
        }
    }

    /// A rollout that has ended comes after the versions, which an operator may have changed by hand since.
    fn render(&self, device: OutputDevice) -> String {
        let Some(rollout) = &self.rollout else {
            return self.render_versions(device);
        };
        let is_followed = |node: &NodeVersion<'_>| {
            let mut upgraded = rollout.nodes.iter().filter(|one| one.state.has_switched());
            upgraded.any(|one| one.name == node.name)
        };
        let is_in_force = rollout.phase == RolloutPhase::Done && self.nodes.iter().any(is_followed);
        match !rollout.phase.has_ended() || is_in_force {
            true => self.render_rollout(rollout, device) + &progress::summary(rollout),
            false => format!(
                "{}last rollout: {}",
                self.render_versions(device),
                progress::summary(rollout)
            ),
        }
    }

    fn render_rollout(&self, rollout: &RolloutStatus, device: OutputDevice) -> String {
        let mut table = TextTable::new(&["NODE", "VERSION", "STATE"]);
        for node in &rollout.nodes {
            let trusted = self.nodes.iter().find(|one| one.name == node.name);
            let switched = node.state.has_switched().then_some(rollout.version.as_str());
            let version = trusted
                .map(|one| one.version)
                .or(switched)
                .filter(|version| !version.is_empty());
            let down = if node.alive { "" } else { ", down" };
            let state = format!("{}{down}", progress::state_text(rollout, node));
            table.row([
                node.name.as_str().into(),
                version.unwrap_or("-").into(),
                state.as_str().into(),
            ]);
        }
        table.render(device)
    }

    fn render_versions(&self, device: OutputDevice) -> String {
        let mut table = TextTable::new(&["NODE", "VERSION", "STATE"]);
        let nodes = self.nodes.iter().chain(&self.untrusted);
        let is_behind = |node: &NodeVersion<'_>| !node.upgraded && !node.version.is_empty();
        let is_upgrading = self.unfinished.is_some() || nodes.clone().any(is_behind);
        for node in nodes {
            let (state, style) = match node.upgraded {
                true if !is_upgrading => ("up to date", TextStyle::Good),
                true => ("upgraded", TextStyle::Good),
                false if self.next == Some(node.name) => ("next", TextStyle::Warn),
                false if node.version.is_empty() => ("unknown", TextStyle::Dim),
                false => ("waiting", TextStyle::Plain),
            };
            let down = if node.membership == MemberLiveness::Dead {
                ", down"
            } else {
                ""
            };
            let version = if node.version.is_empty() { "-" } else { node.version };
            let state = TableCell::styled(format!("{state}{down}"), style);
            table.row([node.name.into(), version.into(), state]);
        }
        // The leader learns the version of an untrusted node only when that connects.
        let (unknown, behind): (Vec<_>, Vec<_>) = self
            .untrusted
            .iter()
            .filter(|node| !node.upgraded)
            .partition(|node| node.version.is_empty());
        let sum = match self.next {
            None if self.nodes.iter().any(|node| !node.upgraded) => {
                "start the nodes whose version is unknown, and run this again\n".to_owned()
            }
            None if !behind.is_empty() => format!(
                "every trusted node runs {};\ninstall it on {}, too\n",
                self.newest,
                counted(behind.len() as u64, "untrusted node", "untrusted nodes")
            ),
            None if !unknown.is_empty() => format!("every trusted node runs {}\n", self.newest),
            None if self.unfinished.is_none() => format!("every node runs {}\n", self.newest),
            None => String::new(),
            Some(next) => format!(
                "install {} on {next}, and restart its node;\nthen wait until `revoada health` succeeds\n",
                self.newest
            ),
        };
        table.render(device) + &sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::cluster::status::tests::{example, untrusted};
    use crate::output::assert_fits;

    #[test]
    fn nodes_are_called_upgraded_only_during_an_upgrade() {
        let mut seen = example();
        seen.cluster.upgrade = None;
        seen.nodes.iter_mut().for_each(|node| node.version = VERSION.to_owned());
        seen.nodes[1].version.clear();
        let text = UpgradeProgress::of(&seen).render(OutputDevice::PLAIN);
        assert!(text.contains("up to date") && !text.contains("upgraded"), "{text}");
        seen.nodes[0].version = "0.1.0".to_owned();
        let text = UpgradeProgress::of(&seen).render(OutputDevice::PLAIN);
        assert!(text.contains("upgraded") && !text.contains("up to date"), "{text}");
    }

    #[test]
    fn nodes_that_do_not_vote_are_upgraded_first_and_the_leader_last_of_those_that_live() {
        let mut seen = example();
        let mut order = Vec::new();
        while let Some(next) = UpgradeProgress::of(&seen).next.map(str::to_owned) {
            let node = seen.nodes.iter_mut().find(|node| node.name == next).unwrap();
            VERSION.clone_into(&mut node.version);
            order.push(next);
        }
        assert_eq!(order, ["node-3", "node-1", "node-2"]);
        let text = UpgradeProgress::of(&seen).render(OutputDevice::PLAIN);
        assert!(text.ends_with(&format!("every node runs {VERSION}\n")), "{text}");

        seen.cluster.feature_level = FeatureLevel::NEWEST.number();
        seen.nodes[1].version.clear();
        let text = UpgradeProgress::of(&seen).render(OutputDevice::PLAIN);
        assert!(text.contains("unknown, down") && !text.contains("install"), "{text}");
    }

    #[test]
    fn an_untrusted_node_is_listed_and_does_not_decide_the_newest_version() {
        let mut seen = example();
        seen.nodes
            .iter_mut()
            .for_each(|node| VERSION.clone_into(&mut node.version));
        seen.untrusted = vec![untrusted("u-1", "0.1.0"), untrusted("u-2", "99.0.0")];
        let text = UpgradeProgress::of(&seen).render(OutputDevice::PLAIN);
        assert!(text.contains("\nu-1     0.1.0    waiting\n"), "{text}");
        assert!(
            text.ends_with(&format!("runs {VERSION};\ninstall it on 1 untrusted node, too\n")),
            "{text}"
        );
    }

    #[test]
    fn all_living_nodes_with_an_older_version_are_named() {
        let mut seen = example();
        seen.nodes.iter_mut().for_each(|node| node.version = "0.7.0".to_owned());
        assert_eq!(older_nodes(&seen), ["node-1", "node-3"]);
    }

    #[test]
    fn the_table_and_the_next_step_fit_a_terminal() {
        let seen = example();
        let progress = UpgradeProgress::of(&seen);
        assert!(progress.next.is_some());
        assert_fits(&progress.render(OutputDevice::PLAIN));
    }
}
