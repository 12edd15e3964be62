//! The operators' requests for role changes, single or many at once, and their reversal.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::executor::{SimInstant, SimRuntime};
use openraft_rt::{AsyncRuntime, Instant as _};
use revoada_core::roles::NodeState;
use revoada_mesh::runtime::Runtime;
use revoada_store::admin::RoleRequest;
use revoada_store::admin::declaring::DeclarationRequest;

use super::{Clients, PATIENCE};
use crate::cluster::name_of;
use crate::entropy::SeededRng;
use crate::runtime::SimNodeRuntime;
use crate::wire::MachineIndex;

/// The requests of operators. The one that undoes the others is drawn twice as often, or no node would be left for the
/// policy to choose.
const ROLE_REQUESTS: [RoleRequest; 6] = [
    RoleRequest::Promote,
    RoleRequest::Demote,
    RoleRequest::Drain,
    RoleRequest::Quarantine,
    RoleRequest::Restore,
    RoleRequest::Restore,
];

impl Clients {
    /// Requests role changes now and then.
    pub(super) async fn operate(self, mut chance: SeededRng) {
        while self.goes_on() {
            SimRuntime::sleep(chance.ms(1_000, 8_000)).await;
            if self.hands_off.load(Ordering::Relaxed) {
                return;
            }
            self.request_role(&mut chance).await;
        }
    }

    /// Requests one role change after the other, from several operators who do not know of each other, for this time.
    pub async fn churn(&self, mut chance: SeededRng, lasts: Duration) {
        let until = SimInstant::now() + lasts;
        while SimInstant::now() < until {
            let (clients, mut theirs) = (self.clone(), chance.fork());
            SimNodeRuntime::detach(async move { clients.request_role(&mut theirs).await });
            SimRuntime::sleep(chance.ms(20, 700)).await;
        }
    }

    /// Requests any role for any node, from any node.
    async fn request_role(&self, chance: &mut SeededRng) {
        let Some((_, running)) = self.somebody(chance) else {
            return;
        };
        let node = name_of(chance.below(self.cluster.size() as u64) as MachineIndex);
        let role_request = *chance.pick(&ROLE_REQUESTS);
        self.cluster
            .trace
            .say(format_args!("an operator wants {} of {node}", role_request.name()));
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let answer = SimRuntime::timeout(PATIENCE, running.admin.role_wish(&node, role_request, false)).await;
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        let refused = if matches!(answer, Ok(Ok(_))) { "" } else { "-refused" };
        self.history.count(&format!("{}{refused}", role_request.name()));
    }

    /// Reverses the effects of operators and of flapping, so that the policy may choose every node again.
    pub async fn restore_all(&self) {
        let Some(running) = self.cluster.leader().and_then(|leader| self.cluster.running(leader)) else {
            return;
        };
        let held: Vec<String> = running.consensus().read(|state| {
            let held = state.roles().members().filter(|record| {
                matches!(record.state(), NodeState::Quarantined | NodeState::Draining)
                    || record.drained
                    || record.quarantined.is_some()
            });
            held.map(|record| record.name.clone()).collect()
        });
        for node in held {
            drop(SimRuntime::timeout(PATIENCE, running.admin.role_wish(&node, RoleRequest::Restore, false)).await);
        }
    }
    /// Finishes an upgrade, and lets a node try the declaration again that it has refused.
    pub async fn finish_changes(&self) {
        let Some(running) = self.cluster.leader().and_then(|leader| self.cluster.running(leader)) else {
            return;
        };
        if !self.cluster.is_upgraded() {
            drop(SimRuntime::timeout(PATIENCE, running.admin.finish_upgrade()).await);
        }
        let nodes = self.cluster.all_running();
        if nodes.values().all(|node| node.facts.borrow().refused.is_empty()) {
            return;
        }
        let text = running.consensus().declaration();
        let Ok(declaration) = self.cluster.cluster_file.read_declaration(&text) else {
            return;
        };
        let mut request = DeclarationRequest::dry_run(&declaration);
        request.dry_run = false;
        drop(SimRuntime::timeout(PATIENCE, running.admin.change_declaration(request)).await);
    }
}
