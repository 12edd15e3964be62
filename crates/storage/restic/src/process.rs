//! One process of restic.
//!
//! It gets SIGINT when it is dropped, and when the node's process dies, because restic then removes its lock.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use revoada_supervise::reservation::{Demotion, Tenant};
use revoada_system::helper::unshare;
use revoada_system::search_path::find_program;
use rustix::process::{Pid, Signal};
use rustix::thread::UnshareFlags;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::task::JoinHandle;

use crate::error::{ErrorOutput, ResticError, ResticFault};
use crate::repository::ResticRepository;

/// The node's variables that restic inherits.
const INHERITED: &str = "ALL_PROXY HOME HTTP_PROXY HTTPS_PROXY NO_PROXY PATH SSH_AUTH_SOCK SSL_CERT_DIR SSL_CERT_FILE TMPDIR USER \
    all_proxy http_proxy https_proxy no_proxy";
/// The time that restic gets to remove its lock, before it is killed.
const INTERRUPT_TIME: Duration = Duration::from_secs(20);
/// The most bytes of a line of error output that are read at once.
const ERROR_LINE_BYTES_MAX: u64 = 16 << 10;
/// The exit code of `restic backup` for a snapshot that lacks files. Other commands have it for other failures.
const INCOMPLETE: i32 = 3;

/// The program, for one repository.
#[derive(Debug, Clone)]
pub struct Restic {
    program: PathBuf,
    repository: ResticRepository,
    cache: PathBuf,
    /// The host name in its locks; empty for that of the machine.
    lock_name: String,
}

/// A command that prepares something, and then executes the command that follows its arguments.
#[derive(Debug, Clone, Default)]
pub struct ResticLauncher {
    /// Its program and its arguments; none to start restic directly.
    pub command: Vec<OsString>,
    /// The variables that it needs.
    pub environment: BTreeMap<String, String>,
    /// Its working directory.
    pub folder: Option<PathBuf>,
}

/// A running restic.
pub struct ResticProcess {
    child: Option<Child>,
    /// Its standard input, which [`Self::finish`] closes.
    pub input: Option<ChildStdin>,
    /// Its standard output.
    pub output: BufReader<ChildStdout>,
    /// Ends at the end of the error output, or with true when waiting longer would not help.
    errors: JoinHandle<(ErrorOutput, bool)>,
    repository: ResticRepository,
    is_backup: bool,
}

impl Restic {
    /// Finds the program in `PATH`. restic keeps its cache in the folder `cache`.
    ///
    /// # Errors
    /// It is not installed.
    pub fn find(repository: ResticRepository, cache: &Path) -> Result<Self, ResticError> {
        let search = std::env::var_os("PATH").unwrap_or_else(|| "/usr/local/bin:/usr/bin:/bin".into());
        let program = find_program("restic", &search).ok_or_else(|| ResticError {
            fault: ResticFault::NotInstalled,
            message:
                "the program restic is not installed; install it with `apt install restic` or `dnf install restic`, or \
                      from https://restic.net"
                    .to_owned(),
        })?;
        Ok(Self {
            program,
            repository,
            cache: cache.to_owned(),
            lock_name: String::new(),
        })
    }

    /// Makes its locks have this host name, which restic takes from its UTS namespace. A process that may not create one
    /// keeps the name of its machine.
    pub fn locking_as(self, name: &str) -> Self {
        Self {
            lock_name: name.to_owned(),
            ..self
        }
    }

    /// Returns the name of [`Self::locking_as`].
    pub fn lock_name(&self) -> &str {
        &self.lock_name
    }

    /// Returns its repository.
    pub const fn repository(&self) -> &ResticRepository {
        &self.repository
    }

    /// Starts a command, which fails once restic has repeated more than `retries_max` requests.
    pub(crate) fn start(
        &self,
        launcher: &ResticLauncher,
        arguments: &[&str],
        retries_max: usize,
    ) -> Result<ResticProcess, ResticError> {
        let mut words = launcher
            .command
            .iter()
            .map(OsString::as_os_str)
            .chain([self.program.as_os_str()]);
        let mut command = Command::new(words.next().unwrap_or_default());
        command.args(words).args(arguments).env_clear();
        let inherited = INHERITED
            .split(' ')
            .filter_map(|name| Some((name, std::env::var_os(name)?)));
        command
            .envs(inherited)
            .envs(&self.repository.environment)
            .envs(&launcher.environment);
        command.env("RESTIC_REPOSITORY", &self.repository.location);
        command.env("RESTIC_PASSWORD", &self.repository.password);
        command
            .env("RESTIC_CACHE_DIR", &self.cache)
            .env("RESTIC_PROGRESS_FPS", "1");
        command.current_dir(launcher.folder.as_deref().unwrap_or("/".as_ref()));
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Demotion::of(Tenant::Expendable).apply_to(command.as_std_mut());
        let lock_name = self.lock_name.clone();
        // SAFETY: between fork and exec the closure makes only system calls, and neither allocates nor locks.
        #[allow(unsafe_code, reason = "the standard library has no safe way to start a session")]
        unsafe {
            command.pre_exec(move || {
                if !lock_name.is_empty() && unshare(UnshareFlags::NEWUTS).is_ok() {
                    rustix::system::sethostname(lock_name.as_bytes()).ok();
                }
                // Without a terminal, ssh fails where it would ask.
                rustix::process::setsid()?;
                Ok(rustix::process::set_parent_process_death_signal(Some(Signal::INT))?)
            });
        }
        let mut child = command.spawn().map_err(cannot_run)?;
        let (Some(output), Some(errors)) = (child.stdout.take(), child.stderr.take()) else {
            return Err(cannot_run(io::ErrorKind::BrokenPipe.into()));
        };
        Ok(ResticProcess {
            input: child.stdin.take(),
            child: Some(child),
            output: BufReader::new(output),
            errors: tokio::spawn(read_errors(errors, retries_max)),
            repository: self.repository.clone(),
            is_backup: arguments.first() == Some(&"backup"),
        })
    }
}

fn cannot_run(error: io::Error) -> ResticError {
    ResticError::other(format!("cannot run restic: {error}"))
}

async fn read_errors(pipe: ChildStderr, retries_max: usize) -> (ErrorOutput, bool) {
    let (mut pipe, mut errors, mut line) = (BufReader::new(pipe), ErrorOutput::default(), Vec::new());
    while let Ok(1..) = (&mut pipe)
        .take(ERROR_LINE_BYTES_MAX)
        .read_until(b'\n', &mut line)
        .await
    {
        errors.add(String::from_utf8_lossy(&line).trim_end());
        line.clear();
        if errors.is_full || errors.retries > retries_max {
            // A closed pipe would kill restic before it has removed its lock.
            tokio::spawn(async move { tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await });
            return (errors, true);
        }
    }
    (errors, false)
}

impl ResticProcess {
    /// Passes the remaining lines of its output to `read`, and waits for its end. A file that has vanished during a backup is no
    /// error.
    ///
    /// # Errors
    /// restic has failed, or `read` has.
    pub async fn finish(
        mut self,
        read: &mut (dyn FnMut(&str) -> Result<(), ResticError> + Send),
    ) -> Result<(), ResticError> {
        self.input = None;
        let (mut errors, mut line, mut has_output) = (None, Vec::new(), true);
        while has_output || errors.is_none() {
            tokio::select! {
                count = self.output.read_until(b'\n', &mut line), if has_output => {
                    has_output = count.map_err(cannot_run)? > 0;
                    read(&String::from_utf8_lossy(&std::mem::take(&mut line)))?;
                }
                ended = &mut self.errors, if errors.is_none() => match ended.unwrap_or_default() {
                    (output, true) => return Err(output.into_error(&self.repository, "")),
                    (output, false) => errors = Some(output),
                },
            }
        }
        let (Some(child), Some(errors)) = (&mut self.child, errors) else {
            return Ok(());
        };
        let status = child.wait().await.map_err(cannot_run)?;
        match status.code() {
            Some(0) if errors.undeleted.is_none() => Ok(()),
            Some(INCOMPLETE) if self.is_backup && !errors.has_unreadable_files => Ok(()),
            Some(INCOMPLETE) if self.is_backup => Err(ResticError {
                fault: ResticFault::UnreadableFiles,
                ..errors.into_error(&self.repository, "some files cannot be read")
            }),
            _ => Err(errors.into_error(&self.repository, &status.to_string())),
        }
    }

    /// Returns true if it has closed its error output, as at its end, or if it is of no use to wait for it.
    pub fn has_ended(&self) -> bool {
        self.errors.is_finished()
    }
}

impl Drop for ResticProcess {
    fn drop(&mut self) {
        // It has an id only until it is reaped, so the group cannot be another's.
        let Some(mut child) = self.child.take() else { return };
        let Some(group) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) else {
            return;
        };
        rustix::process::kill_process_group(group, Signal::INT).ok();
        // The end of its input would complete a snapshot, and a closed output would kill it.
        let (input, output) = (
            self.input.take(),
            rustix::io::fcntl_dupfd_cloexec(self.output.get_ref(), 0),
        );
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                if tokio::time::timeout(INTERRUPT_TIME, child.wait()).await.is_err() {
                    rustix::process::kill_process_group(group, Signal::KILL).ok();
                }
                drop((input, output));
            });
        }
    }
}
