//! The node's connection to its switch: starts or adopts the process, sends the table, and receives the reports.

use std::io::{self, ErrorKind, IoSlice};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use revoada_net::backoff::Backoff;
use revoada_system::{helper, task};
use tokio::io::Interest;
use tokio::net::UnixDatagram;
use tokio::time::{Instant, MissedTickBehavior, timeout};

use super::SwitchHandle;
use crate::journal::TableJournal;
use crate::limits::{MESSAGE_BYTES_MAX, RECEIVE_BUFFER_BYTES};
use crate::protocol::{ControlMessage, DATAGRAMS_TAG, RelayedDatagrams, SwitchLaunch, SwitchOrder, SwitchReport};
use crate::table::{EntryKey, TableChange};
use crate::{channel, process};

/// The subject of the problem that the switch cannot start.
pub(super) const FAILURE_SUBJECT: &str = "switch";
/// The subject of the problem that the table cannot be written.
const JOURNAL_SUBJECT: &str = "table";
/// The interval at which the node asks for a report.
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// The intervals without a message after which a switch counts as hung. They are counted, because the node may have been
/// the one that did not run.
const SILENT_INTERVALS_MAX: u32 = 5;
/// The pauses between attempts to connect.
const RETRY_PAUSES: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_secs(2));

/// See [`SwitchHandle::run`].
pub(super) async fn run(handle: &SwitchHandle, relay: &(dyn Fn(RelayedDatagrams) + Sync)) {
    let mut pauses = RETRY_PAUSES;
    loop {
        while !handle.0.state.lock().is_switch_needed() {
            handle.0.has_work.notified().await;
        }
        let connected = connect(handle).await;
        let failure = connected.as_ref().err();
        handle.set_problem(
            FAILURE_SUBJECT,
            failure.map(|error| format!("cannot start its switch: {error}")),
        );
        if let Ok(control) = connected {
            let start = Instant::now();
            let ended = tokio::select! {
                ended = receive_reports(handle, &control, relay) => ended,
                ended = send_orders(handle, &control) => ended,
            };
            handle.0.status.send_modify(|status| status.report = None);
            match ended {
                Err(error) if error.kind() != ErrorKind::TimedOut => tracing::info!(%error, "the switch has ended"),
                // It hangs, or is no longer needed.
                _ => drop(handle.end().await),
            }
            if start.elapsed() > PING_INTERVAL / 4 {
                pauses.reset();
            }
        }
        pauses.wait().await;
    }
}

/// A connected socket of the type `SOCK_SEQPACKET`. Tokio only reports when it is ready.
struct ControlConnection(UnixDatagram);

impl ControlConnection {
    /// Waits for the first message of the switch, and fails unless that is the one that `launch` describes.
    async fn open(socket: OwnedFd, launch: &SwitchLaunch) -> io::Result<Self> {
        channel::set_send_buffer(&socket, RECEIVE_BUFFER_BYTES);
        let (control, mut buffer) = (Self(UnixDatagram::from_std(socket.into())?), vec![0; 4 << 10]);
        let length = control.receive(&mut buffer).await?;
        match serde_json::from_slice::<SwitchLaunch>(&buffer[..length])? == *launch {
            true => Ok(control),
            false => Err(io::Error::other("it has other settings")),
        }
    }

    async fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        for _ in 0..SILENT_INTERVALS_MAX {
            let receiving = self
                .0
                .async_io(Interest::READABLE, || channel::receive(&self.0, buffer));
            if let Ok(received) = timeout(PING_INTERVAL, receiving).await {
                return received.map(|(length, _)| length);
            }
        }
        Err(ErrorKind::TimedOut.into())
    }

    async fn send(&self, parts: &[IoSlice<'_>], descriptor: Option<&OwnedFd>) -> io::Result<()> {
        let send = || channel::send(&self.0, parts, descriptor.map(AsFd::as_fd));
        self.0.async_io(Interest::WRITABLE, send).await
    }

    async fn order(&self, order: &SwitchOrder, descriptor: Option<&OwnedFd>) -> io::Result<()> {
        self.send(&[IoSlice::new(&serde_json::to_vec(order)?)], descriptor)
            .await
    }
}

/// Connects to the running switch if it is the right one, and otherwise starts one in its place.
async fn connect(handle: &SwitchHandle) -> io::Result<ControlConnection> {
    let (settings, launch) = (handle.settings().clone(), handle.0.launch.clone());
    handle.key().await?;
    if let Ok(socket) = channel::connect(&settings.folder.join(process::SOCKET_FILE))
        && let Ok(control) = ControlConnection::open(socket, &launch).await
    {
        return Ok(control);
    }
    write_journal(handle, None, Vec::new()).await;
    let prepared = task::blocking(move || process::prepare(&settings.program, &settings.folder, &launch));
    let (command, socket) = prepared.await?;
    helper::spawn_detached(command)?;
    match ControlConnection::open(socket, &handle.0.launch).await {
        Ok(control) => Ok(control),
        Err(error) => {
            let folder = handle.settings().folder.clone();
            let printed = task::blocking(move || process::last_error(&folder)).await;
            Err(printed.map_or(error, io::Error::other))
        }
    }
}

/// Appends changes to the table on disk, or writes all of it. A full disk does not stop the running switch.
async fn write_journal(
    handle: &SwitchHandle,
    journal: Option<TableJournal>,
    changes: Vec<TableChange>,
) -> Option<TableJournal> {
    let (journal, changes) = {
        let table = &handle.0.state.lock().table;
        match journal.filter(|journal| !journal.is_bloated(table.entry_count())) {
            None => (None, table.entry_keys().map(|key| table.entry(key)).collect()),
            journal => (journal, changes),
        }
    };
    let folder = handle.settings().folder.clone();
    let written = task::blocking(move || match journal {
        Some(journal) => journal.append(&changes),
        None => TableJournal::create(&folder, &changes),
    });
    let written = written.await;
    let problem = written.as_ref().err();
    handle.set_problem(
        JOURNAL_SUBJECT,
        problem.map(|error| format!("cannot write the table of its switch: {error}")),
    );
    written.ok()
}

/// Sends the whole table, and then its changes and the datagrams from the TLS links. Returns when the switch is not needed.
async fn send_orders(handle: &SwitchHandle, control: &ControlConnection) -> io::Result<()> {
    let mut delivered = handle.0.delivered.lock().await;
    let relaying = async {
        while let Some(datagrams) = delivered.recv().await {
            let record = datagrams.into_bytes();
            control
                .send(&[IoSlice::new(&[DATAGRAMS_TAG]), IoSlice::new(&record)], None)
                .await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = relaying => ended,
        ended = send_changes(handle, control) => ended,
    }
}

async fn send_changes(handle: &SwitchHandle, control: &ControlConnection) -> io::Result<()> {
    {
        let mut state = handle.0.state.lock();
        state.changed = state.table.entry_keys().collect();
    }
    let (mut journal, mut is_first) = (None, true);
    let mut pings = tokio::time::interval(PING_INTERVAL);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let (changes, probes, version) = {
            let mut state = handle.0.state.lock();
            if !state.is_switch_needed() {
                return Ok(());
            }
            let keys = std::mem::take(&mut state.changed).into_iter();
            let changes: Vec<TableChange> = keys.map(|key| state.table.entry(key)).collect();
            (changes, std::mem::take(&mut state.probes), state.version)
        };
        for change in &changes {
            let holder = match change {
                TableChange::Port(_, Some(socket)) => channel::connect(socket).ok(),
                _ => None,
            };
            control
                .order(&SwitchOrder::Change(change.clone()), holder.as_ref())
                .await?;
        }
        if std::mem::take(&mut is_first) {
            control.order(&SwitchOrder::DeleteOthers, None).await?;
        }
        for peer in probes {
            control.order(&SwitchOrder::Probe(peer), None).await?;
        }
        if journal.is_none() || !changes.is_empty() {
            journal = write_journal(handle, journal, changes).await;
        }
        control.order(&SwitchOrder::Ping(version), None).await?;
        tokio::select! {
            () = handle.0.has_work.notified() => {}
            _ = pings.tick() => {}
        }
    }
}

async fn receive_reports(
    handle: &SwitchHandle,
    control: &ControlConnection,
    relay: &(dyn Fn(RelayedDatagrams) + Sync),
) -> io::Result<()> {
    let mut buffer = vec![0; MESSAGE_BYTES_MAX];
    loop {
        let length = control.receive(&mut buffer).await?;
        match ControlMessage::<SwitchReport>::parse(&buffer[..length]).ok_or(ErrorKind::InvalidData)? {
            ControlMessage::Datagrams(datagrams) => relay(datagrams),
            ControlMessage::Json(report) => {
                report.closed_ports.iter().for_each(|port| review_port(handle, *port));
                handle.0.status.send_if_modified(|status| {
                    let is_new = status.report.as_ref() != Some(&report);
                    status.report = Some(report);
                    is_new
                });
            }
        }
    }
}

/// Deletes a closed port if its holder has exited. Otherwise it is connected again with the next ping.
fn review_port(handle: &SwitchHandle, address: Ipv4Addr) {
    let mut state = handle.0.state.lock();
    match state.table.ports().get(&address).map(|socket| channel::connect(socket)) {
        Some(Err(error)) if channel::is_absent(&error) => handle.change(&mut state, TableChange::Port(address, None)),
        Some(_) => drop(state.changed.insert(EntryKey::Port(address))),
        None => {}
    }
}
