//! The rotation of the local CA, and the record of the nodes that were removed by force and have its key.
//!
//! A record names the root that the node had, and is never deleted. So the warning ends with a rotation, and returns if a restore
//! brings the old CA back.

use std::collections::BTreeSet;

use bytes::Bytes;
use revoada_attest::NodeId;
use revoada_certificates::{CertificateIssuer, IssuerCluster as _};
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_core::keyspace::space::CERTIFICATES;
use revoada_core::keyspace::{KeyRange, RangeQuery, Txn, TxnOp};
use revoada_node::subsystem::LeaderRefusal;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{CertificatesNode, IngressCertificates};
use crate::limits::{SETTINGS_WAIT_MAX, STATUS_WAIT_MAX};

/// The prefix of the records, among those of the issuer, which ignores them.
const EXPOSED_PREFIX: &str = "exposed/";

/// A forced removal that was requested.
#[derive(Serialize, Deserialize)]
struct ExposedLocalCa {
    node: NodeId,
    /// The root of the local CA at that time, in PEM.
    root: String,
}

fn stored_key(key: &str) -> Bytes {
    [CERTIFICATES, key.as_bytes()].concat().into()
}

impl CertificatesNode {
    /// Records that a trusted node is about to be removed by force. A failure does not hold up the removal.
    pub(super) async fn record_exposure(&self, node: NodeId) {
        let root = {
            let view = self.keyspace.view_at_hand();
            let stored = view.get(&stored_key(CertificateIssuer::LOCAL_CA_KEY));
            stored.and_then(|stored| CertificateIssuer::root_in(&stored.value[..]).ok())
        };
        let Some(root) = root.filter(|_| self.parts.roster.trusted().contains(&node)) else {
            return;
        };
        let record = serde_json::to_vec(&ExposedLocalCa { node, root }).expect("a record has string keys only");
        let write = TxnOp::put(stored_key(&format!("{EXPOSED_PREFIX}{node}")), record);
        let written = timeout(STATUS_WAIT_MAX, self.keyspace.txn(Txn::always(vec![write]))).await;
        if !matches!(written, Ok(Ok(_))) {
            tracing::warn!(
                "cannot record that the node has the key of the local CA: run `revoada ingress ca --rotate`"
            );
        }
    }

    /// Returns the roots whose keys were on nodes that are now removed.
    pub(super) fn exposed_roots(&self) -> BTreeSet<String> {
        let query = RangeQuery::of(KeyRange::Prefix(stored_key(EXPOSED_PREFIX)));
        let read = self.keyspace.view_at_hand().range(&query);
        let entries = read.map(|read| read.entries).unwrap_or_default();
        let records = entries
            .iter()
            .filter_map(|entry| serde_json::from_slice::<ExposedLocalCa>(&entry.version.value[..]).ok());
        let removed = records.filter(|record| !self.parts.roster.trusted().contains(&record.node));
        removed.map(|record| record.root).collect()
    }
}

impl IngressCertificates {
    /// On the leader, replaces the local CA and its certificates, and waits a while for the nodes. Returns the new root in PEM.
    pub(crate) async fn rotate_local_ca(&self) -> Result<String, LeaderRefusal> {
        let not_ready = || LeaderRefusal::new(ErrorKind::Unavailable, "the leader has not read the certificates yet");
        let term = self.0.term().ok_or_else(not_ready)?;
        // A task of its own, because the caller may hang up between the write and its record in memory.
        let rotation = tokio::spawn(async move {
            let root = term.issuer.rotate_local_ca().await;
            if root.is_ok() {
                let version = term.issuer.published().borrow().version;
                drop(timeout(SETTINGS_WAIT_MAX, term.cluster.served(version)).await);
            }
            root
        });
        let why = match rotation.await {
            Ok(Ok(root)) => return Ok(root),
            Ok(Err(stopped)) => stopped.reason,
            Err(error) => ErrorChain(&error).to_string(),
        };
        let why = format!("{why}; run the command again");
        Err(LeaderRefusal::new(ErrorKind::OutcomeUnknown, why))
    }
}
