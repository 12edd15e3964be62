//! Network namespaces, and the ways into them.

use std::ffi::OsStr;
use std::fs::File;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{io, panic, thread};

use anyhow::Result;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::{is_root, output_of};

/// Returns a command that runs `program` in a new network, which has only a loopback interface, and with an empty `/run`.
///
/// Any user can make a [`Wire`](crate::Wire) there, and nothing of it is left when the program ends.
pub fn isolated(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("unshare");
    if !is_root() {
        command.arg("--map-root-user");
    }
    let script = r#"mount -t tmpfs tmpfs /run; ip link set lo up; exec "$0" "$@""#;
    command.args(["--net", "--mount", "sh", "-ec", script]).arg(program);
    let path = std::env::var("PATH").unwrap_or_default();
    command.env("PATH", format!("{path}:/usr/sbin:/sbin"));
    command
}

/// Refers to a network namespace, and does not keep it alive.
#[derive(Debug, Clone)]
pub struct NetworkNamespace(PathBuf);

impl NetworkNamespace {
    /// The one that `ip netns` knows by this name.
    pub fn named(name: &str) -> Self {
        Self(Path::new("/run/netns").join(name))
    }

    /// The one that a process is in.
    pub fn of_process(pid: impl ToString) -> Self {
        Self(Path::new("/proc").join(pid.to_string()).join("ns/net"))
    }

    /// Returns the words that start a program in it. Unlike `ip netns exec`, they leave the control groups in sight.
    pub fn launcher(&self) -> [String; 2] {
        ["nsenter".to_owned(), format!("--net={}", self.0.display())]
    }

    /// Returns a command that runs a program of the host in it.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let [launcher, option] = self.launcher();
        let mut command = Command::new(launcher);
        command.arg(option).arg(program);
        command
    }

    /// Runs `ip` in it with the words of `line`, and returns its output.
    pub fn ip(&self, line: &str) -> Result<String> {
        output_of(self.command("ip").args(line.split(' ')))
    }

    /// Lays a cable from a new interface here to a new one in `other`. Both are down.
    pub fn link(&self, interface: &str, other: &Self, other_interface: &str) -> Result<()> {
        let peer = format!("peer name {other_interface} netns {}", other.0.display());
        self.ip(&format!("link add {interface} type veth {peer}")).map(drop)
    }

    /// Gives an interface an address in a /24, and brings it up.
    pub fn bring_up(&self, interface: &str, address: &str) -> Result<()> {
        self.ip(&format!("address add {address}/24 dev {interface}"))?;
        self.ip(&format!("link set {interface} up")).map(drop)
    }

    /// Moves this thread into it until the result is dropped. The processes that the thread starts stay there.
    pub fn enter(&self) -> io::Result<EnteredNamespace> {
        let before = File::open("/proc/thread-self/ns/net")?;
        move_into(&File::open(&self.0)?)?;
        Ok(EnteredNamespace { before })
    }

    /// Runs `work` on a thread in it. A socket stays in the network in which it was made, wherever it is used later.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        let namespace = File::open(&self.0)?;
        let inside = || move_into(&namespace).map(|()| work());
        thread::scope(|scope| scope.spawn(inside).join()).unwrap_or_else(|panicked| panic::resume_unwind(panicked))
    }

    /// Opens a connection from it.
    pub fn connect(&self, address: SocketAddr) -> io::Result<TcpStream> {
        self.run(|| TcpStream::connect(address))?
    }

    /// Opens a listener in it.
    pub fn listen(&self, address: SocketAddr) -> io::Result<TcpListener> {
        self.run(|| TcpListener::bind(address))?
    }
}

/// Keeps a thread in a network namespace; see [`NetworkNamespace::enter`].
#[must_use]
pub struct EnteredNamespace {
    before: File,
}

impl Drop for EnteredNamespace {
    fn drop(&mut self) {
        move_into(&self.before).expect("a thread that could leave its namespace can return to it");
    }
}

fn move_into(namespace: &File) -> io::Result<()> {
    Ok(move_into_link_name_space(
        namespace.as_fd(),
        Some(LinkNameSpaceType::Network),
    )?)
}
