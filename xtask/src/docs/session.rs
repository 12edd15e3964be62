//! Runs the commands of one page as a reader would: one after the other in one shell, in an empty folder.
//!
//! One shell for the page, so that `cd`, `export` and `eval` act on the commands behind them. Every process that the
//! page starts inherits a variable of its own, by which it is found at the end, also where it has left the shell's
//! process group as nodes do. Rejected: a container for each page. It would hide what a page leaves behind on a
//! reader's machine.

use std::fs;
use std::io::{BufRead, BufReader, Write as _};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

/// The longest time that one command may take.
const COMMAND_MAX: Duration = Duration::from_secs(180);
/// A command in the background counts as started once it has printed nothing for this long.
const QUIET: Duration = Duration::from_millis(1500);
/// The longest wait for that.
const START_MAX: Duration = Duration::from_secs(20);
/// The longest time that a command in the background may take to end after Ctrl-C.
const END_MAX: Duration = Duration::from_secs(20);
/// The longest time that other processes may take to end after the last command.
const SETTLE_MAX: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(100);

/// Marks the processes of a page.
const MARK: &str = "REVOADA_DOCS_PAGE";
/// Beginnings of variables that would change what commands of a page do.
const FOREIGN: [&str; 8] = [
    "REVOADA_",
    "XDG_CONFIG_HOME",
    "SSH_AUTH_SOCK",
    "ETCD",
    "KUBECONFIG",
    "NOMAD_",
    "RUST_LOG",
    "NO_COLOR",
];

/// The result of one command of a page.
pub struct PageCommandOutcome {
    /// Its exit code, or the reason that it has none.
    pub end: CommandEnd,
    /// Everything that it printed.
    pub output: String,
}

/// A shell in an empty folder. Dropping it kills what the page left running, and removes the folder.
pub struct PageSession {
    shell: Child,
    input: ChildStdin,
    answers: Receiver<String>,
    base: PathBuf,
    commands: usize,
    /// The process groups of commands in the background, with a dash before each.
    background: Vec<String>,
}

/// The end of a command.
#[derive(Debug, PartialEq, Eq)]
pub enum CommandEnd {
    Exit(i32),
    /// It took too long or ended the shell, for this reason; no other command of the page can run.
    Stuck(String),
}

impl PageSession {
    /// Starts the shell below `base`. `binary` is found as `revoada`, and the programs in `peers` by their names.
    pub fn start(base: &Path, binary: &Path, peers: Option<&Path>) -> Result<Self> {
        let failed = || format!("cannot create {}", base.display());
        let [bin, home, page] = ["bin", "home", "page"].map(|name| base.join(name));
        for folder in [&bin, &home, &page] {
            fs::create_dir_all(folder).with_context(failed)?;
        }
        let binary = fs::canonicalize(binary).with_context(|| format!("cannot find {}", binary.display()))?;
        symlink(binary, bin.join("revoada")).with_context(failed)?;
        let path = std::env::var_os("PATH").unwrap_or_default();
        let added = [Some(bin), peers.map(Path::to_owned)].into_iter().flatten();
        let path =
            std::env::join_paths(added.chain(std::env::split_paths(&path))).context("a folder's name has a colon")?;
        // A program that was started in the background ignores Ctrl-C, and so would everything below it.
        let mut command = Command::new("env");
        command.args(["--default-signal=INT,QUIT", "bash"]);
        for (name, _) in std::env::vars_os() {
            if FOREIGN
                .iter()
                .any(|foreign| name.to_string_lossy().starts_with(foreign))
            {
                command.env_remove(name);
            }
        }
        let mut shell = command
            .args(["--noprofile", "--norc"])
            .current_dir(page)
            .env("PATH", path)
            .env("HOME", home)
            // Keeps `deploy` and `apply` away from the machine's own volumes.
            .env("REVOADA_ENGINE", "/bin/false")
            .env(MARK, base)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .context("cannot start bash")?;
        let input = shell.stdin.take().context("the shell has no input")?;
        let lines = BufReader::new(shell.stdout.take().context("the shell has no output")?).lines();
        let (answer, answers) = channel();
        thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| answer.send(line)));
        Ok(Self {
            shell,
            input,
            answers,
            base: base.to_owned(),
            commands: 0,
            background: Vec::new(),
        })
    }

    /// Runs a command to its end.
    pub fn run(&mut self, command: &str) -> Result<PageCommandOutcome> {
        let (call, log) = self.write(command)?;
        let end = match self.ask(&format!("{call}; echo $?"))? {
            Ok(code) => CommandEnd::Exit(code.parse().with_context(|| format!("the shell returned {code:?}"))?),
            Err(RecvTimeoutError::Timeout) => {
                CommandEnd::Stuck(format!("did not exit within {} s", COMMAND_MAX.as_secs()))
            }
            Err(RecvTimeoutError::Disconnected) => CommandEnd::Stuck("exited the shell".to_owned()),
        };
        Ok(PageCommandOutcome {
            end,
            output: read_log(&log),
        })
    }

    /// Starts a command that runs until Ctrl-C, and waits until it has printed what a reader would wait for. Returns its
    /// output if it has exited by then.
    pub fn start_background(&mut self, command: &str) -> Result<Option<String>> {
        let (call, log) = self.write(command)?;
        // Job control gives it a process group, and lets Ctrl-C reach it.
        let group = self.ask(&format!("set -m; {call} & set +m; echo $!"))?;
        let group = format!("-{}", group.context("the shell did not start a command")?);
        let began = Instant::now();
        let (mut printed, mut since) = (0, began);
        while began.elapsed() < START_MAX && since.elapsed() < QUIET {
            thread::sleep(POLL);
            let length = fs::metadata(&log).map_or(0, |file| file.len());
            if length != printed {
                (printed, since) = (length, Instant::now());
            }
        }
        let runs = signal("0", &group)?;
        self.background.push(group);
        Ok((!runs).then(|| read_log(&log)))
    }

    /// Ends the page: Ctrl-C for the commands in the background. Gives the command lines of processes that are still
    /// there after that, which a reader would be left with.
    pub fn end(self) -> Result<Vec<String>> {
        for group in &self.background {
            signal("INT", group)?;
        }
        let began = Instant::now();
        for group in &self.background {
            while began.elapsed() < END_MAX && signal("0", group)? {
                thread::sleep(POLL);
            }
        }
        let (began, own) = (Instant::now(), self.shell.id().to_string());
        loop {
            let mut left = self.processes()?;
            left.retain(|pid| *pid != own);
            if left.is_empty() || began.elapsed() > SETTLE_MAX {
                return Ok(left.iter().map(|pid| command_line(pid)).collect());
            }
            thread::sleep(POLL);
        }
    }

    /// Writes a command into a script. Gives the words by which the shell runs it, and the file that gets its output.
    fn write(&mut self, command: &str) -> Result<(String, PathBuf)> {
        self.commands += 1;
        let [script, log] = ["sh", "log"].map(|end| self.base.join(format!("{}.{end}", self.commands)));
        fs::write(&script, format!("{command}\n")).with_context(|| format!("cannot write {}", script.display()))?;
        let call = format!(". '{}' > '{}' 2>&1 < /dev/null", script.display(), log.display());
        Ok((call, log))
    }

    /// Gives the shell a line, and waits for the line that it answers.
    fn ask(&mut self, line: &str) -> Result<Result<String, RecvTimeoutError>> {
        writeln!(self.input, "{line}").context("cannot send a command to the shell")?;
        Ok(self.answers.recv_timeout(COMMAND_MAX))
    }

    /// The ids of all processes of this page, the shell included.
    fn processes(&self) -> Result<Vec<String>> {
        // A process has no environment for a moment while it starts a program.
        let mut found = self.processes_now()?;
        thread::sleep(POLL);
        found.extend(self.processes_now()?);
        found.sort();
        found.dedup();
        found.retain(|pid| !command_line(pid).is_empty());
        Ok(found)
    }

    fn processes_now(&self) -> Result<Vec<String>> {
        let mark = format!("{MARK}={}", self.base.display());
        let mut found = Vec::new();
        for entry in fs::read_dir("/proc").context("cannot list /proc")? {
            let entry = entry.context("cannot list /proc")?;
            // Those of other users, and those that have just ended, cannot be read.
            let environment = fs::read(entry.path().join("environ")).unwrap_or_default();
            if environment
                .split(|byte| *byte == 0)
                .any(|variable| variable == mark.as_bytes())
            {
                found.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        found.retain(|name| name.bytes().all(|byte| byte.is_ascii_digit()));
        Ok(found)
    }
}

impl Drop for PageSession {
    fn drop(&mut self) {
        // Each round may meet what a process of the last one has just started.
        while let Ok(left) = self.processes()
            && !left.is_empty()
        {
            for pid in &left {
                if let Err(error) = signal("KILL", pid) {
                    eprintln!("warning: cannot stop process {pid}: {error:#}");
                    return;
                }
            }
            thread::sleep(POLL);
        }
        let removed = self.shell.wait().and_then(|_| fs::remove_dir_all(&self.base));
        if let Err(error) = removed {
            eprintln!("warning: cannot remove {}: {error}", self.base.display());
        }
    }
}

/// Sends a signal to a process, or to a group where a dash stands before its id. False if that has ended already.
fn signal(name: &str, target: &str) -> Result<bool> {
    let mut kill = Command::new("kill");
    let status = kill.args(["-s", name, "--", target]).stderr(Stdio::null()).status();
    Ok(status.context("cannot start kill")?.success())
}

fn command_line(pid: &str) -> String {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&line).replace('\0', " ").trim_end().to_owned()
}

fn read_log(log: &Path) -> String {
    String::from_utf8_lossy(&fs::read(log).unwrap_or_default())
        .trim_end()
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(folder: &Path) -> PageSession {
        PageSession::start(&folder.join("page"), Path::new("/bin/true"), None).unwrap()
    }

    #[test]
    fn commands_share_a_shell_and_an_empty_folder() {
        let folder = tempfile::tempdir().unwrap();
        let mut session = session(folder.path());
        let mut run = |command: &str| session.run(command).map(|ran| (ran.end, ran.output)).unwrap();
        assert_eq!(run("revoada && ls -a | wc -l"), (CommandEnd::Exit(0), "2".to_owned()));
        assert_eq!(run("mkdir a && cd a && export B=c").0, CommandEnd::Exit(0));
        assert_eq!(
            run("echo $B; basename $PWD >&2; false"),
            (CommandEnd::Exit(1), "c\na".to_owned())
        );
        assert_eq!(run("exit 3").0, CommandEnd::Stuck("exited the shell".to_owned()));
        assert_eq!(session.end().unwrap(), [""; 0]);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[test]
    fn what_a_page_leaves_running_is_named_and_killed() {
        let folder = tempfile::tempdir().unwrap();
        let mut session = session(folder.path());
        session
            .start_background("trap 'echo bye > ended; exit' INT; echo up; while :; do sleep 0.1; done")
            .unwrap();
        assert_eq!(
            session.run("setsid sleep 77 > /dev/null & sleep 0.1").unwrap().end,
            CommandEnd::Exit(0)
        );
        let page = folder.path().join("page/page/ended");
        let left = session.processes().unwrap();
        assert!(left.len() >= 3, "{left:?}");
        let left_running = thread::scope(|scope| {
            let seen = scope.spawn(|| {
                let began = Instant::now();
                while !page.exists() && began.elapsed() < END_MAX {
                    thread::sleep(Duration::from_millis(5));
                }
                page.exists()
            });
            let left = session.end().unwrap();
            assert!(seen.join().unwrap(), "Ctrl-C did not reach it");
            left
        });
        assert_eq!(left_running, ["sleep 77"]);
        assert!(left.iter().all(|pid| command_line(pid).is_empty()));
    }
}
