//! The removal of locks that dead processes have left in the repository.
//!
//! restic can remove only all locks at once. That is safe while this cluster runs no restic, if each lock has expired or is of
//! one of the cluster's dead processes. Those have the cluster's digest as their host name. The name of a machine proves nothing,
//! because another cluster may have a machine of the same name.

use revoada_restic::{Restic, ResticLock};

use crate::BackupFailure;
use crate::node::BackupNode;
use crate::node_probe::NodeProbe;
use crate::records::BackupSchedule;

/// The age from which restic counts a lock as stale. A running restic renews its lock every five minutes.
const EXPIRY_MS: u64 = 30 * 60_000;
/// The time within which a restic that has lost its lock has a new one.
pub(crate) const RENEWAL_MS_MAX: u64 = 10 * 60_000;
/// The most locks that are examined.
const LOCKS_MAX: usize = 1_024;

/// The facts that a lock gives about its process.
#[derive(Debug, PartialEq, Eq)]
enum LockHolder {
    /// It has ended.
    Expired,
    /// It is of this cluster, whose nodes know whether it runs.
    Own,
    /// It may be running anywhere.
    Unknown,
}

fn holder_of(lock: &ResticLock, own_name: &str, now_ms: u64) -> LockHolder {
    let time = lock.time.parse::<jiff::Timestamp>().ok();
    let time_ms = time.and_then(|time| u64::try_from(time.as_millisecond()).ok());
    if time_ms.is_some_and(|time_ms| now_ms.saturating_sub(time_ms) > EXPIRY_MS) {
        LockHolder::Expired
    } else if lock.hostname == own_name {
        LockHolder::Own
    } else {
        LockHolder::Unknown
    }
}

impl BackupNode {
    /// Removes the locks if all are of dead processes, and notes the time of that in the schedule.
    pub async fn remove_dead_locks(&self, restic: &Restic, schedule: &mut BackupSchedule) -> Result<(), BackupFailure> {
        let ids = restic.lock_ids().await?;
        if ids.is_empty() || ids.len() > LOCKS_MAX {
            return Ok(());
        }
        let mut probe = NodeProbe::default();
        for id in &ids {
            // A lock that has vanished was removed or renewed by its process.
            let Ok(lock) = restic.lock(id).await else { return Ok(()) };
            match holder_of(&lock, restic.lock_name(), self.now_ms()) {
                LockHolder::Expired => {}
                LockHolder::Own => probe.processes.push(lock.pid),
                LockHolder::Unknown => return Ok(()),
            }
        }
        let nodes = self.probe_nodes(&probe).await;
        let is_running = nodes
            .iter()
            .any(|node| node.answer.as_ref().is_ok_and(|answer| !answer.running.is_empty()));
        if !is_running && restic.lock_ids().await? == ids {
            tracing::info!(
                count = ids.len(),
                "removing the locks that dead processes have left in the repository"
            );
            schedule.unlocked_ms = Some(self.now_ms());
            restic.remove_all_locks().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_of_another_host_name_counts_as_live_for_half_an_hour() {
        let holder = |(hostname, time): (&str, &str)| {
            let (hostname, time) = (hostname.to_owned(), format!("1970-01-01T01:{time}.5+01:00"));
            holder_of(&ResticLock { time, hostname, pid: 7 }, "revoada-c1", 40 * 60_000)
        };
        let locks = [
            ("revoada-c1", "39:00"),
            ("revoada-c2", "39:00"),
            ("node-1", "11:00"),
            ("node-1", "09:00"),
            ("node-1", "later"),
        ];
        let (own, unknown) = (LockHolder::Own, || LockHolder::Unknown);
        assert_eq!(
            locks.map(holder),
            [own, unknown(), unknown(), LockHolder::Expired, unknown()]
        );
    }
}
