//! The ranges that a copy may lack, so that a short absence needs no full comparison (rule 7).

use std::collections::{BTreeMap, VecDeque};

use crate::message::Extent;

/// A set of numbered ranges, as a sparse bitmap.
#[derive(Debug, Default)]
pub(super) struct RangeSet(BTreeMap<u64, u64>);

impl RangeSet {
    pub fn insert(&mut self, range: u64) {
        *self.0.entry(range / 64).or_default() |= 1 << (range % 64);
    }

    fn first(&self) -> Option<u64> {
        let (word, bits) = self.0.first_key_value()?;
        Some(word * 64 + u64::from(bits.trailing_zeros()))
    }

    fn pop_first(&mut self) -> Option<u64> {
        let first = self.first()?;
        let mut word = self.0.first_entry()?;
        *word.get_mut() &= !(1 << (first % 64));
        if *word.get() == 0 {
            word.remove();
        }
        Some(first)
    }

    pub fn len(&self) -> u64 {
        self.0.values().map(|bits| u64::from(bits.count_ones())).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes the first run of adjacent ranges, of at most `bytes_max`, and returns it.
    pub fn pop_run(&mut self, range_bytes: u64, bytes_max: u64) -> Option<Extent> {
        let (first, mut count) = (self.pop_first()?, 1);
        while (count + 1) * range_bytes <= bytes_max && self.first() == Some(first + count) {
            self.pop_first();
            count += 1;
        }
        Some(Extent {
            offset: first * range_bytes,
            length: count * range_bytes,
        })
    }
}

/// The ranges that were written after the marker of a copy's last answered flush.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    /// The number of writes before that marker.
    since: u64,
    /// The ranges before each unanswered marker, with the number of writes before it.
    marked: VecDeque<(u64, RangeSet)>,
    /// The ranges after the last marker.
    latest: RangeSet,
}

impl ChangeLog {
    pub fn since(sequence: u64) -> Self {
        Self {
            since: sequence,
            ..Self::default()
        }
    }

    pub fn record(&mut self, extent: Extent, range_bytes: u64) {
        for range in extent.chunks(range_bytes) {
            self.latest.insert(range);
        }
    }

    /// Notes that a marker was sent after this number of writes.
    pub fn mark(&mut self, sequence: u64) {
        self.marked.push_back((sequence, std::mem::take(&mut self.latest)));
    }

    /// Forgets the ranges before a marker that was answered.
    pub fn confirm(&mut self, sequence: u64) {
        self.marked.retain(|(marker, _)| *marker > sequence);
        self.since = self.since.max(sequence);
    }

    /// Returns all ranges in which a copy with this number of writes may differ; none if it is older than the log.
    pub fn missed_after(mut self, sequence: u64) -> Option<RangeSet> {
        for (word, bits) in self.marked.into_iter().flat_map(|(_, ranges)| ranges.0) {
            *self.latest.0.entry(word).or_default() |= bits;
        }
        (sequence >= self.since).then_some(self.latest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log() -> ChangeLog {
        let mut log = ChangeLog::since(0);
        log.record(Extent { offset: 0, length: 1 }, 10);
        log.mark(1);
        log.record(
            Extent {
                offset: 625,
                length: 30,
            },
            10,
        );
        log.mark(2);
        log.record(
            Extent {
                offset: 900,
                length: 10,
            },
            10,
        );
        log.confirm(1);
        log
    }

    #[test]
    fn the_ranges_after_the_last_answered_marker_are_sent_in_runs() {
        let mut missed = log().missed_after(1).unwrap();
        assert_eq!(missed.len(), 5);
        let runs = std::iter::from_fn(|| missed.pop_run(10, 30)).map(|run| (run.offset, run.length));
        assert_eq!(runs.collect::<Vec<_>>(), [(620, 30), (650, 10), (900, 10)]);
    }

    #[test]
    fn a_copy_that_is_older_than_its_last_answer_is_compared_in_full() {
        assert!(log().missed_after(0).is_none());
    }
}
