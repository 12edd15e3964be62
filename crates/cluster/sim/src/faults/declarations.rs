//! Operators who change the declaration, sometimes two at the same time.

use std::time::Duration;

use openraft_rt::AsyncRuntime;
use revoada_core::declaration::ClusterDeclaration;
use revoada_core::error::ErrorKind;
use revoada_core::topology;
use revoada_mesh::runtime::Runtime;
use revoada_store::admin::declaring::DeclarationRequest;

use crate::cluster::SimCluster;
use crate::entropy::SeededRng;
use crate::executor::SimRuntime;
use crate::history::AcknowledgedDeclaration;
use crate::plan::{DeclaredChange, PlannedFault};
use crate::runtime::SimNodeRuntime;
use crate::workload::Clients;

/// The longest time that an operator reads what will change, in milliseconds.
const READS_MS_MAX: u64 = 300;
/// Pause before another attempt, in milliseconds.
const RETRY_MS: (u64, u64) = (100, 1_000);

/// Lets two operators change the declaration, each to one of their own.
pub(super) async fn declare(clients: &Clients, planned: &PlannedFault, change: DeclaredChange) {
    for operator in 0..2 {
        let (clients, number) = (clients.clone(), planned.number);
        SimNodeRuntime::detach(async move { one(&clients, &format!("{number}-{operator}"), change).await });
    }
    SimRuntime::sleep(Duration::from_millis(planned.lasts_ms)).await;
}

async fn one(clients: &Clients, name: &str, change: DeclaredChange) {
    let cluster = &clients.cluster;
    let mut chance = SeededRng::of(cluster.seed, &format!("declaration {name}"));
    let Some(next) = next(cluster, name, change) else {
        return;
    };
    if let Some(when) = change.refusal {
        cluster.refusals.add(next.digest(), when);
    }
    let request = DeclarationRequest::dry_run(&next);
    while !clients.has_hands_off() {
        if let Some((_, running)) = clients.somebody(&mut chance)
            && let Some(Ok(shown)) = clients.within(running.admin.change_declaration(request.clone())).await
        {
            SimRuntime::sleep(chance.ms(0, READS_MS_MAX)).await;
            let request = request.replacing(shown.replaces);
            let answer = clients.within(running.admin.change_declaration(request)).await;
            let outcome = match answer {
                Some(Ok(_)) => "declare",
                Some(Err(error)) if error.kind() == ErrorKind::Conflict => "declare-conflict",
                _ => "declare-unknown",
            };
            clients.history.count(outcome);
            if outcome == "declare" {
                let change = AcknowledgedDeclaration {
                    replaces: shown.replaces,
                    digest: next.digest(),
                };
                clients.history.add(|records| records.declarations.push(change));
            }
            return;
        }
        SimRuntime::sleep(chance.ms(RETRY_MS.0, RETRY_MS.1)).await;
    }
}

/// Returns a declaration that no other operator has.
fn next(cluster: &SimCluster, name: &str, change: DeclaredChange) -> Option<ClusterDeclaration> {
    let mut draft = cluster.cluster_file.declaration().draft();
    draft.strategy.name = format!("change-{name}");
    draft.strategy.standbys = change.standbys;
    if let Some(topology) = change.topology {
        draft.topology = topology::by_name(topology)?;
    }
    // An option of the API, for which nodes have to restart.
    draft.backend.audit = change.refusal.is_some();
    if change.is_slower {
        draft.strategy.consensus.election_timeout *= 2;
        draft.strategy.consensus.heartbeat *= 2;
    }
    ClusterDeclaration::validate(draft).ok()
}
