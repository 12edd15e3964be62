//! The events of a soak, drawn from its seed.

use std::fmt;
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use super::inventory::{PROGRAMS, Program};
use super::site::MACHINES;
use crate::application::servers::node_name;

/// A fault or an operator's command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    PowerCut,
    /// One of revoada's processes gets SIGKILL.
    Kill,
    /// One of revoada's processes stands still.
    Freeze,
    PulledCable,
    /// Two machines cannot reach each other.
    CutPair,
    /// One machine's packets do not reach another.
    CutOneWay,
    PacketLoss,
    /// The engine's monitors of containers get SIGKILL.
    KillEngine,
    FullDisk,
    DeployWeb,
    DeployDatabase,
    /// A node is drained, or the drained one is restored.
    Drain,
    MoveVolume,
    GrowVolume,
    Backup,
}

/// Each kind with its name and its weight.
const KINDS: [(EventKind, &str, usize); 15] = [
    (EventKind::PowerCut, "power cut", 4),
    (EventKind::Kill, "kill", 7),
    (EventKind::Freeze, "freeze", 4),
    (EventKind::PulledCable, "pulled cable", 2),
    (EventKind::CutPair, "cut pair", 1),
    (EventKind::CutOneWay, "one-way cut", 1),
    (EventKind::PacketLoss, "packet loss", 1),
    (EventKind::KillEngine, "killed engine", 2),
    (EventKind::FullDisk, "full disk", 2),
    (EventKind::DeployWeb, "deploy of web", 2),
    (EventKind::DeployDatabase, "deploy of db", 1),
    (EventKind::Drain, "drain or restore", 2),
    (EventKind::MoveVolume, "move", 2),
    (EventKind::GrowVolume, "grow", 1),
    (EventKind::Backup, "backup", 2),
];

/// The times for which a fault lasts, in seconds: shorter and longer than a lease.
const DURATIONS_S: [u64; 6] = [2, 4, 7, 12, 20, 35];

impl EventKind {
    pub fn name(self) -> &'static str {
        let row = KINDS.iter().find(|(kind, ..)| *kind == self);
        row.expect("every kind has a row").1
    }
}

/// One event. Each has all fields, whatever its kind uses, so that a seed always draws the same numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SoakEvent {
    pub kind: EventKind,
    pub machine: usize,
    /// A different machine.
    pub other: usize,
    pub program: Program,
    /// Chooses among several processes, and the share of lost packets.
    pub number: usize,
    pub lasts: Duration,
    /// The time until the next event.
    pub pause: Duration,
}

impl fmt::Display for SoakEvent {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} on {}", self.kind.name(), node_name(self.machine))?;
        match self.kind {
            EventKind::Kill | EventKind::Freeze => write!(out, ": {}", self.program.name),
            EventKind::CutPair | EventKind::CutOneWay | EventKind::MoveVolume => {
                write!(out, " to {}", node_name(self.other))
            }
            _ => Ok(()),
        }
    }
}

/// An endless series of events.
pub struct EventSchedule {
    seed: u64,
    draws: u64,
}

impl EventSchedule {
    pub fn new(seed: u64) -> Self {
        Self { seed, draws: 0 }
    }

    pub fn draw(&mut self) -> SoakEvent {
        let kinds: Vec<_> = KINDS.iter().flat_map(|&(kind, _, weight)| vec![kind; weight]).collect();
        let machine = self.below(MACHINES);
        SoakEvent {
            kind: kinds[self.below(kinds.len())],
            machine,
            other: (machine + 1 + self.below(MACHINES - 1)) % MACHINES,
            program: PROGRAMS[self.below(PROGRAMS.len())],
            number: self.below(1000),
            lasts: Duration::from_secs(DURATIONS_S[self.below(DURATIONS_S.len())]),
            pause: Duration::from_millis(200 + self.below(5800) as u64),
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.draws += 1;
        let digest = Sha256::digest([self.seed.to_le_bytes(), self.draws.to_le_bytes()].concat());
        u32::from_le_bytes([digest[0], digest[1], digest[2], digest[3]]) as usize % bound
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn events(seed: u64) -> Vec<SoakEvent> {
        let mut schedule = EventSchedule::new(seed);
        (0..500).map(|_| schedule.draw()).collect()
    }

    #[test]
    fn a_seed_fixes_the_events_and_reaches_every_kind() {
        let drawn = events(1);
        assert_eq!(drawn, events(1));
        assert_ne!(drawn, events(2));
        assert!(drawn.iter().all(|event| event.machine != event.other));
        for (kind, name, _) in KINDS {
            assert!(drawn.iter().any(|event| event.kind == kind), "{name}");
        }
    }
}
