//! The process that holds the network with a node's gateway address, and lends sockets in that network.
//!
//! The ingress listens in the machine's network, and has given up root. A socket stays in the network in which it was made, so
//! with a lent one the ingress reaches every replica through the switch. The process needs no container engine: it unshares a
//! network namespace, and a user namespace if it is not root. It exits when it has neither an agent nor an ingress.

use std::fs::{self, Permissions};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use revoada_net::listener::accept_waiting;
use revoada_switch::TunDevice;
use revoada_system::helper;
use revoada_system::unix_socket::ShortSocketPath;
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use rustix::thread::UnshareFlags;
use serde::{Deserialize, Serialize};

use crate::protocol::{DEVICE_SOCKET_FILE, line_of, send_socket};
use crate::tables::InterfaceAddress;

/// The folder of the process, in the agent's folder.
pub const FOLDER: &str = "gateway";
/// The socket there on which it takes orders.
pub const CONTROL_SOCKET_FILE: &str = "socket";
/// The socket there on which it lends to the agent.
pub const AGENT_SOCKET_FILE: &str = "sockets";
/// The longest order.
const ORDER_BYTES_MAX: u64 = 16 << 10;
/// The interval at which the process checks that it is still needed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which an agent waits until an order is carried out.
const ORDER_TIME_MAX: Duration = Duration::from_secs(3);

/// The first line on a connection to the process, which outlives upgrades of its node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum LenderOrder {
    /// Lends sockets with this address to the agent, and to the ingress. The answer is a `Result<(), String>`, and the
    /// connection then stays open. A process with another address exits. Without a socket, the ingress keeps the one it has.
    Lend {
        /// The gateway's address.
        device: InterfaceAddress,
        /// The socket on which the ingress borrows.
        ingress_socket: Option<PathBuf>,
    },
    /// Deletes the socket of the ingress.
    DismissIngress,
    /// Ends the process.
    Stop,
}

/// The file of a socket on which this process listens.
struct OwnSocketFile {
    path: PathBuf,
    inode: u64,
}

impl OwnSocketFile {
    fn at(path: PathBuf) -> io::Result<Self> {
        let inode = fs::metadata(&path)?.ino();
        Ok(Self { path, inode })
    }

    fn exists(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|file| file.ino() == self.inode)
    }
}

/// The state of the process.
struct SocketLender {
    device: InterfaceAddress,
    ingress: Mutex<Option<OwnSocketFile>>,
    /// The number of agents that are connected.
    agents: AtomicUsize,
}

/// Runs `revoada task gateway FOLDER`.
pub(crate) fn lender_main(folder: &Path) -> io::Result<()> {
    helper::detach(c"revoada-gateway");
    let control = UnixListener::from(helper::inherited_listener()?);
    // The agent has connected before it started this process.
    let (mut first, _) = control.accept()?;
    let LenderOrder::Lend { device, ingress_socket } = read_order(&first)? else {
        return Ok(());
    };
    if let Err(error) = prepare(folder, device) {
        return first.write_all(&line_of(&Err::<(), _>(error.to_string()))?);
    }
    let own = OwnSocketFile::at(folder.join(CONTROL_SOCKET_FILE))?;
    let lender = Arc::new(SocketLender {
        device,
        ingress: Mutex::default(),
        agents: AtomicUsize::new(1),
    });
    let (for_first, for_others) = (Arc::clone(&lender), Arc::clone(&lender));
    std::thread::Builder::new().spawn(move || for_first.attend(first, ingress_socket))?;
    serve(control, Arc::new(move |agent| for_others.obey(agent)))?;
    while own.exists() && lender.is_needed() {
        std::thread::sleep(CHECK_INTERVAL);
    }
    Ok(())
}

/// Moves this process into a network of its own, and begins to lend to the agent. No thread may run yet.
fn prepare(folder: &Path, device: InterfaceAddress) -> io::Result<()> {
    if helper::unshare(UnshareFlags::NEWNET).is_err() {
        let (user, group) = (rustix::process::geteuid(), rustix::process::getegid());
        helper::unshare(UnshareFlags::NEWUSER | UnshareFlags::NEWNET)?;
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/uid_map", format!("0 {} 1", user.as_raw()))?;
        fs::write("/proc/self/gid_map", format!("0 {} 1", group.as_raw()))?;
    }
    // All connections to a replica come from one address, whose ports would run out while closed ones linger.
    drop(fs::write("/proc/sys/net/ipv4/tcp_tw_reuse", "1"));
    drop(fs::write("/proc/sys/net/ipv4/ip_local_port_range", "1024 65535"));
    let device_socket = ShortSocketPath::of(&folder.join(DEVICE_SOCKET_FILE))?;
    TunDevice::create(device.address, device.prefix_length)?.lend(device_socket.path())?;
    serve(bind_for_all_users(&folder.join(AGENT_SOCKET_FILE))?, Arc::new(lend))
}

impl SocketLender {
    fn is_needed(&self) -> bool {
        self.agents.load(Ordering::SeqCst) > 0 || self.ingress.lock().as_ref().is_some_and(OwnSocketFile::exists)
    }

    fn obey(&self, agent: UnixStream) -> io::Result<()> {
        match read_order(&agent)? {
            LenderOrder::Lend { device, ingress_socket } if device == self.device => {
                self.agents.fetch_add(1, Ordering::SeqCst);
                self.attend(agent, ingress_socket)
            }
            LenderOrder::DismissIngress => match self.ingress.lock().take() {
                Some(socket) => fs::remove_file(socket.path),
                None => Ok(()),
            },
            LenderOrder::Lend { .. } | LenderOrder::Stop => std::process::exit(0),
        }
    }

    /// Answers an agent that is already counted, and waits for the end of its connection.
    fn attend(&self, mut agent: UnixStream, ingress_socket: Option<PathBuf>) -> io::Result<()> {
        let result = ingress_socket.map_or(Ok(()), |path| self.lend_to_ingress(path));
        let answered = line_of(&result.map_err(|error| error.to_string())).and_then(|line| agent.write_all(&line));
        drop(io::copy(&mut agent, &mut io::sink()));
        self.agents.fetch_sub(1, Ordering::SeqCst);
        answered
    }

    fn lend_to_ingress(&self, path: PathBuf) -> io::Result<()> {
        let mut present = self.ingress.lock();
        if !present.as_ref().is_some_and(|own| own.path == path && own.exists()) {
            serve(bind_for_all_users(&path)?, Arc::new(lend))?;
            *present = Some(OwnSocketFile::at(path)?);
        }
        Ok(())
    }
}

/// Listens on a socket for every user who reaches its folder, in the place of an old one.
pub fn bind_for_all_users(socket: &Path) -> io::Result<UnixListener> {
    drop(fs::remove_file(socket));
    let listener = UnixListener::bind(ShortSocketPath::of(socket)?.path())?;
    fs::set_permissions(socket, Permissions::from_mode(0o666))?;
    Ok(listener)
}

/// Answers each connection in a thread of its own. Only the node and its ingress reach the sockets.
fn serve(listener: UnixListener, answer: Arc<dyn Fn(UnixStream) -> io::Result<()> + Send + Sync>) -> io::Result<()> {
    let accepting = move || {
        for stream in std::iter::repeat_with(|| accept_waiting(&listener)).flatten() {
            let answer = Arc::clone(&answer);
            drop(std::thread::Builder::new().spawn(move || answer(stream)));
        }
    };
    std::thread::Builder::new().spawn(accepting).map(drop)
}

fn read_order(stream: &UnixStream) -> io::Result<LenderOrder> {
    let mut line = String::new();
    BufReader::new(stream.take(ORDER_BYTES_MAX)).read_line(&mut line)?;
    Ok(serde_json::from_slice(line.as_bytes())?)
}

/// Answers each `t` with a socket for TCP and each `u` with one for UDP, after the byte `+`. A failure is the byte `-`.
fn lend(ingress: UnixStream) -> io::Result<()> {
    for request in BufReader::new(&ingress).bytes() {
        let kind = match request? {
            b't' => Some(SocketType::STREAM),
            b'u' => Some(SocketType::DGRAM),
            _ => None,
        };
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket = kind.and_then(|kind| rustix::net::socket_with(AddressFamily::INET, kind, flags, None).ok());
        send_socket(&ingress, if socket.is_some() { b'+' } else { b'-' }, socket.as_ref())?;
    }
    Ok(())
}

/// Gives an order that has no answer to the process of the agent with this folder, and waits until it is carried out. It blocks.
pub fn send(agent_folder: &Path, order: &LenderOrder) -> io::Result<()> {
    let path = ShortSocketPath::of(&agent_folder.join(FOLDER).join(CONTROL_SOCKET_FILE))?;
    let mut stream = UnixStream::connect(path.path())?;
    stream.set_read_timeout(Some(ORDER_TIME_MAX))?;
    stream.write_all(&line_of(order)?)?;
    io::copy(&mut stream, &mut io::sink()).map(drop)
}

/// Ends the process of the agent with this folder, if one runs. It blocks.
pub fn stop(agent_folder: &Path) {
    drop(send(agent_folder, &LenderOrder::Stop));
    // A process that has missed the order exits when it misses its files.
    drop(fs::remove_dir_all(agent_folder.join(FOLDER)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_orders_keep_their_bytes() {
        let order = LenderOrder::Lend {
            device: InterfaceAddress {
                address: [10, 0, 0, 7].into(),
                prefix_length: 16,
            },
            ingress_socket: Some("/sockets".into()),
        };
        let pinned = r#"[{"Lend":{"device":{"address":"10.0.0.7","prefix_length":16},"ingress_socket":"/sockets"}},"DismissIngress","Stop"]"#;
        assert_eq!(
            serde_json::to_string(&[order, LenderOrder::DismissIngress, LenderOrder::Stop]).unwrap(),
            pinned
        );
    }
}
