//! The routes under `/v1/client/fs/`. They show everything in an allocation's folder but its tasks' secrets.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use hyper::StatusCode;
use revoada_core::timestamp::Timestamp;
use revoada_scheduler::TaskPhase;
use rustix::fs::{FileType, Stat};
use serde_json::{Value, json};

use super::AllocationHost;
use super::limits::LISTED_ENTRIES_MAX;
use super::request::{ClientAnswer, ClientQuery, ClientRefusal, JSON, PLAIN_TEXT, json_answer, on_disk, typed_answer};
use super::tail::{FileTail, TailDelivery, TailStart};
use crate::confined::{ConfinedEntry, ConfinedFolder, kind_of};
use crate::task::AllocationContext;

/// The number of bytes from which a file's media type is guessed.
const SNIFFED_BYTES: u64 = 512;

pub(super) async fn answer(
    verb: &str,
    of: Arc<AllocationContext>,
    host: Arc<dyn AllocationHost>,
    query: &ClientQuery,
) -> ClientAnswer {
    let path = || query.required("path", "a file name").map(str::to_owned);
    match verb {
        "ls" => {
            let path = query.text("path").unwrap_or("/").to_owned();
            on_disk(move || list(&of, &path)).await
        }
        "stat" => {
            let path = path()?;
            on_disk(move || stat(&of, &path)).await
        }
        "cat" => read(of, path()?, 0, 0).await,
        "readat" => read(of, path()?, query.bytes("offset")?, query.bytes("limit")?).await,
        "stream" => stream(of, path()?, query).await,
        "logs" => logs(of, host, query).await,
        _ => Err(ClientRefusal::not_found("Invalid method")),
    }
}

/// Returns Nomad's refusal for a failure on a path.
pub(super) fn refusal(path: &str, error: &io::Error) -> ClientRefusal {
    match (error.kind(), error.raw_os_error()) {
        (io::ErrorKind::NotFound, _) => {
            ClientRefusal::not_found(format!("stat {}: no such file or directory", path.escape_debug()))
        }
        (io::ErrorKind::PermissionDenied, None) => ClientRefusal::failed("Path escapes the alloc directory"),
        (io::ErrorKind::IsADirectory, _) => ClientRefusal::invalid(format!("file {path:?} is a directory")),
        _ => ClientRefusal::failed(format!("cannot read {path:?}: {error}")),
    }
}

/// Resolves a path, unless it leads into a task's folder `secrets` or `private`. It blocks.
pub(super) fn visible(of: &AllocationContext, path: &str) -> Result<ConfinedEntry, ClientRefusal> {
    let found = ConfinedFolder::open(&of.folder).and_then(|folder| folder.find(path.as_ref()));
    let entry = found.map_err(|error| refusal(path, &error))?;
    let mut names = entry.path.iter().map(OsStr::to_str);
    match (names.next(), names.next()) {
        (Some(task), Some(Some(folder @ ("secrets" | "private")))) if task != Some("alloc") => {
            let kind = folder.trim_end_matches('s');
            Err(ClientRefusal::failed(format!(
                "Reading {kind} file prohibited: {}",
                path.escape_debug()
            )))
        }
        _ => Ok(entry),
    }
}

/// Opens a regular file that users may see. It blocks.
pub(super) fn open(of: &AllocationContext, path: &str) -> Result<File, ClientRefusal> {
    visible(of, path)?.read().map_err(|error| refusal(path, &error))
}

fn list(of: &AllocationContext, path: &str) -> ClientAnswer {
    let entries = visible(of, path)?
        .list(LISTED_ENTRIES_MAX)
        .map_err(|error| refusal(path, &error))?;
    Ok(json_answer(
        &entries.iter().map(|entry| describe(&entry.name, &entry.stat)).collect(),
    ))
}

fn stat(of: &AllocationContext, path: &str) -> ClientAnswer {
    let entry = visible(of, path)?;
    let name = Path::new(path)
        .file_name()
        .or(of.folder.file_name())
        .unwrap_or_default();
    let mut fields = describe(name, &entry.stat().map_err(|error| refusal(path, &error))?);
    let mut start = Vec::new();
    let is_read = entry
        .read()
        .and_then(|file| file.take(SNIFFED_BYTES).read_to_end(&mut start))
        .is_ok();
    let is_binary = start
        .iter()
        .any(|byte| *byte < b' ' && !b"\t\n\x0c\r\x1b".contains(byte));
    fields["ContentType"] = match (is_read, is_binary) {
        (true, false) if path.ends_with(".json") => JSON,
        (true, false) => PLAIN_TEXT,
        _ => "application/octet-stream",
    }
    .into();
    Ok(json_answer(&fields))
}

fn describe(name: &OsStr, stat: &Stat) -> Value {
    let modified = Duration::new(
        stat.st_mtime.try_into().unwrap_or(0),
        stat.st_mtime_nsec.try_into().unwrap_or(0),
    );
    json!({
        "Name": name.to_string_lossy(), "IsDir": kind_of(stat) == FileType::Directory, "Size": stat.st_size,
        "FileMode": mode_text(stat), "ModTime": Timestamp(modified).rfc3339(),
    })
}

/// Writes a mode as Go's `FileMode` does.
fn mode_text(stat: &Stat) -> String {
    let mut text = String::from(match kind_of(stat) {
        FileType::Directory => "d",
        FileType::Symlink => "L",
        FileType::Fifo => "p",
        FileType::Socket => "S",
        FileType::BlockDevice => "D",
        FileType::CharacterDevice => "Dc",
        _ => "",
    });
    let has = |bit: u32| stat.st_mode >> bit & 1 == 1;
    text.extend(
        [(11, 'u'), (10, 'g'), (9, 't')]
            .iter()
            .filter(|flag| has(flag.0))
            .map(|flag| flag.1),
    );
    if text.is_empty() {
        text.push('-');
    }
    text.extend(
        (0..9)
            .rev()
            .zip("rwxrwxrwx".chars())
            .map(|(bit, letter)| if has(bit) { letter } else { '-' }),
    );
    text
}

/// Answers with a file's bytes from `offset` to its present end, and with at most `limit` of them unless that is 0.
async fn read(of: Arc<AllocationContext>, path: String, offset: u64, limit: u64) -> ClientAnswer {
    // Clients expect the log of Nomad's executor in each task's folder. A supervisor has nothing to write there.
    let is_executor_log = path
        .trim_start_matches('/')
        .split_once('/')
        .is_some_and(|(task, name)| name == "executor.out" && of.group.tasks.iter().any(|spec| spec.name == task));
    let start = TailStart {
        offset,
        from_end: false,
    };
    let body = match on_disk(move || FileTail::of_file(of, path, start)).await {
        Ok(tail) => tail.up_to_present_end(limit).into_body(TailDelivery {
            is_plain: true,
            goes_on: None,
        }),
        Err(refusal) if is_executor_log && refusal.status == StatusCode::NOT_FOUND => Body::empty(),
        Err(refusal) => return Err(refusal),
    };
    Ok(typed_answer(PLAIN_TEXT, body))
}

fn start_of(query: &ClientQuery) -> Result<TailStart, ClientRefusal> {
    let from_end = match query.text("origin") {
        None | Some("start") => false,
        Some("end") => true,
        Some(_) => return Err(ClientRefusal::invalid("origin must be start or end")),
    };
    Ok(TailStart {
        offset: query.bytes("offset")?,
        from_end,
    })
}

async fn stream(of: Arc<AllocationContext>, path: String, query: &ClientQuery) -> ClientAnswer {
    let (start, follows) = (start_of(query)?, query.flag("follow", true)?);
    let tail = on_disk(move || FileTail::of_file(of, path, start))
        .await
        .map_err(|refusal| match refusal.status {
            StatusCode::NOT_FOUND => ClientRefusal::invalid(refusal.text),
            _ => refusal,
        })?;
    let delivery = TailDelivery {
        is_plain: false,
        goes_on: follows.then(|| Box::new(|| true) as _),
    };
    Ok(typed_answer(JSON, tail.into_body(delivery)))
}

async fn logs(of: Arc<AllocationContext>, host: Arc<dyn AllocationHost>, query: &ClientQuery) -> ClientAnswer {
    let task = query.required("task", "task name")?.to_owned();
    let (follows, is_plain) = (query.flag("follow", false)?, query.flag("plain", false)?);
    let kind = query.text("type").filter(|kind| ["stdout", "stderr"].contains(kind));
    let kind = kind.ok_or_else(|| ClientRefusal::invalid("must provide log type (stdout/stderr)"))?;
    let (id, start, stem) = (of.allocation.id, start_of(query)?, format!("{task}.{kind}."));
    match of.group.tasks.iter().find(|spec| spec.name == task) {
        None => return Err(ClientRefusal::invalid(format!("unknown task name {task:?}"))),
        Some(spec) if spec.log_config.disabled => {
            return Err(ClientRefusal::not_found(format!("task {task:?} has its logs disabled")));
        }
        Some(_) => {}
    }
    let tail = on_disk(move || FileTail::of_log(of, stem, start)).await?;
    let has_started = host.task_state(id, &task).is_some_and(|state| state.started_ns != 0);
    let refusal = ClientRefusal::not_found(format!("task {task:?} not started yet. No logs available"));
    let may_write = move || {
        !host.has_ended(id)
            && host
                .task_state(id, &task)
                .is_none_or(|state| state.phase != TaskPhase::Dead)
    };
    if !(has_started || tail.has_file() || follows && may_write()) {
        return Err(refusal);
    }
    let delivery = TailDelivery {
        is_plain,
        goes_on: follows.then(|| Box::new(may_write) as _),
    };
    Ok(typed_answer(
        if is_plain { PLAIN_TEXT } else { JSON },
        tail.into_body(delivery),
    ))
}
