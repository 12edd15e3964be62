//! The programs that listen behind a container's published ports.
//!
//! A connection to a published port shows nothing: docker-proxy, rootlessport and pasta accept it before they try the container.

use std::path::PathBuf;

use revoada_scheduler::AllocatedPort;
use revoada_system::socket_table::listening_sockets_of;

/// Returns the number of a published port in its container.
pub(super) fn inside(port: &AllocatedPort) -> u16 {
    if port.to == 0 { port.value } else { port.to }
}

/// Returns true if a program listens on a port in the network of a container's process, and not only on its loopback address.
/// Returns none if the node cannot see that process. It blocks.
pub(super) fn has_listener(pid: u32, container_id: &str, port: u16) -> Option<bool> {
    let process = PathBuf::from(format!("/proc/{pid}"));
    let names_container =
        |file: &str| std::fs::read_to_string(process.join(file)).is_ok_and(|text| text.contains(container_id));
    // The engine may count processes in another PID namespace.
    ["cgroup", "mountinfo"].into_iter().any(names_container).then(|| {
        let mut addresses = listening_sockets_of(&process).into_iter().map(|socket| socket.address);
        addresses.any(|address| address.port() == port && !address.ip().is_loopback())
    })
}
