//! Events and answers while the API server is killed and loses its history.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use revoada_bridges::kube::KubeApiServerBackend;
use revoada_core::error::ErrorKind;
use revoada_store::{KindFilter, ListRequest, ReadOptions, StoreBackend, WatchEvent, WatchRequest};
use test_machines::until;

use crate::conformance::SETTINGS;
use crate::support::{Kubernetes, PATIENCE, apply, config, next, yaml};

const KILLS: usize = 20;
const WRITERS: usize = 4;
/// Number of confirmed writes between two kills.
const WRITES_BETWEEN: u64 = 40;

/// Result of a write, by the number that was written; every tenth is a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answered {
    Confirmed,
    Refused,
    Unknown,
}

const fn deletes(number: u64) -> bool {
    number % 10 == 9
}

/// Writes until it is told to stop; returns all results.
async fn write(
    backend: Arc<KubeApiServerBackend>,
    name: String,
    confirmed: Arc<AtomicU64>,
    ends: Arc<AtomicBool>,
) -> Vec<Answered> {
    let mut answers = Vec::new();
    while !ends.load(Ordering::Relaxed) {
        let number = answers.len() as u64;
        let resource = config(&name, &number.to_string());
        let answer = match deletes(number) {
            true => backend.delete(&resource.reference, None).await.map(|_| ()),
            false => apply(&*backend, resource).await.map(|_| ()),
        };
        answers.push(match answer.map_err(|error| (error.kind(), error)) {
            Ok(()) => {
                confirmed.fetch_add(1, Ordering::Relaxed);
                Answered::Confirmed
            }
            Err((ErrorKind::OutcomeUnknown, _)) => Answered::Unknown,
            Err((ErrorKind::Unavailable | ErrorKind::NotFound, _)) => {
                tokio::time::sleep(Duration::from_millis(20)).await;
                Answered::Refused
            }
            Err((kind, error)) => panic!("{name} was answered {kind}: {error}"),
        });
    }
    answers
}

/// Events of a watch, by name: the written number, or none for a deletion.
type Told = BTreeMap<String, Vec<Option<u64>>>;

/// Watches until a resource named `end` appears.
async fn watch(backend: Arc<KubeApiServerBackend>) -> Told {
    let request = WatchRequest {
        namespace: Some("default".to_owned()),
        ..WatchRequest::of(KindFilter::of("", "ConfigMap"))
    };
    let mut watch = backend.watch(request).await.unwrap();
    let (mut told, mut last) = (Told::new(), 0);
    loop {
        let event = next(&mut watch).await;
        assert!(event.revision() >= last, "{event:?} came after revision {last}");
        // The initial events are sorted by name.
        if last > 0 || event.name() == "bookmark" {
            last = event.revision();
        }
        let (got, gone) = match &event {
            WatchEvent::Added(got) | WatchEvent::Modified(got) => (got, false),
            WatchEvent::Deleted { last, .. } => (last, true),
            WatchEvent::Bookmark { .. } => continue,
            WatchEvent::Reset { .. } => panic!("a watch was reset"),
        };
        let name = got.resource.reference.name.clone();
        if name == "end" {
            return told;
        }
        let number = got.resource.content["data"]["value"].as_str().unwrap().parse().unwrap();
        told.entry(name).or_default().push((!gone).then_some(number));
    }
}

/// Checks that every confirmed write had one event, in order, and that no refused one had any.
fn judge(name: &str, answers: &[Answered], told: &[Option<u64>]) {
    let numbers: Vec<u64> = told.iter().flatten().copied().collect();
    assert!(
        numbers.is_sorted_by(|a, b| a < b),
        "{name} was told twice, or out of order: {numbers:?}"
    );
    assert!(
        !told.windows(2).any(|two| two == [None, None]),
        "{name} went twice: {told:?}"
    );
    for (number, answer) in (0_u64..).zip(answers) {
        let was_told = match deletes(number) {
            // Between the previous write and the next one.
            true => {
                let before = told.iter().rposition(|told| told.is_some_and(|told| told < number));
                before.is_some_and(|before| told.get(before + 1) == Some(&None))
            }
            false => numbers.contains(&number),
        };
        match answer {
            Answered::Confirmed => assert!(was_told, "{name}: {number} was confirmed and never told: {told:?}"),
            Answered::Refused if !deletes(number) => assert!(!was_told, "{name}: {number} was refused and told"),
            Answered::Refused | Answered::Unknown => {}
        }
    }
}

#[tokio::test]
#[ignore = "long: needs REVOADA_PEERS"]
async fn twenty_kills_lose_and_double_nothing() {
    let Some(mut server) = Kubernetes::start("twenty_kills_lose_and_double_nothing").await else {
        return;
    };
    let backend = Arc::new(server.backend().await);
    let watcher = tokio::spawn(watch(Arc::clone(&backend)));
    let (confirmed, ends) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let name = format!("w{writer}");
            let write = write(
                Arc::clone(&backend),
                name.clone(),
                Arc::clone(&confirmed),
                Arc::clone(&ends),
            );
            (name, tokio::spawn(write))
        })
        .collect();
    for _ in 0..KILLS {
        let before = confirmed.load(Ordering::Relaxed);
        until("writes are confirmed again", PATIENCE, async || {
            (confirmed.load(Ordering::Relaxed) >= before + WRITES_BETWEEN).then_some(())
        })
        .await;
        server.kill();
        server.run();
    }
    server.serving().await;
    ends.store(true, Ordering::Relaxed);
    let mut all = BTreeMap::new();
    for (name, writer) in writers {
        all.insert(name, writer.await.unwrap());
    }
    until("the last write is confirmed", PATIENCE, async || {
        apply(&*backend, config("end", "0")).await.ok()
    })
    .await;
    let told = watcher.await.unwrap();
    for (name, answers) in &all {
        judge(name, answers, &told[name]);
    }
    let count = |answer| all.values().flatten().filter(|one| **one == answer).count();
    println!(
        "{KILLS} kills: {} writes confirmed, {} refused, {} unknown; {} events",
        count(Answered::Confirmed),
        count(Answered::Refused),
        count(Answered::Unknown),
        told.values().map(Vec::len).sum::<usize>(),
    );

    // The mirror equals the server.
    let listed = backend
        .list(ListRequest::of(KindFilter::of("", "ConfigMap")))
        .await
        .unwrap();
    let mirrored: Vec<String> = listed
        .items
        .iter()
        .map(|got| {
            let metadata = &got.resource.content["metadata"];
            format!(
                "{} {}",
                got.resource.reference.name,
                metadata["resourceVersion"].as_str().unwrap()
            )
        })
        .collect();
    let items = "jsonpath={range .items[*]}{.metadata.name} {.metadata.resourceVersion}{\"\\n\"}{end}";
    let there = server.kubectl(&["get", "configmaps", "-A", "-o", items]).unwrap();
    let (mut there, mut mirrored) = (there.lines().map(str::to_owned).collect::<Vec<_>>(), mirrored);
    there.sort();
    mirrored.sort();
    assert_eq!(mirrored, there);
}

#[tokio::test]
async fn what_happened_in_a_forgotten_time_is_told_once() {
    let Some(mut server) = Kubernetes::start("what_happened_in_a_forgotten_time_is_told_once").await else {
        return;
    };
    let backend = server.backend().await;
    let setting = |name: &str, value: &str| {
        yaml(&format!(
            "apiVersion: example.org/v1\nkind: Setting\nmetadata: {{name: {name}, namespace: default}}\nvalue: {value}\n"
        ))
    };
    apply(&backend, yaml(SETTINGS)).await.unwrap();
    for name in ["changed", "deleted", "same"] {
        apply(&backend, setting(name, "before")).await.unwrap();
    }
    let mut watch = backend
        .watch(WatchRequest::of(KindFilter::named("Setting")))
        .await
        .unwrap();
    for expected in ["added", "added", "added", "bookmark"] {
        assert_eq!(next(&mut watch).await.name(), expected);
    }

    // Nobody can receive this change or read it later: it is made directly in etcd, and compacted.
    server.kill();
    let key = |name: &str| format!("/registry/example.org/settings/default/{name}");
    let stored = server.etcdctl(&["get", "--print-value-only", &key("changed")], "");
    for value in ["between", "after"] {
        server.etcdctl(&["put", &key("changed")], stored.replace("before", value).trim_end());
    }
    server.etcdctl(&["del", &key("deleted")], "");
    let status = server.etcdctl(&["get", "--write-out=json", "/"], "");
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    server.etcdctl(&["compaction", &status["header"]["revision"].to_string()], "");

    until("readers are told that nothing is heard", PATIENCE, async || {
        let reference = setting("same", "").reference;
        let read = backend.get(&reference, ReadOptions::LINEARIZABLE).await;
        assert!(
            backend.get(&reference, ReadOptions::STALE).await.is_ok(),
            "what is at hand is still served"
        );
        (read.err()?.kind() == ErrorKind::Unavailable).then_some(())
    })
    .await;
    assert!(!backend.health().await.is_healthy());
    server.run();
    let mut told = Vec::new();
    for _ in 0..2 {
        let event = next(&mut watch).await;
        let got = event.object().unwrap();
        told.push(format!(
            "{} {} {}",
            event.name(),
            got.resource.reference.name,
            got.resource.content["value"]
        ));
    }
    told.sort();
    assert_eq!(told, ["deleted deleted \"before\"", "modified changed \"after\""]);
    until("it is well again", PATIENCE, async || {
        backend.health().await.is_healthy().then_some(())
    })
    .await;
    apply(&backend, setting("same", "next")).await.unwrap();
    let event = next(&mut watch).await;
    assert_eq!(
        (event.name(), &*event.object().unwrap().resource.reference.name),
        ("modified", "same")
    );
}
