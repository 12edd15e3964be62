//! Mapping of the server's versions to revisions: an offset is added, which is 0 until a restore needs more.
//!
//! A restore has to end above every revision that the origin of the snapshot has issued, which may be far ahead of this
//! server. So the offset grows, and is stored in an object on the server: every node that mirrors it computes the same
//! revisions, even after a restart. Reading that object is also the probe of the server. Rejected: an offset in the
//! memory of one node, whose revisions would go back with its next start.

use std::sync::atomic::{AtomicU64, Ordering};

use hyper::Method;
use revoada_core::error::ErrorChain;
use revoada_store::MirrorKeyspace;
use serde_json::{Value, json};

use super::call::{KubeCall, escaped};
use super::refusal::{KubeCallError, KubeRefusalReason};
use super::server::KubeServer;

/// Name of the ConfigMap with the offset, in the namespace of resources that name none.
const OBJECT: &str = "revoada-revisions";
/// Its field manager. It differs from revoada's own, so that the object is in no snapshot.
const OWNER: &str = "revoada-revisions";

/// Offset of the revisions from the server's versions.
#[derive(Debug, Default)]
pub(super) struct RevisionOffset {
    above: AtomicU64,
}

impl RevisionOffset {
    /// Returns the revision for a `version` of the server.
    pub(super) fn of(&self, version: u64) -> u64 {
        version.saturating_add(self.above.load(Ordering::Relaxed))
    }

    /// Reads the offset; if another node has raised it, all watches here restart.
    pub(super) async fn look(&self, server: &KubeServer, mirror: &MirrorKeyspace) -> Result<(), KubeCallError> {
        let above = match server.probe(&KubeCall::get(path(server))).await {
            Ok(answer) => {
                let object: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
                object["data"]["above"]
                    .as_str()
                    .and_then(|above| above.parse().ok())
                    .unwrap_or(0)
            }
            // No restore has needed the offset yet; or this account may not read it, and then it could not write it
            // either.
            Err(error) if error.is(KubeRefusalReason::Missing) || error.is(KubeRefusalReason::Denied) => 0,
            Err(error) => return Err(error),
        };
        let before = self.above.fetch_max(above, Ordering::Relaxed);
        if above > before && mirror.revision() > 0 {
            let raised = mirror.reset(mirror.revision() + (above - before));
            raised.map_err(|error| KubeCallError::NoAnswer(ErrorChain(&error).to_string()))?;
        }
        Ok(())
    }

    /// Ensures that the version after `newest` maps to a revision above `wanted`, on every node.
    pub(super) async fn raise(&self, server: &KubeServer, newest: u64, wanted: u64) -> Result<(), KubeCallError> {
        if self.of(newest) >= wanted {
            return Ok(());
        }
        let above = wanted - newest;
        let object = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": OBJECT}, "data": {"above": above.to_string()},
        });
        let path = format!("{}?fieldManager={OWNER}&force=true", path(server));
        let body = object.to_string().into_bytes();
        let call = KubeCall::sending(Method::PATCH, path, "application/apply-patch+yaml", body);
        server.call(&call).await?;
        self.above.fetch_max(above, Ordering::Relaxed);
        Ok(())
    }
}

fn path(server: &KubeServer) -> String {
    format!("/api/v1/namespaces/{}/configmaps/{OBJECT}", escaped(&server.namespace))
}
