//! A copy of a collection of Kubernetes objects, which a list and a watch keep current.
//!
//! A watch continues at the last resource version that it has seen. The collection is listed again when the API server
//! no longer has that version, and after any other failure, because a restore may have replaced the data meanwhile.

use std::collections::BTreeMap;
use std::convert::identity;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt as _;
use revoada_core::go_syntax::query_escape;
use revoada_core::limits;
use revoada_net::backoff::Backoff;
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::api::{KubernetesClient, KubernetesClientError};

/// Time after which the API server ends a watch. One that stays open for longer has lost its connection.
const WATCH_LASTS: Duration = Duration::from_secs(60);
/// The shortest time between two requests, and the longest pause after failures.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// Number of objects in one page of a list. All Pods of a large cluster would exceed the size of an answer.
const PAGE_OBJECTS: usize = 500;

/// Objects by [`key_of`]. Each has its `kind` and `apiVersion`.
pub(super) type Objects = BTreeMap<String, Arc<Value>>;

/// A collection that is followed until this is dropped.
pub(super) struct WatchedObjects {
    objects: watch::Receiver<Option<Arc<Objects>>>,
    _task: JoinSet<()>,
}

impl WatchedObjects {
    /// Starts to follow the collection at `path`, which may have a query with selectors.
    pub fn start(api: Arc<KubernetesClient>, path: &str) -> Self {
        Self::start_trimmed(api, path, identity)
    }

    /// The same, but it keeps only what `trim` returns of each object. That must include its name and its namespace.
    pub fn start_trimmed(api: Arc<KubernetesClient>, path: &str, trim: fn(Value) -> Value) -> Self {
        let (sender, objects) = watch::channel(None);
        let path = path.to_owned();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
            loop {
                if let Err(error) = follow(&api, &path, trim, &sender, &mut backoff).await {
                    tracing::debug!(%error, path, "a watch of Kubernetes objects failed");
                }
                backoff.wait().await;
            }
        });
        Self { objects, _task: task }
    }

    /// Returns the objects; none before the first list. They are old while no API server answers.
    pub fn current(&mut self) -> Option<Arc<Objects>> {
        self.objects.borrow_and_update().clone()
    }

    /// Waits until the objects have changed since the last call of this or of [`Self::current`]. Cancel-safe.
    pub async fn changed(&mut self) {
        if self.objects.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

/// Returns `NAMESPACE/NAME`, or the name of an object without a namespace.
pub(super) fn key_of(object: &Value) -> String {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    match object["metadata"]["namespace"].as_str() {
        Some(namespace) => format!("{namespace}/{name}"),
        None => name.to_owned(),
    }
}

/// Lists a collection and watches it. Returns when it has to be listed again.
async fn follow(
    api: &KubernetesClient,
    path: &str,
    trim: fn(Value) -> Value,
    sender: &watch::Sender<Option<Arc<Objects>>>,
    backoff: &mut Backoff,
) -> Result<(), KubernetesClientError> {
    let silent = |error: &dyn std::fmt::Display| KubernetesClientError::Silent(format!("watch of {path}: {error}"));
    let (join, seconds) = (if path.contains('?') { '&' } else { '?' }, WATCH_LASTS.as_secs());
    let read_page = |query| async move { api.get(&format!("{path}{join}{query}")).await };
    let ListedObjects { objects, mut version } = list_in_pages(read_page, trim).await?;
    sender.send_replace(Some(Arc::new(objects)));
    loop {
        let opened = Instant::now();
        let query = format!("watch=true&allowWatchBookmarks=true&timeoutSeconds={seconds}&resourceVersion={version}");
        let mut body = api.watch(&format!("{path}{join}{query}")).await?;
        let deadline = opened + WATCH_LASTS + limits::KUBERNETES_ANSWER_MAX;
        let mut unread = Vec::new();
        while let Some(frame) = timeout_at(deadline, body.frame())
            .await
            .map_err(|error| silent(&error))?
        {
            let frame = frame.map_err(|error| silent(&error))?;
            unread.extend_from_slice(frame.data_ref().map_or(&[][..], |data| data));
            for mut event in take_events(&mut unread).map_err(|error| silent(&error))? {
                if event["type"] == "ERROR" {
                    return Ok(());
                }
                backoff.reset();
                version = version_of(&event["object"]);
                if let Some(object) = event.get_mut("object") {
                    *object = trim(object.take());
                }
                sender.send_if_modified(|objects| objects.as_mut().is_some_and(|objects| apply(objects, event)));
            }
            if unread.len() > limits::KUBERNETES_ANSWER_BYTES_MAX {
                return Err(silent(&"an event is too large"));
            }
        }
        sleep_until(opened + PAUSE_MIN).await;
    }
}

/// Reads the collection at `path` once, and keeps what `trim` returns of each object.
pub(super) async fn list(
    api: &KubernetesClient,
    path: &str,
    trim: fn(Value) -> Value,
) -> Result<Objects, KubernetesClientError> {
    let read_page = |query| async move { api.get(&format!("{path}?{query}")).await };
    Ok(list_in_pages(read_page, trim).await?.objects)
}

/// A whole collection, and the resource version at which a watch continues.
struct ListedObjects {
    objects: Objects,
    version: String,
}

/// Reads a collection. `read_page` takes the query of one page.
async fn list_in_pages<Page: Future<Output = Result<Value, KubernetesClientError>>>(
    read_page: impl Fn(String) -> Page,
    trim: fn(Value) -> Value,
) -> Result<ListedObjects, KubernetesClientError> {
    let (mut objects, mut token) = (Objects::new(), String::new());
    loop {
        let page = read_page(format!("limit={PAGE_OBJECTS}&continue={token}")).await?;
        let version = version_of(&page);
        token = query_escape(page["metadata"]["continue"].as_str().unwrap_or_default());
        objects.extend(listed(page, trim));
        if token.is_empty() {
            return Ok(ListedObjects { objects, version });
        }
    }
}

fn version_of(object: &Value) -> String {
    let version = object["metadata"]["resourceVersion"].as_str();
    version.unwrap_or_default().to_owned()
}

/// Returns the objects of a list. Its items lack the type, which the list has.
fn listed(mut list: Value, trim: fn(Value) -> Value) -> Objects {
    let items = list.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take);
    let kind = list["kind"].as_str().and_then(|kind| kind.strip_suffix("List"));
    let objects = items.into_iter().flatten().filter(Value::is_object).map(|mut object| {
        object["kind"] = kind.into();
        object["apiVersion"] = list["apiVersion"].clone();
        (key_of(&object), Arc::new(trim(object)))
    });
    objects.collect()
}

/// Removes the complete lines from a buffer, and parses them.
fn take_events(unread: &mut Vec<u8>) -> serde_json::Result<Vec<Value>> {
    let complete = unread.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    let events = serde_json::Deserializer::from_slice(&unread[..complete]).into_iter();
    let events = events.collect();
    unread.drain(..complete);
    events
}

/// Applies an event of a watch. Returns true if it is a change.
fn apply(objects: &mut Arc<Objects>, mut event: Value) -> bool {
    let object = event.get_mut("object").map(Value::take).unwrap_or_default();
    match event["type"].as_str() {
        Some("ADDED" | "MODIFIED") => drop(Arc::make_mut(objects).insert(key_of(&object), Arc::new(object))),
        Some("DELETED") => drop(Arc::make_mut(objects).remove(&key_of(&object))),
        _ => return false,
    }
    true
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn listed_objects_get_their_type() {
        let item = json!({"metadata": {"name": "a", "namespace": "n"}});
        let objects = listed(
            json!({"kind": "ServiceList", "apiVersion": "v1", "items": [item]}),
            identity,
        );
        let expected = json!({"kind": "Service", "apiVersion": "v1", "metadata": {"name": "a", "namespace": "n"}});
        assert_eq!(*objects["n/a"], expected);
        assert!(listed(json!({"items": null}), identity).is_empty());
    }

    #[tokio::test]
    async fn a_list_has_the_objects_of_all_pages() {
        let read_page = |query: String| async move {
            let (name, token) = match query.as_str() {
                "limit=500&continue=" => ("a", json!("x&y")),
                "limit=500&continue=x%26y" => ("b", Value::Null),
                other => panic!("unexpected query {other}"),
            };
            let metadata = json!({"resourceVersion": "7", "continue": token});
            Ok(json!({"metadata": metadata, "items": [{"metadata": {"name": name}}]}))
        };
        let list = list_in_pages(read_page, identity).await.unwrap();
        assert_eq!(list.objects.keys().collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(list.version, "7");
    }

    #[test]
    fn events_are_applied_wherever_the_stream_is_cut() {
        let event = |kind, name| format!("{}\n", json!({"type": kind, "object": {"metadata": {"name": name}}}));
        let stream = [("ADDED", "a"), ("ADDED", "b"), ("BOOKMARK", ""), ("DELETED", "a")];
        let stream = stream.map(|(kind, name)| event(kind, name)).concat();
        for piece_bytes in [1, 7, stream.len()] {
            let (mut objects, mut unread, mut changes) = (Arc::default(), Vec::new(), Vec::new());
            for piece in stream.as_bytes().chunks(piece_bytes) {
                unread.extend_from_slice(piece);
                let events = take_events(&mut unread).unwrap();
                changes.extend(events.into_iter().map(|event| apply(&mut objects, event)));
            }
            assert_eq!(changes, [true, true, false, true]);
            assert_eq!(objects.keys().collect::<Vec<_>>(), ["b"]);
        }
    }
}
