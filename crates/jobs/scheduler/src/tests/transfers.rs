//! Moves and imports, with engines that hold numbers in place of files, and nodes and leaders that die.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::*;

/// The content of a volume that is only partly filled.
const PARTIAL: u64 = u64::MAX;

/// An attempt to fill a volume, which may outlive its leader.
#[derive(Clone)]
struct CopyAttempt {
    transfer: Arc<VolumeTransfer>,
    /// The content that was read from the original, or uploaded.
    content: u64,
    /// The leader that began it.
    leader: u8,
    is_filled: bool,
}

struct TransferBench {
    bench: SchedulerBench,
    /// The contents of the engines' volumes, by node and name.
    engines: BTreeMap<(WorkId, String), u64>,
    dead: BTreeSet<WorkId>,
    /// The content that the service or an import wrote last.
    newest: u64,
    attempts: Vec<CopyAttempt>,
}

fn place(copy: &EngineCopy) -> (WorkId, String) {
    (copy.node, copy.engine_name.clone())
}

fn database() -> Value {
    json!({"task": {"Config": {"mount": [{"type": "volume", "source": "data", "target": "/data"}]}}})
}

impl TransferBench {
    /// Runs a service with the volume `data` on one of three nodes.
    fn new() -> Self {
        let mut bench = SchedulerBench::new(3);
        bench.send(run("db", 1, &database()));
        bench.converge();
        let mut this = Self {
            bench,
            engines: BTreeMap::new(),
            dead: BTreeSet::new(),
            newest: 1,
            attempts: Vec::new(),
        };
        let node = this.bench.live()[0].node;
        let engine_name = engine_volume_name(node, DEFAULT_NAMESPACE, "data");
        this.engines.insert((node, engine_name), 1);
        this.report_volumes(node);
        this
    }

    fn record(&self) -> Arc<VolumeRecord> {
        let records: Vec<_> = self.bench.state.all::<VolumeRecord>().collect();
        assert_eq!(records.len(), 1, "{records:?}");
        records[0].clone()
    }

    fn report_volumes(&mut self, node: WorkId) {
        let present = self.engines.keys().filter(|(at, _)| *at == node);
        let report = VolumeReport {
            engine: "docker".to_owned(),
            present: present.map(|(_, name)| name.clone()).collect(),
            ..VolumeReport::default()
        };
        self.bench
            .send(WorkCommand::Volume(VolumeCommand::Report { node, report }));
    }

    fn command(&mut self, command: TransferCommand) -> Result<WorkOutcome, WorkRefused> {
        self.bench.try_send(WorkCommand::Transfer(command))
    }

    /// Begins a move, or an import if the volume is on that node.
    fn begin(&mut self, to: WorkId) -> Result<WorkOutcome, WorkRefused> {
        let (volume, author, may_replace) = (self.record().key.clone(), String::new(), true);
        self.command(if volume.node == to {
            TransferCommand::Import {
                volume,
                may_replace,
                author,
            }
        } else {
            TransferCommand::Move { volume, to, author }
        })
    }

    fn is_reachable(&self, transfer: &VolumeTransfer) -> bool {
        let mut copies = transfer.original.iter().chain([&transfer.target]);
        copies.all(|copy| !self.dead.contains(&copy.node))
    }

    /// Takes the next step of each transfer, as the leader does.
    fn lead(&mut self) {
        for id in self
            .bench
            .state
            .all::<VolumeTransfer>()
            .map(|one| one.id)
            .collect::<Vec<_>>()
        {
            let is_own = |one: &CopyAttempt| (one.transfer.id, one.leader) == (id, self.bench.loads);
            match self.bench.state.transfer_step(id) {
                Some(TransferStep::Execute(command)) => drop(self.command(command).unwrap()),
                Some(TransferStep::Copy) if !self.attempts.iter().any(is_own) => {
                    self.command(TransferCommand::BeginCopy(id)).unwrap();
                    let transfer = self.bench.state.get::<VolumeTransfer>(&id).unwrap().clone();
                    if self.is_reachable(&transfer) {
                        self.engines.insert(place(&transfer.target), PARTIAL);
                    }
                    let original = self.engines[&place(transfer.original.as_ref().unwrap())];
                    self.attempts.push(CopyAttempt {
                        content: original + 1_000 * u64::from(transfer.is_import),
                        transfer,
                        leader: self.bench.loads,
                        is_filled: false,
                    });
                }
                Some(TransferStep::Delete { obsolete, .. }) if !self.dead.contains(&obsolete.node) => {
                    self.engines.remove(&place(&obsolete));
                    let (transfer, copy) = (id, obsolete);
                    self.command(TransferCommand::Forget { transfer, copy }).unwrap();
                }
                _ => {}
            }
        }
    }

    /// Advances an attempt. That of a former leader tries to finish too.
    fn copy(&mut self, position: usize) {
        let mut attempt = self.attempts.remove(position);
        let (transfer, target) = (attempt.transfer.id, place(&attempt.transfer.target));
        if attempt.is_filled {
            let (engine_name, filled) = (
                target.1,
                FilledVolume {
                    files: 1,
                    ..FilledVolume::default()
                },
            );
            let finish = TransferCommand::Finish {
                transfer,
                engine_name,
                filled,
            };
            if self.command(finish).is_ok() && attempt.transfer.is_import {
                self.newest = attempt.content;
            }
        } else if self.is_reachable(&attempt.transfer) && self.engines.contains_key(&target) {
            self.engines.insert(target, attempt.content);
            attempt.is_filled = true;
            self.attempts.push(attempt);
        } else if attempt.leader == self.bench.loads {
            let reason = "the connection failed".to_owned();
            self.command(TransferCommand::Fail { transfer, reason }).unwrap();
        }
    }

    /// Has the agents of living nodes report, and the service write.
    fn follow(&mut self) {
        for allocation in self.bench.allocations() {
            if !allocation.state.status.is_terminal() && !self.dead.contains(&allocation.node) {
                let record = self.record();
                assert_eq!(allocation.node, record.key.node, "the service runs away from its data");
                self.newest += 1;
                self.engines
                    .insert((record.key.node, record.engine_name.clone()), self.newest);
                self.bench.report(&allocation, obedient(&allocation));
            }
        }
    }

    fn revive(&mut self, node: WorkId) {
        self.dead.remove(&node);
        self.bench.send(join(node.0, machine(node.0)));
        self.report_volumes(node);
    }

    fn check(&self) {
        let record = self.record();
        let valid = self.engines.get(&(record.key.node, record.engine_name.clone()));
        assert_eq!(valid, Some(&self.newest), "the record names a stale or partial copy");
        let mut transfers = self.bench.state.all::<VolumeTransfer>();
        let is_copying = transfers.any(|one| one.phase == TransferPhase::Copying);
        let is_used = self.bench.allocations().iter().any(|one| one.may_run());
        assert!(!(is_copying && is_used), "the service runs during the copy");
    }

    fn come_to_rest(&mut self) {
        (1..=3).for_each(|node| self.revive(WorkId(node)));
        for _ in 0..60 {
            self.follow();
            self.lead();
            if !self.attempts.is_empty() {
                self.copy(0);
            }
            self.check();
        }
    }
}

#[test]
fn one_copy_is_valid_and_no_user_runs_during_a_copy_whoever_dies_at_any_step() {
    let mut phases = BTreeMap::new();
    for seed in 0..150 {
        let (mut world, mut dice) = (TransferBench::new(), SeededDice(seed));
        for _ in 0..80 {
            let node = WorkId((1 + dice.below(3)).into());
            match dice.below(24) {
                0..=2 => drop(world.begin(node)),
                3 => drop(world.dead.insert(node)),
                4 if world.dead.contains(&node) => {
                    let status = [WorkNodeStatus::Disconnected, WorkNodeStatus::Down][dice.below(2) as usize];
                    world.bench.send(node_status(node, status));
                }
                5..=6 => world.revive(node),
                7..=8 => world.bench.change_leader(),
                9 if dice.one_in(3) => drop(world.bench.send(run(
                    "db",
                    1,
                    &with_image(&database(), &node.0.to_string()),
                ))),
                10..=14 => world.lead(),
                15..=19 if !world.attempts.is_empty() => world.copy(dice.below(world.attempts.len() as u64) as usize),
                _ => world.follow(),
            }
            world.check();
        }
        world.come_to_rest();
        assert_eq!(world.engines.len(), 1, "seed {seed}: {:?}", world.engines);
        assert_eq!(world.bench.live().len(), 1, "seed {seed}");
        for transfer in world.bench.state.all::<VolumeTransfer>() {
            assert!(world.bench.state.transfer_step(transfer.id).is_none(), "seed {seed}");
            *phases.entry(format!("{:?}", transfer.phase)).or_insert(0) += 1;
        }
    }
    assert!(phases["Done"] > 100 && phases["Failed"] > 30, "{phases:?}");
}

#[test]
fn a_service_waits_during_a_move_and_says_why() {
    let mut world = TransferBench::new();
    let to = WorkId(world.record().key.node.0 % 3 + 1);
    world.begin(to).unwrap();
    assert!(world.begin(to).unwrap_err().to_string().contains("volume cancel data"));
    world.follow();
    let waiting = &world.bench.state.get::<JobRecord>(&key("db")).unwrap().waiting;
    assert!(
        waiting["g"].contains(&format!("is being moved to n{}", to.0)),
        "{waiting:?}"
    );
    world.come_to_rest();
    assert_eq!(world.bench.live()[0].node, to);
}

#[test]
fn a_move_that_would_strand_its_service_is_refused() {
    let mut world = TransferBench::new();
    let to = WorkId(world.record().key.node.0 % 3 + 1);
    let constraint = json!({"LTarget": "${node.unique.name}", "Operand": "!=", "RTarget": format!("n{}", to.0)});
    world
        .bench
        .send(run("db", 1, &merged(database(), &json!({"Constraints": [constraint]}))));
    assert!(world.begin(to).unwrap_err().to_string().contains("rule out"));
    world.bench.send(node_status(to, WorkNodeStatus::Down));
    world.bench.send(stop("db", false));
    assert!(world.begin(to).unwrap_err().to_string().contains("not responding"));
}

#[test]
fn an_import_replaces_a_volume_only_if_asked_to() {
    let mut world = TransferBench::new();
    let import = TransferCommand::Import {
        volume: world.record().key.clone(),
        may_replace: false,
        author: String::new(),
    };
    assert!(matches!(world.command(import), Err(WorkRefused::Conflict(_))));
}

#[test]
fn an_empty_archive_replaces_no_volume() {
    let mut world = TransferBench::new();
    let before = world.record();
    world.begin(before.key.node).unwrap();
    world.follow();
    world.lead();
    let attempt = world.attempts.remove(0).transfer;
    let finish = TransferCommand::Finish {
        transfer: attempt.id,
        engine_name: attempt.target.engine_name.clone(),
        filled: FilledVolume::default(),
    };
    world.command(finish).unwrap();
    assert_eq!(world.record().engine_name, before.engine_name);
    let failure = &world.bench.state.get::<VolumeTransfer>(&attempt.id).unwrap().failure;
    assert!(failure.contains("empty"), "{failure}");
}

#[test]
fn the_original_stays_if_the_new_copy_is_lost_before_its_deletion() {
    let mut world = TransferBench::new();
    let before = world.record();
    world.begin(WorkId(before.key.node.0 % 3 + 1)).unwrap();
    world.follow();
    world.lead();
    world.copy(0);
    world.copy(0);
    let lost = world.record().key.clone();
    world.bench.state.remove::<VolumeRecord>(&lost);
    world.lead();
    assert!(
        world
            .engines
            .contains_key(&(before.key.node, before.engine_name.clone()))
    );
}

#[test]
fn a_restore_deletes_no_copy_and_finds_a_volume_that_was_imported_after_its_snapshot() {
    let mut bench = SchedulerBench::new(1);
    let volume = VolumeKey {
        namespace: DEFAULT_NAMESPACE.to_owned(),
        name: "data".to_owned(),
        node: WorkId(1),
    };
    bench.send(WorkCommand::Transfer(TransferCommand::Import {
        volume: volume.clone(),
        may_replace: false,
        author: String::new(),
    }));
    let id = bench.state.all::<VolumeTransfer>().next().unwrap().id;
    bench.send(WorkCommand::Transfer(TransferCommand::BeginCopy(id)));
    let copy = bench
        .state
        .get::<VolumeTransfer>(&id)
        .unwrap()
        .target
        .engine_name
        .clone();
    let report = || {
        let report = VolumeReport {
            engine: "docker".to_owned(),
            present: [copy.clone()].into(),
            ..VolumeReport::default()
        };
        WorkCommand::Volume(VolumeCommand::Report {
            node: WorkId(1),
            report,
        })
    };
    bench.send(report());
    assert!(
        bench.state.get::<VolumeRecord>(&volume).is_none(),
        "the copy is not finished"
    );

    bench.send(WorkCommand::Volume(VolumeCommand::CancelDeletions));
    assert!(bench.state.transfer_step(id).is_none());
    bench.send(report());
    assert_eq!(bench.state.get::<VolumeRecord>(&volume).unwrap().engine_name, copy);
}

#[test]
fn a_volume_does_not_move_away_from_a_host_path_of_its_service() {
    let mut world = TransferBench::new();
    let mut job = database();
    job["task"]["Config"]["volumes"] = json!(["/srv/media:/media"]);
    world.bench.send(run("db", 1, &job));
    world.bench.converge();
    let refused = world.begin(WorkId(world.record().key.node.0 % 3 + 1)).unwrap_err();
    assert!(refused.to_string().contains("cannot move (/srv/media)"), "{refused}");
    world.bench.send(run("db", 1, &database()));
    world.bench.converge();
    world.begin(WorkId(world.record().key.node.0 % 3 + 1)).unwrap();
}
