//! `upgrade --check`: finds out with the new program whether the running cluster can be upgraded to it, and how.

use std::path::PathBuf;

use revoada::client::Client;
use revoada::client::nomad::NomadRequest;
use revoada::node::config::NodeConfig;
use revoada_core::FeatureLevel;
use revoada_core::declaration::FaceKind;
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_core::feature_level::{OLDEST_SERVED_VERSION, is_too_old, version_order};
use revoada_scheduler::NetworkSummary;
use revoada_store::HealthCheck;
use revoada_store::admin::ClusterStatus;
use serde::Serialize;

use super::super::declare::read_reported;
use super::super::health::table;
use super::VERSION;
use crate::commands::apps::job::api;
use crate::connect::{CommandContext, FoundLocalCluster, RespondingNode};
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::OutputDevice;

/// The name of the health check of nodes that make backups.
const BACKUP: &str = "backup";

/// `upgrade --check -o json`.
#[derive(Debug, Serialize)]
struct UpgradeReadiness {
    /// The version of this program, to which the check applies.
    version: &'static str,
    /// Every node runs that version.
    upgraded: bool,
    /// The nodes can get that version one by one now.
    ready: bool,
    /// The cluster is too old for that. All its nodes have to stop, or it takes the release before first.
    needs_stop: bool,
    checks: Vec<HealthCheck>,
    /// Consequences for clients, and things that nothing has checked.
    warnings: Vec<String>,
    /// The last line for people.
    #[serde(skip)]
    verdict: String,
}

pub async fn run(context: &CommandContext) -> CommandOutcome {
    if context.is_untrusted_machine() {
        return check_untrusted(context);
    }
    let RespondingNode { client, status } = context.find().await?;
    let mut checks = vec![feature_level(&status), former_upgrade(&status), old_nodes(&status)];
    // A degraded cluster or a full disk counts more while nodes restart.
    checks.extend(client.health().await?.checks);
    checks.push(declaration_in_force(&client).await?);
    let files = configurations(context)?;
    if !files.is_empty() {
        checks.push(configuration(&files));
    }
    let mut readiness = UpgradeReadiness::of(&status, checks, &files);
    if status.cluster.api == FaceKind::Nomad.name() && !readiness.upgraded && !readiness.needs_stop {
        readiness.warnings.extend(match read_network(context).await {
            Ok(network) => restarted_replicas(&network),
            Err(error) => Some(format!("the replicas were not checked: {}", error.failure.message)),
        });
    }
    let device = context.out.device();
    context.out.value(&readiness, || readiness.render(device))?;
    Ok(CommandExit::of_answer(readiness.ready))
}

/// Checks only the configuration: an untrusted node may not ask the cluster.
fn check_untrusted(context: &CommandContext) -> CommandOutcome {
    let checks = vec![configuration(&configurations(context)?)];
    let readiness = UpgradeReadiness {
        version: VERSION,
        upgraded: false,
        needs_stop: false,
        ready: checks.iter().all(|check| check.ok),
        checks,
        warnings: vec!["this node is untrusted, so only its configuration was checked".to_owned()],
        verdict: String::new(),
    };
    let device = context.out.device();
    context.out.value(&readiness, || readiness.render(device))?;
    Ok(CommandExit::of_answer(readiness.ready))
}

impl UpgradeReadiness {
    fn of(status: &ClusterStatus, checks: Vec<HealthCheck>, files: &[NodeConfiguration]) -> Self {
        let trusted = || status.nodes.iter().map(|node| node.version.as_str());
        let mut untrusted = status.untrusted.iter().map(|node| node.version.as_str());
        let has_trusted = trusted().all(|version| version == VERSION);
        let upgraded = has_trusted && untrusted.all(|version| version_order(version) >= version_order(VERSION));
        let ready = checks.iter().all(|check| check.ok);
        let newer = trusted().find(|version| version_order(version) > version_order(VERSION));
        let needs_stop = is_below_oldest_served(status);
        let verdict = match (newer, upgraded, ready) {
            (Some(newer), ..) => format!("nodes run {newer}, which is newer than this program, {VERSION}\n"),
            _ if needs_stop => format!(
                "this cluster cannot be upgraded to {VERSION} node by node; there are two ways:\n\
                 - upgrade it to {OLDEST_SERVED_VERSION}, and run `revoada upgrade finish` first;\n\
                 - or make a backup, stop all nodes, and start them with {VERSION}: that cannot be undone\n"
            ),
            (_, true, _) => format!("every node already runs {VERSION}\n"),
            _ if has_trusted => {
                format!("every trusted node already runs {VERSION}: `revoada upgrade status` shows the others\n")
            }
            (.., true) => {
                format!(
                    "the cluster can be upgraded to {VERSION} node by node: `revoada upgrade status` shows the first\n"
                )
            }
            (.., false) => format!("fix this before you upgrade to {VERSION}\n"),
        };
        Self {
            version: VERSION,
            upgraded,
            ready,
            needs_stop,
            verdict,
            warnings: if upgraded {
                Vec::new()
            } else {
                warnings(status, &checks, files)
            },
            checks,
        }
    }

    fn render(&self, device: OutputDevice) -> String {
        let mut text = table(&self.checks, device);
        for warning in &self.warnings {
            text.push_str(&format!("warning: {warning}\n"));
        }
        text + &self.verdict
    }
}

fn warnings(status: &ClusterStatus, checks: &[HealthCheck], files: &[NodeConfiguration]) -> Vec<String> {
    let mut warnings = Vec::new();
    if status.cluster.redundancy.voters_declared == 1 {
        warnings.push("a single node votes: clients wait while it restarts".to_owned());
    }
    if checks.iter().all(|check| check.name != BACKUP) {
        warnings.push("no backup was checked: make one with `revoada backup`".to_owned());
    }
    let is_read = |name: &String| files.iter().any(|(read, _)| read == name);
    let unread = status.nodes.iter().filter(|node| !is_read(&node.name)).count() + status.untrusted.len();
    if unread > 0 {
        let nodes = if unread == 1 { "node" } else { "nodes" };
        warnings.push(format!(
            "the configurations of {unread} {nodes} on other machines were not read: run this command there, too"
        ));
    }
    warnings
}

fn check(name: &str, problem: Option<String>, good: impl Into<String>) -> HealthCheck {
    HealthCheck {
        name: name.to_owned(),
        ok: problem.is_none(),
        detail: problem.unwrap_or_else(|| good.into()),
    }
}

fn is_below_oldest_served(status: &ClusterStatus) -> bool {
    status.cluster.feature_level < FeatureLevel::OLDEST_SERVED.number()
}

fn feature_level(status: &ClusterStatus) -> HealthCheck {
    let (level, oldest, newest) = (
        status.cluster.feature_level,
        FeatureLevel::OLDEST_SERVED,
        FeatureLevel::NEWEST,
    );
    let problem = if level > newest.number() {
        Some(format!("{VERSION} supports up to {newest}: use a newer version"))
    } else {
        is_below_oldest_served(status).then(|| format!("an upgrade node by node needs {oldest}"))
    };
    let problem = problem.map(|problem| format!("the cluster has feature level {level}, and {problem}"));
    check("feature-level", problem, format!("{level} of {newest}"))
}

/// Names the nodes that this version refuses. The feature level rises without the untrusted ones, so it does not reveal them.
fn old_nodes(status: &ClusterStatus) -> HealthCheck {
    let trusted = status.nodes.iter().map(|node| (&node.name, &node.version));
    let untrusted = status.untrusted.iter().map(|node| (&node.name, &node.version));
    let old: Vec<String> = trusted
        .chain(untrusted)
        .filter(|(_, version)| !version.is_empty() && is_too_old(version))
        .map(|(name, version)| format!("{name} ({version})"))
        .collect();
    let problem = (!old.is_empty()).then(|| {
        let old = old.join(", ");
        format!("{VERSION} refuses these nodes until they run {OLDEST_SERVED_VERSION} or newer: {old}")
    });
    check(
        "versions",
        problem,
        format!("no node is known to be older than {OLDEST_SERVED_VERSION}"),
    )
}

async fn read_network(context: &CommandContext) -> Result<NetworkSummary, CliError> {
    let request = NomadRequest::get(&["revoada", "network"]).with("namespace", "*");
    serde_json::from_value(api::call(context, &request).await?.body)
        .map_err(|error| CliError::because(ErrorKind::Unsupported, "cannot read the leader's answer", &error))
}

/// Names the replicas that the upgrade may restart. The cluster has no record of the version that has started a replica, but
/// an older one than [`OLDEST_SERVED_VERSION`] gave it no address.
fn restarted_replicas(network: &NetworkSummary) -> Option<String> {
    let without_address = network.allocations.iter().filter(|one| one.address.is_none());
    let names: Vec<String> = without_address
        .map(|one| format!("{}/{} on {}", one.namespace, one.name, one.node))
        .collect();
    (!names.is_empty()).then(|| {
        format!(
            "these replicas have no address, and those that a version before {OLDEST_SERVED_VERSION} has started restart \
             when their node gets {VERSION}: {}",
            names.join(", ")
        )
    })
}

/// Two upgrades at once would leave open to which version a node can go back.
fn former_upgrade(status: &ClusterStatus) -> HealthCheck {
    let is_mixed = status.nodes.iter().any(|node| node.version == VERSION);
    let problem = status
        .cluster
        .upgrade
        .as_ref()
        .filter(|_| !is_mixed)
        .map(|_| "the previous upgrade is not finished: run `revoada upgrade finish` first".to_owned());
    check("former-upgrade", problem, "finished")
}

/// Checks that this version can read the declaration with which the cluster runs.
async fn declaration_in_force(client: &Client) -> Result<HealthCheck, CliError> {
    let value = client.declaration().await?;
    let problem = match read_reported(&value) {
        Err(error) => Some(ErrorChain(&error).to_string()),
        Ok(read) => {
            let errors = read.findings.iter().filter(|finding| finding.is_error());
            let errors: Vec<String> = errors
                .map(|finding| format!("{}: {}", finding.path, finding.message))
                .collect();
            (!errors.is_empty()).then(|| errors.join("; "))
        }
    };
    Ok(check("declaration", problem, "this version can read it"))
}

/// The name of a node, and the reason why this version does not accept its configuration.
type NodeConfiguration = (String, Option<String>);

/// Reads the configurations of the nodes on this machine. Those on other machines cannot be read from here.
fn configurations(context: &CommandContext) -> Result<Vec<NodeConfiguration>, CliError> {
    if context.is_remote() {
        return Ok(Vec::new());
    }
    let files: Vec<PathBuf> = match context.local() {
        Ok(FoundLocalCluster { folder, record }) => record.nodes.iter().map(|node| folder.config(&node.name)).collect(),
        Err(_) => vec![context.machine()?.config()],
    };
    let read = files.iter().map(|file| match NodeConfig::load(file) {
        Ok(config) => (config.name, None),
        Err(error) => (file.display().to_string(), Some(ErrorChain(&error).to_string())),
    });
    Ok(read.collect())
}

fn configuration(files: &[NodeConfiguration]) -> HealthCheck {
    let problems: Vec<&str> = files.iter().filter_map(|(_, problem)| problem.as_deref()).collect();
    let names: Vec<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
    let problem = (!problems.is_empty()).then(|| problems.join("; "));
    check(
        "configuration",
        problem,
        format!("this version can read the configuration of {}", names.join(", ")),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::cluster::status::tests::{example, untrusted};

    #[test]
    fn a_check_names_what_it_has_not_read_and_who_will_wait() {
        let mut status = example();
        status.cluster.redundancy.voters_declared = 1;
        let files = vec![("node-1".to_owned(), None)];
        let checks = vec![configuration(&files)];
        let text = UpgradeReadiness::of(&status, checks.clone(), &files).render(OutputDevice::PLAIN);
        for part in [
            "the configuration of node-1",
            "clients wait",
            "no backup",
            "2 nodes on other machines",
            "can be upgraded",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        status
            .nodes
            .iter_mut()
            .for_each(|node| VERSION.clone_into(&mut node.version));
        let text = UpgradeReadiness::of(&status, checks, &files).render(OutputDevice::PLAIN);
        assert!(
            text.ends_with(&format!("every node already runs {VERSION}\n")),
            "{text}"
        );
        assert!(!text.contains("warning"), "{text}");
    }

    #[test]
    fn a_cluster_below_the_oldest_served_level_gets_both_ways() {
        let mut status = example();
        for (level, needs_stop) in [(0, true), (6, true), (7, false)] {
            status.cluster.feature_level = level;
            let readiness = UpgradeReadiness::of(&status, vec![feature_level(&status)], &[]);
            assert_eq!((readiness.needs_stop, readiness.ready), (needs_stop, !needs_stop));
            for way in ["upgrade it to 0.8.0", "stop all nodes"] {
                assert_eq!(readiness.verdict.contains(way), needs_stop, "{}", readiness.verdict);
            }
        }
    }

    #[test]
    fn the_nodes_that_this_version_refuses_are_named() {
        let mut status = example();
        status
            .nodes
            .iter_mut()
            .for_each(|node| node.version = "0.8.0".to_owned());
        status.untrusted = vec![untrusted("u-1", "0.8.0"), untrusted("u-2", "")];
        assert!(old_nodes(&status).ok);
        status.untrusted.push(untrusted("u-3", "0.7.0"));
        let found = old_nodes(&status);
        assert!(!found.ok && found.detail.ends_with("newer: u-3 (0.7.0)"), "{found:?}");
    }

    #[test]
    fn only_replicas_without_an_address_are_named_as_restarting() {
        let replica = |name: &str, address: Option<&str>| {
            serde_json::json!({
                "id": revoada_scheduler::WorkId(1), "namespace": "default", "name": name, "node": "node-1",
                "address": address, "networks": [], "phase": "ready",
            })
        };
        let warning = |allocations: &[serde_json::Value]| {
            let network = serde_json::json!({
                "range": "10.200.0.0/16", "capacity": 9, "used": 1, "services": [], "allocations": allocations,
                "problems": [],
            });
            restarted_replicas(&serde_json::from_value(network).unwrap())
        };
        let (new, old) = (replica("shop.web[0]", Some("10.200.0.2")), replica("shop.db[0]", None));
        assert_eq!(warning(std::slice::from_ref(&new)), None);
        let text = warning(&[new, old]).unwrap();
        assert!(text.ends_with(": default/shop.db[0] on node-1"), "{text}");
    }

    #[test]
    fn an_old_untrusted_node_needs_the_upgrade_and_a_newer_cluster_does_not() {
        let mut status = example();
        status
            .nodes
            .iter_mut()
            .for_each(|node| VERSION.clone_into(&mut node.version));
        status.untrusted = vec![untrusted("u-1", "0.1.0")];
        assert!(!UpgradeReadiness::of(&status, Vec::new(), &[]).upgraded);
        "99.0.0".clone_into(&mut status.nodes[0].version);
        let verdict = UpgradeReadiness::of(&status, Vec::new(), &[]).verdict;
        assert!(verdict.starts_with("nodes run 99.0.0, which is newer"), "{verdict}");
    }
}
