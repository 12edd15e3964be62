//! Reads the join token from stdin, so that it is neither in the list of processes nor in the shell's history.

use std::io::{self, IsTerminal as _, Read as _};
use std::time::Duration;

use revoada::node::joining::JoinToken;
use revoada_core::error::ErrorKind;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::sync::oneshot;

use crate::failure::CliError;
use crate::output::note;

/// The most that is read as a token, in bytes.
const TOKEN_BYTES_MAX: u64 = 64 << 10;
/// Time for a program before this one in a pipe to write the token.
const PIPE_MOMENT: Duration = Duration::from_millis(200);
/// The same for a slow one, such as `ssh`.
const PIPE_WAIT: Duration = Duration::from_secs(5);
/// Time after which a pasted text has ended.
const PASTE_PAUSE: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 100_000_000,
};

type ReadToken = Result<Option<JoinToken>, CliError>;

/// Standard input after a short wait for a token.
pub struct OpenedTokenInput {
    /// Reads a token that arrives later.
    pub input: TokenInput,
    /// The token, if it has arrived.
    pub token: Option<JoinToken>,
}

/// A token that may still arrive on stdin.
pub struct TokenInput(Option<oneshot::Receiver<ReadToken>>);

impl TokenInput {
    /// Begins to read, unless somebody would have to type the token. Returns it too if it is there within a moment.
    pub async fn open() -> Result<OpenedTokenInput, CliError> {
        if io::stdin().is_terminal() {
            return Ok(OpenedTokenInput {
                input: Self(None),
                token: None,
            });
        }
        let (sender, mut receiver) = oneshot::channel();
        // A thread of its own, because an open pipe that nobody writes to blocks for ever.
        std::thread::spawn(move || drop(sender.send(read_all())));
        match tokio::time::timeout(PIPE_MOMENT, &mut receiver).await {
            Ok(read) => Ok(OpenedTokenInput {
                input: Self(None),
                token: read.unwrap_or(Ok(None))?,
            }),
            Err(_) => Ok(OpenedTokenInput {
                input: Self(Some(receiver)),
                token: None,
            }),
        }
    }

    /// Returns a token that arrives within a few seconds. It returns at once unless stdin is a pipe that is still open.
    pub async fn soon(&mut self) -> ReadToken {
        let Some(receiver) = &mut self.0 else { return Ok(None) };
        let Ok(read) = tokio::time::timeout(PIPE_WAIT, receiver).await else {
            return Ok(None);
        };
        self.0 = None;
        read.unwrap_or(Ok(None))
    }

    /// Returns a token that arrives later. Waits for ever if there is none.
    pub async fn late(&mut self) -> Result<JoinToken, CliError> {
        if let Some(receiver) = self.0.take()
            && let Ok(read) = receiver.await
            && let Some(token) = read?
        {
            return Ok(token);
        }
        std::future::pending().await
    }

    /// Waits for the token, and asks for it at a terminal. An empty input is none.
    pub async fn wait(&mut self, question: &str) -> ReadToken {
        if let Some(receiver) = self.0.take() {
            return receiver.await.unwrap_or(Ok(None));
        }
        if !io::stdin().is_terminal() {
            return Ok(None);
        }
        note(question);
        parse(&read_pasted().map_err(|error| unreadable(&error))?)
    }
}

/// Reads what is typed or pasted at a terminal, which returns one line at a time. A mail program may have wrapped the token.
fn read_pasted() -> io::Result<String> {
    let stdin = io::stdin();
    let mut text = String::new();
    loop {
        let read = stdin.read_line(&mut text)?;
        let mut next = [PollFd::new(&stdin, PollFlags::IN)];
        if read == 0 || text.trim().is_empty() || !matches!(poll(&mut next, Some(&PASTE_PAUSE)), Ok(1..)) {
            return Ok(text);
        }
    }
}

fn read_all() -> ReadToken {
    let mut text = String::new();
    let mut limited = io::stdin().lock().take(TOKEN_BYTES_MAX);
    limited.read_to_string(&mut text).map_err(|error| unreadable(&error))?;
    parse(&text)
}

fn unreadable(error: &io::Error) -> CliError {
    CliError::because(ErrorKind::Invalid, "cannot read the join token", error)
}

fn parse(text: &str) -> ReadToken {
    if text.trim().is_empty() {
        return Ok(None);
    }
    let invalid = |error| CliError::because(ErrorKind::Invalid, "the join token cannot be used", &error);
    text.parse().map(Some).map_err(invalid)
}
