//! The backend `systemd-dbus`: its configuration, and opening it.

use futures::future::BoxFuture;
use revoada_core::timestamp::milliseconds;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use revoada_core::keyspace::Revision;
use revoada_store::MirrorKeyspace;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::connection::{SystemdBridgeState, SystemdLink};
use super::follow::SystemdFollower;
use super::manager::SystemdBus;
use super::peer::SystemdPeer;
use super::resource_locks::ResourceLocks;
use super::unit_records::UnitRecords;
use super::writer::UnitWriter;
use crate::Bridge;
use crate::limits::{FIRST_CONTACT_MAX, SYSTEMD_WAITING_MAX};

/// Configuration of the backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SystemdConfig {
    /// Bus that systemd is on.
    pub bus: SystemdBus,
    /// systemd reloads its unit files after each change. Without that, a changed unit keeps its old definition until
    /// somebody runs `systemctl daemon-reload`, and its status has `needsReload`.
    pub auto_reload: bool,
    /// Folder of unit files as this process sees it. Defaults to the folder that systemd reports, which differs only if
    /// this process has a file system of its own.
    pub folder: Option<PathBuf>,
    /// The backend opens even if systemd cannot be reached, and keeps trying to connect.
    pub patient: bool,
    /// Longest time that a backend that is not patient waits for its first complete view of systemd.
    pub patience: Duration,
}

impl SystemdConfig {
    /// Returns the default configuration for the systemd on this bus.
    pub const fn on(bus: SystemdBus) -> Self {
        Self {
            bus,
            auto_reload: true,
            folder: None,
            patient: true,
            patience: Duration::from_secs(10),
        }
    }
}

/// Error of opening the backend.
#[derive(Debug, thiserror::Error)]
pub enum OpenSystemdError {
    /// The address of the bus is not valid.
    #[error("{address:?} is not a D-Bus address, such as unix:path=/run/dbus/system_bus_socket")]
    Address {
        /// Address in the configuration.
        address: String,
        /// Cause of the failure.
        #[source]
        source: zbus::Error,
    },
    /// systemd had to be reachable when the backend opened, and was not.
    #[error("systemd could not be read within {} s: {why}", patience.as_secs_f32())]
    NotRead {
        /// Time that the backend waited.
        patience: Duration,
        /// Last error of the connection.
        why: String,
    },
}

/// Backend that stores resources as systemd units.
pub type SystemdDbusBackend = Bridge<SystemdPeer>;

impl SystemdDbusBackend {
    /// Name of the backend in declarations and outputs.
    pub const NAME: &'static str = super::NAME;

    /// Connects to the systemd that `config` names, and follows it. Dropping the backend ends that and leaves every
    /// unit as it is. Spawns tokio tasks.
    ///
    /// # Errors
    /// Returns [`OpenSystemdError::Address`], and [`OpenSystemdError::NotRead`] if the configuration is not patient.
    pub async fn open(config: SystemdConfig) -> Result<Self, OpenSystemdError> {
        Self::opening(config).await
    }

    /// Boxed, so that this crate compiles it once and not every caller again.
    fn opening(config: SystemdConfig) -> BoxFuture<'static, Result<Self, OpenSystemdError>> {
        Box::pin(async move {
            if let SystemdBus::At(address) = &config.bus
                && let Err(source) = zbus::Address::try_from(address.as_str())
            {
                let address = address.clone();
                return Err(OpenSystemdError::Address { address, source });
            }
            let began = Instant::now();
            let clock = Arc::new(move || milliseconds(began.elapsed()));
            let mirror = Arc::new(MirrorKeyspace::new("systemd", clock));
            let book = Arc::new(UnitRecords::new(Arc::clone(&mirror), first_revision()));
            let shared = Arc::new(SystemdBridgeState::new(config.bus, config.folder, config.auto_reload));
            let (writer, requests) = mpsc::channel(SYSTEMD_WAITING_MAX);
            let mut tasks = JoinSet::new();
            let turns = Arc::new(ResourceLocks::default());
            let follower = SystemdFollower {
                shared: Arc::clone(&shared),
                book: Arc::clone(&book),
                turns: Arc::clone(&turns),
            };
            tasks.spawn(follower.run());
            let writing = UnitWriter {
                shared: Arc::clone(&shared),
                book: Arc::clone(&book),
                turns: Arc::clone(&turns),
            };
            tasks.spawn(writing.run(requests));
            let mut link = shared.link.subscribe();
            let peer = SystemdPeer {
                shared,
                book,
                turns,
                writer,
                _tasks: tasks,
            };
            let backend = Self::new(peer, mirror);
            if config.patient {
                // If systemd answers, the first caller finds everything in the mirror. The first attempt may come too
                // early: while a machine boots, the bus starts a moment before systemd connects to it.
                let _ = timeout(
                    FIRST_CONTACT_MAX,
                    link.wait_for(|link| matches!(link, SystemdLink::Up(_))),
                )
                .await;
                return Ok(backend);
            }
            if timeout(
                config.patience,
                link.wait_for(|link| matches!(link, SystemdLink::Up(_))),
            )
            .await
            .is_ok()
            {
                return Ok(backend);
            }
            let why = match &*link.borrow() {
                SystemdLink::Down(why) => why.clone(),
                SystemdLink::Starting | SystemdLink::Up(_) => "it does not respond".to_owned(),
            };
            Err(OpenSystemdError::NotRead {
                patience: config.patience,
                why,
            })
        })
    }
}

/// Returns the revision at which a bridge starts to count, by one for each change: the time, in microseconds.
///
/// systemd has no revisions, and a restarted bridge must issue neither the same revision twice nor a smaller one.
/// Changes are much rarer than one per microsecond, so the time is ahead of every revision that an earlier bridge
/// counted to. If the clock was set back, the stored limit of the earlier bridge is ahead of them (`state_file`).
/// Rejected: a counter on disk, synced for each change of a unit's state.
fn first_revision() -> Revision {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_micros()).unwrap_or_default().max(1)
}
