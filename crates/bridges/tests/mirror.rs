//! Measurement: read throughput of a bridge. All bridges read from the same mirror.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use revoada_bridges::{Bridge, BridgePeer, BridgeWriteOptions};
use revoada_core::resource::{Resource, ResourceFormat};
use revoada_store::{
    ApplyResult, Capabilities, Capability, MirrorKeyspace, ReadOptions, StoreBackend, StoreError, StoredResource,
};

const RESOURCES: usize = 10_000;

/// The same allocator as in the program.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A system without writes.
struct Still;

#[async_trait]
impl BridgePeer for Still {
    fn name(&self) -> &'static str {
        "still"
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities::of(&[Capability::ReadAtRevision, Capability::Watch])
    }

    fn check(&self, _: &Resource) -> Result<(), StoreError> {
        Ok(())
    }

    async fn apply(
        &self,
        _: &Resource,
        _: Option<&StoredResource>,
        _: BridgeWriteOptions,
    ) -> Result<ApplyResult, StoreError> {
        Err(StoreError::unavailable("it is only read"))
    }

    async fn delete(&self, _: &StoredResource, _: bool) -> Result<u64, StoreError> {
        Err(StoreError::unavailable("it is only read"))
    }

    fn as_applied(&self, _: &Resource) -> Option<Resource> {
        None
    }
}

/// Returns an object in the form of an API server.
fn config(number: usize) -> Resource {
    let document = format!(
        r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"o{number}","namespace":"default","uid":"0b1a8b1e-59a1-4c6e-8a3c-1c7d1ffb1d0e","resourceVersion":"{number}","creationTimestamp":"2026-01-01T00:00:00Z","labels":{{"app":"site"}}}},"data":{{"value":"{number}"}}}}"#
    );
    Resource::parse(Bytes::from(document), ResourceFormat::Json).unwrap()
}

#[tokio::test]
#[ignore = "measures: cargo test --release -p revoada-bridges --no-default-features --test mirror -- --ignored --nocapture"]
async fn a_mirror_is_read_two_hundred_thousand_times_a_second_on_one_core() {
    let mirror = Arc::new(MirrorKeyspace::new("a still system", Arc::new(|| 0)));
    let resources: Vec<_> = (0..RESOURCES).map(config).collect();
    mirror.saw_all(1, &resources, |_| true).unwrap();
    mirror.fresh();
    let backend = Bridge::new(Still, mirror);
    let references: Vec<_> = resources.iter().map(|resource| resource.reference.clone()).collect();

    // One task on a runtime with one thread, measured in CPU time.
    let (began, mut reads) = (time_on_a_core(), 0_u64);
    while time_on_a_core() - began < Duration::from_secs(1) {
        for reference in &references {
            backend.get(reference, ReadOptions::LINEARIZABLE).await.unwrap();
        }
        reads += references.len() as u64;
    }
    let reads_a_second = reads as f64 / (time_on_a_core() - began).as_secs_f64();
    println!("{reads_a_second:.0} reads a second of {RESOURCES} resources");
    assert!(reads_a_second >= 200_000.0);
}

/// Returns the CPU time of this thread.
fn time_on_a_core() -> Duration {
    let told = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    let (nanoseconds, _) = told.split_once(' ').unwrap();
    Duration::from_nanos(nanoseconds.parse().unwrap())
}
