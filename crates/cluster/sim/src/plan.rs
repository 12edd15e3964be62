//! The schedule of faults in a simulation, which the seed determines, and which can be shrunk.
//!
//! Every fault has an end, and so has the schedule: after it there are no more faults, and the cluster has to restore
//! its topology. Rejected: drawing each fault when the one before is over. Only a schedule that is known beforehand can
//! be cut down to the faults that matter.

use std::fmt;
use std::ops::{Range, RangeInclusive};

use crate::entropy::SeededRng;
use crate::pace::ClusterPace;
use crate::wire::MachineIndex;

/// Returns the time after which all nodes have recorded the last log position of a node that went down, in
/// milliseconds: the interval between two such records, and some rounds of gossip.
const fn remembered_ms(pace: ClusterPace) -> u64 {
    1_000 + pace.stretched_ms(300)
}

/// Returns how long a machine stays off while it gets its old disk, in milliseconds: longer than the others need to
/// record its last log position.
pub const fn old_disk_off_ms(pace: ClusterPace) -> u64 {
    remembered_ms(pace) + 200
}

/// The lengths of long faults under jobs: exclusive tasks are stopped after 9 s, and others outlive their node by 30 s.
const AROUND_A_LEASE_MS: RangeInclusive<u64> = 9_000..=40_000;

/// The target of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultTarget {
    /// The machine at this place.
    At(MachineIndex),
    /// The leader at the time of the fault.
    Leader,
}

/// An event while a machine joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinInterruption {
    /// Nothing happens.
    None,
    /// The joining machine is killed so many microseconds after its start, and tries again.
    KillsMachine(u64),
    /// The leader is killed so many microseconds after the machine's start.
    KillsLeader(u64),
    /// The next newcomer joins with the same token at the same time.
    SharesToken,
}

/// The newcomer that joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JoinAttempt {
    /// Its number among the newcomers of the schedule.
    pub newcomer: usize,
    /// The event meanwhile.
    pub interruption: JoinInterruption,
}

/// A change of the declaration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeclaredChange {
    /// The next topology, unless it stays the first one.
    pub topology: Option<&'static str>,
    /// The next number of standbys.
    pub standbys: u32,
    /// The timeouts of Raft are twice those of the cluster file, so every node has to restart.
    pub is_slower: bool,
    /// No node can start with it.
    pub refusal: Option<DeclarationRefusal>,
}

/// The moment at which a node finds out that it cannot start with a declaration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeclarationRefusal {
    /// While it runs with the former one.
    BeforeItsRestart,
    /// When it starts with the new one.
    AfterItsRestart,
}

/// One fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InjectedFault {
    /// The process is killed, and restarted at the end.
    Kill(FaultTarget),
    /// The machine loses its power, and all unsynced data.
    PowerLoss(FaultTarget),
    /// All machines lose their power at once.
    PowerLossOfAll,
    /// The process is suspended.
    Pause(FaultTarget),
    /// The machine is cut off in both directions.
    Isolate(FaultTarget),
    /// The machine receives messages, and its own are lost.
    Mute(FaultTarget),
    /// The machine sends messages, and receives none.
    Deaf(FaultTarget),
    /// Two machines cannot reach each other; all others reach both.
    CutPair(MachineIndex, MachineIndex),
    /// A network partition, with these machines on one side and all others on the other.
    Split(Vec<MachineIndex>),
    /// Messages are delayed in the whole network.
    Slow {
        /// The longest additional delay, in microseconds.
        jitter_us: u64,
    },
    /// Messages are lost in the whole network.
    Lossy {
        /// Lost messages per thousand.
        permille: u64,
    },
    /// Connections between two machines break again and again.
    Resets(MachineIndex, MachineIndex),
    /// Connections between two machines break again and again, but only for the first of the two. The other one
    /// receives the messages under way so many milliseconds late, after those that are sent again.
    HalfResets(MachineIndex, MachineIndex, u64),
    /// Durable writes take longer, by so many microseconds.
    SlowDisk(FaultTarget, u64),
    /// Durable writes take longer on all machines, by so many microseconds.
    SlowDisks(u64),
    /// Syncs fail.
    FailingSync(FaultTarget),
    /// The disk is full.
    FullDisk(FaultTarget),
    /// The clock jumps, by so many milliseconds.
    ClockJump(FaultTarget, i64),
    /// The clock runs at another rate, in parts per million.
    ClockRate(FaultTarget, u64),
    /// The process is killed so many times.
    Flap(FaultTarget, u64),
    /// A bit of the log or of a checkpoint flips while the machine is off.
    Rot(FaultTarget),
    /// The machine comes back with an empty disk.
    EmptyDisk(FaultTarget),
    /// The machine comes back with an older state of its disk.
    OldDisk(FaultTarget),
    /// The machine gets a new disk, if all voters have their data at that time: Raft needs a majority that does.
    NewDisk(MachineIndex),
    /// A second machine runs with a copy of its key and a disk of its own; then its node is restarted.
    CopiedKey(FaultTarget),
    /// Like `CopiedKey`, while its node is down, which comes back half-way beside the copy.
    LoneCopy(FaultTarget),
    /// The leader reaches no standby, and all others do; half-way a voter dies.
    Starve,
    /// Several operators request one role change after the other, without knowing of each other.
    Churn,
    /// The machine gets another address, and its node runs on.
    NewAddress(FaultTarget),
    /// All machines lose their power, and come back with other addresses.
    NewAddresses,
    /// A new machine joins.
    Join(JoinAttempt),
    /// An operator removes the node from the cluster.
    Remove(FaultTarget),
    /// The machine is lost with its disk and its key, and a new one joins in its place; under the same condition as
    /// `NewDisk`.
    Replace(MachineIndex, JoinAttempt),
    /// The node is restarted with another declaration than the others', with so many standbys; then again with theirs.
    OtherDeclaration(FaultTarget, u32),
    /// Two operators change the declaration at the same time.
    Declare(DeclaredChange),
    /// An operator restarts one node after the other with the new version, and finishes the upgrade. If the operator
    /// `goes_back`, some nodes get the old version again, and the upgrade stays unfinished.
    Upgrade {
        /// The operator changes their mind.
        goes_back: bool,
    },
}

impl InjectedFault {
    /// Returns the name of its kind, for counters.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Kill(_) => "kill",
            Self::PowerLoss(_) => "power-loss",
            Self::PowerLossOfAll => "power-loss-of-all",
            Self::Pause(_) => "pause",
            Self::Isolate(_) => "isolate",
            Self::Mute(_) => "one-way-out",
            Self::Deaf(_) => "one-way-in",
            Self::CutPair(..) => "partial-partition",
            Self::Split(_) => "split",
            Self::Slow { .. } => "delay",
            Self::Lossy { .. } => "loss",
            Self::Resets(..) => "reset",
            Self::HalfResets(..) => "half-reset",
            Self::SlowDisk(..) => "slow-disk",
            Self::SlowDisks(_) => "slow-disks",
            Self::FailingSync(_) => "failing-sync",
            Self::FullDisk(_) => "full-disk",
            Self::ClockJump(..) => "clock-jump",
            Self::ClockRate(..) => "clock-rate",
            Self::Flap(..) => "flap",
            Self::Rot(_) => "bit-rot",
            Self::EmptyDisk(_) => "empty-disk",
            Self::OldDisk(_) => "old-disk",
            Self::NewDisk(_) => "new-disk",
            Self::CopiedKey(_) => "copied-key",
            Self::LoneCopy(_) => "lone-copy",
            Self::Starve => "starve",
            Self::Churn => "churn",
            Self::NewAddress(_) => "new-address",
            Self::NewAddresses => "new-addresses",
            Self::Join(_) => "join",
            Self::Remove(_) => "remove",
            Self::Replace(..) => "replace",
            Self::OtherDeclaration(..) => "other-declaration",
            Self::Declare(_) => "declare",
            Self::Upgrade { .. } => "upgrade",
        }
    }

    fn attempt_mut(&mut self) -> Option<&mut JoinAttempt> {
        match self {
            Self::Join(attempt) | Self::Replace(_, attempt) => Some(attempt),
            _ => None,
        }
    }
}

/// A fault with its time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedFault {
    /// Its number in the schedule.
    pub number: usize,
    /// Its start, in milliseconds from the start of the simulation.
    pub at_ms: u64,
    /// Its length, in milliseconds.
    pub lasts_ms: u64,
    /// The fault.
    pub fault: InjectedFault,
}

impl fmt::Display for PlannedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "#{} at {} ms for {} ms: {:?}",
            self.number, self.at_ms, self.lasts_ms, self.fault
        )
    }
}

/// Returns the number of machines that a schedule needs besides the initial members.
pub fn newcomers(plan: &[PlannedFault]) -> usize {
    let needed = |planned: &PlannedFault| {
        planned
            .fault
            .clone()
            .attempt_mut()
            .map_or(0, |attempt| attempt.newcomer + 2)
    };
    plan.iter().map(needed).max().unwrap_or_default()
}

/// The kinds of faults in a simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// One of the other scenarios or faults of all kinds, as the seed draws; never `Births`, `Fences` or `Jobs`.
    Everything,
    /// No faults.
    Calm,
    /// Faults of processes: kills, pauses, flapping.
    Processes,
    /// Faults of the network: isolated nodes, one-way cuts, partitions between some or all, delay, loss, and
    /// connections that break for one side or both.
    Network,
    /// Faults of processes, and of disks that keep all synced data: power loss of one machine or all, with torn and
    /// lost unsynced writes; slow, failing and full disks.
    Disks,
    /// Faults of clocks (jumps in both directions, wrong rates) and of the network.
    Clocks,
    /// One disk that loses synced data, other disks that are replaced afterwards, and faults of processes and the
    /// network. The disk comes back empty, old or with a flipped bit.
    Amnesia,
    /// Faults of members: operators who change roles at the same time, copied keys, other declarations; and faults of
    /// processes and the network.
    Members,
    /// Faults of processes, the network and disks, only while the cluster is bootstrapped.
    Births,
    /// Machines that get other addresses, one by one and all at once; and faults of processes and the network.
    Addresses,
    /// Machines that join, are removed and are replaced; and faults of processes and the network. The machine or the
    /// leader may be killed during a join.
    Joins,
    /// Operators who change the declaration, two at the same time, also to one with which no node can start; and faults
    /// of processes and the network.
    Declarations,
    /// Work that must not run twice, instead of clients; and faults of processes, the network and the power supply.
    /// The clocks run up to 8 % too fast or too slow.
    Fences,
    /// Jobs and an operator who changes them, instead of clients; and faults of processes, the network, disks, wall clocks
    /// and addresses, of which many outlast a lease. The clocks run up to 8 % too fast or too slow.
    Jobs,
    /// Nodes of the release before, in a cluster whose level they have to raise first; operators who upgrade them and change
    /// the declaration; and faults of processes and the network. Some nodes go back to the old version.
    Upgrades,
}

impl Scenario {
    /// All of them, with their names.
    pub const ALL: [(&'static str, Self); 15] = [
        ("everything", Self::Everything),
        ("calm", Self::Calm),
        ("processes", Self::Processes),
        ("network", Self::Network),
        ("disks", Self::Disks),
        ("clocks", Self::Clocks),
        ("amnesia", Self::Amnesia),
        ("members", Self::Members),
        ("births", Self::Births),
        ("addresses", Self::Addresses),
        ("joins", Self::Joins),
        ("declarations", Self::Declarations),
        ("fences", Self::Fences),
        ("jobs", Self::Jobs),
        ("upgrades", Self::Upgrades),
    ];

    /// Returns the scenario of that name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, scenario)| *scenario)
    }

    /// Returns the usual length of the time with faults, in milliseconds.
    pub const fn faults_ms(self) -> u64 {
        match self {
            Self::Jobs => 50_000,
            _ => 30_000,
        }
    }

    /// Returns the schedule of a seed: faults within `window_ms`, for so many machines.
    pub fn plan(self, seed: u64, places: usize, window_ms: Range<u64>, pace: ClusterPace) -> Vec<PlannedFault> {
        let (from_ms, to_ms) = (window_ms.start, window_ms.end);
        let mut chance = SeededRng::of(seed, "plan");
        let scenario = match self {
            Self::Everything => *chance.pick(&[
                Self::Processes,
                Self::Network,
                Self::Disks,
                Self::Clocks,
                Self::Amnesia,
                Self::Members,
                Self::Everything,
            ]),
            other => other,
        };
        let mut plan = Vec::new();
        if scenario == Self::Calm {
            return plan;
        }
        if scenario == Self::Births {
            for number in 0..chance.between(1, 5) as usize {
                plan.push(PlannedFault {
                    number,
                    at_ms: chance.below(from_ms / 2),
                    lasts_ms: chance.between(20, 5_000),
                    fault: scenario.draw(&mut chance, places),
                });
            }
            return plan;
        }
        // At most one disk loses synced data: the others have to be a majority that has everything, which is impossible
        // with one or two machines.
        let mut forgetful = scenario == Self::Amnesia && places > 2;
        let mut copies = 0;
        // A leader has to stay for a whole lease of jobs to decide anything about it.
        let stretch = if self == Self::Jobs { 6 } else { 1 };
        let gap = pace.between_faults_ms(stretch * chance.between(400, 2_500));
        let mut at_ms = from_ms + chance.below(gap);
        if forgetful && chance.permille(150) {
            // While the cluster is bootstrapped, when no node remembers much.
            forgetful = false;
            plan.push(PlannedFault {
                number: 0,
                at_ms: chance.below(from_ms),
                lasts_ms: chance.between(20, 3_000),
                fault: InjectedFault::EmptyDisk(FaultTarget::At(chance.below(places as u64) as MachineIndex)),
            });
        }
        while at_ms < to_ms {
            let fault = if forgetful {
                forgetful = false;
                let whom = FaultTarget::At(chance.below(places as u64) as MachineIndex);
                match chance.below(3) {
                    0 => InjectedFault::Rot(whom),
                    1 => InjectedFault::EmptyDisk(whom),
                    _ => InjectedFault::OldDisk(whom),
                }
            } else {
                scenario.draw(&mut chance, places)
            };
            // A copy may be a voter when it goes, and only a minority may be lost for good. If there is one node alone,
            // no other one can notice the copy.
            let copied = matches!(fault, InjectedFault::CopiedKey(_) | InjectedFault::LoneCopy(_));
            copies += u32::from(copied);
            let fault = if copied && (copies > 1 || places == 1) {
                InjectedFault::Churn
            } else {
                fault
            };
            let most = (to_ms - at_ms).clamp(50, 6_000);
            let lasts_ms = if self == Self::Jobs && chance.permille(500) {
                chance.between(*AROUND_A_LEASE_MS.start(), *AROUND_A_LEASE_MS.end())
            } else {
                chance.between(20, most)
            };
            let gone_ms = match fault {
                InjectedFault::Rot(_) => at_ms,
                InjectedFault::OldDisk(_) => at_ms + lasts_ms,
                _ => 0,
            };
            let old_disk = match fault {
                InjectedFault::OldDisk(FaultTarget::At(place)) => Some(place),
                _ => None,
            };
            let copy = match fault {
                InjectedFault::LoneCopy(FaultTarget::At(place)) => Some(place),
                _ => None,
            };
            let mut push = |at_ms, lasts_ms, fault| {
                plan.push(PlannedFault {
                    number: plan.len(),
                    at_ms,
                    lasts_ms,
                    fault,
                });
            };
            push(at_ms, lasts_ms, fault);
            if let Some(place) = old_disk.filter(|_| chance.permille(500)) {
                // Another node is far behind, and the leader dies when the old disk is back: if the old disk's node
                // votes for the other one, committed entries are lost.
                let other = (place + 1 + chance.below(places as u64 - 1) as MachineIndex) % places;
                let back_ms = gone_ms + old_disk_off_ms(pace) + chance.between(20, 400);
                push(
                    at_ms,
                    back_ms + 1_000 - at_ms,
                    InjectedFault::SlowDisk(FaultTarget::At(other), 400_000),
                );
                push(
                    back_ms,
                    chance.between(1_000, 4_000),
                    InjectedFault::Kill(FaultTarget::Leader),
                );
            }
            if let Some(place) = copy.filter(|_| chance.permille(700)) {
                // The copy has acknowledged nothing, and the leader dies as soon as it is there: if its vote counts, a
                // node can lead without entries that the original had acknowledged.
                let other = (place + 1 + chance.below(places as u64 - 1) as MachineIndex) % places;
                let dies_ms = at_ms + chance.between(5, 500);
                let slow_ms = at_ms.saturating_sub(1_000);
                push(
                    slow_ms,
                    dies_ms + 1_000 - slow_ms,
                    InjectedFault::SlowDisk(FaultTarget::At(other), 400_000),
                );
                push(
                    dies_ms,
                    chance.between(1_000, 4_000),
                    InjectedFault::Kill(FaultTarget::Leader),
                );
            }
            // The others know the last position of an old disk only if they were up until it was replaced, and had
            // recorded it.
            at_ms = (at_ms + chance.between(50, 2 * gap)).max(gone_ms + remembered_ms(pace));
        }
        // No fault starts after the end of the schedule, and no old disk is put in before the others can have recorded
        // its position.
        plan.retain(|planned| {
            let until_ms = match planned.fault {
                InjectedFault::OldDisk(_) => planned.at_ms + planned.lasts_ms + old_disk_off_ms(pace),
                _ => planned.at_ms + 1,
            };
            until_ms <= to_ms
        });
        if scenario == Self::Amnesia {
            exchange_disks(&mut plan, seed, places, to_ms, pace);
        }
        if self == Self::Everything {
            move_machines(&mut plan, seed, places, (from_ms, to_ms));
            // Other scenarios lose disks and clocks, on which a new member's rights depend.
            if matches!(scenario, Self::Processes | Self::Network | Self::Disks) {
                let members = SeededRng::of(seed, "changes of members");
                add_to_some(&mut plan, members, (from_ms, to_ms), |chance| {
                    draw_member_change(chance, places)
                });
                let declarations = SeededRng::of(seed, "changes of the declaration");
                add_to_some(&mut plan, declarations, (from_ms, to_ms), |chance| {
                    InjectedFault::Declare(draw_declaration(chance, places))
                });
            }
        }
        // Two for each attempt: the second one may use the same token.
        let attempts = plan.iter_mut().filter_map(|planned| planned.fault.attempt_mut());
        for (number, attempt) in attempts.enumerate() {
            attempt.newcomer = 2 * number;
        }
        plan
    }

    fn draw(self, chance: &mut SeededRng, places: usize) -> InjectedFault {
        let group = match self {
            Self::Processes => 0,
            Self::Network => 1,
            Self::Disks => *chance.pick(&[0, 2, 2]),
            Self::Clocks => *chance.pick(&[1, 3, 3]),
            Self::Amnesia => *chance.pick(&[0, 1]),
            Self::Members => *chance.pick(&[0, 1, 4, 4]),
            Self::Births => *chance.pick(&[0, 1, 2, 2]),
            Self::Addresses => *chance.pick(&[0, 1, 5, 5]),
            Self::Joins => *chance.pick(&[0, 1, 6, 6]),
            Self::Declarations => *chance.pick(&[0, 1, 7, 7]),
            Self::Fences => *chance.pick(&[0, 1, 1, 9]),
            Self::Jobs => *chance.pick(&[0, 0, 0, 1, 1, 2, 5, 9, 10, 11, 11, 11, 11]),
            Self::Upgrades => *chance.pick(&[0, 1, 7, 8]),
            Self::Everything | Self::Calm => chance.below(5),
        };
        let whom = if chance.permille(400) {
            FaultTarget::Leader
        } else {
            FaultTarget::At(chance.below(places as u64) as MachineIndex)
        };
        let a = chance.below(places as u64) as MachineIndex;
        let b = (a + 1 + chance.below((places as u64 - 1).max(1)) as MachineIndex) % places;
        match (group, chance.below(6)) {
            (0, 0..=2) => InjectedFault::Kill(whom),
            (0, 3 | 4) => InjectedFault::Pause(whom),
            (0, _) => InjectedFault::Flap(whom, chance.between(2, 5)),
            (1, 0) => match chance.below(3) {
                0 => InjectedFault::Isolate(whom),
                1 => InjectedFault::Mute(whom),
                _ => InjectedFault::Deaf(whom),
            },
            (1, 1) => {
                let size = chance.between(1, (places as u64 / 2).max(1));
                let mut side: Vec<MachineIndex> = Vec::new();
                for _ in 0..size {
                    side.push(chance.below(places as u64) as MachineIndex);
                }
                side.sort_unstable();
                side.dedup();
                InjectedFault::Split(side)
            }
            // It takes clients that write.
            (1, 2) if !matches!(self, Self::Fences | Self::Jobs) && chance.permille(300) => InjectedFault::Starve,
            (1, 2) => InjectedFault::CutPair(a, b),
            (1, 3) => InjectedFault::Slow {
                jitter_us: chance.between(2_000, 120_000),
            },
            (1, 4) => InjectedFault::Lossy {
                permille: chance.between(5, 200),
            },
            (1, _) if a < b => InjectedFault::Resets(a, b),
            (1, _) => InjectedFault::HalfResets(a, b, 100 * (a + b) as u64 % 900),
            (2, 0 | 1) => InjectedFault::PowerLoss(whom),
            (2, 2) if chance.permille(500) => InjectedFault::SlowDisks(chance.between(5_000, 150_000)),
            (2, 2) => InjectedFault::SlowDisk(whom, chance.between(1_000, 300_000)),
            (2, 3) => InjectedFault::FailingSync(whom),
            (2, 4) => InjectedFault::FullDisk(whom),
            (2, _) => InjectedFault::PowerLossOfAll,
            (4, 0) => InjectedFault::CopiedKey(whom),
            (4, 1) => InjectedFault::LoneCopy(whom),
            (4, 2 | 3) => InjectedFault::Churn,
            (5, 0) => InjectedFault::NewAddresses,
            (5, _) => InjectedFault::NewAddress(whom),
            (6, _) => draw_member_change(chance, places),
            (9, 0) => InjectedFault::PowerLossOfAll,
            (9, _) => InjectedFault::PowerLoss(whom),
            (11, 0) => InjectedFault::Split(vec![a, b]),
            (11, _) => InjectedFault::Isolate(whom),
            (7, _) => InjectedFault::Declare(draw_declaration(chance, places)),
            (8, number) => InjectedFault::Upgrade { goes_back: number < 2 },
            (4, _) => InjectedFault::OtherDeclaration(whom, chance.between(0, 5) as u32),
            (10, _) | (_, 0..=2) => {
                let by = chance.between(10, 600_000) as i64;
                InjectedFault::ClockJump(whom, if chance.permille(500) { by } else { -by })
            }
            _ => InjectedFault::ClockRate(whom, chance.between(700_000, 1_400_000)),
        }
    }
}

/// Adds other addresses to every fourth schedule, for one machine or for all at once.
fn move_machines(plan: &mut Vec<PlannedFault>, seed: u64, places: usize, (from_ms, to_ms): (u64, u64)) {
    // A stream of its own leaves all other faults of a seed unchanged.
    let mut chance = SeededRng::of(seed, "new addresses");
    if !chance.permille(250) || from_ms >= to_ms {
        return;
    }
    let fault = match chance.below(3) {
        0 => InjectedFault::NewAddresses,
        _ => InjectedFault::NewAddress(FaultTarget::At(chance.below(places as u64) as MachineIndex)),
    };
    plan.push(PlannedFault {
        number: plan.len(),
        at_ms: from_ms + chance.below(to_ms - from_ms),
        lasts_ms: chance.between(20, 2_000),
        fault,
    });
}

/// The longest time between the start of a machine and its membership in a cluster without faults, in microseconds.
const JOIN_US_MAX: u64 = 120_000;

/// Draws a join, a removal or a replacement.
fn draw_member_change(chance: &mut SeededRng, places: usize) -> InjectedFault {
    let after_us = chance.below(JOIN_US_MAX);
    let attempt = JoinAttempt {
        newcomer: 0,
        interruption: match chance.below(6) {
            0 => JoinInterruption::None,
            1 | 2 => JoinInterruption::KillsMachine(after_us),
            3 | 4 => JoinInterruption::KillsLeader(after_us),
            _ => JoinInterruption::SharesToken,
        },
    };
    let place = chance.below(places as u64) as MachineIndex;
    // The data of one or two nodes would be lost with one of them.
    match chance.below(6) {
        3 if places > 2 => InjectedFault::Remove(FaultTarget::At(place)),
        4 | 5 if places > 2 => InjectedFault::Replace(place, attempt),
        _ => InjectedFault::Join(attempt),
    }
}

/// Adds a fault to every fourth schedule. A stream of its own leaves all other faults of a seed unchanged.
fn add_to_some(
    plan: &mut Vec<PlannedFault>,
    mut chance: SeededRng,
    (from_ms, to_ms): (u64, u64),
    draw: impl FnOnce(&mut SeededRng) -> InjectedFault,
) {
    if !chance.permille(250) || from_ms >= to_ms {
        return;
    }
    plan.push(PlannedFault {
        number: plan.len(),
        at_ms: from_ms + chance.below(to_ms - from_ms),
        lasts_ms: chance.between(20, 2_000),
        fault: draw(&mut chance),
    });
}

/// Draws another declaration for a cluster of so many machines.
fn draw_declaration(chance: &mut SeededRng, places: usize) -> DeclaredChange {
    // A single voter would lose everything with its disk.
    let topologies: &[Option<&str>] = match places {
        0..=2 => &[None],
        3 => &[None, Some("quorum-3m"), Some("mesh-all-peers")],
        _ => &[None, Some("quorum-3m"), Some("mesh-all-peers"), Some("phalanx")],
    };
    DeclaredChange {
        topology: *chance.pick(topologies),
        standbys: chance.between(0, 4) as u32,
        is_slower: chance.permille(400),
        refusal: match chance.below(8) {
            0 => Some(DeclarationRefusal::BeforeItsRestart),
            1 => Some(DeclarationRefusal::AfterItsRestart),
            _ => None,
        },
    }
}

/// Adds new disks for one machine after the other, once the machine whose disk lost data is back.
fn exchange_disks(plan: &mut Vec<PlannedFault>, seed: u64, places: usize, to_ms: u64, pace: ClusterPace) {
    let forgetful = plan.iter().find_map(|planned| match planned.fault {
        InjectedFault::Rot(_) | InjectedFault::EmptyDisk(_) => Some(planned.at_ms + planned.lasts_ms),
        InjectedFault::OldDisk(_) => Some(planned.at_ms + planned.lasts_ms + old_disk_off_ms(pace)),
        _ => None,
    });
    let Some(mut at_ms) = forgetful else { return };
    // A stream of its own leaves all other faults of a seed unchanged.
    let mut chance = SeededRng::of(seed, "new disks");
    loop {
        at_ms += chance.between(500, 5_000);
        if at_ms >= to_ms {
            return;
        }
        plan.push(PlannedFault {
            number: plan.len(),
            at_ms,
            lasts_ms: chance.between(20, 3_000),
            fault: InjectedFault::NewDisk(chance.below(places as u64) as MachineIndex),
        });
    }
}
