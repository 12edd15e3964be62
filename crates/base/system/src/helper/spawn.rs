//! The node's side of a helper's start.

use std::ffi::OsStr;
use std::io;
use std::process::{Command, ExitStatus, Stdio};

use tokio::process::{ChildStdin, ChildStdout};
use tokio::sync::oneshot;

/// Returns the command of a helper, which inherits no variable, no working directory and no stream of the node.
///
/// The node's variables may hold secrets, and its working directory would keep a file system mounted.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env_clear().current_dir("/");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command
}

/// A helper that this process has started. Dropping this does not stop it.
#[derive(Debug)]
pub struct DetachedChild {
    /// Its input, if that is a pipe.
    pub input: Option<ChildStdin>,
    /// Its output, if that is a pipe.
    pub output: Option<ChildStdout>,
    exit: oneshot::Receiver<ExitStatus>,
    kill: oneshot::Sender<()>,
}

/// Starts a helper that calls [`detach`](super::detach). A task of the caller's runtime reaps it.
///
/// The command is dropped, so that only the helper has the listener that it was given.
///
/// # Errors
/// The program cannot be run.
pub fn spawn_detached(command: Command) -> io::Result<DetachedChild> {
    let mut child = tokio::process::Command::from(command).spawn()?;
    let (input, output) = (child.stdin.take(), child.stdout.take());
    let (exited, exit) = oneshot::channel();
    let (kill, killed) = oneshot::channel::<()>();
    tokio::spawn(async move {
        tokio::select! {
            _ = child.wait() => {}
            Ok(()) = killed => drop(child.start_kill()),
        }
        if let Ok(status) = child.wait().await {
            // Most callers do not ask.
            let _ = exited.send(status);
        }
    });
    Ok(DetachedChild {
        input,
        output,
        exit,
        kill,
    })
}

impl DetachedChild {
    /// Returns its exit status, once; none while it runs.
    pub fn take_exit(&mut self) -> Option<ExitStatus> {
        self.exit.try_recv().ok()
    }

    /// Kills it, and waits for its end.
    pub async fn kill(self) {
        // It may have exited by itself.
        let _ = self.kill.send(());
        let _ = self.exit.await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn shell(script: &str) -> DetachedChild {
        let mut shell = command("/bin/sh");
        shell.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        spawn_detached(shell).unwrap()
    }

    #[tokio::test]
    async fn a_helper_outlives_its_handle_and_inherits_nothing() {
        let mut child = shell(r#"read word; echo "$word $(pwd) ${HOME-none}""#);
        let (mut input, mut output) = child.input.take().zip(child.output.take()).unwrap();
        drop(child);
        tokio::task::yield_now().await;
        input.write_all(b"alive\n").await.unwrap();
        let mut printed = String::new();
        output.read_to_string(&mut printed).await.unwrap();
        assert_eq!(printed, "alive / none\n");
    }

    #[tokio::test]
    async fn a_killed_helper_has_ended() {
        let mut child = shell("read word; echo $word");
        let (_input, mut output) = child.input.take().zip(child.output.take()).unwrap();
        assert_eq!(child.take_exit(), None);
        child.kill().await;
        assert_eq!(output.read(&mut [0]).await.unwrap(), 0);
    }
}
