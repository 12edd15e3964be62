//! The failures of restic. Its exit codes name them only from version 0.17 on, so its messages decide.

use revoada_core::error::ErrorKind;
use revoada_core::text::is_hidden;
use serde_json::Value;

use crate::repository::ResticRepository;

/// The words in the message of every [`ResticFault::Full`]. A node reports a volume's failure only as text.
pub const DESTINATION_FULL: &str = "the destination is full";

/// The most lines of restic's error output that are kept, from its end.
const LINES_KEPT: usize = 12;
/// The most characters of such a line in a message.
const LINE_CHARS_MAX: usize = 400;
/// The words of a full disk or bucket, from Linux, SFTP, MinIO, Ceph and Backblaze.
const FULL: [&str; 6] = [
    "no space left",
    "quota exceeded",
    "quotaexceeded",
    "insufficient storage",
    "minimum free",
    "cap exceeded",
];
/// The words of a repository that was never created.
const ABSENT: [&str; 10] = [
    "no such file",
    "file does not exist",
    "key does not exist",
    "bucket does not exist",
    "repository does not exist",
    "<config/> does not exist",
    "doesn't exist",
    ": 404 ",
    "notfound",
    "object not found",
];

/// The kind of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResticFault {
    /// The program is not installed.
    NotInstalled,
    /// The password does not open the repository.
    WrongPassword,
    /// There is no repository at the address.
    NoRepository,
    /// Another restic holds a lock that excludes this one.
    Locked,
    /// A disk or a bucket is full.
    Full,
    /// A backup could not read some files.
    UnreadableFiles,
    /// Anything else, such as a server that does not answer.
    Other,
}

/// A failure of restic.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub struct ResticError {
    /// Its kind.
    pub fault: ResticFault,
    /// The problem and the remedy, without credentials.
    pub message: String,
}

impl ResticError {
    pub(crate) fn other(message: impl Into<String>) -> Self {
        Self {
            fault: ResticFault::Other,
            message: message.into(),
        }
    }

    /// Classifies it for an API.
    pub const fn kind(&self) -> ErrorKind {
        match self.fault {
            ResticFault::NotInstalled => ErrorKind::Unsupported,
            ResticFault::WrongPassword => ErrorKind::Invalid,
            ResticFault::NoRepository => ErrorKind::NotFound,
            ResticFault::Locked => ErrorKind::Conflict,
            ResticFault::Full => ErrorKind::Exhausted,
            ResticFault::UnreadableFiles | ResticFault::Other => ErrorKind::Unavailable,
        }
    }
}

/// The error output of one process.
#[derive(Debug, Default)]
pub(crate) struct ErrorOutput {
    lines: Vec<String>,
    /// Number of requests to the repository that restic has repeated.
    pub retries: usize,
    /// A write has failed for lack of space. restic would repeat it for minutes.
    pub is_full: bool,
    /// A file could not be read for another reason than that it has vanished.
    pub has_unreadable_files: bool,
    /// The report of a file of the repository that could not be deleted. Some versions exit with 0 after it.
    pub undeleted: Option<String>,
}

fn mentions(text: &str, phrases: &[&str]) -> bool {
    let text = text.to_lowercase();
    phrases.iter().any(|phrase| text.contains(phrase))
}

impl ErrorOutput {
    pub fn add(&mut self, line: &str) {
        let json: Value = serde_json::from_str(line).unwrap_or_default();
        let mut text = json["message"].as_str().unwrap_or(line).to_owned();
        if json["message_type"] == "error" {
            // Before 0.17, the error is Go's structure with the number of the system's error.
            let (item, error) = (json["item"].as_str().unwrap_or_default(), &json["error"]);
            let number = error["Err"].as_i64().and_then(|number| i32::try_from(number).ok());
            let of_system = number.map(|number| std::io::Error::from_raw_os_error(number).to_string());
            let reason = error["message"].as_str().map(str::to_owned).or(of_system);
            let reason = reason.unwrap_or_else(|| "it cannot be read".to_owned());
            self.has_unreadable_files |= !mentions(&reason, &["no such file"]);
            text = format!("{item}: {reason}");
        } else if text.contains("returned error, retrying") {
            self.retries += 1;
            self.is_full |= mentions(&text, &FULL);
        } else if text.contains("unable to remove") && text.contains("from the repository") {
            self.undeleted = Some(text.clone());
        }
        // The frames of Go's stack traces say nothing to a user.
        let is_frame = |line: &str| line.starts_with(['\t', ' ']) || !line.contains(' ');
        self.lines
            .extend(text.lines().filter(|line| !is_frame(line)).map(str::to_owned));
        self.lines.drain(..self.lines.len().saturating_sub(LINES_KEPT));
    }

    /// Returns the error of a process that has failed. `otherwise` is the reason if it has printed none.
    pub fn into_error(self, repository: &ResticRepository, otherwise: &str) -> ResticError {
        let find = |phrases: &[&str]| self.lines.iter().rev().find(|line| mentions(line, phrases));
        let shown = |line: &String| -> String {
            let line = repository.redact(line.trim_start_matches("Fatal: "));
            line.chars().filter(|c| !is_hidden(*c)).take(LINE_CHARS_MAX).collect()
        };
        let location = repository.shown();
        let (fault, message) = if find(&["wrong password or no key"]).is_some() {
            (
                ResticFault::WrongPassword,
                format!("wrong password for the repository {location}"),
            )
        } else if let Some(line) = find(&["is already locked"]) {
            let remedy =
                "if that process has ended, run `restic unlock --remove-all` while no other restic uses the repository";
            (ResticFault::Locked, format!("{}; {remedy}", shown(line)))
        } else if let Some(line) = find(&FULL) {
            (ResticFault::Full, format!("{DESTINATION_FULL}: {}", shown(line)))
        } else if let Some(line) = &self.undeleted {
            (
                ResticFault::Other,
                format!("the repository {location} does not allow deletions: {}", shown(line)),
            )
        } else if let Some(line) = find(&[
            "unable to open config file",
            "unable to open repo",
            "<config/>) returned error",
        ]) {
            match mentions(line, &ABSENT) {
                true => (
                    ResticFault::NoRepository,
                    format!("there is no repository at {location}"),
                ),
                false => (
                    ResticFault::Other,
                    format!("cannot reach the repository {location}: {}", shown(line)),
                ),
            }
        } else if let (Some(line), None) = (
            find(&["returned error, retrying"]),
            find(&["repository contains errors"]),
        ) {
            (
                ResticFault::Other,
                format!("cannot reach the repository {location}: {}", shown(line)),
            )
        } else {
            let last = &self.lines[self.lines.len().saturating_sub(3)..];
            let reason = last.iter().map(shown).reduce(|all, next| format!("{all}; {next}"));
            (
                ResticFault::Other,
                format!("restic failed: {}", reason.as_deref().unwrap_or(otherwise)),
            )
        };
        ResticError { fault, message }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> ErrorOutput {
        let mut output = ErrorOutput::default();
        text.lines().for_each(|line| output.add(line));
        output
    }

    #[test]
    fn the_messages_of_old_and_new_versions_give_the_same_fault() {
        use ResticFault::{Full, Locked, NoRepository, Other, WrongPassword};
        for (text, expected) in [
            ("Fatal: wrong password or no key found", WrongPassword),
            (
                r#"{"message_type":"exit_error","code":12,"message":"Fatal: wrong password or no key found"}"#,
                WrongPassword,
            ),
            (
                "Fatal: unable to open config file: stat /r/config: no such file or directory\nIs there a repository?",
                NoRepository,
            ),
            (
                "Fatal: unable to open config file: Stat: dial tcp 127.0.0.1:1: connect: connection refused",
                Other,
            ),
            (
                "Stat(<config/>) returned error, retrying after 4s: Stat: The specified bucket does not exist",
                NoRepository,
            ),
            (
                "Fatal: unable to open config file: The Access Key Id you provided does not exist in our records.",
                Other,
            ),
            (
                "unable to create lock in backend: repository is already locked exclusively by PID 7 on a",
                Locked,
            ),
            (
                "Save(<data/1f>) returned error, retrying after 1s: write /r/data/1f: no space left on device",
                Full,
            ),
        ] {
            let error = read(text).into_error(&ResticRepository::default(), "");
            assert_eq!(error.fault, expected, "{text}");
        }
    }

    #[test]
    fn a_file_that_stays_in_the_repository_is_a_failure() {
        let line = "unable to remove snapshot/1f from the repository";
        let output = read(&format!(
            "Remove(<snapshot/1f>) returned error, retrying after 1s: 403 Forbidden\n{line}"
        ));
        assert_eq!(output.undeleted.as_deref(), Some(line));
        let message = output.into_error(&ResticRepository::default(), "").message;
        assert!(
            message.ends_with(&format!("does not allow deletions: {line}")),
            "{message}"
        );
    }

    #[test]
    fn a_file_that_vanishes_is_told_from_one_that_cannot_be_read() {
        let is_unreadable = |error: &str| {
            read(&format!(
                r#"{{"message_type":"error","error":{error},"item":"data/a"}}"#
            ))
            .has_unreadable_files
        };
        let errors = [
            r#"{"Op":"lstat","Path":"data/a","Err":2}"#,
            r#"{"message":"lstat data/a: no such file or directory"}"#,
            r#"{"Op":"read","Path":"data/a","Err":5}"#,
        ];
        assert_eq!(errors.map(is_unreadable), [false, false, true]);
    }
}
