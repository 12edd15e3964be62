//! A model of the log: one record, whose changes and deliveries are late or lost, and which may be restored from a backup.

use std::collections::BTreeMap;

use revoada_mirror::{CopyReport, MirrorRecord};

use crate::chance::Chance;
use crate::faults::FAULT_MS_MAX;
use crate::oracle::is_member;
use crate::request::Request;
use crate::world::{MACHINES, Machine, World};

const FAULTS_MS: u64 = 8_000;
/// The time after the faults in which the volume has to heal.
const HEALS_MS_MAX: u64 = 30_000;
const STEP_MS: u64 = 4;
/// The mean time between two restores, and between two accepted losses, in the seeds that have them.
const DISASTER_INTERVAL_MS: u64 = 4_000;

struct ModelLog {
    world: World,
    chance: Chance,
    /// The records to which a restore can return.
    history: Vec<MirrorRecord>,
    /// The requests on their way, each with its time of arrival.
    requests: Vec<(u64, Request)>,
    /// The record on its way to each machine, with its time of arrival.
    deliveries: [Option<(u64, MirrorRecord)>; MACHINES],
    has_disasters: bool,
}

/// Runs one seed. Returns how often each kind of event has happened.
///
/// # Errors
/// An oracle has found a violation, or the volume does not heal.
pub fn run(seed: u64) -> Result<BTreeMap<&'static str, u64>, String> {
    let mut log = ModelLog {
        world: World::new(seed, FAULTS_MS),
        chance: Chance(!seed),
        history: Vec::new(),
        requests: Vec::new(),
        deliveries: Default::default(),
        has_disasters: seed.is_multiple_of(2),
    };
    log.world.empties_disks = seed.is_multiple_of(4);
    for now_ms in (0..FAULTS_MS + HEALS_MS_MAX).step_by(STEP_MS as usize) {
        if log.world.run_until(now_ms)? || log.has_destroyed_all_copies() {
            return Ok(log.world.counts().clone());
        }
        log.carry(now_ms);
        if log.has_disasters {
            log.have_disasters(now_ms);
        }
    }
    Err(log.world.describe("the volume does not heal"))
}

impl ModelLog {
    fn commit(&mut self, record: MirrorRecord) {
        // The operator has given up the history before an accepted loss.
        if record.loss_accepted {
            self.history.clear();
        } else {
            self.history.push(record.clone());
        }
        self.world.commit(record);
    }

    fn carry(&mut self, now_ms: u64) {
        while let Some((_, request)) = self.world.next_request() {
            if !self.chance.one_in(10) {
                self.requests.push((now_ms + self.chance.delay(30), request));
            }
        }
        for (_, request) in self
            .requests
            .extract_if(.., |(at_ms, _)| *at_ms <= now_ms)
            .collect::<Vec<_>>()
        {
            if let Some(record) = request.applied_to(self.world.record()) {
                self.commit(record);
            }
        }
        for (machine, delivery) in self.deliveries.iter_mut().enumerate() {
            if let Some((_, record)) = delivery.take_if(|(at_ms, _)| *at_ms <= now_ms) {
                self.world.deliver(machine, &record);
            }
            let process = self.world.machines[machine].process.as_ref();
            if delivery.is_none() && process.is_some_and(|process| process.copy.record() != self.world.record()) {
                *delivery = Some((now_ms + self.chance.delay(30), self.world.record().clone()));
            }
        }
    }

    /// Returns true if the operator has emptied one member's disk, and deleted the other copies before anybody noticed.
    fn has_destroyed_all_copies(&self) -> bool {
        let mut states = self.world.machines.iter().map(|machine| machine.disk.header.state);
        self.world.counts().contains_key("emptied-disk")
            && self.world.record().formatted
            && states.all(|state| state.usable_epoch().is_none())
    }

    fn reports(&self) -> Vec<CopyReport> {
        let running = self
            .world
            .machines
            .iter()
            .filter_map(|machine| machine.process.as_ref());
        running.map(|process| process.copy.report()).collect()
    }

    fn have_disasters(&mut self, now_ms: u64) {
        let mut record = self.world.record().clone();
        let is_due = |chance: &mut Chance| now_ms < FAULTS_MS && chance.one_in(DISASTER_INTERVAL_MS / STEP_MS);
        let is_late = now_ms > FAULTS_MS + 2 * FAULT_MS_MAX;
        let has_no_member = record.formatted
            && !self
                .world
                .machines
                .iter()
                .any(|machine| is_member(&record, &machine.disk));
        if is_due(&mut self.chance) && !self.history.is_empty() {
            self.history.truncate(1 + self.chance.index(self.history.len()));
            record = self.history.last().cloned().unwrap_or(record);
            record.begin_recovery();
            // The old cluster is gone, with everything that was on its way to or from it.
            (self.requests, self.deliveries) = Default::default();
            self.world.count("restore");
        } else if record.recovering && self.chance.one_in(20) && record.finish_recovery(&self.reports()).is_ok() {
            self.world.count("recovery");
        } else if is_due(&mut self.chance) || (is_late && self.chance.one_in(500) && (has_no_member || self.is_stuck()))
        {
            let chosen = self.world.machines[self.chance.index(MACHINES)].disk.header.copy;
            // Nobody chooses a copy whose disk is failing.
            let reports = self.reports();
            let is_failing = |report: &CopyReport| report.header.copy == chosen && report.problem.is_some();
            if !is_late && reports.iter().any(is_failing) {
                return;
            }
            if record.accept_loss(&reports, (!is_late).then_some(chosen)).is_err() {
                return;
            }
            // The operator may be wrong about the writer, which is only cut off.
            let is_writer = |machine: &Machine| Some(machine.disk.header.copy) == self.world.record().writer;
            if let Some(writer) = self.world.machines.iter().position(is_writer)
                && !is_late
                && self.chance.one_in(2)
            {
                self.world.cut_off(writer, now_ms + FAULT_MS_MAX);
            }
            self.world.fills_disks = false;
            self.world
                .machines
                .iter_mut()
                .for_each(|machine| machine.disk.is_full_until_ms = 0);
            self.world
                .machines
                .iter_mut()
                .for_each(|machine| machine.was_placed = true);
            for machine in &mut self.world.machines {
                machine.may_have_lost_users = true;
            }
            self.requests.clear();
            self.world.count("accepted-loss");
        } else {
            return;
        }
        self.commit(record);
    }

    /// Returns true if only an operator can help: a copy that the recovery needs is gone.
    fn is_stuck(&self) -> bool {
        let mut record = self.world.record().clone();
        record.recovering && record.finish_recovery(&self.reports()).is_err()
    }
}
