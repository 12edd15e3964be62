//! A command's output on stdout: the result in the requested format, and nothing else.
//!
//! All of stdout passes through [`FormattedOutput`]: it is the one place that knows the format, that writes whole documents,
//! and that notices a reader who went away. Rejected: `println!`, which panics on a closed pipe and on a full disk.

mod device;
mod differences;
mod style;
mod table;
mod wrapping;

use std::io::{self, Write as _};

use clap::ValueEnum;
use revoada_core::error::ErrorKind;
use revoada_core::resource::{ResourceFormat, render_content};
use serde::Serialize;
use serde_json::Value;

pub use device::OutputDevice;
pub use differences::render_differences;
pub use style::{TextStyle, paint};
#[cfg(test)]
pub use table::tests::assert_fits;
pub use table::{TableCell, TextTable};
pub use wrapping::{continuation_lines, hanging_lines, indented_paragraph};

use crate::failure::CliError;
pub use crate::printable::printable;

/// The formats of stdout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Columns for people.
    Table,
    /// JSON: one document, or one per line for streams.
    Json,
    /// YAML.
    Yaml,
    /// HCL 2.
    Hcl,
    /// KIND/NAME, one per line.
    Name,
    /// The unit file of a systemd unit.
    Unit,
    /// The job file of a Nomad job.
    Job,
    /// The table at any width, and for resources who changed each last and when.
    Wide,
}

impl OutputFormat {
    /// The name used on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Table => "table",
            Self::Json => "json",
            Self::Yaml => "yaml",
            Self::Hcl => "hcl",
            Self::Name => "name",
            Self::Unit => "unit",
            Self::Job => "job",
            Self::Wide => "wide",
        }
    }

    /// The format for documents, if it is one.
    pub const fn document(self) -> Option<ResourceFormat> {
        match self {
            Self::Json => Some(ResourceFormat::Json),
            Self::Yaml => Some(ResourceFormat::Yaml),
            Self::Hcl => Some(ResourceFormat::Hcl),
            Self::Table | Self::Name | Self::Unit | Self::Job | Self::Wide => None,
        }
    }
}

/// Stdout in one format.
#[derive(Debug, Clone, Copy)]
pub struct FormattedOutput {
    asked: Option<OutputFormat>,
    device: OutputDevice,
}

impl FormattedOutput {
    /// Stdout, with the format that `-o` names.
    pub fn new(asked: Option<OutputFormat>) -> Self {
        Self {
            asked,
            device: OutputDevice::of_stdout(),
        }
    }

    /// The format that was asked for, or else `otherwise`. A wide table is a table; see [`Self::is_wide`].
    pub fn format(&self, otherwise: OutputFormat) -> OutputFormat {
        match self.asked {
            Some(OutputFormat::Wide) => OutputFormat::Table,
            asked => asked.unwrap_or(otherwise),
        }
    }

    /// Returns true if a table with further columns was requested.
    pub fn is_wide(&self) -> bool {
        self.asked == Some(OutputFormat::Wide)
    }

    /// Returns true if JSON was requested.
    pub fn is_json(&self) -> bool {
        self.asked == Some(OutputFormat::Json)
    }

    /// Returns the colour and width of stdout. A wide table may exceed the terminal.
    pub fn device(&self) -> OutputDevice {
        if self.is_wide() {
            self.device.unlimited()
        } else {
            self.device
        }
    }

    /// Writes `text` as it is.
    pub fn text(&self, text: &str) -> Result<(), CliError> {
        self.bytes(text.as_bytes())
    }

    /// Writes `bytes` as they are.
    pub fn bytes(&self, bytes: &[u8]) -> Result<(), CliError> {
        let mut stdout = io::stdout().lock();
        stdout
            .write_all(bytes)
            .and_then(|()| stdout.flush())
            .map_err(|error| CliError::stdout(&error))
    }

    /// Writes one line.
    pub fn line(&self, line: &str) -> Result<(), CliError> {
        self.text(&format!("{line}\n"))
    }

    /// Writes one JSON document on one line.
    pub fn json(&self, value: &impl Serialize) -> Result<(), CliError> {
        self.json_line(serde_json::to_vec(value))
    }

    fn json_line(&self, json: serde_json::Result<Vec<u8>>) -> Result<(), CliError> {
        let mut text = json.map_err(|error| unwritable(&error))?;
        text.push(b'\n');
        self.bytes(&text)
    }

    /// Writes the result of a command: as JSON or YAML if that was requested, and otherwise as `table`, for people.
    /// A closed pipe is no error here, so that the command still reaches the exit code of its result.
    pub fn value(&self, value: &impl Serialize, table: impl FnOnce() -> String) -> Result<(), CliError> {
        ignore_closed_pipe(self.streamed_value(value, table))
    }

    /// Writes one of an endless series of results, as [`Self::value`] does. A closed pipe ends the series.
    pub fn streamed_value(&self, value: &impl Serialize, table: impl FnOnce() -> String) -> Result<(), CliError> {
        match self.format(OutputFormat::Table) {
            OutputFormat::Table | OutputFormat::Wide => self.text(&table()),
            format => self.json_as(format, serde_json::to_vec(value)),
        }
    }

    /// Writes a serialized result in `format`. YAML is converted from the JSON text, because `to_value` would compile a
    /// second serializer for each type.
    fn json_as(&self, format: OutputFormat, json: serde_json::Result<Vec<u8>>) -> Result<(), CliError> {
        match format {
            OutputFormat::Json => self.json_line(json),
            OutputFormat::Yaml => {
                let value = json.and_then(|json| serde_json::from_slice::<Value>(&json));
                let value = value.map_err(|error| unwritable(&error))?;
                self.bytes(&document(&value, ResourceFormat::Yaml)?)
            }
            other => Err(self.unsupported(other)),
        }
    }

    /// Prints a warning to stderr, unless JSON was requested: programs read an error there.
    pub fn warn(&self, warning: &str) {
        if !self.is_json() {
            note(format!("warning: {warning}"));
        }
    }

    /// Refuses the formats that [`Self::value`] refuses.
    pub fn must_fit_value(&self) -> Result<(), CliError> {
        match self.format(OutputFormat::Table) {
            OutputFormat::Table | OutputFormat::Json | OutputFormat::Yaml => Ok(()),
            other => Err(self.unsupported(other)),
        }
    }

    /// The error for a format that a command does not have.
    pub fn unsupported(&self, format: OutputFormat) -> CliError {
        CliError::invalid(format!("this command does not support -o {}", format.name()))
            .hint("use -o table, json or yaml")
    }
}

/// Drops the error of a write whose reader has closed stdout. That error has the exit code 0, which would hide a failure.
pub fn ignore_closed_pipe(written: Result<(), CliError>) -> Result<(), CliError> {
    written.or_else(|error| if error.is_quiet() { Ok(()) } else { Err(error) })
}

/// `value` in a format of documents, with a line break at its end.
pub fn document(value: &Value, format: ResourceFormat) -> Result<Vec<u8>, CliError> {
    let bytes = render_content(value, format).map_err(|error| {
        CliError::because(
            error.kind(),
            format!("the output cannot be written as {format}"),
            &error,
        )
    })?;
    let mut bytes = Vec::from(bytes);
    if bytes.last() != Some(&b'\n') {
        bytes.push(b'\n');
    }
    Ok(bytes)
}

fn unwritable(error: &serde_json::Error) -> CliError {
    CliError::because(ErrorKind::Invalid, "the response cannot be written as JSON", error)
}

/// Prints a line for people, on stderr.
pub fn note(text: impl AsRef<str>) {
    // A closed stderr is not an error; the command continues.
    let _ = writeln!(io::stderr().lock(), "{}", text.as_ref());
}
