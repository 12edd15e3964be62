//! Recovery from the permanent loss of a majority. What an operator forces is recorded in the chain.

use std::time::Duration;

use revoada_attest::{Role, Transition, TransitionKind};
use revoada_core::declaration::DeclarationChange;
use revoada_core::limits;
use revoada_core::machine::{ClusterCommand, ReplicatedState};
use revoada_mesh::runtime::Runtime;

use crate::driver::RoleDriver;
use crate::subsystem::AttachedSubsystems;

/// Declares the present declaration once more. Other nodes may have a later one, of a part of the log that is lost.
async fn declare_again<R: Runtime>(driver: &RoleDriver<R>) -> bool {
    let digest = driver.consensus.read(ReplicatedState::declaration_digest);
    let change = DeclarationChange {
        replaces: digest,
        digest,
        text: driver.consensus.declaration(),
        at_ms: (driver.clock_ms)(),
    };
    let proposed = driver.consensus.propose(ClusterCommand::Declare(change)).await;
    proposed.is_ok_and(|reply| reply.is_ok())
}

/// Waits until this node leads alone, and then demotes all other control-plane nodes, with the operator's reason.
pub(crate) async fn record<R: Runtime>(driver: RoleDriver<R>, reason: String, subsystems: AttachedSubsystems) {
    loop {
        R::sleep(Duration::from_millis(limits::BOOTSTRAP_PAUSE_MS)).await;
        // Its state is behind its log at first.
        if !driver.consensus.view().leads || driver.consensus.newest().await.is_err() {
            continue;
        }
        let (lost, recorded) = driver.consensus.read(|state| {
            let roles = state.roles();
            let lost: Vec<_> = roles
                .members()
                .filter(|record| record.role == Role::ControlPlane && record.id != driver.me)
                .cloned()
                .collect();
            (lost, roles.get(&driver.me).is_some())
        });
        if !recorded {
            continue;
        }
        let me = driver.consensus.read(|state| {
            state
                .roles()
                .get(&driver.me)
                .map_or_else(|| driver.me.short(), |record| record.name.clone())
        });
        let subsystems = subsystems.running().unwrap_or_default();
        let lacking = subsystems
            .iter()
            .filter_map(|subsystem| Some((subsystem, subsystem.lost()?)));
        let lacking: Vec<_> = lacking.collect();
        let besides: String = lacking.iter().map(|(_, what)| format!("; {what}")).collect();
        let mut done = true;
        for record in lost {
            let transition = Transition {
                node: record.id,
                name: record.name.clone(),
                kind: TransitionKind::Demote,
                from: Some(record.role),
                to: Some(Role::Worker),
                reason: format!("recovered without a quorum, {me} was made the only voter{besides}: {reason}"),
            };
            done &= driver.commit_alone(transition).await.is_ok();
        }
        for (subsystem, _) in lacking {
            done = done && subsystem.forget_lost().await.is_ok();
        }
        if done && declare_again(&driver).await {
            return;
        }
    }
}
