//! The authors and last versions of a node's resources.

use std::sync::Arc;

use revoada_core::genesis::Genesis;
use revoada_mesh::consensus::Consensus;
use revoada_mesh::keyspace::RaftKeyspace;
use revoada_store::StoreBackend;
use revoada_store::versions::{ResourceVersions, WithoutVersions};

use crate::node::NodeOptions;

/// Returns `store`, the declared backend, with its versions.
pub(crate) fn of(
    _: &NodeOptions,
    _: &Genesis,
    _: &Consensus,
    _: Arc<RaftKeyspace>,
    store: Arc<dyn StoreBackend>,
) -> Arc<dyn ResourceVersions> {
    Arc::new(WithoutVersions(store))
}
