//! Measurement: cost and delay of the mirror of an API server, compared with the goals.

use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use revoada_bridges::kube::{KubeApiServerBackend, KubeConfig};
use revoada_store::{KindFilter, ListRequest, StoreBackend, WatchRequest};

use crate::support::{Kubernetes, apply, config};

const OBJECTS: usize = 10_000;
const CHANGES: usize = 1_000;
/// Variable with the URL and the folder of the server, for the process that only mirrors it.
const MIRRORED: &str = "REVOADA_MIRRORED";

#[tokio::test]
#[ignore = "measures: cargo test --release -p revoada-bridges --test bridge_kube figures -- --ignored --nocapture"]
async fn the_mirror_is_small_and_close_behind() {
    let Some(server) = Kubernetes::start("the_mirror_is_small_and_close_behind").await else {
        return;
    };
    let writer = Arc::new(server.backend().await);
    let filler = "x".repeat(600);
    let began = Instant::now();
    stream::iter(0..OBJECTS)
        .map(|number| apply(&*writer, config(&format!("o{number}"), &filler)))
        .buffer_unordered(32)
        .for_each(async |applied| drop(applied.unwrap()))
        .await;
    println!("{OBJECTS} objects applied in {:.1} s", began.elapsed().as_secs_f64());

    // In a process of its own, whose memory is used by the mirror alone.
    let output = Command::new(std::env::current_exe().unwrap())
        .args([
            "--ignored",
            "--exact",
            "--nocapture",
            "figures::mirrors_everything_and_says_what_it_cost",
        ])
        .env(MIRRORED, format!("{} {}", server.url(), server.folder.path().display()))
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    let line = said
        .lines()
        .find(|line| line.contains("mirrored in"))
        .unwrap_or_else(|| panic!("{output:?}"));
    println!("{line}");
    assert!(output.status.success(), "{said}");

    let mut lags = lags(writer, server.backend().await).await;
    lags.sort_unstable();
    let at = |share: f64| lags[((lags.len() - 1) as f64 * share) as usize].as_secs_f64() * 1_000.0;
    println!(
        "100 changes a second are told after {:.1} ms (p50), {:.1} ms (p99)",
        at(0.5),
        at(0.99)
    );
    assert!(at(0.99) < 100.0);
}

#[tokio::test]
#[ignore = "measures: begun by the_mirror_is_small_and_close_behind"]
async fn mirrors_everything_and_says_what_it_cost() {
    let given = std::env::var(MIRRORED).unwrap();
    let (url, folder) = given.split_once(' ').unwrap();
    let config = KubeConfig {
        endpoint: Some(url.to_owned()),
        bearer_token_file: Some(format!("{folder}/token-secret-token").into()),
        ca: Some(format!("{folder}/server.crt").into()),
        patient: false,
        ..KubeConfig::default()
    };
    let began = Instant::now();
    let backend = KubeApiServerBackend::open(config).await.unwrap();
    let request = ListRequest {
        limit: Some(1),
        ..ListRequest::of(KindFilter::of("", "ConfigMap"))
    };
    backend.list(request).await.unwrap();
    let took = began.elapsed();
    let count = backend.health().await.resource_count;
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    let megabytes = peak.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1_000;
    println!(
        "{count} objects mirrored in {} ms, by a process that never had more than {megabytes} MB",
        took.as_millis()
    );
    assert!(count >= OBJECTS as u64 && took < Duration::from_secs(5) && megabytes <= 100);
}

/// Measures the delay of changes, from the start of each write until another mirror has it.
async fn lags(writer: Arc<KubeApiServerBackend>, reader: KubeApiServerBackend) -> Vec<Duration> {
    let request = WatchRequest {
        name: Some("lag".to_owned()),
        ..WatchRequest::of(KindFilter::of("", "ConfigMap"))
    };
    let mut watch = reader.watch(request).await.unwrap();
    assert_eq!(crate::support::next(&mut watch).await.name(), "bookmark");
    let told = tokio::spawn(async move {
        let mut told = Vec::with_capacity(CHANGES);
        while told.len() < CHANGES {
            if watch.next().await.unwrap().unwrap().object().is_some() {
                told.push(Instant::now());
            }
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
