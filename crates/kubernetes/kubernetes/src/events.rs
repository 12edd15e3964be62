//! Events of Kubernetes, which `kubectl describe` shows below their object.
//!
//! The name of an Event is derived from its object, reason and message. So a controller reports the same thing on each
//! pass, and the next leader updates the Event that the former one has created.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use hyper::StatusCode;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::api::{KubernetesClient, KubernetesClientError};

/// Time after which an Event is written again. The API server deletes it after an hour, by default.
pub(super) const REPEATED_AFTER: Duration = Duration::from_secs(600);
/// The longest message, in bytes, as in upstream's `events.k8s.io`.
const MESSAGE_BYTES_MAX: usize = 1_024;

/// The type of an Event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
pub(super) enum EventType {
    /// Something does not work as its object asks.
    Warning,
}

/// Writes Events, and remembers the recent ones.
pub(super) struct EventRecorder {
    api: Arc<KubernetesClient>,
    /// Time of the last write, by the Event's name.
    written: Mutex<BTreeMap<String, Instant>>,
}

impl EventRecorder {
    pub fn new(api: Arc<KubernetesClient>) -> Self {
        Self {
            api,
            written: Mutex::default(),
        }
    }

    /// Records an Event on an object that has its `kind` and `apiVersion`, unless that was done recently. A failure is
    /// only logged; the next call tries again.
    pub async fn record(&self, object: &Value, kind: EventType, reason: &str, message: &str) {
        let event = event(object, kind, reason, message, SystemTime::now());
        let name = event["metadata"]["name"].as_str().unwrap_or_default();
        let is_recent = |at: &Instant| at.elapsed() < REPEATED_AFTER;
        if self.written.lock().get(name).is_some_and(is_recent) {
            return;
        }
        if let Err(error) = self.write(name, &event).await {
            tracing::debug!(%error, reason, "cannot write a Kubernetes Event");
            return;
        }
        let mut written = self.written.lock();
        written.retain(|_, at| is_recent(at));
        written.insert(name.to_owned(), Instant::now());
    }

    async fn write(&self, name: &str, event: &Value) -> Result<(), KubernetesClientError> {
        let namespace = event["metadata"]["namespace"].as_str().unwrap_or_default();
        let path = format!("/api/v1/namespaces/{namespace}/events");
        match self.api.post(&path, event).await {
            Err(error) if error.status() == Some(StatusCode::CONFLICT) => {
                let change = json!({"lastTimestamp": event["lastTimestamp"]});
                self.api.patch(&format!("{path}/{name}"), &change).await.map(drop)
            }
            created => created.map(drop),
        }
    }
}

fn event(object: &Value, kind: EventType, reason: &str, message: &str, now: SystemTime) -> Value {
    let metadata = &object["metadata"];
    let message = &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)];
    let identity = json!([metadata["uid"], metadata["name"], reason, message]);
    let hash = blake3::hash(identity.to_string().as_bytes()).to_hex();
    let now = humantime::format_rfc3339_seconds(now).to_string();
    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {
            "name": format!("revoada.{}", &hash[..24]),
            // Upstream keeps the Events of objects without a namespace there.
            "namespace": metadata["namespace"].as_str().unwrap_or("default"),
        },
        "involvedObject": {
            "apiVersion": object["apiVersion"], "kind": object["kind"],
            "namespace": metadata["namespace"], "name": metadata["name"], "uid": metadata["uid"],
        },
        "type": kind, "reason": reason, "message": message,
        "source": {"component": "revoada"},
        "firstTimestamp": now, "lastTimestamp": now, "count": 1,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_keeps_its_name_while_its_object_and_text_stay_the_same() {
        let metadata = |uid: &str, message: &str, seconds| {
            let object = json!({"kind": "Node", "metadata": {"name": "a", "uid": uid}});
            let now = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            event(&object, EventType::Warning, "Why", message, now)["metadata"].take()
        };
        assert_eq!(metadata("1", "x", 0), metadata("1", "x", 9));
        assert_ne!(metadata("1", "x", 0), metadata("1", "y", 0));
        assert_ne!(metadata("1", "x", 0), metadata("2", "x", 0));
        assert_eq!(metadata("1", &"ä".repeat(999), 0)["namespace"], "default");
    }
}
