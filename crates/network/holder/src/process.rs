//! The process that holds an allocation's network, in a container of its own.
//!
//! It does inside the network what the agent cannot do from outside, and passes sockets out over a Unix socket: one request for
//! each connection. That works alike for root, for rootless engines, and for a user who may only talk to Docker's daemon.
//! Rejected: entering the namespace from the node's process, which that user may not.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use revoada_scheduler::limits::TASKS_OUTLIVE_NODE;
use revoada_system::socket_table::listening_sockets;
use revoada_system::{helper, route_table};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Signal;

use crate::protocol::{
    DEVICE_SOCKET_FILE, HEARTBEAT_INTERVAL, HolderRequest, LINE_BYTES_MAX, PORTS_MAX, PROTOCOL_VERSION, REQUEST_TIME,
    TAKES_HEARTBEATS, line_of, send_socket,
};
use crate::resolver_file::RESOLV_CONF;
use crate::resolver_relay;
use crate::sockets::listening_addresses;
use crate::stack::NetworkStack;
use crate::tables::{HolderStatus, PROXY};

/// The shortest time between two checks of the ports. It grows with the time since a task's start.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(40);
/// The longest time between two checks of the ports. Each heartbeat causes a check before that, so an idle holder wakes only for those.
const POLL_INTERVAL_MAX: Duration = HEARTBEAT_INTERVAL.saturating_add(Duration::from_secs(1));
/// Time without an agent after which the holder exits and frees the ports. The supervisors have stopped the tasks by then.
const ORPHAN_TIME: Duration = TASKS_OUTLIVE_NODE.saturating_add(HEARTBEAT_INTERVAL);

/// The state of the holder.
struct NetworkHolder {
    stack: NetworkStack,
    /// The listener stays open while the agent restarts, so that connections wait for it.
    proxy: Mutex<Option<TcpListener>>,
    /// The listening ports at the last check, with their addresses.
    listening: Mutex<BTreeMap<u16, IpAddr>>,
    /// The time at which an agent last showed life.
    agent_seen: Mutex<Option<Instant>>,
}

/// Serves requests on a socket, until SIGTERM arrives or no agent has shown life for [`ORPHAN_TIME`].
pub(crate) fn serve(path: &Path) -> io::Result<()> {
    // The first process of a container ignores the signals that it does not take. The threads inherit the mask.
    let (signals, start) = (
        helper::signals::receive_signals(&[Signal::TERM, Signal::INT])?,
        Instant::now(),
    );
    let listener = UnixListener::bind(path)?;
    // The agent may be another user. Only it reaches the folder.
    std::fs::set_permissions(path, Permissions::from_mode(0o666))?;
    let holder = Arc::new(NetworkHolder {
        stack: NetworkStack::new(path.with_file_name(DEVICE_SOCKET_FILE), resolver_relay::find()?),
        proxy: Mutex::default(),
        listening: Mutex::default(),
        agent_seen: Mutex::default(),
    });
    let shared = Arc::clone(&holder);
    // This process has no async runtime: each allocation would pay for one.
    std::thread::Builder::new().spawn(move || {
        for stream in std::iter::repeat_with(|| revoada_net::listener::accept_waiting(&listener)).flatten() {
            let holder = Arc::clone(&shared);
            if std::thread::Builder::new()
                .spawn(move || holder.answer(stream))
                .is_err()
            {
                std::thread::sleep(POLL_INTERVAL_MIN);
            }
        }
    })?;
    loop {
        let silence = holder.agent_seen.lock().unwrap_or(start).elapsed();
        let Some(rest) = ORPHAN_TIME.checked_sub(silence) else {
            return Ok(());
        };
        let limit = Timespec::try_from(rest).unwrap_or_default();
        if let Ok(1..) = poll(&mut [PollFd::new(&signals, PollFlags::IN)], Some(&limit)) {
            return Ok(());
        }
    }
}

/// Returns the default gateway of this process's network, a space, and the engine's hosts file.
pub(crate) fn describe() -> String {
    let hosts = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
    format!("{} {hosts}", gateway().unwrap_or(Ipv4Addr::LOCALHOST))
}

impl NetworkHolder {
    fn answer(&self, mut stream: UnixStream) -> io::Result<()> {
        stream.set_read_timeout(Some(REQUEST_TIME))?;
        let mut line = String::new();
        BufReader::new((&stream).take(LINE_BYTES_MAX)).read_line(&mut line)?;
        let request = serde_json::from_slice(line.as_bytes());
        let reports = match &request {
            Ok(HolderRequest::KeepAlive(reports)) => Some(*reports),
            _ => None,
        };
        let unknown = |error| {
            io::Error::other(format!(
                "a holder of version {PROTOCOL_VERSION} cannot read that: {error}"
            ))
        };
        let (result, socket) = match request.map_err(unknown).and_then(|request| self.execute(request)) {
            Ok((text, socket)) => (Ok(text), socket),
            Err(error) => (Err(error.to_string()), None),
        };
        send_socket(&stream, b' ', socket.as_ref())?;
        stream.write_all(&line_of(&result)?)?;
        reports.map_or(Ok(()), |reports| self.keep_alive(stream, reports))
    }

    fn execute(&self, request: HolderRequest) -> io::Result<(String, Option<OwnedFd>)> {
        let socket = match request {
            HolderRequest::Describe => return Ok((describe(), None)),
            HolderRequest::Listen => Some(self.proxy()?.into()),
            HolderRequest::Connect(port) => Some(self.connect(port)?.into()),
            HolderRequest::KeepAlive(_) => return Ok((TAKES_HEARTBEATS.to_owned(), None)),
            HolderRequest::Inspect => {
                return Ok((String::from_utf8_lossy(&line_of(&self.status())?).into_owned(), None));
            }
            HolderRequest::Configure(settings) => {
                self.proxy()?;
                self.stack.configure(settings).map(|()| None)?
            }
            HolderRequest::Replace(tables) => self.stack.replace(&tables).map(|()| None)?,
            HolderRequest::Change(change) => self.stack.change(change).map(|()| None)?,
            HolderRequest::Abort(ended) => self.stack.abort(&ended).map(|()| None)?,
        };
        Ok((String::new(), socket))
    }

    fn status(&self) -> HolderStatus {
        HolderStatus {
            version: PROTOCOL_VERSION,
            hostname: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            resolv_conf: std::fs::read_to_string(RESOLV_CONF).unwrap_or_default(),
            settings: self.stack.settings(),
        }
    }

    fn proxy(&self) -> io::Result<TcpListener> {
        match &mut *self.proxy.lock() {
            Some(listener) => listener.try_clone(),
            none => none.insert(TcpListener::bind(PROXY)?).try_clone(),
        }
    }

    /// Connects from the network's own address, because databases trust clients on the loopback address.
    fn connect(&self, port: u16) -> io::Result<TcpStream> {
        let known = self.listening.lock().get(&port).copied();
        let bound = known.or_else(|| listening_ports().get(&port).copied());
        let bound = bound.ok_or_else(|| io::Error::other(format!("nothing listens on port {port}")))?;
        let connect = |address| TcpStream::connect_timeout(&SocketAddr::new(address, port), REQUEST_TIME / 2);
        if !bound.is_unspecified() {
            return connect(bound);
        }
        let device = self.stack.settings().and_then(|settings| settings.device);
        let own = device.map(|own| own.address.into()).or_else(own_address);
        match connect(own.unwrap_or((*PROXY.ip()).into())) {
            Err(_) if bound.is_ipv6() => connect(Ipv6Addr::LOCALHOST.into()),
            result => result,
        }
    }

    fn keep_alive(&self, mut stream: UnixStream, reports: bool) -> io::Result<()> {
        let (start, mut reported) = (Instant::now(), None);
        // Without the kernel's socket diagnostics, each check costs milliseconds.
        let interval_min = listening_addresses().map_or(POLL_INTERVAL_MAX, |_| POLL_INTERVAL_MIN);
        loop {
            if reports {
                let listening = listening_ports();
                let ports: Vec<u16> = listening.keys().copied().take(PORTS_MAX).collect();
                *self.listening.lock() = listening;
                if reported.as_ref() != Some(&ports) {
                    stream.write_all(&line_of(&ports)?)?;
                    reported = Some(ports);
                }
                stream.set_read_timeout(Some((start.elapsed() / 50).clamp(interval_min, POLL_INTERVAL_MAX)))?;
            }
            // The connection of a frozen agent stays open, so only a heartbeat shows life.
            match stream.read(&mut [0]) {
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                Ok(1..) => *self.agent_seen.lock() = Some(Instant::now()),
                result => return result.map(drop),
            }
        }
    }
}

/// Returns the default gateway.
fn gateway() -> Option<Ipv4Addr> {
    let routes = route_table::read();
    let default = routes.iter().find(|route| route.destination.is_unspecified())?;
    Some(default.gateway)
}

/// Returns the address in the engine's network. No packet is sent.
fn own_address() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((gateway()?, PROXY.port())).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the ports that other groups may reach, with their addresses.
fn listening_ports() -> BTreeMap<u16, IpAddr> {
    let of_table = |_| listening_sockets().into_iter().map(|socket| socket.address).collect();
    listening_addresses()
        .unwrap_or_else(of_table)
        .into_iter()
        .filter(|address| !address.ip().is_loopback())
        .map(|address| (address.port(), address.ip()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_on_the_loopback_address_are_not_offered_to_other_groups() {
        let listeners = ["0.0.0.0:0", "127.0.0.1:0"].map(|address| TcpListener::bind(address).unwrap());
        let offered = listening_ports();
        let is_offered = |listener: &TcpListener| offered.contains_key(&listener.local_addr().unwrap().port());
        assert_eq!(listeners.each_ref().map(is_offered), [true, false]);
    }
}
