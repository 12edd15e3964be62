//! The properties of stdout that text for people adapts to: colour and width.
//!
//! Only a terminal has them. Scripts read pipes and files, so those get the same text everywhere.

use std::io::{self, IsTerminal as _};

use super::wrapping::COLUMNS;

/// The destination of text for people.
#[derive(Debug, Clone, Copy)]
pub struct OutputDevice {
    /// The text may have colour.
    pub has_colour: bool,
    /// The width that tables have to fit; none for a pipe or a file.
    pub columns: Option<usize>,
}

impl OutputDevice {
    /// A pipe or a file.
    pub const PLAIN: Self = Self {
        has_colour: false,
        columns: None,
    };

    /// Inspects stdout. A terminal that reports no size (a serial line, `docker run -t`) has [`COLUMNS`].
    pub fn of_stdout() -> Self {
        if !io::stdout().is_terminal() {
            return Self::PLAIN;
        }
        let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        let reported = rustix::termios::tcgetwinsize(io::stdout()).map_or(0, |size| usize::from(size.ws_col));
        Self {
            has_colour: !plain && !dumb,
            columns: Some(if reported == 0 { COLUMNS } else { reported }),
        }
    }

    /// Returns the same device without a limit on the width.
    #[must_use]
    pub const fn unlimited(self) -> Self {
        Self { columns: None, ..self }
    }

    /// Returns true if `line`, which has no colour, is within the width.
    pub fn fits(self, line: &str) -> bool {
        self.columns.is_none_or(|columns| line.chars().count() <= columns)
    }

    /// A terminal without colour.
    #[cfg(test)]
    pub const fn terminal(columns: usize) -> Self {
        Self {
            has_colour: false,
            columns: Some(columns),
        }
    }
}
