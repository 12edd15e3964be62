//! The report of a drill.

use std::fmt;
use std::time::Duration;

use revoada_core::text::counted;
use serde::Serialize;

use crate::output::{OutputDevice, TextTable};

/// `drill -o json`.
#[derive(Debug, Serialize)]
pub struct DrillReport {
    drill: &'static str,
    times: usize,
    writes_acknowledged: usize,
    writes_lost: usize,
    promotions: usize,
    write_gap_ms: DrillPercentiles,
    redundancy_ms: DrillPercentiles,
    rounds: Vec<DrillRound>,
}

/// One round.
#[derive(Debug, Serialize)]
pub struct DrillRound {
    pub victim: String,
    promoted: Option<String>,
    write_gap_ms: f64,
    redundancy_ms: f64,
}

/// The minimum, the median, the 99th percentile and the maximum.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct DrillPercentiles {
    min: f64,
    p50: f64,
    p99: f64,
    max: f64,
}

impl DrillRound {
    /// A round that ended well.
    pub fn new(victim: String, promoted: Option<String>, gap: Duration, redundancy: Duration) -> Self {
        Self {
            victim,
            promoted,
            write_gap_ms: ms(gap),
            redundancy_ms: ms(redundancy),
        }
    }
}

/// Milliseconds, to the microsecond.
fn ms(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1e6).round() / 1e3
}

impl fmt::Display for DrillRound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let promoted = self
            .promoted
            .as_deref()
            .map_or_else(String::new, |name| format!(", {name} promoted"));
        write!(
            f,
            "{} failed{promoted}; write gap {:.0} ms, redundancy {:.0} ms",
            self.victim, self.write_gap_ms, self.redundancy_ms
        )
    }
}

impl DrillPercentiles {
    /// Computes them by nearest rank; zeros for no values.
    fn of(values: impl Iterator<Item = f64>) -> Self {
        let mut values: Vec<f64> = values.collect();
        values.sort_by(f64::total_cmp);
        let rank = |share: f64| {
            let at = (share * values.len() as f64).ceil() as usize;
            values.get(at.saturating_sub(1)).copied().unwrap_or_default()
        };
        Self {
            min: rank(0.0),
            p50: rank(0.5),
            p99: rank(0.99),
            max: rank(1.0),
        }
    }
}

impl DrillReport {
    /// Summarizes all rounds.
    pub fn new(
        drill: &'static str,
        acknowledged: usize,
        lost: &[String],
        promotions: usize,
        rounds: Vec<DrillRound>,
    ) -> Self {
        Self {
            drill,
            times: rounds.len(),
            writes_acknowledged: acknowledged,
            writes_lost: lost.len(),
            promotions,
            write_gap_ms: DrillPercentiles::of(rounds.iter().map(|round| round.write_gap_ms)),
            redundancy_ms: DrillPercentiles::of(rounds.iter().map(|round| round.redundancy_ms)),
            rounds,
        }
    }

    /// The report for people.
    pub fn render(&self) -> String {
        let mut table = TextTable::new(&["MS", "MIN", "P50", "P99", "MAX"]);
        for (what, spread) in [("write gap", self.write_gap_ms), ("redundancy", self.redundancy_ms)] {
            let DrillPercentiles { min, p50, p99, max } = spread;
            let figures = [min, p50, p99, max].map(|figure| format!("{figure:.1}").into());
            table.row(std::iter::once(what.into()).chain(figures));
        }
        format!(
            "{}, {}: {} acknowledged, {} lost; {}\n{}",
            self.drill,
            counted(self.times as u64, "time", "times"),
            counted(self.writes_acknowledged as u64, "write", "writes"),
            self.writes_lost,
            counted(self.promotions as u64, "promotion", "promotions"),
            table.render(OutputDevice::PLAIN)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_fits;

    #[test]
    fn a_spread_is_taken_by_nearest_rank() {
        let spread = DrillPercentiles::of((1..=20).rev().map(f64::from));
        assert_eq!(
            spread,
            DrillPercentiles {
                min: 1.0,
                p50: 10.0,
                p99: 20.0,
                max: 20.0
            }
        );
        assert_eq!(DrillPercentiles::of(std::iter::empty()).max, 0.0);
        assert_eq!(DrillPercentiles::of(std::iter::once(7.0)).min, 7.0);
    }

    #[test]
    fn a_report_has_the_fields_of_the_contract() {
        let round = DrillRound::new(
            "node-1".to_owned(),
            Some("node-4".to_owned()),
            Duration::from_micros(312_500),
            Duration::from_millis(900),
        );
        let report = serde_json::to_value(DrillReport::new("kill-leader", 10, &[], 1, vec![round])).unwrap();
        assert_eq!(
            report,
            serde_json::json!({
                "drill": "kill-leader", "times": 1, "writes_acknowledged": 10, "writes_lost": 0, "promotions": 1,
                "write_gap_ms": {"min": 312.5, "p50": 312.5, "p99": 312.5, "max": 312.5},
                "redundancy_ms": {"min": 900.0, "p50": 900.0, "p99": 900.0, "max": 900.0},
                "rounds": [{"victim": "node-1", "promoted": "node-4", "write_gap_ms": 312.5, "redundancy_ms": 900.0}],
            })
        );
    }

    #[test]
    fn a_report_fits_a_terminal() {
        let long = Duration::from_secs(30);
        let rounds = (0..100).map(|_| DrillRound::new("node-1".to_owned(), None, long, long));
        assert_fits(&DrillReport::new("kill-leader", 1_000_000, &[], 100, rounds.collect()).render());
    }
}
