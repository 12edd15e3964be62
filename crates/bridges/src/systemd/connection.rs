//! The connection to systemd, as all parts of the bridge see it.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use revoada_store::StoreError;
use tokio::sync::{Mutex, watch};

use super::manager::{SystemdBus, SystemdClient};
use super::refusal::ManagerError;
use super::state_file::SystemdStateFile;
use super::units::UnitFolder;

/// A working connection, and the folder for unit files.
#[derive(Debug, Clone)]
pub(super) struct SystemdConnection {
    pub(super) manager: SystemdClient,
    pub(super) folder: UnitFolder,
    /// The folder is cleared at boot, and so are the links that enable its units.
    pub(super) is_runtime: bool,
}

/// State of the connection.
#[derive(Debug, Clone)]
pub(super) enum SystemdLink {
    /// The first connection is being made.
    Starting,
    /// All units were read, and are followed.
    Up(SystemdConnection),
    /// systemd cannot be reached, for this reason.
    Down(String),
}

/// State that the follower, the writer and the callers share.
pub(super) struct SystemdBridgeState {
    pub(super) bus: SystemdBus,
    pub(super) folder: Option<PathBuf>,
    pub(super) auto_reload: bool,
    pub(super) link: watch::Sender<SystemdLink>,
    /// Held while unit files are written, and while all of them are read.
    pub(super) files: Mutex<()>,
    pub(super) kept: SystemdStateFile,
    /// Number of reloads that this bridge started and whose signal has not arrived yet.
    own_reloads: AtomicUsize,
}

impl SystemdBridgeState {
    pub(super) fn new(bus: SystemdBus, folder: Option<PathBuf>, auto_reload: bool) -> Self {
        Self {
            bus,
            folder,
            auto_reload,
            link: watch::Sender::new(SystemdLink::Starting),
            files: Mutex::default(),
            kept: SystemdStateFile::default(),
            own_reloads: AtomicUsize::new(0),
        }
    }

    /// Returns the connection, if it works.
    pub(super) fn connected(&self) -> Result<SystemdConnection, StoreError> {
        match &*self.link.borrow() {
            SystemdLink::Up(connected) => Ok(connected.clone()),
            SystemdLink::Starting => Err(StoreError::unavailable("revoada is not connected to systemd yet")),
            SystemdLink::Down(why) => Err(StoreError::unavailable(format_args!(
                "systemd cannot be reached: {why}"
            ))),
        }
    }

    /// Connects, and finds the folder for the administrator's unit files.
    pub(super) async fn connect(&self) -> Result<SystemdConnection, ManagerError> {
        let manager = SystemdClient::connect(&self.bus).await?;
        let paths = manager.property("UnitPath").await?;
        let paths = Vec::<String>::try_from(paths).unwrap_or_default();
        // The other paths are for generators, transient units and `systemctl set-property`.
        let is_for_units =
            |path: &&String| matches!(Path::new(path).file_name(), Some(name) if name == "system" || name == "user");
        let found = paths.iter().find(is_for_units);
        let found = found.ok_or(ManagerError::Unreachable {
            what: Some("it reports no directory for unit files"),
            source: None,
        })?;
        self.forget_reloads();
        Ok(SystemdConnection {
            manager,
            is_runtime: found.starts_with("/run/"),
            folder: UnitFolder::new(self.folder.clone().unwrap_or_else(|| found.into()), super::NAME),
        })
    }

    /// Makes systemd reload its unit files.
    pub(super) async fn reload(&self, manager: &SystemdClient) -> Result<(), ManagerError> {
        self.own_reloads.fetch_add(1, Ordering::Relaxed);
        let reloaded = manager.reload().await;
        if reloaded.is_err() {
            self.heard_reload();
        }
        reloaded
    }

    /// Resets the count after signals were lost. A reload that is reported later only costs another look at the files.
    pub(super) fn forget_reloads(&self) {
        self.own_reloads.store(0, Ordering::Relaxed);
    }

    /// Counts a reported reload; returns true if this bridge started it.
    pub(super) fn heard_reload(&self) -> bool {
        let one_less = |reloads: usize| reloads.checked_sub(1);
        let counted = self
            .own_reloads
            .try_update(Ordering::Relaxed, Ordering::Relaxed, one_less);
        counted.is_ok()
    }
}
