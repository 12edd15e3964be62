//! The listening TCP sockets of this process's network, from the kernel's tables (proc_net(5)), and their processes.
//!
//! All functions block. Rejected: netlink's `sock_diag`, which needs a module that some kernels lack.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

/// The tables, in the folder of a process. A machine without IPv6 lacks the first.
const TABLES: [&str; 2] = ["net/tcp6", "net/tcp"];
/// The state of a listening socket in them.
const LISTENS: &str = "0A";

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

/// Returns true if one of these processes listens on a port. Only root can see that for other users' processes.
pub fn listens_on(pids: &[u32], port: u16) -> bool {
    let links = links_of(port);
    pids.iter().any(|pid| has_any(*pid, &links))
}

/// Returns the process that listens on the port of `address`, as `NAME (pid N)`; none if there is none, or if this user
/// may not see it. Looks at all processes of the machine, which takes some milliseconds.
pub fn port_owner(address: SocketAddr) -> Option<String> {
    let links = links_of(address.port());
    if links.is_empty() {
        return None;
    }
    let processes = fs::read_dir("/proc").ok()?.flatten();
    let mut pids = processes.filter_map(|process| process.file_name().to_str()?.parse::<u32>().ok());
    let pid = pids.find(|pid| has_any(*pid, &links))?;
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    Some(format!("{} (pid {pid})", name.trim()))
}

/// Returns the sockets that listen on a port, as the links of `/proc/PID/fd` name them.
fn links_of(port: u16) -> Vec<PathBuf> {
    let of_port = listening_sockets()
        .into_iter()
        .filter(|socket| socket.address.port() == port);
    of_port
        .map(|socket| format!("socket:[{}]", socket.inode).into())
        .collect()
}

fn has_any(pid: u32, links: &[PathBuf]) -> bool {
    let mut open = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    open.any(|file| fs::read_link(file.path()).is_ok_and(|link| links.contains(&link)))
}

/// Reads a line of a table; none if it is not a listener's.
fn parse(line: &str) -> Option<ListeningSocket> {
    let [_, local, _, LISTENS, _, _, _, user, _, inode, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
        return None;
    };
    let (address, port) = local.split_once(':')?;
    // An address is printed as words of 32 bits, each in the machine's byte order.
    let mut bytes = Vec::new();
    for start in (0..address.len()).step_by(8) {
        let word = u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let address = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(four) => IpAddr::from(four),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&bytes[..]).ok()?).to_canonical(),
    };
    Some(ListeningSocket {
        address: SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?),
        user: user.parse().ok()?,
        inode: inode.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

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
    #[cfg(target_endian = "little")]
    fn only_lines_of_listeners_are_read_in_both_versions_of_ip() {
        let read = |local: &str, state: &str| parse(&format!(" 0: {local} 0:0 {state} 0:0 00:0 0 1000 0 4711 1"));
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
