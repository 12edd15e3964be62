//! Logs of containers, and commands in them.
//!
//! Both run the engine's own commands for the caller, and find containers by their labels: they need neither the
//! backend nor its folders, so that the command line works beside a running node. Rejected: reading log files; their
//! location and rotation are the engine's business.
//!
//! A command outlives the engine's client that has started it, and no engine has a subcommand to stop one. So its
//! environment gets a mark, and when the session is dropped, every process with that mark is killed.

use std::io;
use std::process::Stdio;

use revoada_core::resource::ResourceRef;
use revoada_net::random::insecure_random_u64;
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use super::backend::SupervisedSystemdBackend;
use super::engine::last_words;
use super::marked_processes::end_marked;
use super::translate::setting::EngineProgram;
use super::translate::{CONTAINER_LABEL, OWNER_LABEL, POD_LABEL, container_name};
use crate::limits::CONTAINERS_CALL_MAX;

pub use crate::LogOptions;

/// Name of the variable that marks the processes of a command.
const MARK: &str = "REVOADA_EXEC";

/// Error of reading a log or running a command.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    /// The Pod has no container on this machine yet.
    #[error("{pod} has no containers on this machine; `revoada get` shows what it is waiting for")]
    NoContainers {
        /// The Pod.
        pod: ResourceRef,
    },
    /// The Pod has no container of that name.
    #[error("{pod} has no container {container}; it has {}", there.join(", "))]
    NoSuchContainer {
        /// The Pod.
        pod: ResourceRef,
        /// Name that was asked for.
        container: String,
        /// Names of its containers.
        there: Vec<String>,
    },
    /// The Pod has several containers, and none was named.
    #[error("{pod} has several containers; specify one of {}", there.join(", "))]
    Which {
        /// The Pod.
        pod: ResourceRef,
        /// Names of its containers.
        there: Vec<String>,
    },
    /// The engine returned an error.
    #[error("{said}")]
    Refused {
        /// Message of the engine.
        said: String,
    },
    /// The engine's program cannot be run.
    #[error("cannot run {program}")]
    Engine {
        /// Path of the program.
        program: String,
        /// Cause of the failure.
        #[source]
        source: io::Error,
    },
}

/// Standard streams of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StandardStreams {
    /// The streams of this process: its terminal, for instance.
    Inherited,
    /// Pipes, which the session hands out.
    Piped,
}

/// Options of a command in a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExecOptions {
    /// Standard streams of the command.
    pub streams: StandardStreams,
    /// The command gets the session's standard input.
    pub stdin: bool,
    /// The command gets a terminal. Requires inherited streams that are one.
    pub tty: bool,
}

/// The containers of Pods on this machine.
#[derive(Debug, Clone)]
pub struct PodContainers {
    engine: EngineProgram,
    /// Backend that owns them, from their labels; `None` means any.
    owner: Option<String>,
}

/// A log that is being read, or a running command. Dropping it ends it.
#[derive(Debug)]
pub struct ContainerSession {
    child: Child,
    program: String,
    /// Mark in the environment of a command, while it may run.
    mark: Option<String>,
}

impl Drop for ContainerSession {
    fn drop(&mut self) {
        if let Some(mark) = self.mark.take() {
            // The engine's client is killed first, so that it starts nothing more. It may have exited by itself.
            drop(self.child.start_kill());
            std::thread::spawn(move || end_marked(&mark));
        }
    }
}

impl PodContainers {
    /// Returns the containers of this engine.
    pub const fn new(engine: EngineProgram) -> Self {
        Self { engine, owner: None }
    }

    /// Reads the log of a container; without a name, of the Pod's only one. The session ends with the log.
    ///
    /// # Errors
    /// Returns an [`AttachError`] if the session cannot start; later failures are in its exit code.
    pub async fn logs(
        &self,
        pod: &ResourceRef,
        container: Option<&str>,
        options: LogOptions,
        streams: StandardStreams,
    ) -> Result<ContainerSession, AttachError> {
        let name = self.find(pod, container).await?;
        let mut words = vec!["logs".to_owned()];
        words.extend(options.follow.then(|| "--follow".to_owned()));
        words.extend(options.tail.map(|lines| format!("--tail={lines}")));
        words.extend(options.timestamps.then(|| "--timestamps".to_owned()));
        words.push(name);
        self.session(words, streams, false, None)
    }

    /// Runs a command in a container; without a name, in the Pod's only one. The session ends with the command and has
    /// its exit code.
    ///
    /// # Errors
    /// Returns an [`AttachError`] if the session cannot start. A command that the container does not have is no error:
    /// its exit code is 127.
    pub async fn exec(
        &self,
        pod: &ResourceRef,
        container: Option<&str>,
        command: &[String],
        options: ExecOptions,
    ) -> Result<ContainerSession, AttachError> {
        let name = self.find(pod, container).await?;
        let mut words = vec!["exec".to_owned()];
        words.extend(options.stdin.then(|| "--interactive".to_owned()));
        words.extend(options.tty.then(|| "--tty".to_owned()));
        // The mark is not secret; it only has to be unique.
        let mark = format!("{MARK}={:016x}", insecure_random_u64());
        words.extend(["--env".to_owned(), mark.clone()]);
        words.push(name);
        words.extend(command.iter().cloned());
        self.session(words, options.streams, options.stdin, Some(mark))
    }

    fn session(
        &self,
        words: Vec<String>,
        streams: StandardStreams,
        reads: bool,
        mark: Option<String>,
    ) -> Result<ContainerSession, AttachError> {
        let words = self.engine.command(words);
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).kill_on_drop(true);
        if streams == StandardStreams::Piped {
            command.stdout(Stdio::piped()).stderr(Stdio::piped());
        }
        match (reads, streams) {
            (true, StandardStreams::Piped) => command.stdin(Stdio::piped()),
            (true, StandardStreams::Inherited) => command.stdin(Stdio::inherit()),
            (false, _) => command.stdin(Stdio::null()),
        };
        let program = words[0].clone();
        match command.spawn() {
            Ok(child) => Ok(ContainerSession { child, program, mark }),
            Err(source) => Err(AttachError::Engine { program, source }),
        }
    }

    /// Returns the engine's name of a container.
    async fn find(&self, pod: &ResourceRef, container: Option<&str>) -> Result<String, AttachError> {
        let namespace = if pod.namespace.is_empty() {
            "default"
        } else {
            &pod.namespace
        };
        let pod = &ResourceRef {
            namespace: namespace.to_owned(),
            ..pod.clone()
        };
        let mut words = vec!["ps".to_owned(), "--all".to_owned(), "--format={{.Names}}".to_owned()];
        words.push(format!("--filter=label={POD_LABEL}={}/{}", pod.namespace, pod.name));
        words.push(format!("--filter=label={CONTAINER_LABEL}"));
        words.extend(
            self.owner
                .iter()
                .map(|owner| format!("--filter=label={OWNER_LABEL}={owner}")),
        );
        let words = self.engine.command(words);
        let listed = Command::new(&words[0])
            .args(&words[1..])
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let listed = timeout(CONTAINERS_CALL_MAX, listed).await;
        let listed = listed.map_err(|_| AttachError::Refused {
            said: format!("{} ps timed out", words[0]),
        })?;
        let listed = listed.map_err(|source| AttachError::Engine {
            program: words[0].clone(),
            source,
        })?;
        if !listed.status.success() {
            return Err(AttachError::Refused {
                said: last_words(&String::from_utf8_lossy(&listed.stderr)),
            });
        }
        let prefix = container_name(pod, "");
        let listed = String::from_utf8_lossy(&listed.stdout);
        let mut there: Vec<String> = listed
            .lines()
            .filter_map(|name| name.trim().strip_prefix(&prefix))
            .map(str::to_owned)
            .collect();
        there.sort_unstable();
        let pod = pod.clone();
        match (container, &*there) {
            (_, []) => Err(AttachError::NoContainers { pod }),
            (Some(container), there_now) if there_now.iter().any(|one| one == container) => {
                Ok(container_name(&pod, container))
            }
            (Some(container), _) => Err(AttachError::NoSuchContainer {
                pod,
                container: container.to_owned(),
                there,
            }),
            (None, [only]) => Ok(container_name(&pod, only)),
            (None, _) => Err(AttachError::Which { pod, there }),
        }
    }
}

impl ContainerSession {
    /// Takes the standard input of the command; dropping it closes that input. None after the first call, for inherited
    /// streams, and for a log.
    pub fn stdin(&mut self) -> Option<ChildStdin> {
        self.child.stdin.take()
    }

    /// Takes the standard output. None after the first call, and for inherited streams.
    pub fn stdout(&mut self) -> Option<ChildStdout> {
        self.child.stdout.take()
    }

    /// Takes the standard error. None after the first call, and for inherited streams.
    pub fn stderr(&mut self) -> Option<ChildStderr> {
        self.child.stderr.take()
    }

    /// Waits for the end of the session. Returns the exit code of the command in the container, or 128 plus the signal
    /// that killed the session.
    ///
    /// # Errors
    /// Returns [`AttachError::EngineProgram`] if the process cannot be waited for.
    pub async fn ended(mut self) -> Result<i32, AttachError> {
        use std::os::unix::process::ExitStatusExt as _;
        match self.child.wait().await {
            Ok(status) => {
                if status.code().is_some() {
                    // The command has exited. Processes that it left in the background keep running.
                    self.mark = None;
                }
                let by_signal = || status.signal().map(|signal| 128 + signal);
                Ok(status.code().or_else(by_signal).unwrap_or(1))
            }
            Err(source) => Err(AttachError::Engine {
                program: self.program.clone(),
                source,
            }),
        }
    }
}

impl SupervisedSystemdBackend {
    /// Returns the containers of this backend's Pods, to read their logs and to run commands in them.
    pub fn containers(&self) -> PodContainers {
        let setting = &self.peer().shared.engine.setting;
        PodContainers {
            engine: setting.engine.clone(),
            owner: Some(setting.owner()),
        }
    }
}
