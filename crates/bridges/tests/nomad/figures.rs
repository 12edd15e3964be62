//! Measurement: cost and delay of the mirror of a Nomad, compared with the goals.

use std::time::{Duration, Instant};

use revoada_store::{KindFilter, StoreBackend, WatchRequest};
use serde_json::json;

use crate::agent::Agent;
use crate::support::{backend, next};

#[tokio::test]
#[ignore = "measures: cargo test --release -p revoada-bridges --test bridge_nomad figures -- --ignored --nocapture"]
async fn the_mirror_is_close_behind() {
    const CHANGES: usize = 1_000;
    let agent = Agent::start().await;
    agent.with(|state| {
        for number in 0..1_000 {
            let job = json!({ "Job": { "ID": format!("j{number}"), "Meta": { "value": "1" } } });
            state.register(&job).unwrap();
        }
    });
    let began = Instant::now();
    let backend = backend(&agent).await;
    println!("1,000 jobs mirrored in {} ms", began.elapsed().as_millis());

    let newest = backend.mirror().revision();
    let mut watch = backend
        .watch(WatchRequest::of(KindFilter::ANY).after(newest))
        .await
        .unwrap();
    let told = tokio::spawn(async move {
        let mut told = Vec::with_capacity(CHANGES);
        for _ in 0..CHANGES {
            next(&mut watch).await;
            told.push(Instant::now());
        }
        told
    });
    let mut ticks = tokio::time::interval(Duration::from_millis(10));
    let mut changed = Vec::with_capacity(CHANGES);
    for number in 0..CHANGES {
        ticks.tick().await;
        changed.push(Instant::now());
        let id = ("default".to_owned(), format!("j{number}"));
        agent.with(|state| state.set_status(&id, "dead"));
    }
    let mut lags: Vec<Duration> = told
        .await
        .unwrap()
        .iter()
        .zip(changed)
        .map(|(told, changed)| *told - changed)
        .collect();
    lags.sort_unstable();
    let at = |share: f64| lags[((lags.len() - 1) as f64 * share) as usize].as_micros();
    println!(
        "100 changes a second are told after {} µs (p50), {} µs (p99)",
        at(0.5),
        at(0.99)
    );
    assert!(at(0.99) < 100_000);
}
