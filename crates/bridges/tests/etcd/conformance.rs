//! The conformance suite of all backends, with a real etcd.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use revoada_bridges::etcd::{EtcdBackend, EtcdConfig};
use revoada_store::conformance::{restores_everywhere, run};
use revoada_store::{MemoryBackend, StoreBackend};

use crate::support::{Etcd, peer};

#[tokio::test]
async fn an_etcd_does_all_that_a_backend_does() {
    let Some(program) = peer("etcd", "an_etcd_does_all_that_a_backend_does") else {
        return;
    };
    let etcd = Etcd::start(&program, 3);
    let (config, cases) = (etcd.config(), AtomicU32::new(0));
    let report = run(|| {
        let case = cases.fetch_add(1, Ordering::Relaxed);
        let config = EtcdConfig {
            prefix: format!("/case-{case}/"),
            ..config.clone()
        };
        Box::pin(async move { Arc::new(EtcdBackend::open(config).await.unwrap()) as Arc<dyn StoreBackend> })
    });
    let report = report.await;
    report.assert_passed(&[]);
    report.assert_documented();
}

#[tokio::test]
async fn snapshots_go_from_an_etcd_to_every_backend_and_back() {
    let Some(program) = peer("etcd", "snapshots_go_from_an_etcd_to_every_backend_and_back") else {
        return;
    };
    let etcd = Etcd::start(&program, 1);
    let there = etcd.backend().await;
    let memory = MemoryBackend::new();
    restores_everywhere(&[&*there, &memory]).await.unwrap();
}
