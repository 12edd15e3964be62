//! The keeper of one Pod: a task that runs the Pod as its manifest says, observes it, and updates the mirror.
//!
//! Each Pod has a task of its own, which does one thing after the other; so a slow Pod delays no other, and no two
//! operations on a Pod overlap. The task sleeps until something about the Pod changes. When it ends with the process,
//! the containers keep running under systemd and the container engine, and the next keeper finds them. Rejected: one
//! loop over all Pods, which waits for the slowest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use revoada_core::error::ErrorChain;
use revoada_core::resource::{Resource, ResourceRef};
use revoada_net::backoff::Backoff;
use revoada_store::{ObservedResource, StoreError};
use revoada_system::task;
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use zbus::Variant;

use super::crash_backoff::{CRASH_BACKOFF, CrashLoops, RestartPauseChange};
use super::engine::{ContainerPhase, EngineContainer};
use super::prober::{ContainerProber, ProbeResults, ask_and_end};
use super::reconcile::{self, BringError};
use super::shared::{KeeperChannel, KeeperProgress, PodBackendState};
use super::status::{self, ContainerState, ContainerTermination, ObservedContainer, UnitState, reason_of};
use super::store;
use super::translate::{
    ContainerProbes, ManifestProblems, PlannedUnit, PodPart, PodPlan, PodRestartPolicy, TranslatedPod, pod_name,
    said_by, spec_of, translate, unit_of, used_by,
};
use crate::limits::{RETRY_PAUSE, RETRY_PAUSE_MAX};
use crate::systemd::manager::{SystemdClient, UnitOperation};

/// Prober of one running container.
struct ProbeTask {
    /// The container's ID: a new container gets a new prober.
    id: String,
    /// Probes that the container is checked with.
    checks: ContainerProbes,
    answers: Arc<Mutex<ProbeResults>>,
    _task: AbortOnDropHandle<()>,
}

/// Last observed state of a Pod, by unit; it is reported again while no newer one can be read.
#[derive(Default)]
struct LastObservation {
    states: BTreeMap<String, UnitState>,
    said: BTreeMap<String, String>,
    found: BTreeMap<String, EngineContainer>,
}

/// Last observed state of a Pod; the engine is not asked again until it changes.
#[derive(PartialEq)]
struct ObservedUnits {
    units: Vec<UnitState>,
    answers: Vec<Option<ProbeResults>>,
}

pub(crate) struct PodKeeper {
    shared: Arc<PodBackendState>,
    pod: ResourceRef,
    kept: Arc<KeeperChannel>,
    plan: Arc<PodPlan>,
    /// The manifest that the plan comes from, while the applied one waits for a ConfigMap or Secret.
    former: Option<Resource>,
    /// The manifest in effect, while its record cannot be written.
    unrecorded: Option<Resource>,
    findings: ManifestProblems,
    /// The Pod has been brought to the state of its plan.
    is_up: bool,
    sight: Option<ObservedUnits>,
    known: LastObservation,
    /// Termination of the previous container, by unit.
    ends: BTreeMap<String, ContainerTermination>,
    asked: BTreeMap<String, ProbeTask>,
    crashes: CrashLoops,
    /// Time of the next attempt to start a container that runs only once and could not be started, and the pause before
    /// it.
    retry: Option<(Instant, Backoff)>,
}

impl PodKeeper {
    pub(crate) fn new(shared: Arc<PodBackendState>, pod: ResourceRef, kept: Arc<KeeperChannel>) -> Self {
        Self {
            shared,
            pod,
            kept,
            plan: Arc::default(),
            former: None,
            unrecorded: None,
            findings: ManifestProblems::default(),
            is_up: false,
            sight: None,
            known: LastObservation::default(),
            ends: BTreeMap::new(),
            asked: BTreeMap::new(),
            crashes: CrashLoops::default(),
            retry: None,
        }
    }

    /// Keeps the Pod until its manifest is deleted and all of its containers are gone.
    pub(crate) async fn run(mut self) {
        let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
        loop {
            let manager = self.manager().await;
            // Cleared before the store is read: a later change is handled in the next round.
            if self.kept.is_changed.swap(false, Ordering::AcqRel) {
                self.is_up = false;
            }
            let done = match self.shared.store.get(&self.pod) {
                Some(applied) => self.keep(&manager, &applied).await.map(|()| false),
                None => self.end(&manager).await,
            };
            match done {
                Ok(true) => return,
                Ok(false) => {
                    backoff.reset();
                    let next = [self.crashes.next_check(), self.retry.as_ref().map(|(at, _)| *at)]
                        .into_iter()
                        .flatten()
                        .min();
                    let looked = async {
                        match next {
                            Some(next) => tokio::time::sleep_until(next).await,
                            None => std::future::pending().await,
                        }
                    };
                    tokio::select! {
                        () = self.kept.wake.notified() => {}
                        () = looked => self.sight = None,
                    }
                }
                Err(error) => {
                    let trouble = ErrorChain(&error).to_string();
                    tracing::warn!(
                        pod = %self.pod,
                        error = trouble,
                        "cannot reconcile the Pod; retrying"
                    );
                    self.sight = None;
                    self.tell_trouble(&trouble).await;
                    let woken = tokio::time::timeout(backoff.next_pause(), self.kept.wake.notified()).await;
                    if woken.is_ok() {
                        backoff.reset();
                    }
                }
            }
        }
    }

    async fn manager(&self) -> SystemdClient {
        let mut manager = self.shared.manager.subscribe();
        loop {
            if let Some(manager) = manager.borrow_and_update().clone() {
                return manager;
            }
            if manager.changed().await.is_err() {
                // Unreachable: `self.shared` holds the sender.
                std::future::pending::<()>().await;
            }
        }
    }

    async fn keep(&mut self, manager: &SystemdClient, applied: &store::StoredManifest) -> Result<(), BringError> {
        if let Some(manifest) = self.unrecorded.take() {
            self.record_manifest(&manifest);
        }
        if !self.is_up {
            // The manifest was valid when it was applied; its ConfigMaps and Secrets may have changed since.
            let used = spec_of(&applied.resource)
                .map(|spec| used_by(&spec))
                .unwrap_or_default();
            let sources = self.shared.sources(&self.pod.namespace, used);
            let setting = Arc::clone(&self.shared.engine.setting);
            let TranslatedPod { plan, findings } = translate(&applied.resource, &applied.uid(), &sources, &setting);
            (self.plan, self.findings) = (Arc::new(plan), findings);
            self.former = None;
            self.sight = None;
            self.known.said.clear();
            let wrong = [&*self.findings.refused, &*self.findings.missing].concat();
            if !wrong.is_empty() && self.findings.refused.is_empty() && reconcile::was_made(&self.shared, &self.pod) {
                // Running containers keep their values and their probes: those of the new manifest could stop them.
                let recorded = || reconcile::recorded_manifest(&self.shared, &applied.resource);
                if let Some(former) = self.unrecorded.clone().or_else(recorded) {
                    // This plan is only observed, so it may lack sources.
                    let plan = translate(&former, &applied.uid(), &sources, &setting).plan;
                    if plan.has_containers_of(&self.plan) {
                        self.record_manifest(&applied.resource);
                    } else {
                        (self.plan, self.former) = (Arc::new(plan), Some(former));
                    }
                }
                self.is_up = true;
                return self.look(manager, applied).await;
            }
            if !wrong.is_empty() {
                self.tell_trouble(&wrong.join("; ")).await;
                return Ok(());
            }
            if let Some(status) = self.was_over(applied) {
                self.tell(status).await;
                self.is_up = true;
                return Ok(());
            }
            self.unrecorded = None;
            reconcile::up(&self.shared, manager, &self.pod, &self.plan).await?;
            self.record_manifest(&applied.resource);
            self.is_up = true;
        }
        if reconcile::was_made(&self.shared, &self.pod) {
            self.look(manager, applied).await?;
        }
        Ok(())
    }

    /// Records the manifest in effect. After a failure the next round tries again: the Pod runs, and needs its probes.
    fn record_manifest(&mut self, manifest: &Resource) {
        self.unrecorded = None;
        if let Err(error) = reconcile::record_manifest(&self.shared, manifest) {
            tracing::warn!(pod = %self.pod, error = %ErrorChain(&error), "cannot record the manifest of the Pod");
            self.unrecorded = Some(manifest.clone());
        }
    }

    /// Returns a value that identifies the planned Pod, so that a new Pod with the name of a completed one still runs.
    fn mark(&self, applied: &store::StoredManifest) -> Value {
        let manifest = self.former.as_ref().unwrap_or(&applied.resource);
        json!(format!("{} {}", applied.created, manifest.content_digest()))
    }

    /// Returns the last status of a Pod that had completed before the machine rebooted.
    fn was_over(&self, applied: &store::StoredManifest) -> Option<Value> {
        if reconcile::was_made(&self.shared, &self.pod) {
            return None;
        }
        let end = self.shared.store.end(&pod_name(&self.pod))?;
        // An older record may describe a Pod that was only stopped.
        let has_completed = status::has_completed(&end["status"], self.plan.restart_policy);
        (has_completed && end["of"] == self.mark(applied)).then(|| end["status"].clone())
    }

    /// Observes every part of the Pod, and updates its status.
    async fn look(&mut self, manager: &SystemdClient, applied: &store::StoredManifest) -> Result<(), BringError> {
        let mut units = Vec::with_capacity(self.plan.units.len());
        for unit in &self.plan.units {
            let properties = manager.properties(&unit_of(&unit.name)).await?;
            let text = |name: &str| properties.text(name).unwrap_or_default().to_owned();
            units.push(UnitState {
                active: text("ActiveState"),
                sub: text("SubState"),
                restarts: properties.number("NRestarts").unwrap_or_default(),
                main: properties.number("MainPID").unwrap_or_default(),
                exit: properties
                    .signed("ExecMainStatus")
                    .and_then(|exit| i64::try_from(exit).ok())
                    .unwrap_or_default(),
            });
        }
        self.pace(manager, &units).await?;
        let sight = ObservedUnits {
            units,
            answers: self.answers(),
        };
        if self.sight.as_ref() == Some(&sight) {
            return Ok(());
        }
        let names: Vec<String> = self.plan.units.iter().map(|unit| unit.name.clone()).collect();
        let found = self.shared.engine.look(&names).await?;
        self.ask(&sight.units, &found);
        let said = self.said(&sight.units, &found).await;
        self.try_again(manager, &sight.units, &found).await?;
        let status = self.status(&sight.units, &found, &said, None);
        let names = || self.plan.units.iter().map(|unit| unit.name.clone());
        self.known = LastObservation {
            states: names().zip(sight.units.iter().cloned()).collect(),
            said: names().zip(said).collect(),
            found,
        };
        self.sight = Some(ObservedUnits {
            units: sight.units,
            answers: self.answers(),
        });
        if status::has_completed(&status, self.plan.restart_policy) && !self.was_interrupted(manager).await? {
            let end = json!({"of": self.mark(applied), "status": status});
            if let Err(error) = self.keep_end(Some(end)).await {
                tracing::warn!(
                    pod = %self.pod,
                    %error,
                    "cannot record that the Pod has completed; it will run again after a reboot"
                );
            }
        } else if status["phase"] == "Running"
            && self.plan.restart_policy == PodRestartPolicy::OnFailure
            && self.shared.store.end(&pod_name(&self.pod)).is_some()
            && let Err(error) = self.keep_end(None).await
        {
            tracing::warn!(pod = %self.pod, %error, "cannot record that the Pod runs again; a reboot will not start it");
        }
        self.tell(status).await;
        Ok(())
    }

    /// Returns true if systemd stops or has stopped an `OnFailure` Pod. Its containers may exit with 0 on the signal.
    async fn was_interrupted(&self, manager: &SystemdClient) -> Result<bool, BringError> {
        if self.plan.restart_policy != PodRestartPolicy::OnFailure {
            return Ok(false);
        }
        let infra = manager.properties(&unit_of(&pod_name(&self.pod))).await?;
        // This unit stops last, and is active with a queued job until then. Job 0 means none.
        let has_job = match infra.value("Job").map(|job| &**job) {
            Some(Variant::Structure(job)) => matches!(job.fields().first(), Some(Variant::U32(1..))),
            _ => false,
        };
        Ok(has_job || infra.text("ActiveState") != Some("active"))
    }

    /// Stores the last status of a completed Pod, or removes it.
    async fn keep_end(&self, end: Option<Value>) -> std::io::Result<()> {
        let (shared, name) = (Arc::clone(&self.shared), pod_name(&self.pod));
        task::blocking(move || shared.store.keep_end(&name, end.as_ref())).await
    }

    /// Makes systemd wait longer before it restarts containers that keep crashing.
    async fn pace(&mut self, manager: &SystemdClient, states: &[UnitState]) -> Result<(), BringError> {
        let mut is_changed = false;
        for (unit, state) in self.plan.units.iter().zip(states) {
            is_changed |= match self.crashes.look(&unit_of(&unit.name), state, Instant::now()) {
                Some(change) => {
                    let units = self.shared.units.clone();
                    let written = task::blocking(move || match change {
                        RestartPauseChange::Wait(file) => units.write(&[file]).map(|written| written.contains(&true)),
                        RestartPauseChange::Calm(name) => units.remove(&name),
                    });
                    written.await?
                }
                None => false,
            };
        }
        if is_changed {
            self.shared.reload(manager).await?;
        }
        Ok(())
    }

    fn answers(&self) -> Vec<Option<ProbeResults>> {
        let of = |unit: &PlannedUnit| self.asked.get(&unit.name).map(|asked| *asked.answers.lock());
        self.plan.units.iter().map(of).collect()
    }

    /// Starts probers for running containers that have probes, and stops those that no longer apply.
    fn ask(&mut self, states: &[UnitState], found: &BTreeMap<String, EngineContainer>) {
        let address = if self.plan.host_network {
            "127.0.0.1"
        } else {
            found.get(&pod_name(&self.pod)).map_or("", |infra| &infra.address)
        };
        let running = |name: &str| found.get(name).filter(|found| found.state == ContainerPhase::Running);
        let units = &self.plan.units;
        self.asked.retain(|name, asked| {
            let is_so = |unit: &PlannedUnit| unit.name == *name && unit.checks == asked.checks;
            // The prober of a dead container may finish: it may still have to start the next one.
            asked.answers.lock().is_dead || (running(name).is_some() && units.iter().any(is_so))
        });
        for (unit, state) in units.iter().zip(states) {
            // A container that is being stopped may be the one that the plan replaces.
            if unit.checks.is_empty() || state.active == "deactivating" {
                continue;
            }
            let Some(running) = running(&unit.name) else { continue };
            if self.asked.get(&unit.name).is_some_and(|asked| asked.id == running.id) {
                continue;
            }
            // Without an address the Pod can be found neither ready nor dead.
            if address.is_empty() && unit.checks.need_an_address() {
                continue;
            }
            let answers = Arc::new(Mutex::new(ProbeResults::first(&unit.checks)));
            let prober = ContainerProber {
                unit: unit.clone(),
                address: address.to_owned(),
                shared: Arc::clone(&self.shared),
                answers: Arc::clone(&answers),
                kept: Arc::clone(&self.kept),
            };
            let task = tokio::spawn(ask_and_end(prober, running.id.clone(), self.plan.restart_policy));
            let asked = ProbeTask {
                id: running.id.clone(),
                checks: unit.checks.clone(),
                answers,
                _task: AbortOnDropHandle::new(task),
            };
            self.asked.insert(unit.name.clone(), asked);
        }
    }

    /// Returns the engine's error output for containers that could not be started. It stays the same while the next
    /// attempt is under way, so that a reader finds the reason then, too.
    async fn said(&self, states: &[UnitState], found: &BTreeMap<String, EngineContainer>) -> Vec<String> {
        let mut all = Vec::with_capacity(states.len());
        for (unit, state) in self.plan.units.iter().zip(states) {
            let never_ran = found
                .get(&unit.name)
                .is_none_or(|found| found.state == ContainerPhase::Created);
            let is_stuck = state.is_failed() || state.sub == "auto-restart";
            let mut said = String::new();
            if never_ran && is_stuck {
                let path = said_by(&self.shared.engine.setting.folders.run, &unit.name);
                said = tokio::fs::read_to_string(path).await.unwrap_or_default();
                if unit.part == PodPart::Infra && reason_of(&said) == "ErrImageNeverPull" {
                    self.shared.engine.lost_pause().await;
                    if let Err(error) = self.shared.engine.need_pause().await {
                        said = ErrorChain(&error).to_string();
                    }
                }
            } else if never_ran && state.active == "activating" {
                said = self.known.said.get(&unit.name).cloned().unwrap_or_default();
            }
            all.push(said);
        }
        all
    }

    /// Starts a container that runs only once again if it never ran: systemd cannot distinguish that from one that
    /// failed.
    async fn try_again(
        &mut self,
        manager: &SystemdClient,
        states: &[UnitState],
        found: &BTreeMap<String, EngineContainer>,
    ) -> Result<(), BringError> {
        let never_ran = |(unit, state): &(&PlannedUnit, &UnitState)| {
            state.is_failed()
                && found
                    .get(&unit.name)
                    .is_none_or(|found| found.state == ContainerPhase::Created)
        };
        let stuck: Vec<String> = self
            .plan
            .units
            .iter()
            .zip(states)
            .filter(never_ran)
            .map(|(unit, _)| unit_of(&unit.name))
            .collect();
        if self.plan.restart_policy != PodRestartPolicy::Never || stuck.is_empty() {
            self.retry = None;
            return Ok(());
        }
        let now = Instant::now();
        let (at, backoff) = self.retry.get_or_insert_with(|| {
            let mut backoff = CRASH_BACKOFF;
            (now + backoff.next_pause(), backoff)
        });
        if now >= *at {
            for unit in &stuck {
                manager.queue(UnitOperation::Start, unit).await?;
            }
            *at = now + backoff.next_pause();
        }
        Ok(())
    }

    fn status(
        &mut self,
        states: &[UnitState],
        found: &BTreeMap<String, EngineContainer>,
        said: &[String],
        trouble: Option<&str>,
    ) -> Value {
        let nothing = UnitState::default();
        let setting = Arc::clone(&self.shared.engine.setting);
        let mut seen_ends = Vec::new();
        let mut containers = Vec::new();
        for (index, unit) in self
            .plan
            .units
            .iter()
            .enumerate()
            .filter(|(_, unit)| unit.part != PodPart::Infra)
        {
            let answers = self.asked.get(&unit.name).map(|asked| *asked.answers.lock());
            let answers = answers.unwrap_or(ProbeResults::first(&unit.checks));
            let container = ObservedContainer {
                unit,
                systemd: states.get(index).unwrap_or(&nothing),
                found: found.get(&unit.name),
                // Without its network, which is the first unit, a Pod has no containers.
                said: [said.get(index), said.first()]
                    .into_iter()
                    .flatten()
                    .find(|said| !said.is_empty())
                    .map_or("", |said| said),
                is_ready: answers.is_ready,
                has_started: answers.has_started,
                before: self.ends.get(&unit.name),
            };
            match container.state() {
                ContainerState::Running { .. } => {}
                ContainerState::Ended(end) => seen_ends.push((unit.name.clone(), end)),
                ContainerState::Waiting { .. } => {
                    seen_ends.extend(container.last_end().map(|end| (unit.name.clone(), end)))
                }
            }
            containers.push(container);
        }
        let pod = status::ObservedPod {
            policy: self.plan.restart_policy,
            runtime: setting.engine.runtime,
            infra: found.get(&pod_name(&self.pod)),
            host_address: &setting.host.address,
            host_network: self.plan.host_network,
            trouble,
            missing: &self.findings.missing,
            warnings: &self.findings.warnings,
        };
        let status = status::of(&pod, &containers);
        drop(containers);
        // The engine forgets a container when the next one takes its name; this record is all that remains of it.
        self.ends.extend(seen_ends);
        status
    }

    async fn tell_trouble(&mut self, trouble: &str) {
        let known = std::mem::take(&mut self.known);
        let names = || self.plan.units.iter().map(|unit| &unit.name);
        let states: Vec<UnitState> = names()
            .map(|name| known.states.get(name).cloned().unwrap_or_default())
            .collect();
        let said: Vec<String> = names()
            .map(|name| known.said.get(name).cloned().unwrap_or_default())
            .collect();
        let mut status = self.status(&states, &known.found, &said, Some(trouble));
        if known.found.is_empty() && reconcile::was_made(&self.shared, &self.pod) {
            // The Pod may well be running: an earlier process started it, and this one has not been able to look yet.
            status["phase"] = json!("Unknown");
        }
        self.known = known;
        self.tell(status).await;
    }

    /// Updates the Pod's status in the mirror.
    async fn tell(&self, status: Value) {
        let _order = self.shared.order.lock().await;
        // The Pod may have been replaced or deleted by now: whoever did that has woken this keeper.
        let Some(applied) = self.shared.store.get(&self.pod) else {
            return;
        };
        let told = shown(&applied.resource, &applied.uid(), status).and_then(|shown| {
            self.shared.tell(&[ObservedResource::There(shown)])?;
            Ok(())
        });
        if let Err(error) = told {
            tracing::warn!(pod = %self.pod, error = ErrorChain(&error).to_string(), "cannot update the status of the Pod");
        }
        self.kept.seen.send_if_modified(|seen| {
            let is_first = *seen == KeeperProgress::Nothing;
            if is_first {
                *seen = KeeperProgress::There;
            }
            is_first
        });
    }

    /// Takes the Pod down, and removes it from the mirror. Returns false if a Pod with the same name was applied
    /// meanwhile, which happens to those that an earlier process left behind.
    async fn end(&mut self, manager: &SystemdClient) -> Result<bool, BringError> {
        self.asked.clear();
        self.unrecorded = None;
        reconcile::down(&self.shared, manager, &self.pod).await?;
        self.known = LastObservation::default();
        self.ends.clear();
        if let Err(error) = self.keep_end(None).await {
            tracing::warn!(pod = %self.pod, %error, "cannot remove the stored status of a deleted Pod");
        }
        let _order = self.shared.order.lock().await;
        if self.shared.store.get(&self.pod).is_some() {
            // Whoever applied it has woken this keeper.
            return Ok(false);
        }
        let revision = match self.shared.tell(&[ObservedResource::Gone(self.pod.clone())]) {
            Ok(revision) => revision,
            Err(error) => {
                tracing::warn!(
                    pod = %self.pod,
                    error = ErrorChain(&error).to_string(),
                    "cannot remove the deleted Pod from the mirror"
                );
                self.shared.mirror.revision()
            }
        };
        self.kept.seen.send_replace(KeeperProgress::Gone(revision));
        Ok(true)
    }
}

/// Returns a Pod as readers see it: the applied manifest with its UID and its status.
pub(crate) fn shown(applied: &Resource, uid: &str, status: Value) -> Result<Resource, StoreError> {
    let mut content = applied.content.clone();
    content["metadata"]["uid"] = json!(uid);
    content["status"] = status;
    let shown = Resource::from_content(content, applied.format);
    let mut shown = shown.map_err(|error| StoreError::invalid_because("cannot add the status to the Pod", error))?;
    // The namespace may have been given outside of the document.
    shown.reference = applied.reference.clone();
    Ok(shown)
}
