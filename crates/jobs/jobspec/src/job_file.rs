//! Reads Nomad's job files, which are HCL2.
//!
//! There are three steps: hcl-rs parses the text; [`evaluate`] computes all expressions and expands `dynamic` blocks; and
//! [`blocks`] gives the result the names and types of the schema. Rejected: the evaluator of hcl-rs, which has no bound on the
//! work that a file can ask for, no line numbers, and no way to leave `${attr.kernel.name}` to the node.

mod blocks;
mod collections;
mod decimal;
mod encodings;
mod evaluate;
mod files;
mod functions;
mod strings;
mod templates;
#[cfg(test)]
mod tests;
mod values;
mod variables;

use hcl::edit::Span;
use hcl::edit::structure::Body;
use hcl::edit::visit_mut::VisitMut as _;
use revoada_scheduler::StringMap;
use revoada_scheduler::limits::JOB_BYTES_MAX;
use serde_json::Value;

use crate::InvalidJob;
pub use files::JobFileFolders;
use templates::TemplateTrimmer;

/// The stack of the thread that reads a file. The parser and the evaluator recurse, each up to a limit of its own.
const READER_STACK_BYTES: usize = 32 << 20;
/// The most `=` and `:` in a file. The parser's time grows with the square of an object's keys.
const SEPARATORS_MAX: usize = 10_000;

/// The inputs of a job file: the values of its variables, of which later ones win, and the files that it may read.
#[derive(Debug, Clone, Default)]
pub struct JobFileVariables {
    /// Values from the environment. The job file need not declare them.
    pub environment: StringMap,
    /// Variable files.
    pub files: Vec<VariableFile>,
    /// Values from flags.
    pub flags: StringMap,
    /// The files for `file()` and its relatives; none refuses those functions.
    pub folders: Option<JobFileFolders>,
}

/// A file with lines `NAME = VALUE`, or with a JSON object.
#[derive(Debug, Clone)]
pub struct VariableFile {
    /// Its name in messages.
    pub name: String,
    /// Its content.
    pub text: String,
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

/// Reads a job file in HCL2, and returns the JSON that the `nomad` command would send.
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
    let job = variables::evaluate_file(&file, variables).and_then(blocks::job_of_entries);
    job.map_err(|fault| match fault.at {
        Some(at) => {
            let line = 1 + text.bytes().take(at).filter(|&byte| byte == b'\n').count();
            format!("line {line}: {}", fault.message)
        }
        None => fault.message,
    })
}

/// Returns a text within the limits, without the marks of Windows' editors, which one from Nomad's API still has.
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
    let mut body = hcl::edit::parser::parse_body(text).map_err(|error| {
        let at = error.location();
        let message = match has_variable_in_label(error.line()) {
            true => {
                "the label of a block cannot contain ${…}; a job takes its name from the attributes `id` and `name`, and \
                 other blocks from the `labels` of a `dynamic` block"
            }
            false => error.message(),
        };
        format!("line {}, column {}: {message}", at.line(), at.column())
    })?;
    TemplateTrimmer(text).visit_body_mut(&mut body);
    Ok(body)
}

/// Returns true for a line such as `job "${var.name}" {`.
fn has_variable_in_label(line: &str) -> bool {
    let mut parts = line.split('"');
    let (kind, label) = (
        parts.next().unwrap_or_default().trim(),
        parts.next().unwrap_or_default(),
    );
    !kind.is_empty() && kind.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') && label.contains("${")
}
