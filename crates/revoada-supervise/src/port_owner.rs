//! Finds the process that listens on a port of this machine, for errors about a port that is in use.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

/// The sockets of this process's network (proc(5), `/proc/net/tcp`).
const SOCKETS: [&str; 2] = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];
/// State of a listening socket in these files.
const LISTENS: &str = "0A";

/// Returns the process that listens on the port of `address`, as `NAME (pid N)`; none if there is none, or if this user
/// may not see it. Looks at all processes of the machine, which takes some milliseconds.
pub fn port_owner(address: SocketAddr) -> Option<String> {
    let tables = SOCKETS.map(|table| fs::read_to_string(table).unwrap_or_default());
    let inodes: Vec<u64> = tables
        .iter()
        .flat_map(|table| listeners(table, address.port()))
        .collect();
    if inodes.is_empty() {
        return None;
    }
    let processes = fs::read_dir("/proc").ok()?.flatten();
    let numbered = processes.filter_map(|process| process.file_name().to_str()?.parse::<u32>().ok());
    let mut holders = numbered.filter(|pid| has_any(*pid, &inodes));
    let pid = holders.next()?;
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    Some(format!("{} (pid {pid})", name.trim()))
}

/// Returns the inodes of the sockets in a table that listen on a port.
fn listeners(table: &str, port: u16) -> Vec<u64> {
    let of_line = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (_, its_port) = words.get(1)?.rsplit_once(':')?;
        let listens = *words.get(3)? == LISTENS && u16::from_str_radix(its_port, 16).ok()? == port;
        listens.then(|| words.get(9)?.parse().ok())?
    };
    table.lines().filter_map(of_line).collect()
}

/// Returns true if a process has one of these sockets open. Only root can see that for other users' processes.
fn has_any(pid: u32, inodes: &[u64]) -> bool {
    let open = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let mut links = open.filter_map(|file| fs::read_link(file.path()).ok());
    links.any(|link| {
        inodes
            .iter()
            .any(|inode| link == Path::new(&format!("socket:[{inode}]")))
    })
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    #[test]
    fn whoever_listens_is_found_by_the_port() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let holder = super::port_owner(address).unwrap();
        assert!(holder.ends_with(&format!("(pid {})", std::process::id())), "{holder}");
        drop(listener);
        assert_eq!(super::port_owner(address), None);
    }
}
