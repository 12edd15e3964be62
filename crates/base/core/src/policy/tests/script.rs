//! Runs scripts and compares their transcripts: one file per scenario in `testdata/policy/`.

use revoada_attest::NodeId;

use super::cluster::{TestCluster, TestShape, id, name, names};
use crate::policy::{OperatorRequestKind, PlanStep, PlannedNodes, RoleIntent, RolePlan, rehearse};
use crate::roles::{MemberLiveness, RoleNote};
use crate::testing::{check_transcript, stories};

/// Maximum number of steps until a scenario settles.
const STEPS_MAX: usize = 200;
/// Number of consecutive waits for a learner after which a scenario continues without it.
const WAITS_MAX: usize = 3;

fn line(step: &PlanStep) -> String {
    match step {
        PlanStep::Commit(transition) => {
            let role = |role: Option<revoada_attest::Role>| role.map_or("-", revoada_attest::Role::name);
            let (from, to) = (role(transition.from), role(transition.to));
            format!(
                "{} {}: {from} -> {to} ({})",
                transition.kind, transition.name, transition.reason
            )
        }
        PlanStep::Note(note) => {
            let what = match note {
                RoleNote::Confirm { .. } => "confirmed".to_owned(),
                RoleNote::Lost { .. } => "lost".to_owned(),
                RoleNote::Returned { excused: true, .. } => "returned, excused".to_owned(),
                RoleNote::Returned { .. } => "returned".to_owned(),
                RoleNote::Excuse { .. } => "excused".to_owned(),
                RoleNote::Located { location, .. } => format!("in {}", location.zone.as_deref().unwrap_or("no zone")),
                RoleNote::Drain { on, .. } => format!("drain {on}"),
                RoleNote::Requester { user, .. } => format!("requested by {user:?}"),
                RoleNote::Leave { .. } => "leaves".to_owned(),
                RoleNote::Wish { role, .. } => format!("wish {}", role.map_or("none", revoada_attest::Role::name)),
            };
            format!("note {}: {what}", name(&note.node()))
        }
        PlanStep::SetMembership { voters, learners } => {
            format!("membership: voters {}; learners {}", names(voters), names(learners))
        }
        PlanStep::TransferLeader { to } => format!("transfer leadership to {}", name(to)),
        PlanStep::WaitCaughtUp { node } => format!("wait until {} has caught up", name(node)),
    }
}

fn number(word: &str) -> NodeId {
    id(word.trim_start_matches('n').parse().expect("a node is n and a number"))
}

fn shape(word: &str) -> TestShape {
    match word {
        "all-odd" => TestShape::AllOdd,
        "ratio" => TestShape::Ratio,
        "even" => TestShape::Even,
        "witnessed" => TestShape::witnessed(),
        fixed => TestShape::Fixed(fixed.trim_start_matches("fixed-").parse().expect("fixed-N")),
    }
}

fn request_kind(word: &str) -> Option<OperatorRequestKind> {
    Some(match word {
        "promote" => OperatorRequestKind::Promote,
        "demote" => OperatorRequestKind::Demote,
        "drain" => OperatorRequestKind::Drain,
        "quarantine" => OperatorRequestKind::Quarantine,
        "restore" => OperatorRequestKind::Restore,
        "remove" => OperatorRequestKind::Remove,
        _ => return None,
    })
}

struct Story {
    cluster: TestCluster,
    out: String,
}

impl Story {
    fn say(&mut self, text: impl AsRef<str>) {
        self.out.push_str(text.as_ref());
        self.out.push('\n');
    }

    fn run(&mut self, command: &str) {
        let words: Vec<&str> = command.split_whitespace().collect();
        let nodes = || words[1..].iter().map(|word| number(word));
        match words[0] {
            "cluster" => {
                let option = |key: &str| words.iter().find_map(|word| word.strip_prefix(key));
                let zones: Vec<&str> = option("zones=")
                    .map(|zones| zones.split(',').collect())
                    .unwrap_or_default();
                let standbys = option("standbys=").map_or(2, |standbys| standbys.parse().expect("a number"));
                self.cluster =
                    TestCluster::bootstrapped(words[1].parse().expect("a number"), shape(words[2]), standbys, &zones);
            }
            "lose" => nodes().for_each(|node| self.cluster.lose(node)),
            "return" => nodes().for_each(|node| self.cluster.bring_back(node, false)),
            "start" => nodes().for_each(|node| self.cluster.bring_back(node, true)),
            "empty" => nodes().for_each(|node| self.cluster.go_back(node)),
            "join" => nodes().for_each(|node| self.cluster.join(node)),
            "suspect" => nodes().for_each(|node| self.see(node, MemberLiveness::Suspect, true)),
            "gossip-dead" => nodes().for_each(|node| self.see(node, MemberLiveness::Dead, true)),
            "unreachable" => nodes().for_each(|node| self.see(node, MemberLiveness::Alive, false)),
            "lag" => {
                let seen = self.cluster.nodes.get_mut(&number(words[1])).expect("it exists");
                seen.caught_up_at_ms = Some(u64::MAX);
            }
            "side" => {
                let side: Vec<NodeId> = nodes().collect();
                self.cluster.leader = side[0];
                let all: Vec<NodeId> = self.cluster.nodes.keys().copied().collect();
                for node in all {
                    match side.contains(&node) {
                        true if self.cluster.is_lost(&node) => self.cluster.bring_back(node, false),
                        true => {}
                        false => self.see(node, MemberLiveness::Dead, false),
                    }
                }
            }
            "leader" => self.cluster.leader = number(words[1]),
            "shape" => self.cluster.declare(shape(words[1])),
            "standbys" => self.cluster.standbys = words[1].parse().expect("a number"),
            "in-flight" => self.cluster.in_flight = words[1] == "yes",
            "pass" => {
                let seconds: u64 = words[1].trim_end_matches('s').parse().expect("seconds");
                self.cluster.now_ms += seconds * 1_000;
            }
            "rehearse" => {
                let (shape, declared_at_ms) = (shape(words[1]), self.cluster.now_ms);
                let intent = RoleIntent {
                    topology: &shape,
                    declared_at_ms,
                    ..self.cluster.intent()
                };
                let added = words[2..].iter().filter_map(|word| word.strip_prefix('+'));
                let surplus = words[2..].iter().find_map(|word| word.strip_prefix('-'));
                let nodes = PlannedNodes {
                    added: added.map(str::to_owned).collect(),
                    surplus: surplus.map_or(0, |count| count.parse().expect("a number")),
                    removable: self.cluster.nodes.keys().rev().map(name).collect(),
                };
                let rehearsal = rehearse(&self.cluster.observe(), &intent, &nodes, declared_at_ms);
                rehearsal.steps.iter().for_each(|step| self.say(step.to_string()));
                rehearsal.why.iter().for_each(|why| self.say(format!("({why})")));
                if !rehearsal.removed.is_empty() {
                    self.say(format!("removed: {}", rehearsal.removed.join(" ")));
                }
            }
            "plan" => {
                let plan = self.cluster.plan();
                plan.steps.iter().for_each(|step| self.say(line(step)));
                self.close(&plan);
            }
            "step" => {
                if let Some(step) = self.cluster.plan().steps.first() {
                    self.say(line(step));
                    self.cluster.execute(step);
                }
            }
            "settle" => self.settle(),
            "status" => self.status(),
            word => match request_kind(word) {
                Some(kind) => self.ask(kind, number(words[1])),
                None => panic!("unknown command {command:?}"),
            },
        }
    }

    fn see(&mut self, node: NodeId, membership: MemberLiveness, reachable: bool) {
        let now_ms = self.cluster.now_ms;
        let seen = self.cluster.nodes.get_mut(&node).expect("it exists");
        (seen.membership, seen.since_ms, seen.reachable) = (membership, now_ms, reachable);
    }

    fn ask(&mut self, kind: OperatorRequestKind, node: NodeId) {
        match self.cluster.ask(kind, node) {
            Ok(steps) => {
                for step in steps {
                    self.say(line(&step));
                    self.cluster.execute(&step);
                }
            }
            Err(refused) => self.say(format!("refused ({}): {refused}", refused.kind())),
        }
    }

    /// Plans again after each step, as the driver does.
    fn settle(&mut self) {
        let mut waits = 0;
        for _ in 0..STEPS_MAX {
            let plan = self.cluster.plan();
            let Some(step) = plan.steps.first().filter(|_| waits < WAITS_MAX) else {
                // Standbys catch up in the meantime.
                self.cluster.now_ms += 1_000;
                return self.close(&plan);
            };
            waits = if matches!(step, PlanStep::WaitCaughtUp { .. }) {
                waits + 1
            } else {
                0
            };
            self.say(line(step));
            self.cluster.execute(step);
        }
        panic!("it does not settle within {STEPS_MAX} steps");
    }

    fn close(&mut self, plan: &RolePlan) {
        for why in &plan.why {
            self.say(format!("({why})"));
        }
        let TestCluster {
            voters,
            learners,
            leader,
            ..
        } = &self.cluster;
        let survives = self
            .cluster
            .survives(voters)
            .map_or("no quorum".to_owned(), |more| format!("survives {more}"));
        self.say(format!(
            "= leader {}; voters {}; learners {}; {survives}",
            name(leader),
            names(voters),
            names(learners),
        ));
    }

    fn status(&mut self) {
        let records: Vec<_> = self.cluster.roles.nodes.values().cloned().collect();
        for record in records {
            let seen = &self.cluster.nodes[&record.id];
            self.say(format!(
                "{} {} {} {}",
                record.name,
                record.role,
                record.state().name(),
                seen.membership.name()
            ));
        }
    }
}

fn check(story: &str) {
    let cluster = TestCluster::bootstrapped(1, TestShape::Fixed(1), 0, &[]);
    let mut teller = Story {
        cluster,
        out: String::new(),
    };
    check_transcript("policy", story, |command| {
        teller.run(command);
        std::mem::take(&mut teller.out)
    });
}

stories! {
    a_cluster_forms_from_cold: "formation",
    a_lost_leader_is_replaced: "loss_of_the_leader",
    a_lost_voter_is_replaced_and_returns_as_a_worker: "loss_of_a_voter",
    two_lost_voters_are_replaced: "loss_of_two",
    a_lost_worker_changes_no_role: "loss_of_a_worker",
    a_minority_decides_nothing_and_a_majority_goes_on: "partition",
    a_flapping_node_is_quarantined_and_released: "flapping",
    a_drained_node_gives_its_vote_away: "drain",
    a_removed_node_is_replaced_first: "removal",
    a_rolling_restart_moves_one_vote_at_a_time: "rolling_restart",
    one_grows_to_five_by_odd_steps: "growth",
    five_shrink_to_one: "shrink",
    a_topology_changes_while_the_cluster_runs: "change_of_topology",
    an_operator_exchanges_voters: "operator_requests",
    a_half_executed_plan_is_continued: "continuation",
    a_new_voter_comes_from_another_zone: "spread",
    voters_are_spread_again_when_a_lost_zone_is_back: "spread_again",
    a_witness_keeps_its_vote_and_gets_it_back: "witness",
    one_detector_moves_nothing: "one_detector",
    a_voter_that_forgot_is_taken_in_again: "log_went_back",
}
