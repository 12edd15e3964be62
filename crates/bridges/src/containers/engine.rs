//! Commands of the container engine, and their output.
//!
//! Podman and Docker accept the same commands, so one set serves both. Rejected: their APIs over sockets. Podman's is
//! off by default, and the two differ by version.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::sync::{Mutex, Semaphore};

use super::pause;
use super::translate::setting::TranslationContext;
use super::translate::{OWNER_LABEL, pod_name_of_unit, remove, unit_of};
use crate::limits::{CONTAINERS_CALL_MAX, CONTAINERS_CALLS_MAX, CONTAINERS_STOPS_MAX};

/// Error of a command of the container engine.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The engine's program does not exist, or cannot be executed.
    #[error("cannot run {program}")]
    NotRun {
        /// Path of the program.
        program: String,
        /// Cause of the failure.
        #[source]
        source: io::Error,
    },
    /// The command failed.
    #[error("{program} {verb} failed: {said}")]
    Refused {
        /// Path of the program.
        program: String,
        /// Subcommand that was run.
        verb: String,
        /// Last line that it wrote to standard error.
        said: String,
    },
    /// The command did not end in time.
    #[error("{program} {verb} timed out after {} s", patience.as_secs())]
    Slow {
        /// Path of the program.
        program: String,
        /// Subcommand that was run.
        verb: String,
        /// Time limit of the command.
        patience: Duration,
    },
    /// The command's output cannot be parsed.
    #[error("cannot parse the output of {program} {verb}")]
    Unread {
        /// Path of the program.
        program: String,
        /// Subcommand that was run.
        verb: String,
        /// Cause of the failure.
        #[source]
        source: serde_json::Error,
    },
    /// There is no pause program for this machine's architecture.
    #[error(
        "Pods are not supported on {} machines: run this node on x86_64 or aarch64",
        std::env::consts::ARCH
    )]
    OtherMachine,
}

/// A container, as the engine reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct EngineContainer {
    pub(crate) id: String,
    /// Digest of the image.
    pub(crate) image: String,
    pub(crate) state: ContainerPhase,
    pub(crate) exit_code: i64,
    pub(crate) ran_out_of_memory: bool,
    /// Start and end as the engine writes them, without fractions of a second; empty for never.
    pub(crate) started: String,
    pub(crate) finished: String,
    /// Address in the engine's network; empty if it has none.
    pub(crate) address: String,
    /// Backend that created the container, from [`OWNER_LABEL`]; empty if it was not one of ours.
    pub(crate) owner: String,
}

/// Lifecycle phase of a container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ContainerPhase {
    /// The container exists, and has not run yet.
    #[default]
    Created,
    Running,
    Ended,
}

/// The container engine of this machine.
pub(crate) struct ContainerEngine {
    pub(crate) setting: Arc<TranslationContext>,
    turns: Semaphore,
    /// Commands that stop containers have permits of their own: each may take a container's whole grace period.
    stops: Semaphore,
    /// The image of the pause program, which holds the network of Pods, is in the engine's store.
    has_pause: Mutex<bool>,
}

impl ContainerEngine {
    pub(crate) fn new(setting: Arc<TranslationContext>) -> Self {
        Self {
            setting,
            turns: Semaphore::new(CONTAINERS_CALLS_MAX),
            stops: Semaphore::new(CONTAINERS_STOPS_MAX),
            has_pause: Mutex::new(false),
        }
    }

    fn command(&self, words: &[&str]) -> Vec<String> {
        self.setting.engine.command(words.iter().copied())
    }

    /// Runs a command until it exits, with any exit code.
    pub(crate) async fn run(
        &self,
        words: &[String],
        input: Option<&[u8]>,
        patience: Duration,
    ) -> Result<Output, EngineError> {
        // The semaphore is never closed.
        let _turn = self.turns.acquire().await;
        self.carry_out(words, input, Stdio::piped, patience).await
    }

    /// Runs a command and returns true if it succeeds. Its output is discarded: it may come from a container, and be
    /// endless.
    pub(crate) async fn succeeds(&self, words: &[String], patience: Duration) -> bool {
        let _turn = self.turns.acquire().await;
        let ended = self.carry_out(words, None, Stdio::null, patience).await;
        ended.is_ok_and(|output| output.status.success())
    }

    /// Runs the command that stops a container.
    pub(crate) async fn stop(&self, words: &[String], patience: Duration) -> Result<(), EngineError> {
        let _turn = self.stops.acquire().await;
        let output = self.carry_out(words, None, Stdio::null, patience).await?;
        if output.status.success() {
            return Ok(());
        }
        Err(EngineError::Refused {
            program: words[0].clone(),
            verb: self.verb(words),
            said: output.status.to_string(),
        })
    }

    async fn carry_out(
        &self,
        words: &[String],
        input: Option<&[u8]>,
        writes: fn() -> Stdio,
        patience: Duration,
    ) -> Result<Output, EngineError> {
        let not_run = |source| EngineError::NotRun {
            program: words[0].clone(),
            source,
        };
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).kill_on_drop(true);
        command.stdout(writes()).stderr(writes());
        command.stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() });
        let mut child = command.spawn().map_err(not_run)?;
        let mut stdin = child.stdin.take();
        let given = async {
            if let (Some(stdin), Some(input)) = (&mut stdin, input) {
                // A program that stops reading early gives the reason in its exit status.
                let _ = stdin.write_all(input).await;
            }
            drop(stdin.take());
        };
        let ended = async { tokio::join!(given, child.wait_with_output()).1 };
        match tokio::time::timeout(patience, ended).await {
            Ok(ended) => ended.map_err(not_run),
            Err(_) => Err(EngineError::Slow {
                program: words[0].clone(),
                verb: self.verb(words),
                patience,
            }),
        }
    }

    /// Runs a command and fails unless it succeeds.
    async fn ask(&self, words: &[String], input: Option<&[u8]>) -> Result<Vec<u8>, EngineError> {
        let output = self.run(words, input, CONTAINERS_CALL_MAX).await?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        Err(EngineError::Refused {
            program: words[0].clone(),
            verb: self.verb(words),
            said: last_words(&String::from_utf8_lossy(&output.stderr)),
        })
    }

    fn verb(&self, words: &[String]) -> String {
        let verb = words.get(self.setting.engine.arguments.len() + 1);
        verb.cloned().unwrap_or_default()
    }

    /// Inspects the containers with these names; those that do not exist are left out.
    pub(crate) async fn look(&self, names: &[String]) -> Result<BTreeMap<String, EngineContainer>, EngineError> {
        let mut words = self.command(&["container", "inspect"]);
        words.extend(names.iter().cloned());
        // A missing container makes the command fail, but it still prints the others.
        let output = self.run(&words, None, CONTAINERS_CALL_MAX).await?;
        let told = String::from_utf8_lossy(&output.stdout);
        let start = told.find('[').unwrap_or(told.len());
        if told[start..].is_empty() {
            return Err(EngineError::Refused {
                program: words[0].clone(),
                verb: "container inspect".to_owned(),
                said: last_words(&String::from_utf8_lossy(&output.stderr)),
            });
        }
        let inspected: Vec<InspectedContainer> =
            serde_json::from_str(&told[start..]).map_err(|source| EngineError::Unread {
                program: words[0].clone(),
                verb: "container inspect".to_owned(),
                source,
            })?;
        Ok(inspected.into_iter().map(InspectedContainer::found).collect())
    }

    /// Lists the names of all Pods with containers of this backend, running or not.
    pub(crate) async fn pods(&self) -> Result<BTreeSet<String>, EngineError> {
        let filter = format!("label={OWNER_LABEL}={}", self.setting.owner());
        let words = self.command(&["ps", "--all", "--filter", &filter, "--format", "{{.Names}}"]);
        let told = self.ask(&words, None).await?;
        let told = String::from_utf8_lossy(&told);
        let pods = told
            .lines()
            .filter_map(|name| pod_name_of_unit(&unit_of(name.trim())).map(str::to_owned));
        Ok(pods.collect())
    }

    /// Removes containers, running or not; missing ones are no error.
    pub(crate) async fn remove(&self, names: &[String]) -> Result<(), EngineError> {
        let is_infra = |name: &String| pod_name_of_unit(&unit_of(name)) == Some(&**name);
        // The container that holds the network goes last: the others depend on it.
        let (infra, others): (Vec<String>, Vec<String>) = names.iter().cloned().partition(is_infra);
        for names in [others, infra].iter().filter(|names| !names.is_empty()) {
            match self.ask(&remove(&self.setting, names), None).await {
                Err(EngineError::Refused { said, .. }) if said.to_lowercase().contains("no such container") => {}
                other => drop(other?),
            }
        }
        Ok(())
    }

    /// Imports the image of the pause program, unless the engine has it.
    pub(crate) async fn need_pause(&self) -> Result<(), EngineError> {
        let mut has_pause = self.has_pause.lock().await;
        if *has_pause {
            return Ok(());
        }
        let inspect = self.command(&["image", "inspect", pause::IMAGE]);
        if !self.run(&inspect, None, CONTAINERS_CALL_MAX).await?.status.success() {
            let layer = pause::layer().ok_or(EngineError::OtherMachine)?;
            let entry = format!("ENTRYPOINT [\"{}\"]", pause::PROGRAM);
            let import = self.command(&["import", "--change", &entry, "-", pause::IMAGE]);
            self.ask(&import, Some(&layer)).await?;
        }
        *has_pause = true;
        Ok(())
    }

    /// Records that somebody removed the image of the pause program.
    pub(crate) async fn lost_pause(&self) {
        *self.has_pause.lock().await = false;
    }
}

/// Returns the last meaningful line of a program's output, without log prefixes and hints where to read more.
pub(crate) fn last_words(said: &str) -> String {
    let is_beside = |line: &&str| {
        let begins = ["time=", "See '", "Run '"].iter().any(|begin| line.starts_with(begin));
        begins || line.trim().is_empty()
    };
    let last = said.lines().rev().find(|line| !is_beside(line));
    let last = last.or_else(|| said.lines().last()).unwrap_or("no output").trim();
    let last = last.strip_prefix("docker: ").unwrap_or(last);
    let last = last.strip_prefix("Error response from daemon: ").unwrap_or(last);
    last.strip_prefix("Error: ").unwrap_or(last).to_owned()
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct InspectedContainer {
    id: String,
    name: String,
    image: String,
    state: InspectedState,
    #[serde(default)]
    config: InspectedConfig,
    #[serde(default)]
    network_settings: InspectedNetworks,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct InspectedState {
    status: String,
    exit_code: i64,
    #[serde(rename = "OOMKilled", default)]
    oom_killed: bool,
    started_at: String,
    finished_at: String,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct InspectedConfig {
    labels: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct InspectedNetworks {
    #[serde(rename = "IPAddress")]
    address: String,
    networks: Option<BTreeMap<String, InspectedNetwork>>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct InspectedNetwork {
    #[serde(rename = "IPAddress")]
    address: String,
}

impl InspectedContainer {
    fn found(self) -> (String, EngineContainer) {
        let state = match &*self.state.status {
            "created" | "configured" | "initialized" => ContainerPhase::Created,
            "running" | "paused" | "stopping" | "restarting" => ContainerPhase::Running,
            _ => ContainerPhase::Ended,
        };
        let networks = self.network_settings.networks.unwrap_or_default();
        let others = networks.into_values().map(|network| network.address);
        let mut addresses = std::iter::once(self.network_settings.address).chain(others);
        let mut labels = self.config.labels.unwrap_or_default();
        let found = EngineContainer {
            id: self.id,
            image: self.image,
            state,
            exit_code: self.state.exit_code,
            ran_out_of_memory: self.state.oom_killed,
            started: seconds_of(&self.state.started_at),
            finished: seconds_of(&self.state.finished_at),
            address: addresses.find(|address| !address.is_empty()).unwrap_or_default(),
            owner: labels.remove(OWNER_LABEL).unwrap_or_default(),
        };
        // Docker prefixes names with a slash.
        (self.name.trim_start_matches('/').to_owned(), found)
    }
}

/// Removes the fraction from `2026-12-18T01:05:02.806414158Z`; returns an empty text for the year 1, which means never.
fn seconds_of(time: &str) -> String {
    if time.starts_with("0001-") {
        return String::new();
    }
    let Some((whole, rest)) = time.split_once('.') else {
        return time.to_owned();
    };
    let zone = rest.trim_start_matches(|character: char| character.is_ascii_digit());
    format!("{whole}{zone}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_lose_their_fractions() {
        assert_eq!(seconds_of("2026-12-18T01:05:02.806414158Z"), "2026-12-18T01:05:02Z");
        assert_eq!(seconds_of("2026-12-18T01:05:02.8+01:00"), "2026-12-18T01:05:02+01:00");
        assert_eq!(seconds_of("0001-01-01T00:00:00Z"), "");
    }

    #[test]
    fn the_last_words_are_those_of_an_error() {
        let said = "Trying to pull x...\nError: x: image not known\ntime=\"2026\" level=warning msg=\"y\"\n";
        assert_eq!(last_words(said), "x: image not known");
        let docker = "docker: Error response from daemon: pull access denied.\nSee 'docker run --help'.\n";
        assert_eq!(last_words(docker), "pull access denied.");
        let newer =
            "docker: Error response from daemon: pull access denied\n\nRun 'docker run --help' for more information\n";
        assert_eq!(last_words(newer), "pull access denied");
        assert_eq!(last_words(""), "no output");
    }
}
