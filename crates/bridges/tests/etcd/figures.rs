//! Measurement: cost and delay of the mirror of an etcd, compared with the goals.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use revoada_store::{ApplyRequest, KindFilter, ReadOptions, StoreBackend, WatchRequest};

use crate::support::{Etcd, apply, config, peer};

#[tokio::test]
#[ignore = "measures: cargo test --release -p revoada-bridges --test bridge_etcd figures -- --ignored --nocapture"]
async fn the_mirror_is_close_behind() {
    let Some(program) = peer("etcd", "the_mirror_is_close_behind") else {
        return;
    };
    let etcd = Etcd::start(&program, 1);
    let writer = etcd.backend().await;
    for bulk in 0..10 {
        let resources = (0..1_000)
            .map(|number| config(&format!("r{bulk}-{number}"), "1"))
            .collect();
        writer.apply(ApplyRequest::many(resources)).await.unwrap();
    }

    let began = Instant::now();
    let reader = etcd.backend().await;
    let took = began.elapsed();
    println!("10,000 resources mirrored in {} ms", took.as_millis());
    assert!(took < Duration::from_secs(5));

    let mut lags = lags(writer, reader).await;
    lags.sort_unstable();
    let at = |share: f64| lags[((lags.len() - 1) as f64 * share) as usize].as_micros();
    println!(
        "100 changes a second are told after {} µs (p50), {} µs (p99)",
        at(0.5),
        at(0.99)
    );
    assert!(at(0.99) < 100_000);
}

/// Measures the delay of 1,000 changes, from the start of each write until another mirror has it.
async fn lags(writer: Arc<dyn StoreBackend>, reader: Arc<dyn StoreBackend>) -> Vec<Duration> {
    const CHANGES: usize = 1_000;
    let newest = apply(&*writer, config("lag", "begin")).await.unwrap();
    test_machines::until("the reader has the value", crate::support::PATIENCE, async || {
        let got = reader
            .get(&config("lag", "").reference, ReadOptions::STALE)
            .await
            .ok()?;
        (got.revision == newest).then_some(())
    })
    .await;
    let request = WatchRequest::of(KindFilter::ANY).after(newest);
    let mut watch = reader.watch(request).await.unwrap();
    let told = tokio::spawn(async move {
        let mut told = Vec::with_capacity(CHANGES);
        while told.len() < CHANGES {
            watch.next().await.unwrap().unwrap();
            told.push(Instant::now());
        }
        told
    });
    let mut ticks = tokio::time::interval(Duration::from_millis(10));
    let mut sent = Vec::with_capacity(CHANGES);
    for number in 0..CHANGES {
        ticks.tick().await;
        sent.push(Instant::now());
        apply(&*writer, config("lag", &number.to_string())).await.unwrap();
    }
    let told = told.await.unwrap();
    told.iter().zip(sent).map(|(told, sent)| *told - sent).collect()
}
