//! A node's part: it follows the leader's assignments, and keeps its keeper running while it is the owner.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use revoada_system::durable_file::{self, FileReaders};
use revoada_system::task;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::ingress_probe::ProbeOutcome;
use crate::keeper_link::{ask, end_keeper};
use crate::ports::PortVerdict;
use crate::protocol::{KeeperOrder, KeeperReport, KeeperRequest, LeaderVerdict, VERSION};
use crate::survey::survey;
use crate::{FloatingObstacle, FloatingSettings, IngressEndpoint, KeeperCommand, takeover};

/// The folder of the floating address in a node's folder.
pub const FLOATING_FOLDER: &str = "floating-address";
/// The file of [`StoredAssignment`].
const ASSIGNMENT_FILE: &str = "assignment.json";
/// The time for which a node that has failed as the owner reports that, so that the address does not move back and forth.
const FAILURE_REPORTED: Duration = Duration::from_secs(10);

/// The leader's word to one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingAssignment {
    /// The settings; none if the cluster no longer has a floating address.
    pub settings: Option<FloatingSettings>,
    /// The number of the leader's choice. A node ignores a lower one than it has seen.
    pub epoch: u64,
    /// The node's role.
    pub role: FloatingRole,
}

/// The role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FloatingRole {
    /// It holds the address.
    Owner,
    /// It holds the address, and announces it again: a former owner has just held it too.
    ContestedOwner,
    /// Another node is about to take over. If this one has the address, it keeps it until then, so that there is no gap.
    AwaitingOwner,
    /// It does not hold the address.
    Standby,
}

/// A node's answer to an assignment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FloatingReport {
    /// The highest epoch that it has seen.
    pub epoch: u64,
    /// It has the address, and its takeover program has succeeded.
    pub holds: bool,
    /// It has just given the address up.
    pub has_released: bool,
    /// The reason why it cannot hold the address.
    pub obstacle: Option<FloatingObstacle>,
    /// The hardware address of another machine that claims the address.
    pub rival: Option<String>,
    /// The state of its ports. A node of version 0.8.0 reports none, and counts as open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ports: Option<PortVerdict>,
}

/// The last assignment, for a node that starts without a leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct StoredAssignment {
    address: Option<IpAddr>,
    epoch: u64,
    /// The order of its keeper, if it should have one.
    order: Option<KeeperOrder>,
    /// The epoch for which its takeover program has succeeded.
    taken_over: u64,
}

fn read_assignment(folder: &Path) -> StoredAssignment {
    // The leader repeats what is missing.
    let bytes = fs::read(folder.join(ASSIGNMENT_FILE)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Returns the cluster's floating address, as the node with this [`FLOATING_FOLDER`] has last heard it. It reads a file.
pub fn known_address(folder: &Path) -> Option<IpAddr> {
    read_assignment(folder).address
}

/// The floating address on one node.
pub struct FloatingNode {
    folder: PathBuf,
    name: String,
    keeper: KeeperCommand,
    state: StoredAssignment,
    /// The content of the file.
    stored: StoredAssignment,
    /// The running takeover program, and its epoch.
    takeover: Option<(u64, AbortOnDropHandle<Result<(), FloatingObstacle>>)>,
    /// Its last failure as the owner, and the time.
    failure: Option<(FloatingObstacle, Instant)>,
}

impl FloatingNode {
    /// Reads the last assignment of the node with this name, from its [`FLOATING_FOLDER`]. The path must be absolute.
    pub fn open(folder: PathBuf, name: String, keeper: KeeperCommand) -> Self {
        let stored = read_assignment(&folder);
        Self {
            folder,
            name,
            keeper,
            state: stored.clone(),
            stored,
            takeover: None,
            failure: None,
        }
    }

    /// Follows an assignment. Other nodes reach this one at `own`, and `ingress` is none unless its ingress has its ports.
    ///
    /// Not cancel-safe: a keeper may have started without a record.
    pub async fn follow(
        &mut self,
        assignment: FloatingAssignment,
        own: IpAddr,
        ingress: Option<IngressEndpoint>,
    ) -> FloatingReport {
        let FloatingAssignment { settings, epoch, role } = assignment;
        let mut report = FloatingReport {
            epoch: self.state.epoch.max(epoch),
            ..FloatingReport::default()
        };
        if epoch < self.state.epoch {
            return report;
        }
        (self.state.address, self.state.epoch) = (settings.as_ref().map(|settings| settings.address), epoch);
        let present = self
            .state
            .order
            .clone()
            .filter(|order| Some(order.address) == self.state.address);
        match (&settings, role, present) {
            (Some(settings), FloatingRole::Owner | FloatingRole::ContestedOwner, present) => {
                // After a restart, the ingress runs before the node has found it.
                let ingress = ingress.or(present.map(|order| order.ingress));
                if let Err(obstacle) = self.own(settings, role, own, ingress, &mut report).await {
                    report.obstacle = Some(obstacle);
                }
            }
            (Some(settings), FloatingRole::AwaitingOwner, Some(order)) => {
                self.takeover = None;
                report.holds = self
                    .hold(order, LeaderVerdict::Superseded)
                    .await
                    .is_ok_and(|keeper| keeper.holds);
                report.obstacle = self.obstacle(settings, own, ingress).await;
            }
            _ => {
                report.has_released = self.state.order.is_some();
                self.release().await;
                if let Some(settings) = &settings {
                    report.obstacle = self.obstacle(settings, own, ingress).await;
                }
            }
        }
        self.store().await;
        report
    }

    /// Starts the keeper again if it should run and does not, as after a reboot. Without a leader, it takes the address only if no
    /// other machine has it.
    pub async fn keep_running(&mut self) {
        if let Some(order) = self.state.order.clone()
            && let Err(obstacle) = self.hold(order, LeaderVerdict::Unknown).await
        {
            tracing::debug!(%obstacle, "cannot hold the floating address");
        }
    }

    /// Gives the address up for good, for a node that was removed.
    pub async fn forget(&mut self) {
        self.release().await;
        self.state.address = None;
        self.store().await;
    }

    async fn own(
        &mut self,
        settings: &FloatingSettings,
        role: FloatingRole,
        own: IpAddr,
        ingress: Option<IngressEndpoint>,
        report: &mut FloatingReport,
    ) -> Result<(), FloatingObstacle> {
        let order = KeeperOrder {
            address: settings.address,
            fallback: settings.takeover_program.as_ref().map(|_| own),
            ingress: ingress.ok_or(FloatingObstacle::NoIngress)?,
        };
        if self.state.order.replace(order.clone()).is_none() {
            tracing::info!(address = %settings.address, epoch = self.state.epoch, "this node takes the floating address");
        }
        let verdict = match role {
            FloatingRole::ContestedOwner => LeaderVerdict::Contested,
            _ => LeaderVerdict::Owner,
        };
        let keeper = self.hold(order, verdict).await;
        let keeper = keeper.and_then(|mut keeper| keeper.obstacle.take().map_or(Ok(keeper), Err));
        let keeper = keeper.inspect_err(|obstacle| {
            // The survey finds the others by itself, for as long as they last.
            if let FloatingObstacle::Failed(_) = obstacle {
                self.failure = Some((obstacle.clone(), Instant::now()));
            }
        })?;
        report.rival = keeper.rival;
        report.holds = keeper.holds && self.take_over(settings).await?;
        Ok(())
    }

    /// Runs the takeover program once for each epoch. Returns true when it has succeeded.
    async fn take_over(&mut self, settings: &FloatingSettings) -> Result<bool, FloatingObstacle> {
        let epoch = self.state.epoch;
        self.takeover.take_if(|(started_for, _)| *started_for != epoch);
        if let Some((_, ended)) = self.takeover.take_if(|(_, running)| running.is_finished()) {
            match ended
                .await
                .unwrap_or_else(|error| Err(FloatingObstacle::Takeover(error.to_string())))
            {
                Ok(()) => self.state.taken_over = epoch,
                Err(obstacle) => self.failure = Some((obstacle, Instant::now())),
            }
        }
        let Some(program) = settings
            .takeover_program
            .clone()
            .filter(|_| self.state.taken_over != epoch)
        else {
            return Ok(true);
        };
        if self.takeover.is_none() {
            self.recent_failure().map_or(Ok(()), Err)?;
            let running = tokio::spawn(takeover::run(program, settings.address, self.name.clone()));
            self.takeover = Some((epoch, AbortOnDropHandle::new(running)));
        }
        Ok(false)
    }

    fn recent_failure(&self) -> Option<FloatingObstacle> {
        let (obstacle, _) = self
            .failure
            .as_ref()
            .filter(|(_, at)| at.elapsed() < FAILURE_REPORTED)?;
        Some(obstacle.clone())
    }

    /// Returns the reason why this node could not take over now.
    async fn obstacle(
        &self,
        settings: &FloatingSettings,
        own: IpAddr,
        ingress: Option<IngressEndpoint>,
    ) -> Option<FloatingObstacle> {
        if let Some(obstacle) = survey(settings, own).await.err().or_else(|| self.recent_failure()) {
            return Some(obstacle);
        }
        match ingress {
            Some(ingress) if ingress.probe().await == ProbeOutcome::Answered => None,
            _ => Some(FloatingObstacle::NoIngress),
        }
    }

    /// Passes an order to the keeper. Starts one if there is none, and replaces one of another version.
    async fn hold(&self, order: KeeperOrder, verdict: LeaderVerdict) -> Result<KeeperReport, FloatingObstacle> {
        let request = KeeperRequest::Hold { order, verdict };
        let holding = async {
            match ask(&self.folder, &request).await? {
                // Only a confirmed successor renews the address without a pause for probes.
                Some(report) if report.version != VERSION && verdict == LeaderVerdict::Owner => {
                    ask(&self.folder, &KeeperRequest::HandOver).await?;
                }
                Some(report) => return Ok(report),
                None => durable_file::create_folder(&self.folder, FileReaders::Owner)?,
            }
            self.keeper.start(&self.folder, &request).await
        };
        holding
            .await
            .map_err(FloatingObstacle::failed("run the process that holds the address"))
    }

    async fn release(&mut self) {
        self.takeover = None;
        // A keeper may run without a record, if the node was killed between the two.
        match end_keeper(&self.folder).await {
            Ok(()) if self.state.order.take().is_some() => {
                tracing::info!("this node has given up the floating address")
            }
            Ok(()) => {}
            Err(error) => tracing::warn!(%error, "cannot give up the floating address"),
        }
    }

    async fn store(&mut self) {
        if self.state == self.stored {
            return;
        }
        let (folder, state) = (self.folder.clone(), self.state.clone());
        let written = task::blocking(move || -> io::Result<()> {
            durable_file::create_folder(&folder, FileReaders::Owner)?;
            durable_file::write(
                &folder.join(ASSIGNMENT_FILE),
                &serde_json::to_vec(&state)?,
                FileReaders::Owner,
            )
        });
        // A full disk must not cost the address, nor fill the log: the next change tries again.
        if let Err(error) = written.await {
            tracing::warn!(%error, "cannot store the assignment of the floating address");
        }
        self.stored = self.state.clone();
    }
}
