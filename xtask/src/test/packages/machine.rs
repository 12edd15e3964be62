//! Machines with a bare Debian, each with its own systemd and network card, on one wire.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::cargo;
use crate::test::tools;

/// The release of Debian that the machines have.
const RELEASE: &str = "bookworm";
/// Time limit for a machine to boot, and to switch off.
const BOOT_LIMIT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);

/// Returns what this machine lacks for others inside it; none if it has all.
pub fn reason_not_to_boot() -> Option<String> {
    if !tools::is_root() {
        return Some("needs root".to_owned());
    }
    let needs = ["debootstrap", "ip", "nsenter", "unshare", "setpriv"];
    let missing = needs.into_iter().find(|program| !tools::is_there(program));
    let missing = missing.map(|program| format!("needs {program}"));
    // Its packages come from a mirror.
    missing.or_else(|| debian().err().map(|error| format!("{error:#}")))
}

/// The folder of a Debian with nothing but its essential packages and systemd; made once, which takes a few minutes.
fn debian() -> Result<PathBuf> {
    let cache = cargo::cache()?;
    let folder = cache.join(format!("debian-{RELEASE}"));
    if folder.is_dir() {
        return Ok(folder);
    }
    fs::create_dir_all(&cache).with_context(|| format!("cannot create {}", cache.display()))?;
    let unfinished = cache.join(format!("debian-{}", std::process::id()));
    eprintln!("bootstrapping Debian in {}", folder.display());
    let output = Command::new("debootstrap")
        .args(["--variant=minbase", "--include=systemd-sysv", RELEASE])
        .arg(&unfinished)
        .output()
        .context("cannot start debootstrap")?;
    if !output.status.success() {
        let _ = fs::remove_dir_all(&unfinished);
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        bail!("debootstrap failed: {}", printed.lines().last().unwrap_or_default());
    }
    fs::rename(&unfinished, &folder).with_context(|| format!("cannot create {}", folder.display()))?;
    Ok(folder)
}

/// Two network namespaces with one wire between them, removed when this is dropped.
pub struct Wire {
    networks: [String; 2],
}

impl Wire {
    /// The address of a machine on the wire, by its number.
    pub fn address(machine: usize) -> String {
        format!("10.98.0.{}", machine + 1)
    }

    /// Makes both.
    pub fn new() -> Result<Self> {
        let wire = Self {
            networks: [0, 1].map(|number| format!("rv{}-{number}", std::process::id())),
        };
        let [one, two] = &wire.networks;
        for network in &wire.networks {
            ip(&["netns", "add", network])?;
        }
        ip(&[
            "link", "add", "eth0", "netns", one, "type", "veth", "peer", "name", "eth0", "netns", two,
        ])?;
        for (number, network) in wire.networks.iter().enumerate() {
            let address = format!("{}/24", Self::address(number));
            ip(&["-n", network, "address", "add", &address, "dev", "eth0"])?;
            for card in ["lo", "eth0"] {
                ip(&["-n", network, "link", "set", card, "up"])?;
            }
        }
        Ok(wire)
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        for network in &self.networks {
            if let Err(error) = ip(&["netns", "delete", network]) {
                eprintln!("warning: {error:#}");
            }
        }
    }
}

fn ip(arguments: &[&str]) -> Result<()> {
    let output = Command::new("ip").args(arguments).output().context("cannot start ip")?;
    if !output.status.success() {
        let reason = String::from_utf8_lossy(&output.stderr).into_owned();
        bail!("ip {} failed: {}", arguments.join(" "), reason.trim());
    }
    Ok(())
}

/// A machine that runs until this is dropped.
pub struct BareMachine {
    folder: PathBuf,
    process: Child,
}

impl BareMachine {
    /// Boots the machine with this number on the wire. `below` is the folder for its disk.
    pub fn boot(wire: &Wire, number: usize, below: &Path) -> Result<Self> {
        let network = &wire.networks[number];
        let folder = below.join(network);
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let script = folder.join("machine.sh");
        fs::write(&script, include_str!("machine.sh")).context("cannot write a script")?;
        let process = Command::new("setsid")
            .arg("bash")
            .arg(&script)
            .args([&debian()?, &folder])
            .arg(network)
            .stdin(Stdio::null())
            .spawn()
            .context("cannot start setsid")?;
        let mut machine = Self { folder, process };
        machine.wait_until_booted()?;
        Ok(machine)
    }

    fn wait_until_booted(&mut self) -> Result<()> {
        let deadline = Instant::now() + BOOT_LIMIT;
        let up = ["systemctl", "is-active", "--quiet", "multi-user.target"];
        while !self.run(&up, "").is_ok_and(|output| output.is_success) {
            if self.process.try_wait()?.is_some() || Instant::now() > deadline {
                let console = fs::read_to_string(self.folder.join("console")).unwrap_or_default();
                bail!(
                    "a machine failed to boot: {}",
                    console.lines().last().unwrap_or("see above")
                );
            }
            thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// The control group of all its processes.
    fn group(&self) -> Result<PathBuf> {
        let name = fs::read_to_string(self.folder.join("cgroup")).context("the machine has no control group")?;
        Ok(PathBuf::from(name.trim()))
    }

    /// Runs a command as its root, with `input` as its input.
    pub fn run(&self, command: &[&str], input: &str) -> Result<MachineOutput> {
        let first =
            fs::read_to_string(self.group()?.join("init.scope/cgroup.procs")).context("systemd is not running")?;
        let first = first.lines().next().context("systemd is not running")?;
        let mut process = Command::new("nsenter");
        process
            .args([
                "--target",
                first,
                "--all",
                "env",
                "-i",
                "HOME=/root",
                "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            ])
            .args(command);
        let given = self.folder.join("input");
        fs::write(&given, input).context("cannot write the input of a command")?;
        let output = process
            .stdin(fs::File::open(&given)?)
            .output()
            .context("cannot start nsenter")?;
        Ok(MachineOutput {
            is_success: output.status.success(),
            printed: String::from_utf8_lossy(&output.stdout).into_owned(),
            reported: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }

    /// Runs a command that has to succeed, and returns its output.
    pub fn does(&self, command: &[&str], input: &str) -> Result<String> {
        let output = self.run(command, input)?;
        if !output.is_success {
            bail!("{} failed: {}{}", command.join(" "), output.printed, output.reported);
        }
        Ok(output.printed)
    }

    /// Copies a file into its `/srv`, and returns the new path.
    pub fn receive(&self, file: &Path) -> Result<String> {
        let name = file.file_name().context("no file")?.to_string_lossy().into_owned();
        // Below its own root, as its processes see it.
        let first = fs::read_to_string(self.group()?.join("init.scope/cgroup.procs"))?;
        let root = format!("/proc/{}/root/srv/{name}", first.lines().next().unwrap_or_default());
        fs::copy(file, &root).with_context(|| format!("cannot copy {name} into a machine"))?;
        Ok(format!("/srv/{name}"))
    }
}

/// The result of a command on a machine.
pub struct MachineOutput {
    /// It exited with 0.
    pub is_success: bool,
    /// Its stdout.
    pub printed: String,
    /// Its stderr.
    pub reported: String,
}

impl Drop for BareMachine {
    fn drop(&mut self) {
        // Kills all processes at once; a tree of empty groups is left.
        if let Ok(group) = self.group() {
            let _ = fs::write(group.join("cgroup.kill"), "1");
            let _ = self.process.wait();
            let deadline = Instant::now() + BOOT_LIMIT;
            while remove_groups(&group).is_err() && Instant::now() < deadline {
                thread::sleep(PAUSE);
            }
        }
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// Removes a control group and those below it.
fn remove_groups(group: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(group)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_groups(&entry.path())?;
        }
    }
    fs::remove_dir(group)
}
