//! Chooses the voters, from which everything else in a plan follows.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use revoada_attest::{NodeId, Role, TransitionKind};

use super::draft::PlanDraft;
use crate::name_order::NaturalName;
use crate::placement::{Crowding, NodeSite, SiteCounts};
use crate::roles::{NodeRecord, PendingRoleChange, QuarantinedBy};
use crate::topology::TopologyStrategy;

/// Returns the desired number of voters of a cluster of `nodes` nodes: the topology's answer, corrected to a number
/// that is possible. It is never more than the nodes, at least one, and never even, because one voter fewer tolerates
/// as many failures; but with a member list all members count.
pub fn voters_declared(topology: &dyn TopologyStrategy, nodes: usize) -> usize {
    let wanted = topology.voters(nodes).clamp(1, nodes.max(1));
    if wanted.is_multiple_of(2) && !topology.has_roster() {
        wanted - 1
    } else {
        wanted
    }
}

/// Returns the role of the nodes that do not vote.
pub(super) fn others(topology: &dyn TopologyStrategy, nodes: usize) -> Role {
    match topology.others(nodes) {
        Role::Observer => Role::Observer,
        Role::Worker | Role::ControlPlane | Role::Bootstrap => Role::Worker,
    }
}

/// One role change that the chosen voters require.
pub(super) struct RoleChange {
    pub(super) node: NodeId,
    pub(super) kind: TransitionKind,
    pub(super) to: Role,
    pub(super) reason: String,
}

/// The best set of voters that the present nodes allow.
pub(super) struct ChosenVoters {
    /// The nodes that should vote.
    pub(super) voters: BTreeSet<NodeId>,
    /// The role changes that lead to it, in order.
    pub(super) changes: Vec<RoleChange>,
    /// Nodes that replicate as learners because they will be needed as voters soon.
    pub(super) prepare: BTreeSet<NodeId>,
    /// The obstacles, as messages for users.
    pub(super) why: Vec<String>,
}

/// The choice in progress. Each record is sorted into the list of its next role.
struct VoterChoice<'a> {
    draft: &'a PlanDraft<'a>,
    /// Desired number of voters.
    declared: usize,
    /// Voters that stay.
    stay: Vec<&'a NodeRecord>,
    /// Voters that leave as soon as another node replaces them; the unreachable ones last, and of them last those that
    /// cannot return as they were.
    leave: Vec<&'a NodeRecord>,
    /// Those of them that leave without a replacement.
    released: BTreeSet<NodeId>,
    /// Voters that leave because there are more than declared, or because an operator requested another one instead.
    dropped: Vec<(&'a NodeRecord, String)>,
    /// Nodes that become voters.
    fill: Vec<&'a NodeRecord>,
    prepare: BTreeSet<NodeId>,
    /// The only exchange is for the witness, or for a better spread.
    spreads: bool,
    why: Vec<String>,
}

impl ChosenVoters {
    /// Chooses from the roles after the steps so far. The order of the decisions is the order of the calls.
    pub(super) fn choose(draft: &PlanDraft<'_>) -> Self {
        let mut choice = VoterChoice::sort(draft);
        choice.fill_places();
        choice.grant_promotions();
        choice.drop_surplus();
        choice.spread_again();
        choice.settle()
    }

    /// Returns the learners for the given voters: the standbys among the workers, every observer, and recent voters. An
    /// unreachable standby keeps its place until a living node can take it, but a voter whose log went back leaves the
    /// membership first: the leader's knowledge of its log is no longer true.
    pub(super) fn standbys(&self, draft: &PlanDraft<'_>, voters: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let non_voters = || {
            draft
                .roles
                .members()
                .filter(|record| !record.is_voter() && !voters.contains(&record.id) && !draft.went_back(&record.id))
        };
        let observers = non_voters()
            .filter(|record| record.role == Role::Observer && !record.leaving)
            .map(|record| record.id);
        let mut chosen: Vec<&NodeRecord> = Vec::new();
        let mut sites = sites_of(draft, []);
        let mut workers: Vec<&NodeRecord> = non_voters()
            .filter(|record| record.role != Role::Observer && record.is_fit())
            .collect();
        while chosen.len() < draft.intent.standbys {
            let rank = |record: &NodeRecord| {
                let serves = draft.observed.learners.contains(&record.id);
                let rank = match (draft.is_lost(&record.id), serves, draft.is_alive(&record.id)) {
                    (false, true, _) => 0,
                    (false, false, true) => 1,
                    (true, true, _) => 2,
                    _ => return None,
                };
                Some((rank == 2, draft.lacks_programs(&record.id), rank))
            };
            let ranked = workers
                .iter()
                .enumerate()
                .filter_map(|(index, record)| Some((rank(record)?, index, *record)));
            let best = ranked.min_by_key(|(rank, _, record)| (*rank, sites.crowding(site(record)), name_order(record)));
            let Some((_, index, best)) = best else {
                break;
            };
            sites.add(site(best));
            chosen.push(best);
            workers.remove(index);
        }
        let lingering = non_voters()
            .filter(|record| draft.lingers(record))
            .map(|record| record.id);
        let chosen = chosen.iter().map(|record| record.id);
        observers.chain(chosen).chain(lingering).collect()
    }
}

/// Counts the sites of nodes.
fn sites_of<'a>(draft: &PlanDraft<'_>, nodes: impl IntoIterator<Item = &'a NodeRecord>) -> SiteCounts<'a> {
    SiteCounts::of(draft.intent.placement, nodes.into_iter().map(site))
}

fn name_order(record: &NodeRecord) -> NaturalName<'_> {
    NaturalName(&record.name)
}

fn site(record: &NodeRecord) -> NodeSite<'_> {
    NodeSite {
        zone: record.location.zone.as_deref(),
        rack: record.location.rack.as_deref(),
    }
}

/// Returns true if the declaration names the node as a voter.
fn is_witness(draft: &PlanDraft<'_>, record: &NodeRecord) -> bool {
    draft.intent.topology.witness() == Some(record.name.as_str())
}

/// The claim of a node to a vote by the declared witness, the weakest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum WitnessClaim {
    /// It is the witness, and one node votes: there is no tie to break, and its machine is the smallest.
    Needless,
    /// It is not the witness.
    Neutral,
    /// It is the witness among several voters.
    Needed,
}

impl WitnessClaim {
    fn of(draft: &PlanDraft<'_>, record: &NodeRecord, voters: usize) -> Self {
        match (is_witness(draft, record), voters) {
            (false, _) => Self::Neutral,
            (true, ..=1) => Self::Needless,
            (true, _) => Self::Needed,
        }
    }
}

/// Chosen, spared, leading, fit, the witness, crowding of its site, and its name in reverse order: the lowest key leaves
/// first.
type DropKey<'a> = (
    bool,
    bool,
    bool,
    bool,
    WitnessClaim,
    Reverse<Crowding>,
    Reverse<NaturalName<'a>>,
);

/// Its promotion is committed, and the membership has not followed yet.
fn is_half_done(draft: &PlanDraft<'_>, record: &NodeRecord) -> bool {
    record.moving == Some(PendingRoleChange::Promoting) && !draft.observed.voters.contains(&record.id)
}

/// Returns true if a drain is the only reason for a voter to leave. If no node can replace it, the topology is as complete
/// as before.
fn is_only_drained(draft: &PlanDraft<'_>, record: &NodeRecord) -> bool {
    record.drained && record.quarantined.is_none() && !record.leaving && !draft.is_lost(&record.id)
}

fn wants_out(record: &NodeRecord) -> bool {
    matches!(record.wish, Some(Role::Worker | Role::Observer))
}

fn wants_in(record: &NodeRecord) -> bool {
    record.wish == Some(Role::ControlPlane)
}

impl<'a> VoterChoice<'a> {
    fn sort(draft: &'a PlanDraft<'a>) -> Self {
        let declared = voters_declared(draft.intent.topology, draft.roles.staying());
        let may_leave = |record: &NodeRecord| {
            let lost = draft.is_lost(&record.id);
            let unwanted = lost || !record.is_fit() || wants_out(record);
            // The replacement of an unreachable node is exempt from damping, in both directions, and so is the removal of a
            // node, which does not come back.
            unwanted && (lost || record.leaving || !draft.is_damped(record))
        };
        let (mut leave, stay): (Vec<_>, Vec<_>) = draft
            .roles
            .members()
            .filter(|record| record.is_voter())
            .partition(|record| may_leave(record));
        leave.sort_by_key(|record| {
            let standing = (record.quarantined.is_some(), record.drained);
            (
                draft.is_lost(&record.id),
                draft.went_back(&record.id),
                !draft.observed.voters.contains(&record.id),
                record.id != draft.observed.leader,
                standing,
                name_order(record),
            )
        });
        let (dropped, fill, why) = (Vec::new(), Vec::new(), Vec::new());
        let (released, prepare) = (BTreeSet::new(), BTreeSet::new());
        Self {
            draft,
            declared,
            stay,
            leave,
            released,
            dropped,
            fill,
            prepare,
            spreads: false,
            why,
        }
    }

    /// Returns the nodes whose promotion is committed and not yet followed by the membership.
    fn half_done(&self) -> impl Iterator<Item = &'a NodeRecord> {
        self.stay
            .iter()
            .copied()
            .filter(|record| is_half_done(self.draft, record))
    }

    /// Returns the number of exchanges with only the first half committed: promotions that the membership has not
    /// followed, less the demotions by exchange that it has not followed.
    fn owed(&self, is_exchange: impl Fn(&NodeRecord) -> bool) -> usize {
        let answers = |record: &&NodeRecord| {
            record.moving == Some(PendingRoleChange::Demoting)
                && self.draft.observed.voters.contains(&record.id)
                && is_exchange(record)
        };
        let answered = self.draft.roles.members().filter(answers).count();
        self.half_done().count().saturating_sub(answered)
    }

    /// Returns the nodes that could become voters, ready or not, without those that were chosen already.
    fn candidates(&self) -> Vec<&'a NodeRecord> {
        let draft = self.draft;
        let non_voters = draft
            .roles
            .members()
            .filter(|record| !record.is_voter() && record.is_fit());
        let free = non_voters.filter(|record| draft.is_alive(&record.id) && !self.prepare.contains(&record.id));
        free.filter(|record| self.fill.iter().all(|filled| filled.id != record.id))
            .collect()
    }

    /// Fills the free places: as many as there are unreachable voters, and voters that an operator removes, with any
    /// node, the others only with nodes whose role has not changed recently.
    fn fill_places(&mut self) {
        let draft = self.draft;
        let places = self.declared.saturating_sub(self.stay.len());
        let votes = |record: &&NodeRecord| record.is_voter() || draft.observed.voters.contains(&record.id);
        let lost = draft
            .roles
            .members()
            .filter(votes)
            .filter(|record| draft.is_lost(&record.id) || record.leaving)
            .count();
        let exempt = lost.saturating_sub(self.half_done().count());
        for place in 0..places {
            let mut open = self.candidates();
            open.retain(|record| place < exempt || !draft.is_damped(record));
            let sites = sites_of(draft, self.stay.iter().chain(&self.fill).copied());
            let best = open.into_iter().min_by_key(|record| {
                let preference = (!wants_in(record), wants_out(record));
                let damped = draft.is_damped(record);
                let ready = draft.is_ready(&record.id);
                (
                    !ready,
                    preference,
                    draft.lacks_programs(&record.id),
                    sites.crowding(site(record)),
                    Reverse(WitnessClaim::of(draft, record, self.declared)),
                    damped,
                    draft.lag(&record.id),
                    name_order(record),
                )
            });
            match best {
                Some(record) if draft.is_ready(&record.id) => self.fill.push(record),
                Some(record) => drop(self.prepare.insert(record.id)),
                None => break,
            }
        }
        let missing = places > self.fill.len() + self.prepare.len();
        let mut early = if missing { self.candidates() } else { Vec::new() };
        let has_candidates = !self.candidates().is_empty();
        let leaving = self.stay.iter().filter(|record| !record.is_fit() || wants_out(record));
        early.extend(leaving.filter(|record| has_candidates || !is_only_drained(draft, record)));
        self.why.extend(early.iter().map(|record| waits(record)));
    }

    /// Grants promotions that operators requested. In a full topology each is an exchange: the last voter in order
    /// leaves, and the leader only if there is no other.
    fn grant_promotions(&mut self) {
        let draft = self.draft;
        let mut askers = self.candidates();
        askers.retain(|record| wants_in(record));
        askers.sort_by_key(|record| name_order(record));
        for asker in askers {
            let victim = self
                .stay
                .iter()
                .enumerate()
                .filter(|(_, record)| !record.is_damped(draft.now_ms));
            // Counts the requested node as a voter already, as the next plan does once its promotion is committed.
            let sites = sites_of(draft, self.stay.iter().chain(&self.fill).chain([&asker]).copied());
            let victim = victim
                .min_by_key(|(_, record)| self.drop_key(record, &sites, false))
                .map(|(index, _)| index);
            let full = self.stay.len() + self.fill.len() == self.declared;
            match victim {
                Some(index) if full && draft.is_ready(&asker.id) && !asker.is_damped(draft.now_ms) => {
                    let victim = self.stay.remove(index);
                    let reason = format!("an operator asked for {} to replace it", asker.name);
                    self.dropped.push((victim, asker.as_requested(reason)));
                    self.fill.push(asker);
                }
                _ => {
                    if asker.is_damped(draft.now_ms) || victim.is_none() {
                        self.why.push(waits(asker));
                    }
                    self.prepare.insert(asker.id);
                }
            }
        }
    }

    /// Returns the order in which voters leave. A node that an exchange has just chosen leaves last, because a plan
    /// never reverses itself, and the leader only if there is no other. With `spares` an operator's request counts more
    /// than that.
    fn drop_key(&self, record: &'a NodeRecord, sites: &SiteCounts<'_>, spares: bool) -> DropKey<'a> {
        let crowded = Reverse(sites.crowding(site(record)));
        let chosen = record.moving == Some(PendingRoleChange::Promoting) || wants_in(record);
        let fit = record.is_fit() && !wants_out(record);
        let claim = WitnessClaim::of(self.draft, record, self.declared);
        let hands_over = claim == WitnessClaim::Needless && self.stay.iter().all(|one| self.draft.is_ready(&one.id));
        (
            chosen,
            spares && record.asked,
            record.id == self.draft.observed.leader && !hands_over,
            fit,
            claim,
            crowded,
            Reverse(name_order(record)),
        )
    }

    /// Removes the voters beyond the declared number. An exchange is finished regardless of damping, but as it was
    /// started: a node that was damped when the first half was committed is spared as long as any other can leave. A
    /// choice from the present state alone would take another voter than the one for which the exchange was granted.
    fn drop_surplus(&mut self) {
        let draft = self.draft;
        let half_done = self.half_done().max_by_key(|record| record.changed_at_ms);
        let begun_ms = half_done
            .and_then(|record| record.changed_at_ms)
            .unwrap_or(draft.now_ms);
        // An exchange that no operator requested spares the voters that an operator requested.
        let spares = half_done.is_some_and(|record| !record.asked);
        // The removal of a node waits for the voter that is too many without it.
        let removes = draft.roles.members().any(|record| record.leaving);
        let held = |record: &NodeRecord| !removes && (draft.is_damped_at(record, begun_ms) || draft.is_damped(record));
        let nodes = draft.roles.staying();
        while self.stay.len() > self.declared {
            let open = self
                .stay
                .iter()
                .enumerate()
                .filter(|(_, record)| half_done.is_some() || !held(record));
            let sites = sites_of(draft, self.stay.iter().copied());
            let first = open.min_by_key(|(_, record)| (held(record), self.drop_key(record, &sites, spares)));
            let Some((index, _)) = first else {
                self.why
                    .push("the demotion of surplus voters waits: a node changes its role at most once a minute".into());
                break;
            };
            let reason = match half_done {
                Some(chosen) => format!("{} has replaced it", chosen.name),
                None if removes => format!(
                    "{}, without the one that an operator removes",
                    wanted_by(draft, self.declared, nodes)
                ),
                None => wanted_by(draft, self.declared, nodes),
            };
            let record = self.stay.remove(index);
            self.dropped.push((record, reason));
        }
    }

    /// Exchanges one voter for a worker in a zone or rack with fewer voters, or for the declared witness if the spread
    /// stays as good. Voters are spread when they are chosen, and a zone that failed has none when it returns. This
    /// happens only in a stable cluster, where all declared voters vote, are alive and have caught up; one at a time, and
    /// the next no sooner than a minute later. The witness keeps its vote, a node that lacks Kubernetes' programs gets
    /// none, and a node whose role an operator requested is never moved. The exchange is one joint change like any other,
    /// so the cluster never tolerates fewer failures meanwhile.
    ///
    /// Rejected: choosing all voters again. Most would move for nothing.
    fn spread_again(&mut self) {
        let draft = self.draft;
        let in_peace = self.stay.len() == self.declared
            && self.fill.is_empty()
            && self.dropped.is_empty()
            && self.leave.is_empty()
            && self.prepare.is_empty()
            && draft.roles.members().all(|record| record.moving.is_none())
            && self.stay.iter().all(|record| {
                draft.is_ready(&record.id)
                    && draft.observed.voters.contains(&record.id)
                    && !record.is_damped(draft.now_ms)
            });
        if !in_peace {
            return;
        }
        let mut sites = sites_of(draft, self.stay.iter().copied());
        // A witness breaks ties: it does not replace a sole voter.
        let has_witness = draft.intent.topology.witness().is_some() && self.declared > 1;
        let lacks_witness = has_witness && !self.stay.iter().any(|one| is_witness(draft, one));
        if sites.is_spread() && !lacks_witness {
            return;
        }
        let now = sites.total();
        let movable = |record: &&NodeRecord| !record.asked && record.wish.is_none();
        let mut candidates = self.candidates();
        candidates.retain(|record| !draft.lacks_programs(&record.id));
        let open = || {
            candidates
                .iter()
                .filter(|record| movable(record))
                .filter(|record| !record.is_damped(draft.now_ms))
        };
        let judged = open().filter_map(|record| {
            // The voter that would leave after the first half is committed, from which the next plan is made.
            sites.add(site(record));
            let outgoing_voters = self.stay.iter().enumerate();
            let leaves = outgoing_voters.min_by_key(|(_, outgoing)| self.drop_key(outgoing, &sites, true));
            let total = leaves.map(|(_, victim)| {
                sites.remove(site(victim));
                let total = sites.total();
                sites.add(site(victim));
                total
            });
            sites.remove(site(record));
            let (index, victim) = leaves?;
            let total = total?;
            let is_better = total < now || total == now && lacks_witness && is_witness(draft, record);
            let rank = (
                !is_witness(draft, record),
                total,
                !draft.is_ready(&record.id),
                draft.lag(&record.id),
                name_order(record),
            );
            (is_better && movable(victim) && !is_witness(draft, victim)).then_some((rank, index, *record))
        });
        let Some((_, index, record)) = judged.min_by(|a, b| a.0.cmp(&b.0)) else {
            return;
        };
        if !draft.is_ready(&record.id) {
            self.prepare.insert(record.id);
            return;
        }
        self.spreads = true;
        let victim = self.stay.remove(index);
        let reason = match is_witness(draft, record) {
            true => format!("{} is the declared witness", record.name),
            false => format!("the location of {} has fewer voters", record.name),
        };
        self.dropped.push((victim, reason));
        self.fill.push(record);
    }

    /// Adjusts the number of voters to an odd one that is possible, and returns the changes that lead to it.
    fn settle(mut self) -> ChosenVoters {
        let draft = self.draft;
        let chosen = |choice: &Self| choice.stay.len() + choice.fill.len();
        // Where voters were to be added, a lost one that never voted has no vote to keep. In an exchange it still has the place
        // of the other one.
        let exchanges = |record: &NodeRecord| record.moving == Some(PendingRoleChange::Demoting);
        let is_exchange = draft.roles.members().any(exchanges);
        let votes = |record: &&NodeRecord| is_exchange || draft.observed.voters.contains(&record.id);
        let (mut kept, never): (Vec<&NodeRecord>, Vec<&NodeRecord>) = self.leave.drain(..).partition(votes);
        let places = self.declared.saturating_sub(chosen(&self)).min(kept.len());
        self.leave = kept.split_off(places);
        self.leave.extend(never);
        self.release(&mut kept);
        if (chosen(&self) + kept.len()).is_multiple_of(2) {
            // Removes one that is replaced by an entering node or by one whose promotion is committed already, because
            // half of an exchange requires the other half. If both halves are committed, the entering node has replaced
            // another one. A voter that lost its log may have left without a replacement.
            let enters = !self.fill.is_empty() || self.owed(|record| !draft.went_back(&record.id)) > 0;
            let replaced = kept.pop_if(|_| enters);
            match (replaced, self.fill.pop_if(|_| replaced.is_none())) {
                (Some(replaced), _) => self.leave.insert(0, replaced),
                // It is ready, and stays so until there are two.
                (None, Some(early)) => drop(self.prepare.insert(early.id)),
                (None, None) => match self.dropped.pop() {
                    Some((record, _)) => self.stay.push(record),
                    // Nobody can vote with it.
                    None if !is_exchange && self.prepare.is_empty() => self.undo_half(),
                    None => {}
                },
            }
        }
        let hope = if self.prepare.is_empty() { "" } else { " yet" };
        let is_obstacle = |record: &&&NodeRecord| !self.prepare.is_empty() || !is_only_drained(draft, record);
        self.why.extend(kept.iter().filter(is_obstacle).map(|record| {
            let unfit = unfit_reason(draft, record);
            format!("{} keeps its vote ({unfit}): no node can replace it{hope}", record.name)
        }));
        let staying = self.stay.iter().chain(&self.fill).chain(&kept);
        let voters = staying.map(|record| record.id).collect();
        let changes = self.changes();
        ChosenVoters {
            voters,
            changes,
            prepare: self.prepare,
            why: self.why,
        }
    }

    /// Takes back a promotion that the membership has not followed, because the node that was promoted with it is lost.
    fn undo_half(&mut self) {
        let half = self.stay.iter().position(|record| is_half_done(self.draft, record));
        if let Some(index) = half {
            let record = self.stay.remove(index);
            let reason = "the node that was to vote with it is down".to_owned();
            self.dropped.push((record, reason));
        }
    }

    /// Demotes voters whose log went back without a replacement, beyond those that another node can replace, now or
    /// soon. Its peers refuse such a voter, so it is one only in the count. Without its vote it is admitted again as a
    /// learner, and then promoted like any other; with it, it would wait for an operator for ever. A majority of fewer
    /// voters is never larger, so the cluster tolerates no fewer further failures: of three voters with one down none,
    /// and of the remaining two none either. A voter that is merely dead is not demoted: it returns with its log, and
    /// counts.
    fn release(&mut self, kept: &mut Vec<&'a NodeRecord>) {
        let mut spare = self.prepare.len() + self.candidates().len();
        let (mut stay, mut go) = (Vec::new(), Vec::new());
        for record in kept.drain(..) {
            let gone = self.draft.went_back(&record.id);
            match spare {
                0 if gone => go.push(record),
                _ => stay.push(record),
            }
            spare -= usize::from(gone && spare > 0);
        }
        *kept = stay;
        self.released.extend(go.iter().map(|record| record.id));
        self.leave.extend(go);
    }

    /// Returns promotions and demotions in pairs, so that the history shows exchanges; then the changes of non-voters.
    fn changes(&self) -> Vec<RoleChange> {
        let draft = self.draft;
        let nodes = draft.roles.staying();
        let role = others(draft.intent.topology, nodes);
        let mut outgoing_voters: Vec<(&NodeRecord, String)> = self
            .leave
            .iter()
            .map(|record| {
                let alone = if self.released.contains(&record.id) {
                    ", and no node can replace it"
                } else {
                    ""
                };
                let reason = format!("{}{alone}", unfit_reason(draft, record));
                (*record, with_cause(draft, record, reason))
            })
            .collect();
        outgoing_voters.sort_by_key(|(record, _)| (!draft.is_lost(&record.id), name_order(record)));
        outgoing_voters.extend(self.dropped.iter().map(|(record, reason)| (*record, reason.clone())));
        let demotion = |(record, reason): &(&NodeRecord, String)| {
            let to = record.wish.filter(|role| *role != Role::ControlPlane).unwrap_or(role);
            RoleChange {
                node: record.id,
                kind: TransitionKind::Demote,
                to,
                reason: reason.clone(),
            }
        };
        // Exchanges with only the first half committed come first.
        let (owed, outgoing_voters) = outgoing_voters.split_at(self.owed(|_| true).min(outgoing_voters.len()));
        let mut changes: Vec<RoleChange> = owed.iter().map(demotion).collect();
        for index in 0..self.fill.len().max(outgoing_voters.len()) {
            let outgoing = outgoing_voters.get(index);
            if let Some(record) = self.fill.get(index) {
                let reason = match outgoing {
                    Some((outgoing, _)) if self.spreads && is_witness(draft, record) => {
                        format!("is the declared witness; replaces {}", outgoing.name)
                    }
                    Some((outgoing, _)) if self.spreads => {
                        format!("replaces {}, whose location has more voters", outgoing.name)
                    }
                    Some((outgoing, _)) if wants_in(record) => {
                        record.as_requested(format!("an operator asked for it; replaces {}", outgoing.name))
                    }
                    Some((outgoing, _)) => with_cause(
                        draft,
                        outgoing,
                        format!("replaces {}: {}", outgoing.name, unfit_reason(draft, outgoing)),
                    ),
                    None if wants_in(record) => record.as_requested(wanted_by(draft, self.declared, nodes)),
                    None => wanted_by(draft, self.declared, nodes),
                };
                let (node, kind, to) = (record.id, TransitionKind::Promote, Role::ControlPlane);
                changes.push(RoleChange { node, kind, to, reason });
            }
            changes.extend(outgoing.map(demotion));
        }
        changes.extend(self.reassignments(role, nodes));
        changes
    }

    fn reassignments(&self, role: Role, nodes: usize) -> impl Iterator<Item = RoleChange> {
        let draft = self.draft;
        // A node that catches up in order to vote changes its role once.
        let enters = |record: &NodeRecord| {
            self.prepare.contains(&record.id) || self.fill.iter().any(|filled| filled.id == record.id)
        };
        let non_voters = draft
            .roles
            .members()
            .filter(move |record| !record.is_voter() && record.is_fit());
        let open = non_voters.filter(move |record| !enters(record) && !draft.is_damped(record));
        open.filter_map(move |record| {
            let asked = record.wish.filter(|role| *role != Role::ControlPlane);
            let to = asked.unwrap_or(role);
            let reason = match asked {
                Some(_) => record.as_requested("an operator asked for it"),
                None => format!(
                    "{} requires {}s beside the voters in a cluster of {nodes} nodes",
                    draft.intent.topology.name(),
                    to
                ),
            };
            let change = RoleChange {
                node: record.id,
                kind: TransitionKind::Reassign,
                to,
                reason,
            };
            (to != record.role).then_some(change)
        })
    }
}

/// Returns the message for a node that damping delays.
fn waits(record: &NodeRecord) -> String {
    format!("{} waits: a node changes its role at most once a minute", record.name)
}

fn wanted_by(draft: &PlanDraft<'_>, declared: usize, nodes: usize) -> String {
    format!(
        "{} wants {declared} of {nodes} nodes to vote",
        draft.intent.topology.name()
    )
}

/// Adds the user to the reason, if [`unfit_reason`] the voter is a request.
fn with_cause(draft: &PlanDraft<'_>, voter: &NodeRecord, reason: String) -> String {
    let is_requested = match &voter.quarantined {
        _ if draft.went_back(&voter.id) || draft.is_lost(&voter.id) => false,
        Some(quarantine) if !voter.leaving => quarantine.by == QuarantinedBy::Operator,
        _ => voter.leaving || voter.drained || wants_out(voter),
    };
    if is_requested {
        voter.as_requested(reason)
    } else {
        reason
    }
}

/// Returns the reason why a voter leaves.
fn unfit_reason(draft: &PlanDraft<'_>, record: &NodeRecord) -> &'static str {
    if draft.went_back(&record.id) {
        "down, its log went back"
    } else if draft.is_lost(&record.id) {
        "down"
    } else if record.leaving {
        "removed by an operator"
    } else if record.quarantined.is_some() {
        "quarantined"
    } else if record.drained {
        "draining"
    } else if wants_out(record) {
        "demoted by an operator"
    } else {
        "an operator requested another node"
    }
}
