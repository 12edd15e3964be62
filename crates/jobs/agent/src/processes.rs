//! The drivers `raw_exec` and `exec`, whose tasks are programs of the machine.
//!
//! Both describe the same command. `exec` adds a root, namespaces, a user without rights and limits, which the
//! supervisor applies. Rejected: to run `exec` tasks by a container engine, which the machines that use this driver do
//! not have.

use std::os::fd::AsFd as _;
use std::path::{Component, Path, PathBuf};

use async_trait::async_trait;
use revoada_scheduler::StringMap;
use revoada_system::task;
use rustix::fs::{CWD, FileType, Mode, OFlags};
use rustix::thread::CapabilitySet;
use serde_json::Value;

use crate::cgroups::{self, CgroupLimits};
use crate::confinement::{ENTER_PREFIX, NOBODY, RootMount, TaskConfinement, TaskUser};
use crate::driver::{
    AllocationResources, CommandLine, RunningTask, TaskDriver, TaskLaunch, TaskProgress, TaskSetupError, TaskUsage,
};
use crate::process_table::{self, ProcessRow};
use crate::start_queue::StartPlace;
use crate::task::TaskContext;
use crate::{folders, signals};

/// The search path of a task whose node has none, and of every `exec` task.
pub(crate) const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The variables of the node that a `raw_exec` task gets beside `PATH`.
const INHERITED: [&str; 6] = ["HOME", "USER", "LOGNAME", "LANG", "LC_ALL", "TZ"];

/// A driver whose tasks are processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProcessDriver {
    /// `raw_exec`.
    Raw,
    /// `exec`.
    Isolated,
}

/// Returns the error of a task that no further attempt can start.
fn refusal(message: String) -> TaskSetupError {
    TaskSetupError {
        message,
        is_recoverable: false,
    }
}

/// Returns the name of a task's cgroups. The task's own name may have any characters.
fn cgroup_name(task: &TaskContext) -> String {
    let digest = blake3::hash(task.spec.name.as_bytes()).to_hex();
    format!("revoada-{}-{}", task.of.allocation.id, &digest[..8])
}

/// Returns the bits of the capabilities in a list such as `["net_raw", "CAP_CHOWN"]`.
fn capabilities(names: Option<&Value>) -> Result<u64, String> {
    let mut names = names
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    names.try_fold(0, |bits, name| {
        match name.to_ascii_uppercase().trim_start_matches("CAP_") {
            "ALL" => Ok(rustix::thread::capabilities(None).map_or(0, |own| own.permitted.bits())),
            short => CapabilitySet::from_name(short)
                .map(|one| bits | one.bits())
                .ok_or_else(|| format!("unknown capability {name:?}: use a name such as \"net_raw\"")),
        }
    })
}

impl ProcessDriver {
    fn user(self, task: &TaskContext) -> Result<Option<TaskUser>, String> {
        let name = task.interpolate(&task.spec.user);
        let own = rustix::process::geteuid();
        match self {
            Self::Isolated if name.is_empty() => TaskUser::find(NOBODY).map(Some),
            Self::Isolated => TaskUser::find(&name).map(Some),
            Self::Raw if name.is_empty() => Ok(None),
            Self::Raw => match TaskUser::find(&name)? {
                user if user.uid == own.as_raw() => Ok(None),
                user if own.is_root() => Ok(Some(user)),
                _ => Err(format!(
                    "this node does not run as root, so it cannot run a task as user {name:?}: remove `user`"
                )),
            },
        }
    }

    /// Returns the confinement of a task, without its cgroups. It blocks.
    fn confinement(self, task: &TaskContext) -> Result<TaskConfinement, String> {
        if self == Self::Raw && !task.spec.volume_mounts.is_empty() {
            return Err(
                "raw_exec cannot mount volumes: use the volume's path on the node, or the driver exec".to_owned(),
            );
        }
        let option = |name| task.spec.config.get(name).and_then(Value::as_str).unwrap_or_default();
        // The permission is for the job's text, so no variable may give these values.
        let written = task.of.group.tasks.iter().find(|spec| spec.name == task.spec.name);
        let written = |name| written.and_then(|spec| spec.config.get(name));
        let is_host = |name| written(name).and_then(Value::as_str) == Some("host");
        Ok(TaskConfinement {
            cgroups: Vec::new(),
            work_dir: option("work_dir").into(),
            has_host_pids: is_host("pid_mode"),
            has_host_ipc: is_host("ipc_mode"),
            added_capabilities: capabilities(written("cap_add"))?,
            dropped_capabilities: capabilities(written("cap_drop"))?,
            user: self.user(task)?,
            folder: task.folder.clone(),
            root: (self == Self::Isolated).then(|| mounts(task)).transpose()?,
        })
    }

    fn limits(self, task: &TaskContext) -> Option<CgroupLimits> {
        let resources = &task.spec.resources;
        let reserved = task.of.allocation.reserved.get(&task.spec.name);
        let highest = u64::try_from(resources.memory_max_mb).ok();
        (self == Self::Isolated).then(|| CgroupLimits {
            cpu_mhz: reserved.map_or(resources.cpu_mhz, |reserved| reserved.cpu_mhz),
            memory_mb: highest.map(|mb| mb.max(resources.memory_mb)).filter(|mb| *mb > 0),
        })
    }

    /// Returns the whole environment of a task's processes.
    fn environment(self, task: &TaskContext, user: Option<&TaskUser>) -> StringMap {
        let inherited = INHERITED.iter().filter(|_| self == Self::Raw);
        let mut env: StringMap = inherited
            .filter_map(|name| Some(((*name).to_owned(), std::env::var(name).ok()?)))
            .collect();
        if let Some(user) = user {
            let home = if self == Self::Raw { &user.home } else { "/local" };
            let own = [("USER", user.name.as_str()), ("LOGNAME", &user.name), ("HOME", home)];
            env.extend(own.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
        env.extend(task.env.clone());
        env
    }

    /// Returns the path of a task's program. As in Nomad, a file in `local` or in the task's folder comes before
    /// `PATH`, and is made executable, because a download is not.
    fn program(self, task: &TaskContext, command: &str) -> PathBuf {
        let seen = if self == Self::Raw {
            &task.folder
        } else {
            Path::new("/")
        };
        let path = Path::new(command);
        let candidates = match path.strip_prefix(seen) {
            Ok(inside) => vec![inside.to_owned()],
            Err(_) => vec![Path::new("local").join(path), path.to_owned()],
        };
        let found = candidates
            .iter()
            .find(|file| make_executable(&task.folder, file).is_some());
        found.map_or_else(|| path.to_owned(), |file| seen.join(file))
    }

    /// Describes one start of a task. It blocks.
    fn launch(self, task: &TaskContext) -> Result<TaskLaunch, String> {
        let config = &task.spec.config;
        let command = config
            .get("command")
            .and_then(Value::as_str)
            .filter(|text| !text.is_empty());
        let command = command.ok_or("the task's config has no `command`")?;
        let arguments = config.get("args").and_then(Value::as_array).into_iter().flatten();
        let signal = Some(task.spec.kill_signal.as_str()).filter(|name| !name.is_empty());
        Ok(TaskLaunch {
            run: CommandLine {
                program: self.program(task, command),
                arguments: arguments
                    .map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned))
                    .collect(),
                env: self.environment(task, self.confinement(task)?.user.as_ref()),
                folder: Some(task.folder.clone()),
            },
            stop_signal: signals::parse(signal.unwrap_or("SIGINT"))?.name,
            container: None,
        })
    }
}

/// Makes a regular file below a folder executable. Returns none if there is none, or if the way to it has a link.
fn make_executable(folder: &Path, file: &Path) -> Option<()> {
    let mut parent = folders::open(CWD, folder).ok()?;
    for part in file.parent()?.components() {
        let (Component::Normal(_) | Component::CurDir) = part else {
            return None;
        };
        parent = folders::open(parent.as_fd(), part.as_ref()).ok()?;
    }
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = rustix::fs::openat(parent, file.file_name()?, flags, Mode::empty()).ok()?;
    let found = rustix::fs::fstat(&file).ok()?;
    let is_file = FileType::from_raw_mode(found.st_mode).is_file();
    if is_file && found.st_mode & 0o111 == 0 && found.st_nlink == 1 {
        let _ = rustix::fs::fchmod(file, Mode::from_raw_mode(found.st_mode & 0o777 | 0o555));
    }
    is_file.then_some(())
}

/// Returns the shared folder and the volumes of an `exec` task.
fn mounts(task: &TaskContext) -> Result<Vec<RootMount>, String> {
    let mut mounts = vec![RootMount {
        source: task.of.folder.join("alloc"),
        destination: "/alloc".into(),
        read_only: false,
    }];
    for mount in &task.spec.volume_mounts {
        let request = task.of.group.volumes.get(&mount.volume);
        let request = request.ok_or_else(|| format!("the group has no volume {:?}", mount.volume))?;
        let name = match request.per_alloc {
            true => format!("{}[{}]", request.source, task.of.allocation.index),
            false => request.source.clone(),
        };
        let volume = task.of.settings.volumes.get(&name);
        let volume =
            volume.ok_or_else(|| format!("this node has no host volume {name:?}: add it to `jobs.volumes`"))?;
        mounts.push(RootMount {
            source: volume.path.clone().into(),
            destination: task.interpolate(&mount.destination).into(),
            read_only: mount.read_only || request.read_only || volume.read_only,
        });
    }
    // A mount inside another one comes after it.
    mounts.sort_by_key(|mount| Path::new("/").join(&mount.destination).components().count());
    Ok(mounts)
}

/// Adds up the processes of a task. It blocks.
fn measure(task: &RunningTask) -> Option<TaskUsage> {
    let members = cgroups::processes(&cgroups::existing(&cgroup_name(&task.task)));
    let mut rows: Vec<ProcessRow> = members
        .iter()
        .filter_map(|pid| ProcessRow::read(pid.as_raw_pid()))
        .collect();
    if rows.is_empty() {
        rows = process_table::families(&|row| u32::try_from(row.stamp.pid) == Ok(task.pid));
    }
    let tick_ns = 1_000_000_000 / rustix::param::clock_ticks_per_second().max(1);
    let sum = |field: fn(&ProcessRow) -> u64| rows.iter().map(field).sum::<u64>();
    (!rows.is_empty()).then(|| TaskUsage {
        resident_bytes: sum(|row| row.resident_pages) * rustix::param::page_size() as u64,
        user_ns: sum(|row| row.user_ticks).saturating_mul(tick_ns),
        system_ns: sum(|row| row.system_ticks).saturating_mul(tick_ns),
    })
}

#[async_trait]
impl TaskDriver for ProcessDriver {
    fn has_own_root(&self) -> bool {
        *self == Self::Isolated
    }

    async fn prepare(
        &self,
        task: &TaskContext,
        _: &AllocationResources,
        _: &StartPlace<'_>,
        _: TaskProgress<'_>,
    ) -> Result<TaskLaunch, TaskSetupError> {
        let (driver, task) = (*self, task.clone());
        task::blocking(move || driver.launch(&task).map_err(refusal)).await
    }

    fn confine(&self, task: &TaskContext, progress: TaskProgress<'_>) -> Result<TaskConfinement, String> {
        let mut confinement = self.confinement(task)?;
        let limits = self.limits(task);
        confinement.cgroups = cgroups::create(&cgroup_name(task), limits.is_some());
        if let Some(message) =
            limits.and_then(|limits| cgroups::unenforced(&cgroups::limit(&confinement.cgroups, limits)))
        {
            progress(message);
        }
        Ok(confinement)
    }

    async fn exec(&self, task: &RunningTask, command: &[String], tty: bool) -> Result<CommandLine, String> {
        let (driver, pid, task, command) = (*self, task.pid, task.task.clone(), command.to_vec());
        task::blocking(move || {
            let mut confinement = driver.confinement(&task)?;
            confinement.cgroups = cgroups::existing(&cgroup_name(&task));
            let mut env = driver.environment(&task, confinement.user.as_ref());
            if tty {
                // The container engines set the same.
                env.entry("TERM".to_owned()).or_insert_with(|| "xterm".to_owned());
            }
            let described = serde_json::to_string(&confinement).map_err(|error| error.to_string())?;
            let own = ["task".to_owned(), "enter".to_owned(), pid.to_string(), described];
            Ok(CommandLine {
                program: task.of.settings.program.clone(),
                arguments: own.into_iter().chain(command).collect(),
                env: env
                    .into_iter()
                    .map(|(name, value)| (format!("{ENTER_PREFIX}{name}"), value))
                    .collect(),
                folder: None,
            })
        })
        .await
    }

    async fn usage(&self, task: &RunningTask) -> Option<TaskUsage> {
        let task = task.clone();
        task::blocking(move || measure(&task)).await
    }
}
