//! Units of a Pod: their order, and the restart of containers that end.
//!
//! Starting the first unit, which holds the network, starts all. It wants the first init container; each of those
//! starts the next one when it succeeds, and the last starts the main containers. So a Pod starts, and starts again,
//! without any process of ours. Rejected: an order that this process enforces, which would have to run for as long as
//! an init container does.

use std::path::Path;
use std::time::Duration;

use revoada_core::declaration::ContainerRuntime;
use revoada_core::systemd_syntax::command_line;

use super::image::ImageSettings;
use super::names::unit_of;
use super::quoting::{for_shell, script};
use super::setting::TranslationContext;
use super::spec::{ContainerSpec, PodRestartPolicy};
use crate::limits::{CONTAINERS_PULL_MAX, CONTAINERS_STOP_MARGIN};

/// Default grace period of Kubernetes.
const GRACE_SECONDS: u64 = 30;
/// Longest grace period: a year, so that times can be added to it without overflow.
const GRACE_SECONDS_MAX: u64 = 365 * 24 * 3_600;

/// Position of a unit among those of its Pod.
pub(super) struct UnitPosition<'a> {
    /// Name of the container that holds the network.
    pub(super) infra: &'a str,
    /// Units that start once this one is up (the network) or has succeeded (init containers).
    pub(super) next: Vec<String>,
    pub(super) is_init: bool,
}

/// Returns the unit of the container that holds the network. `remains` is a marker file that exists once the Pod may
/// have containers; those have to be removed before the network can be created again.
pub(super) fn infra_unit(
    setting: &TranslationContext,
    description: &str,
    standing: &UnitPosition<'_>,
    run: Vec<String>,
    containers: &[String],
    remains: &Path,
    policy: PodRestartPolicy,
) -> String {
    let engine = &setting.engine;
    let remains = for_shell(&[remains.to_string_lossy().into_owned()]);
    // The container that holds the network goes last: the others depend on it.
    let others = for_shell(&remove(setting, containers));
    let infra = for_shell(&remove(setting, &[standing.infra.to_owned()]));
    let clear = script(format!("if [ -e {remains} ]; then {others}; {infra}; fi; : >{remains}"));
    // A Pod that runs only once must not run again because its network container died.
    let restart = if policy == PodRestartPolicy::Never {
        "no"
    } else {
        "always"
    };
    let name = standing.infra;
    let mut text = format!(
        "[Unit]\nDescription={}\nStartLimitIntervalSec=0\n",
        escaped(description)
    );
    text.push_str(&format!("Wants={}\n", standing.next.join(" ")));
    text.push_str(&service(setting, restart, name));
    text.push_str(&format!(
        "SuccessExitStatus=137\nExecStartPre={}\n",
        command_line(&clear)
    ));
    text.push_str(&start(setting, name, run, &ImageSettings::default()));
    let stop = engine.command(["stop", "-t", "0", name]);
    text.push_str(&format!("ExecStop=-{}\n", command_line(&stop)));
    text
}

/// Stopping of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StopCommand {
    /// Command that stops the container within the grace period.
    pub(crate) command: Vec<String>,
    /// Grace period.
    pub(crate) grace: Duration,
}

/// Start, restart policy and stop of a container.
pub(super) struct ContainerUnitCommands<'a> {
    /// The engine's arguments that start it.
    pub(super) run: Vec<String>,
    /// Settings that need a script around `run`.
    pub(super) image: ImageSettings,
    /// Additional lines of its unit.
    pub(super) extra: &'a [String],
    pub(super) policy: PodRestartPolicy,
    pub(super) stop: &'a StopCommand,
}

/// Returns the unit of a container.
pub(super) fn container_unit(
    setting: &TranslationContext,
    description: &str,
    standing: &UnitPosition<'_>,
    name: &str,
    life: ContainerUnitCommands<'_>,
) -> String {
    let ContainerUnitCommands {
        run,
        image,
        extra,
        policy,
        stop,
    } = life;
    let infra = unit_of(standing.infra);
    let restart = match (policy, standing.is_init) {
        (PodRestartPolicy::Always, false) => "always",
        (PodRestartPolicy::Always, true) | (PodRestartPolicy::OnFailure, _) => "on-failure",
        (PodRestartPolicy::Never, _) => "no",
    };
    let mut text = format!(
        "[Unit]\nDescription={}\nStartLimitIntervalSec=0\n",
        escaped(description)
    );
    text.push_str(&format!("BindsTo={infra}\nAfter={infra}\n"));
    if standing.is_init {
        // While the Pod is being stopped nothing may start, even if an init container exits with 0 on the signal.
        text.push_str(&format!(
            "OnSuccess={}\nOnSuccessJobMode=fail\n",
            standing.next.join(" ")
        ));
    }
    text.push_str(&service(setting, restart, name));
    text.push_str(&format!(
        "TimeoutStopSec={}\n",
        (stop.grace + CONTAINERS_STOP_MARGIN).as_secs()
    ));
    extra.iter().for_each(|line| {
        text.push_str(line);
        text.push('\n');
    });
    text.push_str(&start(setting, name, run, &image));
    text.push_str(&format!("ExecStop=-{}\n", command_line(&stop.command)));
    text
}

fn service(setting: &TranslationContext, restart: &str, name: &str) -> String {
    let said = said_by(&setting.folders.run, name);
    format!(
        "\n[Service]\nType=notify\nNotifyAccess=all\nDelegate=yes\nKillMode=mixed\nRestart={restart}\nRestartSec=1\n\
         TimeoutStartSec={}\nStandardOutput=null\nStandardError=truncate:{}\n",
        CONTAINERS_PULL_MAX.as_secs(),
        said.display().to_string().replace('%', "%%"),
    )
}

/// Returns the path of the file with the engine's error output from the last start of a container.
pub(crate) fn said_by(run: &Path, name: &str) -> std::path::PathBuf {
    run.join("said").join(name)
}

fn start(setting: &TranslationContext, name: &str, run: Vec<String>, image: &ImageSettings) -> String {
    let engine = &setting.engine;
    let with_image = image.script(setting, name, &run);
    let run = engine.command(run);
    match engine.runtime {
        ContainerRuntime::Podman => {
            let run = with_image.map_or(run, script);
            format!("ExecStart={}\n", command_line(&run))
        }
        // Docker's daemon holds the container; the unit runs a process that waits for its end.
        ContainerRuntime::Docker => {
            let remove = command_line(&remove(setting, &[name.to_owned()]));
            let wait = for_shell(&engine.command(["wait", name]));
            let run = with_image.unwrap_or_else(|| for_shell(&run));
            let run = script(format!("{run} || exit $?; systemd-notify --ready; exit \"$({wait})\""));
            format!("ExecStartPre=-{remove}\nExecStart={}\n", command_line(&run))
        }
    }
}

/// Returns the command that removes containers, running or not.
pub(crate) fn remove(setting: &TranslationContext, containers: &[String]) -> Vec<String> {
    let words: &[&str] = match setting.engine.runtime {
        ContainerRuntime::Podman => &["rm", "--force", "--ignore", "--time=0"],
        ContainerRuntime::Docker => &["rm", "--force"],
    };
    let words = words.iter().map(|word| (*word).to_owned());
    setting.engine.command(words.chain(containers.iter().cloned()))
}

/// Returns the command that stops a container within `seconds`, or the default grace period: `preStop` first, then the
/// signal, and SIGKILL in the end.
pub(super) fn stop(
    setting: &TranslationContext,
    container: &ContainerSpec,
    name: &str,
    seconds: Option<u64>,
) -> StopCommand {
    let seconds = seconds.unwrap_or(GRACE_SECONDS).min(GRACE_SECONDS_MAX);
    StopCommand {
        command: stop_within(setting, container, name, seconds),
        grace: Duration::from_secs(seconds),
    }
}

fn stop_within(setting: &TranslationContext, container: &ContainerSpec, name: &str, grace: u64) -> Vec<String> {
    let engine = &setting.engine;
    let before = &container.lifecycle.pre_stop;
    let before = match (&before.exec, &before.sleep) {
        // There is no time for anything, and `timeout 0` means no limit.
        _ if grace == 0 => return engine.command(["stop", "-t", "0", name]),
        (Some(exec), _) => {
            let command = ["exec", name]
                .into_iter()
                .chain(exec.command.iter().map(String::as_str));
            for_shell(&engine.command(command))
        }
        (None, Some(sleep)) => format!("sleep {}", sleep.seconds),
        (None, None) => return engine.command(["stop", "-t", &grace.to_string(), name]),
    };
    let stop = for_shell(&engine.command(["stop", "-t"]));
    let name = for_shell(&[name.to_owned()]);
    // Kubernetes leaves two seconds for the signal, however long `preStop` took.
    script(format!(
        "end=$(($(date +%s) + {grace})); timeout {grace} {before}; left=$((end - $(date +%s))); \
         [ $left -ge 2 ] || left=2; exec {stop} $left {name}"
    ))
}

fn escaped(text: &str) -> String {
    text.replace('%', "%%")
}
