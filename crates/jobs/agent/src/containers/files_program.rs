//! `revoada task files FOLDER [ORDER]`: the process that reads and writes the files of jobs in a volume.
//!
//! It runs with root's access to the volume, which a node of another user lacks: in the user namespace of rootless podman, or
//! in a container of Docker. The order is a file with JSON; without one, it examines the volume.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use revoada_net::random::insecure_random_u64;
use revoada_scheduler::DeployedFiles;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::arguments::EngineFlags;
use super::engine::{EngineCallError, EngineClient};
use super::root_access::launcher;
use super::volume_files::{self, CopyToSave, VolumeContent};
use super::{blocking, invalid, mounts, own_program, recoverable, task_files, unwritable, write_private};
use crate::driver::{CommandLine, TaskSetupError};
use crate::task::TaskContext;

/// The time limit of the program, which may visit every file of a large volume.
const PROGRAM_TIME: Duration = Duration::from_secs(60 * 60);

/// Tasks that share a volume start at the same time. A lock on the volume itself could be held by a container.
static WRITING: Mutex<()> = Mutex::const_new(());

/// A change of a volume.
#[derive(Serialize, Deserialize)]
pub(super) enum FilesOrder {
    /// Writes the files of the version of a job with this time.
    Fill(VolumeContent, u64),
    /// Gives the files of deploys to a container's user.
    Give(u32),
    /// Saves a task's private copy.
    Save(CopyToSave),
}

pub(crate) fn main(root: &Path, order: Option<&Path>) -> io::Result<()> {
    let Some(order) = order else {
        return Ok(serde_json::to_writer(io::stdout(), &volume_files::examine(root)?)?);
    };
    let kept = match serde_json::from_slice(&std::fs::read(order)?)? {
        FilesOrder::Fill(content, submit_ns) => content.fill(root, submit_ns)?,
        FilesOrder::Give(user) => volume_files::give_to(root, user).map(|()| Vec::new())?,
        FilesOrder::Save(copy) => copy.save(root).map(|()| Vec::new())?,
    };
    Ok(serde_json::to_writer(io::stdout(), &kept)?)
}

/// Compares the volume whose files are in `root` with its list. `launcher` starts this program with access to it.
pub(crate) async fn examine(
    engine: &EngineClient,
    mut launcher: CommandLine,
    root: &str,
) -> Result<DeployedFiles, EngineCallError> {
    launcher.arguments.extend(["task", "files", root].map(str::to_owned));
    let output = engine.call(&launcher, PROGRAM_TIME).await?;
    serde_json::from_str(&output).map_err(|error| EngineCallError {
        message: error.to_string(),
        is_timeout: false,
    })
}

/// Returns the command for an order. It blocks.
fn command(
    engine: &EngineClient,
    task: &TaskContext,
    root: &Path,
    order: &Path,
) -> Result<CommandLine, TaskSetupError> {
    let (root_text, order_text) = (root.to_string_lossy(), order.to_string_lossy());
    let arguments = ["files", &*root_text, &*order_text];
    if let Ok(mut command) = launcher(&task.of.settings.program, Some(engine)) {
        command.arguments.push("task".to_owned());
        command.arguments.extend(arguments.map(str::to_owned));
        return Ok(command);
    }
    let mut flags = EngineFlags(["--rm", "--network=none"].map(str::to_owned).into());
    for (path, is_read_only) in [(root, false), (order, true), (task.of.folder.as_path(), true)] {
        mounts::add_own(path, &path.to_string_lossy(), is_read_only, &mut flags).map_err(invalid)?;
    }
    own_program::command(engine, &task.of, "files-root", flags, &arguments)
}

/// Carries out an order in the volume whose files are in `root`. Returns the files of the job that a `Fill` has not written.
pub(super) async fn run(
    engine: &Arc<EngineClient>,
    task: &TaskContext,
    root: &Path,
    order: FilesOrder,
) -> Result<Vec<PathBuf>, TaskSetupError> {
    if launcher(&task.of.settings.program, Some(engine.as_ref())).is_err() {
        own_program::provide_image(engine, &task.of, "reach a volume").await?;
    }
    let file = task_files(task).join(format!("order-{:016x}", insecure_random_u64()));
    let (own_engine, own_task, own_root, own_file) = (engine.clone(), task.clone(), root.to_owned(), file.clone());
    let command = blocking(move || {
        let text = serde_json::to_string(&order).map_err(|error| invalid(error.to_string()))?;
        write_private(&own_file, &text).map_err(unwritable)?;
        command(&own_engine, &own_task, &own_root, &own_file)
    })
    .await?;
    let output = {
        let _alone = WRITING.lock().await;
        engine.call(&command, PROGRAM_TIME).await
    };
    drop(tokio::fs::remove_file(&file).await);
    let failed = |reason: String| recoverable(format!("Cannot write the job's files into a volume: {reason}"));
    let output = output.map_err(|error| failed(error.message))?;
    serde_json::from_str(&output).map_err(|error| failed(error.to_string()))
}
