//! The TCP sockets of this process's network, from the kernel's tables (proc_net(5)), and their processes.
//!
//! All functions block. Rejected: netlink's `sock_diag`, which needs a module that some kernels lack.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::Path;

use procfs::FromBufReadSI as _;
use procfs::net::{TcpNetEntries, TcpNetEntry, TcpState};
use procfs::process::{FDTarget, Process};

use crate::process_stat::process_ids;

/// The tables, in the folder of a process. A machine without IPv6 lacks the first.
const TABLES: [&str; 2] = ["net/tcp6", "net/tcp"];

/// The most readings of the tables for one connection. A reading can skip a line while other sockets close.
const READINGS_MAX: usize = 3;

/// A TCP socket that listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListeningSocket {
    /// Its address. One that maps IPv4 into IPv6 is given as IPv4.
    pub address: SocketAddr,
    /// The id of the user that created it.
    pub user: u32,
    /// Its number in the links of `/proc/PID/fd`.
    pub inode: u64,
}

/// Returns all listening sockets, those of IPv6 first.
pub fn listening_sockets() -> Vec<ListeningSocket> {
    listening_sockets_of(Path::new("/proc/self"))
}

/// The same for the network of the process with this folder in `/proc`.
pub fn listening_sockets_of(process: &Path) -> Vec<ListeningSocket> {
    let tables = TABLES.iter().filter_map(|table| File::open(process.join(table)).ok());
    // The kernel lists the listeners first, so the connections of a busy machine stay unread.
    let of_table = |table| {
        BufReader::new(table)
            .lines()
            .skip(1)
            .map_while(|line| parse(&line.ok()?))
    };
    tables.flat_map(of_table).collect()
}

/// Returns the id of the user whose socket at `client` is connected to `server`; none if no process has it any longer.
pub fn user_of_client(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let canonical = |address: SocketAddr| (address.ip().to_canonical(), address.port());
    let ends = (canonical(client), canonical(server));
    let port = format!(":{:04X} ", client.port());
    let find_in = |table: &&str| {
        let lines = BufReader::new(File::open(Path::new("/proc/self").join(table)).ok()?).lines();
        let lines = lines.map_while(Result::ok).filter(|line| line.contains(&port));
        // A socket that its process has closed has no inode, and the kernel may list root as its user.
        let mut open = lines.filter_map(|line| entry(&line)).filter(|socket| socket.inode != 0);
        open.find(|socket| (canonical(socket.local_address), canonical(socket.remote_address)) == ends)
    };
    let found = (0..READINGS_MAX).find_map(|_| TABLES.iter().rev().find_map(find_in));
    found.map(|socket| socket.uid)
}

/// Returns true if one of these processes listens on a port. Only root can see that for other users' processes.
pub fn listens_on(pids: &[u32], port: u16) -> bool {
    let inodes = inodes_at(port);
    let mut pids = pids.iter().filter_map(|pid| i32::try_from(*pid).ok());
    !inodes.is_empty() && pids.any(|pid| has_any(pid, &inodes))
}

/// Returns the process that listens on the port of `address`, as `NAME (pid N)`; none if there is none, or if this user
/// may not see it. Looks at all processes of the machine, which takes some milliseconds.
pub fn port_owner(address: SocketAddr) -> Option<String> {
    owner_of(&inodes_at(address.port()))
}

/// The same for a process that has one of the sockets with these inodes.
pub fn owner_of(inodes: &BTreeSet<u64>) -> Option<String> {
    if inodes.is_empty() {
        return None;
    }
    let pid = process_ids().find(|pid| has_any(*pid, inodes))?;
    let name = Process::new(pid).ok()?.stat().ok()?.comm;
    Some(format!("{name} (pid {pid})"))
}

/// Returns the inodes of the sockets that a process has open.
///
/// # Errors
/// The process does not exist, or this user may not see its files.
pub fn sockets_of(pid: i32) -> io::Result<BTreeSet<u64>> {
    let files = Process::new(pid).and_then(|process| process.fd());
    let files = files.map_err(io::Error::other)?.map_while(Result::ok);
    let inodes = files.filter_map(|file| match file.target {
        FDTarget::Socket(inode) => Some(inode),
        _ => None,
    });
    Ok(inodes.collect())
}

/// Returns the inodes of the sockets that listen on a port.
fn inodes_at(port: u16) -> BTreeSet<u64> {
    let of_port = listening_sockets()
        .into_iter()
        .filter(|socket| socket.address.port() == port);
    of_port.map(|socket| socket.inode).collect()
}

fn has_any(pid: i32, inodes: &BTreeSet<u64>) -> bool {
    sockets_of(pid).is_ok_and(|open| !open.is_disjoint(inodes))
}

/// Reads a line as a table of its own, because `procfs` reads each table to its end.
fn entry(line: &str) -> Option<TcpNetEntry> {
    let table = TcpNetEntries::from_buf_read(format!("\n{line}").as_bytes(), procfs::current_system_info());
    table.ok()?.0.pop()
}

/// Reads a line; none if it is not a listener's.
fn parse(line: &str) -> Option<ListeningSocket> {
    let socket = entry(line).filter(|socket| socket.state == TcpState::Listen)?;
    let local = socket.local_address;
    Some(ListeningSocket {
        address: SocketAddr::new(local.ip().to_canonical(), local.port()),
        user: socket.uid,
        inode: socket.inode,
    })
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_listener_is_found_with_its_user_and_its_process_until_it_closes() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let (address, pid) = (listener.local_addr().unwrap(), std::process::id());
        let find = || listening_sockets().into_iter().find(|socket| socket.address == address);
        let found = find().unwrap();
        assert_eq!(found.user, rustix::process::geteuid().as_raw());
        assert!(listens_on(&[pid], address.port()) && !listens_on(&[], address.port()));
        let owner = port_owner(address).unwrap();
        assert!(owner.ends_with(&format!("(pid {pid})")), "{owner}");
        // The child of another test may have a copy for a moment.
        rustix::net::shutdown(&listener, rustix::net::Shutdown::Read).unwrap();
        assert_ne!(find(), Some(found));
    }

    #[test]
    fn a_client_has_the_user_of_its_socket_and_an_unknown_one_has_none() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        let client = stream.local_addr().unwrap();
        assert_eq!(
            user_of_client(client, server),
            Some(rustix::process::geteuid().as_raw())
        );
        assert_eq!(user_of_client(client, client), None);
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn only_lines_of_listeners_are_read_in_both_versions_of_ip() {
        let read =
            |local: &str, state: &str| parse(&format!(" 0: {local} 00000000:0000 {state} 0:0 00:0 0 1000 0 4711 1"));
        for (local, address) in [
            ("02014D7F:0050", "127.77.1.2:80"),
            ("00000000000000000000000001000000:15B3", "[::1]:5555"),
            ("0000000000000000FFFF00000100007F:0050", "127.0.0.1:80"),
        ] {
            let socket = read(local, "0A").unwrap();
            assert_eq!(
                (&*socket.address.to_string(), socket.user, socket.inode),
                (address, 1000, 4711)
            );
        }
        assert_eq!((read("0:0", "0A"), read("00000000:0050", "01")), (None, None));
    }
}
