//! The files of a task: its folder, artifacts and templates before a start, and the templates again while it runs.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use revoada_net::random::insecure_random_u64;
use revoada_scheduler::{NodeAssignment, QUEUED_EVENT, StringMap, TaskTemplate};
use revoada_system::task;
use tokio::time::{sleep, timeout};

use super::admission;
use super::board::AllocationBoard;
use super::events::event;
use super::task_runner::{StartFailure, TaskRunner};
use crate::clock::{boot_time_ms, unix_time_ns};
use crate::driver::{RunningTask, TaskDriver, TaskLaunch, TaskSetupError};
use crate::folders::write_failure;
use crate::start_queue::{StartPlace, WAITING_FOR_TURN};
use crate::task::TaskContext;
use crate::templates::{self, RenderedTemplates};
use crate::{artifacts, checks, folders, signals};

/// The time limit of a template's `change_script` that has none.
const SCRIPT_TIME_DEFAULT: Duration = Duration::from_secs(5);
/// The time for which a poststop task of a stopped allocation waits for a missing variable.
const POSTSTOP_WAIT_MAX: Duration = Duration::from_secs(5);

/// A task that only lacks its supervisor.
pub(super) struct PreparedTask<'a> {
    /// The task.
    pub task: Arc<TaskContext>,
    /// Its driver.
    pub driver: Arc<dyn TaskDriver>,
    /// Its commands.
    pub launch: TaskLaunch,
    /// The variables from its templates.
    pub template_env: StringMap,
    /// Its place among the node's starts.
    pub place: StartPlace<'a>,
}

impl StartFailure {
    /// Returns a failure after which the restart policy applies.
    pub fn recoverable(kind: &'static str, message: String) -> Self {
        Self {
            kind,
            message,
            is_recoverable: true,
        }
    }

    /// Returns a failure with which the task fails at once.
    pub fn fatal(kind: &'static str, message: String) -> Self {
        Self {
            kind,
            message,
            is_recoverable: false,
        }
    }

    fn of(kind: &'static str) -> impl Fn(TaskSetupError) -> Self {
        move |error| Self {
            kind,
            message: error.message,
            is_recoverable: error.is_recoverable,
        }
    }
}

/// Returns true if templates render the same from both.
fn is_same_for_templates(old: &NodeAssignment, new: &NodeAssignment) -> bool {
    old.variables == new.variables && old.services == new.services
}

/// A task and the driver that runs it.
pub(super) struct DescribedTask {
    /// The task as its driver sees it.
    pub task: Arc<TaskContext>,
    /// The driver that the task names.
    pub driver: Arc<dyn TaskDriver>,
}

impl TaskRunner {
    /// Returns the task as its driver sees it, and that driver.
    pub fn describe(&self, template_env: &StringMap) -> Result<DescribedTask, StartFailure> {
        let (context, spec) = (self.of.context(), self.spec(&self.of.board.borrow()).clone());
        let unknown = || StartFailure::fatal("Driver Failure", format!("this node has no driver {:?}", spec.driver));
        let driver = self.of.agent.driver(&spec.driver).ok_or_else(unknown)?;
        let task = self.of.task_context(&context, &spec, template_env);
        Ok(DescribedTask {
            task: Arc::new(task.map_err(|reason| StartFailure::fatal("Setup Failure", reason))?),
            driver,
        })
    }

    /// Waits until the task may start, and prepares one start. Dropping the future ends that.
    pub async fn prepare(&self) -> Result<PreparedTask<'_>, StartFailure> {
        self.wait_for_delay().await;
        self.wait_until_allowed().await;
        let task = self.describe(&StringMap::new())?.task;
        self.set_up(&task).await?;
        self.check_ports().await?;
        let template_env = self.first_rendering(&task).await?;
        let DescribedTask { task, driver } = self.describe(&template_env)?;
        let progress = |message: String| self.note("Driver", &message);
        let resources = self.of.board.borrow().resources.clone().unwrap_or_default();
        let place = self.of.agent.containers.starts.place(|waits| self.note_queued(waits));
        let launch = driver
            .prepare(&task, &resources, &place, &progress)
            .await
            .map_err(StartFailure::of("Driver Failure"))?;
        while self.wait_until_admitted().now_or_never().is_none() {
            place.give_back();
            self.wait_until_admitted().await;
            place.take_turn().await;
        }
        Ok(PreparedTask {
            task,
            driver,
            launch,
            template_env,
            place,
        })
    }

    /// Records the beginning or the end of a wait for a turn, which counts against no deadline.
    fn note_queued(&self, waits: bool) {
        self.of.change(&mut |board| {
            board.live_mut(&self.name).is_queued = waits;
            if waits {
                board.note(&self.name, event(QUEUED_EVENT, WAITING_FOR_TURN));
            }
        });
    }

    async fn wait_for_delay(&self) {
        let not_before = |board: &AllocationBoard| board.task(&self.name).not_before_ns;
        let (due_ns, decided_ns) = {
            let board = self.of.board.borrow();
            (not_before(&board), board.task(&self.name).state.last_restart_ns)
        };
        // A clock that was set back does not lengthen it.
        let rest = Duration::from_nanos(due_ns.saturating_sub(unix_time_ns().max(decided_ns)));
        if !rest.is_zero() {
            drop(timeout(rest, self.of.until(&|board| not_before(board) != due_ns)).await);
        }
    }

    /// Waits until a prepared task may start.
    async fn wait_until_admitted(&self) {
        // The events of the preparation have come after this one.
        let awaited = self.of.board.borrow().awaited_group.clone();
        awaited.inspect(|message| self.note("Waiting", message));
        self.of.until(&|board| board.progress.is_admitted).await;
        self.wait_until_allowed().await;
    }

    /// Waits until the task is next in the lifecycle, and an exclusive one has a lease with time left.
    async fn wait_until_allowed(&self) {
        let may_start = |board: &AllocationBoard| board.may_prepare(self.spec(board));
        let has_lease =
            |board: &AllocationBoard| !board.context.allocation.exclusive || board.lease.allows_start(boot_time_ms());
        self.of.until(&may_start).await;
        if !self.of.read(&has_lease) {
            self.note(
                "Waiting",
                "Waiting for the leader's lease, because the group is exclusive",
            );
        }
        self.of.until(&|board| may_start(board) && has_lease(board)).await;
    }

    /// Creates what is missing of the task's folder, with its payload and its artifacts.
    async fn set_up(&self, task: &Arc<TaskContext>) -> Result<(), StartFailure> {
        let is_first = self.of.read(&|board| !board.task(&self.name).has_artifacts);
        self.of.change(&mut |board| {
            if board.task(&self.name).recent.since_ns == 0 {
                board.task_mut(&self.name).recent.since_ns = unix_time_ns();
                board.record(&self.name, event("Task Setup", "Building Task Directory"));
            }
        });
        let (runner, own) = (Arc::clone(&self.of), Arc::clone(task));
        let created = task::blocking(move || {
            let failed = |path, error| StartFailure::recoverable("Setup Failure", write_failure(path, &error));
            runner.save_now().map_err(|error| failed(&own.of.runtime, error))?;
            let is_empty = folders::create(&own.of.folder, &[&own.spec.name])
                .and_then(|()| folders::mount_secrets(&own.folder))
                .map_err(|error| failed(&own.folder, error))?;
            if is_first {
                templates::write_payload(&own).map_err(StartFailure::of("Setup Failure"))?;
            }
            Ok(is_empty)
        });
        let has_new_secrets = created.await?;
        if (is_first || has_new_secrets) && !task.spec.artifacts.is_empty() {
            self.note("Downloading Artifacts", "Client is downloading artifacts");
            Box::pin(artifacts::download(task))
                .await
                .map_err(StartFailure::of("Failed Artifact Download"))?;
        }
        self.of
            .change(&mut |board| (board.has_folder, board.task_mut(&self.name).has_artifacts) = (true, true));
        Ok(())
    }

    /// Checks that no other program holds a port of the allocation, until one of its own tasks may.
    async fn check_ports(&self) -> Result<(), StartFailure> {
        let (context, has_ports) = (self.of.context(), || self.of.read(&|board| board.progress.has_ports));
        if !has_ports()
            && !context.allocation.ports.is_empty()
            && let Some(reason) = task::blocking(move || admission::taken_port(&context)).await
            && !has_ports()
        {
            return Err(StartFailure::recoverable("Driver Failure", reason));
        }
        self.of.change(&mut |board| board.progress.has_ports = true);
        Ok(())
    }

    /// Renders the templates once the assignment has other values than `last`.
    async fn render_next(
        &self,
        task: &Arc<TaskContext>,
        last: &mut Option<Arc<NodeAssignment>>,
    ) -> Result<RenderedTemplates, TaskSetupError> {
        let mut assignments = self.of.agent.assignment.subscribe();
        let is_new = |new: &Arc<NodeAssignment>| last.as_ref().is_none_or(|old| !is_same_for_templates(old, new));
        drop(assignments.wait_for(is_new).await);
        let (task, assignment) = (Arc::clone(task), Arc::clone(&assignments.borrow()));
        *last = Some(Arc::clone(&assignment));
        let assignment = self.of.before_purge.lock().clone().unwrap_or(assignment);
        let mut history = templates::TemplateHistory {
            digests: self.of.board.borrow().live[&self.name].template_digests.clone(),
            has_run: self.of.read(&|board| board.task(&self.name).started_run > 0),
        };
        let rendering = task::blocking(move || {
            let rendered = templates::render(&task, &assignment, &mut history);
            (rendered, history.digests)
        });
        let (rendered, digests) = rendering.await;
        self.of
            .change(&mut |board| board.live_mut(&self.name).template_digests.clone_from(&digests));
        rendered
    }

    /// Waits until the templates can be rendered, and returns their variables.
    async fn first_rendering(&self, task: &Arc<TaskContext>) -> Result<StringMap, StartFailure> {
        self.of
            .change(&mut |board| board.live_mut(&self.name).template_digests.clear());
        let (mut last, mut is_missing) = (None, false);
        // A purged job gets no new variables, and the next allocation waits for the end of this one.
        let mut given_up = pin!(async {
            self.of
                .until(&|board| board.progress.ending.is_some() && board.is_assigned.is_some())
                .await;
            sleep(POSTSTOP_WAIT_MAX).await;
        });
        while !task.spec.templates.is_empty() {
            let rendered = tokio::select! {
                biased;
                rendered = self.render_next(task, &mut last) => rendered.map_err(StartFailure::of("Template"))?,
                () = &mut given_up, if is_missing => {
                    let reason = "Template failed: its values are missing, and its job is stopped or purged";
                    return Err(StartFailure::fatal("Template", reason.to_owned()));
                }
            };
            match rendered {
                RenderedTemplates::Written { env, .. } => return Ok(env),
                RenderedTemplates::Missing(names) => self.note_missing(&names),
            }
            is_missing = true;
        }
        Ok(StringMap::new())
    }

    /// Keeps the templates of a running task current, and acts on their changes. One that cannot be rendered any more
    /// keeps its file, and the task runs on. It never returns.
    pub async fn keep_templates(&self, running: &RunningTask) {
        let described = self.describe(&StringMap::new()).ok().map(|described| described.task);
        let Some(task) = described.filter(|task| !task.spec.templates.is_empty()) else {
            return pending().await;
        };
        self.of.until(&|board| board.is_assigned.is_some()).await;
        let mut last = None;
        loop {
            match self.render_next(&task, &mut last).await {
                _ if self.of.read(&|board| board.progress.ending.is_some()) => return pending().await,
                Ok(RenderedTemplates::Written { changed, .. }) => {
                    let is_overdue = self
                        .of
                        .read(&|board| !board.task(&self.name).changed_templates.is_empty());
                    // The next agent finds the files unchanged, so it has to learn from the store what is left to do.
                    self.of
                        .change(&mut |board| board.task_mut(&self.name).changed_templates.extend(&changed));
                    let changed = self.of.board.borrow().task(&self.name).changed_templates.clone();
                    let changed = changed.iter().filter_map(|index| task.spec.templates.get(*index));
                    let acting: Vec<&TaskTemplate> = changed.filter(|each| each.change_mode != "noop").collect();
                    self.act_on(&acting, is_overdue, running).await;
                    self.of
                        .change(&mut |board| board.task_mut(&self.name).changed_templates.clear());
                }
                Ok(RenderedTemplates::Missing(names)) => self.note_missing(&names),
                Err(error) => self.note("Template", &error.message),
            }
        }
    }

    /// Adds the event of a task whose templates need values that do not exist yet.
    fn note_missing(&self, names: &[String]) {
        self.note("Template", &format!("Waiting for {}", names.join(", ")));
    }

    async fn act_on(&self, changed: &[&TaskTemplate], is_overdue: bool, running: &RunningTask) {
        let Some(splay) = changed.iter().map(|each| each.splay).max() else {
            return;
        };
        if !is_overdue {
            sleep(Duration::from_nanos(insecure_random_u64() % splay.max(1))).await;
        }
        let with_mode = |mode: &'static str| changed.iter().filter(move |each| each.change_mode == mode);
        if changed
            .iter()
            .any(|each| !matches!(each.change_mode.as_str(), "signal" | "script"))
        {
            let reason = "Template with change_mode restart re-rendered";
            return self
                .of
                .change(&mut |board| _ = board.ask_restart(&self.name, reason, false));
        }
        let names: std::collections::BTreeSet<_> = with_mode("signal").map(|each| &each.change_signal).collect();
        for name in names {
            let mut sent = signals::parse(name).map(|signal| signal.name);
            self.of.change(&mut |board| {
                let ask = |name: String| {
                    board
                        .ask_signal(&self.name, &name, ": Template re-rendered")
                        .map(|()| name)
                };
                sent = sent.clone().and_then(ask);
            });
            if let Err(reason) = sent {
                self.note("Template", &format!("Template failed to send its signal: {reason}"));
            }
        }
        for script in with_mode("script").filter_map(|each| each.change_script.as_ref()) {
            let words = [&script.command].into_iter().chain(&script.args);
            let command: Vec<String> = words.map(|word| running.task.interpolate(word)).collect();
            let limit = Some(Duration::from_nanos(script.timeout)).filter(|limit| !limit.is_zero());
            let result = Box::pin(checks::run_script(
                running,
                &command,
                limit.unwrap_or(SCRIPT_TIME_DEFAULT),
            ))
            .await;
            let outcome = match &result {
                Ok(exit) => format!("ran script {:?} on change. Exit code: {}", script.command, exit.code),
                Err(reason) => format!("failed to run script {:?} on change: {reason}", script.command),
            };
            let has_worked = result.is_ok_and(|exit| exit.code == 0);
            let kind = if has_worked {
                "Task hook message"
            } else {
                "Task hook failed"
            };
            let mut event = event(kind, &format!("Template {outcome}"));
            event.fails_task = !has_worked && script.fail_on_error;
            self.record(&event);
        }
    }
}
