//! A Pod's status, computed from the states that systemd and the container engine report: a pure function.
//!
//! systemd knows if a container will be restarted, and how often it was; the engine knows how it ended and when. The
//! phase follows from both by the rules of Kubernetes. Rejected: a status format of our own; users have tools that look
//! for `CrashLoopBackOff`.

use revoada_core::declaration::ContainerRuntime;
use serde_json::{Value, json};

use super::engine::{ContainerPhase, EngineContainer, last_words};
use super::translate::{PlannedUnit, PodPart, PodRestartPolicy};

/// Properties that systemd reports for a unit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct UnitState {
    /// `ActiveState`.
    pub(crate) active: String,
    /// `SubState`.
    pub(crate) sub: String,
    /// `NRestarts`.
    pub(crate) restarts: u64,
    /// `MainPID`: a new value means a new container.
    pub(crate) main: u64,
    /// `ExecMainStatus`.
    pub(crate) exit: i64,
}

impl UnitState {
    fn will_start_again(&self) -> bool {
        self.sub == "auto-restart"
    }

    fn is_starting(&self) -> bool {
        self.active == "activating" && !self.will_start_again()
    }

    pub(crate) fn is_failed(&self) -> bool {
        self.active == "failed"
    }
}

/// Termination of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ContainerTermination {
    id: String,
    code: i64,
    reason: &'static str,
    started: String,
    finished: String,
}

impl ContainerTermination {
    fn of(found: &EngineContainer) -> Self {
        let reason = match (found.ran_out_of_memory, found.exit_code) {
            (true, _) => "OOMKilled",
            (false, 0) => "Completed",
            (false, _) => "Error",
        };
        Self {
            id: found.id.clone(),
            code: found.exit_code,
            reason,
            started: found.started.clone(),
            finished: found.finished.clone(),
        }
    }
}

/// State of a container, as in `containerStatuses`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ContainerState {
    Waiting { reason: &'static str, message: String },
    Running { since: String },
    Ended(ContainerTermination),
}

/// All observations of one container.
pub(crate) struct ObservedContainer<'a> {
    pub(crate) unit: &'a PlannedUnit,
    pub(crate) systemd: &'a UnitState,
    pub(crate) found: Option<&'a EngineContainer>,
    /// Error output of the engine's last attempt to start it, or the Pod's network.
    pub(crate) said: &'a str,
    /// Its readiness probe succeeds; ignored unless the container runs.
    pub(crate) is_ready: bool,
    /// Its startup probe has succeeded, or there is none.
    pub(crate) has_started: bool,
    /// Termination of the container before it.
    pub(crate) before: Option<&'a ContainerTermination>,
}

impl ObservedContainer<'_> {
    pub(crate) fn state(&self) -> ContainerState {
        let waiting = |reason, message: String| ContainerState::Waiting { reason, message };
        match self.found {
            Some(found) if found.state == ContainerPhase::Running => ContainerState::Running {
                since: found.started.clone(),
            },
            Some(found) if found.state == ContainerPhase::Ended && !self.systemd.is_starting() => {
                let end = ContainerTermination::of(found);
                if self.systemd.will_start_again() {
                    let message = format!("exited with {}, and will be restarted after a back-off delay", end.code);
                    waiting("CrashLoopBackOff", message)
                } else {
                    ContainerState::Ended(end)
                }
            }
            _ if !self.said.is_empty() || self.systemd.will_start_again() || self.systemd.is_failed() => {
                waiting(reason_of(self.said), last_words(self.said))
            }
            _ if self.systemd.is_starting() => waiting("ContainerCreating", String::new()),
            _ => waiting("PodInitializing", String::new()),
        }
    }

    /// Returns the termination that is reported as `lastState`.
    pub(crate) fn last_end(&self) -> Option<ContainerTermination> {
        let found = self.found.filter(|found| found.state == ContainerPhase::Ended);
        let is_told = matches!(self.state(), ContainerState::Ended(_));
        let before = || {
            self.before
                .filter(|end| self.found.is_none_or(|found| found.id != end.id))
                .cloned()
        };
        found.filter(|_| !is_told).map(ContainerTermination::of).or_else(before)
    }
}

/// Fragments of the engines' messages for an image that cannot be pulled. Docker forwards the network error, together
/// with the address of the registry; it also reports that it has not found an image when it goes on to pull it.
const NOT_PULLED: [&str; 17] = [
    "/v2/",
    "dial tcp",
    "error pulling image",
    "failed to resolve reference",
    "initializing source",
    "manifest unknown",
    "no basic auth credentials",
    "no matching manifest",
    "no such host",
    "pinging container registry",
    "pull access denied",
    "reading manifest",
    "requested access to the resource",
    "short-name",
    "toomanyrequests",
    "unable to pull",
    "unauthorized",
];

/// Returns the reason why a container could not be started, in the terms of Kubernetes.
pub(crate) fn reason_of(said: &str) -> &'static str {
    let said = said.to_lowercase();
    let has = |words: &[&str]| words.iter().any(|word| said.contains(word));
    if has(&["image not known", "no such image"]) {
        "ErrImageNeverPull"
    } else if has(&["runasnonroot"]) {
        "CreateContainerConfigError"
    } else if has(&["oci runtime", "runc create failed", "executable file not found"]) {
        "RunContainerError"
    } else if has(&NOT_PULLED) {
        "ErrImagePull"
    } else {
        "CreateContainerError"
    }
}

/// Observations of a Pod besides its containers.
pub(crate) struct ObservedPod<'a> {
    pub(crate) policy: PodRestartPolicy,
    pub(crate) runtime: ContainerRuntime,
    /// Container that holds the Pod's network.
    pub(crate) infra: Option<&'a EngineContainer>,
    pub(crate) host_address: &'a str,
    pub(crate) host_network: bool,
    /// Error that keeps the Pod from its desired state, or from being observed. Running containers are not affected.
    pub(crate) trouble: Option<&'a str>,
    /// Messages about the ConfigMaps and Secrets that the manifest waits for.
    pub(crate) missing: &'a [String],
    /// Fields of the manifest that have no effect.
    pub(crate) warnings: &'a [String],
}

/// Returns the `status` of a Pod.
pub(crate) fn of(pod: &ObservedPod<'_>, containers: &[ObservedContainer<'_>]) -> Value {
    let with_state = |part: PodPart| -> Vec<(&ObservedContainer<'_>, ContainerState)> {
        let some = containers.iter().filter(|container| container.unit.part == part);
        some.map(|container| {
            let state = match (pod.trouble, container.state()) {
                (Some(trouble), ContainerState::Waiting { .. }) => ContainerState::Waiting {
                    reason: "CreateContainerConfigError",
                    message: trouble.to_owned(),
                },
                (_, state) => state,
            };
            (container, state)
        })
        .collect()
    };
    let (inits, mains) = (with_state(PodPart::Init), with_state(PodPart::Main));
    // If a main container was ever created, all init containers have completed, even if they were removed since.
    let is_initialized = mains.iter().any(|(container, _)| container.found.is_some())
        || inits
            .iter()
            .all(|(_, state)| matches!(state, ContainerState::Ended(end) if end.code == 0));
    let phase = phase(pod.policy, &inits, &mains, is_initialized);
    let is_ready = phase == "Running"
        && mains
            .iter()
            .all(|(container, state)| matches!(state, ContainerState::Running { .. }) && container.is_ready);
    let condition = |kind: &str, holds: bool| json!({"type": kind, "status": if holds { "True" } else { "False" }});
    let mut conditions = vec![
        condition("PodScheduled", true),
        condition("Initialized", is_initialized),
        condition("ContainersReady", is_ready),
        condition("Ready", is_ready),
    ];
    if pod.trouble.is_some() || !pod.missing.is_empty() {
        conditions.push(json!({
            "type": "AsApplied",
            "status": "False",
            "reason": "TriedAgain",
            "message": pod.trouble.map_or_else(|| pod.missing.join("; "), str::to_owned),
        }));
    }
    if !pod.warnings.is_empty() {
        conditions.push(json!({
            "type": "FieldsIgnored",
            "status": "True",
            "reason": "ChangesNothing",
            "message": pod.warnings.join("; "),
        }));
    }
    let address = match pod.infra {
        Some(_) if pod.host_network => pod.host_address,
        Some(infra) if infra.state == ContainerPhase::Running => &infra.address,
        _ => "",
    };
    let mut status = json!({"phase": phase, "conditions": conditions, "hostIP": pod.host_address});
    if !address.is_empty() {
        status["podIP"] = json!(address);
        status["podIPs"] = json!([{"ip": address}]);
    }
    if let Some(infra) = pod.infra.filter(|infra| !infra.started.is_empty()) {
        status["startTime"] = json!(infra.started);
    }
    let told = |containers: &[(&ObservedContainer<'_>, ContainerState)]| -> Vec<Value> {
        containers
            .iter()
            .map(|(container, state)| told(container, state, pod.runtime))
            .collect()
    };
    if !inits.is_empty() {
        status["initContainerStatuses"] = json!(told(&inits));
    }
    status["containerStatuses"] = json!(told(&mains));
    status
}

fn phase(
    policy: PodRestartPolicy,
    inits: &[(&ObservedContainer<'_>, ContainerState)],
    mains: &[(&ObservedContainer<'_>, ContainerState)],
    is_initialized: bool,
) -> &'static str {
    let failed = |state: &ContainerState| matches!(state, ContainerState::Ended(end) if end.code != 0);
    if !is_initialized {
        let is_over = policy == PodRestartPolicy::Never && inits.iter().any(|(_, state)| failed(state));
        return if is_over { "Failed" } else { "Pending" };
    }
    let never_ran = |(container, state): &(&ObservedContainer<'_>, ContainerState)| {
        matches!(state, ContainerState::Waiting { .. }) && container.last_end().is_none()
    };
    if mains.iter().any(never_ran) {
        return "Pending";
    }
    if !mains.iter().all(|(_, state)| matches!(state, ContainerState::Ended(_))) {
        return "Running";
    }
    if mains.iter().any(|(_, state)| failed(state)) {
        "Failed"
    } else {
        "Succeeded"
    }
}

fn told(container: &ObservedContainer<'_>, state: &ContainerState, runtime: ContainerRuntime) -> Value {
    let id = |id: &str| match runtime {
        ContainerRuntime::Podman => format!("podman://{id}"),
        ContainerRuntime::Docker => format!("docker://{id}"),
    };
    let ended = |end: &ContainerTermination| {
        json!({
            "exitCode": end.code,
            "reason": end.reason,
            "startedAt": end.started,
            "finishedAt": end.finished,
            "containerID": id(&end.id),
        })
    };
    let is_running = matches!(state, ContainerState::Running { .. });
    let shown = match state {
        ContainerState::Waiting { reason, message } if message.is_empty() => json!({"waiting": {"reason": reason}}),
        ContainerState::Waiting { reason, message } => json!({"waiting": {"reason": reason, "message": message}}),
        ContainerState::Running { since } => json!({"running": {"startedAt": since}}),
        ContainerState::Ended(end) => json!({"terminated": ended(end)}),
    };
    let is_init = container.unit.part == PodPart::Init;
    let is_done = matches!(state, ContainerState::Ended(end) if end.code == 0);
    let mut told = json!({
        "name": container.unit.container,
        "image": container.unit.image,
        "imageID": container.found.map_or("", |found| &found.image),
        "state": shown,
        "lastState": container.last_end().map_or_else(|| json!({}), |end| json!({"terminated": ended(&end)})),
        "ready": if is_init { is_done } else { is_running && container.is_ready },
        "started": is_running && container.has_started,
        "restartCount": container.systemd.restarts,
    });
    if let Some(found) = container.found {
        told["containerID"] = json!(id(&found.id));
    }
    told
}

/// Returns true if the Pod has ended, and its policy does not start it again. The phase alone does not tell:
/// stopping the units also makes it `Succeeded` or `Failed`.
pub(crate) fn has_completed(status: &Value, policy: PodRestartPolicy) -> bool {
    match status["phase"].as_str() {
        Some("Succeeded") => policy != PodRestartPolicy::Always,
        Some("Failed") => policy == PodRestartPolicy::Never,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_an_engine_says_has_the_reason_that_kubernetes_gives_for_it() {
        let daemon = |said: &str| {
            format!("docker: Error response from daemon: {said}\n\nRun 'docker run --help' for more information\n")
        };
        let missing = "Unable to find image 'a:1' locally\n";
        let cases = [
            // Podman 4.3.
            ("Error: localhost/a:1: image not known".to_owned(), "ErrImageNeverPull"),
            (
                "Trying to pull 127.0.0.1:1/a:1...\nError: initializing source docker://127.0.0.1:1/a:1: pinging container \
                 registry 127.0.0.1:1: Get \"https://127.0.0.1:1/v2/\": dial tcp 127.0.0.1:1: connect: connection refused"
                    .to_owned(),
                "ErrImagePull",
            ),
            (
                "Error: short-name \"a:1\" did not resolve to an alias and no unqualified-search registries are defined".to_owned(),
                "ErrImagePull",
            ),
            // Docker 20.10 and 28, with images of its own and with those of containerd.
            (daemon("No such image: a:1"), "ErrImageNeverPull"),
            (
                daemon("Get \"http://127.0.0.1:1/v2/\": dial tcp 127.0.0.1:1: connect: connection refused"),
                "ErrImagePull",
            ),
            (
                daemon("Get \"https://registry-1.docker.io/v2/\": context deadline exceeded"),
                "ErrImagePull",
            ),
            (daemon("manifest for a:1 not found: manifest unknown: manifest unknown"), "ErrImagePull"),
            (
                daemon("pull access denied for a, repository does not exist or may require 'docker login'"),
                "ErrImagePull",
            ),
            (
                daemon("failed to resolve reference \"docker.io/library/a:1\": docker.io/library/a:1: not found"),
                "ErrImagePull",
            ),
            (
                daemon("error pulling image configuration: download failed after attempts=6: dial tcp: i/o timeout"),
                "ErrImagePull",
            ),
            // The image was pulled, and the container could not be started.
            (
                missing.to_owned() + &daemon("OCI runtime create failed: exec: \"b\": executable file not found in $PATH"),
                "RunContainerError",
            ),
            (
                missing.to_owned() + &daemon("Bind for 0.0.0.0:80 failed: port is already allocated"),
                "CreateContainerError",
            ),
        ];
        for (said, reason) in cases {
            assert_eq!(reason_of(&said), reason, "{said}");
        }
    }
}
