//! The effect of failures on machines and the network.

use super::super::schedule::{MachineFailureKind, ScheduledFailure, is_split_off};
use super::{Fleet, FleetEvent};

impl Fleet<'_> {
    pub(super) fn fails(&mut self, failure: ScheduledFailure) {
        let number = failure.subject;
        match failure.kind {
            MachineFailureKind::Reboot => self.stops(number),
            MachineFailureKind::Crash | MachineFailureKind::Machine => self.falls(number),
            MachineFailureKind::Disk => {
                self.falls(number);
                let machine = &mut self.machines[number];
                (machine.emptied, machine.has_data) = (true, false);
            }
            MachineFailureKind::Zone => {
                for number in self.in_zone(number) {
                    self.falls(number);
                }
            }
            MachineFailureKind::Isolation => self.machines[number].cut += 1,
            MachineFailureKind::Split => {
                let (seed, round) = (self.options.seed, failure.round);
                let side = (0..self.machines.len()).map(|number| is_split_off(seed, round, number));
                self.split = Some(side.collect());
            }
        }
    }

    pub(super) fn ends(&mut self, failure: ScheduledFailure) {
        let number = failure.subject;
        match failure.kind {
            MachineFailureKind::Crash
            | MachineFailureKind::Machine
            | MachineFailureKind::Disk
            | MachineFailureKind::Reboot => self.rises(number),
            MachineFailureKind::Zone => {
                for number in self.in_zone(number) {
                    self.rises(number);
                }
            }
            MachineFailureKind::Isolation => self.machines[number].cut -= 1,
            MachineFailureKind::Split => self.split = None,
        }
    }

    fn in_zone(&self, zone: usize) -> impl Iterator<Item = usize> + use<> {
        (zone..self.machines.len()).step_by(self.options.zones.max(1))
    }

    /// Stops a machine like an operator. A leader transfers its leadership first, as production's does.
    fn stops(&mut self, number: usize) {
        let heirs: Vec<usize> = self
            .numbers_of(&self.observed.voters)
            .filter(|heir| *heir != number && self.machines[*heir].present)
            .collect();
        if self.leader == Some(number) && !heirs.is_empty() {
            let heir = heirs[self.chance.below(heirs.len() as u64) as usize];
            self.lead(heir);
        }
        self.falls(number);
    }

    pub(super) fn falls(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        machine.away += 1;
        machine.starts += 1;
        machine.runs = false;
    }

    fn rises(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        machine.away -= 1;
        machine.starts += 1;
        if machine.away == 0 {
            let starts = machine.starts;
            self.after(self.timing.starts_ms, FleetEvent::Started(number, starts));
        }
    }
}
