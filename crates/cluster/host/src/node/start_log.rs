//! The lines that a node logs when it starts: what it is, its addresses, its cluster, its role, and that it is ready.
//!
//! They have a target of their own, so that they are logged at a level that hides everything else that went well.
//! Rejected: a line where each fact is known. Nobody finds five lines among those of the libraries.

use std::sync::Arc;
use std::time::Duration;

use revoada_core::Role;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::{ClusterDeclaration, DeclarationFinding, FaceKind};
use revoada_net::backoff::Backoff;
use revoada_node::VERSION;
use revoada_store::ClusterAdmin;
use revoada_store::admin::{NodeStatus, QuorumState};

use crate::config::{EtcdApiConfig, NodeConfig, RegistryConfig};
use crate::web_origin::WebOrigin;

/// Target of these lines, for filters of the log.
pub const START_LOG_TARGET: &str = "revoada::start";

/// First and longest pause between two checks that the node takes part in its cluster.
const START_POLL_MIN: Duration = Duration::from_millis(250);
const START_POLL_MAX: Duration = Duration::from_secs(4);

/// Logs the identity and the addresses of a node that starts, and what it does not do of its declaration.
pub(super) fn starts(config: &NodeConfig, cluster_file: &ClusterFile) {
    let cluster = cluster_file.declaration().name();
    let digest = cluster_file.digest().short();
    tracing::info!(
        target: START_LOG_TARGET,
        "{} of the cluster {cluster} ({digest}) starts, revoada {VERSION}",
        config.name
    );
    let https = config
        .http
        .as_ref()
        .map(|http| format!("https://{} (API)", http.listen));
    let etcd = config
        .etcd
        .as_ref()
        .map(|etcd| format!("{} (etcd)", EtcdApiConfig::url(etcd)));
    let control = format!("{} (this machine)", config.control_socket().display());
    let others: Vec<String> = [https, etcd, Some(control)].into_iter().flatten().collect();
    tracing::info!(
        target: START_LOG_TARGET,
        "listens on {} (other nodes), {}",
        config.listen,
        others.join(", ")
    );
    for warning in ineffective(config, cluster_file.declaration()) {
        tracing::warn!(target: START_LOG_TARGET, "{warning}");
    }
}

/// Describes the settings that do not work as written on a trusted node. None is an error: existing nodes have to start.
fn ineffective(config: &NodeConfig, declaration: &ClusterDeclaration) -> Vec<String> {
    let describe = |finding: &DeclarationFinding| {
        let (path, message, remedy) = (&finding.path, &finding.message, &finding.remedy);
        format!("the declaration's {path} has no effect: {message}; {remedy}")
    };
    let face = declaration.face().kind();
    let advertised = config.etcd.as_ref().and_then(|etcd| etcd.advertise.as_deref());
    let registry = config.registry.as_ref().and_then(RegistryConfig::address);
    let others = [
        (
            declaration.audit() && face == FaceKind::Etcd,
            "the audit log does not record requests to the etcd API",
        ),
        (
            config.jobs.is_some() && face != FaceKind::Nomad,
            "the section `jobs` of the configuration has no effect: the cluster does not declare the API nomad",
        ),
        (
            config.backup.as_ref().is_some_and(|backup| backup.keep == 0),
            "`backup.keep` is 0: this node keeps its newest backup, and deletes all others",
        ),
        (
            advertised.is_some_and(|url| WebOrigin::parse(url).is_none()),
            "`etcd.advertise` is not a URL such as https://HOST:2379: clients that get it from the member list may not \
             reach this node",
        ),
        (
            registry.is_some_and(|address| address.port() == 0),
            "`registry.port` is 0, so the registry listens on a random port: set the same port on all machines, or \
             `registry.enabled: false`",
        ),
    ];
    let others = others.into_iter().filter(|(applies, _)| *applies);
    let others = others.map(|(_, warning)| warning.to_owned());
    declaration.not_served().map(describe).chain(others).collect()
}

/// Logs that an untrusted node starts, and the sections of its configuration on which it does not act. `http` is not among
/// them, because `join` always writes it.
pub(super) fn starts_untrusted(config: &NodeConfig) {
    tracing::info!(
        target: START_LOG_TARGET,
        "{} starts as an untrusted node, which only runs workloads, revoada {VERSION}",
        config.name
    );
    let sections = [
        ("backup", config.backup.is_some()),
        ("etcd", config.etcd.is_some()),
        ("kubernetes", config.kubernetes.is_some()),
    ];
    for (section, _) in sections.into_iter().filter(|(_, is_set)| *is_set) {
        tracing::warn!(target: START_LOG_TARGET, "the section `{section}` has no effect on an untrusted node");
    }
}

/// Waits until the node takes part in its cluster, and logs who leads, its role, and that it is ready.
pub(super) async fn joins(name: String, admin: Arc<dyn ClusterAdmin>) {
    let mut pause = Backoff::new(START_POLL_MIN, START_POLL_MAX);
    let (leader, me) = loop {
        if let Ok(status) = admin.status().await
            && status.cluster.state == QuorumState::Formed
            && let Some(leader) = status.cluster.leader
            && let Some(me) = status.nodes.into_iter().find(|node| node.name == name)
            && me.role != Role::Bootstrap
        {
            break (leader, me);
        }
        pause.wait().await;
    };
    match me.leader {
        true => tracing::info!(target: START_LOG_TARGET, "leads the cluster"),
        false => tracing::info!(target: START_LOG_TARGET, "joined the cluster, which {leader} leads"),
    }
    tracing::info!(target: START_LOG_TARGET, "role: {} ({})", me.role.name(), part(&me));
    tracing::info!(target: START_LOG_TARGET, "ready");
}

const fn part(node: &NodeStatus) -> &'static str {
    match (node.voter, node.learner) {
        (true, _) => "votes and stores the data",
        (false, true) => "stores the data, and can replace a voter",
        (false, false) => "forwards requests",
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::declaration::prescribed_for;

    use super::*;

    fn warnings(sections: &str) -> Vec<String> {
        let text = format!("name: a\nfolder: a\ngenesis: cluster.json\nlisten: 127.0.0.1:1\n{sections}");
        let declaration = ClusterDeclaration::validate(prescribed_for("solo", 1).unwrap()).unwrap();
        ineffective(&serde_saphyr::from_str(&text).unwrap(), &declaration)
    }

    #[test]
    fn an_address_that_clients_cannot_use_causes_a_warning() {
        let etcd = |url: &str| format!("etcd: {{ listen: '127.0.0.1:2', advertise: '{url}' }}");
        for (sections, field) in [
            (etcd("db-1:2379"), "`etcd.advertise`"),
            (etcd(""), "`etcd.advertise`"),
            ("registry: { port: 0 }".to_owned(), "`registry.port`"),
        ] {
            let found = warnings(&sections);
            assert!(matches!(&found[..], [one] if one.starts_with(field)), "{found:?}");
        }
        let usable = [etcd("https://db-1:2379"), etcd("http://[fd00::1]:2379")];
        for sections in usable
            .iter()
            .map(String::as_str)
            .chain(["", "registry: { enabled: false, port: 0 }"])
        {
            assert_eq!(warnings(sections), [""; 0], "{sections}");
        }
    }
}
