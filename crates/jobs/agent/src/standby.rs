//! The images of services that would start on this node after a failover. A registry may be slow or down just then.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use revoada_net::random::random_bytes;
use revoada_scheduler::{Allocation, NamespacedName, StandbyGroup, StringMap, WorkId};
use revoada_system::task;
use tokio::time::Instant;

use crate::allocation::AgentShared;
use crate::containers::{PulledImage, invalid, recoverable};
use crate::driver::TaskSetupError;
use crate::task::AllocationContext;
use crate::{environment, fingerprint, folders};

/// The folder in the agent's for the files of these pulls.
const FOLDER: &str = "standby";
/// The interval at which the images count as used, so that they are not deleted even while the disk is full.
const USE_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a pull that has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// Pulls the images of a group as its allocation would.
pub(crate) async fn pull(agent: &AgentShared, standby: &StandbyGroup) -> Result<Vec<PulledImage>, TaskSetupError> {
    let job = &standby.version.job;
    let group = job.group(&standby.group);
    let group = group.ok_or_else(|| invalid("the job has no such group".to_owned()))?;
    let id = WorkId::of_bytes(&random_bytes().map_err(|error| recoverable(error.to_string()))?);
    let folder = agent.settings.folder.join(FOLDER).join(id.to_string());
    let of = Arc::new(AllocationContext {
        settings: Arc::clone(&agent.settings),
        allocation: Arc::new(Allocation {
            id,
            job: job.key(),
            group: group.name.clone(),
            ..Allocation::default()
        }),
        version: Arc::clone(&standby.version),
        group: group.clone(),
        folder: folder.clone(),
        runtime: folder.clone(),
    });
    let values = fingerprint::node_values(&agent.settings, &agent.fingerprint.borrow().attributes);
    let pulls = async {
        let mut images = Vec::new();
        for spec in group
            .tasks
            .iter()
            .filter(|spec| matches!(spec.driver.as_str(), "docker" | "podman"))
        {
            let task =
                environment::task_context(&of, spec, true, values.clone(), &StringMap::new()).map_err(invalid)?;
            images.push(Box::pin(agent.containers.pull_in_advance(&task)).await?);
        }
        Ok(images)
    };
    let pulled = pulls.await;
    drop(task::blocking(move || folders::delete(&folder)).await);
    pulled
}

/// A version of a job, by its index, and one of its groups.
type StandbyKey = (NamespacedName, u64, String);

/// Keeps the images of the groups that the orders for this node's copies name. Runs until it is dropped.
pub(crate) async fn keep(agent: &AgentShared) {
    // The ids of each group's images, or the time of the next attempt to pull them.
    let known = parking_lot::Mutex::new(BTreeMap::<StandbyKey, Result<Vec<String>, Instant>>::new());
    let key = |one: &StandbyGroup| (one.version.job.key(), one.version.indexes.create, one.group.clone());
    let mut assignment = agent.assignment.subscribe();
    let pull_new = async {
        let folder = agent.settings.folder.join(FOLDER);
        drop(task::blocking(move || folders::delete(&folder)).await);
        loop {
            let orders = assignment.borrow_and_update().mirrors.clone();
            let groups = orders.iter().flat_map(|order| &order.standby);
            let wanted: BTreeMap<StandbyKey, &StandbyGroup> = groups.map(|one| (key(one), one)).collect();
            known.lock().retain(|key, images| {
                wanted.contains_key(key) && images.as_ref().err().is_none_or(|retry_at| Instant::now() < *retry_at)
            });
            let is_wanted = |job: &NamespacedName, index| wanted.keys().any(|key| key.0 == *job && key.1 == index);
            agent.containers.standby_images.retain(is_wanted);
            for (key, standby) in wanted {
                if known.lock().contains_key(&key) {
                    continue;
                }
                let images = pull(agent, standby).await.map_err(|error| {
                    tracing::warn!(job = key.0.name, %error, "cannot pull an image for a failover to this node");
                    Instant::now() + RETRY_PAUSE
                });
                let ids = images.map(|images| images.into_iter().map(|image| image.id).collect());
                known.lock().insert(key, ids);
            }
            drop(tokio::time::timeout(RETRY_PAUSE, assignment.changed()).await);
        }
    };
    let mark_used = async {
        loop {
            tokio::time::sleep(USE_INTERVAL).await;
            (known.lock().values().flatten().flatten()).for_each(|id| agent.containers.note_image_use(id));
        }
    };
    tokio::join!(pull_new, mark_used);
}
