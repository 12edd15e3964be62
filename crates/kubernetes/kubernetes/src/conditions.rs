//! Conditions of a node's Kubernetes: problems that concern no running component. They are reported beside the
//! components, so that `status` and `health` list them.
//!
//! Each part has a short name. The code in charge of it reports its state every time, and only changes are logged. A
//! problem that was repaired stays listed for a while.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_core::limits;
use revoada_core::payloads::{ProgramSeen, ProgramState};
use revoada_core::timestamp::milliseconds;
use revoada_mesh::keyspace::WallClock;

/// The begin of the detail of a warning. Its state is `unused`, which the health check of every version lets pass.
const WARNING: &str = "warning: ";

/// Returns the text of a condition that is a warning.
pub fn warning_of(seen: &ProgramSeen) -> Option<&str> {
    let text = seen.detail.strip_prefix(WARNING);
    text.filter(|_| seen.state == ProgramState::Unused)
}

/// The conditions of one node.
pub(super) struct ComponentConditions {
    clock_ms: WallClock,
    reported: Mutex<BTreeMap<&'static str, ProgramSeen>>,
    /// Time at which some of them are removed, by the same clock.
    until_ms: Mutex<BTreeMap<&'static str, u64>>,
    /// Time of the first failure of parts that may fail for a moment.
    failing_since_ms: Mutex<BTreeMap<&'static str, u64>>,
}

impl ComponentConditions {
    /// Starts without conditions.
    pub fn new(clock_ms: WallClock) -> Self {
        Self {
            clock_ms,
            reported: Mutex::default(),
            until_ms: Mutex::default(),
            failing_since_ms: Mutex::default(),
        }
    }

    /// Reports that a part does not work, with the reason and the remedy.
    pub fn fails(&self, part: &'static str, why: &str) {
        if self.set_state(part, ProgramState::Failing, why) {
            tracing::warn!(part, why, "a Kubernetes component is not working on this node");
        }
    }

    /// Reports that a part does not work, once that lasts. This is for parts that fail for a moment whenever the leader
    /// or the API servers change.
    pub fn fails_if_lasting(&self, part: &'static str, why: &str) {
        let now_ms = (self.clock_ms)();
        let since_ms = *self.failing_since_ms.lock().entry(part).or_insert(now_ms);
        if Duration::from_millis(now_ms.saturating_sub(since_ms)) >= limits::COMPONENT_UNAVAILABLE_MAX {
            self.fails(part, why);
        }
    }

    /// Reports a problem that was repaired, with a remedy in case it comes again. It stays listed for a while.
    pub fn report_repaired(&self, part: &'static str, what: &str) {
        self.fails(part, what);
        let lasts_ms = milliseconds(limits::COMPONENT_STABLE_AFTER);
        self.until_ms.lock().insert(part, (self.clock_ms)() + lasts_ms);
    }

    /// Reports a problem that `health` shows without failing.
    pub fn warn(&self, part: &'static str, why: &str) {
        self.until_ms.lock().remove(part);
        if self.set_state(part, ProgramState::Unused, &format!("{WARNING}{why}")) {
            tracing::warn!(part, why, "Kubernetes has a problem");
        }
    }

    /// The same for a problem that is over. It stays listed for a while.
    pub fn warn_for_a_while(&self, part: &'static str, what: &str) {
        self.warn(part, what);
        let lasts_ms = milliseconds(limits::COMPONENT_STABLE_AFTER);
        self.until_ms.lock().insert(part, (self.clock_ms)() + lasts_ms);
    }

    /// Sets the state of a part and the reason for it. Returns true if that is a change.
    pub fn set_state(&self, part: &'static str, state: ProgramState, why: &str) -> bool {
        let detail = &why[..why.floor_char_boundary(limits::COMPONENT_DETAIL_BYTES_MAX)];
        let mut reported = self.reported.lock();
        let before = reported.get(part);
        if before.is_some_and(|before| before.state == state && before.detail == detail) {
            return false;
        }
        let same = before.filter(|before| before.state == state);
        let since_ms = same.map_or_else(|| (self.clock_ms)(), |before| before.since_ms);
        let seen = ProgramSeen {
            name: part.to_owned(),
            state,
            since_ms,
            address: String::new(),
            version: String::new(),
            next: String::new(),
            detail: detail.to_owned(),
            last_exit: None,
        };
        reported.insert(part, seen);
        true
    }

    /// Removes the condition of a part, because the part works.
    pub fn works(&self, part: &str) {
        self.failing_since_ms.lock().remove(part);
        self.reported.lock().remove(part);
    }

    /// Returns the conditions to list beside these components. A running component reports its own state, so its
    /// condition is left out.
    pub fn beside(&self, programs: &[ProgramSeen]) -> Vec<ProgramSeen> {
        let now_ms = (self.clock_ms)();
        self.until_ms.lock().retain(|part, until_ms| {
            let lasts = *until_ms > now_ms;
            if !lasts {
                self.works(part);
            }
            lasts
        });
        let runs = |component: &&ProgramSeen| programs.iter().any(|seen| seen.name == component.name);
        self.reported
            .lock()
            .values()
            .filter(|component| !runs(component))
            .cloned()
            .collect()
    }
}

/// Clears the condition with this name when it is dropped, as it is when this node stops leading.
pub(super) struct LeaderCondition<'a>(pub &'a ComponentConditions, pub &'static str);

impl Drop for LeaderCondition<'_> {
    fn drop(&mut self) {
        self.0.works(self.1);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    fn conditions() -> (ComponentConditions, Arc<AtomicU64>) {
        let clock = Arc::new(AtomicU64::new(7));
        let now = clock.clone();
        (
            ComponentConditions::new(Arc::new(move || now.load(Ordering::Relaxed))),
            clock,
        )
    }

    #[test]
    fn a_repair_is_reported_for_a_limited_time() {
        let (conditions, clock) = conditions();
        conditions.report_repaired("a", "it was changed");
        assert_eq!(conditions.beside(&[]).len(), 1);
        clock.fetch_add(limits::COMPONENT_STABLE_AFTER.as_millis() as u64, Ordering::Relaxed);
        assert_eq!(conditions.beside(&[]), []);
    }

    #[test]
    fn a_warning_lasts_if_its_problem_returns_after_a_repair() {
        let (conditions, clock) = conditions();
        conditions.warn_for_a_while("a", "it was missing");
        conditions.warn("a", "it is missing");
        conditions.set_state("b", ProgramState::Unused, "it is not needed");
        clock.fetch_add(limits::COMPONENT_STABLE_AFTER.as_millis() as u64, Ordering::Relaxed);
        let reported = conditions.beside(&[]);
        let warnings: Vec<_> = reported.iter().map(warning_of).collect();
        assert_eq!(warnings, [Some("it is missing"), None]);
    }

    #[test]
    fn a_transient_failure_is_reported_only_if_it_lasts() {
        let (conditions, clock) = conditions();
        let wait = || {
            clock.fetch_add(
                limits::COMPONENT_UNAVAILABLE_MAX.as_millis() as u64 - 1,
                Ordering::Relaxed,
            )
        };
        conditions.fails_if_lasting("a", "there is no leader");
        wait();
        conditions.fails_if_lasting("a", "there is no leader");
        assert_eq!(conditions.beside(&[]), []);
        wait();
        conditions.fails_if_lasting("a", "there is no leader");
        assert_eq!(conditions.beside(&[]).len(), 1);
        conditions.works("a");
        conditions.fails_if_lasting("a", "there is no leader");
        assert_eq!(conditions.beside(&[]), []);
    }

    #[test]
    fn a_condition_is_reported_until_its_component_works_or_reports_its_own_state() {
        let (conditions, clock) = conditions();
        conditions.fails("a", "it is taken");
        clock.store(8, Ordering::Relaxed);
        assert!(!conditions.set_state("a", ProgramState::Failing, "it is taken"));
        assert!(conditions.set_state("a", ProgramState::Failing, "it is taken by b"));
        conditions.set_state(
            "c",
            ProgramState::Unused,
            &"ä".repeat(limits::COMPONENT_DETAIL_BYTES_MAX),
        );
        let reported = conditions.beside(&[]);
        assert_eq!(
            (reported[0].since_ms, reported[0].detail.as_str()),
            (7, "it is taken by b")
        );
        assert!(reported[1].since_ms == 8 && reported[1].detail.len() <= limits::COMPONENT_DETAIL_BYTES_MAX);
        assert_eq!(conditions.beside(&reported[..1]), reported[1..]);
        conditions.works("c");
        assert_eq!(conditions.beside(&[]), reported[..1]);
    }
}
