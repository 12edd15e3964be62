//! Connections from the node to a port in a container, whether it is published or not.
//!
//! A node that is root enters the container's network, and so also reaches ports that listen only on loopback. Any other
//! node has only the published ports.

use std::fs::File;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd as _;

use revoada_net::byte_stream::ByteStream;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::{ContainerDrivers, arguments};
use crate::task::TaskContext;
use crate::task_ports::{CONNECT_TIME_MAX, LOOPBACK, connect_on_machine};

impl ContainerDrivers {
    pub(super) async fn connect_to(&self, task: &TaskContext, port: u16) -> io::Result<Box<dyn ByteStream>> {
        if arguments::network_mode(task).map_err(io::Error::other)?.as_deref() == Some("host") {
            return connect_on_machine(&task.of, port).await;
        }
        if !rustix::process::geteuid().is_root() {
            let published = arguments::own_ports(task).map_err(io::Error::other)?;
            let published = published
                .iter()
                .find(|one| one.to == port || one.to == 0 && one.value == port);
            let reason = "nothing listens there, or only a node that runs as root could reach it";
            return connect_on_machine(&task.of, published.ok_or_else(|| io::Error::other(reason))?.value).await;
        }
        let process = self.recorded_process_of(task).await.ok_or_else(not_running)?;
        let (sender, connected) = tokio::sync::oneshot::channel();
        // The thread stays in the container's network, so it cannot be one of a pool.
        std::thread::Builder::new().spawn(move || drop(sender.send(connect_inside(&process, port))))?;
        let stream = connected.await.map_err(io::Error::other)??;
        stream.set_nonblocking(true)?;
        stream.set_nodelay(true)?;
        Ok(Box::new(tokio::net::TcpStream::from_std(stream)?))
    }
}

fn not_running() -> io::Error {
    io::Error::other("the container is not running")
}

/// Moves this thread into the network of a container, and connects on loopback. `process` is `PID ID`. It blocks.
fn connect_inside(process: &str, port: u16) -> io::Result<TcpStream> {
    let (pid, id) = process.split_once(' ').ok_or_else(not_running)?;
    let namespace = File::open(format!("/proc/{pid}/ns/net")).map_err(|_| not_running())?;
    // Another process may have got the number since.
    let names_it = |file| std::fs::read_to_string(format!("/proc/{pid}/{file}")).is_ok_and(|text| text.contains(id));
    if !names_it("cgroup") && !names_it("mountinfo") {
        return Err(not_running());
    }
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
    let connect = |address| TcpStream::connect_timeout(&SocketAddr::new(address, port), CONNECT_TIME_MAX);
    connect(LOOPBACK[0]).or_else(|error| connect(LOOPBACK[1]).map_err(|_| error))
}
