//! Injects the faults of a schedule.

mod declarations;
mod members;
mod upgrades;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::executor::SimRuntime;
use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_core::FeatureLevel;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::ClusterDeclaration;
use revoada_mesh::consensus::VoterSeat;
use revoada_mesh::runtime::Runtime;

use crate::cluster::{SimCluster, SimMachineState};
use crate::disk::DiskFaults;
use crate::entropy::SeededRng;
use crate::joining::LostMachine;
use crate::oracles::shape;
use crate::plan::{FaultTarget, InjectedFault, PlannedFault, old_disk_off_ms};
use crate::runtime::{RIGHT, SimNodeRuntime};
use crate::wire::{LinkQuality, MachineIndex};
use crate::workload::Clients;

/// Number of faults so far, by kind.
pub type FaultCounts = Arc<Mutex<BTreeMap<&'static str, u64>>>;

/// Longest time between waking the clients and the fault that follows: about as long as a write takes.
const OMEN_MS_MAX: u64 = 12;

/// Starts to inject the planned faults, each at its time. Returns at once.
pub fn carry_out(clients: &Clients, plan: &[PlannedFault], counts: &FaultCounts) {
    for planned in plan {
        let (clients, planned, counts) = (clients.clone(), planned.clone(), counts.clone());
        SimNodeRuntime::detach(async move {
            SimRuntime::sleep(Duration::from_millis(planned.at_ms)).await;
            one(&clients, &planned, &counts).await;
        });
    }
}

fn at(cluster: &SimCluster, whom: FaultTarget) -> Option<MachineIndex> {
    match whom {
        FaultTarget::At(place) => Some(place).filter(|place| *place < cluster.size()),
        FaultTarget::Leader => cluster.leader(),
    }
}

async fn one(clients: &Clients, planned: &PlannedFault, counts: &FaultCounts) {
    let cluster = &clients.cluster;
    let lasts = Duration::from_millis(planned.lasts_ms);
    let fault = &planned.fault;
    let whom = match fault {
        InjectedFault::Kill(whom)
        | InjectedFault::PowerLoss(whom)
        | InjectedFault::Pause(whom)
        | InjectedFault::Isolate(whom)
        | InjectedFault::Mute(whom)
        | InjectedFault::Deaf(whom)
        | InjectedFault::SlowDisk(whom, _)
        | InjectedFault::FailingSync(whom)
        | InjectedFault::FullDisk(whom)
        | InjectedFault::ClockJump(whom, _)
        | InjectedFault::ClockRate(whom, _)
        | InjectedFault::Flap(whom, _)
        | InjectedFault::Rot(whom)
        | InjectedFault::EmptyDisk(whom)
        | InjectedFault::OldDisk(whom)
        | InjectedFault::CopiedKey(whom)
        | InjectedFault::LoneCopy(whom)
        | InjectedFault::NewAddress(whom)
        | InjectedFault::Remove(whom)
        | InjectedFault::OtherDeclaration(whom, _) => at(cluster, *whom),
        InjectedFault::NewDisk(place) | InjectedFault::Replace(place, _) => {
            Some(*place).filter(|place| may_be_exchanged(cluster, *place))
        }
        InjectedFault::Starve => cluster.leader(),
        InjectedFault::PowerLossOfAll
        | InjectedFault::NewAddresses
        | InjectedFault::SlowDisks(_)
        | InjectedFault::CutPair(..)
        | InjectedFault::Split(_)
        | InjectedFault::Slow { .. }
        | InjectedFault::Lossy { .. }
        | InjectedFault::Resets(..)
        | InjectedFault::HalfResets(..)
        | InjectedFault::Join(_)
        | InjectedFault::Declare(_)
        | InjectedFault::Upgrade { .. }
        | InjectedFault::Churn => Some(0),
    };
    // There is no leader, or no disk can be spared: the fault has no target.
    let Some(place) = whom else { return };
    *counts.lock().entry(fault.kind()).or_default() += 1;
    cluster.trace.say(format_args!("fault {planned} (node-{place})"));
    // A fault without requests under way breaks little: waiting clients send now, so that the fault meets their
    // requests.
    cluster.omen.notify_waiters();
    let mut chance = SeededRng::of(cluster.seed, &format!("omen {}", planned.at_ms));
    SimRuntime::sleep(chance.ms(0, OMEN_MS_MAX)).await;
    match fault {
        InjectedFault::Kill(_) => {
            cluster.kill(place, false);
            SimRuntime::sleep(lasts).await;
            cluster.start(place);
        }
        InjectedFault::PowerLoss(_) => {
            cluster.kill(place, true);
            SimRuntime::sleep(lasts).await;
            cluster.start(place);
        }
        InjectedFault::NewAddress(_) => cluster.net.relocate(place),
        InjectedFault::Declare(change) => declarations::declare(clients, planned, *change).await,
        InjectedFault::Upgrade { goes_back } => upgrades::upgrade(clients, planned, *goes_back).await,
        InjectedFault::NewAddresses => {
            let members = cluster.members();
            for place in &members {
                cluster.kill(*place, true);
                cluster.net.relocate(*place);
            }
            SimRuntime::sleep(lasts).await;
            members.into_iter().for_each(|place| cluster.start(place));
        }
        InjectedFault::PowerLossOfAll => {
            let members = cluster.members();
            for place in &members {
                cluster.kill(*place, true);
            }
            SimRuntime::sleep(lasts).await;
            members.into_iter().for_each(|place| cluster.start(place));
        }
        InjectedFault::Join(attempt) => members::join(clients, planned, *attempt, None).await,
        InjectedFault::Replace(_, attempt) => {
            let Some(name) = cluster.node_name(place) else { return };
            cluster.destroy(place);
            members::join(clients, planned, *attempt, Some(LostMachine { place, name })).await;
        }
        InjectedFault::Remove(_) => members::remove(clients, planned, place).await,
        InjectedFault::Pause(_) => {
            let Some(process) = cluster.process(place) else { return };
            process.pause();
            SimRuntime::sleep(lasts).await;
            process.resume();
        }
        InjectedFault::Isolate(_) | InjectedFault::Mute(_) | InjectedFault::Deaf(_) => {
            let (out, into) = (
                !matches!(fault, InjectedFault::Deaf(_)),
                !matches!(fault, InjectedFault::Mute(_)),
            );
            let ways: Vec<_> = cluster
                .places()
                .filter(|other| *other != place)
                .flat_map(|other| [(out, (place, other)), (into, (other, place))])
                .filter_map(|(is_cut, way)| is_cut.then_some(way))
                .collect();
            cut(cluster, &ways, lasts).await;
        }
        InjectedFault::CutPair(a, b) => cut(cluster, &[(*a, *b), (*b, *a)], lasts).await,
        InjectedFault::Split(side) => {
            let across = |a: &MachineIndex, b: &MachineIndex| side.contains(a) != side.contains(b);
            let ways: Vec<_> = cluster
                .places()
                .flat_map(|a| cluster.places().map(move |b| (a, b)))
                .filter(|(a, b)| across(a, b))
                .collect();
            cut(cluster, &ways, lasts).await;
        }
        InjectedFault::Slow { jitter_us } => {
            let quality = LinkQuality {
                jitter_us: *jitter_us,
                ..LinkQuality::default()
            };
            cluster.net.spoil(cluster.places().len(), quality);
            SimRuntime::sleep(lasts).await;
            cluster.net.spoil(cluster.places().len(), LinkQuality::default());
        }
        InjectedFault::Lossy { permille } => {
            let quality = LinkQuality {
                loss_permille: *permille,
                ..LinkQuality::default()
            };
            cluster.net.spoil(cluster.places().len(), quality);
            SimRuntime::sleep(lasts).await;
            cluster.net.spoil(cluster.places().len(), LinkQuality::default());
        }
        InjectedFault::Resets(a, b) | InjectedFault::HalfResets(a, b, _) => {
            let mut chance = SeededRng::of(cluster.seed, &format!("resets {}", planned.number));
            let mut left = lasts;
            while left > Duration::ZERO {
                match fault {
                    InjectedFault::HalfResets(_, _, later_ms) => {
                        cluster.net.reset_side(*a, *b, Duration::from_millis(*later_ms));
                    }
                    _ => cluster.net.reset(*a, *b),
                }
                let pause = chance.ms(20, 400).min(left);
                SimRuntime::sleep(pause).await;
                left -= pause;
            }
        }
        InjectedFault::SlowDisk(_, slow_us) => {
            ill(
                cluster,
                place,
                lasts,
                |ills| ills.slow_us = *slow_us,
                |ills| ills.slow_us = 0,
            )
            .await
        }
        InjectedFault::SlowDisks(slow_us) => {
            let slow = |slow_us: u64| {
                for place in cluster.members() {
                    let disk = cluster.disk(place);
                    let ills = disk.ills();
                    disk.suffer(DiskFaults { slow_us, ..ills });
                }
            };
            slow(*slow_us);
            SimRuntime::sleep(lasts).await;
            slow(0);
        }
        InjectedFault::FailingSync(_) => {
            ill(
                cluster,
                place,
                lasts,
                |ills| ills.syncs_fail = true,
                |ills| ills.syncs_fail = false,
            )
            .await;
            cluster.start(place);
        }
        InjectedFault::FullDisk(_) => {
            ill(
                cluster,
                place,
                lasts,
                |ills| ills.is_full = true,
                |ills| ills.is_full = false,
            )
            .await;
            cluster.start(place);
        }
        InjectedFault::ClockJump(_, by_ms) => cluster.shift_clock(place, *by_ms),
        InjectedFault::ClockRate(_, rate) => {
            let Some(process) = cluster.process(place) else { return };
            process.set_rate(*rate);
            SimRuntime::sleep(lasts).await;
            process.set_rate(RIGHT);
        }
        InjectedFault::Flap(_, times) => {
            for _ in 0..*times {
                cluster.kill(place, false);
                SimRuntime::sleep(lasts / (2 * *times as u32)).await;
                cluster.start(place);
                SimRuntime::sleep(lasts / (2 * *times as u32)).await;
            }
        }
        InjectedFault::Rot(_) => {
            cluster.kill(place, false);
            let rotten = cluster.disk(place).rot("/");
            cluster.trace.say(format_args!("a bit of {rotten:?} flips"));
            SimRuntime::sleep(lasts).await;
            cluster.start(place);
        }
        InjectedFault::EmptyDisk(_) | InjectedFault::NewDisk(_) => {
            cluster.kill(place, false);
            cluster.disk(place).wipe();
            SimRuntime::sleep(lasts).await;
            cluster.start(place);
        }
        InjectedFault::OldDisk(_) => {
            let image = cluster.disk(place).image();
            SimRuntime::sleep(lasts).await;
            cluster.kill(place, false);
            cluster.disk(place).restore(&image);
            SimRuntime::sleep(Duration::from_millis(old_disk_off_ms(cluster.pace))).await;
            cluster.start(place);
        }
        InjectedFault::CopiedKey(_) => {
            if !cluster.start_copy(place) {
                return;
            }
            SimRuntime::sleep(lasts).await;
            cluster.kill(cluster.spare(), true);
            // Nodes that heard of the copy take it for the newer process of the two, until there is another one.
            cluster.kill(place, false);
            cluster.start(place);
        }
        InjectedFault::LoneCopy(_) => {
            cluster.kill(place, false);
            let copied = cluster.start_copy(place);
            SimRuntime::sleep(lasts / 2).await;
            cluster.start(place);
            if !copied {
                return;
            }
            SimRuntime::sleep(lasts / 2).await;
            cluster.kill(cluster.spare(), true);
            cluster.kill(place, false);
            cluster.start(place);
        }
        InjectedFault::Starve => {
            let Some(running) = cluster.running(place) else { return };
            let view = running.consensus().view();
            let places = |ids: &BTreeSet<NodeId>| -> Vec<MachineIndex> {
                ids.iter()
                    .filter_map(|id| cluster.place_of(id))
                    .filter(|other| *other != place)
                    .collect()
            };
            let standbys = places(&view.learners);
            let ways: Vec<_> = standbys
                .iter()
                .flat_map(|standby| [(place, *standby), (*standby, place)])
                .collect();
            for (from, to) in &ways {
                cluster.net.cut(*from, *to, true);
            }
            // Enough writes that the unreachable standbys are no longer caught up.
            SimNodeRuntime::detach(clients.clone().hurry(running, planned.number, lasts / 2));
            SimRuntime::sleep(lasts / 2).await;
            let victim = places(&view.voters).first().copied();
            if let Some(victim) = victim {
                cluster.kill(victim, false);
            }
            SimRuntime::sleep(lasts / 2).await;
            for (from, to) in &ways {
                cluster.net.cut(*from, *to, false);
            }
            if let Some(victim) = victim {
                cluster.start(victim);
            }
        }
        InjectedFault::Churn => {
            let chance = SeededRng::of(cluster.seed, &format!("churn {}", planned.number));
            clients.churn(chance, lasts).await;
        }
        InjectedFault::OtherDeclaration(_, standbys) => {
            cluster.kill(place, false);
            cluster.declare(place, declared_otherwise(cluster, *standbys));
            cluster.start(place);
            SimRuntime::sleep(lasts).await;
            cluster.kill(place, false);
            cluster.declare(place, None);
            cluster.start(place);
        }
    }
    cluster.trace.say(format_args!("fault #{} is over", planned.number));
}

/// Returns true if the cluster can do without the disk at a place: it has its topology, and every voter is reachable,
/// has all committed entries by its own account, and is known by its disk. The leader's knowledge of a voter may be
/// older than a change of its disk. If a node cannot start any more, only its disk may be replaced.
fn may_be_exchanged(cluster: &SimCluster, place: MachineIndex) -> bool {
    let lost = cluster.lost();
    let running = |place| cluster.running(place);
    let Some(leader) = cluster.leader().and_then(running) else {
        return false;
    };
    let view = leader.consensus().view();
    let remembers = |voter: &NodeId| {
        let its = cluster
            .place_of(voter)
            .and_then(running)
            .map(|running| running.consensus().view());
        its.is_some_and(|its| its.term == view.term && its.leader == view.leader && its.last_index >= view.committed)
            && matches!(leader.consensus().seat(voter), Some(VoterSeat::Disk(_)))
    };
    lost.iter().all(|id| *id == cluster.ids[place])
        && shape::lacks(cluster, &lost).is_none()
        && view.voters.difference(&lost).all(remembers)
}

/// Returns a cluster file with the same initial members and another number of standbys, if it is valid.
fn declared_otherwise(cluster: &SimCluster, standbys: u32) -> Option<Arc<ClusterFile>> {
    let mut draft = cluster.cluster_file.declaration().draft();
    draft.strategy.standbys = standbys;
    let declaration = ClusterDeclaration::validate(draft).ok()?;
    let initial_members = cluster.cluster_file.initial_members().clone();
    ClusterFile::validate(declaration, initial_members, None)
        .ok()
        .map(Arc::new)
}

async fn cut(cluster: &SimCluster, ways: &[(MachineIndex, MachineIndex)], lasts: Duration) {
    for (from, to) in ways {
        cluster.net.cut(*from, *to, true);
    }
    SimRuntime::sleep(lasts).await;
    for (from, to) in ways {
        cluster.net.cut(*from, *to, false);
    }
}

async fn ill(
    cluster: &SimCluster,
    place: MachineIndex,
    lasts: Duration,
    begin: impl Fn(&mut DiskFaults),
    end: impl Fn(&mut DiskFaults),
) {
    let disk = cluster.disk(place);
    let mut ills = disk.ills();
    begin(&mut ills);
    disk.suffer(ills);
    SimRuntime::sleep(lasts).await;
    let mut ills = disk.ills();
    end(&mut ills);
    disk.suffer(ills);
}

/// Ends every fault, and starts every node that is off.
pub fn heal(cluster: &Arc<SimCluster>) {
    cluster.net.heal();
    cluster.refusals.end();
    cluster.kill(cluster.spare(), true);
    let mut machines = cluster.members();
    machines.extend(cluster.joining());
    for place in machines {
        cluster.disk(place).suffer(DiskFaults::default());
        if let Some(process) = cluster.process(place) {
            process.set_rate(RIGHT);
            process.resume();
        }
        if cluster.supports(place) < FeatureLevel::NEWEST {
            upgrades::install(cluster, place, FeatureLevel::NEWEST);
        }
        if !matches!(cluster.standing(place), SimMachineState::Up | SimMachineState::Starting) {
            cluster.start(place);
        }
    }
}
