//! Floods of requests, which fill the queues up to their limits.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::executor::SimRuntime;
use bytes::Bytes;
use futures::future::join_all;
use openraft_rt::AsyncRuntime;
use revoada_core::keyspace::{KeyspaceOperation, Txn, TxnOp};

use super::Clients;
use crate::entropy::SeededRng;
use crate::history::{AcknowledgedWrite, AnsweredRead};

/// The fewest and the most simultaneous writes: the larger number is more than a node lets wait.
const WRITES: (u64, u64) = (1_500, 9_000);
/// The fewest and the most simultaneous reads.
const READS: (u64, u64) = (500, 9_000);

impl Clients {
    /// Floods one node with writes and reads, once.
    pub(super) async fn flood(self, mut chance: SeededRng) {
        SimRuntime::sleep(chance.ms(1_000, 12_000)).await;
        let Some((place, running)) = self.somebody(&mut chance) else {
            return;
        };
        self.cluster.floods.fetch_add(1, Ordering::Relaxed);
        self.cluster.trace.say(format_args!("node-{place} is flooded"));
        // The observers check the queues more often from now on.
        SimRuntime::sleep(Duration::from_millis(120)).await;
        let key = Bytes::from_static(b"flood");
        let writes = (0..chance.between(WRITES.0, WRITES.1)).map(|number| {
            let (key, value) = (key.clone(), Bytes::from(format!("w-flood-{number}")));
            let operation = KeyspaceOperation::Txn(Txn::always(vec![TxnOp::put(key.clone(), value.clone())]));
            let (clients, running) = (&self, &running);
            async move {
                let (outcome, span) = clients.ask("flood-put", running, operation).await?;
                Some(AcknowledgedWrite {
                    span,
                    revision: outcome.revision,
                    changes: [(key, Some(value))].into(),
                })
            }
        });
        let reads = (0..chance.between(READS.0, READS.1)).map(|_| self.view("flood-get", &running));
        let (written, read) = futures::join!(join_all(writes), join_all(reads));
        self.cluster.floods.fetch_sub(1, Ordering::Relaxed);
        self.history.add(|records| {
            records.writes.extend(written.into_iter().flatten());
            records
                .reads
                .extend(read.into_iter().flatten().map(|(view, span)| AnsweredRead {
                    span,
                    revision: view.revision(),
                    linearizable: true,
                    seen: [(key.clone(), view.get(&key).map(|version| version.value.clone()))].into(),
                }));
        });
    }
}
