//! A client of the etcd API that puts one new key after the other, whichever node answers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::etcd_client::EtcdClient;
use crate::support::{EtcdEndpoint, POLL_INTERVAL, counted};

/// Time limit for one put, after which its outcome counts as unknown.
const PUT_TIMEOUT: Duration = Duration::from_secs(6);

/// See the module.
pub struct EtcdWriter {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
    writer: JoinHandle<BTreeMap<String, i64>>,
}

impl EtcdWriter {
    pub fn start(endpoints: Vec<EtcdEndpoint>) -> Self {
        let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let writer = tokio::spawn(write(endpoints, stop.clone(), acknowledged.clone()));
        Self {
            stop,
            acknowledged,
            writer,
        }
    }

    /// Waits until so many more puts than now were acknowledged.
    pub async fn more(&self, count: usize) {
        counted(|| self.acknowledged.load(Ordering::SeqCst), count).await;
    }

    /// Stops, and returns every acknowledged key with its revision. The value of a key is the key.
    pub async fn stop(self) -> BTreeMap<String, i64> {
        self.stop.store(true, Ordering::SeqCst);
        self.writer.await.unwrap()
    }
}

async fn write(
    endpoints: Vec<EtcdEndpoint>,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
) -> BTreeMap<String, i64> {
    let (mut keys, mut newest) = (BTreeMap::new(), 0);
    let mut client = None;
    for number in 0_usize.. {
        if stop.load(Ordering::SeqCst) {
            break;
        }
        let endpoint = &endpoints[number % endpoints.len()];
        let connected = match client.take() {
            Some(connected) => connected,
            None => match EtcdClient::try_connect(endpoint).await {
                Ok(connected) => connected,
                Err(_) => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    continue;
                }
            },
        };
        // A key is used once: the outcome of a put that was not acknowledged does not matter.
        let key = format!("/written/{number}");
        if let Ok(Ok(revision)) = timeout(PUT_TIMEOUT, connected.put(&key, &key, 0)).await {
            assert!(revision > newest, "{key} has revision {revision}, after {newest}");
            newest = revision;
            keys.insert(key, revision);
            acknowledged.fetch_add(1, Ordering::SeqCst);
            client = Some(connected);
        }
    }
    keys
}
