//! Finds the machine that has the data of a host path, before the first placement of a service that writes it.
//!
//! The leader asks the nodes when a job is submitted, and the submission brings their answers. The scheduler then refuses the job,
//! or claims the path where it has content, and that claim places the service as any other does. Rejected: asking at the placement,
//! which could only let the service wait, after its job has replaced the former version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use revoada_core::text::enumerated;
use serde::{Deserialize, Serialize};

use super::data_claims::{GroupData, NAMED_VOLUME, owner_of_claims, shared_volume, volumes_of};
use super::placement::GroupVolumes;
use crate::limits::{HOST_PATHS_MAX, JOB_ALLOCATIONS_MAX};
use crate::placement::constraints::resolve_target;
use crate::placement::ranking::NodeRanking;
use crate::{
    DataClaimKey, JobDocument, JobSpec, JobVersion, TaskGroup, WorkId, WorkNode, WorkNodeStatus, WorkRefused, WorkState,
};

/// The most nodes that a refusal names.
const NAMED_NODES_MAX: usize = 8;

/// What a node has at one of its paths.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HostPathState {
    /// Nothing, or folders without a file.
    Empty,
    /// A file, or a folder with files. The nodes that see the same one report the same identity.
    Content(String),
    /// A socket, a device, or a place in a network file system.
    Exempt,
    /// The node may not look there.
    Unreadable,
}

/// The answer of one node, by path.
pub type HostPathStates = BTreeMap<String, HostPathState>;

/// The answers of the nodes that have given one.
pub type HostPathAnswers = BTreeMap<WorkId, HostPathStates>;

/// The nodes that see the same data.
type MachineNodes<'a> = Vec<&'a WorkNode>;

/// Returns the paths that an instance writes on its node. Each dispatched job has its own data, and a group with a mirrored
/// volume may write only shared paths.
fn written_paths(job: &JobSpec, group: &TaskGroup, index: u32) -> BTreeSet<String> {
    let is_exempt = job.is_per_node(&group.name) || job.is_parameterized() || group.meta.mirrors.is_some();
    let mut paths = volumes_of(group, index);
    paths.retain(|entry| !is_exempt && entry.starts_with('/'));
    paths
}

/// The instances of a group that write the same paths, and of which none has a claim that keeps it on a node.
struct FirstPlacement<'a> {
    job: &'a JobSpec,
    group: &'a TaskGroup,
    indexes: Vec<u32>,
    /// The paths, with their variables.
    paths: BTreeSet<String>,
    /// The nodes that may run them, by name.
    nodes: Vec<Arc<WorkNode>>,
    /// The constraints do not allow all replicas on one node, so each machine's data is that of one replica.
    is_spread: bool,
}

impl FirstPlacement<'_> {
    /// Returns a path as a node would mount it; none if it has a variable that only the task knows.
    fn resolved(&self, path: &str, node: &WorkNode) -> Option<String> {
        let mut parts = path.split("${");
        let mut whole = parts.next()?.to_owned();
        for part in parts {
            let (name, rest) = part.split_once('}')?;
            match name {
                "NOMAD_NAMESPACE" => whole.push_str(&self.job.namespace),
                "NOMAD_JOB_ID" => whole.push_str(&self.job.id),
                "NOMAD_JOB_NAME" => whole.push_str(&self.job.name),
                "NOMAD_GROUP_NAME" => whole.push_str(&self.group.name),
                _ => whole.push_str(&resolve_target(&format!("${{{name}}}"), node)?),
            }
            whole.push_str(rest);
        }
        Some(whole)
    }

    /// Returns true if a path can be asked for, and no node declares it as shared.
    fn needs_answers(&self, path: &str) -> bool {
        self.nodes.iter().any(|node| self.resolved(path, node).is_some())
            && self.nodes.iter().all(|node| shared_volume(node, path).is_none())
    }

    /// Returns the answer of a node; none if it has given none.
    fn state_on(&self, answers: &HostPathAnswers, node: &WorkNode, path: &str) -> Option<HostPathState> {
        match self.resolved(path, node) {
            Some(path) => answers.get(&node.id)?.get(&path).cloned(),
            None => Some(HostPathState::Empty),
        }
    }

    /// Returns the machines to which the instances have to go; none if they may go anywhere.
    fn machines(&self, answers: &HostPathAnswers) -> Result<Vec<MachineNodes<'_>>, WorkRefused> {
        let trusted = || self.nodes.iter().map(|node| &**node).filter(|node| node.trusted);
        let is_exempt =
            |path: &String| trusted().any(|node| self.state_on(answers, node, path) == Some(HostPathState::Exempt));
        let (exempt, local): (Vec<String>, Vec<String>) = self.paths.iter().cloned().partition(is_exempt);
        let machines = self.machines_with_content(answers, &local)?;
        if !machines.is_empty() || exempt.is_empty() {
            return Ok(machines);
        }
        // A node that has not mounted the network file system would create an empty folder in its place.
        let sees_all = |node: &&WorkNode| {
            let mut states = exempt.iter().map(|path| self.state_on(answers, node, path));
            states.all(|state| matches!(state, Some(HostPathState::Exempt | HostPathState::Content(_))))
        };
        let seeing: MachineNodes<'_> = trusted().filter(sees_all).collect();
        Ok(if seeing.is_empty() || seeing.len() == self.nodes.len() {
            Vec::new()
        } else if self.is_spread {
            seeing.into_iter().map(|node| vec![node]).collect()
        } else {
            vec![seeing]
        })
    }

    /// Returns the machines on which one of these paths has content, unless the user has to decide.
    fn machines_with_content(
        &self,
        answers: &HostPathAnswers,
        paths: &[String],
    ) -> Result<Vec<MachineNodes<'_>>, WorkRefused> {
        let (mut by_content, mut silent) = (BTreeMap::<_, MachineNodes<'_>>::new(), Vec::new());
        for node in self.nodes.iter().map(|node| &**node) {
            let mut content = Vec::new();
            for path in paths {
                match self.state_on(answers, node, path) {
                    Some(HostPathState::Empty | HostPathState::Exempt) => {}
                    Some(HostPathState::Content(identity)) => content.push((path, identity)),
                    Some(HostPathState::Unreadable) => {
                        return Err(self.refusal(&format!(
                            "{} may not read {path}; give the node's user access to it, or rule the node out with {}",
                            node.name,
                            self.constraint("!=", &node.name)
                        )));
                    }
                    None => silent.push(node),
                }
            }
            if !content.is_empty() {
                by_content.entry(content).or_default().push(node);
            }
        }
        silent.dedup_by_key(|node| node.id);
        if let Some(first) = silent.first() {
            return Err(self.refusal(&format!(
                "there is no answer from {}, which may have that data; try again when all nodes are up, or rule out each \
                 that lacks the data, as with {}",
                names_of(&silent),
                self.constraint("!=", &first.name)
            )));
        }
        let mut machines: Vec<MachineNodes<'_>> = by_content.into_values().collect();
        machines.sort_by_key(|nodes| nodes[0].name.clone());
        if machines.len() > if self.is_spread { self.indexes.len() } else { 1 } {
            let firsts: Vec<&WorkNode> = machines.iter().map(|nodes| nodes[0]).collect();
            return Err(self.refusal(&format!(
                "several machines have data there ({}); choose the right one, as with {}",
                names_of(&firsts),
                self.constraint("==", &firsts[0].name)
            )));
        }
        // The word of an untrusted node attracts no work.
        let unproven = machines.iter().find(|nodes| nodes.iter().all(|node| !node.trusted));
        if let Some(nodes) = unproven.filter(|_| self.nodes.iter().any(|node| node.trusted)) {
            let name = &nodes[0].name;
            return Err(self.refusal(&format!(
                "the untrusted node {name} reports data there; choose it with {}, or rule it out with {}",
                self.constraint("==", name),
                self.constraint("!=", name)
            )));
        }
        Ok(machines)
    }

    fn refusal(&self, reason: &str) -> WorkRefused {
        let paths = enumerated(&Vec::from_iter(self.paths.iter().cloned()));
        WorkRefused::Invalid(format!(
            "{:?} writes {paths} on its node, and {reason}",
            self.group.name
        ))
    }

    /// Returns a constraint on the name of a node, in the terms of the job's file. The operator is `==` or `!=`.
    fn constraint(&self, operator: &str, node: &str) -> String {
        if self.job.is_from_compose() {
            format!("`deploy: {{ placement: {{ constraints: [\"node.hostname {operator} {node}\"] }} }}`")
        } else if !self.group.meta.is_pod {
            format!("the constraint `${{node.unique.name}} {operator} {node}`")
        } else if operator == "==" {
            format!("`nodeSelector: {{ kubernetes.io/hostname: {node} }}`")
        } else {
            format!("the nodeAffinity `{{ key: kubernetes.io/hostname, operator: NotIn, values: [{node}] }}`")
        }
    }

    fn key_of(&self, index: u32) -> DataClaimKey {
        DataClaimKey {
            job: owner_of_claims(self.job),
            group: self.group.name.clone(),
            index,
        }
    }
}

fn names_of(nodes: &[&WorkNode]) -> String {
    let mut names = Vec::from_iter(nodes.iter().take(NAMED_NODES_MAX).map(|node| node.name.clone()));
    names.extend((nodes.len() > NAMED_NODES_MAX).then(|| format!("{} more", nodes.len() - NAMED_NODES_MAX)));
    enumerated(&names)
}

impl WorkState {
    fn first_placements<'a>(&self, job: &'a JobDocument) -> Result<Vec<FirstPlacement<'a>>, WorkRefused> {
        let version = Arc::new(JobVersion {
            job: job.clone(),
            ..JobVersion::default()
        });
        let (mut placements, mut asked) = (Vec::new(), 0);
        for (position, group) in job.task_groups.iter().enumerate() {
            if written_paths(job, group, 0).is_empty() {
                continue;
            }
            // A group without replicas may be scaled up without another submission.
            let mut by_paths: BTreeMap<BTreeSet<String>, Vec<u32>> = BTreeMap::new();
            for index in 0..group.count.clamp(1, JOB_ALLOCATIONS_MAX) {
                by_paths
                    .entry(written_paths(job, group, index))
                    .or_default()
                    .push(index);
            }
            // A ranking draws from the state's random numbers.
            let mut ranking = NodeRanking::new(&mut self.clone(), Arc::clone(&version), position);
            let mut nodes = ranking.possible_nodes();
            nodes.sort_by(|one, other| one.name.cmp(&other.name));
            for (paths, indexes) in by_paths {
                let mut placement = FirstPlacement {
                    job,
                    group,
                    indexes,
                    paths: BTreeSet::new(),
                    nodes: nodes.clone(),
                    is_spread: ranking.separates_replicas(),
                };
                let is_bound = |index: &u32| {
                    let pin = self.own_pin(&placement.key_of(*index), &volumes_of(group, *index));
                    pin.is_some_and(|pin| pin.only_node().is_some())
                };
                if placement.indexes.iter().any(is_bound) {
                    continue;
                }
                placement.paths = paths.into_iter().filter(|path| placement.needs_answers(path)).collect();
                asked += placement.paths.len();
                if asked > HOST_PATHS_MAX {
                    return Err(WorkRefused::Invalid(format!(
                        "job {:?} writes more than {HOST_PATHS_MAX} new paths of its nodes; split it into several jobs",
                        job.id
                    )));
                }
                placements.extend((!placement.paths.is_empty()).then_some(placement));
            }
        }
        Ok(placements)
    }

    /// Returns the paths for which each node has to be asked before a job is submitted.
    pub fn host_path_questions(&self, job: &JobDocument) -> BTreeMap<WorkId, BTreeSet<String>> {
        let mut questions: BTreeMap<WorkId, BTreeSet<String>> = BTreeMap::new();
        // The submission is refused in both cases.
        let placements = self.first_placements(job).ok().filter(|_| !self.is_upgrading());
        for placement in placements.unwrap_or_default() {
            for node in placement
                .nodes
                .iter()
                .filter(|node| node.status == WorkNodeStatus::Ready)
            {
                let paths = placement.paths.iter().filter_map(|path| placement.resolved(path, node));
                questions.entry(node.id).or_default().extend(paths);
            }
        }
        questions
    }

    /// Returns the state with the claims that the submission of a job would make of these answers, for a plan.
    ///
    /// # Errors
    /// The submission would be refused for them.
    pub fn with_host_paths(&self, job: &JobDocument, answers: Option<&HostPathAnswers>) -> Result<Self, WorkRefused> {
        let mut trial = self.clone();
        trial.admit_host_paths(job, answers)?;
        Ok(trial)
    }

    /// Claims the paths of a job where they have content, or refuses the job if the answers leave that open.
    pub(crate) fn admit_host_paths(
        &mut self,
        job: &JobDocument,
        answers: Option<&HostPathAnswers>,
    ) -> Result<(), WorkRefused> {
        let Some(answers) = answers else {
            return Ok(());
        };
        for placement in self.first_placements(job)? {
            self.require_finished_upgrade("the first start of a service with a writable host path")?;
            let machines = placement.machines(answers)?;
            for (at, index) in placement.indexes.iter().enumerate() {
                if let Some(machine) = machines.get(if placement.is_spread { at } else { 0 }) {
                    self.claim_content(&placement, *index, machine);
                }
            }
        }
        Ok(())
    }

    /// Claims the paths of an instance on one of a machine's nodes.
    fn claim_content(&mut self, placement: &FirstPlacement<'_>, index: u32, machine: &[&WorkNode]) {
        let (job, group, key) = (placement.job, placement.group, placement.key_of(index));
        let mut data = GroupData::new(self, job, group);
        let claimed = data.pin(self, group, index);
        let pin = GroupVolumes::new(self, job, group).pin(self, &data, group, index, claimed);
        let with_volumes = pin.and_then(|pin| pin.only_node());
        let best = machine.iter().min_by_key(|node| {
            let has_engine = node
                .fingerprint
                .drivers
                .get("docker")
                .is_some_and(|engine| engine.healthy);
            let has_job = self.claims_of(&key.job).any(|claim| claim.node == node.id);
            let is_elsewhere = with_volumes != Some(node.id);
            (is_elsewhere, !node.trusted, !node.is_open(), !has_engine, !has_job)
        });
        let Some(node) = best else {
            return;
        };
        // Another group may be placed first, and has to create their common volumes there too.
        let is_new_and_common = |entry: &String| {
            let name = entry.strip_prefix(NAMED_VOLUME);
            data.is_tied
                && data.named.contains(entry)
                && name.is_some_and(|name| self.volumes_named(&job.namespace, name).next().is_none())
        };
        let mut entries = volumes_of(group, index);
        entries.retain(|entry| placement.paths.contains(entry) || is_new_and_common(entry));
        self.put_claim(key, node, &entries, false);
        self.memory.mark_blocked();
    }
}
