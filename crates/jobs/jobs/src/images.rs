//! Looks up the images in use: those of all jobs in the keyspace, and those of one node at the leader.

use std::collections::BTreeSet;
use std::io;

use revoada_attest::NodeId;
use revoada_core::keyspace::KeyspaceView;
use revoada_failover::WorkStorage;
use revoada_scheduler::WorkId;
use revoada_store::StoreError;

use crate::image_names::all_images;
use crate::message::{encode, path, post, read_json};
use crate::service::JobsService;

/// Returns the images of all kept versions of all jobs, and of their allocations. It takes a while for many.
///
/// # Errors
/// A record cannot be read.
pub fn images_of_jobs(view: &KeyspaceView) -> Result<BTreeSet<String>, StoreError> {
    let state = WorkStorage::load(view, [0; 32])?;
    Ok(all_images(&state))
}

impl JobsService {
    /// Asks the leader for the images of a node's work. Every allocation that the node has received counts.
    ///
    /// # Errors
    /// No leader has answered.
    pub async fn images_of(&self, node: NodeId) -> io::Result<BTreeSet<String>> {
        let body = encode(&WorkId::of_bytes(node.as_bytes()));
        let answer = self.ask_leader(&mut || post(path::IMAGES, body.clone()), true).await;
        if !answer.status().is_success() {
            return Err(io::Error::other("no leader answers"));
        }
        read_json(answer.into_body()).await
    }
}
