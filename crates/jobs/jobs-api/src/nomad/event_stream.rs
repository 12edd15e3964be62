//! The two streams of events: `/v1/event/stream`, and `/v1/agent/monitor`, which shows them as a log.

use std::convert::Infallible;
use std::fmt::Write as _;
use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use base64::Engine as _;
use revoada_core::access::AccessVerb;
use revoada_core::access::cluster_resource::{NODE_LOGS, NODES};
use revoada_scheduler::{WorkId, WorkState};
use revoada_store::access::CallerStanding;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

use super::event_text::{JOB_TOPICS, NODE_TOPIC};
use crate::call::{NomadAnswer, NomadCall, parse_id};
use crate::events::{EventBatch, KeptEvents, WorkEvent};
use crate::json::{merged, object_of, time_of};
use crate::limits::{EVENT_TOPICS_MAX, EVENTS_PER_LINE_MAX, STREAM_HEARTBEAT};
use crate::permission::NomadPermission;
use crate::query::{ALL_NAMESPACES, NomadQuery};
use crate::read::with_read_headers;
use crate::refusal::{JSON, NomadRefusal, PLAIN_TEXT, response_of};
use crate::streams::{permission_lost, until_lost};

/// Stands for every topic, or every key.
const ANY: &str = "*";

/// The events that a listener wants, and their form.
enum EventSelection {
    Topics {
        /// Pairs of a topic and a key.
        topics: Vec<(String, String)>,
        query: NomadQuery,
    },
    Log {
        node: Option<WorkId>,
        /// The level that the listener asks for shows events, which are `INFO`.
        is_shown: bool,
        is_json: bool,
        /// The lines come without frames.
        is_plain: bool,
    },
}

impl EventSelection {
    fn selects(&self, event: &WorkEvent, standing: &CallerStanding) -> bool {
        let is_selected = match self {
            Self::Log { node, is_shown, .. } => *is_shown && (node.is_none() || *node == event.node()),
            Self::Topics { topics, query } => {
                let has_key = |key: &String| key == ANY || *key == event.key() || event.filter_keys().contains(key);
                let is_wanted =
                    |(topic, key): &(String, String)| [ANY, event.topic()].contains(&&**topic) && has_key(key);
                event.job().is_none_or(|job| query.covers(&job.namespace)) && topics.iter().any(is_wanted)
            }
        };
        let needed = || match event.job() {
            Some(job) => NomadPermission::list_jobs(&job.namespace),
            None => NomadPermission::on_cluster(AccessVerb::Get, NODES),
        };
        is_selected && needed().is_granted(standing)
    }

    fn heartbeat(&self) -> &'static str {
        match self {
            Self::Log { is_plain: true, .. } => "",
            _ => "{}\n",
        }
    }

    fn render(
        &self,
        index: u64,
        events: &[&WorkEvent],
        state: &WorkState,
        standing: &CallerStanding,
        now_ns: u64,
    ) -> String {
        let Self::Log { is_json, is_plain, .. } = *self else {
            let events = events.iter().map(|event| event.render(index, state, standing));
            return format!("{}\n", object! { Index: index, Events: events.collect::<Value>() });
        };
        let lines: String = events.iter().map(|event| log_line(event, now_ns, is_json)).collect();
        match is_plain {
            true => lines,
            false => format!(
                "{}\n",
                object! { Data: base64::engine::general_purpose::STANDARD.encode(lines) }
            ),
        }
    }
}

fn log_line(event: &WorkEvent, now_ns: u64, is_json: bool) -> String {
    let (time, fields) = (time_of(now_ns), event.log_fields());
    if is_json {
        let head = [
            ("@level", "info"),
            ("@module", "jobs"),
            ("@message", event.kind),
            ("@timestamp", &time),
        ];
        let head = object_of(head.map(|(name, text)| (name, text.into())).into());
        return format!("{}\n", merged(head, fields));
    }
    let mut line = format!("{time} [INFO]  jobs: {}:", event.kind);
    for (name, value) in fields.as_object().into_iter().flatten() {
        // Rust's quoting escapes every character that a terminal would act on.
        let _ = match value {
            Value::String(text) => write!(line, " {name}={text:?}"),
            other => write!(line, " {name}={other}"),
        };
    }
    line + "\n"
}

/// A listener's place in the buffer.
struct EventListener {
    call: NomadCall,
    selection: Arc<EventSelection>,
    kept: watch::Receiver<KeptEvents>,
    /// The lowest index that it has not received completely.
    next_index: u64,
    /// The batch that it is receiving, and the number of events of it that are done.
    current: Option<(Arc<EventBatch>, usize)>,
    heartbeat_at: Instant,
}

impl EventListener {
    /// Returns the next chunk; none once it has missed events or this node no longer leads. Clients then ask again.
    async fn next(&mut self) -> Option<String> {
        loop {
            let chunk = if Instant::now() >= self.heartbeat_at {
                self.heartbeat_at = Instant::now() + STREAM_HEARTBEAT;
                self.selection.heartbeat().to_owned()
            } else if let Some((batch, done)) = self.current.take() {
                self.next_line(batch, done).await.ok()?
            } else {
                self.wait_for_batch().await?;
                continue;
            };
            if !chunk.is_empty() {
                return Some(chunk);
            }
        }
    }

    /// Waits until there is a current batch, or a heartbeat is due.
    async fn wait_for_batch(&mut self) -> Option<()> {
        let next_index = self.next_index;
        let has_more = |kept: &KeptEvents| kept.batches.back().is_some_and(|batch| batch.index >= next_index);
        if let Ok(kept) = tokio::time::timeout_at(self.heartbeat_at, self.kept.wait_for(has_more)).await {
            let kept = kept.ok().filter(|kept| kept.dropped_index < next_index)?;
            let batch = &kept.batches[kept.batches.partition_point(|batch| batch.index < next_index)];
            (self.next_index, self.current) = (batch.index + 1, Some((Arc::clone(batch), 0)));
        }
        Some(())
    }

    async fn next_line(&mut self, batch: Arc<EventBatch>, done: usize) -> Result<String, NomadRefusal> {
        let standing = self.call.require_all(&[]).await?;
        let end = batch.events.len().min(done + EVENTS_PER_LINE_MAX);
        self.current = (end < batch.events.len()).then(|| (Arc::clone(&batch), end));
        let (selection, state) = (Arc::clone(&self.selection), self.call.committed());
        let now_ns = self.call.cluster().now_ns();
        let render = move || {
            let events = batch.events[done..end].iter();
            let events: Vec<_> = events.filter(|event| selection.selects(event, &standing)).collect();
            let line = (!events.is_empty()).then(|| selection.render(batch.index, &events, &state, &standing, now_ns));
            Ok(line.unwrap_or_default())
        };
        self.call.server.offload(Box::new(render)).await
    }
}

async fn listen(call: &NomadCall, selection: EventSelection, index: u64, needed: Vec<NomadPermission>) -> NomadAnswer {
    call.require_all(&needed).await?;
    let content_type = if selection.heartbeat().is_empty() {
        PLAIN_TEXT
    } else {
        JSON
    };
    let kept = call.server.events.subscribe();
    let next_index = index.max(kept.borrow().dropped_index + 1);
    let listener = EventListener {
        call: NomadCall {
            server: Arc::clone(&call.server),
            caller: call.caller.clone(),
            query: NomadQuery::default(),
            headers: axum::http::HeaderMap::new(),
            change: None,
        },
        selection: Arc::new(selection),
        kept,
        next_index,
        current: None,
        heartbeat_at: Instant::now(),
    };
    let chunks = futures::stream::unfold(listener, |mut listener| async {
        let chunk = listener.next().await?;
        Some((Ok::<_, Infallible>(chunk), listener))
    });
    let body = until_lost(Body::from_stream(chunks), permission_lost(&call.caller, needed));
    let response = response_of(StatusCode::OK, content_type, body);
    Ok(with_read_headers(response, call.committed().index()))
}

fn parse_topics(query: &NomadQuery) -> Result<Vec<(String, String)>, NomadRefusal> {
    let pairs = query
        .all("topic")
        .map(|text| text.split_once(':').unwrap_or((text, ANY)));
    let mut topics: Vec<_> = pairs.map(|(topic, key)| (topic.to_owned(), key.to_owned())).collect();
    if topics.len() > EVENT_TOPICS_MAX {
        let text = format_args!("Invalid topic query: a stream has at most {EVENT_TOPICS_MAX} topics");
        return Err(NomadRefusal::bad_request(text));
    }
    if topics.is_empty() {
        topics.push((ANY.to_owned(), ANY.to_owned()));
    }
    Ok(topics)
}

pub(crate) async fn stream(call: &mut NomadCall) -> NomadAnswer {
    let (topics, query) = (parse_topics(&call.query)?, call.query.clone());
    let names = |wanted: &[&str]| topics.iter().any(|(topic, _)| wanted.contains(&topic.as_str()));
    let mut needed = Vec::new();
    if names(&[NODE_TOPIC]) {
        needed.push(NomadPermission::on_cluster(AccessVerb::Get, NODES));
    }
    if (names(&JOB_TOPICS) || names(&[ANY])) && query.namespace() != ALL_NAMESPACES {
        needed.push(NomadPermission::list_jobs(query.namespace()));
    }
    let index = query.number("index")?.unwrap_or(0);
    listen(call, EventSelection::Topics { topics, query }, index, needed).await
}

pub(crate) async fn monitor(call: &mut NomadCall) -> NomadAnswer {
    let query = &call.query;
    let is_shown = match &*query.get("log_level").unwrap_or("info").to_ascii_lowercase() {
        "trace" | "debug" | "info" => true,
        "warn" | "error" => false,
        other => return Err(NomadRefusal::bad_request(format_args!("Unknown log level: {other:?}"))),
    };
    let selection = EventSelection::Log {
        node: query.get("node_id").map(|id| parse_id("node", id)).transpose()?,
        is_shown,
        is_json: query.flag("log_json")?,
        is_plain: query.flag("plain")?,
    };
    let needed = vec![NomadPermission::on_cluster(AccessVerb::Get, NODE_LOGS)];
    listen(call, selection, call.committed().index() + 1, needed).await
}
