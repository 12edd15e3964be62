//! The components that a role runs: the programs that an API needs on the control plane, and when each of them should
//! run on which node.
//!
//! A committed role is a promise that its components run, and nothing else starts or stops them. A node compares what
//! it runs with what it should run, again and again, and so does the same after a promotion, a restart or a change of
//! leader. A promotion starts the components while the membership change is still under way; a node that loses the role
//! keeps them running until its successors' are ready, so that the API is served without a gap.
//!
//! Rejected: commands from the leader to start and stop components. A leader that fails between the two would leave
//! both undone, and the next one would have to ask every node what it runs.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use revoada_attest::NodeId;
use serde::{Deserialize, Serialize};

use crate::declaration::FaceKind;
use crate::limits;
use crate::roles::{NodeRecord, Roles};

#[cfg(test)]
mod tests;

/// A component of the control plane: a program that revoada starts and supervises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ControlPlaneComponent {
    /// Its name, which is also the file name of the program.
    pub program: &'static str,
    /// The component that it depends on: it starts once that one is ready on any node.
    pub needs: Option<&'static str>,
}

/// The server of the Kubernetes API.
pub const KUBE_APISERVER: &str = "kube-apiserver";
/// The controllers of Kubernetes.
pub const KUBE_CONTROLLER_MANAGER: &str = "kube-controller-manager";
/// The scheduler of Kubernetes.
pub const KUBE_SCHEDULER: &str = "kube-scheduler";

/// Returns the control-plane components of a cluster with this API, in the order in which they start.
pub const fn payloads(face: FaceKind) -> &'static [ControlPlaneComponent] {
    const KUBERNETES: &[ControlPlaneComponent] = &[
        ControlPlaneComponent {
            program: KUBE_APISERVER,
            needs: None,
        },
        ControlPlaneComponent {
            program: KUBE_CONTROLLER_MANAGER,
            needs: Some(KUBE_APISERVER),
        },
        ControlPlaneComponent {
            program: KUBE_SCHEDULER,
            needs: Some(KUBE_APISERVER),
        },
    ];
    match face {
        FaceKind::Kubernetes => KUBERNETES,
        FaceKind::Nomad | FaceKind::Systemd | FaceKind::PureRaft | FaceKind::BareMetalSupervisor | FaceKind::Etcd => {
            &[]
        }
    }
}

/// Returns how long a node that left the control plane still needs the cluster's data, for those of its components that
/// run until their successors are ready.
pub const fn lingers(face: FaceKind) -> Duration {
    if payloads(face).is_empty() {
        return Duration::ZERO;
    }
    limits::COMPONENTS_KEPT_MAX.saturating_add(limits::COMPONENT_STOP_MAX)
}

/// The state of a component on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProgramState {
    /// It runs, and is not ready.
    NotReady,
    /// It runs, and its readiness probe succeeds.
    Ready,
    /// It does not run: it exited or could not be started, and is being retried.
    Failing,
    /// It was asked to exit.
    Stopping,
    /// It is not needed here now, but could not be started if it were.
    Missing,
    /// It does not run here and is not needed.
    Unused,
}

impl ProgramState {
    /// The name used in every output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NotReady => "not-ready",
            Self::Ready => "ready",
            Self::Failing => "failing",
            Self::Stopping => "stopping",
            Self::Missing => "missing",
            Self::Unused => "unused",
        }
    }
}

impl fmt::Display for ProgramState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// A component's state as its node reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramSeen {
    /// Its name.
    pub name: String,
    /// Its state.
    pub state: ProgramState,
    /// Time of its last change of state, in milliseconds since 1970 by the node's clock.
    pub since_ms: u64,
    /// The address on which it accepts connections from other nodes, as `IP:PORT`; empty if there is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub address: String,
    /// The version that runs; empty while it is not known.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// The version that its node would start now, if that is another build or has other settings; empty if nothing has
    /// changed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub next: String,
    /// The reason why it is not ready, or what would prevent a restart; empty if nothing is wrong.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// Its newest exit that its node did not ask for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_exit: Option<ProgramExit>,
}

/// An exit of a component that its node did not ask for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramExit {
    /// Its time, in milliseconds since 1970 by the node's clock.
    pub at_ms: u64,
    /// The reason, for people.
    pub why: String,
}

impl ProgramSeen {
    /// An update is due: its node would now start another build, or the same one with other settings.
    pub fn is_outdated(&self) -> bool {
        !self.next.is_empty()
    }

    /// It runs, or should run.
    pub fn is_wanted(&self) -> bool {
        !matches!(self.state, ProgramState::Missing | ProgramState::Unused)
    }

    /// It restarts as soon as it is its node's turn. An outdated component that works, but waits for an operator, gives
    /// the reason in `detail`; it takes no turn, and no other node waits for it.
    pub fn takes_its_turn(&self) -> bool {
        self.is_outdated() && (self.state != ProgramState::Ready || self.detail.is_empty())
    }
}

/// Reports whether a node with these components lacks one that it would need on the control plane.
pub fn lacks_any(programs: &[ProgramSeen]) -> bool {
    programs.iter().any(|seen| seen.state == ProgramState::Missing)
}

/// Reports whether a node has those components ready that the others depend on.
pub fn serves(payloads: &[ControlPlaneComponent], programs: &[ProgramSeen]) -> bool {
    let mut first = payloads.iter().filter(|payload| payload.needs.is_none());
    first.all(|payload| is_ready(programs, payload))
}

fn is_ready(programs: &[ProgramSeen], payload: &ControlPlaneComponent) -> bool {
    let mut programs = programs.iter();
    programs.any(|seen| seen.name == payload.program && seen.state == ProgramState::Ready)
}

/// Encodes the state of a node's components as one string for the other nodes.
pub fn to_text(programs: &[ProgramSeen]) -> String {
    if programs.is_empty() {
        return String::new();
    }
    serde_json::to_string(programs).unwrap_or_default()
}

/// Decodes a string of [`to_text`]. It skips components with values that only a newer version supports, and returns
/// none if the string is invalid.
pub fn from_text(text: &str) -> Vec<ProgramSeen> {
    let values: Vec<serde_json::Value> = serde_json::from_str(text).unwrap_or_default();
    let known = values.into_iter().filter_map(|seen| serde_json::from_value(seen).ok());
    known.collect()
}

/// The state of a node's knowledge of its own role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoleKnowledge {
    /// It has not received the committed log since its start, so its roles may be outdated.
    Old,
    /// It has received the committed log and still receives new entries.
    Current,
    /// The other nodes no longer send it the log: whatever its role was, it is not a voter.
    LeftOut,
}

/// The observations from which a node decides what it should run.
#[derive(Debug, Clone, Copy)]
pub struct ComponentObservations<'a> {
    /// This node.
    pub me: NodeId,
    /// The roles as this node has them.
    pub roles: &'a Roles,
    /// The freshness of the roles.
    pub knowledge: RoleKnowledge,
    /// The components that each living node reports, this one included.
    pub programs: &'a BTreeMap<NodeId, Vec<ProgramSeen>>,
    /// Time since this node left the control plane; zero while it is part of it.
    pub released: Duration,
}

/// The action that a node takes for a component.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ComponentAction {
    /// It keeps running or is started.
    Runs,
    /// It is started once the component that it depends on is ready.
    Waits,
    /// It is stopped and started again with its current version and settings.
    Restarts,
    /// It stays stopped or is stopped.
    Stops,
}

/// Decides for each component what the observing node should do with it.
pub fn wanted(
    payloads: &[ControlPlaneComponent],
    sight: &ComponentObservations<'_>,
) -> BTreeMap<&'static str, ComponentAction> {
    let of_payload = |payload: &ControlPlaneComponent| (payload.program, sight.wanted(payload, payloads));
    payloads.iter().map(of_payload).collect()
}

impl ComponentObservations<'_> {
    fn wanted(&self, payload: &ControlPlaneComponent, all: &[ControlPlaneComponent]) -> ComponentAction {
        let runs = self.here(payload.program).is_some();
        if self.is_control_plane() {
            return match payload.needs {
                Some(needed) if !runs && !self.is_ready_somewhere(needed) => ComponentAction::Waits,
                needed if self.is_next(payload.program, needed.as_slice()) && self.is_everywhere(payload.program) => {
                    ComponentAction::Restarts
                }
                _ => ComponentAction::Runs,
            };
        }
        if !runs {
            return ComponentAction::Stops;
        }
        let is_needed =
            |other: &ControlPlaneComponent| other.needs == Some(payload.program) && self.here(other.program).is_some();
        // A component stops after those here that depend on it.
        if self.may_stop(all) && !all.iter().any(is_needed) {
            ComponentAction::Stops
        } else {
            ComponentAction::Runs
        }
    }

    /// Decides whether it is this node's turn to restart an outdated component. The components in `behind` are updated
    /// on all nodes first; then the nodes follow one after the other, while the component is ready on the others. One
    /// that is not ready itself need not wait.
    pub fn is_next(&self, program: &str, behind: &[&str]) -> bool {
        let Some(here) = self.here(program).filter(|seen| seen.takes_its_turn()) else {
            return false;
        };
        let of_all = self.programs.iter();
        let mut all = of_all.flat_map(|(node, programs)| programs.iter().map(move |seen| (*node, seen)));
        let leaves_the_turn = |(node, seen): (NodeId, &ProgramSeen)| {
            let is_ready = seen.state == ProgramState::Ready;
            if behind.contains(&seen.name.as_str()) {
                is_ready && !seen.is_outdated()
            } else {
                seen.name != program || node == self.me || is_ready && (!seen.takes_its_turn() || self.me < node)
            }
        };
        here.state != ProgramState::Ready || all.all(leaves_the_turn)
    }

    /// Checks that every living node of the control plane runs a component. One that is between its exit and its next
    /// start is not listed.
    fn is_everywhere(&self, program: &str) -> bool {
        let voters = self.roles.members().filter(|record| record.is_voter());
        let mut living = voters.filter_map(|record| self.programs.get(&record.id));
        living.all(|programs| programs.iter().any(|seen| seen.name == program))
    }

    fn is_control_plane(&self) -> bool {
        self.knowledge == RoleKnowledge::Current && self.roles.get(&self.me).is_some_and(NodeRecord::is_voter)
    }

    /// Allows a node that left the control plane to stop its components once those of its successors are ready or,
    /// after [`limits::COMPONENTS_KEPT_MAX`], once one successor serves the API.
    fn may_stop(&self, all: &[ControlPlaneComponent]) -> bool {
        // It no longer receives the log, so its components are of no use to anybody.
        let is_out = !self.roles.get(&self.me).is_some_and(NodeRecord::is_member);
        if is_out || self.knowledge == RoleKnowledge::LeftOut {
            return true;
        }
        let successors = self.roles.members().filter(|record| record.is_voter());
        let mut living = successors.filter_map(|record| self.programs.get(&record.id)).peekable();
        if self.released >= limits::COMPONENTS_KEPT_MAX {
            return living.any(|programs| serves(all, programs));
        }
        living.peek().is_some() && living.all(|programs| all.iter().all(|payload| is_ready(programs, payload)))
    }

    fn here(&self, program: &str) -> Option<&ProgramSeen> {
        self.programs.get(&self.me)?.iter().find(|seen| seen.name == program)
    }

    fn is_ready_somewhere(&self, program: &str) -> bool {
        let mut all = self.programs.values().flatten();
        all.any(|seen| seen.name == program && seen.state == ProgramState::Ready)
    }
}
