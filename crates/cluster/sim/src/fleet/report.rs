//! The report of a simulation.

use std::collections::BTreeMap;

use serde::Serialize;

use super::tally::{FleetTally, PeriodTotals, Slice};

/// Result of a simulation. All times are in milliseconds of virtual time.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Report {
    /// The declaration's id.
    pub id: String,
    /// Number of nodes.
    pub nodes: usize,
    /// Number of voters that the topology declares.
    pub voters_declared: usize,
    /// Number of failed voters that the declared topology tolerates.
    pub survives_declared: usize,
    /// The policy replaced failed voters; if false, the first voters stayed the voters.
    pub replacement: bool,
    /// Length of the simulation.
    pub simulated_ms: u64,
    /// The share of the time in which a quorum could write, from 0 to 1.
    pub availability: f64,
    /// The same as nines: 3 is 99.9 %. None if no write ever waited.
    pub nines: Option<f64>,
    /// Time in which no write was possible, for whatever reason.
    pub downtime: Downtime,
    /// Part of the downtime: the voters had a quorum, and elected a leader.
    pub elections: Span,
    /// Part of the downtime: the voters had no quorum.
    pub quorum_losses: Losses,
    /// Time in which fewer voters were available and caught up than declared.
    pub reduced_redundancy: Span,
    /// Time in which writes were possible and one more failure would have stopped them, although the declared topology
    /// tolerates one.
    pub no_loss_survived: Span,
    /// Number of the chain's blocks, by kind.
    pub transitions: BTreeMap<&'static str, u64>,
    /// Number of failures, by kind.
    pub failures: BTreeMap<&'static str, u64>,
    /// Number of recoveries by an operator, because a majority of the voters could not come back.
    pub recoveries: u64,
    /// Number of times that no disk with the cluster's state was left.
    pub everything_lost: u64,
    /// Number of promotions of a node that was down at that moment. It has to be 0; anything else is a bug.
    pub promoted_while_lost: u64,
    /// Number of plans that the policy made.
    pub plans: u64,
    /// Number of simulated events.
    pub events: u64,
    /// The timeline, in slices of `slice_ms`.
    #[serde(skip)]
    pub slices: Vec<Slice>,
    /// Length of a slice.
    #[serde(skip)]
    pub slice_ms: u64,
}

/// Number, total length and maximum length of some periods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Span {
    /// Number of periods.
    pub count: u64,
    /// Total length.
    pub total_ms: u64,
    /// Length of the longest one.
    pub longest_ms: u64,
}

/// [`Span`], and its average per year.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Downtime {
    /// The periods without writes.
    #[serde(flatten)]
    pub span: Span,
    /// Average per year of 365.25 days.
    pub per_year_ms: f64,
}

/// The losses of the quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Losses {
    /// The periods without a quorum.
    #[serde(flatten)]
    pub span: Span,
    /// The first 20 of them.
    pub first: Vec<Loss>,
}

/// One loss of the quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Loss {
    /// Its start.
    pub at_ms: u64,
    /// Its length.
    pub duration_ms: u64,
    /// The voters that were down at its start.
    pub down: Vec<String>,
}

impl From<PeriodTotals> for Span {
    fn from(spans: PeriodTotals) -> Self {
        Self {
            count: spans.count,
            total_ms: spans.total_ms,
            longest_ms: spans.longest_ms,
        }
    }
}

/// The simulated cluster, for its report.
pub(super) struct SimulatedSubject {
    pub(super) id: String,
    pub(super) nodes: usize,
    pub(super) voters_declared: usize,
    pub(super) survives_declared: usize,
    pub(super) replacement: bool,
    pub(super) simulated_ms: u64,
}

impl Report {
    pub(super) fn of(subject: SimulatedSubject, tally: FleetTally) -> Self {
        let (all_ms, down_ms) = (subject.simulated_ms as f64, tally.down.total_ms as f64);
        let slice_ms = tally.slice_ms();
        let year_ms = super::faults::YEAR.as_millis() as f64;
        Self {
            id: subject.id,
            nodes: subject.nodes,
            voters_declared: subject.voters_declared,
            survives_declared: subject.survives_declared,
            replacement: subject.replacement,
            simulated_ms: subject.simulated_ms,
            availability: 1.0 - down_ms / all_ms,
            nines: (tally.down.total_ms > 0).then(|| -(down_ms / all_ms).log10()),
            downtime: Downtime {
                span: tally.down.into(),
                per_year_ms: down_ms * year_ms / all_ms,
            },
            elections: tally.leaderless.into(),
            quorum_losses: Losses {
                span: tally.lost.into(),
                first: tally.losses,
            },
            reduced_redundancy: tally.reduced.into(),
            no_loss_survived: tally.exposed.into(),
            transitions: tally.transitions,
            failures: tally.failures,
            recoveries: tally.recoveries,
            everything_lost: tally.everything_lost,
            promoted_while_lost: tally.promoted_while_lost,
            plans: tally.plans,
            events: tally.events,
            slices: tally.slices,
            slice_ms,
        }
    }
}
