//! What happens to jobs if nodes fail. The leader finds that out by running its scheduler on a copy of the present state.
//!
//! These routes are below `/v1/nomad/v1/revoada/`, and each leaves out the jobs that its caller may not see.
//!
//! | path | answer |
//! |---|---|
//! | `outage` | a [`ServiceOutage`] for each service that the death of all `node=NAME` touches; `drain=true` drains them first |
//! | `survival` | a [`SurvivalReport`] for each application; `job=ID` selects one |

use revoada_core::text::{counted, enumerated};
use serde::{Deserialize, Serialize};

use crate::job_reports::{StateSeverity, named_states, qualified_name};

/// The most nodes that a sentence names.
const NAMED_NODES_MAX: usize = 5;

/// Joins the names of nodes with "or".
fn any_of(nodes: &[String]) -> String {
    match nodes {
        _ if nodes.len() > NAMED_NODES_MAX => format!("any one of {} nodes", nodes.len()),
        [first @ .., last] if !first.is_empty() => format!("{} or {last}", first.join(", ")),
        nodes => nodes.concat(),
    }
}

/// The effect of one outage on a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceOutage {
    /// Its job.
    pub job: String,
    /// The job's namespace.
    pub namespace: String,
    /// Its name, which is that of its group.
    pub service: String,
    /// The number of its replicas now.
    pub replicas: u64,
    /// The number of those on the failing nodes.
    pub lost: u64,
    /// The number of its replicas that work afterwards.
    pub left: u64,
    /// The nodes that take replicas over.
    pub moves_to: Vec<String>,
    /// The reason why fewer are left; empty if all are, and for a global service that has other nodes.
    pub reason: String,
    /// What removes the reason; may be empty.
    pub remedy: String,
}

impl ServiceOutage {
    /// Returns the name of its job, after its namespace unless that is the default one.
    pub fn qualified_job(&self) -> String {
        qualified_name(&self.namespace, &self.job)
    }

    /// Returns the effect with its reason: `blog/db stops: …`.
    pub fn sentence(&self) -> String {
        let name = format!("{}/{}", self.qualified_job(), self.service);
        let effect = match (self.left, self.moves_to.len()) {
            (0, _) => format!("{name} stops"),
            (left, heirs) if left < self.replicas || heirs == 0 => {
                format!(
                    "{name} keeps {left} of {}",
                    counted(self.replicas, "replica", "replicas")
                )
            }
            (_, heirs) => format!(
                "{} of {name} {} to {}",
                counted(self.lost, "replica", "replicas"),
                if self.lost == 1 { "moves" } else { "move" },
                match heirs {
                    ..=NAMED_NODES_MAX => enumerated(&self.moves_to),
                    _ => format!("{heirs} other nodes"),
                }
            ),
        };
        match &*self.reason {
            "" => effect,
            reason => format!("{effect}: {reason}"),
        }
    }
}

named_states! {
    /// The worst that the death of one node does to an application.
    SurvivalVerdict {
        /// Other nodes take all its replicas over.
        Survives = "survives",
        /// Each service keeps a replica, and one has fewer.
        Shrinks = "shrinks",
        /// A service has no working replica any more.
        Stops = "stops",
        /// A service has no replica now.
        Down = "down",
    }
}

impl SurvivalVerdict {
    /// Returns how good it is.
    pub const fn severity(self) -> StateSeverity {
        match self {
            Self::Survives => StateSeverity::Good,
            Self::Shrinks | Self::Stops => StateSeverity::Warning,
            Self::Down | Self::Unknown => StateSeverity::Neutral,
        }
    }
}

/// What the death of each single node does to an application.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SurvivalReport {
    /// Its name.
    pub name: String,
    /// Its namespace.
    pub namespace: String,
    /// The worst case.
    pub verdict: SurvivalVerdict,
    /// The cases in which it loses replicas for good. Those that stop a service come first.
    pub risks: Vec<SurvivalRisk>,
}

impl SurvivalReport {
    /// Returns its name, after its namespace unless that is the default one.
    pub fn qualified_name(&self) -> String {
        qualified_name(&self.namespace, &self.name)
    }

    /// Returns the verdict as a sentence: `blog survives the loss of any one node`.
    pub fn sentence(&self) -> String {
        let name = self.qualified_name();
        match self.verdict {
            SurvivalVerdict::Survives => format!("{name} survives the loss of any one node"),
            SurvivalVerdict::Shrinks => format!("{name} survives the loss of any one node, with fewer replicas"),
            SurvivalVerdict::Stops => {
                let fatal = self.risks.iter().filter(|risk| risk.stops);
                let mut nodes: Vec<String> = fatal.flat_map(|risk| risk.nodes.clone()).collect();
                nodes.sort();
                nodes.dedup();
                format!("{name} does not survive the loss of {}", any_of(&nodes))
            }
            SurvivalVerdict::Down => format!("{name} has no forecast while one of its services does not run"),
            SurvivalVerdict::Unknown => format!("{name} has no forecast"),
        }
    }
}

/// Services that lose replicas for one reason, with any one of some nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SurvivalRisk {
    /// The services.
    pub services: Vec<String>,
    /// The nodes.
    pub nodes: Vec<String>,
    /// No replica of the services is left.
    pub stops: bool,
    /// The reason.
    pub reason: String,
    /// What removes the reason; may be empty.
    pub remedy: String,
    /// A copy of a mirrored volume is being filled, which may end the risk.
    pub awaits_copy: bool,
}

impl SurvivalRisk {
    /// Returns it with its reason: `db stops without node-1: …`.
    pub fn sentence(&self) -> String {
        let effect = match (self.stops, self.services.len()) {
            (true, 1) => "stops",
            (true, _) => "stop",
            (false, 1) => "has fewer replicas",
            (false, _) => "have fewer replicas",
        };
        let (services, nodes) = (enumerated(&self.services), any_of(&self.nodes));
        format!("{services} {effect} without {nodes}: {}", self.reason)
    }
}
