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
pub fn reason_not_to_boot(debian: &Debian) -> Option<String> {
    if !tools::is_root() {
        return Some("needs root".to_owned());
    }
    let needs = ["debootstrap", "ip", "nsenter", "unshare", "setpriv"];
    let missing = needs.into_iter().find(|program| !tools::is_there(program));
    let missing = missing.map(|program| format!("needs {program}"));
    // Its packages come from a mirror.
    missing.or_else(|| debian.folder().err().map(|error| format!("{error:#}")))
}

/// A Debian with nothing but its essential packages and a few more.
pub struct Debian {
    /// The name of its folder in the cache, which has to change with its packages.
    pub name: &'static str,
    /// The further packages, separated by commas.
    pub packages: &'static str,
}

impl Debian {
    /// One that can only boot.
    pub const BARE: Self = Self {
        name: "debian",
        packages: "systemd-sysv",
    };

    /// Returns its folder. That is made once, which takes a few minutes and a mirror of Debian.
    pub fn folder(&self) -> Result<PathBuf> {
        let cache = cargo::cache()?;
        let folder = cache.join(format!("{}-{RELEASE}", self.name));
        if folder.is_dir() {
            return Ok(folder);
        }
        fs::create_dir_all(&cache).with_context(|| format!("cannot create {}", cache.display()))?;
        let unfinished = cache.join(format!("{}-{}", self.name, std::process::id()));
        eprintln!("bootstrapping Debian in {}", folder.display());
        let output = Command::new("debootstrap")
            .args(["--variant=minbase", &format!("--include={}", self.packages), RELEASE])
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
}

/// A switch in a network namespace of its own, which leads nowhere else. It is removed when this is dropped.
pub struct Wire {
    switch: String,
}

impl Wire {
    /// The address of a machine on the wire, by its number.
    pub fn address(machine: usize) -> String {
        format!("10.98.0.{}", machine + 1)
    }

    pub fn new() -> Result<Self> {
        let wire = Self {
            switch: format!("rv{}", std::process::id()),
        };
        ip(&["netns", "add", &wire.switch])?;
        ip(&["-n", &wire.switch, "link", "add", "br0", "up", "type", "bridge"])?;
        Ok(wire)
    }

    fn network_of(&self, machine: usize) -> String {
        format!("{}-{machine}", self.switch)
    }

    /// Makes the network namespace of a machine, with a card that is plugged into the switch.
    fn plug(&self, machine: usize) -> Result<()> {
        let (network, port) = (self.network_of(machine), format!("port{machine}"));
        let (address, hardware) = (Self::address(machine), format!("02:00:00:00:00:{machine:02x}"));
        ip(&["netns", "add", &network])?;
        let card = ["peer", "name", "eth0", "address", &hardware, "netns", &network];
        ip(&[&["-n", &self.switch, "link", "add", &port, "type", "veth"], &card[..]].concat())?;
        ip(&["-n", &self.switch, "link", "set", &port, "master", "br0", "up"])?;
        ip(&[
            "-n",
            &network,
            "address",
            "add",
            &format!("{address}/24"),
            "dev",
            "eth0",
        ])?;
        for card in ["lo", "eth0"] {
            ip(&["-n", &network, "link", "set", card, "up"])?;
        }
        Ok(())
    }

    fn unplug(&self, machine: usize) -> Result<()> {
        ip(&["-n", &self.switch, "link", "delete", &format!("port{machine}")])?;
        ip(&["netns", "delete", &self.network_of(machine)])
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        if let Err(error) = ip(&["netns", "delete", &self.switch]) {
            eprintln!("warning: {error:#}");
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

/// A machine whose disk exists until this is dropped.
pub struct BareMachine<'a> {
    wire: &'a Wire,
    number: usize,
    debian: PathBuf,
    folder: PathBuf,
    /// The folder that all machines on the wire mount as `/mnt/shared`.
    shared: PathBuf,
    /// None while it is off.
    process: Option<Child>,
}

impl<'a> BareMachine<'a> {
    /// Boots the machine with this number on the wire. `below` is the folder for its disk and for the shared one.
    pub fn boot(wire: &'a Wire, number: usize, debian: &Debian, below: &Path) -> Result<Self> {
        let mut machine = Self {
            wire,
            number,
            debian: debian.folder()?,
            folder: below.join(wire.network_of(number)),
            shared: below.join(format!("{}-shared", wire.switch)),
            process: None,
        };
        fs::create_dir_all(&machine.folder).with_context(|| format!("cannot create {}", machine.folder.display()))?;
        machine.power_on()?;
        Ok(machine)
    }

    /// Boots it from the disk that it has.
    pub fn power_on(&mut self) -> Result<()> {
        let script = self.folder.join("machine.sh");
        fs::write(&script, include_str!("machine.sh")).context("cannot write a script")?;
        self.wire.plug(self.number)?;
        let process = Command::new("setsid")
            .arg("bash")
            .args([&script, &self.debian, &self.folder, &self.shared])
            .arg(self.wire.network_of(self.number))
            .stdin(Stdio::null())
            .spawn();
        self.process = Some(process.context("cannot start setsid")?);
        self.wait_until_booted()
    }

    /// Pulls its cable, and kills all its processes at once.
    pub fn power_off(&mut self) -> Result<()> {
        let Some(mut process) = self.process.take() else {
            return Ok(());
        };
        let unplugged = self.wire.unplug(self.number);
        if let Ok(group) = self.group() {
            let _ = fs::write(group.join("cgroup.kill"), "1");
            // A tree of empty groups is left.
            let deadline = Instant::now() + BOOT_LIMIT;
            while remove_groups(&group).is_err() && Instant::now() < deadline {
                thread::sleep(PAUSE);
            }
        }
        let _ = process.kill();
        process.wait()?;
        unplugged
    }

    fn wait_until_booted(&mut self) -> Result<()> {
        let deadline = Instant::now() + BOOT_LIMIT;
        let up = ["systemctl", "is-active", "--quiet", "multi-user.target"];
        while !self.run(&up, "").is_ok_and(|output| output.is_success) {
            let process = self.process.as_mut().context("the machine is off")?;
            if process.try_wait()?.is_some() || Instant::now() > deadline {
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

    /// Returns the folder that it sees as `/mnt/shared`.
    pub fn shared(&self) -> &Path {
        &self.shared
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
        // Outside the machine's control group, the command and its containers would survive a power cut.
        let sessions = self.group()?.join("session.scope");
        fs::create_dir_all(&sessions).context("cannot create a control group")?;
        let mut process = Command::new("sh");
        process
            .args(["-ec", r#"echo 0 >"$0/cgroup.procs"; exec nsenter "$@""#])
            .arg(sessions)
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

impl Drop for BareMachine<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.power_off() {
            eprintln!("warning: {error:#}");
        }
        let _ = fs::remove_dir_all(&self.folder);
        let _ = fs::remove_dir_all(&self.shared);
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
