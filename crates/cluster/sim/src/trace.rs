//! The events of a simulation, in order, with their virtual times.
//!
//! The last events are kept for people, and a digest of all events to compare two runs.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use crate::executor::SimInstant;
use parking_lot::Mutex;

/// Number of events that are kept.
const KEPT: usize = 400;

#[derive(Default)]
struct TraceLines {
    last: VecDeque<String>,
    /// Number of lines since then that only repeated the last two.
    repeated: u64,
    digest: blake3::Hasher,
    count: u64,
}

impl TraceLines {
    fn push(&mut self, line: String) {
        if self.last.len() == KEPT {
            self.last.pop_front();
        }
        self.last.push_back(line);
    }
}

/// Returns a line without its time.
fn text(line: &str) -> &str {
    line.trim_start().split_once(' ').map_or("", |(_, text)| text)
}

/// A summary of all events, by which two runs are compared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceDigest {
    /// The first 16 hexadecimal digits of their hash.
    pub hash: String,
    /// Number of events.
    pub events: u64,
}

/// The shared trace, see the module.
#[derive(Clone, Default)]
pub struct Trace(Arc<Mutex<TraceLines>>);

impl Trace {
    /// Adds an event.
    pub fn say(&self, what: fmt::Arguments<'_>) {
        let now = SimInstant::try_now().map_or(0, |now| now.elapsed_since_start().as_micros());
        let line = format!("{:>4}.{:06} {what}", now / 1_000_000, now % 1_000_000);
        let mut told = self.0.lock();
        told.digest.update(line.as_bytes()).update(b"\n");
        told.count += 1;
        // A node that cannot start is restarted again and again: its two lines would push all others out.
        let in_turn = (told.repeated % 2) as usize;
        let two_before = told
            .last
            .len()
            .checked_sub(2)
            .and_then(|at| told.last.get(at + in_turn));
        if two_before.is_some_and(|before| text(before) == text(&line)) {
            told.repeated += 1;
            return;
        }
        let repeated = std::mem::take(&mut told.repeated);
        if repeated > 0 {
            told.push(format!("            (the last two again, {repeated} more lines)"));
        }
        told.push(line);
    }

    /// Returns the last events, oldest first.
    pub fn last(&self, count: usize) -> Vec<String> {
        let told = self.0.lock();
        let skip = told.last.len().saturating_sub(count);
        told.last.iter().skip(skip).cloned().collect()
    }

    /// Returns a digest of all events, and their number.
    pub fn digest(&self) -> TraceDigest {
        let told = self.0.lock();
        TraceDigest {
            hash: told.digest.finalize().to_hex()[..16].to_owned(),
            events: told.count,
        }
    }
}
