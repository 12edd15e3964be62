//! The checks by which a node shows what its machine can do.
//!
//! The results are attributes of the node's fingerprint, so a leader of any version stores them, and a new check needs no
//! change here. A node without a result counts as able.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{NodeFingerprint, WorkId};

/// The beginning of the attribute `STATE: DETAIL` of a check. Its name follows.
const RESULT_PREFIX: &str = "unique.revoada.check.";
/// The beginning of the attribute with its remedy.
const REMEDY_PREFIX: &str = "unique.revoada.remedy.";

/// The state of a check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MachineCheckState {
    /// It has no result yet.
    #[default]
    Running,
    /// The machine can do it.
    Passed,
    /// The machine cannot do it.
    Failed,
    /// The node is not meant to do it, or cannot find out.
    Skipped,
}

impl MachineCheckState {
    const ALL: [Self; 4] = [Self::Running, Self::Passed, Self::Failed, Self::Skipped];

    /// Returns its name in attributes and commands.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Passed => "passed",
            Self::Failed => "failed",
            Self::Skipped => "skipped",
        }
    }
}

/// A check of a machine, with its result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineCheck {
    /// Its name.
    pub name: String,
    /// Its state.
    pub state: MachineCheckState,
    /// The finding, as a clause.
    pub detail: String,
    /// The step that makes it pass.
    pub remedy: Option<String>,
}

impl MachineCheck {
    /// The container engine answers.
    pub const ENGINE: &str = "engine";
    /// Containers can have TUN devices.
    pub const TUN: &str = "tun";
    /// The kernel has the modules of nftables that the containers' network needs.
    pub const MODULES: &str = "modules";
    /// A mirrored volume can be mounted. No other check affects the placement of copies.
    pub const MOUNT: &str = "mount";
    /// The containers that use a mirrored volume can be frozen. Otherwise they hold the leader's lease.
    pub const FREEZER: &str = "freezer";

    /// The time after which a node counts a trial as failed. It allows for an emulated machine.
    pub const TRIAL_TIME_MAX: Duration = Duration::from_secs(300);

    /// Makes one without a remedy.
    pub fn new(name: &str, state: MachineCheckState, detail: impl Into<String>) -> Self {
        Self {
            name: name.to_owned(),
            state,
            detail: detail.into(),
            remedy: None,
        }
    }

    /// Makes one that has failed.
    pub fn failed(name: &str, detail: impl Into<String>, remedy: &str) -> Self {
        Self {
            remedy: Some(remedy.to_owned()),
            ..Self::new(name, MachineCheckState::Failed, detail)
        }
    }

    /// Returns true if it has no result yet.
    pub fn is_running(&self) -> bool {
        self.state == MachineCheckState::Running
    }

    /// Returns true if the machine cannot do it.
    pub fn has_failed(&self) -> bool {
        self.state == MachineCheckState::Failed
    }
}

/// The checks of one node, as the API and `revoada doctor` show them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineReport {
    /// The name of the node.
    pub node: String,
    /// Its id.
    pub node_id: WorkId,
    /// It answers. Otherwise the results are the last ones that it has reported.
    pub is_reachable: bool,
    /// Its checks; none for a node of version 0.8.0.
    pub checks: Vec<MachineCheck>,
}

/// The file in which a node keeps its checks: for its next start, and for commands on its machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineCheckFile {
    /// The id of the machine's boot for which they hold.
    pub boot: String,
    /// The program for which they hold.
    pub program: String,
    /// The checks.
    pub checks: Vec<MachineCheck>,
}

impl MachineCheckFile {
    /// Its name in the folder of the node's agent.
    pub const NAME: &str = "checks.json";
}

impl NodeFingerprint {
    /// Returns the check with this name.
    pub fn check(&self, name: &str) -> Option<MachineCheck> {
        let result = self.attributes.get(&format!("{RESULT_PREFIX}{name}"))?;
        let (state, detail) = result.split_once(": ")?;
        let state = MachineCheckState::ALL.into_iter().find(|one| one.name() == state)?;
        Some(MachineCheck {
            remedy: self.attributes.get(&format!("{REMEDY_PREFIX}{name}")).cloned(),
            ..MachineCheck::new(name, state, detail)
        })
    }

    /// Returns all checks, in the order of their names.
    pub fn checks(&self) -> Vec<MachineCheck> {
        let names = self.attributes.keys().filter_map(|key| key.strip_prefix(RESULT_PREFIX));
        names.filter_map(|name| self.check(name)).collect()
    }

    /// Stores a check. Returns true if that is a change.
    pub fn set_check(&mut self, check: &MachineCheck) -> bool {
        let (name, is_new) = (&check.name, self.check(&check.name).as_ref() != Some(check));
        let result = format!("{}: {}", check.state.name(), check.detail);
        self.attributes.insert(format!("{RESULT_PREFIX}{name}"), result);
        let key = format!("{REMEDY_PREFIX}{name}");
        match &check.remedy {
            Some(remedy) => self.attributes.insert(key, remedy.clone()),
            None => self.attributes.remove(&key),
        };
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_that_passes_loses_its_remedy() {
        let mut machine = NodeFingerprint::default();
        let failed = MachineCheck::failed("mount", "cannot mount: no such device", "run `modprobe loop`");
        assert!(machine.set_check(&failed) && !machine.set_check(&failed));
        assert_eq!(machine.checks(), [failed]);
        let passed = MachineCheck::new("mount", MachineCheckState::Passed, "");
        assert!(machine.set_check(&passed));
        assert_eq!(machine.checks(), [passed]);
    }
}
