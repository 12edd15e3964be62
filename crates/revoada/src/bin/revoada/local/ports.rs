//! Ports of nodes on this machine: chosen once, checked before each start.
//!
//! They are taken from below the range that the system gives to outgoing connections, which could hold one by chance
//! at the next start, and from a place that the folder's path decides, so that clusters in different folders stay
//! apart. Rejected: port 0, which is another port each time, and unknown to the other nodes before it is bound.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use revoada_core::error::ErrorKind;
use revoada_system::socket_table::port_owner;

use crate::failure::CliError;

const FIRST: u16 = 7_100;
/// Below the dynamic ports of jobs, which may be given out before a node has started and reserved its own.
const LAST: u16 = 19_999;

/// Chooses `count` free ports of the loopback address, other than those of `taken`, whose nodes may not run now.
pub fn choose(root: &Path, count: usize, taken: &[SocketAddr]) -> Result<Vec<SocketAddr>, CliError> {
    let digest = blake3::hash(root.as_os_str().as_bytes());
    let [a, b, ..] = *digest.as_bytes();
    let size = LAST - FIRST + 1;
    // A multiple of 100 where there is room: easier to read in a table.
    let begin = u16::from_le_bytes([a, b]) % size / 100 * 100;
    let mut chosen = Vec::with_capacity(count);
    // Held until all are chosen, so that none is chosen twice.
    let mut held = Vec::with_capacity(count);
    for offset in 0..size {
        if chosen.len() == count {
            break;
        }
        let port = FIRST + (begin + offset) % size;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if taken.contains(&address) {
            continue;
        }
        if let Ok(listener) = TcpListener::bind(address) {
            held.push(listener);
            chosen.push(address);
        }
    }
    if chosen.len() < count {
        let message = format!("there are no {count} free ports from {FIRST} to {LAST} on this machine");
        return Err(CliError::new(ErrorKind::Exhausted, message));
    }
    Ok(chosen)
}

/// Longest time for which a killed process may keep its port: the kernel frees it with the process, which a running
/// sync delays.
const FREED_WITHIN: Duration = Duration::from_secs(5);

/// Makes sure that a node which does not run can listen where it did. Blocks for as long as a killed process may need.
pub fn check_free(node: &str, address: SocketAddr) -> Result<(), CliError> {
    let deadline = Instant::now() + FREED_WITHIN;
    let bound = loop {
        match TcpListener::bind(address) {
            // Somebody else's program is named at once.
            Err(error)
                if error.kind() == io::ErrorKind::AddrInUse
                    && Instant::now() < deadline
                    && port_owner(address).is_none_or(|holder| holder.contains("revoada")) =>
            {
                std::thread::sleep(Duration::from_millis(20));
            }
            other => break other,
        }
    };
    match bound {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            let holder = port_owner(address).map_or_else(String::new, |holder| format!(" by {holder}"));
            let message = format!("{address}, where {node} listens, is in use{holder}");
            Err(CliError::new(ErrorKind::Unavailable, message).hint("stop that process, and try again"))
        }
        Err(error) => Err(CliError::because(
            ErrorKind::Unavailable,
            format!("{node} cannot listen on {address}"),
            &error,
        )),
    }
}

/// Makes sure that the node of `init` or `join` can listen at its addresses.
pub fn check_machine(config: &revoada::node::config::NodeConfig) -> Result<(), CliError> {
    let addresses = [Some(config.listen), config.http.as_ref().map(|http| http.listen)];
    let mut addresses = addresses.into_iter().flatten();
    let checked = addresses.try_for_each(|address| check_free("this machine", address));
    checked.map_err(|error| error.hint("pass another address with --listen or --http, or free this one"))
}

/// Returns true if a process could listen on an address now.
pub fn is_free(address: SocketAddr) -> bool {
    TcpListener::bind(address).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chosen_ports_are_free_and_different() {
        let mut chosen = choose(Path::new("/somewhere"), 10, &[]).unwrap();
        chosen.extend(choose(Path::new("/somewhere"), 10, &chosen).unwrap());
        chosen.sort();
        chosen.dedup();
        assert_eq!(chosen.len(), 20);
    }

    #[test]
    fn a_port_in_use_is_named_with_the_process_that_has_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let error = check_free("node-1", listener.local_addr().unwrap()).unwrap_err();
        assert_eq!(error.code(), 3);
        assert!(error.failure.message.contains("node-1"), "{error:?}");
        assert!(
            error.failure.message.contains(&std::process::id().to_string()),
            "{error:?}"
        );
    }
}
