//! The requests of clients and operators during a simulation: writes, conditions, transactions, reads, lists, watches,
//! leases, restores; resources through the store's trait, floods, and role changes.

mod flood;
mod operators;
mod resources;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::executor::{SimInstant, SimRuntime};
use bytes::Bytes;
use futures::StreamExt;
use openraft_rt::{AsyncRuntime, Instant as _};
use revoada_core::keyspace::{
    Compare, CompareRelation, CompareTarget, KeyRange, KeyspaceOperation, KeyspaceRestore, KeyspaceView, NO_LEASE,
    OpResult, OperationAnswer, RangeQuery, Txn, TxnOp,
};
use revoada_mesh::runtime::Runtime;
use revoada_store::{Consistency, KeyEvents, Keyspace, KeyspaceError, watch_keys};

use crate::cluster::{SimCluster, SimNode};
use crate::entropy::SeededRng;
use crate::history::{
    AcknowledgedWrite, AnsweredRead, CallSpan, FailedCondition, ObservedRevision, SharedClientRecords, WatchRecord,
};
use crate::pace::ClusterPace;
use crate::runtime::SimNodeRuntime;
use crate::wire::MachineIndex;

/// The longest time that a client waits for an answer.
const PATIENCE: Duration = Duration::from_secs(12);
/// Time that a watch has at the end to deliver everything that its node has.
const LAST_EVENTS: Duration = Duration::from_secs(1);
/// Prefix of the keys that all clients write.
const PREFIX: &str = "k";
/// Number of these keys.
const KEYS: u64 = 7;
/// With more nodes than this, most neither vote nor replicate, and let readers wait until they refuse: clients that
/// chose any node would do almost nothing else.
const CROWD: usize = 10;
/// Requests per thousand that go to any node of such a cluster; all others go to nodes that replicate.
const ASKED_AT_RANDOM_PERMILLE: u64 = 100;

/// State that all clients share.
#[derive(Clone)]
pub struct Clients {
    /// The cluster.
    pub cluster: Arc<SimCluster>,
    /// The record of their requests and answers.
    pub history: Arc<SharedClientRecords>,
    /// Stops the clients when set.
    pub stop: Arc<AtomicBool>,
    /// Number of clients that wait for an answer, or watch.
    pub waiting: Arc<AtomicUsize>,
    /// Stops the operators' role changes when set.
    pub hands_off: Arc<AtomicBool>,
}

/// Returns the time since the beginning, as the records have it.
fn now() -> Duration {
    SimInstant::now().elapsed_since_start()
}

fn key(number: u64) -> Bytes {
    Bytes::from(format!("{PREFIX}{number}"))
}

/// Returns the keys and values that a client's write sets; no other write has the same values.
fn values_of(operation: &KeyspaceOperation) -> Vec<(Bytes, Bytes)> {
    let KeyspaceOperation::Txn(txn) = operation else {
        return Vec::new();
    };
    let put = |op: &TxnOp| match op {
        TxnOp::Put { key, value, .. } if value.starts_with(b"w") => Some((key.clone(), value.clone())),
        _ => None,
    };
    txn.then.iter().filter_map(put).collect()
}

impl Clients {
    /// Starts all clients; they run until they are stopped.
    pub fn start(&self) {
        let seed = self.cluster.seed;
        let spawn =
            |name: String, client: fn(Self, usize, SeededRng) -> futures::future::BoxFuture<'static, ()>, number| {
                let chance = SeededRng::of(seed, &name);
                SimNodeRuntime::detach(client(self.clone(), number, chance));
            };
        for number in 0..4 {
            spawn(
                format!("writer {number}"),
                |clients, number, chance| Box::pin(clients.write(number, chance)),
                number,
            );
        }
        for number in 0..2 {
            spawn(
                format!("watcher {number}"),
                |clients, number, chance| Box::pin(clients.watch(number, chance)),
                number,
            );
        }
        spawn(
            "lister".to_owned(),
            |clients, _, chance| Box::pin(clients.list(chance)),
            0,
        );
        spawn(
            "looker".to_owned(),
            |clients, _, chance| Box::pin(clients.look(chance)),
            0,
        );
        spawn(
            "lessee".to_owned(),
            |clients, _, chance| Box::pin(clients.lease(chance)),
            0,
        );
        spawn(
            "restorer".to_owned(),
            |clients, _, chance| Box::pin(clients.restore(chance)),
            0,
        );
        spawn(
            "keeper".to_owned(),
            |clients, _, chance| Box::pin(clients.keep(chance)),
            0,
        );
        // A flood costs as much as everything else in a slow cluster.
        let floods = if self.cluster.pace == ClusterPace::PRESCRIBED {
            100
        } else {
            5
        };
        if SeededRng::of(seed, "floods").permille(floods) {
            spawn(
                "flooder".to_owned(),
                |clients, _, chance| Box::pin(clients.flood(chance)),
                0,
            );
        }
        if SeededRng::of(seed, "operators").permille(400) {
            spawn(
                "operator".to_owned(),
                |clients, _, chance| Box::pin(clients.operate(chance)),
                0,
            );
        }
    }

    /// Waits for a drawn time, which is longer in a slow cluster, or until a fault is about to happen.
    async fn pause(&self, chance: &mut SeededRng, low_ms: u64, high_ms: u64) {
        let pause = self.cluster.pace.stretched(chance.ms(low_ms, high_ms));
        // Both outcomes end the pause.
        let _ = SimRuntime::timeout(pause, self.cluster.omen.notified()).await;
    }

    fn goes_on(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    /// Returns true once operators change nothing any more.
    pub(crate) fn has_hands_off(&self) -> bool {
        self.hands_off.load(Ordering::Relaxed)
    }

    /// Waits for the answer to an operator's request, for as long as clients wait.
    pub(crate) async fn within<T: Send>(&self, answer: impl Future<Output = T> + Send) -> Option<T> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let answer = SimRuntime::timeout(PATIENCE, answer).await;
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        answer.ok()
    }

    /// Draws a running node.
    pub(crate) fn somebody(&self, chance: &mut SeededRng) -> Option<(MachineIndex, SimNode)> {
        let mut running: Vec<_> = self.cluster.all_running().into_iter().collect();
        if running.len() > CROWD && !chance.permille(ASKED_AT_RANDOM_PERMILLE) {
            let replicates = |running: &SimNode| !running.consensus().view().voters.is_empty();
            let any = running.iter().any(|(_, running)| replicates(running));
            running.retain(|(_, running)| !any || replicates(running));
        }
        (!running.is_empty()).then(|| chance.pick(&running).clone())
    }

    /// Executes an operation, and returns the outcome with its times if there was an answer.
    async fn ask(
        &self,
        kind: &str,
        running: &SimNode,
        operation: KeyspaceOperation,
    ) -> Option<(revoada_core::keyspace::KeyspaceOutcome, CallSpan)> {
        if !self.goes_on() {
            return None;
        }
        let called = now();
        let values = values_of(&operation);
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let answer = SimRuntime::timeout(PATIENCE, running.keyspace.execute(operation)).await;
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        let span = CallSpan {
            called,
            returned: now(),
        };
        match answer {
            Ok(Ok(outcome)) => {
                self.history.count(kind);
                Some((outcome, span))
            }
            Ok(Err(KeyspaceError::OutcomeUnknown { .. })) | Err(_) => {
                self.history.count(&format!("{kind}-unknown"));
                None
            }
            Ok(Err(_)) => {
                self.history.count(&format!("{kind}-refused"));
                self.history.add(|records| records.refused.extend(values));
                None
            }
        }
    }

    async fn view(&self, kind: &str, running: &SimNode) -> Option<(KeyspaceView, CallSpan)> {
        if !self.goes_on() {
            return None;
        }
        let called = now();
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let answer = SimRuntime::timeout(PATIENCE, running.keyspace.view(Consistency::Linearizable)).await;
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        let span = CallSpan {
            called,
            returned: now(),
        };
        match answer {
            Ok(Ok(view)) => {
                self.history.count(kind);
                Some((view, span))
            }
            _ => {
                self.history.count(&format!("{kind}-refused"));
                None
            }
        }
    }

    async fn write(self, number: usize, mut chance: SeededRng) {
        let mut known: BTreeMap<Bytes, Bytes> = BTreeMap::new();
        let mut values = 0;
        while self.goes_on() {
            self.pause(&mut chance, 10, 250).await;
            let Some((_, running)) = self.somebody(&mut chance) else {
                continue;
            };
            let target = key(chance.below(KEYS));
            values += 1;
            let value = Bytes::from(format!("w{number}-{values}"));
            match chance.below(100) {
                0..45 => self.put(&running, &[(target, value)], &mut known).await,
                45..55 => {
                    let other = key(chance.below(KEYS));
                    let pair: BTreeMap<_, _> = [(target, value.clone()), (other, value)].into();
                    let pair: Vec<_> = pair.into_iter().collect();
                    self.put(&running, &pair, &mut known).await;
                }
                55..72 => {
                    let mut targets = BTreeSet::from([target]);
                    if chance.permille(300) {
                        targets.insert(key(chance.below(KEYS)));
                    }
                    self.compare(&running, targets, value, &mut known).await;
                }
                72..80 => self.delete(&running, target).await,
                _ => {
                    let Some((view, span)) = self.view("get", &running).await else {
                        continue;
                    };
                    let seen = look(&view, [target.clone(), key(chance.below(KEYS))]);
                    if let Some(Some(value)) = seen.get(&target) {
                        known.insert(target, value.clone());
                    }
                    let read = AnsweredRead {
                        span,
                        revision: view.revision(),
                        linearizable: true,
                        seen,
                    };
                    self.history.add(|records| records.reads.push(read));
                }
            }
        }
    }

    /// Writes to one node without a pause, for this time or until the node does not answer.
    pub async fn hurry(self, running: SimNode, number: usize, lasts: Duration) {
        let end = now() + lasts;
        let mut values = 0;
        let mut known = BTreeMap::new();
        while self.goes_on() && now() < end {
            values += 1;
            let value = Bytes::from(format!("h{number}-{values}"));
            self.put(&running, &[(Bytes::from_static(b"hurry"), value.clone())], &mut known)
                .await;
            // Refused or unknown: an immediate retry may be refused at once again, and virtual time would not advance.
            if known.get(b"hurry".as_slice()) != Some(&value) {
                return;
            }
        }
    }

    async fn put(&self, running: &SimNode, pairs: &[(Bytes, Bytes)], known: &mut BTreeMap<Bytes, Bytes>) {
        let kind = if pairs.len() > 1 { "txn" } else { "put" };
        let ops = pairs.iter().map(|(key, value)| TxnOp::put(key.clone(), value.clone()));
        let operation = KeyspaceOperation::Txn(Txn::always(ops.collect()));
        let Some((outcome, span)) = self.ask(kind, running, operation).await else {
            return;
        };
        let changes = pairs.iter().map(|(key, value)| (key.clone(), Some(value.clone())));
        let write = AcknowledgedWrite {
            span,
            revision: outcome.revision,
            changes: changes.collect(),
        };
        self.history.add(|records| records.writes.push(write));
        known.extend(pairs.iter().cloned());
    }

    /// Sets keys if all of them have the values that were last seen, and reads them otherwise.
    async fn compare(
        &self,
        running: &SimNode,
        targets: BTreeSet<Bytes>,
        value: Bytes,
        known: &mut BTreeMap<Bytes, Bytes>,
    ) {
        let expected = |key: &Bytes| known.get(key).cloned().unwrap_or_default();
        let expected: BTreeMap<Bytes, Bytes> = targets.iter().map(|key| (key.clone(), expected(key))).collect();
        let holds = |(key, expected): (&Bytes, &Bytes)| Compare {
            range: KeyRange::One(key.clone()),
            target: CompareTarget::Value(expected.clone()),
            relation: CompareRelation::Equal,
        };
        let read = |key: &Bytes| TxnOp::Range(RangeQuery::of(KeyRange::One(key.clone())));
        let txn = Txn {
            compares: expected.iter().map(holds).collect(),
            then: targets
                .iter()
                .map(|key| TxnOp::put(key.clone(), value.clone()))
                .collect(),
            otherwise: targets.iter().map(read).collect(),
        };
        let kind = if targets.len() > 1 {
            "compare-and-set-all"
        } else {
            "compare-and-set"
        };
        let Some((outcome, span)) = self.ask(kind, running, KeyspaceOperation::Txn(txn)).await else {
            return;
        };
        let OperationAnswer::Txn(answer) = outcome.answer else {
            return;
        };
        if answer.succeeded {
            known.extend(targets.iter().map(|key| (key.clone(), value.clone())));
            let write = AcknowledgedWrite {
                span,
                revision: outcome.revision,
                changes: targets.into_iter().map(|key| (key, Some(value.clone()))).collect(),
            };
            self.history.add(|records| records.writes.push(write));
            return;
        }
        let seen: BTreeMap<Bytes, Option<Bytes>> = targets
            .into_iter()
            .zip(answer.results)
            .filter_map(|(key, result)| match result {
                OpResult::Range(read) => Some((key, read.entries.into_iter().next().map(|entry| entry.version.value))),
                _ => None,
            })
            .collect();
        // One of them had another value. If all were as expected, the first one is recorded, so that the oracle of
        // linearizability finds the contradiction.
        let other = expected
            .iter()
            .find(|(key, expected)| seen.get(*key) != Some(&Some((*expected).clone())));
        let mismatch = other
            .or_else(|| expected.iter().next())
            .map(|(key, expected)| FailedCondition {
                span,
                revision: outcome.revision,
                key: key.clone(),
                expected: expected.clone(),
            });
        for (key, value) in &seen {
            match value {
                Some(value) => known.insert(key.clone(), value.clone()),
                None => known.remove(key),
            };
        }
        let read = AnsweredRead {
            span,
            revision: outcome.revision,
            linearizable: true,
            seen,
        };
        self.history.add(|records| {
            records.mismatches.extend(mismatch);
            records.reads.push(read);
        });
    }

    async fn delete(&self, running: &SimNode, key: Bytes) {
        let operation = KeyspaceOperation::Txn(Txn::always(vec![TxnOp::delete(KeyRange::One(key.clone()))]));
        let Some((outcome, span)) = self.ask("delete", running, operation).await else {
            return;
        };
        let (revision, changed) = (outcome.revision, outcome.changed);
        self.history.add(|records| {
            if changed {
                records.writes.push(AcknowledgedWrite {
                    span,
                    revision,
                    changes: [(key, None)].into(),
                });
            } else {
                records.reads.push(AnsweredRead {
                    span,
                    revision,
                    linearizable: true,
                    seen: [(key, None)].into(),
                });
            }
        });
    }

    /// Lists in pages, each from another node, all at the revision of the first.
    async fn list(self, mut chance: SeededRng) {
        while self.goes_on() {
            self.pause(&mut chance, 100, 900).await;
            let Some((_, running)) = self.somebody(&mut chance) else {
                continue;
            };
            let Some((first, span)) = self.view("list", &running).await else {
                continue;
            };
            let revision = first.revision();
            let mut seen: BTreeMap<Bytes, Option<Bytes>> = (0..KEYS).map(|number| (key(number), None)).collect();
            let (mut view, mut after) = (first, None);
            let whole = loop {
                let query = RangeQuery {
                    revision: Some(revision),
                    limit: 2,
                    after: after.clone(),
                    ..RangeQuery::of(KeyRange::Prefix(Bytes::from_static(PREFIX.as_bytes())))
                };
                // Compacted meanwhile: the client would start again.
                let Ok(page) = view.range(&query) else { break false };
                after = page.entries.last().map(|entry| entry.key.clone());
                for entry in page.entries {
                    seen.insert(entry.key, Some(entry.version.value));
                }
                if !page.more {
                    break true;
                }
                self.pause(&mut chance, 1, 60).await;
                let Some((_, next)) = self.somebody(&mut chance) else {
                    break false;
                };
                let Some((next, _)) = self.view("list-page", &next).await else {
                    break false;
                };
                view = next;
            };
            if whole {
                let read = AnsweredRead {
                    span,
                    revision,
                    linearizable: true,
                    seen,
                };
                self.history.add(|records| records.reads.push(read));
            }
        }
    }

    /// Reads the state that a node has at hand, without a confirmation by others.
    async fn look(self, mut chance: SeededRng) {
        while self.goes_on() {
            self.pause(&mut chance, 20, 300).await;
            let Some((place, running)) = self.somebody(&mut chance) else {
                continue;
            };
            let (called, start) = (now(), self.cluster.starts(place));
            let view = running.keyspace.view_at_hand();
            self.history.count("stale-get");
            let read = AnsweredRead {
                span: CallSpan {
                    called,
                    returned: now(),
                },
                revision: view.revision(),
                linearizable: false,
                seen: look(&view, [key(chance.below(KEYS))]),
            };
            let glance = ObservedRevision {
                place,
                start,
                revision: view.revision(),
            };
            self.history.add(|records| {
                records.reads.push(read);
                records.glances.push(glance);
            });
        }
    }

    /// Watches keys, and resumes on another node now and then.
    async fn watch(self, number: usize, mut chance: SeededRng) {
        let prefix = Bytes::from_static(PREFIX.as_bytes());
        let mut after = 1;
        while self.goes_on() {
            let Some((place, running)) = self.somebody(&mut chance) else {
                self.pause(&mut chance, 50, 200).await;
                continue;
            };
            self.history.count("watch");
            self.waiting.fetch_add(1, Ordering::Relaxed);
            let mut watched = WatchRecord {
                watcher: number,
                place,
                after,
                prefix: prefix.clone(),
                batches: Vec::new(),
                position: after,
                bookmarks: Vec::new(),
            };
            let mut stream = watch_keys(running.keyspace.clone(), KeyRange::Prefix(prefix.clone()), after);
            let mut leaves = SimInstant::now() + chance.ms(200, 5_000);
            let mut reset = false;
            // At the end it waits for everything that its node has, so that a silent watch is noticed.
            let mut lacks_until = None;
            loop {
                if !self.goes_on() && lacks_until.is_none() {
                    lacks_until = Some(running.keyspace.view_at_hand().revision());
                    leaves = SimInstant::now() + LAST_EVENTS;
                }
                if lacks_until.is_some_and(|until| watched.position >= until) {
                    break;
                }
                let looks_up = leaves.min(SimInstant::now() + Duration::from_millis(300));
                match SimRuntime::timeout_at(looks_up, stream.next()).await {
                    Ok(Some(KeyEvents::Changed(events))) => {
                        if let Some(last) = events.last() {
                            watched.position = last.revision;
                        }
                        watched.batches.push(events);
                    }
                    Ok(Some(KeyEvents::Progress(position))) => {
                        watched.position = position;
                        watched.bookmarks.push((watched.batches.len(), position));
                    }
                    Ok(Some(KeyEvents::Compacted { .. })) => {
                        reset = true;
                        break;
                    }
                    Err(_) if looks_up < leaves => {}
                    Err(_) => {
                        watched.position = watched.position.max(lacks_until.unwrap_or_default());
                        break;
                    }
                    Ok(None) => break,
                }
            }
            after = watched.position;
            self.history.add(|records| records.watches.push(watched));
            self.waiting.fetch_sub(1, Ordering::Relaxed);
            if reset {
                self.history.count("watch-reset");
                after = after.max(running.keyspace.view_at_hand().revision());
                self.pause(&mut chance, 5, 50).await;
            }
        }
    }

    /// Holds leases for a while, with a key each.
    async fn lease(self, mut chance: SeededRng) {
        let mut id = 0;
        while self.goes_on() {
            self.pause(&mut chance, 200, 1_500).await;
            let Some((_, running)) = self.somebody(&mut chance) else {
                continue;
            };
            id += 1;
            let grant = KeyspaceOperation::LeaseGrant {
                id,
                ttl_ms: chance.between(500, 4_000),
                now_ms: 0,
            };
            if self.ask("lease-grant", &running, grant).await.is_none() {
                continue;
            }
            let (key, value) = (Bytes::from(format!("lease/{id}")), Bytes::from_static(b"held"));
            let put = TxnOp::Put {
                key: key.clone(),
                value: value.clone(),
                lease: id,
                keep_value: false,
                keep_lease: false,
                same_prefix_bytes: 0,
                previous: false,
            };
            debug_assert_ne!(id, NO_LEASE);
            if let Some((outcome, span)) = self
                .ask("lease-put", &running, KeyspaceOperation::Txn(Txn::always(vec![put])))
                .await
            {
                let write = AcknowledgedWrite {
                    span,
                    revision: outcome.revision,
                    changes: [(key, Some(value))].into(),
                };
                self.history.add(|records| records.writes.push(write));
            }
            for _ in 0..chance.below(4) {
                self.pause(&mut chance, 100, 700).await;
                let keep = KeyspaceOperation::LeaseKeepAlive { id, now_ms: 0 };
                if self.ask("lease-keep-alive", &running, keep).await.is_none() {
                    break;
                }
            }
        }
    }

    /// Restores a few keys of its own now and then, which ends every watch.
    async fn restore(self, mut chance: SeededRng) {
        while self.goes_on() {
            SimRuntime::sleep(chance.ms(4_000, 25_000)).await;
            let Some((_, running)) = self.somebody(&mut chance) else {
                continue;
            };
            let old = running.keyspace.view_at_hand().revision();
            let restore = KeyspaceRestore {
                prefix: Bytes::from_static(b"restored/"),
                revision: old.saturating_sub(chance.below(20)).max(1),
                entries: (0..chance.between(1, 5))
                    .map(|number| (Bytes::from(format!("restored/{number}")), Bytes::from_static(b"again")))
                    .collect(),
                ..KeyspaceRestore::default()
            };
            if let Some((outcome, span)) = self.ask("restore", &running, KeyspaceOperation::Restore(restore)).await {
                let write = AcknowledgedWrite {
                    span,
                    revision: outcome.revision,
                    changes: BTreeMap::new(),
                };
                self.history.add(|records| records.writes.push(write));
            }
        }
    }
}

fn look(view: &KeyspaceView, keys: impl IntoIterator<Item = Bytes>) -> BTreeMap<Bytes, Option<Bytes>> {
    keys.into_iter()
        .map(|key| {
            let value = view.get(&key).map(|version| version.value.clone());
            (key, value)
        })
        .collect()
}
