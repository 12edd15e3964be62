//! The conformance suite of all backends, for jobs.

use std::sync::Arc;

use revoada_store::Capability::{AnyKind, Verbatim};
use revoada_store::StoreBackend;
use revoada_store::conformance::run_in;

use crate::agent::Agent;
use crate::support::{DIALECT, backend};

#[tokio::test]
async fn a_nomad_does_all_that_a_backend_does_with_jobs() {
    let report = run_in(&DIALECT, || {
        Box::pin(async {
            // The agent has to live as long as its backend, whose lifetime is unknown here.
            let agent: &'static Agent = Box::leak(Box::new(Agent::start().await));
            backend(agent).await as Arc<dyn StoreBackend>
        })
    });
    let report = report.await;
    report.assert_passed(&[Verbatim, AnyKind]);
    report.assert_documented();
}
