//! The waits of `init` and `join` for the node that they have started.
//!
//! A small or busy machine takes minutes for what others do in a second. So they wait long while nothing is known to be wrong,
//! say so, and afterwards report only what they have observed.

use std::time::Duration;

use revoada::client::{Client, ClientError};
use revoada_core::error::ErrorKind;
use revoada_core::roles::MemberLiveness;
use tokio::process::Child;
use tokio::time::{Instant, sleep};

use super::MachineFolders;
use super::service::{self, UNIT};
use crate::failure::CliError;
use crate::local::spawn;
use crate::output::note;

/// Time after which a wait is announced.
pub const USUAL_WAIT: Duration = Duration::from_secs(10);
/// Time limit for a node that runs to answer, and then for the cluster to see a new one.
pub const SLOW_WAIT: Duration = Duration::from_secs(180);
/// Time limit for a node that reports a failure, or that systemd has to start again and again.
const FAILING_WAIT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(50);
/// The pause after [`USUAL_WAIT`], so that the questions do not slow the machine down further.
const SLOW_PAUSE: Duration = Duration::from_millis(500);

/// The state of a node that was started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeSighting {
    /// The cluster has a leader, and counts it as alive.
    Seen,
    /// It answers, and is not in contact with its cluster.
    Alone,
    /// It does not answer.
    Silent,
}

/// One wait, which is announced once it takes long.
struct AnnouncedWait {
    began: Instant,
    announcement: Option<&'static str>,
}

impl AnnouncedWait {
    fn begin(announcement: &'static str) -> Self {
        Self {
            began: Instant::now(),
            announcement: Some(announcement),
        }
    }

    async fn pause(&mut self) {
        if self.began.elapsed() < USUAL_WAIT {
            return sleep(PAUSE).await;
        }
        if let Some(announcement) = self.announcement.take() {
            note(announcement);
        }
        sleep(SLOW_PAUSE).await;
    }
}

/// Returns true unless an error is the node's own report of a failure.
fn may_be_starting(error: &ClientError) -> bool {
    !matches!(error, ClientError::Refused(failure) if !failure.message.contains("starting"))
}

impl MachineFolders {
    fn log_hint(&self) -> String {
        match self.has_unit() {
            true => format!("`journalctl -u {UNIT}` shows the log of the node"),
            false => format!("`cat {}` shows the log of the node", self.log().display()),
        }
    }

    async fn is_running(&self) -> bool {
        match self.has_unit() {
            true => service::is_running().await,
            false => self.process().is_some(),
        }
    }

    /// Waits until the node answers. `spawned` is its process, if this command has started that.
    pub(super) async fn wait_for_answer(&self, mut spawned: Option<Child>) -> Result<(), CliError> {
        let (client, mut wait) = (
            self.client()?,
            AnnouncedWait::begin("waiting: the node is still starting"),
        );
        loop {
            let error = match client.status().await {
                Ok(_) => return Ok(()),
                Err(_) if self.untrusted().exists() && client.local_status().await.is_ok() => return Ok(()),
                Err(error) => error,
            };
            let exited = spawned.as_mut().and_then(|child| child.try_wait().ok()?);
            if exited.is_some() || self.was_removed() {
                let mut error = CliError::new(ErrorKind::Unavailable, "the node of this machine has exited");
                error.failure.causes = spawn::log_tail(&self.log());
                return Err(error);
            }
            let waited = wait.began.elapsed();
            if waited >= FAILING_WAIT && !(may_be_starting(&error) && (spawned.is_some() || self.is_running().await)) {
                return Err(CliError::from(error).hint(self.log_hint()));
            }
            if waited >= SLOW_WAIT {
                return Err(self.too_slow());
            }
            wait.pause().await;
        }
    }

    /// The error about a node that runs, and has not answered within [`SLOW_WAIT`].
    pub fn too_slow(&self) -> CliError {
        let limit = humantime::format_duration(SLOW_WAIT);
        let message = format!("the node of this machine has not finished its start within {limit}");
        let (status, log) = (self.command("status"), self.log_hint());
        CliError::new(ErrorKind::Unavailable, message).hint(format!(
            "the machine may be slow or busy; the node goes on, and `{status}` shows when it is ready; {log}"
        ))
    }

    async fn sighting(&self, client: &Client, name: &str) -> NodeSighting {
        let is_seen = match client.status().await {
            Ok(status) => {
                let mut nodes = status.nodes.iter();
                let is_alive = nodes.any(|node| node.name == name && node.membership == MemberLiveness::Alive);
                Some(is_alive && status.cluster.leader.is_some())
            }
            Err(_) if self.untrusted().exists() => client.local_status().await.ok().map(|own| own.member.is_some()),
            Err(_) => None,
        };
        match is_seen {
            Some(true) => NodeSighting::Seen,
            Some(false) => NodeSighting::Alone,
            None => NodeSighting::Silent,
        }
    }

    /// Waits until the cluster sees the node, or has removed it. Returns the node's last state.
    pub async fn wait_until_seen(&self, name: &str, limit: Duration) -> Result<NodeSighting, CliError> {
        let (client, mut wait) = (
            self.client()?,
            AnnouncedWait::begin("waiting: the node runs, and is not ready yet"),
        );
        loop {
            let sighting = self.sighting(&client, name).await;
            if sighting == NodeSighting::Seen || wait.began.elapsed() >= limit || self.was_removed() {
                return Ok(sighting);
            }
            wait.pause().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use revoada::client::Failure;

    use super::*;

    #[test]
    fn only_a_node_that_reports_a_failure_is_given_up_early() {
        let refusal = |text: &str| ClientError::Refused(Failure::new(ErrorKind::Unavailable, text));
        assert!(may_be_starting(&refusal(
            "this node is starting: try again in a moment"
        )));
        assert!(!may_be_starting(&refusal("this node could not start: no space left")));
    }
}
