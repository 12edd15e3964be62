//! Tries whether TCP ports of another machine answer, unnoticed by the programs behind them.
//!
//! A probe resets its connection instead of completing the handshake. So the other kernel answers it, however busy the program
//! is, and the program gets no connection that it would log, count or forward to an application. That needs no privilege:
//! without `TCP_QUICKACK`, Linux holds the last packet of a handshake back for up to 200 ms.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use rustix::io::Errno;
use rustix::net::sockopt;
use tokio::net::TcpSocket;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout_at};

/// The most ports of one call.
pub(super) const PORTS_MAX: usize = 128;
/// The number of connections that are tried for one port.
const ATTEMPTS: usize = 3;
/// The time after which the next one starts.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(700);
/// The most sockets of all probes together.
const SOCKETS_MAX: usize = PORTS_MAX * ATTEMPTS;

/// Returns true if this machine has the address. No packet is sent.
pub fn is_own_address(address: IpAddr) -> bool {
    // With `ip_nonlocal_bind` any address can be bound, but only an own one can be the source of a route.
    let routed = UdpSocket::bind((address, 0)).and_then(|socket| socket.connect(socket.local_addr()?));
    address.is_loopback() || routed.is_ok()
}

/// The probes that one node makes for others.
pub(super) struct PortProber(Semaphore);

impl Default for PortProber {
    fn default() -> Self {
        Self(Semaphore::new(SOCKETS_MAX))
    }
}

impl PortProber {
    /// Returns those of the addresses that do not answer, after about two seconds if there are any. Returns none if this machine
    /// cannot tell: it has one of the addresses itself, or lacks sockets.
    pub async fn unanswered(&self, addresses: Vec<SocketAddr>) -> Option<BTreeSet<SocketAddr>> {
        let hosts: BTreeSet<IpAddr> = addresses.iter().map(SocketAddr::ip).collect();
        if addresses.len() > PORTS_MAX || hosts.into_iter().any(is_own_address) {
            return None;
        }
        let sockets = u32::try_from(addresses.len() * ATTEMPTS).ok()?;
        let _sockets = self.0.acquire_many(sockets).await.ok()?;
        let mut unanswered = BTreeSet::new();
        let results = join_all(addresses.iter().copied().map(answers)).await;
        for (address, result) in addresses.into_iter().zip(results) {
            if !result.ok()? {
                unanswered.insert(address);
            }
        }
        Some(unanswered)
    }
}

/// Returns true if one of several connections is accepted. An error is a fault of this machine.
async fn answers(address: SocketAddr) -> io::Result<bool> {
    let mut attempts = FuturesUnordered::new();
    for _ in 0..ATTEMPTS {
        attempts.push(attempt(address));
        // Each has a time of its own, so that a pause of this process does not use up that of all.
        let next = Instant::now() + ATTEMPT_INTERVAL;
        while let Ok(Some(is_accepted)) = timeout_at(next, attempts.next()).await {
            if is_accepted? {
                return Ok(true);
            }
        }
        sleep_until(next).await;
    }
    Ok(false)
}

async fn attempt(address: SocketAddr) -> io::Result<bool> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    sockopt::set_tcp_quickack(&socket, false)?;
    sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    match socket.connect(address).await {
        Ok(_) => Ok(true),
        Err(error) if Errno::from_io_error(&error).is_some_and(is_rejection) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns true for the errors that a reset or an ICMP message becomes. firewalld's "administratively prohibited" is
/// `EHOSTUNREACH` over IPv4, and `EACCES` over IPv6.
fn is_rejection(error: Errno) -> bool {
    [
        Errno::CONNREFUSED,
        Errno::CONNRESET,
        Errno::HOSTUNREACH,
        Errno::NETUNREACH,
        Errno::NOPROTOOPT,
        Errno::ACCESS,
        Errno::TIMEDOUT,
    ]
    .contains(&error)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    #[tokio::test]
    async fn a_listener_answers_probes_without_getting_their_connections() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let probes = 20;
        for _ in 0..probes {
            assert!(answers(listener.local_addr().unwrap()).await.unwrap());
        }
        // A handshake completes if a busy machine pauses this process at the wrong moment.
        assert!(listener.incoming().map_while(Result::ok).count() < probes / 2);
    }

    #[tokio::test]
    async fn neither_a_refusal_nor_silence_is_an_answer() {
        let [refusing, full] = [(); 2].map(|()| TcpSocket::new_v4().unwrap());
        let [refused, silent] = [&refusing, &full].map(|socket| {
            socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
            socket.local_addr().unwrap()
        });
        // Linux ignores further attempts while a listener's queue is full.
        let _full = full.listen(0).unwrap();
        let _queued = std::net::TcpStream::connect(silent).unwrap();
        let (refused, silent) = tokio::join!(answers(refused), answers(silent));
        assert_eq!((refused.unwrap(), silent.unwrap()), (false, false));
    }

    #[tokio::test]
    async fn a_machine_does_not_judge_its_own_ports() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let own = vec![listener.local_addr().unwrap()];
        assert_eq!(PortProber::default().unanswered(own).await, None);
        assert!(!is_own_address([203, 0, 113, 77].into()));
    }
}
