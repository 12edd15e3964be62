//! Members are killed one at a time during writes and watches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use revoada_bridges::etcd::EtcdBackend;
use revoada_core::error::ErrorKind;
use revoada_store::{KindFilter, StoreBackend, WatchEvent, WatchRequest};
use test_machines::until;

use crate::support::{Etcd, PATIENCE, apply, config, history, peer, value_of};

/// Number of kills.
const KILLS: usize = 20;
const WRITERS: usize = 8;
/// Number of writes that have to be confirmed while a member is down, and again when it is back.
const WRITES: u64 = 50;

/// Result of writing one value.
type Outcome = (String, String, Result<u64, ErrorKind>);

#[tokio::test]
#[ignore = "long: needs REVOADA_PEERS"]
async fn members_are_killed_one_at_a_time_and_nothing_is_lost_or_told_twice() {
    let Some(program) = peer(
        "etcd",
        "members_are_killed_one_at_a_time_and_nothing_is_lost_or_told_twice",
    ) else {
        return;
    };
    let mut etcd = Etcd::start(&program, 3);
    let backend = etcd.backend().await;
    let began = apply(&*backend, config("first", "0")).await.unwrap();
    let watcher = tokio::spawn(watched(Arc::clone(&backend), began));
    let (confirmed, ended) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let name = format!("w{writer}");
            tokio::spawn(written(
                Arc::clone(&backend),
                name,
                Arc::clone(&confirmed),
                Arc::clone(&ended),
            ))
        })
        .collect();
    let goes_on = async || {
        let enough = confirmed.load(Ordering::Relaxed) + WRITES;
        until("more writes are confirmed", PATIENCE, async || {
            (confirmed.load(Ordering::Relaxed) >= enough).then_some(())
        })
        .await;
    };
    goes_on().await;
    for round in 0..KILLS {
        etcd.kill(round % 3);
        goes_on().await;
        etcd.run(round % 3);
        etcd.healthy(round % 3).await;
        goes_on().await;
    }
    ended.store(true, Ordering::Relaxed);
    let mut outcomes = Vec::new();
    for writer in writers {
        outcomes.extend(writer.await.unwrap());
    }
    apply(&*backend, config("last", "0")).await.unwrap();

    let (told, happened) = (watcher.await.unwrap(), history(&etcd, began + 1, "last").await);
    assert_eq!(told.len(), happened.len());
    for (told, happened) in told.iter().zip(&happened) {
        assert_eq!(told, happened);
    }
    judge(&outcomes, &happened);
}

/// Writes increasing values, and deletes every tenth, until `ended`.
async fn written(
    backend: Arc<EtcdBackend>,
    name: String,
    confirmed: Arc<AtomicU64>,
    ended: Arc<AtomicBool>,
) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for number in 0.. {
        if ended.load(Ordering::Relaxed) {
            break;
        }
        let resource = config(&name, &number.to_string());
        if number % 10 == 9 {
            // Deletions are checked by their events only.
            let _ = backend.delete(&resource.reference, None).await;
            continue;
        }
        let outcome = apply(&*backend, resource).await.map_err(|error| error.kind());
        match &outcome {
            Ok(_) => drop(confirmed.fetch_add(1, Ordering::Relaxed)),
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
        outcomes.push((name.clone(), number.to_string(), outcome));
    }
    outcomes
}

/// Returns the events of a watch after the revision `after`, up to the resource `last`.
async fn watched(backend: Arc<EtcdBackend>, after: u64) -> Vec<(u64, String, Option<String>)> {
    let request = WatchRequest::of(KindFilter::of("", "ConfigMap")).after(after);
    let mut watch = backend.watch(request).await.unwrap();
    let mut told = Vec::new();
    while let Some(event) = watch.next().await {
        let event = event.unwrap();
        let (revision, name) = (
            event.revision(),
            event.object().map(|got| got.resource.reference.name.clone()),
        );
        let value = match &event {
            WatchEvent::Added(got) | WatchEvent::Modified(got) => Some(value_of(&got.resource)),
            WatchEvent::Deleted { .. } => None,
            WatchEvent::Bookmark { .. } => continue,
            WatchEvent::Reset { .. } => panic!("the watch was reset at {revision}"),
        };
        let name = name.unwrap();
        let is_last = name == "last";
        told.push((revision, name, value));
        if is_last {
            return told;
        }
    }
    panic!("the watch ended behind {:?}", told.last());
}

/// Checks that every confirmed write happened, no refused one did, and none happened twice.
fn judge(outcomes: &[Outcome], happened: &[(u64, String, Option<String>)]) {
    let mut revisions = BTreeMap::new();
    for (revision, name, value) in happened {
        if let Some(value) = value {
            let before = revisions.insert((name.clone(), value.clone()), *revision);
            assert_eq!(before, None, "{name} was {value} twice");
        }
    }
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    for (name, value, outcome) in outcomes {
        let revision = revisions.get(&(name.clone(), value.clone()));
        let count = match outcome {
            Ok(confirmed) => {
                assert_eq!(revision, Some(confirmed), "{name} was {value}");
                "confirmed"
            }
            Err(ErrorKind::OutcomeUnknown) => match revision {
                Some(_) => "unknown, and happened",
                None => "unknown, and did not happen",
            },
            Err(ErrorKind::Unavailable) => {
                assert_eq!(revision, None, "{name} was {value}, and that was refused");
                "refused"
            }
            Err(kind) => panic!("{name} could not be {value}: {kind}"),
        };
        *counts.entry(count).or_default() += 1;
    }
    println!("{KILLS} members were killed; of {} writes: {counts:?}", outcomes.len());
}
