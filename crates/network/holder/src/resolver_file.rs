//! The file resolv.conf(5) of a holder and of its tasks.
//!
//! The engine writes the holder's file, from the job's `dns` or from the machine's resolvers that a container can reach. The
//! holder forwards to those, and the tasks get a file that names the holder. Rejected: `--dns 127.0.0.11`, after which the agent
//! would have to repeat each engine's choice of resolvers.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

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

/// Returns the resolvers in a file, without the holder itself.
pub(crate) fn upstream_servers(file: &str) -> Vec<SocketAddr> {
    lines_of(file, &["nameserver"])
        .filter_map(|words| words.first()?.parse::<IpAddr>().ok())
        .filter(|address| address.to_canonical() != *RESOLVER.ip())
        .map(|address| SocketAddr::new(address, RESOLVER.port()))
        .take(SERVERS_MAX)
        .collect()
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
