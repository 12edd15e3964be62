//! One node's part in a rollout: it reports its state, and takes the step that the leader answers.
//!
//! A program on trial serves while the leader answers it and its components are ready. It cannot be asked to notice its own
//! death, so it only writes a heartbeat, and the launcher goes back when that ends. Rejected: a trial that the leader judges.
//! In a cluster of one, the leader is the program on trial.

use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use async_trait::async_trait;
use futures::FutureExt as _;
use revoada_content::{BlobInfo, BlobStream, ContentError};
use revoada_core::payloads::ProgramState;
use revoada_core::timestamp::milliseconds;
use revoada_net::backoff::Backoff;
use revoada_node::hooks::SupervisedComponents;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::choice::{ChoiceStage, ProgramChoice, ProgramFolder, ProgramLauncher, address_of, launcher};
use super::limits::{COMPONENTS_WAIT_MAX, PROBE_WAIT_MAX, REPORT_PAUSE_MAX, REPORT_PAUSE_MIN};
use super::model::{CANNOT_GO_BACK, RolloutNodeState, RolloutOrder, RolloutReport, RolloutStep, SignedRelease};
use super::old_cluster;
use super::prepare::{ProgramPreparation, blocking, probe};

/// The reason why a node without a launcher refuses rollouts.
pub(super) const EMBEDDED: &str = "the node is part of another program, or was started with etcd's flags, and cannot \
                                   switch to a new one: replace its program by hand, as `revoada upgrade status` shows";

/// The cluster, as a trusted or an untrusted node reaches it.
#[async_trait]
pub(super) trait RolloutSource: Send + Sync {
    /// Sends a report to the leader, with a time limit. An answer proves that this node works with a majority.
    async fn report(&self, report: RolloutReport) -> Result<RolloutOrder, ContentError>;

    /// Returns true if the last rollout began at a feature level that this program does not serve.
    async fn began_too_low(&self) -> Result<bool, ContentError>;

    /// Waits until there may be something to do. `pause` is the leader's pause between reports.
    async fn rest(&self, pause: Duration);

    /// Streams a program.
    async fn read(&self, blob: BlobInfo) -> Result<BlobStream, ContentError>;

    /// Returns the release keys of the declaration that this node has.
    async fn release_keys(&self) -> Vec<String>;
}

/// A rollout for which the node has not switched.
struct OfferedRelease {
    release: SignedRelease,
    state: RolloutNodeState,
    preparation: Option<AbortOnDropHandle<Result<String, String>>>,
}

/// See the module.
pub(super) struct RolloutFollower {
    source: Arc<dyn RolloutSource>,
    folder: ProgramFolder,
    components: SupervisedComponents,
    choice: Option<ProgramChoice>,
    offered: Option<OfferedRelease>,
    /// The reason why the former program cannot start. The node's next process tries again.
    stuck: Option<String>,
    started: Instant,
    /// The time for which the program on trial has served.
    served: Duration,
    /// The moment up to which that is counted.
    served_until: Option<Instant>,
    /// The last step was a rest, so there is no program to delete.
    has_rested: bool,
}

impl RolloutFollower {
    /// Follows rollouts until it is dropped.
    pub async fn run(source: Arc<dyn RolloutSource>, folder: ProgramFolder, components: SupervisedComponents) {
        let stored = folder.clone();
        let mut follower = Self {
            choice: blocking(move || Ok(stored.choice())).await.unwrap_or_default(),
            source,
            folder,
            components,
            offered: None,
            stuck: None,
            started: Instant::now(),
            served: Duration::ZERO,
            served_until: None,
            has_rested: false,
        };
        follower.notice_other_program();
        let mut backoff = Backoff::new(REPORT_PAUSE_MIN, REPORT_PAUSE_MAX);
        loop {
            let report = follower.report();
            match follower.source.report(report).await {
                Ok(order) => {
                    backoff = Backoff::new(REPORT_PAUSE_MIN, REPORT_PAUSE_MAX);
                    follower.execute_order(order).await;
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot report rollout status to the leader");
                    follower.served_until = None;
                    backoff.wait().await;
                }
            }
        }
    }

    /// Corrects a choice that the launcher could not follow, and could not rewrite either.
    fn notice_other_program(&mut self) {
        let running = launcher().and_then(|launcher| launcher.running);
        if let Some(choice) = self.choice.as_mut().filter(|choice| choice.program != running) {
            choice.fail("the program could not be started: the node's log has the reason".to_owned());
            choice.program = running;
        }
    }

    fn on_trial(&self) -> Option<&ProgramChoice> {
        let choice = self.choice.as_ref();
        choice.filter(|choice| choice.stage == ChoiceStage::Trying)
    }

    fn report(&mut self) -> RolloutReport {
        if let Some(offered) = &mut self.offered {
            if let Some(prepared) = offered.preparation.as_mut().and_then(|task| task.now_or_never()) {
                offered.preparation = None;
                offered.state = match prepared.unwrap_or_else(|error| Err(error.to_string())) {
                    Ok(version) => RolloutNodeState::Ready { version },
                    Err(why) => refusal(why),
                };
            }
            let (rollout, state) = (offered.release.id, offered.state.clone());
            let chosen = self.report_of_choice().map(Box::new);
            return RolloutReport { rollout, state, chosen };
        }
        self.report_of_choice()
            .unwrap_or(RolloutReport::new(0, RolloutNodeState::Waiting))
    }

    fn report_of_choice(&self) -> Option<RolloutReport> {
        let choice = self.choice.as_ref()?;
        let state = match choice.stage {
            ChoiceStage::Due | ChoiceStage::Trying => RolloutNodeState::Trying {
                served_ms: milliseconds(self.served),
            },
            ChoiceStage::Kept => match self.stuck.clone() {
                Some(why) => RolloutNodeState::Failed { why },
                None => RolloutNodeState::Upgraded,
            },
            ChoiceStage::Failed => RolloutNodeState::Failed {
                why: choice.why.clone(),
            },
            ChoiceStage::Reverted => RolloutNodeState::Reverted,
            ChoiceStage::Replaced => RolloutNodeState::Replaced,
        };
        Some(RolloutReport::new(choice.rollout, state))
    }

    async fn execute_order(&mut self, RolloutOrder { step, pause_ms }: RolloutOrder) {
        let pause = Duration::from_millis(pause_ms).clamp(REPORT_PAUSE_MIN, REPORT_PAUSE_MAX);
        let has_rested = std::mem::take(&mut self.has_rested);
        let taken = match step {
            RolloutStep::GoBack => self.go_back().await,
            _ if self.on_trial().is_some() => self.count_served().await,
            RolloutStep::Wait => Ok(()),
            RolloutStep::Prepare { release, feature_level } => self.prepare(release, feature_level).await,
            RolloutStep::Switch => self.switch().await,
            RolloutStep::Rest => {
                // A refusal stays, so that the status of the rollout has it.
                self.offered.take_if(|offered| !offered.state.is_settled());
                if !has_rested {
                    self.tidy().await;
                }
                self.has_rested = true;
                return self.source.rest(pause).await;
            }
        };
        if let Err(error) = taken {
            let why = format!("cannot write to the node's folder: {error}");
            match &mut self.offered {
                Some(offered) => offered.state = refusal(why),
                None => tracing::warn!("{why}"),
            }
        }
        sleep(pause).await;
    }

    async fn tidy(&self) {
        let (folder, choice) = (self.folder.clone(), self.choice.clone());
        // It logs its own failures.
        drop(tokio::task::spawn_blocking(move || folder.tidy(choice.as_ref())).await);
    }

    async fn prepare(&mut self, release: SignedRelease, feature_level: u32) -> io::Result<()> {
        // A new choice for the same rollout would lose the way back.
        if self.choice.as_ref().is_some_and(|choice| choice.rollout == release.id) {
            self.offered = None;
            return Ok(());
        }
        let offered = self.offered.insert(OfferedRelease {
            release: release.clone(),
            state: RolloutNodeState::Fetching,
            preparation: None,
        });
        let Some(launcher) = launcher() else {
            offered.state = refusal(EMBEDDED.to_owned());
            return Ok(());
        };
        if launcher.running == Some(release.program.address) {
            let choice = self.choice_of(&release, launcher, ChoiceStage::Kept).await?;
            return self.choose(choice).await;
        }
        self.tidy().await;
        let preparation = ProgramPreparation {
            source: self.source.clone(),
            folder: self.folder.clone(),
            config: &launcher.config,
            release,
            feature_level,
        };
        if let Some(offered) = &mut self.offered {
            let task = tokio::spawn(async move { preparation.run().await });
            offered.preparation = Some(AbortOnDropHandle::new(task));
        }
        Ok(())
    }

    async fn switch(&mut self) -> io::Result<()> {
        let is_ready = |offered: &&OfferedRelease| matches!(offered.state, RolloutNodeState::Ready { .. });
        let (Some(offered), Some(launcher)) = (self.offered.as_ref().filter(is_ready), launcher()) else {
            return Ok(());
        };
        let choice = self.choice_of(&offered.release, launcher, ChoiceStage::Due).await?;
        self.choose(choice).await
    }

    async fn choice_of(
        &self,
        release: &SignedRelease,
        launcher: &'static ProgramLauncher,
        stage: ChoiceStage,
    ) -> io::Result<ProgramChoice> {
        let installed = blocking(|| Ok(address_of(&launcher.installed).ok())).await?;
        let components = self.components.lock();
        let ready = components.iter().filter(|seen| seen.state == ProgramState::Ready);
        Ok(ProgramChoice {
            rollout: release.id,
            stage,
            program: Some(release.program.address),
            former: launcher.running,
            installed,
            trial_ms: release.trial_ms,
            components: ready.map(|seen| seen.name.clone()).collect(),
            why: String::new(),
        })
    }

    async fn go_back(&mut self) -> io::Result<()> {
        let Some(mut choice) = self.choice.clone() else {
            return Ok(());
        };
        // The file may be deleted, or the configuration may have a new field. A program on trial is worse in any case.
        if let Some(launcher) = launcher().filter(|_| choice.stage == ChoiceStage::Kept) {
            let former = self.folder.former_program(&choice, launcher);
            if let Ok(Err(error)) = timeout(PROBE_WAIT_MAX, probe(&former, &launcher.config)).await {
                let why = format!("{CANNOT_GO_BACK}: {}: {error}", former.display());
                tracing::error!(why, "this node cannot roll back, and keeps running the new binary");
                self.stuck = Some(why);
                return Ok(());
            }
        }
        (choice.stage, choice.program) = (ChoiceStage::Reverted, choice.former.take());
        self.choose(choice).await
    }

    /// Counts the time since the leader's last answer as served, and ends the trial if that is enough.
    async fn count_served(&mut self) -> io::Result<()> {
        let Some(mut choice) = self.on_trial().cloned() else {
            return Ok(());
        };
        let (heartbeat, beat) = (self.folder.heartbeat(), self.started.elapsed().as_millis());
        blocking(move || fs::write(heartbeat, beat.to_string())).await?;
        let since = self.served_until.take();
        match self.source.began_too_low().await {
            Ok(false) => {}
            Ok(true) => {
                choice.fail(old_cluster::failure());
                return self.choose(choice).await;
            }
            Err(error) => {
                tracing::debug!(%error, "cannot read the rollout");
                return Ok(());
            }
        }
        if let Some(why) = self.broken_component(&choice.components) {
            if self.started.elapsed() < self.served + COMPONENTS_WAIT_MAX {
                return Ok(());
            }
            choice.fail(why);
            return self.choose(choice).await;
        }
        // A process that was paused has not served.
        self.served += since.map_or(Duration::ZERO, |since| since.elapsed().min(2 * REPORT_PAUSE_MAX));
        self.served_until = Some(Instant::now());
        if self.served < Duration::from_millis(choice.trial_ms) {
            return Ok(());
        }
        choice.stage = ChoiceStage::Kept;
        self.choose(choice).await
    }

    /// Describes a component that was ready before the switch, and is needed but not ready now.
    fn broken_component(&self, ready_before: &[String]) -> Option<String> {
        let components = self.components.lock();
        let mut needed = components.iter().filter(|seen| ready_before.contains(&seen.name));
        let broken = needed.find(|seen| matches!(seen.state, ProgramState::Failing | ProgramState::NotReady))?;
        Some(format!("{} is {}: {}", broken.name, broken.state, broken.detail))
    }

    /// Stores a choice. If that names another program, stops the node and never returns: the next process reports.
    async fn choose(&mut self, choice: ProgramChoice) -> io::Result<()> {
        let (folder, stored) = (self.folder.clone(), choice.clone());
        blocking(move || folder.choose(&stored)).await?;
        if let Some(launcher) = launcher().filter(|launcher| launcher.running != choice.program) {
            launcher.restart.cancel();
            return std::future::pending().await;
        }
        (self.choice, self.offered, self.stuck) = (Some(choice), None, None);
        Ok(())
    }
}

fn refusal(why: String) -> RolloutNodeState {
    tracing::warn!(why, "this node rejected the rollout's binary");
    RolloutNodeState::Failed { why }
}
