//! The second half of a node's start: gossip, the backend, and the work of its member.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use revoada_core::FeatureLevel;
use revoada_core::declaration::BackendKind;
use revoada_core::keyspace::KeyspaceView;
use revoada_mesh::keyspace::RaftKeyspace;
use revoada_mesh::membership::{Gossip, GossipConfig, NodeFacts};
use revoada_node::VERSION;
use revoada_node::hooks::{BackupReports, RoomCheck, SupervisedComponents};
use revoada_node::member::{MemberDependencies, ResourceUsage, WorkingMember, judgement};
use revoada_store::access::AccessControl;
use revoada_store::audit::AuditTrail;
use revoada_store::{Keyspace, StoreBackend};

use super::backend::{self, KeptMemory, NodeBackend};
use super::opened::OpenedNode;
use super::{NodeStartReason, start_log, trial};
use crate::boot::BootError;
use crate::options::NodeOptions;
#[cfg(feature = "content")]
use crate::program_upgrade::is_on_trial;
use crate::{access, addresses, login_secret, process_metrics, snapshot_folder};

/// The parts of a node that its subsystems and its APIs build on.
pub(super) struct WorkingNode {
    /// The member. Its tasks include those of the host, and do not run yet.
    pub member: WorkingMember,
    pub gossip: Arc<Gossip>,
    pub keyspace: Arc<RaftKeyspace>,
    /// The resources, for the APIs, which record their callers themselves.
    pub resources: Arc<dyn StoreBackend>,
    /// The resources, for the node itself and the program that embeds it.
    pub store: Arc<dyn StoreBackend>,
    pub backend_routes: axum::Router,
    pub access: AccessControl,
    pub audit: AuditTrail,
    /// The text of `/metrics`.
    pub metrics: Arc<dyn Fn() -> String + Send + Sync>,
    pub components: SupervisedComponents,
}

impl WorkingNode {
    pub async fn start(
        options: &NodeOptions,
        node: &OpenedNode,
        reason: &NodeStartReason,
        memory: &KeptMemory,
    ) -> Result<Self, BootError> {
        let (config, cluster_file, consensus) = (&options.config, &node.cluster_file, node.member.consensus());
        start_log::starts(config, cluster_file);
        // With the addresses that it remembers, it may know better than with its seeds alone.
        addresses::announce_if_changed(&node.addresses, &node.member);
        let facts = first_facts(options, node, reason);
        let gossip = start_gossip(node, facts.clone()).await?;
        let keyspace = Arc::new(RaftKeyspace::new(consensus.clone(), options.entropy.clone()));
        let NodeBackend {
            plain,
            store,
            routes,
            audit,
        } = backend::open(options, cluster_file, keyspace.clone(), memory).await?;

        let backups = snapshot_folder::of(config, cluster_file, node.start.started_ms);
        let (faces, bounds, components) = (options.faces.clone(), node.etcd_bounds, SupervisedComponents::default());
        let room = move |keys: &KeyspaceView| faces.room(&bounds, keys);
        let mut member = node.member.work(MemberDependencies {
            view: gossip.view(),
            facts,
            announcer: gossip.clone(),
            measure: measures(&config.folder),
            store: store.clone(),
            recovery: reason.recovery(),
            backups: backups.clone().map(|backups| backups as Arc<dyn BackupReports>),
            programs: components.clone(),
            bounds_history: options.faces.bounds_history(&bounds),
            room: node.serves_etcd.then(|| Arc::new(room) as RoomCheck),
            check_declaration: trial::check(options, cluster_file.declaration(), plain.clone()),
            raises_level: !is_on_trial(&config.folder),
        });
        let access = access::open(options, keyspace.clone(), member.api_token.clone());
        let store = access.in_snapshots_of(store);

        let tasks = &mut member.tasks;
        tasks.push(Box::pin(addresses::watch(node.addresses.clone(), node.member.clone())));
        tasks.push(Box::pin(login_secret::keep(consensus.clone(), options.entropy.clone())));
        tasks.push(Box::pin(start_log::joins(config.name.clone(), member.admin.clone())));
        tasks.push(Box::pin(access.clone().keep()));
        if let Some(backups) = backups {
            let is_replicated = cluster_file.declaration().backend().kind() == BackendKind::Openraft;
            let replica = is_replicated.then(|| keyspace.clone() as Arc<dyn Keyspace>);
            let keep =
                snapshot_folder::keep_while_replicated(backups, store.clone(), replica, options.clock_ms.clone());
            tasks.push(Box::pin(keep));
        }
        let of_member = member.metrics.clone();
        Ok(Self {
            member,
            gossip,
            keyspace,
            resources: plain,
            store,
            backend_routes: routes,
            audit: AuditTrail::new(audit, &access),
            access,
            metrics: Arc::new(move || process_metrics::text() + &of_member()),
            components,
        })
    }
}

#[cfg(not(feature = "content"))]
const fn is_on_trial(_folder: &Path) -> bool {
    false
}

/// Returns what the node first reports about itself.
fn first_facts(options: &NodeOptions, node: &OpenedNode, reason: &NodeStartReason) -> NodeFacts {
    let (config, member) = (&options.config, &node.member);
    let is_planned = *reason == NodeStartReason::Planned;
    let site = config.site(node.cluster_file.initial_members().get(&node.me));
    let etcd_url = config
        .etcd
        .as_ref()
        .map(|etcd| etcd.url_on(member.address().get().ip()));
    NodeFacts {
        name: config.name.clone(),
        version: VERSION.to_owned(),
        feature_level: FeatureLevel::NEWEST.number(),
        pid: std::process::id(),
        started_ms: node.start.started_ms,
        zone: site.zone.unwrap_or_default().to_owned(),
        rack: site.rack.unwrap_or_default().to_owned(),
        by_operator: config.operator || is_planned,
        restarted_itself: is_planned && !config.operator,
        etcd_url: etcd_url.unwrap_or_default(),
        https: config.https_address(),
        address: Some(member.address().announced()),
        ..NodeFacts::default()
    }
}

async fn start_gossip(node: &OpenedNode, facts: NodeFacts) -> Result<Arc<Gossip>, BootError> {
    let config = GossipConfig {
        id: node.me,
        generation: node.start.generation,
        address: node.member.address().get(),
        cluster: node.cluster_file.digest(),
        seeds: node.addresses.found(),
        judgement: judgement(&node.cluster_file),
    };
    let gossip = Gossip::start(config, node.transport.clone(), node.member.book().clone(), facts);
    gossip.await.map(Arc::new).map_err(BootError::Gossip)
}

/// Measures this process, and the fuller one of the disks that hold a node's folder and its log.
fn measures(folder: &Path) -> Arc<dyn Fn() -> ResourceUsage + Send + Sync> {
    let folders = [folder.to_owned(), folder.join("log")];
    Arc::new(move || {
        let disks = folders.iter().filter_map(|folder| rustix::fs::statvfs(folder).ok());
        ResourceUsage {
            resident_bytes: resident_bytes(),
            disk_free_bytes: disks.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)).min(),
        }
    })
}

/// Returns the resident memory of this process (proc(5), `statm`); 0 if unknown.
fn resident_bytes() -> u64 {
    let pages = fs::read_to_string("/proc/self/statm")
        .ok()
        .and_then(|text| text.split_whitespace().nth(1)?.parse::<u64>().ok());
    pages.unwrap_or(0) * rustix::param::page_size() as u64
}
