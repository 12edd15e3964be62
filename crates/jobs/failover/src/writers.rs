//! The leader's decisions about the writers of mirrored volumes that depend on the silence of nodes (ADR 0021).

use std::collections::BTreeMap;
use std::time::Duration;

use revoada_scheduler::{LapsedPromises, MirrorCommand, STOPPED_AFTER_SILENCE_MS, VolumeId, WorkId, WorkState};

use crate::timing::HeartbeatTiming;

/// The missed heartbeats after which a node counts as silent here.
const SILENT_AFTER_HEARTBEATS: u32 = 2;
/// The heartbeats for which a writer has to keep proposing to drop a copy whose node answers. The fault may be its own, and if
/// it dies after the drop, the volume has no current copy left.
const DROP_AFTER_HEARTBEATS: u32 = 6;
/// The missed heartbeats after which a writer's node is down although its questions still reach a copy.
const BUSY_HEARTBEATS_MAX: u32 = 30;

/// Returns the time since a node's last heartbeat.
pub(crate) type SilenceOf<'a> = &'a dyn Fn(WorkId) -> Duration;

/// Returns true if a silent node is probably only busy, because a copy on a node that answers still hears its writer.
pub(crate) fn is_only_busy(
    node: WorkId,
    mut hearing: impl Iterator<Item = WorkId>,
    timing: HeartbeatTiming,
    silence_of: SilenceOf<'_>,
) -> bool {
    silence_of(node) < timing.interval * BUSY_HEARTBEATS_MAX && hearing.any(|other| silence_of(other) < timing.silence)
}

/// The proposals that wait, each by its volume and the version of its record, with the time at which it was first seen.
#[derive(Debug, Default)]
pub(crate) struct DelayedDrops(BTreeMap<(VolumeId, u64), Duration>);

impl DelayedDrops {
    /// Returns the commands that are due.
    pub fn check(
        &mut self,
        lapses: impl Iterator<Item = LapsedPromises>,
        timing: HeartbeatTiming,
        silence_of: SilenceOf<'_>,
        now: Duration,
    ) -> Vec<MirrorCommand> {
        let is_silent = |node: &WorkId| silence_of(*node) >= timing.interval * SILENT_AFTER_HEARTBEATS;
        let (earlier, mut commands) = (std::mem::take(&mut self.0), Vec::new());
        for lapse in lapses.filter(|lapse| !is_silent(&lapse.writer)) {
            let key = (lapse.volume, lapse.version);
            let since = earlier.get(&key).copied().unwrap_or(now);
            self.0.insert(key, since);
            if lapse.nodes.iter().all(is_silent) || now - since >= timing.interval * DROP_AFTER_HEARTBEATS {
                commands.push(MirrorCommand::AcceptLapse(lapse.volume));
            }
        }
        commands
    }
}

/// Returns the commands for the nodes whose guards have frozen all users by now.
pub(crate) fn stopped_writers(state: &WorkState, silence_of: SilenceOf<'_>) -> impl Iterator<Item = MirrorCommand> {
    let nodes = state.unstopped_writers().into_iter();
    let stopped = nodes.filter(move |node| silence_of(*node) >= Duration::from_millis(STOPPED_AFTER_SILENCE_MS));
    stopped.map(MirrorCommand::NoteStop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITER: WorkId = WorkId(1);
    const PARTNER: WorkId = WorkId(2);
    const TIMING: HeartbeatTiming = HeartbeatTiming {
        interval: Duration::from_millis(334),
        silence: Duration::from_secs(1),
    };

    fn silences(of_writer_ms: u64, of_partner_ms: u64) -> impl Fn(WorkId) -> Duration {
        move |node| Duration::from_millis(if node == WRITER { of_writer_ms } else { of_partner_ms })
    }

    /// Returns the tenth of a second in which a proposal is accepted, if the silences grow at these rates.
    fn accepted_at(writer_rate: u64, partner_rate: u64) -> Option<u64> {
        let mut drops = DelayedDrops::default();
        (0..100).find(|tenth| {
            let lapse = LapsedPromises {
                volume: VolumeId(7),
                version: 1,
                writer: WRITER,
                nodes: [PARTNER].into(),
            };
            let silence_of = silences(tenth * 100 * writer_rate, tenth * 100 * partner_rate);
            let now = Duration::from_millis(tenth * 100);
            !drops.check([lapse].into_iter(), TIMING, &silence_of, now).is_empty()
        })
    }

    #[test]
    fn a_copy_is_dropped_soon_if_its_node_is_silent_too_and_never_by_a_silent_writer() {
        let accepted = [(0, 1), (0, 0), (1, 0), (1, 1)].map(|(writer, partner)| accepted_at(writer, partner));
        assert_eq!(accepted, [Some(7), Some(21), None, None]);
    }

    #[test]
    fn a_node_is_only_busy_for_ten_seconds_and_while_a_node_that_answers_hears_its_writer() {
        let is_busy = |hearing: &[WorkId], writer_ms, partner_ms| {
            is_only_busy(
                WRITER,
                hearing.iter().copied(),
                TIMING,
                &silences(writer_ms, partner_ms),
            )
        };
        assert!(is_busy(&[PARTNER], 9_900, 300));
        assert!(!is_busy(&[PARTNER], 10_100, 300) && !is_busy(&[PARTNER], 2_000, 2_000) && !is_busy(&[], 2_000, 0));
    }
}
