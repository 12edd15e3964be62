//! The reconciliation loop of a node: observe, plan, commit, act, confirm. A node that does not lead only observes.
//!
//! Each plan follows from the committed state and the current observations, and none is stored: a new leader continues
//! where the old one stopped. The loop runs at the declared interval, and immediately when membership or leadership
//! changes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_attest::planted::{Bug, is_planted};
use revoada_attest::{Block, BlockBody, Digest, NodeId, NodeKey, Transition, TransitionKind};
use revoada_core::FeatureLevel;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::ClusterDeclaration;
use revoada_core::keyspace::{KeyspaceOperation, Txn};
use revoada_core::limits;
use revoada_core::machine::{ClusterCommand, CommandResult};
use revoada_core::payloads;
use revoada_core::policy::{
    LocatedInitialMember, NodeObservation, OperatorRequest, OperatorRequestKind, PlanStep, PolicyObservations,
    ReplicationStatus, RoleIntent, RolePlan, admissible, plan, recorded_drain,
};
use revoada_core::roles::{MemberLiveness, NodeLocation, RoleNote, Roles};
use revoada_core::timestamp::milliseconds;
use revoada_mesh::addresses::OwnAddress;
use revoada_mesh::consensus::{Consensus, ExpiredLeases, ProposeError, RaftView};
use revoada_mesh::failpoints::{self, Failpoint};
use revoada_mesh::keyspace::WallClock;
use revoada_mesh::membership::{GossipView, NodeFacts};
use revoada_mesh::runtime::{Instant as _, InstantOf, PeriodicTimer, Runtime, Tokio, elapsed};
use revoada_mesh::transport::DurablePosition;
use tokio::sync::{Notify, watch};

use crate::declaration_in_force::DeclarationInForce;
use crate::hooks::{DeclarationCheck, StopReason, SupervisedComponents};
use crate::positions::PeerPositions;

/// The next steps of the policy.
pub(crate) struct PlanPreview {
    /// The plan that a leader would follow now.
    pub plan: RolePlan,
    /// A node that does not vote has to wait before its role may change again.
    pub waits: bool,
}

/// A restart of a node, which the leader has requested.
#[derive(Clone, Copy)]
pub(crate) struct RequestedRestart<I> {
    /// The node.
    pub node: NodeId,
    /// Its generation before the restart.
    pub generation: u64,
    /// The instant of the request.
    pub since: I,
    /// The instant at which gossip first showed the node back.
    pub back: Option<I>,
}

/// State of the reconciliation loop. Cheap to clone.
pub(crate) struct RoleDriver<R: Runtime = Tokio> {
    pub me: NodeId,
    /// This node's observation of itself, with the address that it had at its start.
    pub seen: NodeObservation,
    /// Its present address.
    pub address: Arc<OwnAddress>,
    pub key: NodeKey,
    pub cluster_file: Arc<ClusterFile>,
    pub declared: Arc<DeclarationInForce>,
    pub consensus: Consensus<R>,
    pub view: watch::Receiver<GossipView<R>>,
    pub positions: Arc<PeerPositions<R>>,
    pub clock_ms: WallClock,
    pub started: InstantOf<R>,
    /// Stops the services of this node.
    pub stop: watch::Sender<Option<StopReason>>,
    /// Wakes the loop after an operator's request was committed.
    pub wake: Arc<Notify>,
    /// Held while transitions are committed, so that two tasks do not compete for the same parent block.
    pub acting: Arc<tokio::sync::Mutex<()>>,
    /// Obstacles to the desired topology, as of the newest plan.
    pub why: Arc<Mutex<Vec<String>>>,
    /// Contacts with other nodes outside of gossip.
    pub direct_contacts: Arc<Mutex<DirectContacts<R>>>,
    /// Minimum silence of a node before it counts as down.
    pub silence_min: Duration,
    /// The time after the start in which the view may lack or suspect nodes that are alive.
    pub warm_up: Duration,
    /// The leader compacts the history to keep it within limits.
    pub bounds_history: bool,
    /// Components that run on this node for its role.
    pub programs: SupervisedComponents,
    /// Checks a declaration before this node restarts with it.
    pub check_declaration: DeclarationCheck,
    /// The highest feature level that this program supports.
    pub supports: FeatureLevel,
    /// The untrusted nodes, which the policy never sees.
    pub untrusted: Arc<crate::untrusted_peers::UntrustedPeers>,
}

/// Contacts with nodes that gossip has not reported yet.
pub(crate) struct DirectContacts<R: Runtime = Tokio> {
    /// Time of each initial member's last answer while this node bootstrapped the cluster.
    pub bootstrap_answers: BTreeMap<NodeId, InstantOf<R>>,
    /// Start of this node's leadership, if it leads.
    leads_since: Option<InstantOf<R>>,
    /// Term in which this node has last restarted the TTLs of all leases.
    renewed_in: u64,
    /// The restart that this leader has requested and waits for.
    pub restarting: Option<RequestedRestart<InstantOf<R>>>,
}

impl<R: Runtime> Default for DirectContacts<R> {
    fn default() -> Self {
        Self {
            bootstrap_answers: BTreeMap::new(),
            leads_since: None,
            renewed_in: 0,
            restarting: None,
        }
    }
}

impl<R: Runtime> DirectContacts<R> {
    fn lead(&mut self, leads: bool) {
        self.leads_since = leads.then(|| self.leads_since.unwrap_or_else(InstantOf::<R>::now));
    }
}

impl<R: Runtime> Clone for RoleDriver<R> {
    fn clone(&self) -> Self {
        Self {
            me: self.me,
            seen: self.seen.clone(),
            address: self.address.clone(),
            key: self.key.clone(),
            cluster_file: self.cluster_file.clone(),
            declared: self.declared.clone(),
            consensus: self.consensus.clone(),
            view: self.view.clone(),
            positions: self.positions.clone(),
            clock_ms: self.clock_ms.clone(),
            started: self.started,
            stop: self.stop.clone(),
            wake: self.wake.clone(),
            untrusted: self.untrusted.clone(),
            acting: self.acting.clone(),
            why: self.why.clone(),
            direct_contacts: self.direct_contacts.clone(),
            silence_min: self.silence_min,
            warm_up: self.warm_up,
            bounds_history: self.bounds_history,
            programs: self.programs.clone(),
            check_declaration: self.check_declaration.clone(),
            supports: self.supports,
        }
    }
}

/// Returns the observation that a node with this address makes of itself. While it leads, no other node reports its
/// location to it.
pub(crate) fn itself(address: SocketAddr, facts: &NodeFacts, now_ms: u64) -> NodeObservation {
    NodeObservation {
        membership: MemberLiveness::Alive,
        since_ms: now_ms,
        excused: facts.is_excused(),
        location: Some(location(address, facts)),
        log_went_back: false,
        lacks_programs: false,
    }
}

fn location(address: SocketAddr, facts: &NodeFacts) -> NodeLocation {
    let place = |place: &String| Some(place.clone()).filter(|place| !place.is_empty());
    NodeLocation {
        address: address.to_string(),
        zone: place(&facts.zone),
        rack: place(&facts.rack),
    }
}

/// A step was not executed; the next plan checks if it is still needed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StepError {
    /// The step was not committed, or its outcome is unknown; the next plan finds out.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The state machine refused it.
    #[error("{0}")]
    Refused(String),
    /// Another node leads now.
    #[error("this node is no longer the leader")]
    Deposed,
    /// The membership change did not finish in time.
    #[error("the membership change is still in progress")]
    Slow,
}

impl<R: Runtime> RoleDriver<R> {
    /// Runs until its consensus stops.
    pub async fn run(mut self) {
        let cadence = self.cluster_file.declaration().strategy().reconciliation;
        let mut ticks = PeriodicTimer::<R>::every(cadence);
        let mut has_led = false;
        loop {
            tokio::select! {
                biased;
                () = ticks.tick() => {}
                changed = self.view.changed() => if changed.is_err() { return },
                () = self.consensus.changes() => {}
                () = self.wake.notified() => {}
            }
            let raft = self.consensus.view();
            if let Some(why) = &raft.stopped {
                tracing::error!(why, "consensus has stopped on this node");
                return;
            }
            self.remember(&raft);
            self.direct_contacts.lock().lead(raft.leads);
            has_led |= raft.leads;
            if raft.leads || (has_led && is_planted(Bug::ActsWhenDeposed)) {
                self.reconcile().await;
                self.run_maintenance().await;
            } else {
                self.why.lock().clear();
            }
        }
    }

    fn remember(&self, raft: &RaftView) {
        // Only durable positions count, or a healthy node would be refused after a crash: those that the node itself
        // reports as durable, and those that the leader knows to be synced there.
        for (id, peer) in self.view.borrow().iter() {
            self.positions.record(
                *id,
                DurablePosition {
                    term: peer.facts.kept_term,
                    index: peer.facts.kept,
                },
            );
        }
        self.positions.record_replicated(&self.me, raft);
        // A leader has voted for itself on its own disk. One whose disk is older than that has lost what it acknowledged.
        if let Some(leader) = raft.leader.filter(|leader| *leader != self.me) {
            self.positions.record(
                leader,
                DurablePosition {
                    term: raft.term,
                    index: 0,
                },
            );
        }
        // A node that is no longer a voter may come back with an empty log. A node that replicates nothing does not
        // know the voters, and forgets nobody.
        let known = !raft.voters.is_empty();
        if known {
            self.positions.forget_all_but(&raft.voters);
        }
    }

    /// Returns the time that a voter has to answer a probe.
    pub fn probe_limit(&self) -> Duration {
        self.consensus
            .allow_for_distance(Duration::from_millis(limits::VOTER_ANSWER_MS_MAX), 1)
    }

    /// Returns the time that another node has to report a status, for which it may probe the voters.
    pub fn status_limit(&self) -> Duration {
        self.consensus
            .allow_for_distance(Duration::from_millis(limits::STATUS_MS_MAX), 2)
    }

    /// Gathers the leader's current observations.
    pub fn observe(&self) -> PolicyObservations {
        let raft = self.consensus.view();
        let (roles, chain_head) = self
            .consensus
            .read(|state| (state.roles().clone(), state.chain().head()));
        let now_ms = (self.clock_ms)();
        let now = InstantOf::<R>::now();
        let at = |since: InstantOf<R>| now_ms.saturating_sub(milliseconds(now.saturating_duration_since(since)));
        let failsafe = self.cluster_file.declaration().strategy().membership.failsafe_timeout;
        let failsafe = self.consensus.allow_for_heartbeats(failsafe);
        let view = self.view.borrow();
        let mut membership: BTreeMap<NodeId, NodeObservation> = view
            .iter()
            .map(|(id, peer)| {
                let location = location(peer.address, &peer.facts);
                // A voter whose log went back keeps gossiping with nodes that have not noticed. It counts as down all
                // the same.
                let lost_since = self.positions.distrusted_since(id);
                let seen = NodeObservation {
                    membership: match peer.membership {
                        _ if lost_since.is_some() => MemberLiveness::Dead,
                        MemberLiveness::Dead if self.awaits(id) => MemberLiveness::Suspect,
                        seen => seen,
                    },
                    since_ms: at(lost_since.unwrap_or(peer.since)),
                    excused: peer.facts.is_excused(),
                    location: (lost_since.is_none() && peer.membership == MemberLiveness::Alive).then_some(location),
                    log_went_back: lost_since.is_some(),
                    lacks_programs: payloads::lacks_any(&peer.facts.programs),
                };
                (*id, seen)
            })
            .collect();
        let mut seen = self.seen.clone();
        if let Some(location) = &mut seen.location {
            location.address = self.address.get().to_string();
        }
        membership.insert(self.me, seen);
        for id in raft.voters.iter().chain(&raft.learners).chain(roles.nodes.keys()) {
            if !membership.contains_key(id)
                && let Some(since) = self.unreported_down_since(id, &raft)
            {
                let seen = NodeObservation {
                    membership: MemberLiveness::Dead,
                    since_ms: at(since),
                    excused: false,
                    location: None,
                    log_went_back: self.positions.distrusted_since(id).is_some(),
                    lacks_programs: false,
                };
                membership.insert(*id, seen);
            }
        }
        let replication = raft
            .voters
            .union(&raft.learners)
            .filter(|id| **id != self.me)
            .map(|id| {
                let lag = raft
                    .last_index
                    .saturating_sub(raft.matched.get(id).copied().unwrap_or_default());
                // Over a connection from before its refusal, a node may still answer heartbeats, but gets no entries.
                let distrusted = self.positions.distrusted_since(id).is_some();
                let reachable = !distrusted && raft.answered.get(id).is_some_and(|answered| *answered < failsafe);
                let is_near = lag <= limits::CAUGHT_UP_LAG_MAX && !raft.before_recovery.contains(id);
                (
                    *id,
                    ReplicationStatus {
                        reachable,
                        caught_up: (reachable && is_near) || is_planted(Bug::PromotesLaggards),
                        lag,
                    },
                )
            })
            .collect();
        let initial_members = self.cluster_file.initial_members().iter().map(|(id, initial_member)| {
            let location = NodeLocation {
                address: String::new(),
                zone: initial_member.zone.clone(),
                rack: initial_member.rack.clone(),
            };
            (
                *id,
                LocatedInitialMember {
                    name: initial_member.name.clone(),
                    location,
                },
            )
        });
        PolicyObservations {
            leader: self.me,
            chain_head,
            roles: (*roles).clone(),
            membership,
            replication,
            voters: raft.voters.clone(),
            learners: raft.learners.clone(),
            membership_change_in_flight: raft.changing,
            founders: initial_members.collect(),
        }
    }

    /// Returns the time since which a node is down that gossip has never reported; none if it is not down. A node that
    /// has answered this one during the bootstrap or as its leader counts as down after the usual silence. One that has
    /// never answered takes at least [`limits::FIRST_CONTACT_GRACE_MS`] after this node's start and after it has
    /// joined.
    ///
    /// The usual silence counts on a leader only, and from the start of its leadership, because only a leader contacts
    /// all nodes.
    pub fn unreported_down_since(&self, id: &NodeId, raft: &RaftView) -> Option<InstantOf<R>> {
        let now = InstantOf::<R>::now();
        let answered = raft.answered.get(id).map(|ago| now - *ago);
        let direct_contacts = self.direct_contacts.lock();
        let last = answered.max(direct_contacts.bootstrap_answers.get(id).copied());
        let leads_since = direct_contacts.leads_since.filter(|_| raft.leads);
        let silence_min = self.consensus.allow_for_heartbeats(self.silence_min);
        let fell_silent = last.zip(leads_since).and_then(|(last, leads_since)| {
            (now.saturating_duration_since(last.max(leads_since)) >= silence_min).then_some(last)
        });
        let joined_ms = self
            .consensus
            .read(|state| state.roles().get(id).map(|record| record.admitted_at_ms));
        // Another leader's clock may have been ahead.
        let member_for = joined_ms.map(|joined_ms| Duration::from_millis((self.clock_ms)().abs_diff(joined_ms)));
        let awaited_since = member_for.map_or(self.started, |member_for| self.started.max(now - member_for));
        let was_never_reached = elapsed::<R>(awaited_since)
            > self
                .silence_min
                .max(Duration::from_millis(limits::FIRST_CONTACT_GRACE_MS));
        fell_silent.or(was_never_reached.then_some(awaited_since))
    }

    /// Returns the plan that this node would follow now if it led.
    pub fn preview_plan(&self) -> PlanPreview {
        let now_ms = (self.clock_ms)();
        let observed = self.observe();
        let mut others = observed.roles.members().filter(|record| !record.is_voter());
        let waits = others.any(|record| record.is_fit() && record.is_damped(now_ms));
        PlanPreview {
            plan: plan(&observed, &self.intent(&self.declaration()), now_ms),
            waits,
        }
    }

    /// Returns true if a voter runs the components that the declared API needs. Until then, the former voters keep
    /// theirs running, and need the cluster's data for them.
    fn is_served(&self) -> bool {
        let payloads = payloads::payloads(self.cluster_file.declaration().face().kind());
        let roles = self.consensus.read(|state| state.roles().clone());
        let (view, here) = (self.view.borrow(), self.programs.lock());
        let mut voters = roles.members().filter(|record| record.is_voter());
        payloads.is_empty()
            || voters.any(|record| match view.get(&record.id) {
                _ if record.id == self.me => payloads::serves(payloads, &here),
                Some(peer) => {
                    peer.membership != MemberLiveness::Dead && payloads::serves(payloads, &peer.facts.programs)
                }
                None => false,
            })
    }

    /// Returns the address under which other nodes reach this one.
    pub fn own_address(&self) -> SocketAddr {
        self.address.get()
    }

    /// Returns the declaration in force.
    pub fn declaration(&self) -> ClusterDeclaration {
        self.declared.get(&self.consensus)
    }

    /// Returns the desired roles of this declaration, which is the one in force.
    pub fn intent<'a>(&self, declaration: &'a ClusterDeclaration) -> RoleIntent<'a> {
        let (strategy, face) = (declaration.strategy(), declaration.face());
        RoleIntent {
            topology: declaration.topology_ref(),
            standbys: strategy.standbys as usize,
            placement: strategy.placement,
            lingers_ms: match self.is_served() {
                true => milliseconds(payloads::lingers(face.kind())),
                false => u64::MAX,
            },
            declared_at_ms: self
                .consensus
                .read(|state| state.declared().map_or(0, |declared| declared.change.at_ms)),
        }
    }

    /// Plans and executes steps until none is left or one has to wait.
    async fn reconcile(&self) {
        let _acting = self.acting.lock().await;
        if let Err(error) = self.settle_membership().await {
            tracing::info!(
                error = &error as &dyn std::error::Error,
                "a membership change is not complete yet"
            );
        }
        for _ in 0..limits::PLANS_PER_TICK_MAX {
            // Checked before each plan, because another node may have become the leader meanwhile.
            let Ok(term) = self.acts_in() else { return };
            let plan = plan(&self.observe(), &self.intent(&self.declaration()), (self.clock_ms)());
            *self.why.lock() = plan.why.clone();
            if plan.is_empty() {
                return self.restart_next().await;
            }
            let mut head = plan.parent;
            for step in plan.steps {
                match self.carry_out(step, term, &mut head).await {
                    Ok(true) => {}
                    Ok(false) => return,
                    Err(error) => {
                        tracing::info!(error = &error as &dyn std::error::Error, "a reconciliation step failed");
                        return;
                    }
                }
            }
        }
    }

    /// Returns the term in which this node leads and may act.
    pub fn acts_in(&self) -> Result<u64, StepError> {
        let raft = self.consensus.summary();
        if raft.leads || is_planted(Bug::ActsWhenDeposed) {
            Ok(raft.term)
        } else {
            Err(StepError::Deposed)
        }
    }

    /// Completes a joint membership that a leader began and did not complete, because it failed or timed out. Nobody
    /// else would, and every plan would wait for it. Then records the disks of voters that have none recorded yet.
    async fn settle_membership(&self) -> Result<(), StepError> {
        let limit = Duration::from_millis(limits::MEMBERSHIP_CHANGE_MS_MAX);
        let end = async {
            self.consensus.end_joint().await?;
            self.consensus.settle_seats().await
        };
        match R::timeout(limit, end).await {
            Ok(ended) => ended.map_err(StepError::from),
            Err(_) => Err(StepError::Slow),
        }
    }

    /// Executes one step. Returns false if the following ones have to wait.
    async fn carry_out(&self, step: PlanStep, term: u64, head: &mut Digest) -> Result<bool, StepError> {
        if self.acts_in()? != term && !is_planted(Bug::ActsWhenDeposed) {
            return Err(StepError::Deposed);
        }
        match step {
            PlanStep::Commit(transition)
                if transition.kind == TransitionKind::Demote && is_planted(Bug::DemotesWithoutABlock) =>
            {
                Ok(true)
            }
            PlanStep::Commit(transition) => {
                *head = self.commit(transition, term, *head).await?.1;
                Ok(true)
            }
            PlanStep::Note(note) => {
                self.note(note).await?;
                Ok(true)
            }
            PlanStep::SetMembership { voters, learners } => {
                let limit = Duration::from_millis(limits::MEMBERSHIP_CHANGE_MS_MAX);
                match R::timeout(limit, self.consensus.set_membership(&voters, &learners)).await {
                    Ok(changed) => changed.map(|()| true).map_err(StepError::from),
                    Err(_) => Err(StepError::Slow),
                }
            }
            PlanStep::TransferLeader { to } => {
                self.consensus.hand_over(to).await?;
                Ok(false)
            }
            PlanStep::WaitCaughtUp { node } => {
                tracing::debug!(node = %node.short(), "waiting until it has caught up");
                Ok(false)
            }
        }
    }

    /// Commits one transition, planned in `term`, as the block after `parent`. Returns the block's index and digest.
    /// The state machine refuses a block that is committed in another term, whichever node leads that one.
    async fn commit(&self, transition: Transition, term: u64, parent: Digest) -> Result<(u64, Digest), StepError> {
        let term = if is_planted(Bug::ActsWhenDeposed) {
            self.acts_in()?
        } else {
            term
        };
        let (cluster, index) = self
            .consensus
            .read(|state| (state.chain().cluster(), state.chain().len()));
        failpoints::hit(Failpoint::BeforeTransition);
        let summary = format!("{}: {} ({})", transition.name, transition.kind, transition.reason);
        let body = BlockBody {
            cluster,
            index,
            parent: if is_planted(Bug::ParentIsUnchecked) {
                Digest::default()
            } else {
                parent
            },
            term,
            time_ms: (self.clock_ms)(),
            proposer: self.me,
            transition,
        };
        match self
            .consensus
            .propose(ClusterCommand::Transit(Block::seal(body, &self.key)))
            .await?
        {
            Ok(CommandResult::Chained { index, digest }) => {
                failpoints::hit(Failpoint::AfterTransition);
                tracing::info!(index, "{summary}");
                Ok((index, digest))
            }
            Ok(other) => Err(StepError::Refused(format!("unexpected response: {other:?}"))),
            Err(refused) => Err(StepError::Refused(refused.reason)),
        }
    }

    /// Commits one transition after the chain's head without a plan, for a recovery that an operator forced.
    pub async fn commit_alone(&self, transition: Transition) -> Result<(), StepError> {
        let _acting = self.acting.lock().await;
        let term = self.acts_in()?;
        let head = self.consensus.read(|state| state.chain().head());
        self.commit(transition, term, head).await.map(drop)
    }

    pub async fn note(&self, note: RoleNote) -> Result<(), StepError> {
        match self.consensus.propose(ClusterCommand::Note(note)).await? {
            Ok(_) => Ok(()),
            Err(refused) => Err(StepError::Refused(refused.reason)),
        }
    }

    /// Checks if an operator's request would be granted now. It changes nothing, so it never returns a block.
    pub fn judge(&self, request: &OperatorRequest) -> Result<Option<u64>, GrantError> {
        let admissible = admissible(
            request,
            &self.observe(),
            &self.intent(&self.declaration()),
            (self.clock_ms)(),
        );
        admissible.map(|_| None).map_err(GrantError::Refused)
    }

    /// Executes an operator's request, or returns the reason for refusing it. Returns the index of the first block that
    /// it committed, if any. The blocks name `user`.
    /// A removal that `counts_on` other members is refused if one of them has begun to leave.
    pub async fn grant(
        &self,
        request: OperatorRequest,
        user: Option<String>,
        counts_on: Option<&StayingMembers>,
    ) -> Result<Option<u64>, GrantError> {
        let _acting = self.acting.lock().await;
        let term = self.acts_in().map_err(GrantError::Step)?;
        if let Some(staying) = counts_on {
            // A removal with an unknown outcome may still be in the log. It is applied before this empty entry.
            let barrier = ClusterCommand::Keyspace(KeyspaceOperation::Txn(Txn::always(Vec::new())));
            drop(
                self.consensus
                    .propose(barrier)
                    .await
                    .map_err(|error| GrantError::Step(error.into()))?,
            );
            if !self.consensus.read(|state| staying.still_stay(state.roles())) {
                return Err(GrantError::OtherRemoval);
            }
        }
        let mut observed = self.observe();
        let node = request.node;
        let is_other_user = observed
            .roles
            .get(&node)
            .is_some_and(|record| record.requested_by != user);
        let requester = RoleNote::Requester { node, user };
        // The policy refuses a request for a node that is no member.
        drop(observed.roles.apply_note(&requester));
        let mut steps = admissible(
            &request,
            &observed,
            &self.intent(&self.declaration()),
            (self.clock_ms)(),
        )
        .map_err(GrantError::Refused)?;
        if is_other_user {
            self.note(requester).await.map_err(GrantError::Step)?;
        }
        if request.kind == OperatorRequestKind::Drain {
            let record = observed.roles.get(&node);
            let recorded = record.and_then(|record| recorded_drain(record, &steps));
            steps.extend(recorded.map(PlanStep::Commit));
        }
        let mut head = observed.chain_head;
        let mut block = None;
        for (number, step) in steps.into_iter().enumerate() {
            let done = match step {
                PlanStep::Commit(transition) => match self.commit(transition, term, head).await {
                    Ok((index, digest)) => {
                        head = digest;
                        block = block.or(Some(index));
                        Ok(())
                    }
                    Err(error) => Err(error),
                },
                PlanStep::Note(note) => self.note(note).await,
                PlanStep::SetMembership { .. } | PlanStep::TransferLeader { .. } | PlanStep::WaitCaughtUp { .. } => {
                    break;
                }
            };
            match done {
                // Only the first step decides about the request; the next plan does the rest.
                Err(error) if number == 0 => return Err(GrantError::Step(error)),
                Err(error) => {
                    tracing::info!(error = &error as &dyn std::error::Error, "a reconciliation step failed");
                    break;
                }
                Ok(()) => {}
            }
        }
        self.wake.notify_one();
        Ok(block)
    }

    /// Compacts the history, and revokes expired leases, whose TTLs it restarts once in each term.
    async fn run_maintenance(&self) {
        let (now_ms, term) = (self.consensus.own_time_ms(), self.consensus.term());
        let has_renewed = self.direct_contacts.lock().renewed_in == term;
        let operations = self.consensus.read(|state| {
            let keyspace = state.keyspace();
            let leases = if has_renewed {
                self.expired(keyspace)
            } else {
                // Their remaining time is measured by the clock of the former leader.
                let some = keyspace.leases().next();
                some.map(|_| KeyspaceOperation::LeasesRenew { now_ms })
            };
            let compacted = compaction(keyspace).filter(|_| self.bounds_history);
            [
                compacted.map(|revision| KeyspaceOperation::Compact { revision }),
                leases,
            ]
        });
        for operation in operations.into_iter().flatten() {
            let renews = matches!(operation, KeyspaceOperation::LeasesRenew { .. });
            match self.consensus.propose(ClusterCommand::Keyspace(operation)).await {
                Ok(_) if renews => {
                    self.direct_contacts.lock().renewed_in = term;
                    self.consensus.restarted_leases(term);
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(%error, "cannot compact the history or expire leases; retrying on the next tick");
                }
            }
        }
    }

    /// Returns the operation that revokes expired leases, if there are any.
    fn expired(&self, keyspace: &revoada_core::keyspace::KeyspaceView) -> Option<KeyspaceOperation> {
        let ExpiredLeases { ids, now_ms } = self
            .consensus
            .expired_leases(keyspace, limits::LEASES_EXPIRED_PER_TICK_MAX);
        let ends = ids.iter().filter_map(|id| keyspace.lease(*id));
        let ends = ends.map(|lease| lease.expires_at_ms).collect();
        (!ids.is_empty()).then_some(KeyspaceOperation::LeaseExpire { ids, ends, now_ms })
    }
}

/// Returns the revision to compact to, if the history exceeds its limits.
fn compaction(keyspace: &revoada_core::keyspace::KeyspaceView) -> Option<u64> {
    let excess = [
        keyspace.history_bytes() as f64 / limits::HISTORY_BYTES_MAX as f64,
        keyspace.history_events() as f64 / limits::HISTORY_EVENTS_MAX as f64,
    ];
    let excess = excess.into_iter().fold(0.0, f64::max);
    if excess <= 1.0 {
        return None;
    }
    // Compacts to 90 % of the limit, so that the next compaction is not due immediately.
    let oldest = keyspace.oldest_position();
    let span = keyspace.revision().saturating_sub(oldest) as f64;
    let drop = (span * (1.0 - 0.9 / excess)) as u64;
    Some(oldest + drop).filter(|revision| *revision > keyspace.compacted_revision() && *revision < keyspace.revision())
}

/// An operator's request was not executed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GrantError {
    /// The policy does not allow it.
    #[error(transparent)]
    Refused(revoada_core::policy::OperatorRequestRefused),
    /// It could not be committed.
    #[error(transparent)]
    Step(StepError),
    /// A member that the removal counts on has begun to leave.
    #[error("another node has begun to leave meanwhile")]
    OtherRemoval,
}

/// The members that stay when one is removed, and may therefore keep its data.
pub(crate) struct StayingMembers(Vec<NodeId>);

impl StayingMembers {
    pub fn of(roles: &Roles, removed: NodeId) -> Self {
        let staying = roles.members().filter(|record| record.id != removed && !record.leaving);
        Self(staying.map(|record| record.id).collect())
    }

    pub fn still_stay(&self, roles: &Roles) -> bool {
        let stays = |id| {
            roles
                .get(id)
                .is_some_and(|record| record.is_member() && !record.leaving)
        };
        self.0.iter().all(stays)
    }
}
