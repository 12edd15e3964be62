//! Faults under load: systemd's bus and the commands of the engine are killed repeatedly.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use revoada_core::error::ErrorKind;
use revoada_store::{ApplyRequest, KindFilter, ReadOptions, StoreBackend as _, StoreError, WatchEvent, WatchRequest};
use tokio::time::{sleep, timeout};

use crate::support::{Backend, PATIENCE, container, is_ready, on_a_machine, pod, resources, sh};

const KILLS: usize = 20;
/// Every so many kills, the running commands of the engine are killed together with the bus.
const KILLS_OF_THE_ENGINE_EVERY: usize = 4;
const PAUSE: Duration = Duration::from_millis(2);

/// Result of a write. Any other error fails the test.
enum Outcome<T> {
    Confirmed(T),
    Refused,
    Unknown,
}

fn outcome<T>(written: Result<T, StoreError>) -> Outcome<T> {
    match written {
        Ok(written) => Outcome::Confirmed(written),
        Err(error) => match error.kind() {
            ErrorKind::Unavailable => Outcome::Refused,
            ErrorKind::OutcomeUnknown => Outcome::Unknown,
            _ => panic!("{error:?}"),
        },
    }
}

/// Results of all writes to one ConfigMap.
#[derive(Default)]
struct Written {
    /// Value and revision.
    confirmed: Vec<(u64, u64)>,
    refused: Vec<u64>,
    unknown: usize,
}

/// Writes increasing values until `is_over`; repeats none.
async fn count_up(backend: &Backend, name: &str, count: &AtomicUsize, is_over: &AtomicBool) -> Written {
    let mut written = Written::default();
    for value in 1.. {
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        let document = format!("kind: ConfigMap\nmetadata: {{name: {name}}}\ndata: {{value: '{value}'}}\n");
        match outcome(backend.0.apply(ApplyRequest::many(resources(&document))).await) {
            Outcome::Confirmed(applied) => {
                written.confirmed.push((value, applied[0].revision));
                count.fetch_add(1, Ordering::Relaxed);
            }
            Outcome::Refused => written.refused.push(value),
            Outcome::Unknown => written.unknown += 1,
        }
        sleep(PAUSE).await;
    }
    written
}

/// Applies and deletes a Pod repeatedly; returns the revisions of the confirmed deletions.
async fn come_and_go(backend: &Backend, count: &AtomicUsize, is_over: &AtomicBool) -> Vec<u64> {
    let document = "kind: Pod\nmetadata: {name: goes}\nspec:\n  terminationGracePeriodSeconds: 0\n  containers: [{name: a, image: 'localhost/bb:1', command: [sleep, '1000']}]\n";
    let mut gone = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        if !matches!(
            outcome(backend.0.apply(ApplyRequest::many(resources(document))).await),
            Outcome::Confirmed(_)
        ) {
            sleep(PAUSE).await;
            continue;
        }
        let comes_up = async {
            loop {
                let got = backend.0.get(&pod("goes"), ReadOptions::STALE).await.unwrap();
                if is_ready(&got.resource.content["status"]) {
                    return;
                }
                sleep(PAUSE).await;
            }
        };
        timeout(PATIENCE, comes_up)
            .await
            .expect("a Pod comes up between the kills");
        loop {
            match backend.0.delete(&pod("goes"), None).await {
                // The previous deletion, whose outcome was unknown, has succeeded.
                Err(StoreError::NotFound(_)) => break,
                deleted => {
                    if let Outcome::Confirmed(deleted) = outcome(deleted) {
                        gone.push(deleted.revision);
                        break;
                    }
                }
            }
            sleep(PAUSE).await;
        }
        count.fetch_add(1, Ordering::Relaxed);
    }
    gone
}

/// Kills the bus, and with `engine` all commands of podman; none of these processes holds a container.
async fn kill(engine: bool) {
    sh("systemctl kill --signal=KILL dbus.service || true").await;
    if engine {
        sh("for it in /proc/[0-9]*; do [ \"$(cat $it/comm 2>/dev/null)\" != podman ] || kill -9 ${it#/proc/} || true; done")
            .await;
    }
}

#[test]
#[ignore = "long: needs podman, runc, busybox, dbus-daemon"]
fn a_bus_that_is_killed_twenty_times_under_load_costs_no_event_and_no_container() {
    on_a_machine(
        "kills::a_bus_that_is_killed_twenty_times_under_load_costs_no_event_and_no_container",
        |world| async move {
            let backend = world.open().await;
            backend
                .apply("kind: Pod\nmetadata: {name: stays}\nspec:\n  containers:\n  - {name: a, image: 'localhost/bb:1', command: [sleep, '1000']}\n  - {name: b, image: 'localhost/bb:1', command: [sleep, '1000']}\n")
                .await;
            let before = backend.ready("stays").await;
            let mut watch = backend.0.watch(WatchRequest::of(KindFilter::ANY)).await.unwrap();
            let (writes, pods, is_over) = (AtomicUsize::new(0), AtomicUsize::new(0), AtomicBool::new(false));
            let names = ["one", "two", "three"];
            let kills = async {
                for round in 1..=KILLS {
                    let began = Instant::now();
                    // During writes, each time at another point.
                    while writes.load(Ordering::Relaxed) < round * 10 || pods.load(Ordering::Relaxed) < round / 2 {
                        assert!(
                            began.elapsed() < PATIENCE,
                            "it does not come back: {:?}",
                            backend.0.health().await
                        );
                        sleep(PAUSE).await;
                    }
                    kill(round % KILLS_OF_THE_ENGINE_EVERY == 0).await;
                }
                is_over.store(true, Ordering::Relaxed);
            };
            let writers = futures::future::join_all(names.map(|name| count_up(&backend, name, &writes, &is_over)));
            let (written, gone, ()) = tokio::join!(writers, come_and_go(&backend, &pods, &is_over), kills);
            let end = loop {
                let last = resources("kind: ConfigMap\nmetadata: {name: end}\n");
                if let Outcome::Confirmed(applied) = outcome(backend.0.apply(ApplyRequest::many(last)).await) {
                    break applied[0].revision;
                }
                sleep(PAUSE).await;
            };

            let mut told: BTreeMap<String, Vec<(u64, u64)>> = BTreeMap::new();
            let (mut is_there, mut told_gone, mut last) = (false, Vec::new(), 0);
            while last < end {
                let event = watch.next().await.unwrap().unwrap();
                let Some(got) = event.object() else {
                    assert!(matches!(event, WatchEvent::Bookmark { .. }), "{event:?}");
                    continue;
                };
                // A deletion event has the Pod's last state.
                let revision = event.revision();
                // All changes that are found after an interruption share one revision; the revisions of one name still
                // differ, which is checked below.
                assert!(revision >= last, "revision {revision} after {last}");
                last = revision;
                let (name, content) = (&got.resource.reference.name, &got.resource.content);
                if name == "goes" {
                    assert_eq!(is_there, event.name() != "added", "{} twice: {content:#}", event.name());
                    is_there = event.name() != "deleted";
                    told_gone.extend((!is_there).then_some(revision));
                } else if let Some(value) = content["data"]["value"].as_str() {
                    let values = told.entry(name.clone()).or_default();
                    values.push((value.parse().unwrap(), revision));
                }
            }
            assert!(
                gone.iter().all(|revision| told_gone.contains(revision)),
                "{gone:?} {told_gone:?}"
            );
            let mut sums = [0; 3];
            for (name, written) in names.iter().zip(&written) {
                let told = told.remove(*name).unwrap_or_default();
                assert!(
                    told.is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1),
                    "{name} was told twice or in another order: {told:?}"
                );
                for one in &written.confirmed {
                    assert!(
                        told.contains(one),
                        "{name} = {one:?} was confirmed and not told: {told:?}"
                    );
                }
                let is_refused = |(value, _): &(u64, u64)| written.refused.contains(value);
                assert!(!told.iter().any(is_refused), "{name} was refused and told: {told:?}");
                sums[0] += written.confirmed.len();
                sums[1] += written.refused.len();
                sums[2] += written.unknown;
            }
            let after = backend.ready("stays").await;
            for name in ["a", "b"] {
                assert_eq!(container(&after, name), container(&before, name), "it was touched");
            }
            println!(
                "{KILLS} kills: {} writes confirmed, {} refused, {} unknown; {} Pods came and went",
                sums[0],
                sums[1],
                sums[2],
                gone.len()
            );
        },
    );
}
