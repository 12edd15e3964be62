//! Virtual machines with a distribution's own kernel, cgroup v2 under systemd, udev and AppArmor.
//!
//! Machines in namespaces share the host's kernel, so they cannot show what another kernel does. A power cut here also
//! loses the page cache. Commands reach a machine by SSH, over the wire.

mod image;
mod processor;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};

use crate::{Machine, MachineOutput, SystemdMachine, Wire, is_there, output_of, wait_until};
pub use image::MachineImage;
pub use processor::Processor;

const QEMU: &str = "qemu-system-x86_64";
const MEMORY_MIB: &str = "1536";
/// Time limit for a machine to boot, and to shut down. Emulation on a busy host is very slow.
const BOOT_LIMIT: Duration = Duration::from_secs(20 * 60);

/// All commands share one connection, because a login is slow under emulation. The paths are below the machine's folder.
const SSH_OPTIONS: &str = "-F /dev/null -i key -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null \
    -o LogLevel=ERROR -o ConnectTimeout=60 -o ServerAliveInterval=60 -o KexAlgorithms=curve25519-sha256 \
    -o ControlMaster=auto -o ControlPersist=yes -o ControlPath=ssh";

/// A machine whose disk exists until this is dropped. It loses power when the thread ends that has switched it on.
pub struct VirtualMachine<'a> {
    wire: &'a Wire,
    number: usize,
    image: PathBuf,
    processor: Processor,
    folder: PathBuf,
    shared: PathBuf,
    /// None while it is off.
    process: Option<Child>,
}

impl<'a> VirtualMachine<'a> {
    /// Returns what this machine lacks for virtual ones of `image`; none if it has all. It makes the image.
    pub fn reason_not_to_boot(image: &MachineImage) -> Option<String> {
        if std::env::consts::ARCH != "x86_64" {
            return Some("needs an x86-64 processor".to_owned());
        }
        let needs = [QEMU, "qemu-img", "ssh", "busybox", "xz", "mke2fs", "systemctl"];
        let missing = needs.into_iter().find(|program| !is_there(program));
        missing
            .map(|program| format!("needs {program}"))
            .or_else(|| SystemdMachine::reason_not_to_boot(&image.debian))
            .or_else(|| image.folder().err().map(|error| format!("{error:#}")))
    }

    /// Switches a new machine on, and returns while it boots: see [`Self::wait_for_login`].
    ///
    /// `below` is the folder for its disk and for the shared one.
    pub fn start(
        wire: &'a Wire,
        number: usize,
        image: &MachineImage,
        processor: Processor,
        below: &Path,
    ) -> Result<Self> {
        let mut machine = Self {
            wire,
            number,
            image: image.folder()?,
            processor,
            folder: wire.disk_folder(below, number),
            shared: wire.shared_folder(below),
            process: None,
        };
        for folder in [&machine.folder, &machine.shared] {
            fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        }
        fs::copy(machine.image.join("key"), machine.folder.join("key")).context("cannot copy the SSH key")?;
        let mut disk = Command::new("qemu-img");
        disk.args(["create", "-q", "-f", "qcow2", "-F", "raw", "-b"]);
        output_of(disk.args([machine.image.join("disk"), machine.folder.join("disk")]))?;
        let port = Wire::port(number);
        output_of(wire.command("ip").args(["tuntap", "add", &port, "mode", "tap"]))?;
        output_of(wire.command("ip").args(["link", "set", &port, "master", "br0", "up"]))?;
        machine.switch_on()?;
        Ok(machine)
    }

    /// Waits until it runs commands. Its other services may still be starting.
    pub fn wait_for_login(&mut self) -> Result<()> {
        wait_until("a virtual machine has booted", BOOT_LIMIT, || {
            if !self.has_power() || self.console().contains("Kernel panic") {
                return Ok(Err(anyhow!("a virtual machine failed to boot: {}", self.console())));
            }
            self.does(&["true"], "").map(|_| Ok(()))
        })?
    }

    /// Reboots it as an operator does, and leaves it off at the moment of the reset. Returns what its console printed.
    pub fn shut_down_for_reboot(&mut self) -> Result<String> {
        // The connection may end before the answer.
        self.run(&["systemctl", "--no-block", "reboot"], "")?;
        self.log_out()?;
        wait_until("a virtual machine has shut down", BOOT_LIMIT, || {
            ensure!(!self.has_power(), "its console has: {}", self.console());
            Ok(())
        })?;
        self.power_off()?;
        Ok(self.console())
    }

    /// Returns what its console and QEMU have printed since it was switched on.
    fn console(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.folder.join("console")).unwrap_or_default()).into_owned()
    }

    fn has_power(&mut self) -> bool {
        let process = self.process.as_mut();
        process.is_some_and(|process| matches!(process.try_wait(), Ok(None)))
    }

    fn switch_on(&mut self) -> Result<()> {
        if self.has_power() {
            bail!("the virtual machine is on");
        }
        let (number, address) = (self.number, Wire::address(self.number));
        let kernel_words = format!(
            "console=ttyS0 loglevel=5 net.ifnames=0 cryptomgr.notests systemd.hostname=vm{number} \
             ip={address}::10.98.0.254:255.255.255.0::eth0:off {}",
            self.processor.kernel_words()?
        );
        let card = format!("virtio-net-pci,netdev=wire,romfile=,mac=52:54:00:98:00:{number:02x}");
        let cable = format!("tap,id=wire,ifname={},script=no,downscript=no", Wire::port(number));
        let shared = format!(
            "local,path={},mount_tag=shared,security_model=none",
            self.shared.display()
        );
        let console = File::create(self.folder.join("console")).context("cannot create a console")?;
        let mut qemu = self.wire.command("setpriv");
        qemu.args(["--pdeathsig", "KILL", QEMU])
            .args(self.processor.arguments())
            .args(["-machine", "q35", "-m", MEMORY_MIB, "-nodefaults", "-no-reboot"])
            .args(["-display", "none", "-serial", "stdio", "-append", &kernel_words])
            .arg("-kernel")
            .arg(self.image.join("kernel"))
            .arg("-initrd")
            .arg(self.image.join("initrd"))
            // The host ignores flushes, which is safe while the host lives.
            .args(["-drive", "file=disk,if=virtio,cache=unsafe,discard=unmap"])
            .args(["-device", "virtio-rng-pci", "-netdev", &cable, "-device", &card])
            .args(["-virtfs", &shared])
            .current_dir(&self.folder)
            .stdin(Stdio::null())
            .stdout(console.try_clone()?)
            .stderr(console);
        self.process = Some(qemu.spawn().context("cannot start QEMU")?);
        Ok(())
    }

    fn ssh(&self) -> Command {
        let mut ssh = self.wire.command("ssh");
        ssh.args(SSH_OPTIONS.split_whitespace()).current_dir(&self.folder);
        ssh.arg(format!("root@{}", Wire::address(self.number)));
        ssh
    }

    /// Ends the shared connection, if there is one.
    fn log_out(&self) -> Result<()> {
        MachineOutput::of(self.ssh().args(["-O", "exit"]), "").map(drop)
    }
}

impl Machine for VirtualMachine<'_> {
    fn run(&self, command: &[&str], input: &str) -> Result<MachineOutput> {
        MachineOutput::of(
            self.ssh().arg("--").args(command.iter().map(|word| quoted(word))),
            input,
        )
    }

    fn power_on(&mut self) -> Result<()> {
        self.switch_on()?;
        self.wait_for_login()
    }

    fn power_off(&mut self) -> Result<()> {
        let Some(mut process) = self.process.take() else {
            return Ok(());
        };
        process.kill()?;
        process.wait()?;
        self.log_out()
    }

    fn shared(&self) -> &Path {
        &self.shared
    }
}

impl Drop for VirtualMachine<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.power_off() {
            eprintln!("warning: {error:#}");
        }
        let _ = fs::remove_dir_all(&self.folder);
        let _ = fs::remove_dir_all(&self.shared);
    }
}

/// Quotes a word for the shell that SSH starts.
fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_word_reaches_a_command_unchanged() {
        let word = "it's $HOME; `a` \"b\" \\\n*";
        let printed = output_of(Command::new("sh").args(["-c", &format!("printf %s {}", quoted(word))]));
        assert_eq!(printed.unwrap(), word);
    }
}
