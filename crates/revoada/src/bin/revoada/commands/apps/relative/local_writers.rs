//! The containers of this machine that may write to a folder while it is sent.

use std::path::{Path, PathBuf};

use revoada_jobspec::compose::RelativeFolder;

use crate::commands::apps::image::engine::LocalEngine;
use crate::commands::apps::image::engine::volumes::LocalContainer;
use crate::failure::CliError;

/// Returns true if a container may write a folder, or a part of that. A mount above the project, such as `/`, is no sign of that.
fn writes_to(container: &LocalContainer, folder: &Path, project: &Path) -> bool {
    let mut sources = container.written_paths.iter().map(|path| real(path));
    sources.any(|source| source.starts_with(folder) || (folder.starts_with(&source) && source.starts_with(project)))
}

fn real(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// Refuses a folder that a container of the chosen engine may write, or else one of Docker or podman.
pub(super) async fn refuse(engine: Option<&Path>, project: &Path, folder: &RelativeFolder) -> Result<(), CliError> {
    let path = real(&folder.path);
    for engine in LocalEngine::all_that_answer(engine).await.engines {
        let mut answer = engine.running_containers().await.ok();
        if answer.is_none() {
            // A container may have gone between the listing and its inspection.
            answer = Some(engine.running_containers().await?);
        }
        let containers = answer.unwrap_or_default();
        if let Some(writer) = containers.iter().find(|one| writes_to(one, &path, project)) {
            let (name, source) = (&writer.name, &folder.source);
            let message = format!("the container {name:?} of this machine writes to {source}, so that cannot be sent");
            let hint = format!("stop it first, for example with `{} compose stop`", engine.name());
            return Err(CliError::invalid(message).hint(hint));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_container_writes_to_a_folder_through_a_writable_mount_in_it_or_around_it() {
        for (source, is_writable, expected) in [
            ("/no/shop/data", true, true),
            ("/no/shop/data/in", true, true),
            ("/no/shop", true, true),
            ("/no/shop/data", false, false),
            ("/no/shop/data2", true, false),
            ("/", true, false),
        ] {
            let inspected = json!({"Name": "/web", "Mounts": [{"Source": source, "RW": is_writable}]});
            let container = LocalContainer::read(&inspected);
            let writes = writes_to(&container, "/no/shop/data".as_ref(), "/no/shop".as_ref());
            assert_eq!(writes, expected, "{source}");
        }
    }
}
