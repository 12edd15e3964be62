//! Machines that join, and nodes that operators remove.

use std::sync::Arc;
use std::time::Duration;

use openraft_rt::AsyncRuntime;
use revoada_core::error::ErrorKind;
use revoada_store::admin::RoleRequest;

use crate::cluster::SimCluster;
use crate::entropy::SeededRng;
use crate::executor::SimRuntime;
use crate::joining::{Invitation, LostMachine, PermittedKey, invite, key_of};
use crate::plan::{JoinAttempt, JoinInterruption, PlannedFault};
use crate::wire::MachineIndex;
use crate::workload::Clients;

/// Pause of an operator whose request was refused, in milliseconds.
const RETRY_MS: (u64, u64) = (100, 1_000);
/// Machines per thousand that join without a token: an operator admits their keys.
const KEYS_ADMITTED_PERMILLE: u64 = 250;

/// Lets a newcomer join, in the place of a lost machine if there is one.
pub(super) async fn join(
    clients: &Clients,
    planned: &PlannedFault,
    attempt: JoinAttempt,
    replaces: Option<LostMachine>,
) {
    let cluster = &clients.cluster;
    let place = cluster.newcomer(attempt.newcomer);
    let mut chance = SeededRng::of(cluster.seed, &format!("newcomer {}", attempt.newcomer));
    let shares = attempt.interruption == JoinInterruption::SharesToken;
    let permitted = match shares || !chance.permille(KEYS_ADMITTED_PERMILLE) {
        true => PermittedKey::Token(key_of(cluster.seed, &format!("token {}", attempt.newcomer))),
        false => PermittedKey::Machine(cluster.ids[place]),
    };
    let Some(invitation) = ask_operators(clients, &mut chance, &permitted, replaces.as_ref()).await else {
        return;
    };
    let machines = if shares { vec![place, place + 1] } else { vec![place] };
    for place in machines {
        cluster.invite(place, invitation.clone());
        cluster.start(place);
    }
    let off = Duration::from_millis(planned.lasts_ms);
    match attempt.interruption {
        JoinInterruption::None | JoinInterruption::SharesToken => {}
        JoinInterruption::KillsMachine(after_us) => {
            SimRuntime::sleep(Duration::from_micros(after_us)).await;
            restart(cluster, place, chance.permille(500), off).await;
        }
        JoinInterruption::KillsLeader(after_us) => {
            SimRuntime::sleep(Duration::from_micros(after_us)).await;
            if let Some(leader) = cluster.leader() {
                restart(cluster, leader, false, off).await;
            }
        }
    }
}

async fn restart(cluster: &Arc<SimCluster>, place: MachineIndex, with_power: bool, off: Duration) {
    cluster.kill(place, with_power);
    SimRuntime::sleep(off).await;
    cluster.start(place);
}

/// Asks one node after the other for a permit, until one creates it. Gives up if there is nobody to replace, or the
/// faults are over.
async fn ask_operators(
    clients: &Clients,
    chance: &mut SeededRng,
    permitted: &PermittedKey,
    replaces: Option<&LostMachine>,
) -> Option<Invitation> {
    while !clients.has_hands_off() {
        if let Some((_, running)) = clients.somebody(chance) {
            match clients.within(invite(&*running.admin, permitted, replaces)).await {
                Some(Ok(invitation)) => return Some(invitation),
                Some(Err(ErrorKind::NotFound)) => return None,
                _ => {}
            }
        }
        SimRuntime::sleep(chance.ms(RETRY_MS.0, RETRY_MS.1)).await;
    }
    None
}

/// Removes a node, and restarts its machine meanwhile.
pub(super) async fn remove(clients: &Clients, planned: &PlannedFault, place: MachineIndex) {
    let cluster = &clients.cluster;
    let mut chance = SeededRng::of(cluster.seed, &format!("remove {}", planned.number));
    let (Some(name), Some((_, running))) = (cluster.node_name(place), clients.somebody(&mut chance)) else {
        return;
    };
    let is_off = chance.permille(300);
    if is_off {
        cluster.kill(place, false);
    }
    let granted = clients
        .within(running.admin.role_wish(&name, RoleRequest::Remove, false))
        .await;
    let refused = if matches!(granted, Some(Ok(_))) { "" } else { "-refused" };
    clients.history.count(&format!("remove{refused}"));
    SimRuntime::sleep(Duration::from_millis(planned.lasts_ms)).await;
    if is_off {
        cluster.start(place);
    }
}
