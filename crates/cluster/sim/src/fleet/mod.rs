//! Years of a cluster in seconds: the policy alone, on virtual time, under failures at stated rates.
//!
//! All decisions are production's: [`plan`] is called whenever a driver would call it, the committed roles are in its
//! role machine, the initial voters come from the cluster file, and the detector determines how long a failure goes
//! unnoticed. Everything that takes work and decides nothing is left out: logs, connections, the votes of elections.
//! Measured times replace it (`timing.rs`). So a thousand nodes, or ten years, fit into seconds. Rejected: whole
//! simulated clusters ([`crate::run`]) for this. One of their minutes takes a part of a second, and a year has half a
//! million minutes.
//!
//! [`plan`]: revoada_core::policy::plan

pub mod faults;
mod report;
mod run;
mod schedule;
mod svg;
mod tally;
#[cfg(test)]
mod tests;
mod timing;

use std::sync::Arc;
use std::time::Duration;

use revoada_attest::NodeKey;
use revoada_core::cluster_file::{ClusterFile, InitialMember, InitialMembersError};
use revoada_core::declaration::{
    BackendSpec, ClusterDeclaration, DraftDeclaration, FabricFace, FabricStrategy, InvalidDeclaration,
};
use revoada_core::error::ErrorKind;
use revoada_core::roles::TransitionRefused;
use revoada_core::topology::TopologyStrategy;

pub use faults::{Faults, FaultsError, FaultsFile};
pub use report::{Downtime, Loss, Losses, Report, Span};
pub use run::outage::{OutageEvent, OutageForecast, OutageStep, RunningCluster, forecast_outage};
pub use svg::timeline;
pub use tally::Slice;

/// The most nodes of a simulated cluster.
pub const NODES_MAX: usize = 1_000;
/// The most years of a run.
pub const YEARS_MAX: f64 = 1_000.0;
/// The fewest years of a run: about nine hours.
pub const YEARS_MIN: f64 = 0.001;

/// Settings of a simulation, besides the declaration.
#[derive(Debug, Clone, PartialEq)]
pub struct Options {
    /// The rates of failures.
    pub faults: Faults,
    /// Length in years, from [`YEARS_MIN`] to [`YEARS_MAX`].
    pub years: f64,
    /// Seed of the drawn failures. One seed always gives one report.
    pub seed: u64,
    /// Number of nodes; none takes the fewest that the declaration allows.
    pub nodes: Option<usize>,
    /// Number of zones over which the nodes are spread in turn; 0 gives each node its own, so that none shares its
    /// power or switch.
    pub zones: usize,
    /// The policy replaces failed voters. If false, the first voters stay, as in a cluster whose servers are picked by
    /// hand.
    pub replacement: bool,
}

impl Default for Options {
    /// A hundred years of a homelab, which stand for ten years of ten clusters.
    fn default() -> Self {
        Self {
            faults: Faults::homelab(),
            years: 100.0,
            seed: 1,
            nodes: None,
            zones: 0,
            replacement: true,
        }
    }
}

/// Error of a simulation.
#[derive(Debug, thiserror::Error)]
pub enum SimulateError {
    /// The length is out of range.
    #[error("{given} years cannot be simulated: give from {YEARS_MIN} to {YEARS_MAX}")]
    Years {
        /// The given number.
        given: f64,
    },
    /// The number of nodes is out of range.
    #[error("{id} cannot be simulated with {given} nodes: give from {least} to {NODES_MAX}")]
    Nodes {
        /// The declaration's id.
        id: String,
        /// The given number.
        given: usize,
        /// The fewest nodes that the declaration allows.
        least: usize,
    },
    /// There are more zones than nodes.
    #[error("{nodes} nodes cannot be spread over {zones} zones")]
    Zones {
        /// Number of nodes.
        nodes: usize,
        /// Number of zones.
        zones: usize,
    },
    /// A rate is out of range.
    #[error("a rate in {name} is out of range")]
    Faults {
        /// The profile or file.
        name: String,
        /// The rate, and its permitted range.
        #[source]
        source: FaultsError,
    },
    /// The role machine refused a step of the policy: a bug in revoada, or in your own topology.
    #[error("seed {seed}: after {at:?} the policy planned an impossible step: {planned}")]
    Stuck {
        /// The seed, to reproduce it.
        seed: u64,
        /// The virtual time since the beginning of the simulation.
        at: Duration,
        /// The planned step.
        planned: String,
        /// The reason of the refusal.
        #[source]
        source: TransitionRefused,
    },
    /// The topology does not fit a declaration.
    #[error("the declaration is not valid")]
    Incoherent(#[source] InvalidDeclaration),
    /// The cluster cannot be made of these nodes.
    #[error("the cluster cannot be created")]
    Genesis(#[source] InitialMembersError),
}

impl SimulateError {
    /// Returns the kind of the refusal for [`SimulateError::Stuck`], and [`ErrorKind::Invalid`] otherwise.
    pub const fn kind(&self) -> ErrorKind {
        if let Self::Stuck { source, .. } = self {
            return source.kind();
        }
        ErrorKind::Invalid
    }
}

/// Simulates a cluster of this declaration under failures. The topology may be your own.
///
/// Deterministic: the same declaration and options give the same report. With the same seed, two declarations have the
/// same failures of the same machines at the same times. Blocks until it is done, which takes about a second for ten
/// years of five nodes.
///
/// # Errors
/// [`SimulateError`] names an option that is out of range, before anything is simulated, or a step that failed on the
/// way.
pub fn simulate(declaration: &ClusterDeclaration, options: &Options) -> Result<Report, SimulateError> {
    simulate_with(declaration, options, &mut |_| {})
}

/// Simulates a topology alone, with the prescribed strategy.
///
/// # Errors
/// As [`simulate`], and [`SimulateError::Incoherent`] for a topology that no cluster can have.
pub fn simulate_topology(topology: impl TopologyStrategy, options: &Options) -> Result<Report, SimulateError> {
    let least = topology.nodes_min();
    let size = if topology.voters(least) == 1 { 1 } else { 3 };
    let draft = DraftDeclaration {
        name: "simulated".to_owned(),
        strategy: FabricStrategy::prescribed_homelab().with_size(size),
        face: FabricFace::prescribed_native(),
        topology: Arc::new(topology),
        backend: BackendSpec::openraft(),
    };
    let declaration = ClusterDeclaration::validate(draft).map_err(SimulateError::Incoherent)?;
    simulate(&declaration, options)
}

/// Simulates like [`simulate`], and reports its progress from 0 to 1.
///
/// # Errors
/// As [`simulate`].
pub fn simulate_with(
    declaration: &ClusterDeclaration,
    options: &Options,
    progress: &mut dyn FnMut(f64),
) -> Result<Report, SimulateError> {
    let years = options.years;
    if !(YEARS_MIN..=YEARS_MAX).contains(&years) {
        return Err(SimulateError::Years { given: years });
    }
    let no_rates = |source| SimulateError::Faults {
        name: options.faults.name.clone(),
        source,
    };
    options.faults.check().map_err(no_rates)?;
    let least = nodes_least(declaration);
    let nodes = options.nodes.unwrap_or(least);
    if !(least..=NODES_MAX).contains(&nodes) {
        let id = declaration.id();
        return Err(SimulateError::Nodes {
            id,
            given: nodes,
            least,
        });
    }
    options.faults.check_for(nodes).map_err(no_rates)?;
    if options.zones > nodes {
        let zones = options.zones;
        return Err(SimulateError::Zones { nodes, zones });
    }
    let cluster_file = cluster_file_of(declaration, nodes, options.zones).map_err(SimulateError::Genesis)?;
    let end_ms = (years * faults::YEAR.as_millis() as f64) as u64;
    let fleet = run::Fleet::new(&cluster_file, options, end_ms);
    fleet.run(progress, &mut |_| {}).map_err(|stuck| SimulateError::Stuck {
        seed: options.seed,
        at: Duration::from_millis(stuck.at_ms),
        planned: stuck.planned,
        source: stuck.source,
    })
}

/// Returns the fewest nodes with which a cluster of the declaration can be bootstrapped.
pub fn nodes_least(declaration: &ClusterDeclaration) -> usize {
    let size = declaration.strategy().consensus.size as usize;
    declaration.topology().nodes_min().max(size)
}

/// Creates the cluster file of so many machines, called `node-1` and so on. If a witness is declared, the last one is
/// it.
fn cluster_file_of(
    declaration: &ClusterDeclaration,
    nodes: usize,
    zones: usize,
) -> Result<ClusterFile, InitialMembersError> {
    let named = |number: usize| format!("node-{}", number + 1);
    let stranger = |witness: &&str| (0..nodes).all(|number| named(number) != **witness);
    let witness = declaration.witness().filter(stranger);
    let initial_members = (0..nodes).map(|number| {
        let name = match witness {
            Some(witness) if number + 1 == nodes => witness.to_owned(),
            _ => named(number),
        };
        let initial_member = InitialMember::named(name);
        let initial_member = match zones {
            0 => initial_member,
            _ => initial_member.in_zone(format!("zone-{}", number % zones + 1)),
        };
        (key_of(number).id(), initial_member)
    });
    ClusterFile::validate(declaration.clone(), initial_members, None)
}

/// Returns the key of a machine, which depends on its number alone.
fn key_of(number: usize) -> NodeKey {
    let mut seed = [7; 32];
    seed[..8].copy_from_slice(&(number as u64).to_be_bytes());
    NodeKey::from_seed(seed)
}
