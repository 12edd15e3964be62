//! The containers of this machine that may write to a folder while it is sent.

use std::path::{Path, PathBuf};

use revoada_jobspec::compose::RelativeFolder;
use serde::Deserialize;

use crate::commands::apps::image::engine::LocalEngine;
use crate::failure::CliError;

/// The fields of `container inspect` that Docker and podman share.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct LocalContainer {
    name: String,
    mounts: Option<Vec<LocalMount>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LocalMount {
    #[serde(rename = "Source")]
    source: PathBuf,
    #[serde(rename = "RW")]
    is_writable: bool,
}

/// Returns the running containers of an engine; none if that is not installed, or does not answer this user.
async fn running(program: &Path) -> Option<Vec<LocalContainer>> {
    let engine = LocalEngine::find(Some(program)).await.ok()?;
    let ids = engine.ask(&["ps", "--quiet"]).await.ok()?;
    if ids.trim().is_empty() {
        return None;
    }
    let mut question = vec!["container", "inspect"];
    question.extend(ids.split_whitespace());
    serde_json::from_str(&engine.ask(&question).await.ok()?).ok()
}

impl LocalContainer {
    /// Returns true if it may write a folder, or a part of that. A mount above the project, such as `/`, is no sign of that.
    fn writes_to(&self, folder: &Path, project: &Path) -> bool {
        let writable = self.mounts.iter().flatten().filter(|mount| mount.is_writable);
        let mut sources = writable.map(|mount| real(&mount.source));
        sources.any(|source| source.starts_with(folder) || (folder.starts_with(&source) && source.starts_with(project)))
    }
}

fn real(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// Refuses a folder that a container of the chosen engine may write, or else one of Docker or podman.
pub(super) async fn refuse(engine: Option<&Path>, project: &Path, folder: &RelativeFolder) -> Result<(), CliError> {
    let programs = engine.map_or_else(|| vec![Path::new("docker"), Path::new("podman")], |chosen| vec![chosen]);
    let path = real(&folder.path);
    for program in programs {
        let containers = running(program).await.unwrap_or_default();
        if let Some(writer) = containers.iter().find(|one| one.writes_to(&path, project)) {
            let (name, source) = (writer.name.trim_start_matches('/'), &folder.source);
            let message = format!("the container {name:?} of this machine writes to {source}, so that cannot be sent");
            let hint = format!("stop it first, for example with `{} compose stop`", program.display());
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
            let container: LocalContainer = serde_json::from_value(inspected).unwrap();
            let writes = container.writes_to("/no/shop/data".as_ref(), "/no/shop".as_ref());
            assert_eq!(writes, expected, "{source}");
        }
    }
}
