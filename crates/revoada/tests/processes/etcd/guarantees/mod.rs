//! etcd's guarantees for writes, reads and watches (etcd, *API guarantees*), on five real nodes under leader kills and
//! network partitions. The checkers of the simulation and porcupine verify the histories.

mod asking;
mod watchers;
mod writers;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use revoada_sim::client_history::{self, ClientOperation, ClientOperationOutcome};
use revoada_sim::etcd_history::answers::EtcdWatchOptions;
use revoada_sim::etcd_history::{EtcdHistory, EtcdWatch, EtcdWatchResponse};
use tokio::sync::watch as channel;
use tokio::task::JoinHandle;

use crate::support::{EtcdEndpoint, Hosts, PATIENCE, TestCluster, counted, judged_by_porcupine, not_run, until};
pub use asking::put;
use asking::{limited, range, revision};
use watchers::{Plan, Watcher};
use writers::{Account, Shared, Writer};

const WRITERS: usize = 4;

/// Writers and watchers at work.
struct Clients {
    endpoints: Vec<EtcdEndpoint>,
    shared: Arc<Shared>,
    writers: Vec<JoinHandle<Account>>,
    watchers: Vec<JoinHandle<Vec<EtcdWatch>>>,
    last: channel::Sender<Option<u64>>,
}

/// Everything that the clients recorded.
struct WatchObservations {
    history: EtcdHistory,
    operations: Vec<ClientOperation>,
}

/// The watchers, which differ in their requests, and in when they leave a node.
fn plans() -> Vec<Plan> {
    let all = EtcdWatchOptions::default();
    let full = EtcdWatchOptions {
        previous: true,
        fragments: true,
        ..all
    };
    let (puts, deletions) = (
        EtcdWatchOptions {
            deletions: false,
            ..all
        },
        EtcdWatchOptions { puts: false, ..all },
    );
    let plan = Plan::default();
    vec![
        // One that stays while its node serves it.
        Plan {
            wants: full,
            ..plan.clone()
        },
        // A watch that resumes from the revision of a progress notification.
        Plan {
            asks: true,
            answers_max: Some(25),
            ..plan.clone()
        },
        // Whole answers, however large, and what was there before.
        Plan {
            wants: EtcdWatchOptions { previous: true, ..all },
            asks: true,
            answers_max: Some(40),
            ..plan.clone()
        },
        Plan {
            prefix: "pair-",
            wants: full,
            asks: true,
            answers_max: Some(15),
            ..plan.clone()
        },
        Plan {
            prefix: "pair-",
            wants: deletions,
            asks: true,
            answers_max: Some(3),
            ..plan.clone()
        },
        Plan {
            prefix: "register-0-1",
            wants: puts,
            asks: true,
            ..plan.clone()
        },
        // One that waits where nobody leads, and begins when it comes.
        Plan {
            with_leader: false,
            from_now: true,
            asks: true,
            ..plan.clone()
        },
        Plan {
            prefix: "large-",
            wants: full,
            from_now: true,
            answers_max: Some(2),
            ..plan
        },
    ]
}

impl Clients {
    fn start(endpoints: Vec<EtcdEndpoint>, seed: u64) -> Self {
        let shared = Arc::new(Shared::default());
        let (last, received) = channel::channel(None);
        let writer = |number| tokio::spawn(Writer::new(number, endpoints.clone(), seed, shared.clone()).run());
        let watcher =
            |(number, plan)| tokio::spawn(Watcher::new(number, endpoints.clone(), plan, received.clone()).run());
        Self {
            writers: (0..WRITERS).map(writer).collect(),
            watchers: plans().into_iter().enumerate().map(watcher).collect(),
            endpoints,
            shared,
            last,
        }
    }

    /// Waits until so many more writes than now were acknowledged.
    async fn more(&self, count: usize) {
        counted(|| self.shared.written.load(Ordering::SeqCst), count).await;
    }

    /// Stops once every watcher has received everything, and reads the whole history from each node.
    async fn stop(self) -> WatchObservations {
        self.shared.stop.store(true, Ordering::SeqCst);
        let mut received = WatchObservations {
            history: EtcdHistory::default(),
            operations: Vec::new(),
        };
        for writer in self.writers {
            let reported = writer.await.unwrap();
            received.operations.extend(reported.operations);
            received.history.attempts.extend(reported.attempts);
            let (into, from) = (&mut received.history.records, reported.records);
            into.writes.extend(from.writes);
            into.reads.extend(from.reads);
            into.mismatches.extend(from.mismatches);
            into.glances.extend(from.glances);
        }
        received.operations.sort_by_key(|operation| operation.start_ns);
        let newest = until("a linearizable read at the end", PATIENCE, async || {
            let node = self.endpoints[0].connect().await.map_err(|error| error.to_string())?;
            let reported = limited(node.kv().range(range("none", false))).await;
            reported
                .map(|reported| revision(reported.header.as_ref()))
                .map_err(|status| status.to_string())
        })
        .await;
        self.last.send_replace(Some(newest));
        for watcher in self.watchers {
            let reported = tokio::time::timeout(PATIENCE, watcher).await;
            received
                .history
                .watches
                .extend(reported.expect("a watcher is not told everything").unwrap());
        }
        for (place, endpoint) in self.endpoints.iter().enumerate() {
            let reader = Watcher::new(place, vec![endpoint.clone()], Plan::default(), self.last.subscribe());
            let reported = tokio::time::timeout(PATIENCE, reader.run()).await;
            let mut reported = reported.unwrap_or_else(|_| panic!("node-{place} does not tell the whole history"));
            assert_eq!(
                reported.len(),
                1,
                "the watch of the whole history on node-{place} ended"
            );
            reported[0].place = place;
            received.history.wholes.extend(reported);
        }
        received
    }
}

impl WatchObservations {
    /// Counts the answers of one kind.
    fn answers(&self, kind: impl Fn(&EtcdWatchResponse) -> bool) -> usize {
        let answers = self.history.watches.iter().flat_map(|watch| &watch.answers);
        answers.filter(|answer| kind(answer)).count()
    }

    /// Asserts that all checkers find everything as guaranteed, and that there was something to find.
    fn assert_holds(self, test: &str) {
        let fragments = self.answers(|answer| matches!(answer, EtcdWatchResponse::Events { goes_on: true, .. }));
        let bookmarks = self.answers(|answer| matches!(answer, EtcdWatchResponse::Progress(_)));
        let mismatches = self.history.records.mismatches.len();
        println!(
            "{test}: {} writes, {} of unknown outcome, {} reads, {mismatches} conditions that did not hold; {} watches, \
             {bookmarks} bookmarks, {fragments} fragments",
            self.history.records.writes.len(),
            self.history.attempts.len(),
            self.history.records.reads.len(),
            self.history.watches.len(),
        );
        assert!(fragments > 0, "no answer was cut into fragments");
        assert!(
            bookmarks > 100 && mismatches > 0,
            "{bookmarks} bookmarks, {mismatches} mismatches"
        );
        assert!(self.history.watches.len() > 2 * plans().len(), "few watches went on");
        let done = |operation: &&ClientOperation| operation.outcome == ClientOperationOutcome::Done;
        assert!(self.operations.iter().filter(done).count() > 200);
        let (ours, porcupine) = (
            client_history::check(&self.operations),
            judged_by_porcupine(&self.operations),
        );
        if ours.is_err() || porcupine == Ok(false) {
            let file = std::env::temp_dir().join(format!("revoada-etcd-history-{}.jsonl", std::process::id()));
            std::fs::write(&file, client_history::render(&self.operations).unwrap()).unwrap();
            panic!("{test} is in {}: {ours:?}, by porcupine {porcupine:?}", file.display());
        }
        if let Err(missing) = porcupine {
            not_run(&format!("porcupine's verdict on {test}"), &missing);
        }
        assert_eq!(self.history.check(), Ok(()), "{test}");
    }
}

#[tokio::test]
async fn etcds_write_and_watch_guarantees_hold_while_leaders_are_killed() {
    let mut cluster = TestCluster::start_with_etcd("cluster-3m-nw", 5).await;
    let clients = Clients::start(cluster.etcd_endpoints(), 21);
    for _ in 0..3 {
        clients.more(80).await;
        let leader = cluster.leader().await;
        cluster.nodes[leader].kill();
        clients.more(80).await;
        cluster.nodes[leader].start();
        cluster.settled().await;
    }
    clients
        .stop()
        .await
        .assert_holds("the etcd face while leaders were killed");
}

#[tokio::test]
async fn etcds_write_and_watch_guarantees_hold_during_network_partitions() {
    if let Some(reason) = Hosts::missing() {
        return not_run("the etcd face in partitions", &reason);
    }
    let hosts = Hosts::new(5);
    // Declared after the hosts, and so killed before they go.
    let mut cluster = TestCluster::prepare_with_etcd_on(&hosts, "cluster-3m-nw");
    cluster.start_all();
    cluster.settled().await;
    let clients = Clients::start(cluster.etcd_endpoints(), 22);
    clients.more(80).await;
    let (_, workers) = cluster.followers_and_workers().await;
    let leader = cluster.leader().await;
    hosts.cut(&[leader, workers[0]]);
    clients.more(80).await;
    hosts.heal();
    cluster.settled().await;
    let leader = cluster.leader().await;
    hosts.silence(leader);
    clients.more(80).await;
    hosts.heal();
    cluster.settled().await;
    clients.more(40).await;
    clients
        .stop()
        .await
        .assert_holds("the etcd face while the network fell apart");
}
