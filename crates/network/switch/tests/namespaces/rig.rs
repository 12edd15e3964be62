//! Nodes on the loopback address of the test's network namespace, and holders in namespaces of their own.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_switch::{Endpoint, PeerId, PeerRecord, SwitchHandle, SwitchReport, SwitchSettings};
use rustix::process::{FlockType, Pid};
use tempfile::TempDir;
use test_machines::{HelperProcess, output_of, wait_until};
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinHandle;

pub const DEADLINE: Duration = Duration::from_secs(60);

pub fn eventually(what: &str, holds: impl FnMut() -> bool) {
    wait_until(what, DEADLINE, holds).unwrap();
}

pub fn run(command: &str) {
    output_of(Command::new("sh").args(["-c", command])).unwrap();
}

/// The holder of one container's network.
pub struct Container {
    pub address: Ipv4Addr,
    holder: HelperProcess,
}

impl Container {
    /// Runs `work` on a thread in the container's network.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        self.holder.network().run(work).unwrap()
    }

    pub fn udp(&self) -> UdpSocket {
        let socket = self.inside(|| UdpSocket::bind((self.address, 0)).unwrap());
        socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        socket
    }

    /// Connects to an echo server in another container, which has to see this one's address.
    pub fn connect(&self, server: &Self) -> TcpStream {
        let listener = server.inside(|| TcpListener::bind((server.address, 0)).unwrap());
        let address = listener.local_addr().unwrap();
        let client = self.inside(|| TcpStream::connect_timeout(&address, DEADLINE).unwrap());
        client.set_read_timeout(Some(DEADLINE)).unwrap();
        let (served, from) = listener.accept().unwrap();
        assert_eq!(from.ip(), self.address);
        std::thread::spawn(move || std::io::copy(&mut &served, &mut &served));
        client
    }
}

/// Sends bytes to an echo server, and compares those that return.
pub fn echo(mut stream: &TcpStream, length: usize) {
    let (mut sent, mut received) = (vec![0; length], vec![0; length]);
    blake3::Hasher::new().finalize_xof().fill(&mut sent);
    std::thread::scope(|scope| {
        let (mut writer, sent) = (stream, &sent);
        scope.spawn(move || writer.write_all(sent).unwrap());
        stream.read_exact(&mut received).unwrap();
    });
    assert!(sent == received);
}

/// Repeats a datagram until it arrives, and returns the first one that has.
pub fn first_datagram(from: &UdpSocket, to: &UdpSocket, bytes: &[u8]) -> Vec<u8> {
    let (mut buffer, mut length) = (vec![0; 65_536], 0);
    eventually("a datagram arrives", || {
        from.send_to(bytes, to.local_addr().unwrap()).unwrap();
        to.recv(&mut buffer).inspect(|received| length = *received).is_ok()
    });
    buffer[..length].to_vec()
}

pub struct Rig {
    runtime: Handle,
    folder: TempDir,
    handles: Arc<Mutex<BTreeMap<PeerId, SwitchHandle>>>,
    sessions: BTreeMap<u16, JoinHandle<()>>,
    endpoints: BTreeMap<Ipv4Addr, Endpoint>,
}

pub fn udp_address(node: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 7_100 + node).into()
}

impl Rig {
    /// Starts the nodes 1 and 2, which know each other's keys.
    pub fn new() -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let handle = runtime.handle().clone();
        std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
        let mut rig = Self {
            runtime: handle,
            folder: tempfile::tempdir().unwrap(),
            handles: Arc::default(),
            sessions: BTreeMap::new(),
            endpoints: BTreeMap::new(),
        };
        for node in [1, 2] {
            rig.start_node(node, std::env::current_exe().unwrap());
        }
        rig.introduce(udp_address);
        rig
    }

    pub fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    pub fn path(&self, name: impl ToString) -> PathBuf {
        self.folder.path().join(name.to_string())
    }

    pub fn node(&self, node: u16) -> SwitchHandle {
        self.handles.lock()[&PeerId(node.into())].clone()
    }

    pub fn report(&self, node: u16) -> SwitchReport {
        let handle = self.node(node);
        eventually("the switch answers", || self.wait(handle.settle()).is_ok());
        handle.status().borrow().report.clone().unwrap_or_default()
    }

    pub fn start_node(&mut self, node: u16, program: PathBuf) {
        let handle = SwitchHandle::open(SwitchSettings {
            folder: self.path(node),
            program,
            node: PeerId(node.into()),
            listen: udp_address(node),
        });
        self.handles.lock().insert(PeerId(node.into()), handle.clone());
        let handles = Arc::clone(&self.handles);
        let relay = move |datagrams: revoada_switch::RelayedDatagrams| {
            let to = handles.lock()[&datagrams.destination()].clone();
            tokio::spawn(async move { to.deliver(datagrams).await });
        };
        let session = self.runtime.spawn(async move { handle.run(&relay).await });
        self.sessions.insert(node, session);
    }

    pub fn stop_node(&mut self, node: u16) {
        let session = self.sessions.remove(&node).unwrap();
        session.abort();
        drop(self.wait(session));
    }

    /// Tells each node the other's key, with this address.
    pub fn introduce(&self, address: impl Fn(u16) -> SocketAddr) {
        for (node, other) in [(1, 2), (2, 1)] {
            let record = PeerRecord {
                key: self.wait(self.node(other).key()).unwrap().public(),
                address: address(other),
            };
            self.node(node).set_peer(PeerId(other.into()), Some(record));
        }
    }

    pub fn container(&mut self, node: u16, network: &str) -> Container {
        let address = Ipv4Addr::new(10, 220, 0, self.endpoints.len() as u8 + 1);
        let socket = self.path(address);
        let mut command = Command::new("unshare");
        command.arg("--net").arg(std::env::current_exe().unwrap());
        command.args(["hold", &address.to_string()]).arg(&socket);
        let holder = HelperProcess::start_and_await_line(&mut command).unwrap();
        let endpoint = Endpoint {
            node: PeerId(node.into()),
            networks: [network.to_owned()].into(),
            is_ingress: false,
        };
        self.endpoints.insert(address, endpoint);
        for each in [1, 2].map(|each| self.node(each)) {
            each.replace_endpoints(self.endpoints.clone());
            eventually("the switch has the table", || self.wait(each.settle()).is_ok());
        }
        eventually("the switch has the port", || {
            self.wait(self.node(node).attach(address, &socket)).is_ok()
        });
        Container { address, holder }
    }

    /// Returns the process `monitor` or `switch` of a node.
    pub fn process(&self, node: u16, name: &str) -> Option<Pid> {
        let file = File::open(self.path(node).join(format!("{name}.lock"))).ok()?;
        rustix::process::fcntl_getlk(file, &FlockType::WriteLock.into())
            .unwrap()?
            .pid
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        while let Some(node) = self.sessions.keys().next().copied() {
            self.stop_node(node);
        }
        for node in [1, 2] {
            revoada_switch::end_switch(&self.path(node)).unwrap();
        }
    }
}
