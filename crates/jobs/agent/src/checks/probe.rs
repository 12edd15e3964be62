//! One run of a check.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use http_body_util::BodyExt as _;
use hyper::Request;
use hyper::header::{HOST, USER_AGENT};
use revoada_core::host_port::HostAndPort;
use revoada_net::byte_stream::ByteStream;
use revoada_net::outbound_url::escape_typed;
use revoada_net::tls::ServerTrust;
use revoada_scheduler::limits::TASK_MESSAGE_BYTES_MAX;
use revoada_scheduler::{AllocatedPort, PortProtocol, ServiceCheck};

use super::{CheckStatus, grpc, run_script};
use crate::driver::{ForwardedPort, RunningTask};
use crate::network;
use crate::outbound::{self, OutboundResponse};
use crate::task::AllocationContext;

/// The time limit of a check that has none.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// The node's address may be a loopback one. A check of anything but its allocation's own ports has needed host access.
const ALLOWS_LOOPBACK: bool = true;

/// A check with its variables replaced, and its target.
#[derive(Clone)]
pub(super) struct CheckProbe {
    pub check: ServiceCheck,
    pub host: String,
    /// 0 if the allocation has no such port.
    pub port: u16,
    /// The task of a script, if it runs.
    pub task: Option<RunningTask>,
    /// The allocation's port at that host and port, if it is one.
    pub published: Option<AllocatedPort>,
    /// The allocation in whose shared network the port is, if it is not one of the node.
    pub inside: Option<Arc<AllocationContext>>,
    /// The tasks that run, to one of which the engine may forward that port.
    pub running: Vec<RunningTask>,
}

/// The result of one run.
pub(super) struct ProbeOutcome {
    pub status: CheckStatus,
    pub output: String,
    /// The status of an HTTP answer; 0 without one.
    pub status_code: u16,
}

impl ProbeOutcome {
    fn new(status: CheckStatus, mut output: String, status_code: u16) -> Self {
        output.truncate(output.floor_char_boundary(TASK_MESSAGE_BYTES_MAX));
        Self {
            status,
            output,
            status_code,
        }
    }
}

impl CheckProbe {
    /// Returns true if a run is a call of the container engine.
    pub fn calls_engine(&self) -> bool {
        let is_container = |task: &RunningTask| matches!(task.task.spec.driver.as_str(), "docker" | "podman");
        self.check.kind == "script" && self.task.as_ref().is_some_and(is_container)
    }

    pub async fn run(&self) -> ProbeOutcome {
        let limit = Some(Duration::from_nanos(self.check.timeout)).filter(|limit| !limit.is_zero());
        let limit = limit.unwrap_or(DEFAULT_TIMEOUT);
        let outcome = match self.check.kind.as_str() {
            "script" => self.script(limit).await,
            _ => match tokio::time::timeout(limit, Box::pin(self.over_network())).await {
                Ok(outcome) => outcome.map_err(|error| error.to_string()),
                Err(_) => Err(format!("no answer within {limit:?}")),
            },
        };
        outcome.unwrap_or_else(|reason| ProbeOutcome::new(CheckStatus::Failure, format!("nomad: {reason}"), 0))
    }

    async fn script(&self, limit: Duration) -> Result<ProbeOutcome, String> {
        let task = self.task.as_ref().ok_or("the script's task is not running")?;
        let command = [std::slice::from_ref(&self.check.command), &self.check.args].concat();
        let exit = run_script(task, &command, limit).await?;
        let status = match exit.code {
            0 => CheckStatus::Success,
            1 => CheckStatus::Warning,
            _ => CheckStatus::Failure,
        };
        Ok(ProbeOutcome::new(status, exit.output, 0))
    }

    async fn over_network(&self) -> io::Result<ProbeOutcome> {
        match self.check.kind.as_str() {
            "http" | "tcp" | "grpc" if self.port == 0 => Err(io::Error::other(format!(
                "the group has no port {:?}",
                self.check.port_label
            ))),
            "http" => self.http().await,
            "tcp" => {
                self.connect().await?;
                Ok(ProbeOutcome::new(CheckStatus::Success, "nomad: tcp ok".into(), 0))
            }
            "grpc" => self.grpc().await,
            kind => Err(io::Error::other(format!(
                "checks of type {kind:?} are not supported; use http, tcp, grpc or script"
            ))),
        }
    }

    /// Connects to the checked program. The engine's proxy at a published port accepts a connection even if there is none.
    async fn connect(&self) -> io::Result<Box<dyn ByteStream>> {
        if let Some(of) = &self.inside {
            return network::connect(of, self.port).await;
        }
        if let Some(published) = &self.published {
            for task in &self.running {
                match task.driver.forwarded_port(task, published).await {
                    Some(ForwardedPort::InGroupNetwork(port)) => return network::connect(&task.task.of, port).await,
                    Some(ForwardedPort::InOwnNetwork {
                        port,
                        has_listener: false,
                    }) => {
                        return Err(io::Error::other(format!("nothing listens on port {port}")));
                    }
                    Some(ForwardedPort::InOwnNetwork { .. }) | None => {}
                }
            }
        }
        self.require_tcp()?;
        Ok(Box::new(
            outbound::connect(&self.host, self.port, ALLOWS_LOOPBACK).await?,
        ))
    }

    /// Refuses a port that the allocation has only for UDP. Another program may listen on its number for TCP.
    fn require_tcp(&self) -> io::Result<()> {
        match self
            .published
            .as_ref()
            .filter(|port| !port.has_protocol(PortProtocol::Tcp))
        {
            Some(port) => Err(io::Error::other(format!(
                "the port {:?} is open only for UDP",
                port.label
            ))),
            None => Ok(()),
        }
    }

    fn trust(&self) -> ServerTrust {
        if self.check.tls_skip_verify {
            ServerTrust::Anyone
        } else {
            ServerTrust::System
        }
    }

    async fn grpc(&self) -> io::Result<ProbeOutcome> {
        let (host, port, socket) = (&*self.host, self.port, self.connect().await?);
        let (stream, scheme) = match self.check.grpc_use_tls {
            true => (outbound::secure(socket, host, self.trust(), b"h2").await?, "https"),
            false => (socket, "http"),
        };
        let origin = format!("{scheme}://{}", HostAndPort { host, port });
        grpc::check_health(stream, &origin, &self.check.grpc_service).await?;
        Ok(ProbeOutcome::new(CheckStatus::Success, "nomad: grpc ok".into(), 0))
    }

    fn request(&self) -> io::Result<Request<Body>> {
        let check = &self.check;
        let method = if check.method.is_empty() {
            "GET".into()
        } else {
            check.method.to_uppercase()
        };
        let path = format!("/{}", escape_typed(check.path.strip_prefix('/').unwrap_or(&check.path)));
        let mut request = Request::builder().method(method.as_str()).uri(path);
        let headers = check
            .header
            .iter()
            .flat_map(|(name, values)| values.iter().map(move |value| (name, value)));
        for (position, (name, value)) in headers.enumerate() {
            if position == outbound::HEADERS_MAX {
                return Err(io::Error::other(format!("more than {position} headers")));
            }
            request = request.header(name, value.as_bytes());
        }
        let address = HostAndPort {
            host: &self.host,
            port: self.port,
        };
        for (name, value) in [(HOST, address.to_string()), (USER_AGENT, "revoada".into())] {
            if request
                .headers_ref()
                .is_some_and(|headers| !headers.contains_key(&name))
            {
                request = request.header(name, value);
            }
        }
        request.body(check.body.clone().into()).map_err(io::Error::other)
    }

    async fn http(&self) -> io::Result<ProbeOutcome> {
        let (request, socket) = (self.request()?, self.connect().await?);
        let trust = (self.check.protocol == "https").then(|| self.trust());
        let OutboundResponse {
            mut response,
            connection: _connection,
        } = outbound::send_over(socket, &self.host, trust, request).await?;
        let code = response.status().as_u16();
        if code < 400 {
            return Ok(ProbeOutcome::new(CheckStatus::Success, "nomad: http ok".into(), code));
        }
        let mut body = Vec::new();
        while body.len() < TASK_MESSAGE_BYTES_MAX {
            let Some(Ok(frame)) = response.frame().await else { break };
            body.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
        Ok(ProbeOutcome::new(
            CheckStatus::Failure,
            String::from_utf8_lossy(&body).into_owned(),
            code,
        ))
    }
}
