//! Probes of a container, with the defaults of Kubernetes and ports resolved to numbers.

use std::time::Duration;

use hyper::header::{HeaderName, HeaderValue};
use serde_json::Value;

use super::problems::ManifestProblems;
use super::spec::{ContainerSpec, ProbeSpec};
use super::units::StopCommand;

/// A probe: the action, its schedule and its thresholds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ContainerProbe {
    pub(crate) action: ProbeAction,
    /// Delay between the start of the container and the first probe.
    pub(crate) delay: Duration,
    pub(crate) period: Duration,
    pub(crate) timeout: Duration,
    /// Consecutive successes after which the probe counts as successful.
    pub(crate) successes: u32,
    /// Consecutive failures after which the probe counts as failed.
    pub(crate) failures: u32,
    /// Command that stops the container after a failure, for probes that do so.
    pub(crate) stop: StopCommand,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProbeAction {
    /// Succeeds if the command in the container exits with 0.
    Exec(Vec<String>),
    /// Succeeds if the response has a status from 200 to 399.
    Http {
        host: Option<String>,
        port: u16,
        path: String,
        headers: Vec<(String, String)>,
    },
    /// Succeeds if the connection is accepted.
    Tcp { host: Option<String>, port: u16 },
}

/// The probes of one container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ContainerProbes {
    /// Delays the other probes until it succeeds.
    pub(crate) startup: Option<ContainerProbe>,
    /// Stops the container when it fails.
    pub(crate) liveness: Option<ContainerProbe>,
    /// Makes the container not ready while it fails.
    pub(crate) readiness: Option<ContainerProbe>,
}

impl ContainerProbes {
    /// Reads the probes of `container`, which is at `path` in the manifest. `stop` returns the command that stops it
    /// within a number of seconds; without a number, within its own grace period.
    pub(super) fn of(
        container: &ContainerSpec,
        path: &str,
        stop: impl Fn(Option<u64>) -> StopCommand,
        findings: &mut ManifestProblems,
    ) -> Self {
        let mut check = |probe: &Option<ProbeSpec>, name: &str, successes_max: Option<u32>| {
            let probe = probe.as_ref()?;
            let path = format!("{path}.{name}");
            let successes = probe.success_threshold.unwrap_or(1).max(1);
            if successes_max.is_some_and(|max| successes > max) {
                findings.refuse(&format!("{path}.successThreshold"), "must be 1 for this probe");
            }
            let grace = probe.termination_grace_period_seconds;
            if grace.is_some() && name == "readinessProbe" {
                let why = "is valid only for livenessProbe and startupProbe: a readinessProbe never stops a container";
                findings.refuse(&format!("{path}.terminationGracePeriodSeconds"), why);
            }
            let seconds = |seconds: Option<u32>, default: u32| Duration::from_secs(seconds.unwrap_or(default).into());
            Some(ContainerProbe {
                action: action(probe, container, &path, findings)?,
                delay: seconds(probe.initial_delay_seconds, 0),
                period: seconds(probe.period_seconds.filter(|period| *period > 0), 10),
                timeout: seconds(probe.timeout_seconds.filter(|timeout| *timeout > 0), 1),
                successes,
                failures: probe.failure_threshold.filter(|failures| *failures > 0).unwrap_or(3),
                stop: stop(grace),
            })
        };
        Self {
            startup: check(&container.startup_probe, "startupProbe", Some(1)),
            liveness: check(&container.liveness_probe, "livenessProbe", Some(1)),
            readiness: check(&container.readiness_probe, "readinessProbe", None),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }

    /// Returns true if a probe connects to the Pod's own address.
    pub(crate) fn need_an_address(&self) -> bool {
        let needs = |check: &ContainerProbe| {
            matches!(
                &check.action,
                ProbeAction::Http { host: None, .. } | ProbeAction::Tcp { host: None, .. }
            )
        };
        self.all().any(needs)
    }

    fn all(&self) -> impl Iterator<Item = &ContainerProbe> {
        [&self.startup, &self.liveness, &self.readiness].into_iter().flatten()
    }
}

fn action(
    probe: &ProbeSpec,
    container: &ContainerSpec,
    path: &str,
    findings: &mut ManifestProblems,
) -> Option<ProbeAction> {
    let mut port = |port: &Value, path: String| {
        let number = number_of(port, container);
        if number.is_none() {
            findings.refuse(
                &path,
                "must be a number from 1 to 65535, or the name of one of the container's ports",
            );
        }
        number
    };
    match (&probe.exec, &probe.http_get, &probe.tcp_socket) {
        (Some(exec), None, None) if !exec.command.is_empty() => Some(ProbeAction::Exec(exec.command.clone())),
        (None, Some(http), None) => {
            let port = port(&http.port, format!("{path}.httpGet.port"))?;
            if http.scheme.as_deref().is_some_and(|scheme| scheme != "HTTP") {
                findings.refuse(
                    &format!("{path}.httpGet.scheme"),
                    "must be HTTP; for HTTPS use tcpSocket or exec",
                );
            }
            let mut headers = Vec::new();
            for (nth, header) in http.http_headers.iter().enumerate() {
                match header_fault(&header.name, &header.value) {
                    None => headers.push((header.name.clone(), header.value.clone())),
                    // No refusal: earlier versions stored such Pods, and a refused Pod would no longer start.
                    Some(why) => findings
                        .warnings
                        .push(format!("{path}.httpGet.httpHeaders[{nth}] has no effect: {why}")),
                }
            }
            let request = http.path.as_deref().unwrap_or("/");
            let slash = if request.starts_with('/') { "" } else { "/" };
            Some(ProbeAction::Http {
                host: http.host.clone(),
                port,
                path: format!("{slash}{request}"),
                headers,
            })
        }
        (None, None, Some(tcp)) => Some(ProbeAction::Tcp {
            host: tcp.host.clone(),
            port: port(&tcp.port, format!("{path}.tcpSocket.port"))?,
        }),
        _ => {
            findings.refuse_unless_known(path, "must specify one of exec (with a command), httpGet or tcpSocket");
            None
        }
    }
}

/// Returns the reason why no request can have this header.
fn header_fault(name: &str, value: &str) -> Option<&'static str> {
    if HeaderName::try_from(name).is_err() {
        return Some("its name is not valid; use letters, digits and dashes");
    }
    let is_invalid = HeaderValue::from_bytes(value.as_bytes()).is_err();
    is_invalid.then_some("its value has a control character, such as a line break")
}

fn number_of(port: &Value, container: &ContainerSpec) -> Option<u16> {
    let number = match port {
        Value::String(name) => {
            let named = container.ports.iter().find(|port| port.name.as_ref() == Some(name));
            named.map(|port| port.container_port).or_else(|| name.parse().ok())
        }
        other => other.as_u64().and_then(|number| u16::try_from(number).ok()),
    };
    number.filter(|number| *number > 0)
}
