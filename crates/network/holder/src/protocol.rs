//! The requests of an agent to a holder.
//!
//! Each has a connection of its own on the holder's Unix socket, and is a line of JSON. The answer is one byte, which may carry a
//! socket, and then a line with a `Result<String, String>`.

use std::io::{self, IoSlice};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use revoada_net::polling::next_poll;
use revoada_system::helper;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, Interest};

use crate::tables::{HolderStatus, NetworkSettings, NetworkTables, TableChange};

/// The version of the protocol.
pub(crate) const PROTOCOL_VERSION: u32 = 2;
/// The name of the socket beside the holder's own on which it lends its TUN device to the switch.
pub const DEVICE_SOCKET_FILE: &str = "tun";
/// Time limit of a request.
pub(crate) const REQUEST_TIME: Duration = Duration::from_secs(10);
/// The longest request, and the longest line of an answer.
pub(crate) const LINE_BYTES_MAX: u64 = 32 << 20;
/// The most ports of an allocation that are reported.
pub const PORTS_MAX: usize = 64;
/// The interval at which the agent sends a heartbeat.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// The answer to [`HolderRequest::KeepAlive`]. An agent of 0.8.0 sends heartbeats only after it.
pub(crate) const TAKES_HEARTBEATS: &str = "heartbeats";

/// A request to the holder. A holder outlives upgrades of its node, so a test pins the JSON of each.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum HolderRequest {
    /// Returns the default gateway of the engine's network, a space, and the engine's hosts file.
    Describe,
    /// Returns the listener at [`PROXY`](crate::tables::PROXY).
    Listen,
    /// Returns a connection to a port of the network.
    Connect(u16),
    /// Keeps the holder alive as long as heartbeats arrive on the connection.
    /// With `true`, a line follows whenever the listening ports change.
    #[serde(rename = "Attend")]
    KeepAlive(bool),
    /// Returns its [`HolderStatus`] as JSON.
    Inspect,
    /// Creates the device, closes the engine's network, and starts the name server.
    Configure(NetworkSettings),
    /// Replaces its names and services.
    Replace(NetworkTables),
    /// Changes some of them.
    Change(TableChange),
    /// Aborts the connections with these allocations, which have ended.
    Abort(Vec<Ipv4Addr>),
}

/// The answer of the holder.
pub struct HolderAnswer {
    /// Its text.
    pub text: String,
    socket: Option<OwnedFd>,
    rest: tokio::io::BufReader<tokio::net::UnixStream>,
}

impl HolderRequest {
    /// Sends it to the holder with this socket.
    pub async fn send(&self, path: &Path) -> io::Result<HolderAnswer> {
        let exchange = async {
            let mut stream = revoada_system::unix_socket::connect(path).await?;
            stream.write_all(&line_of(self)?).await?;
            let socket = receive_socket(&stream).await?;
            let mut answer = HolderAnswer {
                text: String::new(),
                socket,
                rest: tokio::io::BufReader::new(stream),
            };
            let result: Result<String, String> = serde_json::from_slice(answer.line().await?.as_bytes())?;
            answer.text = result.map_err(io::Error::other)?;
            Ok(answer)
        };
        tokio::time::timeout(REQUEST_TIME, Box::pin(exchange)).await?
    }
}

/// Returns the status of the holder with this socket.
pub async fn inspect(path: &Path) -> io::Result<HolderStatus> {
    let answer = HolderRequest::Inspect.send(path).await?;
    Ok(serde_json::from_slice(answer.text.as_bytes())?)
}

impl HolderAnswer {
    async fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        match (&mut self.rest).take(LINE_BYTES_MAX).read_line(&mut line).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(line),
        }
    }

    /// Waits for the next list of listening ports, and sends heartbeats meanwhile.
    pub async fn ports(&mut self) -> io::Result<Vec<u16>> {
        loop {
            self.rest.get_mut().write_all(b"\n").await?;
            tokio::select! {
                _ = self.rest.fill_buf() => break,
                () = next_poll(HEARTBEAT_INTERVAL) => {}
            }
        }
        Ok(serde_json::from_slice(self.line().await?.as_bytes())?)
    }

    /// Returns the socket that came with it, for a runtime.
    pub fn into_socket(self) -> io::Result<OwnedFd> {
        let socket = self
            .socket
            .ok_or_else(|| io::Error::other("the node has too many open files"))?;
        rustix::io::ioctl_fionbio(&socket, true)?;
        Ok(socket)
    }
}

/// Returns a message as a line of JSON.
pub(crate) fn line_of(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    Ok(line)
}

/// Reads the first byte of an answer, which carries its socket.
pub async fn receive_socket(stream: &tokio::net::UnixStream) -> io::Result<Option<OwnedFd>> {
    let receive = || helper::receive_with_descriptor(stream, &mut [0]);
    Ok(stream.async_io(Interest::READABLE, receive).await?.descriptor)
}

/// Sends one byte, and a socket with it.
pub(crate) fn send_socket(stream: &UnixStream, byte: u8, socket: Option<&OwnedFd>) -> io::Result<()> {
    helper::send_with_descriptor(stream, &[IoSlice::new(&[byte])], socket.map(AsFd::as_fd)).map(drop)
}

#[cfg(test)]
mod tests {
    use revoada_scheduler::PortProtocol;

    use super::*;
    use crate::tables::{InterfaceAddress, PublishedPort, ServiceRule, ServiceTarget};

    /// Each line is what a released agent sends to a released holder. Add lines, and never edit one.
    const PINNED_REQUESTS: &str = r#""Describe"
"Listen"
{"Connect":80}
{"Attend":true}
"Inspect"
{"Configure":{"device":{"address":"10.0.0.7","prefix_length":16},"published":[{"protocol":"udp","port":53,"is_loopback":true}],"is_internal":true,"is_disconnected":false,"own_domains":["a"],"search_domains":["b"]}}
{"Replace":{"names":{"db":["10.0.0.7"]},"services":{"10.0.0.7":[{"protocol":"tcp","port":80,"targets":[{"address":"10.0.0.7","port":81}]}]}}}
{"Change":{"names":{"db":null},"services":{"10.0.0.7":null}}}
{"Abort":["10.0.0.7"]}
"#;

    #[test]
    fn the_requests_keep_their_bytes() {
        let (address, port) = (Ipv4Addr::new(10, 0, 0, 7), Some(80));
        let settings = NetworkSettings {
            device: Some(InterfaceAddress {
                address,
                prefix_length: 16,
            }),
            published: vec![PublishedPort {
                protocol: PortProtocol::Udp,
                port: 53,
                is_loopback: true,
            }],
            is_internal: true,
            own_domains: vec!["a".to_owned()],
            search_domains: vec!["b".to_owned()],
            is_disconnected: false,
        };
        let targets = vec![ServiceTarget {
            address,
            port: Some(81),
        }];
        let tables = NetworkTables {
            names: [("db".to_owned(), vec![address])].into(),
            services: [(
                address,
                vec![ServiceRule {
                    protocol: Some(PortProtocol::Tcp),
                    port,
                    targets,
                }],
            )]
            .into(),
        };
        let requests = [
            HolderRequest::Describe,
            HolderRequest::Listen,
            HolderRequest::Connect(80),
            HolderRequest::KeepAlive(true),
            HolderRequest::Inspect,
            HolderRequest::Configure(settings),
            HolderRequest::Replace(tables.clone()),
            HolderRequest::Change(tables.change_to(&NetworkTables::default())),
            HolderRequest::Abort(vec![address]),
        ];
        assert_eq!(requests.len(), PINNED_REQUESTS.lines().count());
        for (request, line) in requests.iter().zip(PINNED_REQUESTS.lines()) {
            assert_eq!(serde_json::to_string(request).unwrap(), line);
            assert_eq!(serde_json::from_str::<HolderRequest>(line).unwrap(), *request);
        }
    }

    #[test]
    fn the_status_keeps_its_bytes() {
        let pinned = r#"{"version":0,"hostname":"","resolv_conf":"","settings":null}"#;
        assert_eq!(serde_json::to_string(&HolderStatus::default()).unwrap(), pinned);
    }
}
