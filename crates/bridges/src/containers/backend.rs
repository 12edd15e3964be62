//! Opening the backend `supervised-systemd`.

use futures::future::BoxFuture;
use revoada_core::timestamp::milliseconds;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use revoada_store::{MirrorKeyspace, OpenFolderError, StoreError};
use revoada_system::task;
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::config::SupervisedSystemdConfig;
use super::engine::ContainerEngine;
use super::follower::follow;
use super::keeper::shown;
use super::peer::{ContainersPeer, NAME};
use super::shared::PodBackendState;
use super::store::ManifestStore;
use super::translate::setting::{HostProperties, TranslationContext};
use crate::Bridge;
use crate::limits::{CONTAINERS_LET_GO_MAX, FIRST_CONTACT_MAX, RETRY_PAUSE};
use crate::systemd::units::UnitFolder;

/// Backend that runs Pods as containers supervised by the machine's systemd.
pub type SupervisedSystemdBackend = Bridge<ContainersPeer>;

/// Error of opening the backend.
#[derive(Debug, thiserror::Error)]
pub enum OpenSupervisedSystemdError {
    /// The container engine is not installed.
    #[error(
        "{} was not found{}: install it, or declare the other runtime",
        program.display(),
        if program.is_absolute() { "" } else { " in this node's PATH" }
    )]
    NoEngine {
        /// Path of the program, or its bare name if it was not found on the search path.
        program: PathBuf,
    },
    /// The folder of resources cannot be opened.
    #[error("cannot open the folder {}", path.display())]
    State {
        /// Path of the folder.
        path: PathBuf,
        /// Cause of the failure.
        #[source]
        source: OpenFolderError,
    },
    /// Another folder of the backend cannot be created.
    #[error("cannot create the folder {}", path.display())]
    Folder {
        /// Path of the folder.
        path: PathBuf,
        /// Cause of the failure.
        #[source]
        source: io::Error,
    },
    /// The stored resources do not fit into the mirror.
    #[error("cannot load the previously applied resources")]
    Shown(#[source] StoreError),
    /// systemd had to be reachable when the backend opened, and was not.
    #[error("systemd could not be reached within {} s: {why}", patience.as_secs_f32())]
    NotReached {
        /// Time that the backend waited.
        patience: Duration,
        /// Last error of the connection.
        why: String,
    },
}

impl SupervisedSystemdBackend {
    /// Name of the backend in declarations and outputs.
    pub const NAME: &'static str = NAME;

    /// Opens the backend with the Pods that were applied before, and leaves their running containers untouched.
    /// Dropping the backend stops none of them. Spawns tokio tasks.
    ///
    /// # Errors
    /// Fails if the engine or a folder cannot be used, and if systemd is not reached in time and the configuration is
    /// not patient.
    pub async fn open(config: SupervisedSystemdConfig) -> Result<Self, OpenSupervisedSystemdError> {
        Self::opening(config).await
    }

    /// Boxed, so that this crate compiles it once and not every caller again.
    fn opening(config: SupervisedSystemdConfig) -> BoxFuture<'static, Result<Self, OpenSupervisedSystemdError>> {
        Box::pin(async move {
            let program = config.engine.program.clone();
            if !(program.is_absolute() && program.is_file()) {
                return Err(OpenSupervisedSystemdError::NoEngine { program });
            }
            let store = open_store(&config.folders.state).await?;
            let run = &config.folders.run;
            let made = make_private(run).and_then(|()| fs::create_dir_all(run.join("said")));
            made.map_err(|source| OpenSupervisedSystemdError::Folder {
                path: run.clone(),
                source,
            })?;
            let began = Instant::now();
            let clock = Arc::new(move || milliseconds(began.elapsed()));
            let mirror = Arc::new(MirrorKeyspace::new("systemd", clock));
            let units = UnitFolder::new(&config.folders.units, NAME);
            let setting = Arc::new(TranslationContext {
                engine: config.engine,
                folders: config.folders,
                host: this_machine(config.hostname),
                network: config.network,
            });
            let shared = Arc::new(PodBackendState::new(
                ContainerEngine::new(setting),
                units,
                store,
                mirror,
            ));
            show_what_was_applied(&shared).map_err(OpenSupervisedSystemdError::Shown)?;
            let following = tokio::spawn(follow(Arc::clone(&shared), config.bus)).abort_handle();
            let mirror = Arc::clone(&shared.mirror);
            let peer = ContainersPeer {
                shared,
                following,
                engine_said: Mutex::default(),
            };
            let backend = Self::new(peer, mirror);

            let patience = if config.patient {
                FIRST_CONTACT_MAX
            } else {
                config.patience
            };
            let until = Instant::now() + patience;
            loop {
                match backend.mirror().served() {
                    Ok(()) => return Ok(backend),
                    Err(_) if Instant::now() < until => sleep(Duration::from_millis(5)).await,
                    Err(_) if config.patient => return Ok(backend),
                    Err(why) => {
                        let why = why.to_string();
                        return Err(OpenSupervisedSystemdError::NotReached { patience, why });
                    }
                }
            }
        })
    }
}

async fn open_store(state: &Path) -> Result<ManifestStore, OpenSupervisedSystemdError> {
    let until = Instant::now() + CONTAINERS_LET_GO_MAX;
    loop {
        let path = state.to_owned();
        match task::blocking(move || ManifestStore::open(&path)).await {
            // A backend that was dropped a moment ago releases the folder when its tasks have ended.
            Err(OpenFolderError::InUse { .. }) if Instant::now() < until => sleep(RETRY_PAUSE).await,
            opened => {
                return opened.map_err(|source| OpenSupervisedSystemdError::State {
                    path: state.to_owned(),
                    source,
                });
            }
        }
    }
}

fn make_private(folder: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    fs::create_dir_all(folder)?;
    fs::set_permissions(folder, fs::Permissions::from_mode(0o700))
}

/// Fills the mirror, above every revision that was ever handed out. Nobody reads it before systemd has been reached.
fn show_what_was_applied(shared: &PodBackendState) -> Result<(), StoreError> {
    let mut all = Vec::new();
    for kept in shared.store.all() {
        all.push(if kept.resource.reference.kind == "Pod" {
            shown(&kept.resource, &kept.uid(), json!({"phase": "Pending"}))?
        } else {
            kept.resource
        });
    }
    let first = shared.store.first_revision();
    shared.reach(first)?;
    shared.mirror.saw_all(first, &all, |_| true)?;
    // Watches of an earlier process cannot be resumed.
    shared.mirror.reset(first)?;
    Ok(())
}

fn this_machine(name: String) -> HostProperties {
    let groups = Path::new("/sys/fs/cgroup");
    // cgroup v2 lists its controllers in one file; v1 has a folder for each.
    let unified = fs::read_to_string(groups.join("cgroup.controllers"));
    let has = |controller: &str| match &unified {
        Ok(controllers) => controllers.split_whitespace().any(|one| one == controller),
        Err(_) => groups.join(controller).is_dir(),
    };
    HostProperties {
        name,
        address: own_address().unwrap_or_else(|| "127.0.0.1".to_owned()),
        limits_memory: has("memory"),
        limits_cpu: has("cpu"),
    }
}

/// Returns the address by which others reach this machine. Sends nothing: connecting a UDP socket only looks up the
/// route.
fn own_address() -> Option<String> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect("192.0.2.1:9").ok()?;
    Some(socket.local_addr().ok()?.ip().to_string())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use revoada_core::declaration::ContainerRuntime;
    use revoada_store::StoreBackend as _;

    use super::super::translate::setting::PodFolders;
    use super::*;
    use crate::systemd::SystemdBus;

    #[tokio::test]
    async fn an_engine_that_is_not_on_the_search_path_is_told_as_that() {
        let config = SupervisedSystemdConfig::system(ContainerRuntime::Podman, "here", None);
        let refused = SupervisedSystemdBackend::open(config).await.err().unwrap();
        let expected = "podman was not found in this node's PATH: install it, or declare the other runtime";
        assert_eq!(refused.to_string(), expected);
    }

    #[tokio::test]
    async fn who_looks_at_its_health_often_does_not_start_the_engine_each_time() {
        let folder = tempfile::tempdir().unwrap();
        let (engine, asked) = (folder.path().join("engine"), folder.path().join("asked"));
        fs::write(&engine, format!("#!/bin/sh\necho 5.0 | tee -a {}\n", asked.display())).unwrap();
        fs::set_permissions(&engine, fs::Permissions::from_mode(0o700)).unwrap();
        let mut config = SupervisedSystemdConfig::system(ContainerRuntime::Podman, "here", None);
        config.folders = PodFolders {
            units: folder.path().join("units"),
            run: folder.path().join("run"),
            state: folder.path().join("state"),
        };
        config.bus = SystemdBus::At(format!("unix:path={}", folder.path().join("no-bus").display()));
        config.engine.program = engine;
        let backend = SupervisedSystemdBackend::open(config).await.unwrap();
        for _ in 0..3 {
            let health = backend.health().await;
            assert!(
                health.checks.iter().any(|check| check.name == "engine" && check.ok),
                "{health:?}"
            );
        }
        assert_eq!(fs::read_to_string(asked).unwrap(), "5.0\n");
    }
}
