//! An agent is killed during writes and watches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use revoada_bridges::nomad::NomadHttpBackend;
use revoada_core::error::ErrorKind;
use revoada_store::{KindFilter, StoreBackend, WatchEvent, WatchRequest};
use test_machines::until;

use crate::agent::Agent;
use crate::support::{PATIENCE, apply, backend, job, next, value_of};

const KILLS: usize = 20;
const WRITERS: usize = 4;
const WRITES: u64 = 20;

type Outcome = (String, String, Result<u64, ErrorKind>);

#[tokio::test]
async fn an_agent_is_killed_again_and_again_and_nothing_is_lost_or_told_twice() {
    let mut agent = Agent::start().await;
    let backend = backend(&agent).await;
    let began = apply(&*backend, job("first", "0")).await.unwrap();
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
    agent.lose_answers(17);
    for _ in 0..KILLS {
        let enough = confirmed.load(Ordering::Relaxed) + WRITES;
        until("more writes are confirmed", PATIENCE, async || {
            (confirmed.load(Ordering::Relaxed) >= enough).then_some(())
        })
        .await;
        agent.kill().await;
        until("it is unhealthy", PATIENCE, async || {
            (!backend.health().await.is_healthy()).then_some(())
        })
        .await;
        agent.run().await;
    }
    agent.lose_answers(0);
    ended.store(true, Ordering::Relaxed);
    let mut outcomes = Vec::new();
    for writer in writers {
        outcomes.extend(writer.await.unwrap());
    }
    until("the last write is confirmed", PATIENCE, async || {
        apply(&*backend, job("last", "0")).await.ok()
    })
    .await;
    let told = watcher.await.unwrap();

    // All changes, from the agent's own record.
    let mut happened: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (_, name, job) in agent.with(|state| state.changes.clone()) {
        let value = job.map(|job| job["Meta"]["value"].as_str().unwrap().to_owned());
        happened.entry(name).or_default().extend(value);
    }
    let mut seen: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (revision, name, value) in &told {
        assert!(*revision > began, "{name} was told at {revision}");
        seen.entry(name.clone()).or_default().push(value.clone());
    }
    assert!(told.is_sorted_by(|a, b| a.0 < b.0), "revisions go back");
    let mut counts: BTreeMap<String, u32> = BTreeMap::new();
    for (name, value, outcome) in &outcomes {
        let times = happened[name].iter().filter(|there| *there == value).count();
        let told = seen[name].iter().filter(|there| *there == value).count();
        let count = match outcome {
            Ok(_) => {
                assert_eq!((times, told), (1, 1), "{name} was confirmed to be {value}");
                "confirmed".to_owned()
            }
            Err(ErrorKind::Unavailable) => {
                assert_eq!((times, told), (0, 0), "{name} was refused to be {value}");
                "refused".to_owned()
            }
            Err(ErrorKind::OutcomeUnknown) => {
                assert!(
                    times <= 1 && told <= times,
                    "{name} was {value} {times} times, and told {told} times"
                );
                format!("unknown, and happened {times} times")
            }
            Err(kind) => panic!("{name} could not be {value}: {kind}"),
        };
        *counts.entry(count).or_default() += 1;
    }
    for (name, values) in &seen {
        assert_eq!(values.last(), happened[name].last(), "the end of {name}");
    }
    println!(
        "the agent was killed {KILLS} times; of {} writes: {counts:?}",
        outcomes.len()
    );
}

async fn written(
    backend: Arc<NomadHttpBackend>,
    name: String,
    confirmed: Arc<AtomicU64>,
    ended: Arc<AtomicBool>,
) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for number in 0.. {
        if ended.load(Ordering::Relaxed) {
            break;
        }
        let outcome = apply(&*backend, job(&name, &number.to_string()))
            .await
            .map_err(|error| error.kind());
        match &outcome {
            Ok(_) => drop(confirmed.fetch_add(1, Ordering::Relaxed)),
            Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
        }
        outcomes.push((name.clone(), number.to_string(), outcome));
    }
    outcomes
}

/// Returns the events of a watch after the revision `after`, up to the job `last`.
async fn watched(backend: Arc<NomadHttpBackend>, after: u64) -> Vec<(u64, String, String)> {
    let mut watch = backend
        .watch(WatchRequest::of(KindFilter::ANY).after(after))
        .await
        .unwrap();
    let mut told = Vec::new();
    loop {
        match next(&mut watch).await {
            WatchEvent::Added(got) | WatchEvent::Modified(got) => {
                let name = got.resource.reference.name.clone();
                let is_last = name == "last";
                told.push((got.revision, name, value_of(&got.resource)));
                if is_last {
                    return told;
                }
            }
            WatchEvent::Bookmark { .. } => {}
            other => panic!("{other:?}"),
        }
    }
}
