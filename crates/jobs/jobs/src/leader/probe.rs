//! Connects to the port of a silent node, to find out whether its machine still runs.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use revoada_failover::MachineAnswer;
use tokio::net::TcpStream;

/// Number of connections that one probe tries.
const ATTEMPTS: u32 = 3;

/// Connects to a node's port, a few times within `limit`, because the kernel repeats a lost packet only after a second.
pub async fn probe(address: Option<SocketAddr>, limit: Duration) -> MachineAnswer {
    let Some(address) = address else {
        // Without an address nothing shows that the machine is off.
        return MachineAnswer::Accepted;
    };
    let attempt = |number| async move {
        tokio::time::sleep(limit * number / ATTEMPTS).await;
        match TcpStream::connect(address).await.map_err(|error| error.kind()) {
            Err(io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset) => Some(MachineAnswer::Refused),
            Err(io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable | io::ErrorKind::TimedOut) => None,
            // Other errors, such as a lack of descriptors, are this machine's.
            Ok(_) | Err(_) => Some(MachineAnswer::Accepted),
        }
    };
    let mut attempts: FuturesUnordered<_> = (0..ATTEMPTS).map(attempt).collect();
    // In steps, so that a pause of this process does not use up the time of all attempts.
    for _ in 0..ATTEMPTS {
        let answered = async {
            while let Some(answer) = attempts.next().await {
                if let Some(answer) = answer {
                    return answer;
                }
            }
            MachineAnswer::Nothing
        };
        if let Ok(answer) = tokio::time::timeout(limit / ATTEMPTS, answered).await {
            return answer;
        }
    }
    MachineAnswer::Nothing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_probe_tells_a_process_from_a_machine_without_it() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let (address, limit) = (socket.local_addr().ok(), Duration::from_secs(30));
        assert_eq!(probe(address, limit).await, MachineAnswer::Refused);
        let _listener = socket.listen(1).unwrap();
        assert_eq!(probe(address, limit).await, MachineAnswer::Accepted);
    }
}
