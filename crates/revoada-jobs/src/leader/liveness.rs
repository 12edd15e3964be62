//! Decides whether a silent node is down.
//!
//! Silence alone cannot tell a process that restarts from a machine that is off, so the leader then connects to the node's
//! port. A machine that answers, also with a refusal, still runs the tasks, until their supervisors stop them. Rejected:
//! gossip's verdict, which does not tell the two apart either, and which does not cover untrusted nodes.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use revoada_scheduler::WorkNodeStatus;
use revoada_scheduler::limits::TASKS_OUTLIVE_NODE;
use tokio::net::TcpStream;

use crate::limits::{FROZEN_AFTER, HEARTBEAT_PER_NODE, SILENCE_MIN};

/// Number of heartbeats that may be missed, and number of connections that one probe tries.
const ATTEMPTS: u32 = 3;

/// The timing of heartbeats in a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatTiming {
    /// The interval between two heartbeats.
    pub interval: Duration,
    /// The silence after which a node is probed.
    pub silence: Duration,
}

impl HeartbeatTiming {
    /// Returns the timing for this many nodes. A slow network shows in the election timeout.
    pub fn of(nodes: usize, election_timeout: Duration) -> Self {
        let spread = HEARTBEAT_PER_NODE.saturating_mul(u32::try_from(nodes).unwrap_or(u32::MAX));
        let interval = (SILENCE_MIN / ATTEMPTS).max(election_timeout).max(spread);
        Self {
            interval,
            silence: interval * ATTEMPTS,
        }
    }
}

/// The answer of a machine to a connection to its node's port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MachineAnswer {
    /// The process exists, and may be busy or frozen.
    Accepted,
    /// The machine runs without the process.
    Refused,
    /// The machine is off, or cut off.
    Nothing,
}

/// Returns the status of a node that has been silent for so long; none if it is too early to tell.
pub fn verdict(answer: MachineAnswer, silent: Duration) -> Option<WorkNodeStatus> {
    match answer {
        MachineAnswer::Nothing => Some(WorkNodeStatus::Down),
        // The process may have ended just before its next heartbeat.
        _ if silent >= TASKS_OUTLIVE_NODE + SILENCE_MIN => Some(WorkNodeStatus::Down),
        MachineAnswer::Refused => Some(WorkNodeStatus::Disconnected),
        MachineAnswer::Accepted => (silent >= FROZEN_AFTER).then_some(WorkNodeStatus::Disconnected),
    }
}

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

    #[test]
    fn work_is_left_alone_while_its_machine_answers_and_its_supervisors_keep_it() {
        use {MachineAnswer::*, WorkNodeStatus::*};
        for (answer, seconds, status) in [
            (Nothing, 1, Some(Down)),
            (Refused, 1, Some(Disconnected)),
            (Refused, 30, Some(Disconnected)),
            (Refused, 31, Some(Down)),
            (Accepted, 4, None),
            (Accepted, 5, Some(Disconnected)),
            (Accepted, 31, Some(Down)),
        ] {
            assert_eq!(
                verdict(answer, Duration::from_secs(seconds)),
                status,
                "{answer:?} {seconds}"
            );
        }
    }

    #[tokio::test]
    async fn a_probe_tells_a_process_from_a_machine_without_it() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let (address, limit) = (socket.local_addr().ok(), Duration::from_secs(30));
        assert_eq!(probe(address, limit).await, MachineAnswer::Refused);
        let _listener = socket.listen(1).unwrap();
        assert_eq!(probe(address, limit).await, MachineAnswer::Accepted);
    }

    #[test]
    fn heartbeats_slow_down_in_large_clusters_and_slow_networks() {
        let interval = |nodes, election_ms| HeartbeatTiming::of(nodes, Duration::from_millis(election_ms)).interval;
        assert_eq!(
            [interval(5, 150), interval(1_000, 150), interval(5, 1_000)].map(|one| one.as_millis()),
            [333, 500, 1_000]
        );
    }
}
