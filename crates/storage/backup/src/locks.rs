//! The removal of locks that dead nodes have left in the repository.
//!
//! restic by itself gives up the lock of another machine after 30 minutes, and can otherwise only remove all locks at once. That
//! is safe while this cluster runs no restic, if each lock is known to be one of its dead processes.

use revoada_restic::{Restic, ResticLock};

use crate::BackupFailure;
use crate::node::BackupNode;
use crate::node_probe::{NodeProbe, ProbeAnswer};
use crate::records::BackupSchedule;

/// The most by which the clocks of two nodes are taken to differ.
const CLOCK_SKEW_MS: u64 = 2_000;
/// The most locks that are examined.
const LOCKS_MAX: usize = 64;

/// Returns true if a machine of the cluster took a lock during an interrupted backup, and no node sees its process.
fn is_abandoned(lock: &ResticLock, schedule: &BackupSchedule, nodes: &[ProbeAnswer]) -> bool {
    let Ok(time) = lock.time.parse::<jiff::Timestamp>() else {
        return false;
    };
    let time_ms = u64::try_from(time.as_millisecond()).unwrap_or_default();
    let mut periods = schedule.interruptions.iter();
    let is_running = |node: &ProbeAnswer| node.hostname == lock.hostname && node.running.contains(&lock.pid);
    schedule.hostnames.contains(&lock.hostname)
        && periods.any(|period| {
            (period.start().saturating_sub(CLOCK_SKEW_MS)..=period.end() + CLOCK_SKEW_MS).contains(&time_ms)
        })
        && !nodes.iter().any(is_running)
}

impl BackupNode {
    /// Removes the locks of dead processes.
    pub async fn remove_dead_locks(&self, restic: &Restic, schedule: &BackupSchedule) -> Result<(), BackupFailure> {
        restic.remove_stale_locks().await?;
        let ids = restic.lock_ids().await?;
        if ids.is_empty() || ids.len() > LOCKS_MAX {
            return Ok(());
        }
        let mut locks = Vec::new();
        for id in &ids {
            // A lock that has vanished was removed or renewed by its process.
            let Ok(lock) = restic.lock(id).await else { return Ok(()) };
            locks.push(lock);
        }
        let probe = NodeProbe {
            processes: locks.iter().map(|lock| lock.pid).collect(),
            ..NodeProbe::default()
        };
        let nodes = self.probe_nodes(&probe).await.into_iter();
        let nodes: Vec<ProbeAnswer> = nodes.filter_map(|node| node.answer.ok()).collect();
        if locks.iter().all(|lock| is_abandoned(lock, schedule, &nodes)) && restic.lock_ids().await? == ids {
            tracing::info!(
                count = ids.len(),
                "removing the locks that dead nodes have left in the repository"
            );
            restic.remove_all_locks().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lock_of_a_dead_process_of_an_interrupted_backup_is_abandoned() {
        let mut schedule = BackupSchedule::default();
        schedule.hostnames.extend(["alive", "dead"].map(str::to_owned));
        schedule.begin(60_000);
        schedule.begin(120_000);
        let nodes = [ProbeAnswer {
            hostname: "alive".to_owned(),
            running: vec![7],
            ..ProbeAnswer::default()
        }];
        let judge = |(hostname, pid, time): (&str, u32, &str)| {
            let (hostname, time) = (hostname.to_owned(), format!("1970-01-01T01:{time}.5+01:00"));
            is_abandoned(&ResticLock { time, hostname, pid }, &schedule, &nodes)
        };
        let locks = [
            ("dead", 7, "01:30"),
            ("alive", 8, "01:30"),
            ("alive", 7, "01:30"),
            ("laptop", 7, "01:30"),
            ("dead", 7, "03:00"),
        ];
        assert_eq!(locks.map(judge), [true, true, false, false, false]);
    }
}
