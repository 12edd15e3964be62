//! `revoada task sync FOLDER`: writes the cached files of a mounted volume to its copies, every few seconds.
//!
//! A failover loses what only the writer's memory has, and many programs never sync an upload. The kernel alone would keep it
//! there for 30 s. A sync waits for the volume, which the node, the engine and the guard must never do.

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use revoada_system::helper;

use crate::settings::AgentSettings;
use crate::supervisor::readable;

/// The pause between two syncs.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the file system of a folder synced. Dropping the future lets no further sync begin.
pub(super) async fn keep(settings: &AgentSettings, files: &Path) -> Infallible {
    loop {
        let mut command = tokio::process::Command::from(helper::command(&settings.program));
        command.args(["task", "sync"]).arg(files).stdin(Stdio::piped());
        match command.spawn() {
            Ok(mut helper) => {
                let _lifeline = helper.stdin.take();
                drop(helper.wait().await);
            }
            Err(error) => tracing::warn!(%error, "cannot start the process that syncs a mirrored volume"),
        }
        tokio::time::sleep(SYNC_INTERVAL).await;
    }
}

/// Syncs until the input ends. Between two syncs it holds nothing that would keep the volume mounted.
pub(crate) fn main(files: &Path) -> io::Result<()> {
    helper::detach(c"revoada-sync");
    let interval = SYNC_INTERVAL.try_into().map_err(io::Error::other)?;
    while readable(&[io::stdin().as_fd()], Some(&interval)) == [false] {
        // The node notices by itself if the mount has failed.
        drop(File::open(files).map(rustix::fs::syncfs));
    }
    Ok(())
}
