//! The file resolv.conf(5) of a holder and of its tasks.
//!
//! The engine writes the holder's file, from the job's `dns` or from the machine's resolvers that a container can reach. The
//! holder forwards to those, and the tasks get a file that names the holder. If the machine has a resolver that no container can
//! reach, the engine would leave it out or choose a public one, so the holder uses the [relay](crate::resolver_relay) instead.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::os::unix::net::UnixDatagram;

/// The address to which containers send their queries.
pub(crate) const RESOLVER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 11), 53);
/// The path of the file in a container.
pub const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The most resolvers that are asked, as in the C library.
const SERVERS_MAX: usize = 3;

/// Returns the words after a keyword, for each line that begins with it.
fn lines_of<'a>(file: &'a str, keywords: &'a [&str]) -> impl Iterator<Item = Vec<&'a str>> {
    file.lines().filter_map(|line| {
        let mut words = line.split(['#', ';']).next()?.split_whitespace();
        keywords.contains(&words.next()?).then(|| words.collect())
    })
}

/// Reads the address of a resolver, which may name its interface, as in `fe80::1%eth0`.
fn server_at(text: &str) -> Option<SocketAddr> {
    let Some((address, zone)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, RESOLVER.port()));
    };
    let by_name = || rustix::net::netdevice::name_to_index(UnixDatagram::unbound().ok()?, zone).ok();
    let scope = zone.parse().ok().or_else(by_name)?;
    Some(SocketAddrV6::new(address.parse().ok()?, RESOLVER.port(), 0, scope).into())
}

fn servers_in(file: &str) -> impl Iterator<Item = SocketAddr> {
    lines_of(file, &["nameserver"]).filter_map(|words| server_at(words.first()?))
}

/// Returns the resolvers in a holder's file, without the holder itself.
pub(crate) fn upstream_servers(file: &str) -> Vec<SocketAddr> {
    let others = servers_in(file).filter(|server| server.ip().to_canonical() != *RESOLVER.ip());
    others.take(SERVERS_MAX).collect()
}

/// Returns the resolvers in the machine's file. Without any, the C library asks the loopback address.
pub(crate) fn machine_servers(file: &str) -> Vec<SocketAddr> {
    let mut servers: Vec<_> = servers_in(file).take(SERVERS_MAX).collect();
    if servers.is_empty() {
        servers.push((Ipv4Addr::LOCALHOST, RESOLVER.port()).into());
    }
    servers
}

/// Returns true if containers can reach all resolvers in the machine's file. The engines' networks have no IPv6 by default.
pub fn suits_containers(of_machine: &str) -> bool {
    machine_servers(of_machine).iter().all(|server| match server.ip() {
        IpAddr::V4(address) => !address.is_loopback() && !address.is_unspecified(),
        IpAddr::V6(_) => false,
    })
}

/// Returns the file of a task, from the holder's file and the search domains that come first.
pub fn for_task(of_holder: &str, search_domains: &[String]) -> String {
    let mut domains: Vec<&str> = search_domains.iter().map(String::as_str).collect();
    for domain in lines_of(of_holder, &["search", "domain"]).last().unwrap_or_default() {
        if domain != "." && !domains.contains(&domain) {
            domains.push(domain);
        }
    }
    let mut options: Vec<&str> = lines_of(of_holder, &["options"]).flatten().collect();
    if !options.iter().any(|option| option.starts_with("ndots:")) {
        // A service's name is tried before the machine's domains. The holder knows the names with dots as they are typed.
        options.push(if search_domains.is_empty() {
            "ndots:0"
        } else {
            "ndots:1"
        });
    }
    let mut file = format!("nameserver {}\n", RESOLVER.ip());
    if !domains.is_empty() {
        file += &format!("search {}\n", domains.join(" "));
    }
    file + &format!("options {}\n", options.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OF_ENGINE: &str = "# Generated\nnameserver 127.0.0.11\nnameserver 192.0.2.1 # router\nnameserver nonsense\n\
                             nameserver 2001:db8::1\ndomain old\nsearch lan .\noptions edns0\n";

    #[test]
    fn the_holder_never_forwards_to_itself() {
        let expected = ["192.0.2.1:53", "[2001:db8::1]:53"].map(|text| text.parse::<SocketAddr>().unwrap());
        assert_eq!(upstream_servers(OF_ENGINE), expected);
    }

    #[test]
    fn a_machine_with_a_resolver_that_no_container_reaches_needs_the_relay() {
        assert!(suits_containers("nameserver 192.0.2.1\nnameserver 192.0.2.2"));
        for own in [
            "127.0.0.53",
            "127.0.0.11",
            "0.0.0.0",
            "::1",
            "2001:db8::1",
            "fe80::1%lo",
        ] {
            let file = format!("nameserver {own}\nnameserver 192.0.2.1");
            assert!(!suits_containers(&file) && machine_servers(&file).len() == 2, "{own}");
        }
        assert_eq!(machine_servers("search lan"), ["127.0.0.1:53".parse().unwrap()]);
    }

    #[test]
    fn a_task_asks_the_holder_and_keeps_the_engines_domains_and_options() {
        let pod = ["shop.svc.cluster.local".to_owned()];
        assert_eq!(
            for_task(OF_ENGINE, &[]),
            "nameserver 127.0.0.11\nsearch lan\noptions edns0 ndots:0\n"
        );
        assert_eq!(
            for_task(OF_ENGINE, &pod),
            "nameserver 127.0.0.11\nsearch shop.svc.cluster.local lan\noptions edns0 ndots:1\n"
        );
        assert_eq!(
            for_task("options ndots:2", &[]),
            "nameserver 127.0.0.11\noptions ndots:2\n"
        );
    }
}
