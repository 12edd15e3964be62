//! Probing of running containers.
//!
//! The probes come from this process, over the Pod's own address, so that an image needs no client for them. While this
//! process is down nothing is probed, and a container keeps its last result. Rejected: podman's health checks. They
//! support commands only, one per container, and need a systemd timer each.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hyper::Request;
use parking_lot::Mutex;
use revoada_core::error::ErrorChain;
use revoada_core::host_port::{HostAndPort, without_brackets};
use revoada_net::backoff::Backoff;
use revoada_net::outbound_url::escape_typed;
use revoada_net::{dial, http_client};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::engine::{ContainerEngine, ContainerPhase, EngineContainer};
use super::shared::{KeeperChannel, PodBackendState};
use super::translate::{
    ContainerProbe, ContainerProbes, PlannedUnit, PodRestartPolicy, ProbeAction, StopCommand, unit_of,
};
use crate::limits::{CONTAINERS_STOP_MARGIN, RETRY_PAUSE, RETRY_PAUSE_MAX};
use crate::systemd::manager::UnitOperation;

/// Combined results of a container's probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProbeResults {
    /// The startup probe has succeeded, or there is none.
    pub(crate) has_started: bool,
    /// The container is ready for traffic.
    pub(crate) is_ready: bool,
    /// The container has failed its startup or liveness probe, and has to be stopped.
    pub(crate) is_dead: bool,
}

impl ProbeResults {
    /// Returns the state before the first probe.
    pub(crate) fn first(checks: &ContainerProbes) -> Self {
        Self {
            has_started: checks.startup.is_none(),
            is_ready: checks.startup.is_none() && checks.readiness.is_none(),
            is_dead: false,
        }
    }
}

/// Consecutive successes and failures of a probe.
#[derive(Debug, Default)]
struct ProbeTally {
    good: u32,
    bad: u32,
}

impl ProbeTally {
    /// Counts a result; returns a verdict once the threshold of consecutive results is reached.
    fn count(&mut self, is_good: bool, check: &ContainerProbe) -> Option<bool> {
        let (row, other, enough) = if is_good {
            (&mut self.good, &mut self.bad, check.successes)
        } else {
            (&mut self.bad, &mut self.good, check.failures)
        };
        *other = 0;
        *row = row.saturating_add(1);
        (*row >= enough).then_some(is_good)
    }
}

/// Probes one container.
pub(crate) struct ContainerProber {
    pub(crate) unit: PlannedUnit,
    /// Address of the Pod.
    pub(crate) address: String,
    pub(crate) shared: Arc<PodBackendState>,
    pub(crate) answers: Arc<Mutex<ProbeResults>>,
    /// Keeper that is woken when a result changes.
    pub(crate) kept: Arc<KeeperChannel>,
}

impl ContainerProber {
    /// Probes until the container has to be stopped, and returns how to do that. The owner of the task aborts it when
    /// the container exits.
    pub(crate) async fn run(self) -> StopCommand {
        let began = Instant::now();
        let checks = &self.unit.checks;
        if let Some(check) = &checks.startup {
            sleep(check.delay).await;
            let mut tally = ProbeTally::default();
            loop {
                match tally.count(self.ask(check).await, check) {
                    Some(true) => break,
                    Some(false) => {
                        self.say(|answers| answers.is_dead = true);
                        return check.stop.clone();
                    }
                    None => sleep(check.period).await,
                }
            }
        }
        self.say(|answers| {
            answers.has_started = true;
            answers.is_ready = checks.readiness.is_none();
        });
        let live = async {
            let Some(check) = &checks.liveness else {
                return std::future::pending().await;
            };
            self.until_bad(check, began, |_| {}).await;
            check.stop.clone()
        };
        let ready = async {
            let Some(check) = &checks.readiness else {
                return std::future::pending().await;
            };
            loop {
                self.until_bad(check, began, |answers| answers.is_ready = true).await;
                self.say(|answers| answers.is_ready = false);
                sleep(check.period).await;
            }
        };
        let stop = tokio::select! {
            stop = live => stop,
            never = ready => never,
        };
        self.say(|answers| answers.is_dead = true);
        stop
    }

    /// Probes repeatedly; returns when the failure threshold is reached.
    async fn until_bad(&self, check: &ContainerProbe, began: Instant, good: impl Fn(&mut ProbeResults)) {
        tokio::time::sleep_until(began + check.delay).await;
        let mut tally = ProbeTally::default();
        loop {
            match tally.count(self.ask(check).await, check) {
                Some(true) => self.say(&good),
                Some(false) => return,
                None => {}
            }
            sleep(check.period).await;
        }
    }

    fn say(&self, change: impl Fn(&mut ProbeResults)) {
        let mut answers = self.answers.lock();
        let before = *answers;
        change(&mut answers);
        if *answers != before {
            self.kept.wake.notify_one();
        }
    }

    async fn ask(&self, check: &ContainerProbe) -> bool {
        match &check.action {
            // The timeout starts when the engine takes the command: a container is not unhealthy because others are
            // being stopped.
            ProbeAction::Exec(command) => exec(&self.shared.engine, &self.unit.name, command, check.timeout).await,
            ProbeAction::Tcp { host, port } => {
                let answer = connect(host.as_deref().unwrap_or(&self.address), *port);
                timeout(check.timeout, answer)
                    .await
                    .is_ok_and(|stream| stream.is_some())
            }
            ProbeAction::Http {
                host,
                port,
                path,
                headers,
            } => {
                let answer = get(host.as_deref().unwrap_or(&self.address), *port, path, headers);
                timeout(check.timeout, answer)
                    .await
                    .is_ok_and(|good| good == Some(true))
            }
        }
    }
}

/// Probes a container until it has to be stopped, and stops it. The restart policy decides if it is started again.
pub(crate) async fn ask_and_end(prober: ContainerProber, id: String, policy: PodRestartPolicy) {
    let (shared, unit) = (Arc::clone(&prober.shared), prober.unit.clone());
    let stop = prober.run().await;
    tracing::info!(container = unit.name, "a probe of the container failed; stopping it");
    let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
    loop {
        let ended = shared
            .engine
            .stop(&stop.command, stop.grace + CONTAINERS_STOP_MARGIN)
            .await;
        let Err(error) = ended else { break };
        // The container may have exited by itself, and another one may have its name by now.
        let found = shared.engine.look(std::slice::from_ref(&unit.name)).await;
        let is_over = |found: BTreeMap<String, EngineContainer>| {
            let same = found.get(&unit.name).filter(|found| found.id == id);
            same.is_none_or(|found| found.state != ContainerPhase::Running)
        };
        if found.is_ok_and(is_over) {
            break;
        }
        tracing::warn!(
            container = unit.name,
            error = ErrorChain(&error).to_string(),
            "cannot stop the container; retrying"
        );
        backoff.wait().await;
    }
    // systemd's `on-failure` does not restart a program that exits with 0 when it is told to stop, but this one was
    // unhealthy.
    let manager = shared.manager.borrow().clone();
    if let (PodRestartPolicy::OnFailure, Some(manager)) = (policy, manager) {
        let name = unit_of(&unit.name);
        let state = manager.properties(&name).await;
        if state.is_ok_and(|state| state.text("ActiveState") == Some("inactive")) {
            // The keeper observes the outcome.
            let _ = manager.queue(UnitOperation::Start, &name).await;
        }
    }
}

async fn exec(engine: &ContainerEngine, name: &str, command: &[String], patience: Duration) -> bool {
    let words = ["exec", name].into_iter().chain(command.iter().map(String::as_str));
    let words = engine.setting.engine.command(words);
    engine.succeeds(&words, patience).await
}

async fn connect(host: &str, port: u16) -> Option<TcpStream> {
    dial::connect_to((without_brackets(host), port)).await.ok()
}

/// Returns true for a response with a status from 200 to 399, and none if there is no response.
async fn get(host: &str, port: u16, path: &str, headers: &[(String, String)]) -> Option<bool> {
    let stream = connect(host, port).await?;
    // Only the head of the answer counts: its body may be longer than anybody would read.
    let mut sender = http_client::open(stream, std::future::pending()).await.ok()?;
    let mut request = Request::get(escape_typed(path));
    if !headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("host")) {
        request = request.header("host", HostAndPort { host, port }.to_string());
    }
    for (name, value) in headers {
        request = request.header(name, value.as_bytes());
    }
    let request = request
        .header("user-agent", "revoada-probe")
        .body(http_client::SentBody::empty())
        .ok()?;
    let answer = sender.send_request(request).await.ok()?;
    Some((200..400).contains(&answer.status().as_u16()))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn answers_count_only_in_a_row() {
        let check = ContainerProbe {
            action: ProbeAction::Exec(Vec::new()),
            delay: Duration::ZERO,
            period: Duration::ZERO,
            timeout: Duration::ZERO,
            successes: 1,
            failures: 3,
            stop: StopCommand::default(),
        };
        let mut tally = ProbeTally::default();
        let answers = [false, false, true, false, false, false];
        let told: Vec<_> = answers
            .into_iter()
            .map(|is_good| tally.count(is_good, &check))
            .collect();
        assert_eq!(told, [None, None, Some(true), None, None, Some(false)]);
    }

    #[tokio::test]
    async fn a_path_with_spaces_is_escaped_once() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = async {
            let (mut stream, mut line) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            stream.read_line(&mut line).await.unwrap();
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
            (line, stream)
        };
        let (passed, (line, _)) = tokio::join!(get("127.0.0.1", port, "/is up%21?a=<b>", &[]), server);
        assert_eq!(line, "GET /is%20up%21?a=%3Cb%3E HTTP/1.1\r\n");
        assert_eq!(passed, Some(true));
    }
}
