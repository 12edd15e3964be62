//! Many joins in one cluster: all at once, or one after the other with a kill at each of its steps.
//!
//! The schedules of [`crate::plan`] mix a few joins with other faults. These runs have no other faults, so they can have
//! goals: a time for all machines, and no step at which an interruption does harm.

use std::sync::Arc;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant as _};
use revoada_attest::verdicts;
use revoada_store::admin::RoleRequest;

use crate::cluster::{SimCluster, SimMachineState, SimNode};
use crate::executor::{SimInstant, SimRuntime};
use crate::joining::{Invitation, PermittedKey, invite, key_of};
use crate::ledger::CommittedHistory;
use crate::oracles::joined;
use crate::pace::ClusterPace;
use crate::run::{SimBootstrap, SimulationOptions, cluster_file};
use crate::wire::MachineIndex;

/// The longest time until a cluster without faults has a leader, or a machine is a member, in virtual time.
const PATIENCE: Duration = Duration::from_secs(120);
/// Time for which a killed process stays away.
const OFF: Duration = Duration::from_millis(100);

/// The process that is killed while a machine joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinVictim {
    /// The joining machine, which loses its power.
    Machine,
    /// The leader.
    Leader,
}

/// Lets `newcomers` machines join a cluster of `members` at once, and returns the virtual time until all of them serve.
///
/// # Errors
/// Some did not, or the result violates an oracle.
pub fn join_at_once(seed: u64, members: usize, newcomers: usize) -> Result<Duration, String> {
    on_cluster(seed, members, newcomers, |cluster| async move {
        let places: Vec<MachineIndex> = (0..newcomers).map(|number| cluster.newcomer(number)).collect();
        for place in &places {
            let invitation = invitation(&cluster, *place).await?;
            cluster.invite(*place, invitation);
        }
        let began = SimInstant::now();
        places.iter().for_each(|place| cluster.start(*place));
        for place in &places {
            serves(&cluster, *place).await?;
        }
        Ok(began.elapsed())
    })
}

/// Lets machines join one after the other, and kills the victim of the nth join `n` steps after its beginning. The machine
/// tries again with the same key, and is removed once it is a member.
///
/// # Errors
/// A machine did not join, or the result violates an oracle.
pub fn interrupt_joins(seed: u64, victim: JoinVictim, joins: usize, step: Duration) -> Result<(), String> {
    on_cluster(seed, 3, joins, |cluster| async move {
        for number in 0..joins {
            let place = cluster.newcomer(number);
            cluster.invite(place, invitation(&cluster, place).await?);
            cluster.start(place);
            while !cluster.net.is_listening(place) {
                SimRuntime::sleep(Duration::from_micros(50)).await;
            }
            SimRuntime::sleep(step * number as u32).await;
            let killed = match victim {
                JoinVictim::Machine => place,
                JoinVictim::Leader => cluster.leader().ok_or("there is no leader")?,
            };
            cluster.kill(killed, victim == JoinVictim::Machine);
            SimRuntime::sleep(OFF).await;
            cluster.start(killed);
            let joined = serves(&cluster, place).await?;
            let name = member_name(&cluster, place).await?;
            // It may be a voter by now, and is replaced first, or remains.
            drop(joined.admin.role_wish(&name, RoleRequest::Remove, false).await);
        }
        Ok(())
    })
}

/// Runs `work` on a cluster with a leader, and checks its members afterwards.
fn on_cluster<T, F>(
    seed: u64,
    members: usize,
    newcomers: usize,
    work: impl FnOnce(Arc<SimCluster>) -> F,
) -> Result<T, String>
where
    F: Future<Output = Result<T, String>>,
{
    // Every node verifies every block; the cache verifies each signature once.
    verdicts::remember(true);
    let options = SimulationOptions {
        nodes: members,
        ..SimulationOptions::default()
    };
    let pace = ClusterPace::PRESCRIBED;
    let SimBootstrap { cluster_file, keys } = cluster_file(&options, pace);
    let cluster = SimCluster::new(seed, pace, cluster_file, keys, newcomers);
    let result = SimRuntime::with_resolution(seed, pace.resolution()).block_on(async move {
        (0..members).for_each(|place| cluster.start(place));
        leader(&cluster).await?;
        let result = work(cluster.clone()).await;
        let leader = leader(&cluster).await?;
        let view = leader.consensus().view();
        let checked = leader
            .consensus()
            .read(|state| joined::check(&CommittedHistory::default(), &cluster, state, &view));
        let events = || cluster.trace.last(40).join("\n");
        let result = result
            .and_then(|result| checked.map(|()| result).map_err(|violation| violation.what))
            .map_err(|why| format!("{why}\n{}", events()));
        cluster.end_all();
        result
    });
    verdicts::remember(false);
    result
}

async fn leader(cluster: &SimCluster) -> Result<SimNode, String> {
    let began = SimInstant::now();
    while began.elapsed() < PATIENCE {
        if let Some(leader) = cluster.leader().and_then(|leader| cluster.running(leader)) {
            return Ok(leader);
        }
        SimRuntime::sleep(Duration::from_millis(20)).await;
    }
    Err("there is no leader".to_owned())
}

/// Returns the name of a member. A new leader knows it once it has applied what its predecessor committed.
async fn member_name(cluster: &SimCluster, place: MachineIndex) -> Result<String, String> {
    let began = SimInstant::now();
    while began.elapsed() < PATIENCE {
        if let Some(name) = cluster.node_name(place) {
            return Ok(name);
        }
        SimRuntime::sleep(Duration::from_millis(10)).await;
    }
    Err(format!("no leader knows node-{place}"))
}

/// Creates a token for a machine.
async fn invitation(cluster: &SimCluster, place: MachineIndex) -> Result<Invitation, String> {
    let token = PermittedKey::Token(key_of(cluster.seed, &format!("token {place}")));
    let began = SimInstant::now();
    loop {
        match invite(&*leader(cluster).await?.admin, &token, None).await {
            Ok(invitation) => return Ok(invitation),
            Err(kind) if began.elapsed() > PATIENCE => {
                return Err(format!("there is no token for node-{place}: {kind:?}"));
            }
            Err(_) => SimRuntime::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Waits until a machine serves as a member, and starts it again like its operator when a join has failed.
async fn serves(cluster: &Arc<SimCluster>, place: MachineIndex) -> Result<SimNode, String> {
    let began = SimInstant::now();
    while began.elapsed() < PATIENCE {
        if let Some(running) = cluster.running(place) {
            return Ok(running);
        }
        if matches!(cluster.standing(place), SimMachineState::Failed(_)) {
            cluster.start(place);
        }
        SimRuntime::sleep(Duration::from_millis(10)).await;
    }
    Err(format!("node-{place} does not serve: {:?}", cluster.standing(place)))
}
