//! Reads Nomad's job files, which are HCL2.
//!
//! There are three steps: hcl-rs parses the text; [`evaluate`] computes all expressions and expands `dynamic` blocks; and
//! [`blocks`] gives the result the names and types of the schema. Rejected: the evaluator of hcl-rs, which has no bound on the
//! work that a file can ask for, no line numbers, and no way to leave `${attr.kernel.name}` to the node.

mod blocks;
mod collections;
mod encodings;
mod evaluate;
mod functions;
mod strings;
#[cfg(test)]
mod tests;
mod values;
mod variables;

use hcl::edit::Span;
use hcl::edit::structure::Body;
use revoada_scheduler::limits::JOB_BYTES_MAX;
use serde_json::Value;

use crate::InvalidJob;

/// The stack of the thread that reads a file. The parser and the evaluator recurse, each up to a limit of its own.
const READER_STACK_BYTES: usize = 32 << 20;
/// The most `=` and `:` in a file. The parser's time grows with the square of an object's keys.
const SEPARATORS_MAX: usize = 10_000;

/// The values of a job file's variables.
#[derive(Debug, Clone, Default)]
pub struct JobFileVariables {
    /// The text of variable files.
    pub file: String,
    /// Values from flags, which win.
    pub flags: revoada_scheduler::StringMap,
}

/// A mistake in a job file.
#[derive(Debug)]
struct JobFileFault {
    /// Its offset in the file, once that is known.
    at: Option<usize>,
    message: String,
}

impl JobFileFault {
    fn new(at: Option<usize>, message: String) -> Self {
        Self { at, message }
    }

    fn or_at(self, at: Option<usize>) -> Self {
        Self::new(self.at.or(at), self.message)
    }
}

impl From<String> for JobFileFault {
    fn from(message: String) -> Self {
        Self::new(None, message)
    }
}

type JobFileResult<T> = Result<T, JobFileFault>;

fn offset(syntax: &dyn Span) -> Option<usize> {
    syntax.span().map(|span| span.start)
}

/// Reads a job file in HCL2, and returns the JSON that the `nomad` command would send. It reads no other file.
///
/// A hostile file can keep it busy for some seconds, so an asynchronous caller runs it on a blocking thread.
///
/// # Errors
/// The first mistake in the file, with its line.
pub fn parse_job_file(text: &str, variables: &JobFileVariables) -> Result<Value, InvalidJob> {
    let read = std::thread::scope(|scope| {
        let reader = std::thread::Builder::new().stack_size(READER_STACK_BYTES);
        let reader = reader.spawn_scoped(scope, || read_job_file(text, variables));
        let reader = reader.map_err(|error| format!("cannot start a thread to read the job file: {error}"))?;
        reader
            .join()
            .unwrap_or_else(|_| Err("the job file cannot be read".to_owned()))
    });
    read.map_err(|problem| InvalidJob::of(&problem))
}

fn read_job_file(text: &str, variables: &JobFileVariables) -> Result<Value, String> {
    let text = normalized(text)?;
    let file = parse(&text)?;
    let values = normalized(&variables.file).and_then(|text| parse(&text));
    let values = values.map_err(|problem| format!("variable file: {problem}"))?;
    let job = variables::evaluate_file(&file, &values, &variables.flags).and_then(blocks::job_of_entries);
    job.map_err(|fault| match fault.at {
        Some(at) => {
            let line = 1 + text.bytes().take(at).filter(|&byte| byte == b'\n').count();
            format!("line {line}: {}", fault.message)
        }
        None => fault.message,
    })
}

/// Returns a text within the limits, without the marks of Windows' editors.
fn normalized(text: &str) -> Result<String, String> {
    if text.len() > JOB_BYTES_MAX {
        return Err(format!("the text is longer than {JOB_BYTES_MAX} bytes"));
    }
    if text.bytes().filter(|byte| matches!(byte, b'=' | b':')).count() > SEPARATORS_MAX {
        return Err(format!(
            "the text has more than {SEPARATORS_MAX} of \"=\" and \":\"; download large files as artifacts"
        ));
    }
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n"))
}

fn parse(text: &str) -> Result<Body, String> {
    hcl::edit::parser::parse_body(text).map_err(|error| {
        let at = error.location();
        format!("line {}, column {}: {}", at.line(), at.column(), error.message())
    })
}
