//! The pause of containers, and `revoada task pause FOLDER LIMIT_MS CONTAINER…`, the process that holds it.
//!
//! That process resumes the containers when its input ends, as it does when the node's process dies, and at the latest at the
//! limit. For the case that it is killed too, a file names the containers, and the next agent resumes them.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use revoada_core::timestamp::milliseconds;
use revoada_net::backoff::Backoff;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{ChildStdin, ChildStdout, Command};
use tokio::task::JoinHandle;

use super::VolumeBackupError;
use super::freeze::{NOT_STOPPING, PAUSED, thaw_recorded};
use super::store::FOLDER;
use crate::allocation::AgentShared;
use crate::containers::engine::{EngineCallError, EngineClient};
use crate::containers::run_apart;
use crate::mirrors::guard::GuardedPause;
use crate::settings::AgentRole;

/// The most attempts to pause containers.
const PAUSE_ATTEMPTS_MAX: usize = 10;
/// The most attempts to resume containers.
const RESUME_ATTEMPTS_MAX: usize = 20;

fn record_of(agent_folder: &Path) -> PathBuf {
    agent_folder.join(FOLDER).join("paused")
}

/// A pause of containers. Dropping it ends the pause.
pub(super) struct ContainerPause {
    input: Option<ChildStdin>,
    output: Option<ChildStdout>,
    /// Ends when the containers run again.
    resumed: JoinHandle<bool>,
    /// The Pods that the guard of mirrored volumes pauses instead of the process.
    guarded: GuardedPause,
}

impl ContainerPause {
    /// Begins to pause containers, for at most `limit`.
    pub fn begin(agent: &AgentShared, containers: &[&str], limit: Duration) -> io::Result<Self> {
        let gate = agent.pauses.close();
        let guarded = agent.volumes.mirrors.guard.pause(containers, limit);
        let mut command = Command::new(&agent.settings.program);
        let helper = match agent.settings.role {
            AgentRole::Tasks => "pause",
            AgentRole::Volumes => "freeze",
        };
        command.args(["task", helper]).arg(&agent.settings.folder);
        command
            .arg(milliseconds(limit).to_string())
            .args(containers.iter().filter(|name| !guarded.has(name)));
        command
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut child = command.spawn()?;
        Ok(Self {
            input: child.stdin.take(),
            output: child.stdout.take(),
            guarded,
            resumed: tokio::spawn(async move {
                let _closed = gate;
                child.wait().await.is_ok_and(|status| status.success())
            }),
        })
    }

    /// Waits until all containers are paused.
    pub async fn reached(&mut self) -> Result<(), VolumeBackupError> {
        let mut line = String::new();
        if let Some(output) = &mut self.output {
            BufReader::new(output).read_line(&mut line).await?;
        }
        match line.trim() {
            PAUSED if self.guarded.reached().await => Ok(()),
            PAUSED => Err(VolumeBackupError::NotPaused(NOT_STOPPING.to_owned())),
            reason => Err(VolumeBackupError::NotPaused(reason.to_owned())),
        }
    }

    /// Waits until the containers run again.
    pub async fn end(mut self, agent: &AgentShared) {
        self.input = None;
        drop(self.guarded);
        if !self.resumed.await.unwrap_or_default() {
            end_abandoned(agent).await;
        }
    }
}

/// Resumes the containers of a pause whose process has died or failed.
pub(crate) async fn end_abandoned(agent: &AgentShared) {
    if agent.settings.role == AgentRole::Volumes {
        let folder = agent.settings.folder.clone();
        if let Err(error) = revoada_system::task::blocking(move || thaw_recorded(&folder)).await {
            tracing::warn!(%error, "cannot resume the Pods that a backup has paused");
        }
        return;
    }
    let record = record_of(&agent.settings.folder);
    let Ok(containers) = tokio::fs::read_to_string(&record).await else {
        return;
    };
    let _closed = agent.pauses.close();
    let resumed = async {
        let engine = agent.containers.engine().await?;
        Ok::<_, VolumeBackupError>(resume(&engine, &Vec::from_iter(containers.lines()), &record).await?)
    };
    if let Err(error) = resumed.await {
        tracing::warn!(%error, containers, "cannot resume the containers that a backup has paused");
    }
}

/// Pauses those of the containers that run. The runtime gives up on a process that is slow to stop, as one in a long sync is.
async fn pause(engine: &EngineClient, containers: &[&str], deadline: Instant) -> Result<(), EngineCallError> {
    let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
    let mut result = engine.ask(&[&["pause"], containers].concat()).await;
    for _ in 1..PAUSE_ATTEMPTS_MAX {
        if result.is_ok() || Instant::now() >= deadline {
            break;
        }
        backoff.wait().await;
        let listed = engine
            .ask(&["ps", "--filter=status=running", "--format={{.Names}}"])
            .await?;
        let running: Vec<&str> = listed.lines().filter(|name| containers.contains(name)).collect();
        if running.is_empty() {
            return Ok(());
        }
        result = engine.ask(&[&["pause"], &running[..]].concat()).await;
    }
    result.map(drop)
}

/// Resumes those of the containers that are paused, and deletes their record.
async fn resume(engine: &EngineClient, containers: &[&str], record: &Path) -> Result<(), EngineCallError> {
    let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
    let mut result = engine.ask(&[&["unpause"], containers].concat()).await.map(drop);
    for _ in 0..RESUME_ATTEMPTS_MAX {
        if result.is_ok() {
            drop(tokio::fs::remove_file(record).await);
            break;
        }
        backoff.wait().await;
        // The call fails as a whole if one container has ended, or was never paused.
        let question = ["ps", "--all", "--filter=status=paused", "--format={{.Names}}"];
        let Ok(listed) = engine.ask(&question).await else {
            continue;
        };
        let paused: Vec<&str> = listed.lines().filter(|name| containers.contains(name)).collect();
        result = match paused.is_empty() {
            true => Ok(()),
            false => engine.ask(&[&["unpause"], &paused[..]].concat()).await.map(drop),
        };
    }
    result
}

pub(crate) fn main(agent_folder: &Path, limit_ms: &OsString, containers: &[OsString]) -> io::Result<()> {
    let limit = Duration::from_millis(limit_ms.to_string_lossy().parse().map_err(io::Error::other)?);
    let deadline = Instant::now() + limit;
    revoada_system::helper::cgroup::leave_service();
    let engine = EngineClient::recorded(agent_folder).ok_or(io::ErrorKind::NotFound)?;
    let containers: Vec<String> = containers
        .iter()
        .map(|name| name.to_string_lossy().into_owned())
        .collect();
    let record = record_of(agent_folder);
    std::fs::write(&record, containers.join("\n"))?;
    let (closed, is_closed) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().spawn(move || closed.send(io::copy(&mut io::stdin(), &mut io::sink())))?;
    run_apart(Box::pin(async move {
        let containers: Vec<&str> = containers.iter().map(String::as_str).collect();
        let paused = pause(&engine, &containers, deadline).await;
        let report = paused.as_ref().map_or_else(ToString::to_string, |_| PAUSED.to_owned());
        if writeln!(io::stdout(), "{report}").is_ok() && paused.is_ok() {
            drop(tokio::time::timeout_at(deadline.into(), is_closed).await);
        }
        resume(&engine, &containers, &record).await
    }))
}
