//! The token for the native API over TLS.
//!
//! The cluster file has the digest of the first one, and any initial member may have a copy. A renewed token's digest is
//! in the replicated state, with the node that has it. No token is accepted once a node that has it was removed.
//!
//! Rejected: creating a new token with each removal. No operator would have it.

use std::sync::Arc;

use bytes::Bytes;
use revoada_attest::{Digest, NodeId};
use revoada_core::keyspace::{KeyspaceOperation, Txn, TxnOp, space};
use revoada_core::machine::ClusterCommand;
use revoada_mesh::runtime::Runtime;
use revoada_store::admin::AdminError;
use revoada_store::{OutcomeUnknown, Unavailable};
use serde::{Deserialize, Serialize};

use crate::directory::StoredDirectory;
use crate::driver::RoleDriver;

/// Returns the digest of the token that opens the API, given the record of its last renewal; or the reason why none does.
pub type ApiTokenInForce = Arc<dyn Fn(Option<&[u8]>) -> Result<Digest, String> + Send + Sync>;

const WITHDRAWN: &str = "this token is no longer valid, because a node that may have it was removed from the cluster: \
                         `revoada token rotate operator` creates a new one on a node";

/// Any record without a digest revokes the token.
const REVOKED: &str =
    "the token of the user operator was revoked: `revoada token rotate operator` creates a new one on a node";

/// A renewed token.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct RenewedApiToken {
    digest: Digest,
    /// The node on which it was created.
    holder: NodeId,
}

/// Replaces the token by the one with this digest, which an operator has created on this node.
pub(crate) async fn renew<R: Runtime>(driver: &RoleDriver<R>, digest: Digest) -> Result<(), AdminError> {
    let holder = driver.me;
    let renewed = serde_json::to_vec(&RenewedApiToken { digest, holder })
        .map_err(|error| Unavailable::because("cannot store the token", error))?;
    let put = TxnOp::put(Bytes::from_static(space::API_TOKEN), renewed);
    let operation = KeyspaceOperation::Txn(Txn::always(vec![put]));
    let stored = driver.consensus.propose(ClusterCommand::Keyspace(operation)).await?;
    stored.map_err(|refused| OutcomeUnknown::new(refused.reason))?;
    Ok(())
}

pub(crate) fn in_force<R: Runtime>(driver: RoleDriver<R>, directory: Arc<StoredDirectory>) -> ApiTokenInForce {
    Arc::new(move |record| {
        let renewed = record.map(serde_json::from_slice::<RenewedApiToken>);
        driver.consensus.read(|state| {
            // A node that does not replicate has the record from the leader, and knows the removed nodes by its directory.
            let is_applied = state.keyspace().get(space::API_TOKEN).map(|version| &*version.value) == record;
            let was_removed = |id: &NodeId| is_applied && !state.is_member(id) || directory.was_removed(id);
            match renewed {
                Some(Err(_)) => Err(REVOKED.to_owned()),
                Some(Ok(token)) if was_removed(&token.holder) => Err(WITHDRAWN.to_owned()),
                Some(Ok(token)) => Ok(token.digest),
                None if driver.cluster_file.initial_members().keys().any(was_removed) => Err(WITHDRAWN.to_owned()),
                None => {
                    let first = driver.cluster_file.token_digest();
                    first.ok_or_else(|| {
                        "this cluster has no token: `revoada token rotate operator` creates one".to_owned()
                    })
                }
            }
        })
    })
}
