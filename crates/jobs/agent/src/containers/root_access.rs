//! Starts this program with the access that root has to the engine's volumes.

use std::path::Path;

use super::engine::{EngineClient, inherited_environment};
use crate::driver::CommandLine;

/// The node cannot reach the files of its engine's volumes.
#[derive(Debug, thiserror::Error)]
#[error("only root can access Docker's volumes, and this node runs as another user; run it as root, or use podman")]
pub(crate) struct VolumesInaccessible;

/// Returns the command that starts this program with root's access to the engine's volumes, or to plain folders.
pub(crate) fn launcher(program: &Path, engine: Option<&EngineClient>) -> Result<CommandLine, VolumesInaccessible> {
    let Some(engine) = engine else {
        return Ok(CommandLine {
            program: program.to_owned(),
            env: inherited_environment(),
            folder: Some("/".into()),
            ..CommandLine::default()
        });
    };
    if rustix::process::geteuid().is_root() {
        Ok(CommandLine {
            program: program.to_owned(),
            ..engine.command(&[])
        })
    } else if engine.is_podman {
        Ok(engine.command(&["unshare", &program.to_string_lossy()]))
    } else {
        Err(VolumesInaccessible)
    }
}
