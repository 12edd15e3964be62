//! Keeps the services of a Compose file together that exchange files through a path of their node.
//!
//! Two services are tied if one writes a path, and the other mounts that path, a part of it or a folder above it. A service
//! without a claim of its own goes where a tied one has its claim, or else where one runs: a reader makes no claim.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use revoada_core::text::shell_word;
use serde_json::Value;

use super::system_paths::{may_hold_data, normalized};
use crate::{DEFAULT_NAMESPACE, DataClaim, JobSpec, NamespacedName, TaskGroup, WorkId, WorkNode, WorkState};

struct MountedPath {
    path: PathBuf,
    is_written: bool,
}

impl MountedPath {
    /// Returns none for a path that holds no data of a job.
    fn new(source: &str, is_written: bool) -> Option<Self> {
        let path = normalized(source);
        (path.is_absolute() && may_hold_data(source)).then_some(Self { path, is_written })
    }

    /// Returns the part that two mounts have in common, if one of them writes it.
    fn exchanged_with<'a>(&'a self, other: &'a Self) -> Option<&'a Path> {
        let inner = [(self, other), (other, self)]
            .into_iter()
            .find(|(inner, outer)| inner.path.starts_with(&outer.path));
        let (inner, _) = inner.filter(|_| self.is_written || other.is_written)?;
        Some(&inner.path)
    }
}

struct ServiceMounts {
    group: String,
    paths: Vec<MountedPath>,
    /// The named volumes that all its replicas have in common.
    volumes: BTreeSet<String>,
}

impl ServiceMounts {
    fn of(group: &TaskGroup) -> Self {
        let items = |option| {
            let lists = group.tasks.iter().filter_map(move |task| task.config.get(option));
            lists.filter_map(Value::as_array).flatten()
        };
        let bind = |bind: &Value| {
            let (source, rest) = bind.as_str()?.split_once(':')?;
            MountedPath::new(source, !rest.split([':', ',']).skip(1).any(|option| option == "ro"))
        };
        let mut paths: Vec<MountedPath> = items("volumes").filter_map(bind).collect();
        let mut volumes = BTreeSet::new();
        for mount in items("mount") {
            match (mount["type"].as_str(), mount["source"].as_str()) {
                (Some("bind"), Some(source)) => paths.extend(MountedPath::new(source, mount["readonly"] != true)),
                (Some("volume"), Some(name)) if !name.contains("${NOMAD_ALLOC_INDEX}") => {
                    volumes.insert(name.to_owned());
                }
                _ => {}
            }
        }
        let group = group.name.clone();
        Self { group, paths, volumes }
    }

    /// Returns a path that ties two services to `node`. One that the node declares as shared does not.
    fn exchanged_with<'a>(&'a self, other: &'a Self, node: Option<&WorkNode>) -> Option<&'a Path> {
        let declared = || node.into_iter().flat_map(|node| node.fingerprint.volumes.values());
        let is_shared = |path: &Path| {
            declared().any(|volume| volume.shared && volume.path.starts_with('/') && path.starts_with(&volume.path))
        };
        let pairs = (self.paths.iter()).flat_map(|own| other.paths.iter().map(move |other| (own, other)));
        let mut exchanged = pairs.filter_map(|(own, other)| own.exchanged_with(other));
        exchanged.find(|path| !is_shared(path))
    }
}

/// Services that have to run on one node.
struct TiedServices<'a> {
    groups: BTreeSet<&'a str>,
    /// One of the paths that tie them.
    path: &'a Path,
}

/// The node on which a service has to join another one.
pub(crate) struct CompanionNode {
    pub node: WorkId,
    /// The reason why the service waits if it cannot run there, with the remedy.
    pub sentence: String,
}

/// The mounts of all services of a job, as one of them sees them.
pub(crate) struct HostPathTies {
    job: NamespacedName,
    /// The own service is the first. Empty if it is tied to none.
    services: Vec<ServiceMounts>,
}

impl HostPathTies {
    pub fn new(job: &JobSpec, group: &TaskGroup) -> Self {
        let mut ties = Self {
            job: job.key(),
            services: Vec::new(),
        };
        if job.is_from_compose() {
            let others = job.task_groups.iter().filter(|other| other.name != group.name);
            ties.services = std::iter::once(group).chain(others).map(ServiceMounts::of).collect();
            if ties.tied(None).is_none() {
                ties.services.clear();
            }
        }
        ties
    }

    /// Returns the services that are tied to this one on `node`, also through others and their named volumes; none unless
    /// a path is among the ties.
    fn tied(&self, node: Option<&WorkNode>) -> Option<TiedServices<'_>> {
        let (own, others) = self.services.split_first()?;
        let (mut ahead, mut rest) = (vec![own], Vec::from_iter(others));
        let (mut groups, mut path) = (BTreeSet::new(), None);
        while let Some(service) = ahead.pop() {
            groups.insert(service.group.as_str());
            rest.retain(|&other| {
                let exchanged = service.exchanged_with(other, node);
                path = path.or(exchanged);
                let is_tied = exchanged.is_some() || !service.volumes.is_disjoint(&other.volumes);
                ahead.extend(is_tied.then_some(other));
                !is_tied
            });
        }
        Some(TiedServices { groups, path: path? })
    }

    /// Returns the node for an instance that has no claim to follow; none if it is free, or the first to be placed.
    pub fn companion(&self, state: &WorkState, index: u32) -> Option<CompanionNode> {
        let (own, anywhere) = (&self.services.first()?.group, self.tied(None)?);
        let is_other = |group: &str, at: u32| anywhere.groups.contains(group) && (group != own || at != index);
        let claims = state.claims_of(&self.job);
        let mut claims: Vec<DataClaim> = claims
            .filter(|claim| is_other(claim.group_name(), claim.key.index))
            .filter_map(|claim| state.mounted_part(claim))
            .collect();
        let has_path = |claim: &DataClaim| claim.volumes.iter().any(|volume| anywhere.path.starts_with(volume));
        claims.sort_by_key(|claim| (claim.provisional, !has_path(claim)));
        let claimed = claims
            .iter()
            .map(|one| (&one.key.group, one.node, &one.node_name, true));
        // Allocations on a node that drains or is down are about to leave it, and bind nobody.
        let is_open = |node: &WorkId| state.get::<WorkNode>(node).is_some_and(|node| node.is_open());
        let running = state.allocations_of_job(&self.job);
        let running = running.filter(|one| one.is_live() && is_other(&one.group, one.index) && is_open(&one.node));
        let running = running.map(|one| (&one.group, one.node, &one.node_name, false));
        claimed.chain(running).find_map(|(group, node, node_name, is_claim)| {
            let tied = self.tied(state.get::<WorkNode>(&node).map(|node| &**node))?;
            let path = tied.path.display();
            let mut sentence = format!(
                "waits for node {node_name}, to run beside {group}: services that share the host path {path} run on one \
                 node; make room there, or declare that path as `shared` on the nodes"
            );
            if is_claim {
                sentence += &format!("; to start without its data, run: {}", self.release_command(group, node));
            }
            (tied.groups.contains(group.as_str())).then_some(CompanionNode { node, sentence })
        })
    }

    fn release_command(&self, group: &str, node: WorkId) -> String {
        let mut command = format!("revoada job release-data {}", shell_word(&self.job.name));
        if self.job.namespace != DEFAULT_NAMESPACE {
            command += &format!(" -n {}", shell_word(&self.job.namespace));
        }
        format!("{command} --group {} --node {node}", shell_word(group))
    }
}
