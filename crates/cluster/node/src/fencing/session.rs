//! The session of this node: it arms itself when its work asks for that, and renews its lease.
//!
//! Four loops run side by side, so that no slow API delays a renewal: one asks for work, one keeps the session, one keeps
//! the guard running, and one notifies the leader that the guard has a lease.

use std::mem::discriminant;
use std::time::Duration;

use futures::future::BoxFuture;
use revoada_attest::NodeId;
use revoada_core::fencing::{BootTime, FenceLease, FenceTiming, GuardReport, GuardState};
use revoada_core::limits;
use revoada_mesh::runtime::{Instant as _, InstantOf, PeriodicTimer, Runtime, elapsed};

use super::message::{FenceAnswer, FenceRequest};
use super::note::{self, FenceNote};
use super::{FENCE, FencedWork, Fencing, MachineGuard};

/// Number of leases for which a node stays fenced without work that asks for it. That is longer than an assigned Pod needs
/// to arrive.
const KEPT: u32 = 6;
/// Number of renewals for which a guard may be missing, as after a crash, before the leader learns of it.
const GUARD_MISSED: u32 = 3;
/// Interval at which the guard is checked. The watchdog's timeout does not grow with the lease, so neither does this.
const GUARD_CHECK: Duration = Duration::from_millis(250);

/// The demand of a node's work for a session.
#[derive(Clone, Copy)]
pub(super) struct SessionDemand {
    /// Work needs a session.
    pub is_wanted: bool,
    /// The leader has the session, and no work has asked for it for a while.
    pub is_unused: bool,
}

/// This node as a machine with work.
pub(super) struct OwnFence<R: Runtime> {
    /// The contents of the file; none if the node is not fenced.
    note: Option<FenceNote>,
    /// The guard has to run.
    needs_guard: bool,
    /// The session of which the guard has a lease.
    guarded: Option<u64>,
    /// The session of which the leader knows that.
    started: Option<u64>,
    state: FencedState,
    /// Work of this node asks to be fenced, as far as is known.
    is_wanted: bool,
    /// Time since which no work has asked for that. None if any does, or if the answer is not known.
    unwanted_since: Option<InstantOf<R>>,
    /// Time since which there is no guard.
    unguarded_since: Option<InstantOf<R>>,
    /// The session of which the leader knows that.
    unguarded: Option<u64>,
}

/// The result of the last check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FencedState {
    /// It is not fenced, and may run any work that does not ask for it.
    Free,
    /// It is about to be fenced, or cannot be, for this reason.
    Waits(String),
    /// It is fenced.
    Fenced,
}

/// The next step of a session.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SessionStep {
    /// Nothing: the node is not fenced, and need not be.
    Rest,
    /// Ask for a new session.
    Arm { ended: Option<u64>, is_empty: bool },
    /// Renew the lease.
    Renew { session: u64 },
    /// Wait until the guard has killed everything.
    Wait,
    /// Ask to be released.
    Leave { session: u64 },
}

/// Decides the next step.
pub(super) fn next_step(
    note: Option<&FenceNote>,
    boot: &str,
    report: &GuardReport,
    SessionDemand { is_wanted, is_unused }: SessionDemand,
) -> SessionStep {
    // Work may run that no guard stops yet.
    let first = SessionStep::Arm {
        ended: report.ended(),
        is_empty: false,
    };
    let Some(note) = note else {
        return if is_wanted { first } else { SessionStep::Rest };
    };
    let Some(session) = note.session else { return first };
    if note.boot != boot {
        return SessionStep::Arm {
            ended: Some(session),
            is_empty: true,
        };
    }
    match report.state {
        GuardState::Closed if report.session >= Some(session) => SessionStep::Arm {
            ended: report.session,
            is_empty: true,
        },
        GuardState::Killing => SessionStep::Wait,
        _ if note.is_leaving || is_unused => SessionStep::Leave { session },
        _ => SessionStep::Renew { session },
    }
}

impl<R: Runtime> OwnFence<R> {
    /// Starts with the note of an earlier process of this node.
    pub fn new(note: Option<FenceNote>) -> Self {
        Self {
            state: match note {
                None => FencedState::Free,
                Some(_) => FencedState::Waits("the leader has not renewed its lease yet".to_owned()),
            },
            // It is known once the work has been asked.
            is_wanted: note.is_some(),
            note,
            needs_guard: false,
            guarded: None,
            started: None,
            unwanted_since: None,
            unguarded_since: None,
            unguarded: None,
        }
    }

    fn want(&mut self) {
        (self.is_wanted, self.unwanted_since) = (true, None);
    }
}

impl<R: Runtime> Fencing<R> {
    /// Returns the state of this node's fence.
    pub fn state(&self) -> FencedState {
        self.own.lock().state.clone()
    }

    /// Checks that this machine may start what runs its work. After a session, that work may run elsewhere by now.
    pub fn check_may_start(&self) -> Result<(), String> {
        let own = self.own.lock();
        match &own.state {
            FencedState::Waits(why) if own.note.as_ref().is_some_and(|note| note.session.is_some()) => {
                Err(format!("its Pods may run elsewhere by now: {why}"))
            }
            _ => Ok(()),
        }
    }

    /// Returns true if the work of this node could start nowhere else.
    fn is_alone(&self) -> bool {
        self.options.consensus.read(|state| {
            let mut members = state.roles().members();
            members.next().is_some_and(|record| record.id == self.options.me) && members.next().is_none()
        })
    }

    /// Asks regularly if any work of this node has to be fenced.
    pub(super) async fn ask_for_work(&self, work: &dyn FencedWork) {
        let mut ticks = PeriodicTimer::<R>::every(self.options.timing.hold);
        loop {
            ticks.tick().await;
            let asked = match self.is_alone() {
                true => Ok(false),
                false => work.is_wanted().await,
            };
            let mut own = self.own.lock();
            match asked {
                Ok(true) => own.want(),
                Ok(false) => {
                    own.unwanted_since.get_or_insert_with(InstantOf::<R>::now);
                }
                Err(why) => {
                    tracing::debug!(why, "cannot determine which workloads need fencing");
                    own.unwanted_since = None;
                }
            }
        }
    }

    /// Fences this node before it gets work that asks for that. It stays fenced for a while even if no work arrives. The
    /// error is the reason why it is not fenced in time.
    pub async fn fence(&self) -> Result<(), String> {
        if self.work.get().is_none() {
            return Err("this node runs no workloads that can be fenced".to_owned());
        }
        if self.is_alone() {
            return Ok(());
        }
        self.own.lock().want();
        let since = InstantOf::<R>::now();
        loop {
            let why = match self.state() {
                FencedState::Fenced => return Ok(()),
                FencedState::Free => "it has just enabled self-fencing".to_owned(),
                FencedState::Waits(why) => why,
            };
            if elapsed::<R>(since) >= limits::FENCED_WITHIN {
                return Err(why);
            }
            R::sleep(self.options.timing.look).await;
        }
    }

    /// Fences any node of the cluster before it gets work, as [`Fencing::fence`] does.
    ///
    /// Boxed, because only then does the compiler see that the future is `Send` for any runtime.
    pub fn fence_node(&self, node: NodeId) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            if node == self.options.me {
                return self.fence().await;
            }
            let limit = limits::FENCED_WITHIN + Duration::from_secs(1);
            self.ask_node(node, &FenceRequest::Want, limit).await.map(drop)
        })
    }

    /// Renews the lease of this node's session, and starts a new one when that is over.
    pub(super) async fn keep_session(&self, guard: &dyn MachineGuard) {
        loop {
            let state = self.poll_once(guard).await.unwrap_or_else(FencedState::Waits);
            let is_settled = state == FencedState::Fenced;
            {
                let mut own = self.own.lock();
                // The reason to wait changes often, and `status` has it.
                if discriminant(&own.state) != discriminant(&state) {
                    tracing::info!(?state, "the fencing of this machine has changed");
                }
                own.state = state;
            }
            R::sleep(self.pause(is_settled)).await;
        }
    }

    /// Replaces a crashed or hung guard before the watchdog resets the machine, however long a renewal takes.
    pub(super) async fn keep_guard(&self, guard: &dyn MachineGuard) {
        loop {
            R::sleep(GUARD_CHECK).await;
            let needs_guard = self.own.lock().needs_guard;
            if needs_guard {
                // `keep_session` reports a failure.
                drop(guard.report().await);
            }
        }
    }

    /// Returns the time until the next check. It is short while the node is not fenced yet, because a caller waits for that.
    fn pause(&self, is_settled: bool) -> Duration {
        let renew = self.options.timing.renew;
        if is_settled { renew } else { renew / 5 }
    }

    async fn poll_once(&self, guard: &dyn MachineGuard) -> Result<FencedState, String> {
        let (note, wants) = {
            let own = self.own.lock();
            let kept = self.options.timing.hold * KEPT;
            let is_known = own.started.is_some() && own.started == own.note.as_ref().and_then(|note| note.session);
            let is_unused = own.unwanted_since.is_some_and(|since| elapsed::<R>(since) >= kept);
            (
                own.note.clone(),
                SessionDemand {
                    is_wanted: own.is_wanted,
                    is_unused: is_known && is_unused,
                },
            )
        };
        if note.is_none() && !wants.is_wanted {
            return Ok(FencedState::Free);
        }
        self.own.lock().needs_guard = true;
        let report = match guard.report().await {
            Ok(report) => report,
            Err(why) => {
                if let Some(session) = note
                    .filter(|note| note.boot == guard.boot())
                    .and_then(|note| note.session)
                {
                    self.miss_guard(guard, session).await?;
                }
                return Err(why);
            }
        };
        {
            let mut own = self.own.lock();
            (own.unguarded_since, own.unguarded) = (None, None);
        }
        match next_step(note.as_ref(), guard.boot(), &report, wants) {
            SessionStep::Rest => Ok(FencedState::Free),
            SessionStep::Wait => Err(killing(&report)),
            SessionStep::Arm { ended, is_empty } => {
                if note.is_none() {
                    // If the answer is lost, the next process knows that there may be a session.
                    self.remember(guard, None, false).await?;
                }
                let (node, sent) = (self.options.me, guard.now());
                let lease = self.ask(FenceRequest::Arm { node, ended, is_empty }).await?;
                if let FenceAnswer::Lease { session, hold_ms } = lease {
                    self.remember(guard, Some(session), false).await?;
                    grant(guard, session, (sent, hold_ms))?;
                }
                Err("the guard is starting a new session".to_owned())
            }
            SessionStep::Renew { session } => self.keep_lease(guard, session, &report).await,
            SessionStep::Leave { session } => {
                if let Err(why) = self.remember(guard, Some(session), true).await {
                    // Without a renewal the guard would stop all work of the machine, and a renewal needs no disk.
                    tracing::debug!(why, "this machine stays fenced until it can write its session file");
                    return self.keep_lease(guard, session, &report).await;
                }
                let node = self.options.me;
                self.ask(FenceRequest::Release { node, session }).await?;
                // The leader has forgotten the session, so nobody starts this work elsewhere.
                self.own.lock().needs_guard = false;
                guard.stop().await;
                self.forget().await?;
                Ok(FencedState::Free)
            }
        }
    }

    /// Renews the lease while there is no guard: the work runs on, so nobody may start it elsewhere. If that lasts, the leader
    /// learns of it, and starts nothing elsewhere even if the machine is lost.
    async fn miss_guard(&self, guard: &dyn MachineGuard, session: u64) -> Result<(), String> {
        let missing = elapsed::<R>(*self.own.lock().unguarded_since.get_or_insert_with(InstantOf::<R>::now));
        if missing < self.options.timing.renew * GUARD_MISSED {
            return self.renew_lease(guard, session).await;
        }
        if self.own.lock().unguarded != Some(session) {
            let node = self.options.me;
            let answer = self.ask(FenceRequest::LoseGuard { node, session }).await;
            let mut own = self.own.lock();
            // The leader may have committed it even if its answer is lost, so it has to learn of the next guard.
            (own.guarded, own.started) = (None, None);
            answer?;
            own.unguarded = Some(session);
        }
        self.renew_lease(guard, session).await
    }

    async fn keep_lease(
        &self,
        guard: &dyn MachineGuard,
        session: u64,
        report: &GuardReport,
    ) -> Result<FencedState, String> {
        let renewed = self.renew_lease(guard, session).await;
        if report.session < Some(session) {
            if renewed.is_err() {
                // A guard without a lease of this session would never end it, so it gets one that is over.
                let hold_ms = self.options.timing.hold_ms();
                grant(guard, session, (BootTime::since_boot(Duration::ZERO), hold_ms))?;
            }
            return Err("the guard is starting a session".to_owned());
        }
        if report.state != GuardState::Open {
            renewed?;
            return Err("the guard has not resumed workloads yet".to_owned());
        }
        // Without an answer, the last lease lasts until the guard stops the work.
        let mut own = self.own.lock();
        own.guarded = Some(session);
        match own.started == Some(session) {
            true => Ok(FencedState::Fenced),
            false => Err("the leader has not confirmed this machine's session yet".to_owned()),
        }
    }

    async fn renew_lease(&self, guard: &dyn MachineGuard, session: u64) -> Result<(), String> {
        let (node, sent) = (self.options.me, guard.now());
        match self.ask(FenceRequest::Renew { node, session }).await? {
            FenceAnswer::Lease { hold_ms, .. } => grant(guard, session, (sent, hold_ms)),
            other => Err(format!("the leader answered with {other:?}")),
        }
    }

    /// Notifies the leader that the guard has a lease of a new session.
    pub(super) async fn start_sessions(&self) {
        loop {
            R::sleep(self.pause(false)).await;
            let session = {
                let own = self.own.lock();
                own.guarded.filter(|session| own.started != Some(*session))
            };
            let Some(session) = session else { continue };
            let node = self.options.me;
            match self.ask(FenceRequest::Start { node, session }).await {
                Ok(_) => self.own.lock().started = Some(session),
                Err(why) => tracing::debug!(why, "the leader has not confirmed this machine's session yet"),
            }
        }
    }

    /// Sends the leader a request, and returns its refusal as an error.
    async fn ask(&self, request: FenceRequest) -> Result<FenceAnswer, String> {
        if self.leading_term().is_some() {
            return self.answer(Ok(request)).await.granted();
        }
        let limit = match request {
            FenceRequest::Renew { .. } => self.options.timing.renew * 2,
            _ => self.options.timing.stop,
        };
        match self.options.consensus.leader() {
            Some(leader) => self.ask_node(leader, &request, limit).await,
            None => Err("there is no leader".to_owned()),
        }
    }

    async fn ask_node(&self, node: NodeId, request: &FenceRequest, limit: Duration) -> Result<FenceAnswer, String> {
        let body = serde_json::to_vec(request).map_err(|error| error.to_string())?;
        let answer = self.options.consensus.ask(node, FENCE, body.into(), limit).await;
        let answer: FenceAnswer = serde_json::from_slice(&answer.map_err(|error| error.to_string())?)
            .map_err(|error| format!("the response cannot be read: {error}"))?;
        answer.granted()
    }

    /// Notes the session durably, and then in memory.
    async fn remember(&self, guard: &dyn MachineGuard, session: Option<u64>, is_leaving: bool) -> Result<(), String> {
        let note = FenceNote {
            boot: guard.boot().to_owned(),
            session,
            is_leaving,
        };
        if self.own.lock().note.as_ref() == Some(&note) {
            return Ok(());
        }
        self.write(Some(note.clone())).await?;
        self.own.lock().note = Some(note);
        Ok(())
    }

    /// Forgets the session of a node that was released.
    async fn forget(&self) -> Result<(), String> {
        self.write(None).await?;
        let mut own = self.own.lock();
        (own.note, own.guarded, own.started) = (None, None, None);
        // Work may have asked meanwhile.
        own.is_wanted = own.unwanted_since.is_none();
        Ok(())
    }

    async fn write(&self, note: Option<FenceNote>) -> Result<(), String> {
        let (files, path) = (self.options.files.clone(), self.options.note.clone());
        let shown = path.display().to_string();
        let written = R::blocking(move || note::write(&*files, &path, note.as_ref())).await;
        written
            .flatten()
            .map_err(|error| format!("cannot write {shown}: {error}"))
    }
}

/// Describes a guard that kills the work of the last session.
fn killing(report: &GuardReport) -> String {
    let left = report
        .left
        .map(|left| format!(": {left} processes or volumes are left"));
    let problem = report.problem.as_ref().map(|problem| format!(" ({problem})"));
    let (left, problem) = (left.unwrap_or_default(), problem.unwrap_or_default());
    format!("the guard is stopping the previous session's workloads{left}{problem}")
}

fn grant(guard: &dyn MachineGuard, session: u64, (sent, hold_ms): (BootTime, u64)) -> Result<(), String> {
    let timing = FenceTiming::with_hold(Duration::from_millis(hold_ms));
    let granted = guard.grant(&FenceLease { session, sent, timing });
    granted.map_err(|error| format!("cannot give the guard its lease: {error}"))
}
