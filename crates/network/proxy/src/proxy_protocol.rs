//! HAProxy's PROXY protocol, which carries a client's address in the first bytes of a TCP connection.
//!
//! Versions 1 and 2 are read, and version 2 is written.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

const SIGNATURE_1: &[u8] = b"PROXY ";
const SIGNATURE_2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The longest header of version 1.
const LINE_BYTES_MAX: usize = 107;
/// The version and the command of version 2: the sender's own connection, or that of a client.
const LOCAL: u8 = 0x20;
const PROXIED: u8 = 0x21;
const TCP_OVER_IPV4: u8 = 0x11;
const TCP_OVER_IPV6: u8 = 0x21;

/// The two ends of a client's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionAddresses {
    pub client: SocketAddr,
    pub server: SocketAddr,
}

#[derive(Debug, PartialEq, Eq)]
enum Parsed {
    Incomplete,
    Invalid,
    /// The first bytes, possibly none, are a header. That of a health check has no addresses.
    Header(usize, Option<ConnectionAddresses>),
}

/// Reads the header if the connection has one. What follows it stays in `received`. Cancel-safe.
pub async fn read(stream: &mut TcpStream, received: &mut Vec<u8>) -> io::Result<Option<ConnectionAddresses>> {
    loop {
        match parse(received) {
            Parsed::Incomplete => received.reserve(LINE_BYTES_MAX),
            Parsed::Invalid => return Err(io::ErrorKind::InvalidData.into()),
            Parsed::Header(length, addresses) => {
                received.drain(..length);
                return Ok(addresses);
            }
        }
        if stream.read_buf(received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

fn parse(bytes: &[u8]) -> Parsed {
    if let Some(rest) = bytes.strip_prefix(SIGNATURE_2) {
        parse_binary(rest)
    } else if bytes.starts_with(SIGNATURE_1) {
        parse_line(&bytes[..bytes.len().min(LINE_BYTES_MAX)])
    } else if SIGNATURE_1.starts_with(bytes) || SIGNATURE_2.starts_with(bytes) {
        Parsed::Incomplete
    } else {
        Parsed::Header(0, None)
    }
}

fn parse_line(bytes: &[u8]) -> Parsed {
    let end = match bytes.windows(2).position(|pair| pair == b"\r\n") {
        Some(end) => end,
        None if bytes.len() < LINE_BYTES_MAX => return Parsed::Incomplete,
        None => return Parsed::Invalid,
    };
    let line = String::from_utf8_lossy(&bytes[..end]);
    let address = |ip: &str, port: &str| Some(canonical(ip.parse().ok()?, port.parse().ok()?));
    match line.split(' ').collect::<Vec<_>>()[1..] {
        ["UNKNOWN", ..] => Parsed::Header(end + 2, None),
        ["TCP4" | "TCP6", client, server, client_port, server_port] => {
            match address(client, client_port).zip(address(server, server_port)) {
                Some((client, server)) => Parsed::Header(end + 2, Some(ConnectionAddresses { client, server })),
                None => Parsed::Invalid,
            }
        }
        _ => Parsed::Invalid,
    }
}

fn parse_binary(bytes: &[u8]) -> Parsed {
    let [command, family, high, low, rest @ ..] = bytes else {
        return Parsed::Incomplete;
    };
    let Some(fields) = rest.get(..usize::from(u16::from_be_bytes([*high, *low]))) else {
        return Parsed::Incomplete;
    };
    let length = SIGNATURE_2.len() + 4 + fields.len();
    let addresses = match (*command, *family) {
        (PROXIED, TCP_OVER_IPV4) => binary_addresses::<4>(fields),
        (PROXIED, TCP_OVER_IPV6) => binary_addresses::<16>(fields),
        (LOCAL | PROXIED, _) => return Parsed::Header(length, None),
        _ => None,
    };
    addresses.map_or(Parsed::Invalid, |addresses| Parsed::Header(length, Some(addresses)))
}

fn binary_addresses<const N: usize>(fields: &[u8]) -> Option<ConnectionAddresses>
where
    IpAddr: From<[u8; N]>,
{
    let (client, rest) = fields.split_first_chunk::<N>()?;
    let (server, rest) = rest.split_first_chunk::<N>()?;
    let (client_port, rest) = rest.split_first_chunk::<2>()?;
    Some(ConnectionAddresses {
        client: canonical((*client).into(), u16::from_be_bytes(*client_port)),
        server: canonical((*server).into(), u16::from_be_bytes(*rest.first_chunk::<2>()?)),
    })
}

/// Returns the address with `::ffff:192.0.2.1` as an IPv4 address.
pub const fn canonical(ip: IpAddr, port: u16) -> SocketAddr {
    SocketAddr::new(ip.to_canonical(), port)
}

impl ConnectionAddresses {
    /// Returns the header of version 2.
    pub fn header(&self) -> Vec<u8> {
        let as_ipv6 = |ip| match ip {
            IpAddr::V4(ip) => Ipv4Addr::to_ipv6_mapped(&ip),
            IpAddr::V6(ip) => ip,
        };
        let (family, addresses) = match (self.client.ip(), self.server.ip()) {
            (IpAddr::V4(client), IpAddr::V4(server)) => (TCP_OVER_IPV4, [client.octets(), server.octets()].concat()),
            (client, server) => {
                let both = [client, server].map(|ip| Ipv6Addr::octets(&as_ipv6(ip)));
                (TCP_OVER_IPV6, both.concat())
            }
        };
        let ports = [self.client.port().to_be_bytes(), self.server.port().to_be_bytes()].concat();
        let length = (addresses.len() + ports.len()) as u8;
        [SIGNATURE_2, &[PROXIED, family, 0, length], &addresses, &ports].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(client: &str, server: &str) -> ConnectionAddresses {
        ConnectionAddresses {
            client: client.parse().unwrap(),
            server: server.parse().unwrap(),
        }
    }

    #[test]
    fn both_versions_are_read_once_they_are_complete() {
        let (four, six) = (
            addresses("192.0.2.1:258", "10.0.0.1:80"),
            addresses("[2001:db8::1]:1", "10.0.0.1:2"),
        );
        assert_eq!(
            four.header(),
            b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x01\x0a\0\0\x01\x01\x02\0\x50"
        );
        for (header, expected) in [
            (four.header(), Some(four)),
            (six.header(), Some(six)),
            (b"PROXY TCP4 192.0.2.1 10.0.0.1 258 80\r\n".to_vec(), Some(four)),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            ([SIGNATURE_2, b"\x20\0\0\0"].concat(), None),
        ] {
            assert!((0..header.len()).all(|length| parse(&header[..length]) == Parsed::Incomplete));
            assert_eq!(
                parse(&[&header, &b"GET"[..]].concat()),
                Parsed::Header(header.len(), expected)
            );
        }
    }

    #[test]
    fn other_bytes_are_no_header_and_a_broken_header_is_invalid() {
        assert_eq!(parse(b"POST"), Parsed::Header(0, None));
        assert_eq!(parse(b"PROXY TCP4 a b 1 2\r\n"), Parsed::Invalid);
        assert_eq!(parse(&[SIGNATURE_1, &[b'x'; 200]].concat()), Parsed::Invalid);
        assert_eq!(parse(&[SIGNATURE_2, b"\x21\x11\0\x01x"].concat()), Parsed::Invalid);
    }
}
