//! `audit export` and `audit verify`: the logs as files, and their check without a cluster.
//!
//! A chain cannot show that its end is missing, so an export lists the head of each log in one more file, and `verify`
//! compares them. That file guards against accidents; against a person only a head that is kept elsewhere does.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write as _};
use std::path::{Path, PathBuf};

use revoada::client::Client;
use revoada_core::Digest;
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_core::text::counted;
use revoada_store::admin::NodeStatus;
use revoada_store::audit::{AuditLogKind, AuditQuery, CHANGES_LOG_FOLDER, FULL_LOG_FILE, log_files, verify_each};
use revoada_system::durable_file::{self, DurableFile, FileReaders};
use serde::Serialize;

use crate::connect::{CommandContext, RespondingNode};
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputDevice, TextStyle, note, paint};

/// The file of an export with the head of each valid log, by the name of its file.
const HEADS_FILE: &str = "heads.json";
const KINDS: [AuditLogKind; 2] = [AuditLogKind::Full, AuditLogKind::Changes];

/// `audit verify -o json` and `audit export -o json`.
#[derive(Default, Serialize)]
struct AuditReport {
    valid: bool,
    logs: Vec<CheckedAuditLog>,
    /// The heads of `--head` that no log contains.
    missing_heads: BTreeSet<Digest>,
    /// The nodes whose logs an export lacks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing_nodes: Vec<String>,
}

#[derive(Serialize)]
struct CheckedAuditLog {
    path: String,
    /// Number of lines before the first problem.
    lines: u64,
    /// The digest of the last of them.
    head: Option<Digest>,
    /// Size of an unfinished last line.
    torn_bytes: u64,
    problem: Option<String>,
}

impl AuditReport {
    /// Verifies the log at `path`, which consists of `files`, and must end in `exported` if there is such a head.
    fn check(&mut self, path: &Path, files: &[PathBuf], exported: Option<Digest>) -> Result<(), CliError> {
        let mut whole: Box<dyn Read> = Box::new(io::empty());
        for file in files {
            let opened = File::open(file).map_err(|error| CliError::unreadable(file, &error))?;
            whole = Box::new(whole.chain(opened));
        }
        let (mut lines, mut head) = (0, None);
        let verified = verify_each(&mut BufReader::new(whole), &mut |digest| {
            (lines, head) = (lines + 1, Some(digest));
            self.missing_heads.remove(&digest);
        });
        let problem = match &verified {
            Err(problem) => Some(ErrorChain(problem).to_string()),
            Ok(_) if exported.is_some() && files.is_empty() => Some("the file is missing".to_owned()),
            Ok(_) if exported.is_some() && exported != head => {
                Some(format!("it does not end in the line that {HEADS_FILE} names"))
            }
            Ok(_) if lines == 0 => Some("it has no valid audit line".to_owned()),
            Ok(_) => None,
        };
        self.logs.push(CheckedAuditLog {
            path: path.display().to_string(),
            lines,
            head,
            torn_bytes: verified.map_or(0, |verified| verified.torn_bytes),
            problem,
        });
        Ok(())
    }

    /// Verifies the logs in the folder of an export, of a node, or of a log of changes.
    fn check_folder(&mut self, folder: &Path) -> Result<(), CliError> {
        let unreadable = |error| CliError::unreadable(folder, &error);
        let mut logs: BTreeMap<String, Option<Digest>> = BTreeMap::new();
        let heads_file = folder.join(HEADS_FILE);
        if heads_file.exists() {
            let heads = fs::read(&heads_file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
            logs = heads.map_err(|error| CliError::unreadable(&heads_file, &error))?;
        }
        for entry in fs::read_dir(folder).map_err(unreadable)? {
            let name = entry.map_err(unreadable)?.file_name().to_string_lossy().into_owned();
            if name == FULL_LOG_FILE || KINDS.iter().any(|kind| name.ends_with(&ending(*kind))) {
                logs.entry(name).or_default();
            }
        }
        let before = self.logs.len();
        for (name, exported) in logs {
            let path = folder.join(name);
            self.check(&path, path.is_file().then(|| path.clone()).as_slice(), exported)?;
        }
        for folder in [folder.to_owned(), folder.join(CHANGES_LOG_FOLDER)] {
            let files = log_files(&folder).map_err(|error| CliError::unreadable(&folder, &error))?;
            if !files.is_empty() {
                self.check(&folder, &files, None)?;
            }
        }
        if self.logs.len() == before && !heads_file.exists() {
            let error = CliError::new(ErrorKind::NotFound, format!("{folder:?} has no audit log"));
            return Err(error.hint("name the folder of `revoada audit export`, or that of a node"));
        }
        Ok(())
    }

    fn conclude(mut self) -> Self {
        self.valid = self.missing_heads.is_empty() && self.logs.iter().all(|log| log.problem.is_none());
        self
    }

    fn render(&self, device: OutputDevice) -> String {
        let invalid = paint("NOT VALID", TextStyle::Bad, device);
        let mut text = String::new();
        for log in &self.logs {
            let (path, lines) = (log.path.escape_debug(), counted(log.lines, "line", "lines"));
            text += &match (&log.problem, log.head) {
                (None, Some(head)) => {
                    let valid = paint("valid", TextStyle::Good, device);
                    let torn = if log.torn_bytes > 0 {
                        " and an unfinished one"
                    } else {
                        ""
                    };
                    format!("{path}: {valid}, {lines}{torn}\n  head {head}\n")
                }
                (problem, _) => {
                    let problem = problem.as_deref().unwrap_or_default().escape_debug();
                    format!("{path}: {invalid}\n  {problem}\n")
                }
            };
        }
        for head in &self.missing_heads {
            text += &format!("{invalid}: no log contains the head\n  {head}\n");
        }
        if text.is_empty() {
            text += "no node has returned a line\n";
        }
        text
    }

    fn print(&self, context: &CommandContext) -> CommandOutcome {
        context.out.value(self, || self.render(context.out.device()))?;
        Ok(match self.valid && !self.missing_nodes.is_empty() {
            true => CommandExit::Unavailable,
            false => CommandExit::of_answer(self.valid),
        })
    }
}

fn ending(kind: AuditLogKind) -> String {
    format!(".{}.log", kind.name())
}

fn report_of(paths: &[PathBuf], heads: &[Digest]) -> Result<AuditReport, CliError> {
    let mut report = AuditReport {
        missing_heads: heads.iter().copied().collect(),
        ..AuditReport::default()
    };
    for path in paths {
        match path.is_dir() {
            true => report.check_folder(path)?,
            false => report.check(path, std::slice::from_ref(path), None)?,
        }
    }
    Ok(report.conclude())
}

pub fn verify(context: &CommandContext, paths: &[PathBuf], heads: &[Digest]) -> CommandOutcome {
    report_of(paths, heads)?.print(context)
}

fn unwritable(path: &Path, error: &io::Error) -> CliError {
    CliError::file(format!("cannot write {path:?}"), error)
}

pub async fn export(context: &CommandContext, folder: &Path) -> CommandOutcome {
    if fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some()) {
        let error = CliError::new(ErrorKind::AlreadyExists, format!("{folder:?} is not empty"));
        return Err(error.hint("name a new folder: an earlier export may have lines that the nodes have deleted"));
    }
    let RespondingNode { client, status } = context.find().await?;
    fs::create_dir_all(folder).map_err(|error| unwritable(folder, &error))?;
    let (mut report, mut heads) = (AuditReport::default(), BTreeMap::new());
    for node in &status.nodes {
        for kind in KINDS {
            let name = file_name(node, kind);
            let path = folder.join(&name);
            match download(&client, node, kind, &path).await? {
                Ok(false) => {}
                Ok(true) => {
                    report.check(&path, std::slice::from_ref(&path), None)?;
                    let valid = report.logs.last().filter(|log| log.problem.is_none());
                    heads.insert(name, valid.and_then(|log| log.head));
                }
                Err(why) => {
                    let (name, why) = (node.name.escape_debug(), why.escape_debug());
                    note(format!("warning: lines of {name} are missing: {why}"));
                    report.missing_nodes.push(node.name.clone());
                    break;
                }
            }
        }
    }
    let path = folder.join(HEADS_FILE);
    let heads = serde_json::to_vec_pretty(&heads).map_err(io::Error::from);
    heads
        .and_then(|heads| durable_file::write(&path, &heads, FileReaders::Owner))
        .map_err(|error| unwritable(&path, &error))?;
    report.conclude().print(context)
}

/// Names the file after the node, or after its key: a member that etcd's flags started can have any name.
fn file_name(node: &NodeStatus, kind: AuditLogKind) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    match node.name.chars().all(is_plain) {
        true => node.name.clone() + &ending(kind),
        false => node.id.to_string() + &ending(kind),
    }
}

/// Saves one log, and returns false if it has no line. The inner error is the reason why the node did not return it.
async fn download(
    client: &Client,
    node: &NodeStatus,
    kind: AuditLogKind,
    path: &Path,
) -> Result<Result<bool, String>, CliError> {
    let unwritable = |error| unwritable(path, &error);
    let file = DurableFile::create(path, FileReaders::Owner).map_err(unwritable)?;
    let mut query = AuditQuery {
        raw: Some(kind),
        ..AuditQuery::default()
    };
    let mut has_lines = false;
    loop {
        let page = match client.audit_page(&node.id.to_string(), &query).await {
            Ok(page) if page.missed => return Ok(Err("it deleted some during the export; run it again".to_owned())),
            Ok(page) => page,
            Err(error) if super::is_refusal(&error) => return Err(error.into()),
            Err(error) => return Ok(Err(crate::node_client::on_one_line(&error))),
        };
        file.file().write_all(page.text.as_bytes()).map_err(unwritable)?;
        (has_lines, query.cursor) = (has_lines || !page.text.is_empty(), Some(page.next));
        if !page.more {
            break;
        }
    }
    if has_lines {
        file.commit().map_err(unwritable)?;
    }
    Ok(Ok(has_lines))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use revoada_store::audit::AuditLog;

    use super::*;
    use crate::output::assert_fits;

    #[test]
    fn a_changed_missing_or_moved_line_is_not_valid_and_a_head_covers_the_last_one() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node-1.full.log");
        (0..3).for_each(|_| drop(AuditLog::open(&path, Arc::new(|| 7)).unwrap()));
        let paths = [folder.path().to_owned()];
        let mut report = report_of(&paths, &[]).unwrap();
        assert_eq!((report.valid, report.logs[0].lines), (true, 3));
        let head = report.logs[0].head.unwrap();
        report.logs[0].path = "logs/node-1.full.log".to_owned();
        assert_fits(&report.render(OutputDevice::PLAIN));

        let text = fs::read_to_string(&path).unwrap();
        let [a, b, c] = text.split_inclusive('\n').collect::<Vec<_>>()[..] else {
            panic!("{text}");
        };
        let is_valid = |lines: &[&str], heads: &[Digest]| {
            fs::write(&path, lines.concat()).unwrap();
            report_of(&paths, heads).unwrap().valid
        };
        assert!(is_valid(&[a, b, c], &[head]) && is_valid(&[a, b], &[]));
        assert!(!is_valid(&[a, &b.replace("open", "shut"), c], &[]));
        assert!(!is_valid(&[a, c], &[]) && !is_valid(&[b, c], &[]) && !is_valid(&[a, c, b], &[]));
        assert!(!is_valid(&[a, b], &[head]) && !is_valid(&[], &[]));
        fs::write(
            folder.path().join(HEADS_FILE),
            format!("{{\"node-1.full.log\": \"{head}\"}}"),
        )
        .unwrap();
        assert!(is_valid(&[a, b, c], &[]) && !is_valid(&[a, b], &[]));
        fs::remove_file(&path).unwrap();
        assert!(!report_of(&paths, &[]).unwrap().valid);
    }
}
