//! Containers that run this program, with the machine's libraries mounted read-only. They have no image to download.

use std::path::Path;

use super::arguments::EngineFlags;
use super::engine::{CHANGE_TIME, EngineClient};
use super::{images, invalid, mounts, unwritable};
use crate::driver::{CommandLine, TaskSetupError};
use crate::task::AllocationContext;

/// Their empty image under Docker, which cannot run a folder.
const EMPTY_IMAGE: &str = "localhost/revoada-network:1";
/// The first major version of Docker that keeps a container with `--rm` over its restart (moby/moby#46857).
const DOCKER_KEEPS_REMOVABLE_FROM: u32 = 25;
/// The places of the libraries that this program may need.
const LIBRARIES: [&str; 6] = ["/usr", "/lib", "/lib64", "/etc/ld.so.cache", "/nix/store", "/gnu/store"];

/// Gives Docker their image, unless it has it. An error says that `action` has failed.
pub(crate) async fn provide_image(
    engine: &EngineClient,
    of: &AllocationContext,
    action: &str,
) -> Result<(), TaskSetupError> {
    if !engine.is_podman && images::inspect(engine, EMPTY_IMAGE).await?.is_none() {
        let archive = of.runtime.join("empty.tar");
        tokio::fs::write(&archive, [0; 1_024]).await.map_err(unwritable)?;
        let import = engine.command(&["import", &archive.to_string_lossy(), EMPTY_IMAGE]);
        let imported = engine.call(&import, CHANGE_TIME).await;
        imported.map_err(|error| error.during(action))?;
    }
    Ok(())
}

/// Returns the command that runs `revoada task ARGUMENTS` in a new container, which most engines delete when it exits. `root`
/// names an empty folder for it among the agent's files about the allocation. It blocks.
pub(crate) fn command(
    engine: &EngineClient,
    of: &AllocationContext,
    root: &str,
    mut flags: EngineFlags,
    arguments: &[&str],
) -> Result<CommandLine, TaskSetupError> {
    let root = of.runtime.join(root);
    std::fs::create_dir_all(&root).map_err(unwritable)?;
    // With this flag, older versions of Docker kill the container when they restart, in spite of `live-restore`.
    let major = engine
        .version
        .split('.')
        .next()
        .and_then(|major| major.parse::<u32>().ok());
    if engine.is_podman || major >= Some(DOCKER_KEEPS_REMOVABLE_FROM) {
        flags.0.push("--rm".to_owned());
    }
    // SELinux would keep it from the machine's libraries.
    flags.set("security-opt", "label=disable");
    let program = &of.settings.program;
    let program = program.canonicalize().unwrap_or_else(|_| program.clone());
    let libraries = LIBRARIES.iter().map(|path| (Path::new(path), *path));
    let libraries = libraries.filter(|(path, _)| path.exists());
    for (source, target) in libraries.chain([(&*program, "/revoada")]) {
        mounts::add_own(source, target, true, &mut flags).map_err(invalid)?;
    }
    let root = root.to_string_lossy();
    let image: &[&str] = if engine.is_podman {
        &["--rootfs", &root]
    } else {
        &[EMPTY_IMAGE]
    };
    let flags: Vec<&str> = flags.0.iter().map(String::as_str).collect();
    Ok(engine.command(&[&["run"], &flags[..], image, &["/revoada", "task"], arguments].concat()))
}
