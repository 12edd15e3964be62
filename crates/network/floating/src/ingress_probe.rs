//! Asks the ingress of this machine whether it answers.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hyper::Request;
use hyper::header::HOST;
use revoada_net::http_client::{SentBody, exchange};
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time without an answer after which an ingress that accepts connections counts as hung. A busy one must not lose the address.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// The health path of the ingress on this machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressEndpoint {
    /// The address of its HTTP port.
    pub address: SocketAddr,
    /// The path.
    pub path: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeOutcome {
    /// It has answered, with any status: a drained ingress reports 503, and still serves.
    Answered,
    /// Nothing listens.
    Refused,
    Silent,
}

impl IngressEndpoint {
    pub(crate) async fn probe(&self) -> ProbeOutcome {
        let asking = async {
            let stream = match TcpStream::connect(self.address).await {
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return Some(ProbeOutcome::Refused),
                connected => connected.ok()?,
            };
            let request = Request::get(&self.path)
                .header(HOST, "localhost")
                .body(SentBody::empty())
                .ok()?;
            exchange(stream, request, ANSWER_BYTES_MAX).await.ok()?;
            Some(ProbeOutcome::Answered)
        };
        timeout(PROBE_TIMEOUT, asking)
            .await
            .ok()
            .flatten()
            .unwrap_or(ProbeOutcome::Silent)
    }

    /// Probes for ever, and sends each change of the verdict.
    pub(crate) async fn watch(self, answers: watch::Sender<Option<bool>>) {
        let mut answered = Instant::now();
        loop {
            let verdict = match self.probe().await {
                ProbeOutcome::Answered => {
                    answered = Instant::now();
                    Some(true)
                }
                ProbeOutcome::Silent if answered.elapsed() < SILENCE_MAX => *answers.borrow(),
                ProbeOutcome::Silent | ProbeOutcome::Refused => Some(false),
            };
            answers.send_if_modified(|known| std::mem::replace(known, verdict) != verdict);
            sleep(PROBE_INTERVAL).await;
        }
    }
}
