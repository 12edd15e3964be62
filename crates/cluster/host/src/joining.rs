//! A machine that joins a running cluster: it listens meanwhile, so that the members can reach it.
//!
//! Nothing is stored here. The caller writes the answer to the machine's folder and starts a node there; if it is
//! interrupted before that, the machine asks again with the same key and gets the same answer.

use std::collections::BTreeMap;
use std::sync::Arc;

use revoada_mesh::transport::NodeTransport;
use revoada_node::joining::machine::{ClosedGate, ask_to_join};

pub use revoada_node::directory::{MemberDirectory, StoredDirectory};
pub use revoada_node::joining::machine::{JoinClusterError, JoinProgress, JoiningMachine};
pub use revoada_node::joining::message::JoinedNode;
pub use revoada_node::joining::token::{JoinToken, JoinTokenError};
pub use revoada_node::untrusted::UntrustedMembership;

use crate::bind::bind;
use crate::boot::BootError;

/// Asks the members of a cluster to let a machine join, until one of them does or refuses. Waits without a limit for an
/// operator to admit the machine's key. Cancel-safe: asking again gives the same result.
///
/// # Errors
/// [`JoinClusterError`].
pub async fn join_cluster(
    machine: &JoiningMachine,
    progress: impl FnMut(JoinProgress) + Send,
) -> Result<JoinedNode, JoinClusterError> {
    join_cluster_as(machine, None, progress).await
}

/// Joins as [`join_cluster`] does, and asks to be called `name`. The cluster prefers a name that the token has.
///
/// # Errors
/// [`JoinClusterError`].
pub async fn join_cluster_as(
    machine: &JoiningMachine,
    name: Option<&str>,
    progress: impl FnMut(JoinProgress) + Send,
) -> Result<JoinedNode, JoinClusterError> {
    let listen = |error: BootError| JoinClusterError::Listen(Box::new(error));
    let gate = Arc::new(ClosedGate::of(machine));
    let transport = NodeTransport::new(&machine.key, gate);
    let transport = Arc::new(transport.map_err(|error| listen(BootError::Tls(error)))?);
    let listener = bind(machine.listen).await.map_err(|source| {
        let (address, hint) = (machine.listen, "");
        listen(BootError::Listen { address, hint, source })
    })?;
    // Members connect back to check that they reach this machine. Dropping the task closes the port for the node.
    let mut answering = tokio::task::JoinSet::new();
    answering.spawn(transport.clone().serve(listener, BTreeMap::new()));
    let joined = ask_to_join(machine, name, &transport, progress).await;
    answering.shutdown().await;
    joined
}
