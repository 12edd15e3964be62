//! A simulation of exclusive work on machines with their own clocks, which lose power, links and answers.
//!
//! The leader fences a node after [`FenceTiming::silence`] without a heartbeat, counted at the earliest from its own take-over.
//! An answer leases the allocations that are committed as running there, from the time at which the heartbeat was sent. A
//! machine kills what is not leased at [`FenceTiming::kill`]. No instance may ever run on two machines, or twice on one.

use std::collections::BTreeSet;
use std::time::Duration;

use revoada_core::fencing::FenceTiming;

use super::*;

const TICK_NS: u64 = SECOND;
const TICKS: u64 = 70;
const MACHINES: u128 = 3;

#[derive(Clone, Copy, PartialEq)]
enum FencingFault {
    None,
    /// The leader fences a node as soon as it is down.
    FencesEarly,
    /// A new leader counts the silence from the time when it was last the leader itself.
    KeepsOldContacts,
}

struct LeasedTask {
    name: String,
    /// The time on the machine's clock at which the newest answered heartbeat was sent.
    sent_ns: u64,
    is_stopping: bool,
}

#[derive(Default)]
struct SimulatedMachine {
    clock_ns: u64,
    /// Its clock's rate, in twelfths.
    rate: u64,
    /// The ticks until its link or its power is back.
    cut_off_ticks: u64,
    tasks: BTreeMap<WorkId, LeasedTask>,
    /// The allocations that it has ended. It keeps this on disk, and never starts them again.
    ended: BTreeMap<WorkId, ClientStatus>,
    /// Answers on their way, each with the time at which its heartbeat was sent.
    answers: Vec<(u64, Vec<Arc<Allocation>>)>,
}

impl SimulatedMachine {
    fn end_tasks(&mut self, status: ClientStatus, mut ends: impl FnMut(&LeasedTask) -> bool) {
        let ended = self.tasks.extract_if(.., |_, task| ends(task));
        self.ended.extend(ended.map(|(id, _)| (id, status)));
    }

    fn tick(&mut self, dice: &mut SeededDice, kill_ns: u64) {
        self.clock_ns += TICK_NS * self.rate / 12;
        self.cut_off_ticks = self.cut_off_ticks.saturating_sub(1);
        let clock_ns = self.clock_ns;
        self.end_tasks(ClientStatus::Lost, |task| clock_ns - task.sent_ns >= kill_ns);
        self.end_tasks(ClientStatus::Complete, |task| task.is_stopping && dice.one_in(3));
        if dice.one_in(30) {
            self.cut_off_ticks = 2 + dice.below(35);
            if dice.one_in(3) {
                self.end_tasks(ClientStatus::Lost, |_| true);
                self.answers.clear();
            }
        }
        let arrived: Vec<_> = self.answers.extract_if(.., |_| !dice.one_in(3)).collect();
        for (sent_ns, allocations) in arrived.into_iter().filter(|(sent_ns, _)| clock_ns - sent_ns < kill_ns) {
            allocations
                .iter()
                .for_each(|allocation| self.follow(allocation, sent_ns));
        }
    }

    fn follow(&mut self, allocation: &Allocation, sent_ns: u64) {
        match self.tasks.get_mut(&allocation.id) {
            _ if self.ended.contains_key(&allocation.id) => {}
            Some(task) if allocation.is_live() => task.sent_ns = task.sent_ns.max(sent_ns),
            Some(task) => task.is_stopping = true,
            None if allocation.is_live() => {
                self.tasks.insert(
                    allocation.id,
                    LeasedTask {
                        name: allocation.name(),
                        sent_ns,
                        is_stopping: false,
                    },
                );
            }
            None => drop(self.ended.insert(allocation.id, ClientStatus::Complete)),
        }
    }

    fn news_about(&self, allocation: &Allocation) -> Option<(WorkId, AllocationState)> {
        let ended = self.ended.get(&allocation.id).map(|status| with_status(*status));
        let is_news = self.tasks.contains_key(&allocation.id) && allocation.is_live() && allocation.verdict().is_none();
        Some((allocation.id, ended.or_else(|| is_news.then(|| obedient(allocation)))?))
    }
}

struct FencingSimulation {
    bench: SchedulerBench,
    dice: SeededDice,
    timing: FenceTiming,
    fault: FencingFault,
    machines: Vec<SimulatedMachine>,
    leader_rate: u64,
    /// The time since each node's last heartbeat, on the leader's clock.
    silence_ns: Vec<u64>,
}

impl FencingSimulation {
    fn execute(&mut self, command: WorkCommand) {
        let _ = self.bench.state.execute(command, self.bench.now_ns);
    }

    fn submit(&mut self) {
        let update = json!({"MaxParallel": self.dice.below(3), "Canary": self.dice.below(2), "AutoPromote": true});
        let group = json!({"Update": update, "Networks": [{"Mode": "bridge"}]});
        let job = with_image(
            &json!({"Meta": {"exclusive": "true"}, "group": group}),
            &self.dice.below(3).to_string(),
        );
        let count = 1 + self.dice.below(2) as u32;
        self.execute(run("one", count, &job));
    }

    fn act_as_user(&mut self) {
        let node = WorkId(1 + u128::from(self.dice.below(MACHINES as u64)));
        match self.dice.below(60) {
            0 | 1 => self.submit(),
            2 => {
                let purge = self.dice.one_in(2);
                self.execute(stop("one", purge));
                self.execute(WorkCommand::CollectGarbage);
                self.submit();
            }
            3 => self.execute(drain(node, 5)),
            4..=7 => self.execute(WorkCommand::Drain {
                node,
                drain: None,
                mark_eligible: true,
            }),
            8 => self.execute(WorkCommand::PurgeNode(node)),
            9 => {
                // The old leader's uncommitted changes are lost.
                self.bench.change_leader();
                self.leader_rate = 11 + self.dice.below(3);
                let stale_ns = if self.fault == FencingFault::KeepsOldContacts {
                    60 * SECOND
                } else {
                    0
                };
                self.silence_ns.fill(stale_ns);
            }
            _ => {}
        }
    }

    fn exchange(&mut self, at: usize) {
        let id = WorkId(at as u128 + 1);
        let status = self.bench.state.get::<WorkNode>(&id).map(|node| node.status);
        let open = self.bench.state.allocations_of_node(id).filter(|one| one.may_run());
        let open: Vec<_> = open.cloned().collect();
        if self.machines[at].cut_off_ticks > 0 || self.dice.one_in(8) {
            self.silence_ns[at] += TICK_NS * self.leader_rate / 12;
            let limit = if self.fault == FencingFault::FencesEarly {
                Duration::from_secs(3)
            } else {
                self.timing.silence()
            };
            if Duration::from_nanos(self.silence_ns[at]) >= limit && !open.is_empty() {
                self.execute(WorkCommand::FenceNode(id));
            } else if self.silence_ns[at] >= 2 * SECOND && status == Some(WorkNodeStatus::Ready) {
                self.execute(node_status(id, WorkNodeStatus::Down));
            }
            return;
        }
        self.silence_ns[at] = 0;
        if status != Some(WorkNodeStatus::Ready) {
            self.execute(join(id.0, machine(id.0)));
        }
        let states: BTreeMap<_, _> = open
            .iter()
            .filter_map(|one| self.machines[at].news_about(one))
            .collect();
        if !states.is_empty() {
            self.execute(WorkCommand::Report { node: id, states });
        }
    }

    /// Returns false if an instance runs twice.
    fn tick(&mut self) -> bool {
        self.bench.now_ns += TICK_NS;
        self.act_as_user();
        (0..self.machines.len()).for_each(|at| self.exchange(at));
        self.bench.state.settle(self.bench.now_ns);
        if self.bench.state.has_changes() {
            self.bench.commit();
        }
        for (at, machine) in self.machines.iter_mut().enumerate() {
            if self.silence_ns[at] == 0 && !self.dice.one_in(8) {
                let committed = self
                    .bench
                    .state
                    .allocations_of_node(WorkId(at as u128 + 1))
                    .filter(|one| one.may_run());
                machine.answers.push((machine.clock_ns, committed.cloned().collect()));
            }
            machine.tick(&mut self.dice, self.timing.kill.as_nanos() as u64);
        }
        let mut names = BTreeSet::new();
        self.machines
            .iter()
            .flat_map(|machine| machine.tasks.values())
            .all(|task| names.insert(&task.name))
    }
}

/// Returns the number of allocations that have run; none if an instance ran twice.
fn simulate(start: &SchedulerBench, seed: u64, fault: FencingFault) -> Option<usize> {
    let mut dice = SeededDice(seed);
    let machines = (0..MACHINES).map(|_| SimulatedMachine {
        rate: 11 + dice.below(3),
        ..SimulatedMachine::default()
    });
    let mut simulation = FencingSimulation {
        bench: start.clone(),
        machines: machines.collect(),
        timing: FenceTiming::with_hold(Duration::from_secs(10)),
        fault,
        leader_rate: 13,
        silence_ns: vec![0; MACHINES as usize],
        dice,
    };
    simulation.submit();
    let is_safe = (0..TICKS).all(|_| simulation.tick());
    is_safe.then(|| simulation.machines.iter().map(|machine| machine.ended.len()).sum())
}

fn check_seeds(seeds: u64) {
    let start = SchedulerBench::new(MACHINES);
    let run =
        |seed| simulate(&start, seed, FencingFault::None).unwrap_or_else(|| panic!("seed {seed} runs work twice"));
    let ended: usize = (0..seeds).map(run).sum();
    assert!(
        ended as u64 > 3 * seeds,
        "only {ended} allocations have ended: the simulation moves too little"
    );
}

#[test]
fn exclusive_work_never_runs_twice() {
    check_seeds(200);
}

#[test]
#[ignore = "long: cargo xtask test --long"]
fn exclusive_work_never_runs_twice_in_ten_thousand_seeds() {
    check_seeds(10_000);
}

#[test]
fn the_simulation_finds_a_leader_that_fences_too_early() {
    let start = SchedulerBench::new(MACHINES);
    for fault in [FencingFault::FencesEarly, FencingFault::KeepsOldContacts] {
        assert!((0..200).any(|seed| simulate(&start, seed, fault).is_none()));
    }
}

#[test]
fn a_schedule_skips_its_launches_while_an_earlier_one_may_run() {
    let mut bench = SchedulerBench::new(2);
    let nightly = json!({"Type": "batch", "Periodic": {"Enabled": true}, "Meta": {"exclusive": "true"}});
    bench.send(run("backup", 1, &nightly));
    let launches = |bench: &mut SchedulerBench, second: u64| {
        let launch = WorkCommand::Launch {
            job: key("backup"),
            scheduled_ns: Some(second * SECOND),
        };
        bench.send(launch).job
    };
    let first = launches(&mut bench, 1_060).unwrap();
    assert_eq!(launches(&mut bench, 1_120), None);
    bench.send(stop(&first.name, false));
    assert_eq!(launches(&mut bench, 1_180), None);
    bench.converge();
    assert!(launches(&mut bench, 1_240).is_some());
}

/// Returns a cluster with the periodic job `backup`, and the running allocation of its first launch.
fn running_backup(exclusive: bool) -> (SchedulerBench, Arc<Allocation>) {
    let mut bench = SchedulerBench::new(2);
    let periodic = json!({"Enabled": true, "ProhibitOverlap": true});
    let nightly = json!({"Type": "batch", "Periodic": periodic, "Meta": {"exclusive": exclusive.to_string()}});
    bench.send(run("backup", 1, &nightly));
    bench.send(launch_backup(Some(1_060)));
    bench.converge();
    let first = bench.live()[0].clone();
    (bench, first)
}

fn launch_backup(second: Option<u64>) -> WorkCommand {
    WorkCommand::Launch {
        job: key("backup"),
        scheduled_ns: second.map(|second| second * SECOND),
    }
}

#[test]
fn a_forced_launch_is_refused_while_an_earlier_one_may_run() {
    let (mut bench, first) = running_backup(true);
    let refusal = bench.try_send(launch_backup(None)).unwrap_err().to_string();
    assert!(refusal.contains(first.job.name.as_str()), "{refusal}");
    for purge in [false, true] {
        bench.send(stop(&first.job.name, purge));
        assert!(bench.try_send(launch_backup(None)).is_err());
    }
    bench.converge();
    assert!(bench.send(launch_backup(None)).job.is_some());
}

#[test]
fn a_schedule_skips_its_launches_while_a_purged_one_may_run() {
    let (mut bench, first) = running_backup(true);
    // Another job's exclusive work does not count.
    bench.send(run("db", 1, &json!({"Meta": {"exclusive": "true"}})));
    bench.send(stop(&first.job.name, true));
    assert_eq!(bench.send(launch_backup(Some(1_120))).job, None);
    bench.send(node_status(first.node, WorkNodeStatus::Down));
    assert_eq!(bench.send(launch_backup(Some(1_180))).job, None);
    bench.change_leader();
    assert_eq!(bench.send(launch_backup(Some(1_240))).job, None);
    bench.send(WorkCommand::FenceNode(first.node));
    assert!(bench.send(launch_backup(Some(1_300))).job.is_some());
}

#[test]
fn a_launch_stays_exclusive_after_its_parent_drops_the_flag() {
    let (mut bench, first) = running_backup(true);
    bench.send(run(
        "backup",
        1,
        &json!({"Type": "batch", "Periodic": {"Enabled": true}}),
    ));
    assert_eq!(bench.send(launch_backup(Some(1_120))).job, None);
    bench.send(stop(&first.job.name, true));
    assert!(bench.try_send(launch_backup(None)).is_err());
    bench.converge();
    for second in [1_180, 1_240] {
        assert!(bench.send(launch_backup(Some(second))).job.is_some());
    }
}

#[test]
fn a_job_that_is_not_exclusive_overlaps_after_a_purge_or_by_force() {
    let (mut bench, first) = running_backup(false);
    bench.send(stop(&first.job.name, true));
    assert!(bench.send(launch_backup(Some(1_120))).job.is_some());
    assert!(bench.send(launch_backup(None)).job.is_some());
}

#[test]
fn a_group_that_waits_for_fencing_is_still_woken_by_free_room() {
    let large = json!({"task": {"Resources": {"MemoryMB": 3_000}}});
    let exclusive = merged(large.clone(), &json!({"Meta": {"exclusive": "true"}}));
    let live = |bench: &SchedulerBench| Vec::from_iter(bench.live().iter().map(|one| one.name()));
    let mut bench = SchedulerBench::new(1);
    bench.send(run("one", 1, &exclusive));
    bench.send(join(2, machine(2)));
    bench.send(run("other", 1, &large));
    bench.converge();
    bench.send(node_status(WorkId(1), WorkNodeStatus::Down));
    // The first instance waits for its fence, and the second one for room.
    bench.send(run("one", 2, &exclusive));
    assert_eq!(live(&bench), ["other.g[0]"]);
    bench.send(stop("other", false));
    bench.converge();
    assert_eq!(live(&bench), ["one.g[1]"]);
}
