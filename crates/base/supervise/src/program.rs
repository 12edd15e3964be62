//! Supervises one component: starts it, probes its readiness, restarts it when it has exited, and stops it.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_core::limits;
use revoada_core::payloads::{ProgramExit, ProgramSeen, ProgramState};
use revoada_system::socket_table::port_owner;
use revoada_system::task;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::binary::{FindBinary, FoundBinary};
use super::detached::{self, DetachedProcess};
use super::fingerprint::fingerprint;
use super::log::RotatedLog;
use super::port_holder::stranger_at;
use super::probe::ProbeFailure;
use super::{ComponentProbe, RetryBackoff, process};

/// Number of bytes of a component's output to read at a time.
const CHUNK: usize = 16 * 1024;

/// Settings of a component, for each of its starts.
pub struct ComponentLaunch {
    /// Its name.
    pub name: &'static str,
    /// Finds its binary.
    pub find: FindBinary,
    /// Its arguments.
    pub arguments: Vec<String>,
    /// Files that it reads only when it starts. If they change, it is outdated.
    pub reads: Vec<PathBuf>,
    /// Its working directory, which is also its `HOME`.
    pub folder: PathBuf,
    /// The file for its output.
    pub log: PathBuf,
    /// Environment variables of a component that outlives the node, besides `HOME` and `PATH`.
    pub environment: Vec<(&'static str, String)>,
    /// Its readiness endpoint.
    pub probe: ComponentProbe,
    /// The command that shows its log to an operator.
    pub see: String,
    /// Configuration key of the probed address, if an operator can set another one.
    pub address_from: Option<&'static str>,
    /// Address under which others reach it, for the other nodes.
    pub address: Option<SocketAddr>,
    /// Its behaviour when the node's process ends.
    pub lifetime: ComponentLifetime,
    /// The time, in milliseconds since 1970.
    pub clock_ms: Arc<dyn Fn() -> u64 + Send + Sync>,
}

/// Behaviour of a component when its node's process ends.
pub enum ComponentLifetime {
    /// It ends as well.
    OfNode,
    /// It keeps running, and the node's next process adopts it.
    OfMachine,
}

/// Follows the processes of a component that ends with its node. Its methods must not block.
pub trait ProcessObserver: Send + Sync {
    /// Receives a part of the output. A line may be split over two parts.
    fn wrote(&self, output: &[u8]);
    /// The process has exited, for whatever reason. The next one starts only after this.
    fn exited(&self);
}

/// A supervised component. If it has the lifetime of the node, dropping this kills it.
pub struct SupervisedComponent {
    seen: watch::Receiver<ProgramSeen>,
    stop: CancellationToken,
    outdated: Arc<Mutex<Option<Instant>>>,
    task: JoinHandle<()>,
}

impl SupervisedComponent {
    /// Starts it, and restarts it whenever it exits by itself, with growing pauses.
    pub fn start(launch: ComponentLaunch) -> Self {
        Self::start_observed(launch, None)
    }

    /// Starts it as [`Self::start`] does, with an observer of its processes.
    pub fn start_observed(launch: ComponentLaunch, observer: Option<Arc<dyn ProcessObserver>>) -> Self {
        let (reports, seen) = watch::channel(ProgramSeen {
            name: launch.name.to_owned(),
            state: ProgramState::NotReady,
            since_ms: (launch.clock_ms)(),
            address: launch.address.map(|address| address.to_string()).unwrap_or_default(),
            version: String::new(),
            next: String::new(),
            detail: "it is starting".to_owned(),
            last_exit: None,
        });
        let stop = CancellationToken::new();
        let supervised = ComponentSupervisor {
            launch,
            observer,
            reports,
            stop: stop.clone(),
            last_line: Mutex::default(),
            fingerprint: Mutex::default(),
            outdated: Arc::default(),
        };
        let outdated = supervised.outdated.clone();
        let task = tokio::spawn(supervised.run());
        Self {
            seen,
            stop,
            outdated,
            task,
        }
    }

    /// Returns its state.
    pub fn seen(&self) -> ProgramSeen {
        self.seen.borrow().clone()
    }

    /// Returns true if it is outdated and may restart when it is its node's turn: the other nodes know of that by now,
    /// or it is not ready anyway.
    pub fn may_restart(&self) -> bool {
        let since = *self.outdated.lock();
        let is_ready = self.seen.borrow().state == ProgramState::Ready;
        since.is_some_and(|since| !is_ready || since.elapsed() >= limits::COMPONENT_OUTDATED_MIN)
    }

    /// Asks it to stop. It is killed if that takes too long.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Returns true if it was asked to stop.
    pub fn is_stopping(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Returns true if it has exited because it was asked to stop.
    pub fn has_stopped(&self) -> bool {
        self.task.is_finished()
    }
}

impl Drop for SupervisedComponent {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct ComponentSupervisor {
    launch: ComponentLaunch,
    observer: Option<Arc<dyn ProcessObserver>>,
    reports: watch::Sender<ProgramSeen>,
    stop: CancellationToken,
    /// The last line of its output, which is mostly the reason for its exit.
    last_line: Mutex<String>,
    /// Fingerprint of what the running process was started with.
    fingerprint: Mutex<String>,
    /// Time since which it has been outdated.
    outdated: Arc<Mutex<Option<Instant>>>,
}

impl ComponentSupervisor {
    async fn run(self) {
        let mut retry = RetryBackoff::default();
        loop {
            let began = Instant::now();
            let ended = match &self.launch.lifetime {
                ComponentLifetime::OfNode => match self.start().await {
                    Ok((process, output)) => {
                        let ended = self.supervise(process, output).await;
                        if let Some(observer) = &self.observer {
                            observer.exited();
                        }
                        ended.inspect(|why| self.report_exit(why))
                    }
                    Err(why) => Some(why),
                },
                ComponentLifetime::OfMachine => match self.start_detached().await {
                    Ok(process) => self
                        .supervise_detached(process)
                        .await
                        .inspect(|why| self.report_exit(why)),
                    Err(why) => Some(why),
                },
            };
            let Some(why) = ended else { return };
            if began.elapsed() >= limits::COMPONENT_STABLE_AFTER {
                retry.reset();
            }
            let pause = retry.failed();
            tracing::warn!(component = self.launch.name, why, "a component is not running");
            let again = humantime::format_duration(pause);
            self.report(ProgramState::Failing, &format!("{why}; next attempt in {again}"));
            tokio::select! {
                () = self.stop.cancelled() => return,
                () = sleep(pause) => {}
            }
        }
    }

    /// Finds the binary that would be started now, and computes the fingerprint.
    async fn find(&self) -> Result<(FoundBinary, String), String> {
        let (find, arguments, reads) = (
            self.launch.find.clone(),
            self.launch.arguments.clone(),
            self.launch.reads.clone(),
        );
        let found = tokio::task::spawn_blocking(move || {
            let found = find()?;
            let fingerprint = fingerprint(&found, &arguments, &reads);
            let fingerprint = fingerprint
                .map_err(|error| format!("cannot read the files that {} needs: {error}", found.file.display()))?;
            Ok((found, fingerprint))
        });
        found.await.map_err(|error| error.to_string())?
    }

    async fn start(&self) -> Result<(Child, pipe::Receiver), String> {
        let (found, fingerprint) = self.find().await?;
        let started = self
            .spawn(&found.file)
            .map_err(|error| format!("{} cannot be started: {error}", found.file.display()))?;
        self.runs(&found.version, fingerprint);
        Ok(started)
    }

    async fn start_detached(&self) -> Result<DetachedProcess, String> {
        // A running process needs nothing of what is necessary to start it.
        let running = DetachedProcess::adopt(self.launch.name, &self.launch.folder);
        let running = running.map_err(|error| format!("cannot check if it is running: {error}"))?;
        if let Some(running) = running {
            self.runs(&running.version, running.fingerprint.clone());
            return Ok(running);
        }
        let (found, fingerprint) = self.find().await?;
        let environment = self.launch.environment.iter();
        let environment: Vec<_> = environment.map(|(name, value)| (*name, value.as_str())).collect();
        let wanted = detached::DetachedCommand {
            name: self.launch.name,
            file: &found.file,
            arguments: &self.launch.arguments,
            fingerprint: &fingerprint,
            version: &found.version,
            folder: &self.launch.folder,
            log: &self.launch.log,
            environment: &environment,
        };
        let started = wanted.start();
        let started = started.map_err(|error| format!("{} cannot be started: {error}", found.file.display()))?;
        self.runs(&started.version, started.fingerprint.clone());
        Ok(started)
    }

    fn runs(&self, version: &str, fingerprint: String) {
        *self.fingerprint.lock() = fingerprint;
        *self.outdated.lock() = None;
        self.reports.send_modify(|seen| {
            version.clone_into(&mut seen.version);
            seen.next.clear();
        });
    }

    /// Checks if it is outdated, and reports that. Returns the problem that would keep it from starting again, or an
    /// empty string.
    async fn compare(&self) -> String {
        let (next, obstacle) = match self.find().await {
            Ok((found, fingerprint)) if fingerprint != *self.fingerprint.lock() => (found.version, String::new()),
            Ok(_) => Default::default(),
            Err(why) => (String::new(), format!("it cannot restart after it exits: {why}")),
        };
        {
            let mut outdated = self.outdated.lock();
            *outdated = (!next.is_empty()).then(|| outdated.unwrap_or_else(Instant::now));
        }
        self.reports.send_if_modified(|seen| {
            let changes = seen.next != next;
            seen.next = next;
            changes
        });
        obstacle
    }

    /// Like [`Self::supervise`], for a process that writes its log itself.
    async fn supervise_detached(&self, process: DetachedProcess) -> Option<String> {
        tokio::select! {
            () = process.ended() => Some(self.why_it_ended("", &detached::last_line(&self.launch.log)).await),
            () = self.stop.cancelled() => {
                self.report(ProgramState::Stopping, "");
                process.end().await;
                None
            }
            why = self.ask(Some(process.pid())) => {
                process.end().await;
                Some(why)
            }
        }
    }

    fn spawn(&self, file: &std::path::Path) -> io::Result<(Child, pipe::Receiver)> {
        let (output, end) = io::pipe()?;
        let mut command = Command::new(file);
        command
            .args(&self.launch.arguments)
            .current_dir(&self.launch.folder)
            // Settings such as HTTP proxies are meant for the node only.
            .env_clear()
            .env("HOME", &self.launch.folder)
            .stdin(Stdio::null())
            .stdout(end.try_clone()?)
            .stderr(end)
            .kill_on_drop(true);
        let process = process::spawn(&mut command)?;
        let output = pipe::Receiver::from_owned_fd(OwnedFd::from(output))?;
        Ok((process, output))
    }

    /// Supervises a process until it exits. Returns the reason; none if it was asked to stop.
    async fn supervise(&self, mut process: Child, output: pipe::Receiver) -> Option<String> {
        let mut group = ProcessGroup::of(&process);
        let mut output = std::pin::pin!(self.keep_log(output));
        let mut is_written = false;
        let mut asking = std::pin::pin!(self.ask(group.0));
        let ended = loop {
            tokio::select! {
                ended = process.wait() => break Some(ended),
                () = self.stop.cancelled() => break None,
                () = &mut output, if !is_written => is_written = true,
                why = &mut asking => {
                    group.signal(Signal::KILL);
                    drop(process.wait().await);
                    return Some(why);
                }
            }
        };
        let Some(ended) = ended else {
            self.report(ProgramState::Stopping, "");
            let end = async {
                let asked = async {
                    group.signal_first(Signal::TERM);
                    drop(process.wait().await);
                    // A script may have exited without stopping what it had started.
                    group.signal(Signal::TERM);
                };
                tokio::join!(asked, async {
                    if !is_written {
                        output.as_mut().await;
                    }
                })
            };
            if timeout(limits::COMPONENT_STOP_MAX, end).await.is_err() {
                tracing::warn!(
                    component = self.launch.name,
                    "a component did not stop in time: killing it"
                );
                group.signal(Signal::KILL);
                drop(process.wait().await);
            }
            // The rest of the group may still be stopping.
            group.0 = None;
            return None;
        };
        group.signal(Signal::KILL);
        if !is_written {
            // At most the last lines are still on their way.
            drop(timeout(Duration::from_millis(limits::CONNECTION_CLOSE_MS_MAX), output).await);
        }
        let status = ended.map_or_else(|error| error.to_string(), |status| status.to_string());
        let last_line = self.last_line.lock().clone();
        Some(self.why_it_ended(&format!(" with {status}"), &last_line).await)
    }

    /// Explains an unexpected exit: another process has its port, or else its last line gives the reason.
    async fn why_it_ended(&self, how: &str, last_line: &str) -> String {
        if let Some(address) = self.launch.probe.address()
            && let Ok(Some(holder)) = tokio::task::spawn_blocking(move || port_owner(address)).await
        {
            let other = self
                .launch
                .address_from
                .map(|from| format!(", or set another address as {from}"));
            let other = other.unwrap_or_default();
            return format!("it exited{how}: {holder} uses {address}: stop that{other}");
        }
        let last_line = &last_line[..last_line.floor_char_boundary(limits::COMPONENT_OUTPUT_BYTES_MAX)];
        let colon = if last_line.is_empty() { "" } else { ": " };
        format!("it exited{how}{colon}{last_line} (see `{}`)", self.launch.see)
    }

    /// Probes it periodically and reports its state. Returns only when it has not answered for too long, with the
    /// reason for killing it.
    async fn ask(&self, process: Option<Pid>) -> String {
        let (mut is_ready, mut warnings, began) = (false, 0, Instant::now());
        let mut silent: Option<Instant> = None;
        let (mut compared, mut obstacle) = (Instant::now(), String::new());
        loop {
            if compared.elapsed() >= limits::COMPONENT_OUTDATED_POLL {
                obstacle = self.compare().await;
                compared = Instant::now();
            }
            let answer = match self.launch.probe.ask().await {
                // A process keeps its listener, so this is checked only when it becomes ready.
                Ok(()) if !is_ready => self.check_listener(process).await,
                answer => answer,
            };
            match answer {
                Ok(()) => {
                    (is_ready, warnings, silent) = (true, 0, None);
                    self.report(ProgramState::Ready, &obstacle);
                }
                Err(unready) => {
                    let why = match unready {
                        ProbeFailure::Silent => {
                            // Clients that are sent there now would wait as well.
                            (is_ready, silent) = (false, silent.or_else(|| Some(Instant::now())));
                            "it did not respond in time".to_owned()
                        }
                        ProbeFailure::Because(why) => {
                            silent = None;
                            why
                        }
                    };
                    if silent.is_some_and(|since| since.elapsed() >= limits::COMPONENT_SILENCE_MAX) {
                        let long = humantime::format_duration(limits::COMPONENT_SILENCE_MAX);
                        return format!(
                            "it has not responded for {long}, and was killed (see `{}`)",
                            self.launch.see
                        );
                    }
                    warnings += 1;
                    is_ready &= warnings < limits::COMPONENT_FAILURE_THRESHOLD;
                    if !is_ready && began.elapsed() < limits::COMPONENT_STABLE_AFTER {
                        self.report(ProgramState::NotReady, &why);
                    } else if !is_ready {
                        // It has had enough time to start.
                        self.report(ProgramState::NotReady, &format!("{why} (see `{}`)", self.launch.see));
                    }
                }
            }
            let pause = if is_ready && warnings == 0 {
                limits::COMPONENT_READY_PROBE_INTERVAL
            } else {
                limits::COMPONENT_UNREADY_PROBE_INTERVAL
            };
            sleep(pause).await;
            if matches!(self.launch.lifetime, ComponentLifetime::OfMachine)
                && let Err(error) = detached::cut(&self.launch.log)
            {
                tracing::debug!(component = self.launch.name, %error, "cannot truncate the log of a component");
            }
        }
    }

    /// Checks that no other process answers its probes.
    async fn check_listener(&self, process: Option<Pid>) -> Result<(), ProbeFailure> {
        let Some(address) = self.launch.probe.address() else {
            return Ok(());
        };
        match task::blocking(move || stranger_at(address, process?.as_raw_pid())).await {
            Some(stranger) => Err(ProbeFailure::Because(format!(
                "{stranger} answers at {address}: stop that"
            ))),
            None => Ok(()),
        }
    }

    /// Copies its output to the log, until it closes the pipe.
    async fn keep_log(&self, mut output: pipe::Receiver) {
        let mut log = RotatedLog::open(&self.launch.log)
            .inspect_err(
                |error| tracing::warn!(component = self.launch.name, %error, "cannot open the log of a component"),
            )
            .ok();
        let mut chunk = vec![0; CHUNK];
        // The output is read even if the log fails, because a process with a full pipe blocks.
        while let Ok(count @ 1..) = output.read(&mut chunk).await {
            let written = &chunk[..count];
            if let Some(observer) = &self.observer {
                observer.wrote(written);
            }
            if let Some(line) = written
                .split(|byte| *byte == b'\n')
                .rfind(|line| !line.trim_ascii().is_empty())
            {
                *self.last_line.lock() = String::from_utf8_lossy(line.trim_ascii()).into_owned();
            }
            if let Some(Err(error)) = log.as_mut().map(|log| log.write(written)) {
                tracing::debug!(component = self.launch.name, %error, "cannot log the output of a component");
            }
        }
    }

    fn report_exit(&self, why: &str) {
        let exit = ProgramExit {
            at_ms: (self.launch.clock_ms)(),
            why: why[..why.floor_char_boundary(limits::COMPONENT_DETAIL_BYTES_MAX)].to_owned(),
        };
        self.reports.send_modify(|seen| seen.last_exit = Some(exit));
    }

    fn report(&self, state: ProgramState, detail: &str) {
        let now_ms = (self.launch.clock_ms)();
        let end = detail.floor_char_boundary(limits::COMPONENT_DETAIL_BYTES_MAX);
        let detail = &detail[..end];
        self.reports.send_if_modified(|seen| {
            let changes = seen.state != state || seen.detail != detail;
            if seen.state != state {
                (seen.state, seen.since_ms) = (state, now_ms);
            }
            if changes {
                detail.clone_into(&mut seen.detail);
            }
            changes
        });
    }
}

/// A process group: a script may have started the component itself as its child.
struct ProcessGroup(Option<Pid>);

impl ProcessGroup {
    /// Returns the group of a process that leads one and was not waited for yet.
    fn of(process: &Child) -> Self {
        let pid = process.id().and_then(|pid| i32::try_from(pid).ok());
        Self(pid.and_then(Pid::from_raw))
    }

    /// Signals only the first process, before it was waited for.
    fn signal_first(&self, signal: Signal) {
        if let Some(pid) = self.0 {
            let _ = kill_process(pid, signal);
        }
    }

    fn signal(&self, signal: Signal) {
        if let Some(group) = self.0 {
            // No other group gets this id while one of its processes lives, and those that have exited need no signal.
            let _ = kill_process_group(group, signal);
        }
    }
}

/// The first process may be a script, which does not take the program with it.
impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use revoada_net::tls::{ClientTls, ServerTrust, TlsRules};
    use rustls::ClientConfig;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    use super::*;

    /// Long enough for whatever else the machine does.
    const SOON: Duration = Duration::from_secs(30);

    fn program(folder: &Path, find: FindBinary, script: &str) -> SupervisedComponent {
        let tls = ClientTls {
            shown: None,
            trust: ServerTrust::Anyone,
            rules: TlsRules::default(),
        };
        let tls = Some(tls.config(&[]).unwrap());
        asked_at(SocketAddr::from(([127, 0, 0, 1], 1)), tls, folder, find, script)
    }

    fn asked_at(
        address: SocketAddr,
        tls: Option<Arc<ClientConfig>>,
        folder: &Path,
        find: FindBinary,
        script: &str,
    ) -> SupervisedComponent {
        SupervisedComponent::start(ComponentLaunch {
            name: "program",
            find,
            arguments: ["-c", script, "program", "word"].map(str::to_owned).into(),
            reads: Vec::new(),
            folder: folder.to_owned(),
            log: folder.join("program.log"),
            environment: Vec::new(),
            probe: ComponentProbe::Http(crate::ReadinessProbe {
                address,
                path: "/readyz",
                tls,
            }),
            see: "look".to_owned(),
            address_from: Some("a.port"),
            address: None,
            lifetime: ComponentLifetime::OfNode,
            clock_ms: Arc::new(|| 1),
        })
    }

    fn find_shell() -> FindBinary {
        let found = FoundBinary {
            file: PathBuf::from("/bin/sh"),
            version: "1.2".to_owned(),
        };
        Arc::new(move || Ok(found.clone()))
    }

    fn shell(folder: &Path, script: &str) -> SupervisedComponent {
        program(folder, find_shell(), script)
    }

    async fn seen(program: &SupervisedComponent, is: impl Fn(&ProgramSeen) -> bool) -> ProgramSeen {
        let mut seen = program.seen.clone();
        let found = timeout(SOON, seen.wait_for(is)).await.expect("it is never seen so");
        found.unwrap().clone()
    }

    async fn logged(folder: &Path, is: impl Fn(&str) -> bool) -> String {
        let read = || fs::read_to_string(folder.join("program.log")).unwrap_or_default();
        let logged = async {
            while !is(&read()) {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(SOON, logged).await.expect("it never writes that");
        read()
    }

    async fn stopped(program: SupervisedComponent) {
        program.stop();
        let stopped = async {
            while !program.has_stopped() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(SOON, stopped).await.expect("it never ends");
    }

    #[tokio::test]
    async fn a_program_that_exits_is_restarted_and_its_last_line_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let program = shell(dir.path(), "echo \"$1 $HOME\"; echo no such thing >&2; exit 3");
        let failing = seen(&program, |seen| seen.state == ProgramState::Failing).await;
        assert!(failing.detail.contains("exit status: 3: no such thing"), "{failing:?}");
        assert!(failing.last_exit.unwrap().why.contains("exit status: 3"));
        let text = logged(dir.path(), |text| text.lines().count() >= 4).await;
        assert!(text.starts_with(&format!("word {}\n", dir.path().display())), "{text}");
        stopped(program).await;
    }

    #[tokio::test]
    async fn a_program_is_stopped_gracefully_with_sigterm() {
        let dir = tempfile::tempdir().unwrap();
        let script = "trap 'echo bye; exit 0' TERM; echo here; while :; do sleep 0.01; done";
        let program = shell(dir.path(), script);
        logged(dir.path(), |text| text == "here\n").await;
        stopped(program).await;
        logged(dir.path(), |text| text == "here\nbye\n").await;
    }

    #[tokio::test]
    async fn a_program_behind_a_wrapper_script_also_receives_sigterm() {
        let dir = tempfile::tempdir().unwrap();
        let script = "(trap 'echo bye; exit 0' TERM; echo here; while :; do sleep 0.01; done) & wait";
        let program = shell(dir.path(), script);
        logged(dir.path(), |text| text == "here\n").await;
        stopped(program).await;
        logged(dir.path(), |text| text.ends_with("bye\n")).await;
    }

    #[tokio::test]
    async fn a_program_that_stops_answering_probes_becomes_not_ready_without_further_retries() {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        // The program inherits the listener, and this test answers for it.
        rustix::io::fcntl_setfd(&listener, rustix::io::FdFlags::empty()).unwrap();
        let program = asked_at(address, None, dir.path(), find_shell(), "exec sleep 1000");
        let (mut stream, _) = listener.accept().await.unwrap();
        stream
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
            .await
            .unwrap();
        seen(&program, |seen| seen.state == ProgramState::Ready).await;
        seen(&program, |seen| seen.state == ProgramState::NotReady).await;
        let mut asked = 0;
        while timeout(Duration::from_millis(10), listener.accept()).await.is_ok() {
            asked += 1;
        }
        assert!(
            asked < limits::COMPONENT_FAILURE_THRESHOLD,
            "it was asked {asked} times"
        );
        stopped(program).await;
    }

    #[tokio::test]
    async fn a_probe_that_another_process_answers_does_not_count() {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let _answering = tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                drop(stream.read(&mut [0; 1_024]).await);
                drop(stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await);
            }
        });
        let program = asked_at(address, None, dir.path(), find_shell(), "exec sleep 1000");
        let refused = seen(&program, |seen| seen.detail.contains(&format!("answers at {address}"))).await;
        assert_eq!(refused.state, ProgramState::NotReady);
        stopped(program).await;
    }

    #[tokio::test]
    async fn a_missing_program_is_reported_with_its_next_attempt_and_can_be_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let missing = program(dir.path(), Arc::new(|| Err("program-missing".to_owned())), "");
        let failing = seen(&missing, |seen| seen.state == ProgramState::Failing).await;
        assert!(
            failing.detail.starts_with("program-missing; next attempt"),
            "{failing:?}"
        );
        assert_eq!(failing.last_exit, None);
        stopped(missing).await;
    }
}
