//! Decides which records to mark and to delete. It reads no clock and no keyspace.
//!
//! A record that no root leads to is marked with the time. It is deleted once that is a retention ago, unless a record that
//! stays leads to it. All records of an image are marked in one pass, so they expire together. Rejected: marking a layer only
//! when its manifest is deleted, which makes the retention count once for each level.

use crate::service::limits::RETENTION_PARTS;
use crate::service::record::RecordLife;

/// The need for a record itself, whatever refers to it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordNeed {
    #[default]
    None,
    /// It may be needed: it is neither marked nor deleted, and keeps the mark that it has.
    Unknown,
    /// It is a root: a tag, a pin, or something that work or a rollout names.
    Needed,
}

/// A record in the graph of references, which name records by their positions.
#[derive(Debug, Clone, Default)]
pub struct GraphRecord {
    pub life: RecordLife,
    pub need: RecordNeed,
    /// It is a copy from upstream. It belongs to no push, and its use is recorded only now and then.
    pub is_mirrored: bool,
    /// The records without which it is broken. These references form no cycle.
    pub parts: Vec<usize>,
    /// The manifests that describe it.
    pub referrers: Vec<usize>,
}

/// The next life of one record.
#[derive(Debug, PartialEq, Eq)]
pub struct RecordMark {
    /// The position of the record in the graph.
    pub index: usize,
    pub life: RecordLife,
}

/// The changes of one collection.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CollectionPlan {
    /// Records that get a mark, lose theirs, or stay beyond the grace of their push.
    pub marks: Vec<RecordMark>,
    /// Records to delete, each before its parts: the collection may stop anywhere.
    pub deletions: Vec<usize>,
    /// A record waits for a later time, so the clock has to run.
    pub is_waiting: bool,
}

pub fn plan_collection(records: &[GraphRecord], now_ms: u64, retention_ms: u64) -> CollectionPlan {
    let is_pushed = |record: &GraphRecord| {
        !record.is_mirrored && record.life.kept_until_ms.is_some_and(|until_ms| now_ms < until_ms)
    };
    let is_young = |record: &GraphRecord| {
        let slack_ms = u64::from(record.is_mirrored) * retention_ms / u64::from(RETENTION_PARTS);
        let mark = record.life.unused_since_ms;
        mark.is_none_or(|since_ms| now_ms < since_ms.saturating_add(retention_ms).saturating_add(slack_ms))
    };
    let needed = reached(records, &|record| record.need == RecordNeed::Needed);
    let maybe_needed = reached(records, &|record| record.need != RecordNeed::None);
    let kept = reached(records, &|record| {
        record.need != RecordNeed::None || is_young(record) || is_pushed(record)
    });
    let mut plan = CollectionPlan {
        deletions: parents_first(records, &kept),
        ..CollectionPlan::default()
    };
    for (index, record) in records.iter().enumerate() {
        let life = RecordLife {
            unused_since_ms: match record.life.unused_since_ms {
                Some(_) if needed[index] => None,
                None if !maybe_needed[index] => Some(now_ms),
                mark => mark,
            },
            kept_until_ms: record.life.kept_until_ms.filter(|_| is_pushed(record)),
        };
        if kept[index] && life != record.life {
            plan.marks.push(RecordMark { index, life });
        }
        plan.is_waiting |= is_pushed(record) || kept[index] && !maybe_needed[index];
    }
    plan
}

/// Returns, for each record, whether a start leads to it.
fn reached(records: &[GraphRecord], is_start: &dyn Fn(&GraphRecord) -> bool) -> Vec<bool> {
    let mut reached: Vec<bool> = records.iter().map(is_start).collect();
    let mut next: Vec<usize> = (0..records.len()).filter(|index| reached[*index]).collect();
    while let Some(index) = next.pop() {
        for &other in records[index].parts.iter().chain(&records[index].referrers) {
            if !std::mem::replace(&mut reached[other], true) {
                next.push(other);
            }
        }
    }
    reached
}

/// Sorts the records that are not kept topologically (Kahn's algorithm).
fn parents_first(records: &[GraphRecord], kept: &[bool]) -> Vec<usize> {
    let expired = || (0..records.len()).filter(|index| !kept[*index]);
    let mut parents = vec![0_u32; records.len()];
    for &part in expired().flat_map(|index| &records[index].parts) {
        parents[part] += 1;
    }
    let mut next: Vec<usize> = expired().filter(|index| parents[*index] == 0).collect();
    let mut order = Vec::new();
    while let Some(index) = next.pop() {
        order.push(index);
        for &part in &records[index].parts {
            parents[part] -= 1;
            if parents[part] == 0 && !kept[part] {
                next.push(part);
            }
        }
    }
    order
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const RETENTION_MS: u64 = 80;

    fn graphs() -> impl Strategy<Value = Vec<GraphRecord>> {
        let time = || proptest::option::of(0..200_u64);
        let others = |most| vec(0..24_usize, 0..most);
        vec((time(), time(), 0..12_u8, others(3), others(2)), 1..24).prop_map(|drawn| {
            let count = drawn.len();
            let records = drawn.into_iter().enumerate();
            let records = records.map(|(index, (mark, kept, kind, parts, referrers))| GraphRecord {
                life: RecordLife {
                    unused_since_ms: mark,
                    kept_until_ms: kept,
                },
                need: match kind {
                    0 => RecordNeed::Needed,
                    1 => RecordNeed::Unknown,
                    _ => RecordNeed::None,
                },
                is_mirrored: kind == 2,
                parts: parts
                    .into_iter()
                    .filter(|part| (index + 1..count).contains(part))
                    .collect(),
                referrers: referrers.into_iter().filter(|other| *other < count).collect(),
            });
            records.collect()
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn nothing_is_deleted_early_and_no_prefix_of_the_deletions_breaks_a_record(records in graphs(), now_ms in 0..400_u64) {
            let plan = plan_collection(&records, now_ms, RETENTION_MS);
            for (position, &index) in plan.deletions.iter().enumerate() {
                let record = &records[index];
                prop_assert_eq!(record.need, RecordNeed::None);
                prop_assert!(record.life.unused_since_ms.is_some_and(|since| since + RETENTION_MS <= now_ms));
                prop_assert!(record.is_mirrored || record.life.kept_until_ms.is_none_or(|until| until <= now_ms));
                for (other, parent) in records.iter().enumerate() {
                    prop_assert!(!parent.parts.contains(&index) || plan.deletions[..position].contains(&other));
                    prop_assert!(!parent.referrers.contains(&index) || plan.deletions.contains(&other));
                }
            }
        }

        #[test]
        fn all_garbage_is_deleted_one_retention_after_one_pass_and_then_nothing_is_written(mut records in graphs()) {
            for RecordMark { index, life } in plan_collection(&records, 200, RETENTION_MS).marks {
                records[index].life = life;
            }
            let later = plan_collection(&records, 200 + RETENTION_MS * 9 / 8, RETENTION_MS);
            let live = reached(&records, &|record| record.need != RecordNeed::None);
            prop_assert_eq!(later.deletions.len(), live.iter().filter(|is_live| !**is_live).count());
            prop_assert!(later.marks.is_empty() && !later.is_waiting);
        }
    }
}
