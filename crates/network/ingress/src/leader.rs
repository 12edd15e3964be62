//! The leader's part: it publishes a view after each change, and releases the allocations that no ingress uses any more.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use revoada_core::error::ErrorChain;
use revoada_core::resource::{self, ResourceRef};
use revoada_node::leadership::LeaderTerm;
use revoada_scheduler::{
    Allocation, IngressCommand, NamespacedName, RouteRecord, WorkCommand, WorkId, WorkNode, WorkState,
};
use revoada_system::task;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::demand::CommittedIngress;
use crate::kubernetes_records;
use crate::limits::{IDLE_REPORT_INTERVAL, LEADER_RESTART_PAUSE, REPORT_INTERVAL, UPKEEP_INTERVAL, VIEW_PAUSE};
use crate::message::{NodeReport, VersionedView, ViewVersion, encode};
use crate::node::IngressNode;
use crate::settings::IngressSettings;
use crate::status::IngressNodeStatus;
use crate::term::{IngressLeader, KubernetesDemand, LeaderSlot, PublishedView, ReceivedReport};
use crate::view::IngressView;
use crate::withdrawal::PendingWithdrawals;

/// Empties the slot however a term ends.
struct FilledSlot<'a>(&'a LeaderSlot);

impl Drop for FilledSlot<'_> {
    fn drop(&mut self) {
        self.0.0.send_replace(None);
    }
}

impl IngressNode {
    /// Leads whenever this node leads the jobs. Runs until it is dropped.
    pub(crate) async fn lead(&self) {
        self.leadership.while_leading(|term| self.lead_in(term)).await;
    }

    /// Follows the terms of the jobs within one Raft term. A restore begins a new one.
    async fn lead_in(&self, raft_term: LeaderTerm) {
        loop {
            let jobs = self.parts.jobs.until_leading().await;
            if let Some(kubernetes) = self.committed_kubernetes().await {
                let leader = Arc::new(IngressLeader {
                    raft_term: raft_term.clone(),
                    jobs,
                    published: watch::Sender::default(),
                    index: watch::Sender::default(),
                    reports: watch::Sender::default(),
                    kubernetes: watch::Sender::new(Arc::new(kubernetes)),
                    followed: watch::Sender::default(),
                });
                let _filled = FilledSlot(&self.leading);
                self.lead_term(&leader).await;
            }
            sleep(LEADER_RESTART_PAUSE).await;
        }
    }

    /// Reads the routes that earlier leaders have made of Ingresses. Without them there is no view, so the nodes keep theirs.
    async fn committed_kubernetes(&self) -> Option<KubernetesDemand> {
        let mut demand = KubernetesDemand::default();
        if self.has_kubernetes {
            let read = kubernetes_records::read(&*self.keyspace).await;
            demand.routes = read
                .inspect_err(|error| tracing::warn!(error = %ErrorChain(error), "the ingress has no leader"))
                .ok()?;
        }
        Some(demand)
    }

    /// Runs until the term ends.
    async fn lead_term(&self, leader: &Arc<IngressLeader>) {
        let (cluster, began) = (leader.jobs.cluster(), Instant::now());
        let (mut states, mut reports) = (cluster.states(), leader.reports.subscribe());
        let (mut pending, mut checked) = (PendingWithdrawals::default(), began);
        let (term, mut known) = (RandomState::new().hash_one(began), None);
        let mut demands = leader.kubernetes.subscribe();
        loop {
            let state = states.borrow_and_update().clone();
            reports.mark_unchanged();
            let kubernetes = demands.borrow_and_update().clone();
            let inputs = Some((state.index(), self.node_statuses(leader, &state), kubernetes.clone()));
            if inputs != known {
                let nodes = inputs.iter().flat_map(|(_, nodes, _)| nodes.clone()).collect();
                if let Err(error) = self.publish(leader, &state, kubernetes, nodes, term).await {
                    tracing::warn!(%error, "this version cannot read the settings of the ingress");
                    return drop(states.changed().await);
                }
                let published = leader.published.borrow().clone();
                let withdrawn = published
                    .view
                    .withdrawn
                    .iter()
                    .filter_map(|id| state.get::<Allocation>(id));
                let withdrawn = withdrawn.map(|one| (one.id, one.job.clone())).collect();
                pending.follow(withdrawn, published.version.number, began.elapsed());
                leader.index.send_replace(state.index());
                self.leading
                    .0
                    .send_if_modified(|slot| slot.replace(leader.clone()).is_none());
                known = inputs;
            }
            let released = pending.released(&leader.progress(&state), began.elapsed());
            let mut commands = Vec::from_iter((!released.is_empty()).then_some(IngressCommand::Release(released)));
            if checked.elapsed() >= UPKEEP_INTERVAL {
                checked = Instant::now();
                commands.extend(self.deleted_ingresses(&state));
            }
            for command in commands {
                // The next round tries again.
                drop(cluster.execute(WorkCommand::Ingress(command)).await);
            }
            sleep(VIEW_PAUSE).await;
            let deadline = pending.next_deadline(began.elapsed().saturating_sub(2 * VIEW_PAUSE));
            let pause = deadline.map_or(UPKEEP_INTERVAL, |deadline| deadline.saturating_sub(began.elapsed()));
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                _ = reports.changed() => {}
                _ = demands.changed() => {}
                () = sleep(pause.min(UPKEEP_INTERVAL)) => {}
            }
        }
    }

    /// Makes the view of a state, and publishes it if it differs from the last one.
    async fn publish(
        &self,
        leader: &IngressLeader,
        state: &Arc<WorkState>,
        kubernetes: Arc<KubernetesDemand>,
        nodes: Vec<IngressNodeStatus>,
        term: u64,
    ) -> Result<(), serde_json::Error> {
        let settings = state.ingress().map(|record| IngressSettings::of(record)).transpose()?;
        let (state, before, trusted) = (
            state.clone(),
            leader.published.borrow().clone(),
            self.parts.roster.trusted(),
        );
        let has_kubernetes = self.has_kubernetes;
        let make = move || {
            let mut view = IngressView::of(&state, &kubernetes.routes, settings.as_ref());
            (view.status.nodes, view.status.kubernetes) = (nodes, has_kubernetes);
            let serves = |node: &revoada_attest::NodeId| view.servers.contains(&WorkId::of_bytes(node.as_bytes()));
            let is_preferred = |node: &revoada_attest::NodeId| {
                let node = state.get::<WorkNode>(&WorkId::of_bytes(node.as_bytes()));
                node.is_some_and(|node| kubernetes.holders.contains(&node.name))
            };
            let demand = settings.map(|settings| CommittedIngress {
                certificates: Some(settings.certificates),
                floating: settings.floating,
                http_port: settings.http_port,
                hosts: view.hosts.clone(),
                preferred_holders: trusted.iter().copied().filter(is_preferred).collect(),
                nodes: trusted.into_iter().filter(serves).collect(),
            });
            let demand = Arc::new(demand.unwrap_or_default());
            let demand = if demand == before.demand {
                before.demand.clone()
            } else {
                demand
            };
            let is_same = before.version.number > 0 && before.view == view && Arc::ptr_eq(&demand, &before.demand);
            (!is_same).then(|| {
                let number = before.version.number + 1;
                let version = ViewVersion { term, number };
                let encoded = encode(&VersionedView { version, view: &view });
                PublishedView {
                    version,
                    view,
                    encoded,
                    demand,
                }
            })
        };
        if let Some(published) = task::blocking(make).await {
            leader.published.send_replace(Arc::new(published));
        }
        Ok(())
    }

    /// Describes the ingress on each node that should serve, with the problems that every user may read.
    pub(crate) fn node_statuses(&self, leader: &IngressLeader, state: &WorkState) -> Vec<IngressNodeStatus> {
        let closed = self.firewall.closed_ingress_ports();
        let reports = leader.reports.borrow();
        let servers = state
            .all::<WorkNode>()
            .filter(|node| state.has_ingress() && node.trusted && !node.witness);
        let status = |node: &Arc<WorkNode>| {
            let report = reports
                .get(&node.id)
                .filter(|received| received.is_recent())
                .map(|received| &received.report);
            let of_start = report
                .filter(|report| !report.is_running)
                .map(|report| &report.problems);
            let problems = report.map(|report| &report.unbound).into_iter().chain(of_start);
            IngressNodeStatus {
                name: node.name.clone(),
                address: node.fingerprint.address.parse().ok(),
                serving: report.is_some_and(|report| report.is_running),
                problems: problems.flatten().cloned().collect(),
                closed_ports: closed.get(&node.id).cloned().unwrap_or_default(),
            }
        };
        let mut nodes: Vec<_> = servers.map(status).collect();
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        nodes
    }

    /// Returns the commands for the Ingresses whose resources were deleted, by whatever means.
    fn deleted_ingresses(&self, state: &WorkState) -> Vec<IngressCommand> {
        let mut stored = None;
        let deleted = state.all::<RouteRecord>().filter_map(|record| {
            let (ingress, owner) = (record.ingress.as_ref()?, &record.owner);
            let key = resource::key(&ResourceRef {
                group: ingress.group.clone(),
                kind: "Ingress".to_owned(),
                namespace: ingress.stored_namespace.clone(),
                name: owner.name.clone(),
            });
            let is_gone = stored
                .get_or_insert_with(|| self.keyspace.view_at_hand())
                .get(&key)
                .is_none();
            is_gone.then(|| {
                IngressCommand::DeleteIngress(NamespacedName::new(&owner.namespace, &owner.name), ingress.revision)
            })
        });
        deleted.collect()
    }

    /// Takes the report of a node, and answers with the next view.
    pub(crate) async fn answer_report(&self, leader: &IngressLeader, node: WorkId, report: NodeReport) -> Response {
        let (mut published, mut slot) = (leader.published.subscribe(), self.leading.0.subscribe());
        let (current, received) = (published.borrow().clone(), report.received);
        let number = if received.term == current.version.term {
            received.number
        } else {
            0
        };
        // A leader that has been replaced would send an older view than the node has.
        if number == 0 && leader.jobs.cluster().newest().await.is_err() {
            return StatusCode::MISDIRECTED_REQUEST.into_response();
        }
        leader.reports.send_modify(|reports| {
            let mut progress = reports.remove(&node).map(|known| known.progress).unwrap_or_default();
            progress.received = number;
            if report.is_applied {
                (progress.applied, progress.in_use) = (number, report.in_use.clone());
            }
            reports.retain(|_, other| other.received_at.elapsed() < 2 * IDLE_REPORT_INTERVAL);
            reports.insert(
                node,
                ReceivedReport {
                    report,
                    progress,
                    received_at: Instant::now(),
                },
            );
        });
        let limit = if current.view.table.is_some() {
            REPORT_INTERVAL
        } else {
            IDLE_REPORT_INTERVAL
        };
        let next = async {
            Some(
                published
                    .wait_for(|next| next.version != received)
                    .await
                    .ok()?
                    .encoded
                    .clone(),
            )
        };
        let has_ended = async { drop(slot.wait_for(Option::is_none).await) };
        tokio::select! {
            next = timeout(limit, next) => match next {
                Ok(Some(view)) => ([(header::CONTENT_TYPE, "application/json")], view).into_response(),
                _ => StatusCode::NO_CONTENT.into_response(),
            },
            () = has_ended => StatusCode::MISDIRECTED_REQUEST.into_response(),
        }
    }
}
