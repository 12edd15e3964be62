//! The follower: observes systemd, and records its state.
//!
//! It reads everything once, then relies on signals. Each has its position in the connection's messages, so that an
//! older signal never overwrites a newer state. During a reload systemd reports every unit as removed and new; the
//! result is checked once the reload has ended, and usually nothing has changed. Rejected: reading the state after each
//! signal. A thousand units that start would cost a thousand calls with four hundred properties each.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use futures::StreamExt as _;
use revoada_core::error::ErrorChain;
use revoada_net::backoff::Backoff;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::connection::{SystemdBridgeState, SystemdConnection, SystemdLink};
use super::deferred_jobs::{DeferredJob, have_done};
use super::document::DesiredUnit;
use super::manager::{ListedUnit, SystemdClient, UnitOperation};
use super::names::kind_of;
use super::properties::UnitProperties;
use super::refusal::ManagerError;
use super::resource_locks::ResourceLocks;
use super::signals::{SignalEvent, SignalSubscription, SystemdSignal};
use super::unit_records::{UnitRecord, UnitRecords, id_of, known_of};
use super::units::{UnitFileError, UnitFolder, disk};
use crate::limits::{RETRY_PAUSE, RETRY_PAUSE_MAX, SYSTEMD_CALLS_MAX, SYSTEMD_HEARD_EVERY, SYSTEMD_SETTLED_AFTER};

/// Reason why following systemd ended.
#[derive(Debug, thiserror::Error)]
enum SystemdFollowError {
    #[error(transparent)]
    Manager(#[from] ManagerError),
    #[error("cannot read the unit files")]
    Files(#[from] UnitFileError),
    #[error("cannot record the units in the mirror")]
    Mirror(#[from] revoada_store::KeyspaceError),
    #[error("{0}")]
    Ended(Arc<str>),
}

/// Follows one systemd for as long as the backend exists.
pub(super) struct SystemdFollower {
    pub(super) shared: Arc<SystemdBridgeState>,
    pub(super) book: Arc<UnitRecords>,
    pub(super) turns: Arc<ResourceLocks>,
}

/// Units that were loaded and unloaded lately, until the outcome is clear.
#[derive(Default)]
struct UnsettledUnits {
    /// New units, with the properties that were reported since.
    new: BTreeMap<String, UnitProperties>,
    gone: BTreeSet<String>,
    is_reloading: bool,
    /// Somebody else reloaded systemd: our unit files may have changed, too.
    has_foreign_reload: bool,
    /// Time at which the outcome is checked.
    at: Option<Instant>,
}

impl SystemdFollower {
    pub(super) async fn run(self) {
        let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
        loop {
            let broken = match self.connect().await {
                Ok((connected, signals)) => {
                    backoff.reset();
                    // Aborted when the connection ends.
                    let mut starting = JoinSet::new();
                    let (shared, book, turns) = (&self.shared, &self.book, &self.turns);
                    let due = start_due(
                        connected.clone(),
                        Arc::clone(shared),
                        Arc::clone(book),
                        Arc::clone(turns),
                    );
                    starting.spawn(due);
                    self.follow(&connected, signals).await
                }
                Err(broken) => broken,
            };
            let why = ErrorChain(&broken).to_string();
            tracing::info!(%why, "lost the connection to systemd; reconnecting");
            self.book.mirror.lost(&*why);
            self.shared.link.send_replace(SystemdLink::Down(why));
            backoff.wait().await;
        }
    }

    async fn connect(&self) -> Result<(SystemdConnection, SignalSubscription), SystemdFollowError> {
        let connected = self.shared.connect().await?;
        let signals = connected.manager.signals();
        let folder = connected.folder.path();
        self.book.count_above(self.shared.kept.read(folder));
        self.read_all(&connected).await?;
        self.shared.kept.reach(folder, self.book.mirror.revision());
        self.book.mirror.fresh();
        self.shared.link.send_replace(SystemdLink::Up(connected.clone()));
        Ok((connected, signals))
    }

    /// Reads every unit, and every unit file of this bridge.
    async fn read_all(&self, connected: &SystemdConnection) -> Result<(), SystemdFollowError> {
        let _files = self.shared.files.lock().await;
        let ours = files_of(&connected.folder).await?;
        let manager = &connected.manager;
        let listed = manager.list().await?;
        let listed: Vec<ListedUnit> = listed.into_iter().filter(|one| kind_of(&one.unit).is_some()).collect();
        let details = details(manager, &listed).await?;
        let mut found: BTreeMap<String, UnitRecord> = BTreeMap::new();
        let mut is_behind = false;
        for (listed, details) in listed.iter().zip(&details) {
            found.insert(listed.unit.clone(), known_of(listed, details));
        }
        for wanted in ours {
            let one = found.entry(id_of(&wanted)).or_default();
            let position = listed.iter().position(|listed| listed.unit == wanted.unit);
            is_behind |= position.is_some_and(|at| details[at].flag("NeedDaemonReload") == Some(true));
            one.wanted = Some(Arc::new(wanted));
        }
        found.retain(|_, one| one.wanted.is_some() || one.status.is_there());
        // The process that wrote the files did not get to the reload, or got no answer to it.
        if is_behind && self.shared.auto_reload {
            self.shared.reload(manager).await?;
        }
        Ok(self.book.begin(found)?)
    }

    async fn follow(&self, connected: &SystemdConnection, mut signals: SignalSubscription) -> SystemdFollowError {
        let mut unsettled = UnsettledUnits::default();
        let mut ask = interval(SYSTEMD_HEARD_EVERY);
        ask.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let settled_at = unsettled.at.unwrap_or_else(|| Instant::now() + SYSTEMD_HEARD_EVERY);
            let done = tokio::select! {
                heard = signals.next() => self.hear(heard, connected, &mut unsettled).await,
                () = sleep_until(settled_at), if unsettled.at.is_some() => self.settle(connected, &mut unsettled).await,
                _ = ask.tick() => match connected.manager.property("Version").await {
                    Err(error) => Err(error.into()),
                    // Signals that were sent before the answer have arrived by now.
                    Ok(_) => loop {
                        let Some(heard) = signals.at_hand() else {
                            self.book.mirror.fresh();
                            let revision = self.book.mirror.revision();
                            self.shared.kept.reach(connected.folder.path(), revision);
                            break Ok(());
                        };
                        if let Err(broken) = self.hear(heard, connected, &mut unsettled).await {
                            break Err(broken);
                        }
                    },
                },
            };
            if let Err(broken) = done {
                return broken;
            }
        }
    }

    async fn hear(
        &self,
        heard: SignalEvent,
        connected: &SystemdConnection,
        unsettled: &mut UnsettledUnits,
    ) -> Result<(), SystemdFollowError> {
        let signal = match heard {
            SignalEvent::Signal(signal) => signal,
            SignalEvent::Missed(missed) => {
                tracing::debug!(missed, "missed signals from systemd; reading all units again");
                self.shared.forget_reloads();
                // The end of a reload may be among them, or the return of a unit that had gone.
                *unsettled = UnsettledUnits::default();
                return self.read_all(connected).await;
            }
        };
        match signal {
            SystemdSignal::Changed { unit, properties, more } => {
                if let Some(told) = unsettled.new.get_mut(&unit) {
                    told.update(&properties);
                }
                // A unit that is new to systemd may have been recorded since: its writer starts it at once.
                self.book.changed(&unit, &properties, more);
            }
            SystemdSignal::JobRemoved { unit, result } => self.book.job_ended(&unit, result),
            SystemdSignal::UnitNew { unit } => {
                if !unsettled.gone.remove(&unit) && self.book.is_new(&unit) {
                    unsettled.new.insert(unit, UnitProperties::default());
                }
            }
            SystemdSignal::UnitRemoved { unit } => {
                if unsettled.new.remove(&unit).is_none() && kind_of(&unit).is_some() {
                    unsettled.gone.insert(unit);
                }
            }
            SystemdSignal::Reloading(is_reloading) => {
                unsettled.is_reloading = is_reloading;
                if !is_reloading {
                    self.book.reloaded();
                    unsettled.has_foreign_reload |= !self.shared.heard_reload();
                }
            }
            SystemdSignal::Ended(why) => return Err(SystemdFollowError::Ended(why)),
        }
        let is_something = !unsettled.new.is_empty() || !unsettled.gone.is_empty() || unsettled.has_foreign_reload;
        unsettled.at = match unsettled.at {
            _ if unsettled.is_reloading || !is_something => None,
            None => Some(Instant::now() + SYSTEMD_SETTLED_AFTER),
            at => at,
        };
        Ok(())
    }

    /// Processes the units that were loaded and unloaded.
    async fn settle(
        &self,
        connected: &SystemdConnection,
        unsettled: &mut UnsettledUnits,
    ) -> Result<(), SystemdFollowError> {
        let now = std::mem::take(unsettled);
        if now.has_foreign_reload {
            let _files = self.shared.files.lock().await;
            self.book.found_files(files_of(&connected.folder).await?);
        }
        for unit in &now.gone {
            self.book.vanished(unit);
        }
        if now.new.is_empty() {
            return Ok(());
        }
        // Asking for a unit by its name would load it again, and the signals would never end.
        for listed in connected.manager.list().await? {
            if let Some(told) = now.new.get(&listed.unit) {
                self.book.appeared(&listed, told);
            }
        }
        Ok(())
    }
}

/// Starts the units that should be active but are not enabled, once after each start of systemd.
async fn start_due(
    connected: SystemdConnection,
    shared: Arc<SystemdBridgeState>,
    book: Arc<UnitRecords>,
    turns: Arc<ResourceLocks>,
) {
    let (manager, folder) = (connected.manager, connected.folder);
    let began = manager.property("UserspaceTimestamp").await;
    let Some(began) = began.ok().and_then(|began| u64::try_from(began).ok()) else {
        return;
    };
    // If this cannot be recorded, every new bridge would start units again that have completed since.
    if shared.kept.has_seen(began) || !shared.kept.saw(folder.path(), 0) {
        return;
    }
    let due = book.to_be_started().into_iter().map(|wanted| DeferredJob {
        verb: UnitOperation::Start,
        unit: wanted.unit.clone(),
        wanted: Some(wanted),
    });
    have_done(manager, book, turns, due.collect()).await;
    shared.kept.saw(folder.path(), began);
}

/// Reads this bridge's unit files again. The caller holds the lock on them.
pub(super) async fn look_again(folder: &UnitFolder, book: &UnitRecords) {
    match files_of(folder).await {
        Ok(files) => book.found_files(files),
        Err(error) => tracing::warn!(error = %ErrorChain(&error), "cannot read the changed unit files"),
    }
}

/// Returns the documents of this bridge's unit files in a folder.
async fn files_of(folder: &UnitFolder) -> Result<Vec<DesiredUnit>, UnitFileError> {
    let (folder, path) = (folder.clone(), folder.path().to_owned());
    let read = move || {
        let files = folder.ours()?;
        Ok(files
            .into_iter()
            .filter_map(|file| {
                let name = file.name.clone();
                let found = DesiredUnit::found(file);
                if found.is_none() {
                    tracing::warn!(
                        file = name,
                        "ignoring a unit file written by revoada: its comments no longer contain a valid document"
                    );
                }
                found
            })
            .collect())
    };
    let ended = |error| Err(disk("read", &path, io::Error::other(error)));
    tokio::task::spawn_blocking(read).await.unwrap_or_else(ended)
}

/// Returns all properties of these units, in the same order.
async fn details(manager: &SystemdClient, units: &[ListedUnit]) -> Result<Vec<UnitProperties>, ManagerError> {
    let ask = |listed: &ListedUnit| {
        let (manager, unit) = (manager.clone(), listed.unit.clone());
        async move { manager.properties(&unit).await }
    };
    let asked: Vec<_> = units.iter().map(ask).collect();
    let answers: Vec<_> = futures::stream::iter(asked).buffered(SYSTEMD_CALLS_MAX).collect().await;
    answers.into_iter().collect()
}
