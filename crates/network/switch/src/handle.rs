//! The node's side of its switch: the table that the switch should have, and its last report.
//!
//! The methods change the table in memory and mark the entry. [`SwitchHandle::run`] brings the marked entries to the switch
//! and to the disk. The switch runs only while it has a port, so a node without containers has none.

mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_system::task;
use tokio::sync::{Notify, OnceCell, mpsc, watch};
use tokio::time::{Instant, timeout};

use crate::limits::DELIVERIES_MAX;
use crate::peer_id::PeerId;
use crate::protocol::{PROTOCOL_VERSION, PeerProbe, RelayedDatagrams, SwitchLaunch, SwitchReport};
use crate::table::{Endpoint, EntryKey, PeerRecord, SwitchTable, TableChange};
use crate::wireguard::SwitchKey;
use crate::{channel, journal, process};

/// The longest wait for the switch to acknowledge a change, which includes its start.
const ACKNOWLEDGE_TIME_MAX: Duration = Duration::from_secs(10);
/// The longest wait for the answers to a probe.
const PROBE_TIME_MAX: Duration = Duration::from_secs(4);
/// The time for which a switch keeps running without ports, because the next container usually follows.
const LINGER_TIME: Duration = Duration::from_secs(60);

/// The settings of a node's switch.
#[derive(Debug, Clone)]
pub struct SwitchSettings {
    /// Its folder, which is created when it is needed. It is absolute.
    pub folder: PathBuf,
    /// The program whose hidden command `task switch ARGUMENTS…` calls [`switch_main`](crate::switch_main).
    pub program: PathBuf,
    /// This node.
    pub node: PeerId,
    /// The address of its UDP socket.
    pub listen: SocketAddr,
}

/// The switch has not done what it was asked to.
#[derive(Debug, thiserror::Error)]
pub enum SwitchError {
    /// The holder's socket does not accept a connection.
    #[error("the holder of the network does not lend its device")]
    Holder(#[source] io::Error),
    /// The switch cannot start, or does not answer.
    #[error("the node's switch is not running: {0}")]
    Unavailable(String),
}

/// The state of a node's switch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SwitchStatus {
    /// Its last report; none while it does not run.
    pub report: Option<SwitchReport>,
    /// The problems of the node's network by their subjects, as clauses that follow the node's name.
    pub problems: BTreeMap<&'static str, String>,
}

/// The table, and the work that is left for the session.
#[derive(Default)]
struct WantedState {
    table: SwitchTable,
    /// The entries that the switch and the disk do not have yet.
    changed: BTreeSet<EntryKey>,
    probes: Vec<PeerId>,
    /// The number of the next ping. It rises whenever a caller waits for an acknowledgement.
    version: u64,
    /// The switch runs until then even without ports.
    kept_until: Option<Instant>,
}

impl WantedState {
    fn is_switch_needed(&self) -> bool {
        !self.table.ports().is_empty() || self.kept_until.is_some_and(|until| Instant::now() < until)
    }
}

struct SharedHandle {
    settings: SwitchSettings,
    launch: SwitchLaunch,
    key: OnceCell<SwitchKey>,
    state: Mutex<WantedState>,
    /// Wakes the session after a change of `state`.
    has_work: Notify,
    status: watch::Sender<SwitchStatus>,
    /// Changes when a node gets its first endpoint.
    new_nodes: watch::Sender<()>,
    deliveries: mpsc::Sender<RelayedDatagrams>,
    delivered: tokio::sync::Mutex<mpsc::Receiver<RelayedDatagrams>>,
}

/// See the module. Cloning it is cheap.
#[derive(Clone)]
pub struct SwitchHandle(Arc<SharedHandle>);

impl SwitchHandle {
    /// Reads the table that an earlier process of the node has left, without the ports whose holders have exited. It blocks.
    pub fn open(settings: SwitchSettings) -> Self {
        let mut table = journal::read(&settings.folder);
        for (address, socket) in table.ports().clone() {
            if channel::connect(&socket).is_err_and(|error| channel::is_absent(&error)) {
                table.apply(TableChange::Port(address, None));
            }
        }
        let file = std::fs::metadata(&settings.program);
        let stamp = file.map(|file| format!("{}:{}:{}.{}", file.ino(), file.len(), file.mtime(), file.mtime_nsec()));
        let (deliveries, delivered) = mpsc::channel(DELIVERIES_MAX);
        Self(Arc::new(SharedHandle {
            launch: SwitchLaunch {
                protocol: PROTOCOL_VERSION,
                program: stamp.unwrap_or_default(),
                node: settings.node,
                listen: settings.listen,
            },
            settings,
            key: OnceCell::new(),
            state: Mutex::new(WantedState {
                table,
                ..WantedState::default()
            }),
            has_work: Notify::new(),
            status: watch::Sender::default(),
            new_nodes: watch::Sender::default(),
            deliveries,
            delivered: delivered.into(),
        }))
    }

    /// Returns its settings.
    pub fn settings(&self) -> &SwitchSettings {
        &self.0.settings
    }

    /// Starts the switch whenever it is needed, replaces one of another program, and keeps its table up to date. `relay`
    /// gets the datagrams for the TLS links, and must not block. The switch keeps running when this future is dropped.
    pub async fn run(&self, relay: &(dyn Fn(RelayedDatagrams) + Sync)) {
        Box::pin(session::run(self, relay)).await;
    }

    /// Ends the switch, after [`Self::run`] was dropped.
    ///
    /// # Errors
    /// It cannot be killed.
    pub async fn end(&self) -> io::Result<()> {
        let folder = self.0.settings.folder.clone();
        task::blocking(move || process::end_switch(&folder)).await
    }

    fn change(&self, state: &mut WantedState, change: TableChange) {
        if let TableChange::Endpoint(_, Some(endpoint)) = &change
            && !state.table.has_endpoints_on(endpoint.node)
        {
            self.0.new_nodes.send_replace(());
        }
        if matches!(change, TableChange::Port(_, None)) {
            state.kept_until = Some(Instant::now() + LINGER_TIME);
        }
        // A new session sends the whole table.
        if state.is_switch_needed() {
            state.changed.insert(change.key());
        }
        state.table.apply(change);
        self.0.has_work.notify_one();
    }

    fn change_if_different(&self, change: TableChange) {
        let mut state = self.0.state.lock();
        if state.table.entry(change.key()) != change {
            self.change(&mut state, change);
        }
    }

    /// Sets or deletes the owner of an address.
    pub fn set_endpoint(&self, address: Ipv4Addr, endpoint: Option<Endpoint>) {
        self.change_if_different(TableChange::Endpoint(address, endpoint));
    }

    /// Sets the owners of all addresses, those on this node too. Only the differences reach the switch and the disk.
    pub fn replace_endpoints(&self, endpoints: BTreeMap<Ipv4Addr, Endpoint>) {
        let mut state = self.0.state.lock();
        let (mut old, mut changes) = (state.table.endpoints().iter().peekable(), Vec::new());
        for (address, endpoint) in endpoints {
            while let Some((gone, _)) = old.next_if(|(other, _)| **other < address) {
                changes.push(TableChange::Endpoint(*gone, None));
            }
            let present = old.next_if(|(other, _)| **other == address);
            if present.is_none_or(|(_, present)| *present != endpoint) {
                changes.push(TableChange::Endpoint(address, Some(endpoint)));
            }
        }
        changes.extend(old.map(|(gone, _)| TableChange::Endpoint(*gone, None)));
        changes.into_iter().for_each(|change| self.change(&mut state, change));
    }

    /// Connects the device that a holder lends on `socket`, and waits until the switch has it. Call it again for a new
    /// holder. The port goes away when its holder exits.
    ///
    /// # Errors
    /// The holder does not run. Or the switch does not, and then the port is connected as soon as it does.
    pub async fn attach(&self, address: Ipv4Addr, socket: &Path) -> Result<(), SwitchError> {
        channel::connect(socket).map_err(SwitchError::Holder)?;
        self.detach(socket);
        self.keep_running();
        self.change(
            &mut self.0.state.lock(),
            TableChange::Port(address, Some(socket.to_owned())),
        );
        self.0.new_nodes.send_replace(());
        self.settle().await
    }

    /// Disconnects the device that is lent on `socket`, if there is one.
    pub fn detach(&self, socket: &Path) {
        let mut state = self.0.state.lock();
        let port = state.table.ports().iter().find(|(_, other)| *other == socket);
        if let Some(address) = port.map(|(address, _)| *address) {
            self.change(&mut state, TableChange::Port(address, None));
        }
    }

    /// Runs the switch for the next minute, even without ports.
    pub fn keep_running(&self) {
        self.0.state.lock().kept_until = Some(Instant::now() + LINGER_TIME);
        self.0.has_work.notify_one();
    }

    /// Waits until the switch has all changes so far. Returns at once if the node needs no switch.
    ///
    /// # Errors
    /// The switch does not run.
    pub async fn settle(&self) -> Result<(), SwitchError> {
        let version = {
            let mut state = self.0.state.lock();
            if !state.is_switch_needed() {
                return Ok(());
            }
            state.version += 1;
            state.version
        };
        self.0.has_work.notify_one();
        let has_it = |report: &SwitchReport| report.acknowledged >= version;
        if self.wait_for_report(ACKNOWLEDGE_TIME_MAX, has_it).await {
            return Ok(());
        }
        let failure = self.0.status.borrow().problems.get(session::FAILURE_SUBJECT).cloned();
        let reason = failure.as_deref().and_then(|failure| failure.split_once(": "));
        let reason = reason.map_or("it does not answer", |(_, reason)| reason);
        Err(SwitchError::Unavailable(reason.to_owned()))
    }

    async fn wait_for_report(&self, limit: Duration, holds: impl Fn(&SwitchReport) -> bool) -> bool {
        let mut status = self.status();
        let waiting = status.wait_for(|status| status.report.as_ref().is_some_and(&holds));
        timeout(limit, waiting).await.is_ok()
    }

    /// Returns the switch's key, which is created at the first call.
    ///
    /// # Errors
    /// The folder cannot be written.
    pub async fn key(&self) -> io::Result<&SwitchKey> {
        let folder = self.0.settings.folder.clone();
        let read = || task::blocking(move || SwitchKey::read_or_create(&folder));
        self.0.key.get_or_try_init(read).await
    }

    /// Sets or deletes the key and the address of another node's switch.
    pub fn set_peer(&self, peer: PeerId, record: Option<PeerRecord>) {
        self.change_if_different(TableChange::Peer(peer, record));
    }

    /// Returns the switches whose keys are known.
    pub fn peers(&self) -> BTreeMap<PeerId, PeerRecord> {
        self.0.state.lock().table.peers().clone()
    }

    /// Returns the other nodes with which the containers on this one may exchange packets.
    pub fn remote_nodes(&self) -> BTreeSet<PeerId> {
        let state = self.0.state.lock();
        let has_ports = !state.table.ports().is_empty();
        let nodes = state.table.nodes();
        nodes
            .filter(|node| has_ports && *node != self.0.settings.node)
            .collect()
    }

    /// Returns a value that changes when [`Self::remote_nodes`] may have grown.
    pub fn new_nodes(&self) -> watch::Receiver<()> {
        self.0.new_nodes.subscribe()
    }

    /// Returns its status, which changes with each report.
    pub fn status(&self) -> watch::Receiver<SwitchStatus> {
        self.0.status.subscribe()
    }

    /// Sets or clears a problem of this node's network: a clause that `status` and `network check` show behind the node's name.
    pub fn set_problem(&self, subject: &'static str, problem: Option<String>) {
        self.0.status.send_if_modified(|status| match problem {
            Some(problem) => status.problems.insert(subject, problem.clone()) != Some(problem),
            None => status.problems.remove(subject).is_some(),
        });
    }

    /// Sends probes to another switch on every path, and waits a few seconds for their answers.
    ///
    /// # Errors
    /// The switch does not run.
    pub async fn probe(&self, peer: PeerId) -> Result<PeerProbe, SwitchError> {
        self.keep_running();
        self.0.state.lock().probes.push(peer);
        self.settle().await?;
        let mut status = self.status();
        let (mut last, deadline) = (PeerProbe::default(), Instant::now() + PROBE_TIME_MAX);
        let complete = status.wait_for(|status| {
            let result = status.report.as_ref().and_then(|report| report.probes.get(&peer));
            last = result.copied().unwrap_or(last);
            last.is_complete()
        });
        drop(tokio::time::timeout_at(deadline, complete).await);
        Ok(last)
    }

    /// Hands datagrams from a TLS link to the switch. It waits while the switch is busy, and drops them if that does not run.
    pub async fn deliver(&self, datagrams: RelayedDatagrams) {
        if self.0.status.borrow().report.is_some() {
            drop(timeout(ACKNOWLEDGE_TIME_MAX, self.0.deliveries.send(datagrams)).await);
        }
    }
}
