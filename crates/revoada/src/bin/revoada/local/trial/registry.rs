//! The port of the registry that the nodes of `up` share.
//!
//! The nodes listen there only a moment after their start, so `up` holds a name for the port until then, which the kernel frees
//! with the process. Rejected: a lock file, whose folder all users of the machine would have to share.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self, UnixDatagram};
use std::time::Duration;

use revoada::node::config::{NodeConfig, RegistryConfig};
use revoada_core::error::ErrorKind;
use revoada_system::socket_table;
use tokio::time::Instant;

use super::folder::LocalClusterFolder;
use super::jobs::running_pids;
use super::record::{LocalClusterRecord, NodeEntry};
use crate::failure::CliError;
use crate::local::ports;
use crate::output::note;

/// The number of ports that are tried after the preferred one.
const OTHER_PORTS: usize = 16;
/// Time limit for a node to listen, after the cluster has accepted a write.
const LISTEN_LIMIT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(20);

/// Keeps every other `up` from choosing a port, until it is dropped.
pub struct RegistryPortClaim {
    port: u16,
    _name: Option<UnixDatagram>,
}

fn address_of(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

impl RegistryPortClaim {
    fn take(port: u16) -> Option<Self> {
        let name = net::SocketAddr::from_abstract_name(format!("revoada-registry-{port}"));
        let name = match name.and_then(|name| UnixDatagram::bind_addr(&name)) {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => return None,
            bound => bound.ok(),
        };
        ports::is_free(address_of(port)).then_some(Self { port, _name: name })
    }
}

/// Claims the port of a cluster none of whose nodes runs, or another one if that is taken. A cluster that an older version has
/// made gets none, because that version would refuse the configurations.
pub fn claim_port(
    folder: &LocalClusterFolder,
    record: &mut LocalClusterRecord,
) -> Result<Option<RegistryPortClaim>, CliError> {
    let Some(preferred) = record.registry_port.filter(|_| running_pids(folder, record).is_empty()) else {
        return Ok(None);
    };
    if let Some(claim) = RegistryPortClaim::take(preferred) {
        return Ok(Some(claim));
    }
    let taken: Vec<_> = record.nodes.iter().flat_map(NodeEntry::addresses).collect();
    let mut others = ports::choose(folder.root(), OTHER_PORTS, &taken)?.into_iter();
    let claim = others.find_map(|address| RegistryPortClaim::take(address.port()));
    let claim = claim.ok_or_else(|| CliError::new(ErrorKind::Exhausted, "there is no free port for the registry"))?;
    record.registry_port = Some(claim.port);
    record.write(&folder.record())?;
    Ok(Some(claim))
}

/// Waits until a node of the cluster serves the registry, and returns its name for images; none if it has no registry.
pub async fn when_served(folder: &LocalClusterFolder, record: &LocalClusterRecord) -> Option<String> {
    let config = NodeConfig::load(&folder.config(&record.nodes.first()?.name)).ok()?;
    let address = RegistryConfig::address(&config.registry.unwrap_or_default())?;
    let (port, deadline) = (address.port(), Instant::now() + LISTEN_LIMIT);
    while tokio::net::TcpStream::connect(address).await.is_err() && Instant::now() < deadline {
        tokio::time::sleep(PAUSE).await;
    }
    if socket_table::listens_on(&running_pids(folder, record), port) {
        return Some(format!("localhost:{port}"));
    }
    note(format!(
        "warning: no node serves the registry, because localhost:{port} is in use: after `revoada down`, pass \
         `--node-arg registry.port=PORT`"
    ));
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_claimed_once_and_only_while_it_is_free() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(RegistryPortClaim::take(listener.local_addr().unwrap().port()).is_none());
        let free = ports::choose(std::path::Path::new("/registry"), OTHER_PORTS, &[]).unwrap();
        let claim = free
            .iter()
            .find_map(|address| RegistryPortClaim::take(address.port()))
            .unwrap();
        assert!(RegistryPortClaim::take(claim.port).is_none());
    }
}
