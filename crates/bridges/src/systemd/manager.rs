//! Client for systemd's manager on D-Bus.
//!
//! Each call is a method with its arguments; the end of a job is awaited by its signal; all other signals are one
//! stream. A broken connection is not repaired: its owner connects again and reads everything, because signals were
//! lost meanwhile. Rejected: a client that reconnects by itself, and so hides the one moment that a listener has to
//! know about.

use std::num::NonZeroUsize;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, broadcast};
use tokio::task::JoinSet;
use zbus::connection::Builder;
use zbus::message::{Sequence, Type};
use zbus::names::OwnedUniqueName;
use zbus::{Connection, DynamicType, MatchRule, Message, MessageStream, OwnedObjectPath, OwnedVariant};

use super::names::object_path;
use super::properties::UnitProperties;
use super::refusal::ManagerError;
use super::signals::{JobResult, SignalListener, SignalSubscription, SystemdJob, SystemdSignal, UnfinishedJobs};
use crate::limits::{SYSTEMD_ANSWER_MAX, SYSTEMD_CALLS_MAX, SYSTEMD_SIGNALS_MAX};

const BUS: &str = "org.freedesktop.DBus";
const NAME: &str = "org.freedesktop.systemd1";
const PATH: &str = "/org/freedesktop/systemd1";
const MANAGER: &str = "org.freedesktop.systemd1.Manager";
const PROPERTIES: &str = "org.freedesktop.DBus.Properties";

/// Bus on which systemd is found.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum SystemdBus {
    /// The system bus, for the machine's own manager.
    #[default]
    System,
    /// The session bus, for the manager of the user who runs this process.
    User,
    /// A D-Bus address, for instance `unix:path=/run/dbus/system_bus_socket`.
    At(String),
}

/// Operation on a unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnitOperation {
    /// Start it.
    Start,
    /// Stop it.
    Stop,
    /// Restart it, or start it if it does not run.
    Restart,
    /// Restart it if it runs.
    TryRestart,
    /// Make it reload its configuration, or restart it if it cannot.
    ReloadOrRestart,
}

impl UnitOperation {
    const fn method(self) -> &'static str {
        match self {
            Self::Start => "StartUnit",
            Self::Stop => "StopUnit",
            Self::Restart => "RestartUnit",
            Self::TryRestart => "TryRestartUnit",
            Self::ReloadOrRestart => "ReloadOrRestartUnit",
        }
    }
}

/// Processes of a unit that a signal is sent to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KillTarget {
    /// The main process.
    Main,
    /// All processes.
    All,
}

/// One line of the list of units.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedUnit {
    /// Name with its suffix.
    pub unit: String,
    /// Description.
    pub description: String,
    /// `loaded`, `not-found`, `bad-setting`, `error`, `masked`, …
    pub load: String,
    /// `active`, `reloading`, `inactive`, `failed`, `activating`, `deactivating`.
    pub active: String,
    /// State in terms of the unit's kind: `running`, `dead`, `listening`, …
    pub sub: String,
    /// A job for the unit runs or waits.
    pub has_job: bool,
    /// Position of the list in the connection's messages.
    pub at: Sequence,
}

impl ListedUnit {
    /// Returns true if systemd could not load its unit file.
    pub fn is_broken(&self) -> bool {
        self.load == "bad-setting" || self.load == "error"
    }

    /// Returns true if the unit can be stopped.
    pub fn is_active(&self) -> bool {
        self.active != "inactive" && self.active != "failed"
    }
}

/// A created or removed link: the operation, the link and its target.
type LinkWire = (String, String, String);

type ListedWire = (
    String,
    String,
    String,
    String,
    String,
    String,
    OwnedObjectPath,
    u32,
    String,
    OwnedObjectPath,
);

fn listed(answer: &Message) -> zbus::Result<Vec<ListedUnit>> {
    let at = answer.recv_position();
    let lines: Vec<ListedWire> = answer.body().deserialize()?;
    let line = |(unit, description, load, active, sub, _, _, job, ..): ListedWire| ListedUnit {
        unit,
        description,
        load,
        active,
        sub,
        has_job: job != 0,
        at,
    };
    Ok(lines.into_iter().map(line).collect())
}

/// A connection to systemd. Clones share it; it closes with the last of them.
#[derive(Debug, Clone)]
pub struct SystemdClient(Arc<SharedConnection>);

#[derive(Debug)]
struct SharedConnection {
    connection: Connection,
    /// Limits concurrent calls, because the bus refuses those above its own limit.
    calls: Semaphore,
    jobs: Arc<UnfinishedJobs>,
    signals: broadcast::Sender<SystemdSignal>,
    /// Aborted with the last clone.
    _listener: JoinSet<()>,
}

impl SystemdClient {
    /// Connects, and subscribes to systemd's signals. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Returns [`ManagerError::Unreachable`] or [`ManagerError::Denied`].
    pub async fn connect(bus: &SystemdBus) -> Result<Self, ManagerError> {
        let connecting = Self::connect_patiently(bus);
        let connected = tokio::time::timeout(SYSTEMD_ANSWER_MAX, connecting).await;
        connected.unwrap_or(Err(ManagerError::Unreachable {
            what: Some("the bus does not respond"),
            source: None,
        }))
    }

    async fn connect_patiently(bus: &SystemdBus) -> Result<Self, ManagerError> {
        let builder = match bus {
            SystemdBus::System => Builder::system(),
            SystemdBus::User => Builder::session(),
            SystemdBus::At(address) => Builder::address(address.as_str()),
        };
        let connection = builder.method_timeout(SYSTEMD_ANSWER_MAX).build();
        let connection = connection.await.map_err(ManagerError::unreachable)?;
        let signals_of = |sender: &'static str| MatchRule::builder().msg_type(Type::Signal).sender(sender);
        let messages = signals_of(NAME).path_namespace(PATH).build();
        let owners = signals_of(BUS).interface(BUS).member("NameOwnerChanged").add_arg(NAME);
        let listen = |rule: zbus::Result<MatchRule<'static>>| async {
            let queued = NonZeroUsize::new(SYSTEMD_SIGNALS_MAX);
            let stream = MessageStream::for_match_rule(rule?, &connection, queued);
            stream.await
        };
        let failed = |error| ManagerError::of("AddMatch", false, error);
        let jobs = Arc::new(UnfinishedJobs::default());
        let signals = broadcast::Sender::new(SYSTEMD_SIGNALS_MAX);
        let messages = listen(messages).await.map_err(failed)?;
        let owners = listen(owners.build()).await.map_err(failed)?;
        let listener = SignalListener {
            messages,
            owners,
            // Read last: a systemd that is replaced after this ends the connection, and one that was replaced before is
            // not waited for.
            owner: owner(&connection).await?,
            jobs: Arc::clone(&jobs),
            signals: signals.clone(),
        };
        let mut listening = JoinSet::new();
        listening.spawn(listener.run());
        let manager = Self(Arc::new(SharedConnection {
            connection,
            calls: Semaphore::new(SYSTEMD_CALLS_MAX),
            jobs,
            signals,
            _listener: listening,
        }));
        manager.ask::<_, ()>("Subscribe", &()).await?;
        Ok(manager)
    }

    /// Returns all signals from now on. To miss nothing, subscribe before reading a state.
    pub fn signals(&self) -> SignalSubscription {
        SignalSubscription(self.0.signals.subscribe())
    }

    /// Returns true if the connection has ended.
    pub fn is_lost(&self) -> bool {
        self.0.connection.is_closed() || self.0.jobs.is_closed()
    }

    /// Makes systemd reload all unit files. It answers nothing else meanwhile.
    ///
    /// # Errors
    /// As [`Self::queue`].
    pub async fn reload(&self) -> Result<(), ManagerError> {
        self.change("Reload", &()).await
    }

    /// Queues a job, which replaces any other for that unit. Waits while too many jobs are unfinished.
    ///
    /// # Errors
    /// Returns `NoSuchUnit`, `Denied`, `Busy` or `Refused`; `Unreachable` if nothing was sent, and `Unanswered` if the
    /// job may have been queued.
    pub async fn queue(&self, verb: UnitOperation, unit: &str) -> Result<SystemdJob, ManagerError> {
        let expecting = self.0.jobs.expect(verb == UnitOperation::Stop).await;
        let job: OwnedObjectPath = self.change(verb.method(), &(unit, "replace")).await?;
        Ok(expecting.named(job.as_str()))
    }

    /// Does the same, but returns none instead of waiting for other jobs.
    ///
    /// # Errors
    /// As [`Self::queue`].
    pub async fn try_queue(&self, verb: UnitOperation, unit: &str) -> Result<Option<SystemdJob>, ManagerError> {
        let Some(expecting) = self.0.jobs.try_expect(verb == UnitOperation::Stop) else {
            return Ok(None);
        };
        let job: OwnedObjectPath = self.change(verb.method(), &(unit, "replace")).await?;
        Ok(Some(expecting.named(job.as_str())))
    }

    /// Waits until another job can be queued.
    pub async fn room(&self, verb: UnitOperation) {
        drop(self.0.jobs.expect(verb == UnitOperation::Stop).await);
    }

    /// Runs a job and returns its result. That may take as long as the unit's own timeouts allow.
    ///
    /// # Errors
    /// As [`Self::queue`].
    pub async fn run(&self, verb: UnitOperation, unit: &str) -> Result<JobResult, ManagerError> {
        self.queue(verb, unit).await?.finished().await
    }

    /// Enables units again as their `[Install]` sections say: until the next boot with `runtime`, permanently
    /// otherwise. Returns true if any of them has such a section.
    ///
    /// # Errors
    /// As [`Self::queue`].
    pub async fn enable(&self, units: &[&str], runtime: bool) -> Result<bool, ManagerError> {
        let (installs, _): (bool, Vec<LinkWire>) = self.change("ReenableUnitFiles", &(units, runtime, true)).await?;
        Ok(installs)
    }

    /// Disables units.
    ///
    /// # Errors
    /// As [`Self::queue`].
    pub async fn disable(&self, units: &[&str], runtime: bool) -> Result<(), ManagerError> {
        let _: Vec<LinkWire> = self.change("DisableUnitFiles", &(units, runtime)).await?;
        Ok(())
    }

    /// Sends a signal to processes of a unit.
    ///
    /// # Errors
    /// As [`Self::queue`].
    pub async fn kill(&self, unit: &str, whom: KillTarget, signal: i32) -> Result<(), ManagerError> {
        let whom = match whom {
            KillTarget::Main => "main",
            KillTarget::All => "all",
        };
        self.change("KillUnit", &(unit, whom, signal)).await
    }

    /// Resets a unit's failed state and its count of starts.
    ///
    /// # Errors
    /// As [`Self::queue`].
    pub async fn reset_failed(&self, unit: &str) -> Result<(), ManagerError> {
        self.change("ResetFailedUnit", &(unit,)).await
    }

    /// Lists all loaded units.
    ///
    /// # Errors
    /// `Unreachable`, `Unanswered`, `Denied`, `Busy`.
    pub async fn list(&self) -> Result<Vec<ListedUnit>, ManagerError> {
        let answer = self.call(PATH, MANAGER, "ListUnits", false, &()).await?;
        listed(&answer).map_err(|error| ManagerError::of("ListUnits", false, error))
    }

    /// Lists these units, and loads them if necessary. Units that do not exist have the `load` state `not-found`.
    ///
    /// # Errors
    /// As [`Self::list`]; `Refused` for an invalid name and for a template.
    pub async fn look_up(&self, units: &[&str]) -> Result<Vec<ListedUnit>, ManagerError> {
        let answer = self.call(PATH, MANAGER, "ListUnitsByNames", false, &(units,)).await?;
        listed(&answer).map_err(|error| ManagerError::of("ListUnitsByNames", false, error))
    }

    /// Returns all properties of a unit, and loads it if necessary: the general ones and those of its kind.
    ///
    /// # Errors
    /// As [`Self::list`]; `Refused` for an invalid name.
    pub async fn properties(&self, unit: &str) -> Result<UnitProperties, ManagerError> {
        // An empty interface name means all interfaces.
        let answer = self
            .call(&object_path(unit), PROPERTIES, "GetAll", false, &("",))
            .await?;
        let values = read("GetAll", false, &answer)?;
        let at = answer.recv_position();
        Ok(UnitProperties { values, at })
    }

    /// Returns a property of the manager itself: `Version`, `UnitPath`, `SystemState`.
    ///
    /// # Errors
    /// As [`Self::list`].
    pub async fn property(&self, name: &str) -> Result<OwnedVariant, ManagerError> {
        let answer = self.call(PATH, PROPERTIES, "Get", false, &(MANAGER, name)).await?;
        read("Get", false, &answer)
    }

    /// Returns the state of a unit file: `enabled`, `disabled`, `static`, `masked`, …
    ///
    /// # Errors
    /// As [`Self::list`]; `NoSuchUnit` if there is no file.
    pub async fn file_state(&self, unit: &str) -> Result<String, ManagerError> {
        self.ask("GetUnitFileState", &(unit,)).await
    }

    async fn ask<B, R>(&self, method: &'static str, body: &B) -> Result<R, ManagerError>
    where
        B: Serialize + DynamicType + Sync,
        R: DeserializeOwned + zbus::Type,
    {
        read(method, false, &self.call(PATH, MANAGER, method, false, body).await?)
    }

    async fn change<B, R>(&self, method: &'static str, body: &B) -> Result<R, ManagerError>
    where
        B: Serialize + DynamicType + Sync,
        R: DeserializeOwned + zbus::Type,
    {
        read(method, true, &self.call(PATH, MANAGER, method, true, body).await?)
    }

    async fn call<B>(
        &self,
        path: &str,
        interface: &'static str,
        method: &'static str,
        changes: bool,
        body: &B,
    ) -> Result<Message, ManagerError>
    where
        B: Serialize + DynamicType + Sync,
    {
        // The semaphore is never closed.
        let _turn = self.0.calls.acquire().await;
        if self.is_lost() {
            return Err(ManagerError::Unreachable {
                what: Some("the connection was lost"),
                source: None,
            });
        }
        let connection = &self.0.connection;
        let answer = connection.call_method(Some(NAME), path, Some(interface), method, body);
        answer.await.map_err(|error| ManagerError::of(method, changes, error))
    }
}

fn read<R: DeserializeOwned + zbus::Type>(
    method: &'static str,
    changes: bool,
    answer: &Message,
) -> Result<R, ManagerError> {
    let read = answer.body().deserialize();
    read.map_err(|error| ManagerError::of(method, changes, error))
}

/// Returns systemd's unique name on the bus.
async fn owner(connection: &Connection) -> Result<OwnedUniqueName, ManagerError> {
    let answer = connection.call_method(Some(BUS), "/org/freedesktop/DBus", Some(BUS), "GetNameOwner", &(NAME,));
    let answer = answer.await;
    let answer = answer.map_err(|error| ManagerError::of("GetNameOwner", false, error))?;
    read("GetNameOwner", false, &answer)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::os::unix::net::UnixListener;
    use std::sync::mpsc::{Receiver, channel};

    use super::super::signals::SignalEvent;
    use super::*;

    /// Encodes the bus's signal that systemd's name has gone from one owner to another.
    fn owner_changed(old: &str, new: &str) -> Vec<u8> {
        let add_string = |bytes: &mut Vec<u8>, text: &str| {
            bytes.resize(bytes.len().next_multiple_of(4), 0);
            bytes.extend((text.len() as u32).to_le_bytes());
            bytes.extend(text.bytes().chain([0]));
        };
        let (mut fields, mut body) = (b"\x08\x01g\0\x03sss\0".to_vec(), Vec::new());
        for (code, kind, text) in [
            (1, b'o', "/org/freedesktop/DBus"),
            (2, b's', BUS),
            (3, b's', "NameOwnerChanged"),
            (7, b's', BUS),
        ] {
            fields.resize(fields.len().next_multiple_of(8), 0);
            fields.extend([code, 1, kind, 0]);
            add_string(&mut fields, text);
        }
        [NAME, old, new].iter().for_each(|text| add_string(&mut body, text));
        let mut signal = vec![b'l', 4, 1, 1];
        signal.extend(
            [body.len(), 1, fields.len()]
                .map(|number| (number as u32).to_le_bytes())
                .concat(),
        );
        fields.resize(fields.len().next_multiple_of(8), 0);
        [signal, fields, body].concat()
    }

    /// Answers like a bus on which systemd arrives as `:1.1` just before its name is looked up, and leaves after a reload.
    /// Returns the names of the called methods.
    fn bus(listener: UnixListener) -> Receiver<&'static str> {
        let (called, calls) = channel();
        std::thread::spawn(move || {
            let (mut output, _) = listener.accept().unwrap();
            let mut input = BufReader::new(output.try_clone().unwrap());
            loop {
                let mut line = String::new();
                input.read_line(&mut line).unwrap();
                match line.trim_matches(['\0', '\r', '\n']) {
                    "BEGIN" => break,
                    "NEGOTIATE_UNIX_FD" => output.write_all(b"AGREE_UNIX_FD\r\n").unwrap(),
                    _ => output.write_all(b"OK 0123456789abcdef0123456789abcdef\r\n").unwrap(),
                }
            }
            // Byte order, type, flags, version, length of the body, serial, length of the header fields.
            let mut head = [0; 16];
            while input.read_exact(&mut head).is_ok() {
                let number = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().unwrap());
                let mut rest = vec![0; number(12).next_multiple_of(8) as usize + number(4) as usize];
                input.read_exact(&mut rest).unwrap();
                let names = ["Hello", "AddMatch", "GetNameOwner", "Subscribe", "Reload"];
                let is_in = |name: &&&str| rest.windows(name.len()).any(|part| part == name.as_bytes());
                let name = names.iter().find(is_in).unwrap();
                called.send(*name).unwrap();
                let text: Option<&[u8; 4]> = match *name {
                    "Hello" => Some(b":1.7"),
                    "GetNameOwner" => Some(b":1.1"),
                    _ => None,
                };
                let (body, fields): (u32, u32) = if text.is_some() { (9, 15) } else { (0, 8) };
                let mut answer = vec![b'l', 2, 1, 1];
                answer.extend([body, number(8), fields].into_iter().flat_map(u32::to_le_bytes));
                answer.extend([5, 1, b'u', 0]);
                answer.extend(number(8).to_le_bytes());
                if let Some(text) = text {
                    answer.extend([8, 1, b'g', 0, 1, b's', 0, 0]);
                    answer.extend(4_u32.to_le_bytes());
                    answer.extend(text);
                    answer.push(0);
                }
                let sent = match *name {
                    "GetNameOwner" => [owner_changed("", ":1.1"), answer].concat(),
                    "Reload" => [answer, owner_changed(":1.1", "")].concat(),
                    _ => answer,
                };
                output.write_all(&sent).unwrap();
            }
        });
        calls
    }

    #[tokio::test]
    async fn the_owner_of_systemds_name_is_read_when_its_changes_are_watched() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("bus");
        let calls = bus(UnixListener::bind(&path).unwrap());
        let address = format!("unix:path={}", path.display());
        let _connected = SystemdClient::connect(&SystemdBus::At(address)).await.unwrap();
        let calls: Vec<_> = calls.try_iter().collect();
        assert_eq!(calls, ["Hello", "AddMatch", "AddMatch", "GetNameOwner", "Subscribe"]);
    }

    #[tokio::test]
    async fn the_connection_ends_when_systemd_leaves_the_bus_and_not_when_it_arrives() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("bus");
        let _calls = bus(UnixListener::bind(&path).unwrap());
        let address = format!("unix:path={}", path.display());
        let manager = SystemdClient::connect(&SystemdBus::At(address)).await.unwrap();
        let mut signals = manager.signals();
        manager.reload().await.unwrap();
        let event = tokio::time::timeout(SYSTEMD_ANSWER_MAX, signals.next()).await.unwrap();
        assert!(matches!(event, SignalEvent::Signal(SystemdSignal::Ended(_))));
        assert!(manager.is_lost());
    }
}
