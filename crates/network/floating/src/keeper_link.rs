//! The node's side of its keeper: it starts the process, passes requests to it, and ends it.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use revoada_system::{helper, unix_socket};
use rustix::process::{Signal, kill_process};
use tokio::time::{Instant, sleep, timeout};

use crate::protocol::{KeeperReport, KeeperRequest, SOCKET_FILE, read_message, write_message};

/// The keeper's output.
const LOG_FILE: &str = "keeper.log";
/// The time after which a keeper that does not answer is killed. Its address has expired by then.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const START_TIMEOUT: Duration = Duration::from_secs(15);
const START_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The command that starts a keeper. Its folder is appended to the arguments.
#[derive(Debug, Clone)]
pub struct KeeperCommand {
    /// The program.
    pub program: PathBuf,
    /// The arguments, of which the last is [`KEEPER_COMMAND`](crate::KEEPER_COMMAND).
    pub arguments: Vec<OsString>,
}

/// Sends a request to the keeper of a folder; none if no keeper runs. One that hangs is killed.
pub(crate) async fn ask(folder: &Path, request: &KeeperRequest) -> io::Result<Option<KeeperReport>> {
    let mut stream = match unix_socket::connect(&folder.join(SOCKET_FILE)).await {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {
            return Ok(None);
        }
        connected => connected?,
    };
    let keeper = stream
        .peer_cred()?
        .pid()
        .filter(|pid| *pid > 0)
        .and_then(rustix::process::Pid::from_raw);
    let asking = async {
        write_message(&mut stream, request).await?;
        read_message(&mut stream).await
    };
    match timeout(ANSWER_TIMEOUT, asking).await {
        Ok(report) => report.map(Some),
        Err(_) => {
            // The connection is still open, so the id is still the keeper's.
            kill_process(keeper.ok_or(io::ErrorKind::TimedOut)?, Signal::KILL)?;
            Ok(None)
        }
    }
}

impl KeeperCommand {
    /// Starts a keeper, and sends it its first request.
    pub(crate) async fn start(&self, folder: &Path, request: &KeeperRequest) -> io::Result<KeeperReport> {
        let (log, deadline) = (folder.join(LOG_FILE), Instant::now() + START_TIMEOUT);
        let mut command = helper::command(&self.program);
        command.args(&self.arguments).arg(folder).stderr(File::create(&log)?);
        let mut keeper = helper::spawn_detached(command)?;
        while Instant::now() < deadline {
            if let Some(report) = ask(folder, request).await? {
                return Ok(report);
            }
            if let Some(status) = keeper.take_exit() {
                let output = fs::read_to_string(&log).unwrap_or_default();
                return Err(io::Error::other(format!(
                    "it has ended ({status}): {}",
                    output.lines().last().unwrap_or_default()
                )));
            }
            sleep(START_POLL_INTERVAL).await;
        }
        keeper.kill().await;
        Err(io::ErrorKind::TimedOut.into())
    }
}

/// Ends the keeper in a node's [`FLOATING_FOLDER`](crate::FLOATING_FOLDER), if one runs. The machine then no longer has the address.
///
/// # Errors
/// The keeper cannot be reached, as by another user.
pub async fn end_keeper(folder: &Path) -> io::Result<()> {
    ask(folder, &KeeperRequest::Release).await.map(drop)
}
