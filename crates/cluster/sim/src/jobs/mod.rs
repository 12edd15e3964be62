//! Jobs: production's scheduler and its decisions about liveness and leases, on the real Raft, against a model of the agent.
//!
//! | part | production's code | the model |
//! |---|---|---|
//! | [`leader`] | the scheduler; the takeover and the commits; the verdicts on silent nodes; the answers to heartbeats | the loop that calls them |
//! | [`link`] | the contents of heartbeats | requests and probes, which the network delays and loses |
//! | [`agent`] | the rules of a held lease | allocations with one task each |
//! | [`machine`] | the deadlines of a supervisor | tasks, volumes, and a clock that drifts |
//!
//! Tasks and their supervisors outlive the process of their node, and end when the machine loses power. An [`operator`]
//! changes the jobs meanwhile. The [oracles](crate::oracles::jobs) see each start and end of a task.

pub mod agent;
pub mod leader;
pub mod link;
pub mod machine;
pub mod operator;

use std::sync::Arc;

use revoada_core::declaration::ClusterDeclaration;
use revoada_mesh::consensus::Consensus;
use revoada_mesh::keyspace::{RaftKeyspace, WallClock};
use revoada_mesh::runtime::Runtime;
use revoada_scheduler::WorkId;

use self::leader::SimTerm;
use self::machine::JobMachine;
use crate::cluster::SimCluster;
use crate::entropy::SeededRng;
use crate::oracles::jobs::TaskLedger;
use crate::runtime::SimNodeRuntime;
use crate::wire::MachineIndex;

/// The jobs of a cluster.
pub struct SimJobs {
    machines: Vec<Arc<JobMachine>>,
    /// The tasks that really run, for the oracles.
    pub tasks: Arc<TaskLedger>,
}

/// The parts of one node's process that its jobs use.
#[derive(Clone)]
pub struct JobsNode {
    /// Its cluster.
    pub cluster: Arc<SimCluster>,
    /// The jobs of that cluster.
    pub jobs: Arc<SimJobs>,
    /// Its machine.
    pub place: MachineIndex,
    /// Its consensus.
    pub consensus: Consensus<SimNodeRuntime>,
    /// Its keyspace.
    pub keyspace: Arc<RaftKeyspace<SimNodeRuntime>>,
    /// Its wall clock.
    pub clock_ms: WallClock,
}

impl SimJobs {
    /// Creates the machines of a cluster, which are off.
    pub fn new(cluster: &SimCluster) -> Arc<Self> {
        let tasks = Arc::new(TaskLedger::new(cluster.trace.clone()));
        let machine = |place| JobMachine::new(cluster.seed, place, tasks.clone());
        Arc::new(Self {
            machines: cluster.places().map(machine).collect(),
            tasks,
        })
    }

    /// Returns the machine at a place.
    pub fn machine(&self, place: MachineIndex) -> &Arc<JobMachine> {
        &self.machines[place]
    }

    /// Returns the term of the cluster's leader, once that has taken over the jobs.
    pub fn leading(&self, cluster: &SimCluster) -> Option<Arc<SimTerm>> {
        self.machine(cluster.leader()?).current_term()
    }
}

impl JobsNode {
    /// Starts the agent, and the leader's part for the times in which this node leads.
    pub(crate) fn start(self, declaration: &ClusterDeclaration) {
        let election_timeout = declaration.strategy().consensus.election_timeout;
        let agent = agent::SimAgent::start(self.machine().clone());
        SimNodeRuntime::detach(agent.clone().run());
        SimNodeRuntime::detach(link::run(self.clone(), agent));
        SimNodeRuntime::detach(leader::lead(self, election_timeout));
    }

    fn machine(&self) -> &Arc<JobMachine> {
        self.jobs.machine(self.place)
    }

    fn now_ns(&self) -> u64 {
        (self.clock_ms)() * 1_000_000
    }

    /// Returns a stream of numbers for this process.
    fn chance(&self, what: &str) -> SeededRng {
        let (place, starts) = (self.place, self.cluster.starts(self.place));
        SeededRng::of(self.cluster.seed, &format!("{what} {place} {starts}"))
    }
}

/// Returns the id under which the scheduler knows the node at a place.
pub fn work_id(cluster: &SimCluster, place: MachineIndex) -> WorkId {
    WorkId::of_bytes(cluster.ids[place].as_bytes())
}

/// Returns the place of a node that the scheduler knows.
pub fn place_of(cluster: &SimCluster, node: WorkId) -> Option<MachineIndex> {
    cluster.places().find(|place| work_id(cluster, *place) == node)
}
