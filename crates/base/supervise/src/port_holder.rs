//! Checks that the answer to a probe came from the supervised process.
//!
//! A component of a former cluster may still hold the port, or share it (`SO_REUSEPORT`), as CoreDNS does.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use revoada_system::process_stat::{ProcessStat, process_ids};
use revoada_system::socket_table::{listening_sockets, owner_of, sockets_of};

/// Returns a process that listens on `address` and is neither `own` nor a descendant, which a wrapper script would have
/// started. None if there is none, or if this user may not see the files of `own`. Blocks.
pub(super) fn stranger_at(address: SocketAddr, own: i32) -> Option<String> {
    let receives = |bound: SocketAddr| {
        bound.port() == address.port() && (bound.ip() == address.ip() || bound.ip().is_unspecified())
    };
    let listeners = listening_sockets()
        .into_iter()
        .filter(|socket| receives(socket.address));
    let listeners: BTreeSet<u64> = listeners.map(|socket| socket.inode).collect();
    let mut foreign = &listeners - &sockets_of(own).ok()?;
    if foreign.is_empty() {
        return None;
    }
    let parents = parents();
    let is_descendant = |pid: i32| {
        let ancestors = std::iter::successors(Some(pid), |pid| parents.get(pid).copied());
        ancestors.take(parents.len()).any(|ancestor| ancestor == own)
    };
    for pid in parents.keys().copied().filter(|pid| is_descendant(*pid)) {
        foreign = &foreign - &sockets_of(pid).unwrap_or_default();
    }
    (!foreign.is_empty()).then(|| owner_of(&foreign).unwrap_or_else(|| "another process".to_owned()))
}

/// Returns the parent of each process.
fn parents() -> BTreeMap<i32, i32> {
    process_ids()
        .filter_map(|pid| Some((pid, ProcessStat::read(pid).ok()?.parent)))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use rustix::process::{getpid, getppid};

    use super::*;

    #[test]
    fn a_listener_belongs_to_its_process_and_to_the_ancestors_of_that() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(stranger_at(address, getpid().as_raw_pid()), None);
        if let Some(parent) = getppid() {
            assert_eq!(stranger_at(address, parent.as_raw_pid()), None);
        }
    }
}
