//! The cgroups, the namespaces and the user of a task's processes.
//!
//! A new process takes them on between `fork` and `exec`, so the first program that sees the task's environment has the
//! task's rights. Rejected: user namespaces for nodes without root, which many distributions switch off.

mod root;
mod users;

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use revoada_supervise::reservation::{Demotion, Tenant};
use revoada_system::helper;
use rustix::process::{Gid, Pid, Signal, Uid, WaitOptions, waitpid};
use rustix::thread::{self, CapabilitySet, CapabilitySets};
use serde::{Deserialize, Serialize};

pub(crate) use self::root::RootMount;
pub(crate) use self::users::{NOBODY, TaskUser};
use crate::system;

/// The start of each variable that `revoada task enter` gives to its command. With it, `LD_PRELOAD` means nothing to
/// the helper.
pub(crate) const ENTER_PREFIX: &str = "TASK_";
/// The exit code of a command that cannot start, as a shell has it.
const CANNOT_START: u8 = 127;

/// The confinement of a task's processes. By default it is that of the node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TaskConfinement {
    /// Its cgroups, which exist.
    pub cgroups: Vec<PathBuf>,
    /// Its user, if that is not the node's.
    pub user: Option<TaskUser>,
    /// Its folder.
    pub folder: PathBuf,
    /// The mounts in its folder, if that is its root. It then has its own processes too, and cannot gain privileges.
    pub root: Option<Vec<RootMount>>,
    /// Its working directory, relative to its folder or as it sees it.
    pub work_dir: PathBuf,
    /// It sees the machine's processes, although it has its own root.
    pub has_host_pids: bool,
    /// The same for the machine's System V IPC.
    pub has_host_ipc: bool,
    /// The capabilities that it keeps as another user than root, as bits.
    pub added_capabilities: u64,
    /// The capabilities that it lacks as root.
    pub dropped_capabilities: u64,
}

impl TaskConfinement {
    /// Starts the first process of a task, in a session of its own. A process does this once.
    pub fn start(&self, command: Command) -> Result<Pid, String> {
        if self.root.is_some() && !self.has_host_pids {
            system::start_pid_namespace().map_err(|error| format!("cannot create a PID namespace: {error}"))?;
        }
        let confinement = self.clone();
        system::spawn(command, Box::new(move || confinement.apply()))
    }

    fn apply(&self) -> Result<(), String> {
        rustix::process::setsid().map_err(|error| format!("cannot start a session: {error}"))?;
        // podman passes the score on to its container, and may leave its monitor in this cgroup.
        Demotion::of(Tenant::Program).apply();
        self.join_cgroups()?;
        match (&self.root, &self.user) {
            (Some(mounts), _) => root::enter(&self.folder, mounts, self.has_host_ipc)?,
            (None, Some(user)) => root::uncover(self.folder.parent().unwrap_or(&self.folder), user)
                .and_then(|()| std::env::set_current_dir(&self.folder))
                .map_err(|error| {
                    format!(
                        "cannot grant access to the task's folder to user {:?}: {error}",
                        user.name
                    )
                })?,
            (None, None) => {}
        }
        self.drop_privileges()
    }

    fn join_cgroups(&self) -> Result<(), String> {
        for group in &self.cgroups {
            match helper::cgroup::join(group) {
                // Only a task with its own root has limits.
                Err(error) if self.root.is_some() => return Err(format!("cannot join the cgroup {group:?}: {error}")),
                _ => {}
            }
        }
        Ok(())
    }

    /// Takes on the user, and only then enters the working directory, which may be a link.
    fn drop_privileges(&self) -> Result<(), String> {
        self.user.as_ref().map_or(Ok(()), |user| self.become_user(user))?;
        std::env::set_current_dir(Path::new(".").join(&self.work_dir))
            .map_err(|error| format!("cannot enter the work_dir {:?}: {error}", self.work_dir))
    }

    /// Lets the task's program have the added capabilities, after the change of the user (capabilities(7), "Ambient").
    fn pass_on_capabilities(&self) -> rustix::io::Result<()> {
        let added = CapabilitySet::from_bits_truncate(self.added_capabilities);
        let sets = CapabilitySets {
            effective: added,
            permitted: added,
            inheritable: added,
        };
        thread::set_capabilities(None, sets)?;
        added
            .iter()
            .try_for_each(|each| thread::configure_capability_in_ambient_set(each, true))
    }

    fn become_user(&self, user: &TaskUser) -> Result<(), String> {
        let adds = self.added_capabilities != 0 && user.uid != 0;
        for dropped in CapabilitySet::from_bits_retain(self.dropped_capabilities & !self.added_capabilities).iter() {
            // An older kernel does not have all of them.
            let _ = thread::remove_capability_from_bounding_set(dropped);
        }
        let (uid, gid) = (Uid::from_raw(user.uid), Gid::from_raw(user.gid));
        // Otherwise it could not open `/dev/stdout`.
        for output in [io::stdout().as_fd(), io::stderr().as_fd()] {
            if rustix::fs::fstat(output).is_ok_and(|found| rustix::fs::FileType::from_raw_mode(found.st_mode).is_fifo())
            {
                let _ = rustix::fs::fchown(output, Some(uid), Some(gid));
            }
        }
        let groups: Vec<Gid> = user.groups.iter().copied().map(Gid::from_raw).collect();
        self.root
            .as_ref()
            .map_or(Ok(()), |_| thread::set_no_new_privs(true))
            .and_then(|()| thread::set_thread_groups(&groups))
            .and_then(|()| thread::set_thread_res_gid(gid, gid, gid))
            .and_then(|()| thread::set_keep_capabilities(adds))
            .and_then(|()| thread::set_thread_res_uid(uid, uid, uid))
            .and_then(|()| if adds { self.pass_on_capabilities() } else { Ok(()) })
            .map_err(|error| format!("cannot become user {:?}: {error}", user.name))
    }

    /// Moves this process into the confinement of a running task, with these of its namespaces.
    fn join(&self, namespaces: &[File]) -> Result<(), String> {
        self.join_cgroups()?;
        for namespace in namespaces {
            thread::move_into_link_name_space(namespace.as_fd(), None)
                .map_err(|error| format!("cannot enter the task's namespaces: {error}"))?;
        }
        let folder = if self.root.is_some() {
            Path::new("/")
        } else {
            &self.folder
        };
        std::env::set_current_dir(folder).map_err(|error| format!("cannot enter the task's folder: {error}"))?;
        self.drop_privileges()
    }

    /// Runs a command beside the running task `pid`, and returns its exit code.
    fn run_beside(self, pid: &str, mut command: Command) -> Result<u8, String> {
        let open = |kind: &str| File::open(format!("/proc/{pid}/ns/{kind}")).map_err(|_| "the task is not running");
        if self.root.is_none() {
            let link = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/mnt")).ok();
            let has_own_mounts = self.user.is_some() && link(pid) != link("self");
            self.join(has_own_mounts.then(|| open("mnt")).transpose()?.as_slice())?;
            helper::signals::reset_signals();
            let error = command.exec();
            return Err(format!("cannot run {:?}: {error}", command.get_program()));
        }
        let namespaces = [open("ipc")?, open("mnt")?];
        thread::move_into_link_name_space(open("pid")?.as_fd(), None)
            .map_err(|error| format!("cannot enter the task's PID namespace: {error}"))?;
        // The keys of a terminal are meant for the command.
        let _signals = helper::signals::receive_signals(&[Signal::INT, Signal::QUIT, Signal::TSTP]);
        let child = system::spawn(command, Box::new(move || self.join(&namespaces)))?;
        let status = waitpid(Some(child), WaitOptions::empty()).ok().flatten();
        let code = status.and_then(|(_, status)| status.exit_status().or(status.terminating_signal().map(|n| 128 + n)));
        Ok(code.and_then(|code| code.try_into().ok()).unwrap_or(CANNOT_START))
    }
}

/// Runs `revoada task enter PID CONFINEMENT PROGRAM ARGUMENTS…`.
pub(crate) fn enter_main(arguments: &[OsString]) -> ExitCode {
    helper::close_inherited();
    let run = || {
        let [pid, confinement, program, arguments @ ..] = arguments else {
            return Err("no command was given".to_owned());
        };
        let confinement: TaskConfinement =
            serde_json::from_slice(confinement.as_encoded_bytes()).map_err(|error| error.to_string())?;
        let env = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.to_str()?.strip_prefix(ENTER_PREFIX)?.to_owned(), value)));
        let mut command = Command::new(program);
        command.args(arguments).env_clear().envs(env);
        confinement.run_beside(&pid.to_string_lossy(), command)
    };
    ExitCode::from(run().unwrap_or_else(|reason| {
        eprintln!("{reason}");
        CANNOT_START
    }))
}

/// Runs `revoada task probe FOLDER`, which succeeds if a program runs as an `exec` task with that folder as its root.
pub(crate) fn probe_main(folder: &Path) -> Result<(), String> {
    let confinement = TaskConfinement {
        user: Some(TaskUser::find(NOBODY)?),
        folder: folder.to_owned(),
        root: Some(Vec::new()),
        ..TaskConfinement::default()
    };
    let mut command = Command::new("/bin/sh");
    command.args(["-c", ":"]).env_clear();
    match waitpid(Some(confinement.start(command)?), WaitOptions::empty()) {
        Ok(Some((_, status))) if status.exit_status() == Some(0) => Ok(()),
        _ => Err("a test run of /bin/sh in a task's root failed".to_owned()),
    }
}
