//! The end of a task's log.
//!
//! Each line is named by its file and offset, so the script appends those that it lacks, and keeps the older ones. Rejected:
//! a second stream for each tab, because a browser opens only six connections to a node.

use askama::Template;
use revoada_client::Failure;
use revoada_client::nomad_answers::LogFrame;
use revoada_core::error::ErrorKind;

use crate::calls::nomad_path;
use crate::limits::{LOG_BYTES_MAX, LOG_LINES_MAX};
use crate::paths::JobAddress;
use crate::text::{command, without_colours};
use crate::visit::{PageView, PageVisit, ViewUpdates};

#[derive(Debug, PartialEq, Eq)]
struct TaskLogLine {
    id: String,
    bytes: Vec<u8>,
}

impl TaskLogLine {
    fn text(&self) -> String {
        without_colours(String::from_utf8_lossy(&self.bytes).trim_end_matches(['\n', '\r']))
    }
}

#[derive(Template)]
#[template(path = "log.html")]
struct LogPage<'a> {
    job: &'a JobAddress,
    job_href: String,
    allocation: &'a str,
    is_stderr: bool,
    stdout_href: String,
    stderr_href: String,
    lines: Vec<TaskLogLine>,
}

pub async fn show(visit: &PageVisit) -> Result<PageView, Failure> {
    if !visit.has_quorum() {
        let why = "Logs are forwarded by the leader, and there is no leader. They return once quorum is restored.";
        return Err(Failure::new(ErrorKind::Unavailable, why));
    }
    let query = &visit.request.query;
    let (job, id, task) = (JobAddress::of(query), visit.get("allocation"), visit.get("task"));
    let is_stderr = visit.get("stream") == "stderr";
    let path = nomad_path(&["client", "fs", "logs", id], &job.namespace)
        .parameter("task", Some(task))
        .parameter("type", Some(if is_stderr { "stderr" } else { "stdout" }))
        .parameter("origin", Some("end"))
        .parameter("offset", Some(LOG_BYTES_MAX));
    let frames = visit.request.calls.bytes(&path.build()).await?;
    let page = LogPage {
        job: &job,
        job_href: job.link("/ui/job", &[]),
        allocation: id.get(..8).unwrap_or(id),
        is_stderr,
        stdout_href: query.link_with("/ui/log", "stream", ""),
        stderr_href: query.link_with("/ui/log", "stream", "stderr"),
        lines: lines(&frames),
    };
    let options = [
        ("-n", job.namespace_option()),
        ("--alloc", page.allocation),
        ("--task", task),
    ];
    let command = command("revoada logs -f", &[&format!("job/{}", job.name)], &options);
    PageView::of(&format!("Log of {task}"), &command, ViewUpdates::Log, &page)
}

/// Splits frames into lines. The `Offset` of a frame is that of its end.
fn lines(frames: &[u8]) -> Vec<TaskLogLine> {
    let (mut lines, mut total) = (Vec::<TaskLogLine>::new(), 0);
    for frame in serde_json::Deserializer::from_slice(frames)
        .into_iter::<LogFrame>()
        .map_while(Result::ok)
    {
        let (file, bytes) = (frame.file_number(), frame.data);
        let mut offset = frame.offset.saturating_sub(bytes.len() as u64);
        total += bytes.len();
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            match lines.last_mut().filter(|line| !line.bytes.ends_with(b"\n")) {
                Some(begun) => begun.bytes.extend(part),
                None => lines.push(TaskLogLine {
                    id: format!("line-{file}-{offset}"),
                    bytes: part.to_vec(),
                }),
            }
            offset += part.len() as u64;
        }
    }
    // A full window begins within a line.
    let partial = usize::from(total >= LOG_BYTES_MAX && lines.len() > 1);
    lines.split_off(lines.len().saturating_sub(LOG_LINES_MAX).max(partial))
}

#[cfg(test)]
mod tests {
    use revoada_client::nomad::frame_field;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_line_keeps_its_name_across_frames_and_files() {
        let frame = |file: u8, end: u64, data: &[u8]| {
            json!({"File": format!("alloc/logs/t.stdout.{file}"), "Offset": end, "Data": frame_field(data)}).to_string()
        };
        let frames = [
            frame(0, 108, b"one\r\ntw\xc3"),
            "{}".to_owned(),
            frame(1, 7, b"\xa9\nthree"),
        ]
        .concat();
        let found: Vec<String> = lines(frames.as_bytes())
            .iter()
            .map(|line| format!("{} {}", line.id, line.text()))
            .collect();
        assert_eq!(found, ["line-0-100 one", "line-0-105 twé", "line-1-2 three"]);
    }
}
