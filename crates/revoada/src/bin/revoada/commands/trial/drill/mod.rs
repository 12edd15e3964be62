//! `drill`: kills nodes under load, measures how long writes and redundancy were missing, and counts the lost writes.
//!
//! Writers run all the time, each write under a name of its own, and every write that was acknowledged is read back at
//! the end. The writers are paced and share one connection per node: on a machine that runs the whole cluster, a drill
//! that writes as fast as it can would measure itself.

mod report;
mod writers;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{Args, ValueEnum};
use revoada::client::Client;
use revoada::client::message::ListResources;
use revoada_core::TransitionKind;
use revoada_core::error::ErrorKind;
use revoada_core::roles::{MemberLiveness, NodeState};
use revoada_store::admin::{ClusterStatus, QuorumState};
use rustix::process::Signal;
use tokio::time::Instant;

use super::process;
use crate::commands::interruption::Interruption;
use crate::connect::{CommandContext, FoundLocalCluster, RespondingNode, probe};
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::local::process::LocalNodeProcess;
use crate::local::trial::folder::LocalClusterFolder;
use crate::local::trial::record::LocalClusterRecord;
use crate::local::trial::start;
use crate::output::{OutputDevice, note};
use report::{DrillReport, DrillRound};
use writers::{DrillWriters, KIND, NAMESPACE};

/// Interval at which a round polls the status of the cluster.
const POLL_EVERY: Duration = Duration::from_millis(10);
/// Time limit for a round, until the cluster is fully redundant again.
const ROUND_LIMIT: Duration = Duration::from_secs(60);
/// Time for which the writers run undisturbed, before the first round and after the last.
const UNDISTURBED: Duration = Duration::from_millis(500);
/// Page size for reading the written resources back.
const PAGE_ITEMS: usize = 1_000;

/// Kills nodes under load, and measures outages and lost writes
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada drill kill-leader --times 20
  revoada drill kill-all --times 5 -o json

Works only with a cluster that `up` started on this machine. Between two rounds
the node is restarted, and the drill waits until all nodes are alive. The exit
code is 1 if an acknowledged write was lost, or if a round took more than 60 s.
The resources (kind Drill, namespace revoada-drill) are deleted at the end.
Ctrl-C finishes the current round; the exit code is 3 if rounds remain.")]
pub struct DrillArguments {
    /// The failure to cause in each round
    #[arg(value_enum)]
    pub drill: DrillKind,
    /// Number of rounds
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub times: u32,
    /// Number of concurrent writers
    #[arg(long, value_name = "W", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub writers: u32,
    /// Keeps the resources that were written
    #[arg(long)]
    pub keep: bool,
}

/// A failure that a drill causes in each round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DrillKind {
    /// SIGKILL to the leader
    KillLeader,
    /// SIGKILL to one voter after another
    KillControlPlane,
    /// SIGKILL to a node that does not vote
    KillWorker,
    /// SIGKILL to all nodes at once, which are then restarted
    KillAll,
    /// SIGSTOP to the leader
    PauseLeader,
}

impl DrillKind {
    const fn name(self) -> &'static str {
        match self {
            Self::KillLeader => "kill-leader",
            Self::KillControlPlane => "kill-control-plane",
            Self::KillWorker => "kill-worker",
            Self::KillAll => "kill-all",
            Self::PauseLeader => "pause-leader",
        }
    }
}

pub async fn run(context: &CommandContext, arguments: &DrillArguments) -> CommandOutcome {
    let FoundLocalCluster { folder, record } = context.local()?;
    let mut drill = RunningDrill {
        context,
        folder,
        record,
        kind: arguments.drill,
        is_interrupted: AtomicBool::new(false),
    };
    drill.forget_removed().await?;
    let before = drill.wait_until_redundant(&[]).await?;
    if drill.kind != DrillKind::KillAll {
        drill.victim(&before, &[])?;
    }
    let mut interruption = Interruption::listen_except_hangup()?;
    let given_up = async {
        interruption.received().await;
        drill.is_interrupted.store(true, Ordering::Relaxed);
        note("finishing this round; press Ctrl-C again to stop at once");
        interruption.received().await;
        CliError::new(ErrorKind::Unavailable, "interrupted").hint("`revoada up` starts the nodes that are not running")
    };
    let outcome = tokio::select! {
        outcome = drill.run(arguments) => outcome,
        error = given_up => Err(error),
    };
    if outcome.is_err() && drill.kind == DrillKind::PauseLeader {
        drill.resume_all()?;
    }
    outcome
}

/// A running drill.
struct RunningDrill<'a> {
    context: &'a CommandContext,
    folder: LocalClusterFolder,
    record: LocalClusterRecord,
    kind: DrillKind,
    /// No further round begins.
    is_interrupted: AtomicBool,
}

impl RunningDrill<'_> {
    /// Drops the nodes that the cluster has removed, which stay in the record until the next `up`.
    async fn forget_removed(&mut self) -> Result<(), CliError> {
        let is_listed = |status: &ClusterStatus, name: &str| status.nodes.iter().any(|listed| listed.name == name);
        // A node that runs and is not listed is about to join, or to exit.
        let is_settled = |status: &ClusterStatus| {
            let mut names = self.record.nodes.iter().map(|node| node.name.as_str());
            has_declared_voters(status)
                && names.all(|name| is_listed(status, name) || LocalNodeProcess::find(&self.folder, name).is_none())
        };
        let status = self
            .wait(&[], Instant::now(), "a node or a declared voter", is_settled)
            .await?;
        self.record.nodes.retain(|node| is_listed(&status, &node.name));
        Ok(())
    }

    async fn run(&self, arguments: &DrillArguments) -> CommandOutcome {
        let promotions_before = self.promotions().await?;
        let writers = DrillWriters::start(self.context.candidates()?, arguments.writers)?;
        let rounds = self.rounds(&writers, arguments.times).await;
        let acknowledged = writers.stop().await;
        if rounds.is_err()
            && let Err(error) = self.clean_up(&writers, arguments.keep).await
        {
            self.context
                .out
                .warn(&format!("cannot clean up after the drill: {}", error.failure.message));
        }
        let rounds = rounds?;
        self.wait_until_redundant(&[]).await?;
        let promotions = self.promotions().await?.saturating_sub(promotions_before);
        let found = self.read_back(writers.run()).await?;
        let lost = acknowledged.iter().filter(|name| found.get(*name) != Some(&true));
        let lost: Vec<String> = lost.cloned().collect();
        if !arguments.keep {
            writers.delete_resources(&found.into_keys().collect::<Vec<_>>()).await;
        }
        let done = rounds.len();
        let report = DrillReport::new(self.kind.name(), acknowledged.len(), &lost, promotions, rounds);
        self.context.out.value(&report, || report.render())?;
        for name in lost.iter().take(10) {
            note(format!("lost write: {name}"));
        }
        if lost.is_empty() && done < arguments.times as usize {
            let message = format!("interrupted after {done} of {} rounds", arguments.times);
            return Err(CliError::new(ErrorKind::Unavailable, message));
        }
        Ok(CommandExit::of_answer(lost.is_empty()))
    }

    /// Starts the node that a failed round has killed, and deletes the resources.
    async fn clean_up(&self, writers: &DrillWriters, keep: bool) -> Result<(), CliError> {
        self.resume_all()?;
        for node in &self.record.nodes {
            if LocalNodeProcess::find(&self.folder, &node.name).is_none() {
                process::start_and_wait(&self.folder, &self.record, &node.name).await?;
            }
        }
        if !keep {
            let found = self.read_back(writers.run()).await?;
            writers.delete_resources(&found.into_keys().collect::<Vec<_>>()).await;
        }
        Ok(())
    }

    /// Resumes the node that an unfinished round has paused. All nodes ran when the drill began.
    fn resume_all(&self) -> Result<(), CliError> {
        let nodes = self.record.nodes.iter();
        nodes
            .filter_map(|node| LocalNodeProcess::find(&self.folder, &node.name))
            .try_for_each(|process| process.signal(Signal::CONT))
    }

    async fn rounds(&self, writers: &DrillWriters, times: u32) -> Result<Vec<DrillRound>, CliError> {
        let mut rounds = Vec::new();
        tokio::time::sleep(UNDISTURBED).await;
        for number in 0..times {
            let before = self.wait_until_redundant(&[]).await?;
            if self.is_interrupted.load(Ordering::Relaxed) {
                break;
            }
            let round = match self.kind {
                DrillKind::KillAll => self.kill_all(writers).await?,
                _ => self.one(writers, &before, &rounds).await?,
            };
            note(format!("{}/{times}: {round}", number + 1));
            rounds.push(round);
        }
        self.wait_until_redundant(&[]).await?;
        tokio::time::sleep(UNDISTURBED).await;
        Ok(rounds)
    }

    /// Runs a round in which one node fails.
    async fn one(
        &self,
        writers: &DrillWriters,
        before: &ClusterStatus,
        earlier: &[DrillRound],
    ) -> Result<DrillRound, CliError> {
        let victim = self.victim(before, earlier)?;
        let voted = before.nodes.iter().any(|node| node.name == victim && node.voter);
        let keeps_quorum = !voted || voters(before).len() > 2;
        let has_successor = before
            .nodes
            .iter()
            .any(|node| !node.voter && node.state == NodeState::Active);
        let can_be_replaced = !voted || keeps_quorum && has_successor;
        let process = process::running(&self.folder, &self.record, &victim)?;
        let pause = self.kind == DrillKind::PauseLeader;
        let signal = if pause { Signal::STOP } else { Signal::KILL };
        // Nothing is awaited between the time and the signal, so no writer runs in between.
        let began = writers.begin_gap();
        process.signal(signal)?;
        let mut back = None;
        if !can_be_replaced {
            // No other node can replace it: redundancy returns with the node itself.
            if keeps_quorum {
                let gap = writers.gap(began, ROUND_LIMIT).await;
                gap.ok_or_else(|| self.missed("no write was acknowledged", began))?;
            }
            self.resume_or_restart(&victim, &process, pause).await?;
            back = Some(());
        }
        let others = [victim.as_str()];
        let left_out: &[&str] = if back.is_some() { &[] } else { &others };
        let left = voted && can_be_replaced;
        let after = self.redundant(left_out, left, began).await?;
        let redundancy = began.elapsed();
        let gap = writers.gap(began, ROUND_LIMIT).await;
        let gap = gap.ok_or_else(|| self.missed("no write was acknowledged", began))?;
        if back.is_none() {
            self.resume_or_restart(&victim, &process, pause).await?;
        }
        let voters_before: Vec<&str> = voters(before);
        let promoted = voters(&after).into_iter().find(|name| !voters_before.contains(name));
        Ok(DrillRound::new(victim, promoted.map(str::to_owned), gap, redundancy))
    }

    fn victim(&self, status: &ClusterStatus, earlier: &[DrillRound]) -> Result<String, CliError> {
        // The one whose turn was longest ago: the voters change with each round.
        let pick = |names: Vec<&str>| {
            let last_turn = |name: &&str| earlier.iter().rposition(|round| round.victim == *name);
            names.into_iter().min_by_key(last_turn).map(str::to_owned)
        };
        let found = match self.kind {
            // No other node could take over, so the gap would be the pause itself.
            DrillKind::PauseLeader if voters(status).len() <= 2 => None,
            DrillKind::KillLeader | DrillKind::PauseLeader => status.cluster.leader.clone(),
            DrillKind::KillControlPlane => pick(voters(status)),
            DrillKind::KillWorker => pick(
                status
                    .nodes
                    .iter()
                    .filter(|node| !node.voter)
                    .map(|node| node.name.as_str())
                    .collect(),
            ),
            DrillKind::KillAll => None,
        };
        found.ok_or_else(|| {
            CliError::new(
                ErrorKind::NotFound,
                format!("the cluster has no node for the drill {}", self.kind.name()),
            )
        })
    }

    async fn resume_or_restart(&self, name: &str, process: &LocalNodeProcess, paused: bool) -> Result<(), CliError> {
        if paused {
            process.signal(Signal::CONT)?;
        } else {
            process.ended_within(ROUND_LIMIT).await;
            process::start_and_wait(&self.folder, &self.record, name).await?;
        }
        process::excuse(self.context, name).await;
        Ok(())
    }

    /// Runs a round in which all nodes are killed at once, and started again.
    async fn kill_all(&self, writers: &DrillWriters) -> Result<DrillRound, CliError> {
        let names = self.record.nodes.iter().map(|node| node.name.as_str());
        let processes: Vec<LocalNodeProcess> = names
            .filter_map(|name| LocalNodeProcess::find(&self.folder, name))
            .collect();
        let began = writers.begin_gap();
        for process in &processes {
            process.signal(Signal::KILL)?;
        }
        for process in &processes {
            process.ended_within(ROUND_LIMIT).await;
        }
        for node in &self.record.nodes {
            start::start(&self.folder, &self.record, node)?;
        }
        self.wait_until_redundant(&[]).await?;
        let redundancy = began.elapsed();
        let gap = writers.gap(began, ROUND_LIMIT).await;
        let gap = gap.ok_or_else(|| self.missed("no write was acknowledged", began))?;
        Ok(DrillRound::new("all".to_owned(), None, gap, redundancy))
    }

    /// Waits until the declared voters are alive and caught up. The nodes in `left_out` are not queried; with `left`,
    /// none of them may vote any more.
    async fn redundant(&self, left_out: &[&str], left: bool, began: Instant) -> Result<ClusterStatus, CliError> {
        let is_back = |status: &ClusterStatus| {
            let gone = left_out
                .iter()
                .all(|name| !left || !status.nodes.iter().any(|node| node.name == **name && node.voter));
            gone && has_declared_voters(status)
        };
        self.wait(left_out, began, "a declared voter", is_back).await
    }

    /// Waits until the cluster has its declared voters and every node is alive.
    async fn wait_until_redundant(&self, left_out: &[&str]) -> Result<ClusterStatus, CliError> {
        let is_whole = |status: &ClusterStatus| {
            has_declared_voters(status)
                && status.cluster.leader.is_some()
                && status.nodes.len() >= self.record.nodes.len()
                && status.nodes.iter().all(|node| node.membership == MemberLiveness::Alive)
        };
        self.wait(left_out, Instant::now(), "a node or a declared voter", is_whole)
            .await
    }

    async fn wait(
        &self,
        left_out: &[&str],
        began: Instant,
        missing: &str,
        is_there: impl Fn(&ClusterStatus) -> bool,
    ) -> Result<ClusterStatus, CliError> {
        let mut candidates = self.context.candidates()?;
        candidates.retain(|node| !left_out.contains(&node.name.as_str()));
        let mut client: Option<Client> = None;
        let mut last = None;
        while began.elapsed() < ROUND_LIMIT {
            let status = match &client {
                Some(client) => client.status().await.ok(),
                None => match probe(&candidates).await {
                    Ok(RespondingNode { client: found, status }) => {
                        client = Some(found);
                        Some(status)
                    }
                    Err(_) => None,
                },
            };
            match status {
                Some(status) if is_there(&status) => return Ok(status),
                Some(status) => {
                    // A node outside of the working cluster may be the last to learn of it.
                    if status.cluster.state != QuorumState::Formed {
                        client = None;
                    }
                    last = Some(status);
                }
                None => client = None,
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
        let mut error = self.missed(&format!("the cluster lacked {missing}"), began);
        if let Some(status) = last {
            error
                .failure
                .causes
                .push(crate::commands::cluster::status::render(&status, OutputDevice::PLAIN));
        }
        Err(error)
    }

    fn missed(&self, what: &str, began: Instant) -> CliError {
        let message = format!("{}: {what} for {} s", self.kind.name(), began.elapsed().as_secs());
        CliError::new(ErrorKind::Unavailable, message).exit(1)
    }

    /// Counts the promotions in the cluster's history.
    async fn promotions(&self) -> Result<usize, CliError> {
        let history = self.context.call(async |client| client.history().await).await?;
        let promotions = history
            .items
            .iter()
            .filter(|item| item.transition == TransitionKind::Promote);
        Ok(promotions.count())
    }

    /// Returns the names of the resources of a run, also of unacknowledged writes, each with whether it is unchanged.
    async fn read_back(&self, run: &str) -> Result<BTreeMap<String, bool>, CliError> {
        let request = ListResources {
            kind: KIND.to_owned(),
            namespace: Some(NAMESPACE.to_owned()),
            selector: Some(format!("run={run}")),
            limit: Some(PAGE_ITEMS),
            ..ListResources::default()
        };
        let listed = self
            .context
            .call(async |client| client.list_all(&request).await)
            .await?;
        let found = listed.items.iter().filter_map(|item| {
            let name = item["metadata"]["name"].as_str()?;
            Some((name.to_owned(), item["data"]["name"] == name))
        });
        Ok(found.collect())
    }
}

fn voters(status: &ClusterStatus) -> Vec<&str> {
    let voters = status.nodes.iter().filter(|node| node.voter);
    voters.map(|node| node.name.as_str()).collect()
}

fn has_declared_voters(status: &ClusterStatus) -> bool {
    let redundancy = &status.cluster.redundancy;
    status.cluster.state == QuorumState::Formed
        && redundancy.voters == redundancy.voters_declared
        && redundancy.voters_caught_up == redundancy.voters_declared
}
