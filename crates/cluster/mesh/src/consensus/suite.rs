//! openraft's own suite for implementors, on our log and state machine.

use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use revoada_attest::{NodeId, NodeKey};
use revoada_core::cluster_file::{ClusterFile, InitialMember};
use revoada_core::declaration::{ClusterDeclaration, prescribed_for};
use tempfile::TempDir;

use super::checkpoint::{CheckpointFolder, OpenedCheckpoints};
use super::log_store::LogStore;
use super::machine::ClusterStateMachine;
use super::types::RaftTypes;
use crate::log::{LogEngine, RaftLogOptions};
use crate::runtime::Tokio;

struct SuiteStoreBuilder;

fn cluster_file() -> Arc<ClusterFile> {
    let declaration = ClusterDeclaration::validate(prescribed_for("quorum-3m", 3).unwrap()).unwrap();
    let initial_members = (1..=3).map(|n| {
        (
            NodeKey::from_seed([n; 32]).id(),
            InitialMember::named(format!("node-{n}")),
        )
    });
    Arc::new(ClusterFile::validate(declaration, initial_members, None).unwrap())
}

impl StoreBuilder<RaftTypes<Tokio>, LogStore, ClusterStateMachine, TempDir> for SuiteStoreBuilder {
    async fn build(&self) -> Result<(TempDir, LogStore, ClusterStateMachine), StorageError<RaftTypes<Tokio>>> {
        let dir = tempfile::tempdir().unwrap();
        let options = RaftLogOptions {
            segment_bytes: 1 << 16,
            ..RaftLogOptions::default()
        };
        let engine = LogEngine::open(&dir.path().join("log"), options).unwrap().engine;
        let cluster_file = cluster_file();
        let OpenedCheckpoints { checkpoints, loaded } = CheckpointFolder::open(
            Arc::new(crate::files::SystemFiles::default()),
            &dir.path().join("checkpoints"),
            cluster_file.clone(),
        )
        .unwrap();
        let log = LogStore::new(engine, NodeId::from_bytes([0; 32])).unwrap();
        let machine = ClusterStateMachine::new(&cluster_file, Arc::new(checkpoints), loaded, log.seats().clone());
        Ok((dir, log, machine))
    }
}

#[tokio::test]
async fn the_log_and_the_state_machine_pass_openrafts_suite() {
    Suite::test_all(SuiteStoreBuilder).await.unwrap();
}
