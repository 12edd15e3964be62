//! Tests of the common part of all bridges, on a system that behaves as told.

use std::sync::atomic::{AtomicUsize, Ordering};

use revoada_core::resource::ResourceFormat;
use revoada_store::{ApplyAction, Capability, ObservedResource};
use tokio::sync::Barrier;

use super::*;

/// A system whose deletions finish only together: each waits for all others.
struct Together {
    mirror: Arc<MirrorKeyspace>,
    goes: Barrier,
    /// Number of resources in a grouped write that reports a failure, although all of them are written.
    fails_behind: AtomicUsize,
}

#[async_trait]
impl BridgePeer for Together {
    fn name(&self) -> &'static str {
        "together"
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities::of(&[Capability::Snapshot, Capability::Restore])
    }

    fn check(&self, _: &Resource) -> Result<(), StoreError> {
        Ok(())
    }

    async fn apply(
        &self,
        resource: &Resource,
        _: Option<&StoredResource>,
        _: BridgeWriteOptions,
    ) -> Result<ApplyResult, StoreError> {
        Ok(ApplyResult {
            reference: resource.reference.clone(),
            action: ApplyAction::Created,
            revision: self.mirror.saw(0, &[ObservedResource::There(resource.clone())])?,
        })
    }

    async fn apply_all(&self, resources: &[Resource]) -> Option<(Vec<ApplyResult>, Option<StoreError>)> {
        let mut applied = Vec::new();
        for resource in resources {
            applied.push(self.apply(resource, None, BridgeWriteOptions::default()).await.ok()?);
        }
        let fails = applied.len() == self.fails_behind.load(Ordering::Relaxed);
        let failed = fails.then(|| StoreError::unavailable("its disk is full"));
        Some((applied, failed))
    }

    async fn delete(&self, there: &StoredResource, _: bool) -> Result<u64, StoreError> {
        self.goes.wait().await;
        let gone = ObservedResource::Gone(there.resource.reference.clone());
        Ok(self.mirror.saw(0, &[gone])?)
    }

    fn as_applied(&self, there: &Resource) -> Option<Resource> {
        Some(there.clone())
    }
}

const ALL: usize = 5;

fn config(number: usize) -> Resource {
    let document = format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: c{number}}}}}");
    Resource::parse(document.into_bytes().into(), ResourceFormat::Yaml).unwrap()
}

fn bridge() -> Bridge<Together> {
    let mirror = Arc::new(MirrorKeyspace::new("a system", Arc::new(|| 0)));
    mirror.fresh();
    let peer = Together {
        mirror: Arc::clone(&mirror),
        goes: Barrier::new(ALL),
        fails_behind: AtomicUsize::new(usize::MAX),
    };
    Bridge::new(peer, mirror)
}

#[tokio::test]
async fn a_restore_takes_away_together_what_is_alike() {
    let bridge = bridge();
    let mut empty = Vec::new();
    bridge.snapshot(&mut empty).await.unwrap();
    bridge
        .apply(ApplyRequest::many((0..ALL).map(config).collect()))
        .await
        .unwrap();
    let mut source = &*empty;
    let restored = bridge.restore(&mut source);
    let restored = tokio::time::timeout(std::time::Duration::from_secs(30), restored).await;
    restored.expect("none waits for another").unwrap();
    assert_eq!(bridge.operations.ours().await.unwrap().1.len(), 0);
}

#[tokio::test]
async fn a_restore_tells_also_a_failure_behind_the_last_resource() {
    let bridge = bridge();
    bridge
        .apply(ApplyRequest::many((0..ALL).map(config).collect()))
        .await
        .unwrap();
    let mut all = Vec::new();
    let snapshot = bridge.snapshot(&mut all).await.unwrap();
    assert_eq!(snapshot.revision, bridge.mirror().revision());
    let other = self::bridge();
    other.peer().fails_behind.store(ALL, Ordering::Relaxed);
    let error = other.restore(&mut &*all).await.unwrap_err();
    assert!(matches!(error, StoreError::OutcomeUnknown(_)), "{error}");
}

#[test]
fn a_restore_that_the_backend_refuses_asks_for_a_correction_first() {
    let reference = ResourceRef::of(&serde_json::json!({"kind": "ConfigMap", "metadata": {"name": "a"}})).unwrap();
    let advice = |error| restored_partly(2, &reference, error).to_string();
    assert!(advice(StoreError::invalid("no")).ends_with("correct the cause, then run the restore again"));
    assert!(advice(StoreError::outcome_unknown("late")).ends_with("run the restore again to continue"));
}
