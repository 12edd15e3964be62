//! Events that the backend misses: changes, a compaction, and an etcd that was restored.

use std::fs;

use futures::StreamExt;
use revoada_core::error::ErrorKind;
use revoada_store::{ApplyRequest, KindFilter, ReadOptions, StoreBackend, WatchEvent, WatchRequest, WatchStream};
use test_machines::until;

use crate::support::{Etcd, PATIENCE, apply, config, copy, peer, value_of};

async fn next(watch: &mut WatchStream) -> WatchEvent {
    let next = tokio::time::timeout(crate::support::PATIENCE, watch.next()).await;
    next.expect("a watch tells nothing").unwrap().unwrap()
}

/// Waits until this resource has this value.
async fn has(backend: &dyn StoreBackend, name: &str, value: &str) -> u64 {
    let reference = config(name, "").reference;
    until("the backend has the value", PATIENCE, async || {
        let got = backend.get(&reference, ReadOptions::LINEARIZABLE).await.ok()?;
        (value_of(&got.resource) == value).then_some(got.revision)
    })
    .await
}

#[tokio::test]
async fn a_watch_goes_on_behind_what_it_missed() {
    let Some(program) = peer("etcd", "a_watch_goes_on_behind_what_it_missed") else {
        return;
    };
    let mut etcd = Etcd::start(&program, 1);
    let backend = etcd.backend().await;
    let began = apply(&*backend, config("a", "1")).await.unwrap();
    let kind = KindFilter::of("", "ConfigMap");
    let mut watch = backend.watch(WatchRequest::of(kind).after(began)).await.unwrap();

    etcd.kill(0);
    etcd.move_client_port(0);
    etcd.run(0);
    // Another node and a user write meanwhile.
    let other = etcd.backend().await;
    apply(&*other, config("a", "2")).await.unwrap();
    other.delete(&config("a", "").reference, None).await.unwrap();
    etcd.ctl(&[
        "put",
        "/revoada//ConfigMap/default/b",
        "kind: ConfigMap\nmetadata: {name: b}\ndata: {value: by-hand}",
    ]);
    etcd.kill(0);
    etcd.move_client_port(0);
    etcd.run(0);

    let told = [next(&mut watch).await, next(&mut watch).await, next(&mut watch).await];
    let told = told.map(|event| {
        (
            event.revision() - began,
            event.name(),
            event.object().unwrap().resource.reference.name.clone(),
        )
    });
    assert_eq!(
        told,
        [
            (1, "modified", "a".into()),
            (2, "deleted", "a".into()),
            (3, "added", "b".into())
        ]
    );
    assert_eq!(has(&*backend, "b", "by-hand").await, began + 3);
}

#[tokio::test]
async fn what_somebody_puts_again_as_it_was_has_its_new_revision() {
    let Some(program) = peer("etcd", "what_somebody_puts_again_as_it_was_has_its_new_revision") else {
        return;
    };
    let etcd = Etcd::start(&program, 1);
    let backend = etcd.backend().await;
    let put = || {
        let document = "kind: ConfigMap\nmetadata: {name: a}\ndata: {value: same}";
        etcd.ctl(&["put", "/revoada//ConfigMap/default/a", document]);
    };
    put();
    let first = has(&*backend, "a", "same").await;
    let kind = KindFilter::of("", "ConfigMap");
    let mut watch = backend.watch(WatchRequest::of(kind).after(first)).await.unwrap();
    put();
    let told = next(&mut watch).await;
    assert_eq!((told.revision(), told.name()), (first + 1, "modified"));
    // A write at the present revision is accepted, and one at an old revision refused.
    let change = |revision| ApplyRequest {
        if_revision: Some(revision),
        ..ApplyRequest::one(config("a", "other"))
    };
    let refused = backend.apply(change(first)).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Conflict);
    backend.apply(change(first + 1)).await.unwrap();
}

#[tokio::test]
async fn a_mirror_stays_fresh_while_nothing_happens() {
    let Some(program) = peer("etcd", "a_mirror_stays_fresh_while_nothing_happens") else {
        return;
    };
    let etcd = Etcd::start(&program, 1);
    let backend = etcd.backend().await;
    // The mirror's age grows until the watch reports its progress.
    let oldest = std::cell::Cell::new(0);
    until("the mirror is fresh again", PATIENCE, async || {
        let age = backend.health().await.freshness_ms;
        let is_younger = age < oldest.get();
        oldest.set(age.max(oldest.get()));
        is_younger.then_some(())
    })
    .await;
    assert!(oldest.get() < 3_000, "it was {} ms old", oldest.get());
}

#[tokio::test]
async fn a_watch_is_reset_where_what_it_missed_was_compacted() {
    let Some(program) = peer("etcd", "a_watch_is_reset_where_what_it_missed_was_compacted") else {
        return;
    };
    let mut etcd = Etcd::start(&program, 1);
    let backend = etcd.backend().await;
    let began = apply(&*backend, config("a", "1")).await.unwrap();
    let mut watch = backend
        .watch(WatchRequest::of(KindFilter::ANY).after(began))
        .await
        .unwrap();

    etcd.kill(0);
    etcd.move_client_port(0);
    etcd.run(0);
    let other = etcd.backend().await;
    apply(&*other, config("a", "2")).await.unwrap();
    let newest = apply(&*other, config("a", "3")).await.unwrap();
    etcd.ctl(&["compact", &newest.to_string()]);
    etcd.kill(0);
    etcd.move_client_port(0);
    etcd.run(0);

    let event = next(&mut watch).await;
    assert!(
        matches!(event, WatchEvent::Reset { revision } if revision >= newest),
        "{event:?}"
    );
    assert_eq!(has(&*backend, "a", "3").await, newest);
}

#[tokio::test]
async fn no_revision_goes_back_with_an_etcd_that_was_restored() {
    let Some(program) = peer("etcd", "no_revision_goes_back_with_an_etcd_that_was_restored") else {
        return;
    };
    let mut etcd = Etcd::start(&program, 1);
    let (one, two) = (etcd.backend().await, etcd.backend().await);
    let first = apply(&*one, config("a", "1")).await.unwrap();
    etcd.kill(0);
    let kept = etcd.folder.path().join("kept");
    copy(&etcd.data(0), &kept);
    etcd.run(0);
    has(&*one, "a", "1").await;
    // The first write may find a connection that has just ended.
    until("writes are confirmed again", PATIENCE, async || {
        apply(&*one, config("a", "2")).await.ok()
    })
    .await;
    let newest = until("writes are confirmed again", PATIENCE, async || {
        apply(&*one, config("b", "1")).await.ok()
    })
    .await;
    has(&*two, "b", "1").await;
    let mut watch = one
        .watch(WatchRequest::of(KindFilter::ANY).after(newest))
        .await
        .unwrap();

    etcd.kill(0);
    fs::remove_dir_all(etcd.data(0)).unwrap();
    copy(&kept, &etcd.data(0));
    etcd.run(0);
    let event = next(&mut watch).await;
    assert!(
        matches!(event, WatchEvent::Reset { revision } if revision > newest),
        "{event:?}"
    );

    let again = has(&*one, "a", "1").await;
    assert!(again > newest, "a is at {again}, and {newest} was told");
    let stale = ApplyRequest::one(config("a", "x")).if_revision(first);
    assert_eq!(one.apply(stale).await.unwrap_err().kind(), ErrorKind::Conflict);
    let b = one.get(&config("b", "").reference, ReadOptions::LINEARIZABLE).await;
    assert_eq!(b.unwrap_err().kind(), ErrorKind::NotFound);
    // Every node computes the same revisions, even one that started later.
    until("both agree on the revision", PATIENCE, async || {
        (has(&*two, "a", "1").await == has(&*one, "a", "1").await).then_some(())
    })
    .await;
    let three = etcd.backend().await;
    let now = has(&*one, "a", "1").await;
    assert_eq!(has(&*three, "a", "1").await, now);
    let exact = ApplyRequest::one(config("a", "3")).if_revision(now);
    let applied = three.apply(exact).await.unwrap();
    assert_eq!(has(&*one, "a", "3").await, applied[0].revision);
}
