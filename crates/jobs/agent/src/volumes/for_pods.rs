//! The volumes of a node whose work Kubernetes runs: their folders follow the records, and the report follows the Pods.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use revoada_scheduler::{FOLDER_ENGINE, NamespacedName, NodeAssignment, VolumeRecord, VolumeStatus, WorkId};
use revoada_system::task;
use tokio::time::Instant;

use super::store::NodeVolumes;
use crate::pod_volumes::plain_folders;

/// The interval at which the folders are listed, which others may delete or put back.
const LISTING_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which the mounts are compared with the kernel's table.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which a Pod keeps a volume that the leader wants back. Kubernetes has to learn first where the next Pod can run.
const DISPLACEMENT_DELAY: Duration = Duration::from_secs(3);

/// Returns true if a node has to create the folder of a record.
fn is_new(assignment: &NodeAssignment, record: &VolumeRecord) -> bool {
    let volume = NamespacedName::new(&record.key.namespace, &record.key.name);
    let mut bound = assignment.bound.iter();
    record.missing && bound.any(|bound| bound.volume == volume && bound.creating_on == Some(record.key.node))
}

/// Returns the volumes that a node may not have, each with the reason.
fn denied(assignment: &NodeAssignment, node: WorkId) -> BTreeMap<NamespacedName, String> {
    let bound = assignment.bound.iter();
    let denied = bound.filter_map(|bound| Some((bound.volume.clone(), bound.waiting.get(&node)?.clone())));
    denied.collect()
}

impl NodeVolumes {
    /// Runs until it is dropped.
    pub(super) async fn keep_for_pods(&self) {
        tokio::join!(self.keep_folders(), self.report_wishes(), self.review_mounts());
    }

    /// Lists the folders, and reports them.
    pub(super) async fn report_folders(&self) -> io::Result<()> {
        let (mut listed, agent) = (self.listed.lock().await, self.settings.folder.clone());
        *listed = task::blocking(move || plain_folders::list(&agent)).await?;
        self.publish(FOLDER_ENGINE, &listed);
        Ok(())
    }

    async fn keep_folders(&self) {
        let mut assignment = self.assignment.clone();
        loop {
            let seen = Arc::clone(&assignment.borrow_and_update());
            if let Err(error) = self.report_folders().await {
                tracing::warn!(%error, "cannot list the folders of volumes");
            }
            for record in seen.volumes.iter().filter(|record| !record.is_mirrored()) {
                let changed = match record.status {
                    VolumeStatus::Deleting => self.remove(&record.engine_name).await,
                    _ if is_new(&seen, record) => self.create(&record.engine_name, &[]).await,
                    _ => Ok(()),
                };
                if let Err(error) = changed {
                    tracing::warn!(volume = record.key.name, %error, "cannot create or delete a volume");
                }
            }
            drop(tokio::time::timeout(LISTING_INTERVAL, assignment.changed()).await);
        }
    }

    async fn report_wishes(&self) {
        let mut state = self.pods.state();
        while state.changed().await.is_ok() {
            self.change_report(|_| ());
        }
    }

    async fn review_mounts(&self) {
        let mut denied_since: BTreeMap<NamespacedName, Instant> = BTreeMap::new();
        loop {
            let mut denied = denied(&self.assignment.borrow(), self.settings.node);
            denied_since.retain(|volume, _| denied.contains_key(volume));
            denied.retain(|volume, _| {
                let since = denied_since.entry(volume.clone()).or_insert_with(Instant::now);
                since.elapsed() >= DISPLACEMENT_DELAY
            });
            let pods = Arc::clone(&self.pods);
            task::blocking(move || pods.review(|mount| denied.get(&mount.of.volume).cloned())).await;
            let state = self.pods.state();
            let has_ended = |uid: &str| !state.borrow().mounts.values().any(|mount| mount.of.uid == uid);
            self.mirrors.guard.release(has_ended).await;
            tokio::time::sleep(REVIEW_INTERVAL).await;
        }
    }
}
