//! The user's terminal: its size, and modes that last as long as a guard.

use std::io::{self, IsTerminal as _};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use serde::Serialize;

use crate::failure::CliError;

/// The size of a terminal, in characters.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct TerminalSize {
    pub height: u16,
    pub width: u16,
}

impl TerminalSize {
    /// Returns the size of the terminal of stdout, or else of stdin; zeros without one.
    pub fn current() -> Self {
        let size = tcgetwinsize(io::stdout()).or_else(|_| tcgetwinsize(io::stdin()));
        size.map_or_else(
            |_| Self::default(),
            |size| Self {
                height: size.ws_row,
                width: size.ws_col,
            },
        )
    }
}

/// A changed mode of stdin's terminal. Dropping it restores the former one, so its owner has to handle the signals that
/// would end the process.
pub struct TerminalMode(Termios);

impl TerminalMode {
    /// Passes every key on as it is, without echo and without signals. Returns none if stdin is no terminal.
    pub fn raw() -> Result<Option<Self>, CliError> {
        Self::change(Termios::make_raw)
    }

    /// Hides what is typed. Returns none if stdin is no terminal.
    pub fn without_echo() -> Result<Option<Self>, CliError> {
        Self::change(|mode| {
            mode.local_modes.remove(LocalModes::ECHO);
            mode.local_modes.insert(LocalModes::ECHONL);
        })
    }

    fn change(change: fn(&mut Termios)) -> Result<Option<Self>, CliError> {
        if !io::stdin().is_terminal() {
            return Ok(None);
        }
        let changed = tcgetattr(io::stdin()).and_then(|former| {
            let mut mode = former.clone();
            change(&mut mode);
            tcsetattr(io::stdin(), OptionalActions::Now, &mode).map(|()| Some(Self(former)))
        });
        changed.map_err(|error| CliError::file("cannot change the mode of the terminal", &error.into()))
    }
}

impl Drop for TerminalMode {
    fn drop(&mut self) {
        // Unread input was not meant for the user's shell, so it is discarded. A terminal that is gone needs no mode.
        let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &self.0);
    }
}
