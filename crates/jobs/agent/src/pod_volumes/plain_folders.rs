//! The volumes of an agent without a container engine: one folder for each, in its own. Everything here blocks.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use revoada_scheduler::ENGINE_VOLUME_PREFIX;
use revoada_system::durable_file::{self, FileReaders};

use crate::folders;

/// Returns the folder with the volumes of the agent with this folder. Whatever deletes a node has to keep it.
pub fn local_volumes_folder(agent: &Path) -> PathBuf {
    agent.join("volumes")
}

fn path_of(agent: &Path, engine_name: &str) -> io::Result<PathBuf> {
    match engine_name.starts_with(ENGINE_VOLUME_PREFIX) && !engine_name.contains('/') {
        true => Ok(local_volumes_folder(agent).join(engine_name)),
        false => Err(io::Error::other(format!("{engine_name:?} is not the name of a volume"))),
    }
}

/// Returns the folder of a volume, which has to exist.
pub(crate) fn find(agent: &Path, engine_name: &str) -> io::Result<PathBuf> {
    let folder = path_of(agent, engine_name)?;
    match folder.is_dir() {
        true => Ok(folder),
        false => Err(io::Error::other(format!("the folder {} is missing", folder.display()))),
    }
}

/// Returns the names of all volumes.
pub(crate) fn list(agent: &Path) -> io::Result<BTreeSet<String>> {
    let entries = match fs::read_dir(local_volumes_folder(agent)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        entries => entries?,
    };
    let mut names = BTreeSet::new();
    for entry in entries {
        let name = entry?.file_name().into_string().ok();
        names.extend(name.filter(|name| name.starts_with(ENGINE_VOLUME_PREFIX)));
    }
    Ok(names)
}

/// Creates a volume, unless it exists.
pub(crate) fn create(agent: &Path, engine_name: &str) -> io::Result<()> {
    durable_file::create_folder(&path_of(agent, engine_name)?, FileReaders::Owner)
}

/// Deletes a volume, if it exists.
pub(crate) fn delete(agent: &Path, engine_name: &str) -> io::Result<()> {
    folders::delete(&path_of(agent, engine_name)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_found_only_between_its_creation_and_its_deletion_and_never_outside() {
        let (home, name) = (tempfile::tempdir().unwrap(), "revoada.a.default.db");
        let agent = home.path();
        assert!(find(agent, name).is_err() && list(agent).unwrap().is_empty());
        create(agent, name).unwrap();
        fs::write(find(agent, name).unwrap().join("file"), "data").unwrap();
        assert_eq!(list(agent).unwrap(), BTreeSet::from([name.to_owned()]));
        assert!(delete(agent, "revoada.a.default.db/..").is_err());
        delete(agent, name).unwrap();
        assert!(find(agent, name).is_err());
    }
}
