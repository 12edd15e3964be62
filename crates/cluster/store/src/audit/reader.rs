//! Reads the audit logs in a node's folder, in pages of bounded size and cost.
//!
//! The reader shares nothing with the writer, and takes only whole lines. A cursor holds positions in bytes, so a page costs
//! the same anywhere in a log. Rejected: the number of a line as the cursor, which needs a search for each page.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use revoada_core::access::resource_of_kind;
use serde::{Deserialize, Serialize};

use super::rotation::{file_path, first_lines};
use super::{AuditLine, CHANGES_LOG_FOLDER, FULL_LOG_FILE};
use crate::limits::{AUDIT_LINE_BYTES_MAX, AUDIT_PAGE_BYTES_MAX, AUDIT_SCAN_BYTES_MAX, AUDIT_SEARCH_MARGIN_BYTES};

/// The two logs that a node can have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AuditLogKind {
    /// The log of `audit: true`.
    Full,
    /// The log of changes.
    Changes,
}

impl AuditLogKind {
    /// Returns the name used in every output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Changes => "changes",
        }
    }
}

/// A position in both logs of a node. Clients pass its text back unchanged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AuditCursor {
    full: AuditPosition,
    changes: AuditPosition,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct AuditPosition {
    /// The number of the file's first line; 0 before any file.
    file: u64,
    offset_bytes: u64,
}

impl fmt::Display for AuditCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { full, changes } = self;
        write!(
            f,
            "{}.{}.{}.{}",
            full.file, full.offset_bytes, changes.file, changes.offset_bytes
        )
    }
}

impl From<AuditCursor> for String {
    fn from(cursor: AuditCursor) -> Self {
        cursor.to_string()
    }
}

impl TryFrom<String> for AuditCursor {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let numbers: Result<Vec<u64>, _> = text.split('.').map(str::parse).collect();
        let position = |file, offset_bytes| AuditPosition { file, offset_bytes };
        match numbers.as_deref() {
            Ok(&[full, full_bytes, changes, changes_bytes]) => Ok(Self {
                full: position(full, full_bytes),
                changes: position(changes, changes_bytes),
            }),
            _ => Err("the cursor is not valid: pass the field `next` of the previous page"),
        }
    }
}

/// A request for a page.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditQuery {
    /// The end of the page before; none for the first page.
    pub cursor: Option<AuditCursor>,
    /// Selects the lines of this user.
    pub user: Option<String>,
    /// Selects the lines about this kind, in any case, or about this resource of Kubernetes' RBAC.
    pub kind: Option<String>,
    /// Selects the lines from this time on, in milliseconds since 1970.
    pub since_ms: Option<u64>,
    /// The client's time, if it has computed `since_ms` from a duration: its clock may differ from the node's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_ms: Option<u64>,
    /// Asks for the bytes of this log in place of selected lines.
    pub raw: Option<AuditLogKind>,
}

impl AuditQuery {
    /// Returns the same query by the clock of a node, which shows `now_ms`.
    #[must_use]
    pub fn by_clock(mut self, now_ms: u64) -> Self {
        if let (Some(since_ms), Some(client_ms)) = (self.since_ms, self.client_ms.take()) {
            self.since_ms = Some(now_ms.saturating_sub(client_ms.saturating_sub(since_ms)));
        }
        self
    }

    fn selects(&self, line: &AuditLine) -> bool {
        let is_kind = |wanted: &String| {
            let reference = line.reference.as_deref().unwrap_or_default();
            let with_group = reference.split(' ').next().unwrap_or_default();
            let kind = with_group.split(['.', '/']).next().unwrap_or_default();
            let is_named = |kind: &str| {
                wanted.eq_ignore_ascii_case(kind)
                    || resource_of_kind(wanted) == kind
                    || resource_of_kind(kind).eq_ignore_ascii_case(wanted)
            };
            // Nomad's API records `NomadJob` for the kind that commands call `Job`.
            wanted.eq_ignore_ascii_case(with_group)
                || is_named(kind)
                || kind.strip_prefix("Nomad").is_some_and(is_named)
        };
        self.since_ms.is_none_or(|since_ms| line.time_ms >= since_ms)
            && self.user.as_ref().is_none_or(|user| *user == line.who)
            && self.kind.as_ref().is_none_or(is_kind)
    }
}

/// A part of a node's audit logs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditPage {
    /// The selected lines of both logs, the oldest first. There may be none although more follow.
    pub items: Vec<AuditLine>,
    /// The answer to [`AuditQuery::raw`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
    /// The cursor for the next page, also at the end: it then returns the lines that were added.
    pub next: AuditCursor,
    /// The page ended before the logs did.
    pub more: bool,
    /// Number of lines that are no lines of an audit log, and were skipped.
    pub damaged: u64,
    /// Lines at the cursor were deleted before they were read.
    pub missed: bool,
}

/// Reads the lines of one log in order.
struct AuditLogReader {
    /// The files still to open, the newest first.
    files: Vec<(u64, PathBuf)>,
    open: Option<BufReader<File>>,
    /// The start of `line`.
    position: AuditPosition,
    /// The next line with its line feed, or a part of one that is too long; empty at the end.
    line: Vec<u8>,
    missed: bool,
}

impl AuditLogReader {
    fn open(mut files: Vec<(u64, PathBuf)>, position: AuditPosition) -> io::Result<Self> {
        files.retain(|(file, _)| *file >= position.file);
        files.reverse();
        let mut reader = Self {
            missed: position.offset_bytes > 0 && files.last().is_some_and(|(file, _)| *file != position.file),
            files,
            open: None,
            position,
            line: Vec::new(),
        };
        reader.advance()?;
        Ok(reader)
    }

    fn advance(&mut self) -> io::Result<()> {
        self.position.offset_bytes += self.line.len() as u64;
        loop {
            self.line.clear();
            if let Some(open) = &mut self.open
                && read_line(open, &mut self.line)?
            {
                return Ok(());
            }
            self.line.clear();
            let Some((file, path)) = self.files.pop() else {
                self.open = None;
                return Ok(());
            };
            let mut opened = match File::open(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    self.missed = true;
                    continue;
                }
                opened => opened?,
            };
            let mut offset_bytes = if file == self.position.file {
                self.position.offset_bytes
            } else {
                0
            };
            if offset_bytes > opened.metadata()?.len() {
                (offset_bytes, self.missed) = (0, true);
            }
            opened.seek(SeekFrom::Start(offset_bytes))?;
            (self.open, self.position) = (Some(BufReader::new(opened)), AuditPosition { file, offset_bytes });
        }
    }
}

/// Reads a line, or as much as a line can have. Returns false at the end of the file, which may be an unfinished line.
fn read_line(file: &mut BufReader<File>, line: &mut Vec<u8>) -> io::Result<bool> {
    file.take(AUDIT_LINE_BYTES_MAX as u64 + 1).read_until(b'\n', line)?;
    Ok(line.ends_with(b"\n") || line.len() > AUDIT_LINE_BYTES_MAX)
}

/// Returns the start of a line that comes at least `margin_bytes` before the first one of `since_ms`, by bisection.
pub(super) fn search(path: &Path, since_ms: u64, margin_bytes: u64) -> io::Result<u64> {
    let mut file = BufReader::new(File::open(path)?);
    let (mut before, mut after) = (0, file.get_ref().metadata()?.len());
    let mut line_after = |offset: u64| {
        let mut line = Vec::new();
        file.seek(SeekFrom::Start(offset))?;
        read_line(&mut file, &mut line)?;
        let start = offset + line.len() as u64;
        line.clear();
        read_line(&mut file, &mut line)?;
        io::Result::Ok((start, serde_json::from_slice::<AuditLine>(&line).ok()))
    };
    while after - before > margin_bytes.max(1) {
        let middle = before.midpoint(after);
        match line_after(middle)?.1 {
            Some(line) if line.time_ms < since_ms => before = middle,
            _ => after = middle,
        }
    }
    match before.checked_sub(margin_bytes) {
        None | Some(0) => Ok(0),
        Some(offset) => Ok(line_after(offset)?.0),
    }
}

/// Reads one page of the logs in a node's folder. It blocks.
pub fn read_page(folder: &Path, query: &AuditQuery) -> io::Result<AuditPage> {
    let (full, changes) = (folder.join(FULL_LOG_FILE), folder.join(CHANGES_LOG_FOLDER));
    let mut cursor = query.cursor.unwrap_or_default();
    let (mut full_files, mut changes_files) = (Vec::new(), Vec::new());
    if query.raw != Some(AuditLogKind::Changes) && full.is_file() {
        // The log of changes is small enough to be read whole.
        if let (None, None, Some(since_ms)) = (query.cursor, query.raw, query.since_ms) {
            let offset_bytes = search(&full, since_ms, AUDIT_SEARCH_MARGIN_BYTES)?;
            cursor.full = AuditPosition { file: 1, offset_bytes };
        }
        full_files.push((1, full));
    }
    if query.raw != Some(AuditLogKind::Full) {
        let files = first_lines(&changes)?.into_iter();
        changes_files.extend(files.map(|file| (file, file_path(&changes, file))));
    }
    let mut readers = [
        AuditLogReader::open(full_files, cursor.full)?,
        AuditLogReader::open(changes_files, cursor.changes)?,
    ];
    let parse = |reader: &AuditLogReader| {
        let line = query.raw.is_none().then_some(&reader.line)?;
        serde_json::from_slice::<AuditLine>(line).ok()
    };
    let mut parsed = readers.each_ref().map(parse);
    let (mut page, mut page_bytes, mut scanned_bytes) = (AuditPage::default(), 0, 0);
    loop {
        let unread = (0..readers.len()).filter(|log| !readers[*log].line.is_empty());
        let Some(log) = unread.min_by_key(|log| parsed[*log].as_ref().map(|line| line.time_ms)) else {
            break;
        };
        if page_bytes >= AUDIT_PAGE_BYTES_MAX || scanned_bytes >= AUDIT_SCAN_BYTES_MAX {
            page.more = true;
            break;
        }
        let reader = &mut readers[log];
        scanned_bytes += reader.line.len() as u64;
        match parsed[log].take() {
            Some(line) if query.selects(&line) => {
                page_bytes += reader.line.len();
                page.items.push(line);
            }
            Some(_) => {}
            None if query.raw.is_some() => {
                page_bytes += reader.line.len();
                page.text.push_str(&String::from_utf8_lossy(&reader.line));
            }
            None => page.damaged += 1,
        }
        reader.advance()?;
        parsed[log] = parse(reader);
    }
    page.missed = readers.iter().any(|reader| reader.missed);
    let [full, changes] = readers.map(|reader| reader.position);
    page.next = AuditCursor { full, changes };
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_selects_its_lines_by_every_name_that_commands_use() {
        for (reference, kind, is_selected) in [
            ("Deployment.apps prod/web", "deployment", true),
            ("Deployment.apps prod/web", "Deployment.apps", true),
            ("Deployment.apps prod/web", "deployments", true),
            ("Deployment.apps prod/web", "web", false),
            ("NomadJob default/web", "NomadJob", true),
            ("NomadJob default/web", "Job", true),
            ("NomadJob default/web", "jobs", true),
            ("NomadVariable default/web", "Job", false),
        ] {
            let line = serde_json::json!({
                "sequence": 1, "time_ms": 0, "who": "ada", "verb": "apply", "reference": reference, "outcome": "ok",
                "previous": revoada_core::Digest::default(),
            });
            let query = AuditQuery {
                kind: Some(kind.to_owned()),
                ..AuditQuery::default()
            };
            let line = serde_json::from_value(line).unwrap();
            assert_eq!(query.selects(&line), is_selected, "{kind} in {reference}");
        }
    }
}
