//! Machines on which a kubelet can run, each with its own network, files and power switch; `machine.sh` says how.
//!
//! They run the host's programs and have no init system.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::{BackgroundProcess, Wire, WireLayout, child_of, missing, output_of, wait_until};

/// The script has the bridge's address too.
const LAYOUT: WireLayout = WireLayout {
    first: Ipv4Addr::new(10, 99, 0, 10),
    bridge: Some(KubeletMachines::GATEWAY),
    card: "eth0",
};
/// The controllers of cgroup v1 that containers are confined by here.
const CONTROLLERS: [&str; 4] = ["cpu", "memory", "pids", "systemd"];
const START_LIMIT: Duration = Duration::from_secs(60);

/// Machines `m0` and on, at `10.99.0.10` and on. They are removed when this is dropped.
pub struct KubeletMachines {
    /// The processes that hold each machine that is on, and its container runtime, from outside.
    running: BTreeMap<usize, Vec<BackgroundProcess>>,
    count: usize,
    wire: Wire,
    folder: TempDir,
}

impl KubeletMachines {
    /// The address of the wire, which is the machines' router and DNS server. It leads nowhere.
    pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 1);
    /// The settings that a kubelet needs on such a machine.
    pub const KUBELET_DROP_IN: &str = include_str!("kubelet.conf");

    /// Returns the missing requirement for such machines, if there is one.
    pub fn missing() -> Option<String> {
        missing(&["ip", "unshare", "nsenter", "setsid"], &["unshare", "-mpiuCn", "true"]).or_else(|| {
            let is_mounted = |name: &str| Path::new("/sys/fs/cgroup").join(name).join("cgroup.procs").exists();
            let controller = CONTROLLERS.into_iter().find(|name| !is_mounted(name))?;
            Some(format!("it needs the controller {controller} of cgroup v1"))
        })
    }

    /// The address of a machine.
    pub fn address(machine: usize) -> IpAddr {
        LAYOUT.address(machine).into()
    }

    /// Boots so many, without a container runtime. They look for programs in `search_path` first.
    pub fn boot(search_path: impl AsRef<OsStr>, count: usize) -> Result<Self> {
        // The path of a socket must be short.
        let folder = tempfile::Builder::new().prefix("k").tempdir_in("/tmp")?;
        let files = [
            ("machine.sh", include_bytes!("machine.sh").as_slice()),
            ("containerd.toml", include_bytes!("containerd.toml")),
            ("path", search_path.as_ref().as_bytes()),
        ];
        for (name, content) in files {
            fs::write(folder.path().join(name), content).with_context(|| format!("cannot write {name}"))?;
        }
        let wire = Wire::with(LAYOUT)?;
        output_of(wire.command("sysctl").args(["-qw", "net.ipv4.ip_forward=1"]))?;
        let mut machines = Self {
            running: BTreeMap::new(),
            count,
            wire,
            folder,
        };
        (0..count).try_for_each(|machine| machines.power_on(machine))?;
        Ok(machines)
    }

    /// The wire between them.
    pub fn wire(&self) -> &Wire {
        &self.wire
    }

    /// A folder that the host and all machines see at the same path.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Boots a machine that is off from the files that it has.
    pub fn power_on(&mut self, machine: usize) -> Result<()> {
        let (own, log) = (
            self.folder().join(name(machine)),
            self.folder().join(format!("boot-{machine}.log")),
        );
        let mut command = self.wire.attach(machine)?.command("setsid");
        // The machine ends with this input, so it does not outlive a test that is killed.
        command.args(self.script("boot", machine)).stdin(Stdio::piped());
        let mut process = start_with_log(&mut command, &log)?;
        let has_booted = wait_until("a machine has booted", START_LIMIT, || {
            let has_booted = fs::remove_file(own.join("booted")).is_ok();
            (has_booted || process.has_ended()).then_some(has_booted)
        });
        let pid = process.pid();
        self.running.insert(machine, vec![process]);
        ensure!(
            has_booted.unwrap_or(false),
            "a machine failed to boot: {}",
            fs::read_to_string(log)?
        );
        Ok(fs::write(own.join("pid1"), child_of(pid)?.to_string())?)
    }

    /// Starts containerd on a machine, and waits until it answers.
    pub fn start_runtime(&mut self, machine: usize) -> Result<()> {
        let mut command = self.command(machine, &["containerd", "--config"]);
        command.arg(self.folder().join("containerd.toml"));
        let runtime = start_with_log(&mut command, &self.runtime_log(machine))?;
        self.running
            .get_mut(&machine)
            .context("the machine is off")?
            .push(runtime);
        wait_until("containerd answers", START_LIMIT, || {
            self.does(machine, &["ctr", "version"])
        })
        .map(drop)
    }

    /// The log of a machine's containerd.
    pub fn runtime_log(&self, machine: usize) -> PathBuf {
        self.folder().join(format!("containerd-{machine}.log"))
    }

    /// Gives the runtime of every machine the images in an archive.
    pub fn import_images(&self, archive: &Path) -> Result<()> {
        let import = ["ctr", "-n", "k8s.io", "images", "import"];
        (0..self.count).try_for_each(|machine| output_of(self.command(machine, &import).arg(archive)).map(drop))
    }

    /// Kills all processes of a machine at once, and takes it off the wire. Its files stay.
    pub fn power_off(&mut self, machine: usize) -> Result<()> {
        if self.running.remove(&machine).is_none() {
            return Ok(());
        }
        self.run_script("off", machine)?;
        self.wire.detach(machine)
    }

    /// Returns the words that start a program on a machine, in its control groups and without the host's environment.
    pub fn launcher(&self, machine: usize) -> Vec<String> {
        self.script("in", machine)
    }

    /// Returns a command that runs on a machine, without input.
    pub fn command(&self, machine: usize, words: &[&str]) -> Command {
        let mut command = command_of(&self.launcher(machine));
        command.args(words).stdin(Stdio::null());
        command
    }

    /// Runs a command on a machine that has to succeed, and returns its stdout.
    pub fn does(&self, machine: usize, words: &[&str]) -> Result<String> {
        output_of(&mut self.command(machine, words))
    }

    fn script(&self, verb: &str, machine: usize) -> Vec<String> {
        let script = self.folder().join("machine.sh").display().to_string();
        vec!["bash".to_owned(), script, verb.to_owned(), name(machine)]
    }

    fn run_script(&self, verb: &str, machine: usize) -> Result<()> {
        output_of(&mut command_of(&self.script(verb, machine))).map(drop)
    }
}

impl Drop for KubeletMachines {
    fn drop(&mut self) {
        for machine in 0..self.count {
            if let Err(error) = self.power_off(machine).and(self.run_script("rm", machine)) {
                eprintln!("warning: {error:#}");
            }
        }
    }
}

fn name(machine: usize) -> String {
    format!("m{machine}")
}

fn command_of(words: &[String]) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    command
}

fn start_with_log(command: &mut Command, log: &Path) -> Result<BackgroundProcess> {
    let log = File::options().create(true).append(true).open(log)?;
    BackgroundProcess::start(command.stdout(log.try_clone()?).stderr(log))
}
