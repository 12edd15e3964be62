//! Two machines with containers, as network namespaces, and the ways between those containers that are compared.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// The longest wait for a process to be ready.
const START_TIME_MAX: Duration = Duration::from_secs(30);

/// A child that answers in lines, and ends when its input does.
pub struct Helper {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Helper {
    fn start(command: &mut Command) -> Result<Self> {
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.with_context(|| format!("cannot start {command:?}"))?;
        let output = BufReader::new(child.stdout.take().context("it has no output")?);
        Ok(Self { child, output })
    }

    /// Starts a command in new network and mount namespaces, and waits for its first line.
    fn in_new_namespace(words: &[&str]) -> Result<Self> {
        let mut helper = Self::start(Command::new("unshare").args(["--net", "--mount"]).args(words))?;
        helper.line()?;
        Ok(helper)
    }

    fn empty_namespace() -> Result<Self> {
        Self::in_new_namespace(&[
            "sh",
            "-ec",
            "mount -t tmpfs tmpfs /run; ip link set lo up; echo; exec cat",
        ])
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(
            self.output.read_line(&mut line)? > 0,
            "a process of the benchmark has ended"
        );
        Ok(line.trim().to_owned())
    }

    pub fn ask(&mut self, request: &str) -> Result<String> {
        writeln!(self.child.stdin.as_ref().context("its input is closed")?, "{request}")?;
        self.line()
    }

    /// Returns a command that runs in its network.
    fn command(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--target", &self.pid().to_string()]);
        command
    }

    pub fn shell(&self, script: &str) -> Result<()> {
        let status = self.command().args(["sh", "-ec", script]).status()?;
        ensure!(status.success(), "`{script}` exited with {status}");
        Ok(())
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        // `wait` closes the input.
        drop(self.child.wait());
    }
}

/// A process that is killed when it is dropped.
pub struct Daemon(pub Child);

impl Drop for Daemon {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// A network namespace, and its address on the way that is measured.
pub struct Host {
    pub process: Helper,
    pub address: String,
}

/// Two machines on one link. Each has a node with a switch.
pub struct Machines {
    pub nodes: [Helper; 2],
    pub machines: [Host; 2],
    driver: PathBuf,
    folder: PathBuf,
}

impl Machines {
    pub fn start(driver: &Path, program: &Path, folder: &Path) -> Result<Self> {
        let [a, b] = [Helper::empty_namespace()?, Helper::empty_namespace()?];
        a.shell(&format!("ip link add lan type veth peer name lan netns {}", b.pid()))?;
        let start = |process: Helper, id: usize| -> Result<(Helper, Host)> {
            let address = format!("192.0.2.{id}");
            process.shell(&format!("ip address add {address}/24 dev lan; ip link set lan up"))?;
            let mut node = process.command();
            node.arg(driver)
                .arg("node")
                .arg(program)
                .arg(folder.join(id.to_string()));
            node.args([id.to_string(), format!("{address}:7100")]);
            Ok((Helper::start(&mut node)?, Host { process, address }))
        };
        let ((mut first, a), (mut second, b)) = (start(a, 1)?, start(b, 2)?);
        first.ask(&format!("peer 2 {} {}:7100", second.ask("key")?, b.address))?;
        second.ask(&format!("peer 1 {} {}:7100", first.ask("key")?, a.address))?;
        Ok(Self {
            nodes: [first, second],
            machines: [a, b],
            driver: driver.to_owned(),
            folder: folder.to_owned(),
        })
    }

    /// Starts a container on the switch of a machine.
    pub fn on_switch(&mut self, machine: usize, number: u8) -> Result<Host> {
        let address = format!("10.220.0.{number}");
        let socket = self.folder.join(&address).display().to_string();
        let process = Helper::in_new_namespace(&[&self.driver.to_string_lossy(), "hold", &address, &socket])?;
        for node in &mut self.nodes {
            node.ask(&format!("endpoint {address} {}", machine + 1))?;
        }
        self.nodes[machine].ask(&format!("attach {address} {socket}"))?;
        Ok(Host { process, address })
    }

    /// Returns the switch of a machine: the child of the monitor, which is the child of the node.
    pub fn switch_pid(&self, machine: usize) -> Result<u32> {
        child_of(child_of(self.nodes[machine].pid())?)
    }

    /// Starts a container on a bridge of a machine, as an engine does.
    pub fn on_bridge(&self, machine: usize, number: u8) -> Result<Host> {
        let (process, subnet) = (Helper::empty_namespace()?, format!("10.210.{machine}"));
        self.machines[machine].process.shell(&format!(
            "ip link show br0 >/dev/null 2>&1 || ip link add br0 type bridge
             ip address replace {subnet}.1/24 dev br0; ip link set br0 up; echo 1 > /proc/sys/net/ipv4/ip_forward
             ip link add veth{number} mtu 1420 type veth peer name eth0 mtu 1420 netns {}
             ip link set veth{number} master br0 up",
            process.pid()
        ))?;
        let address = format!("{subnet}.{number}");
        process.shell(&format!(
            "ip address add {address}/24 dev eth0; ip link set eth0 up; ip route add default via {subnet}.1"
        ))?;
        Ok(Host { process, address })
    }

    /// Routes a machine's bridge to the other one's through wireguard-go, with its usual MTU and the keys of the switches.
    pub fn wireguard(&mut self, program: &Path, machine: usize) -> Result<Daemon> {
        let (other, host) = (1 - machine, &self.machines[machine].process);
        let mut command = Command::new("nsenter");
        command.args(["--net", "--mount", "--target", &host.pid().to_string()]);
        command.arg(program).args(["--foreground", "wg0"]);
        let daemon = Daemon(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        let (socket, start) = (
            format!("/proc/{}/root/run/wireguard/wg0.sock", host.pid()),
            Instant::now(),
        );
        let control = loop {
            match UnixStream::connect(&socket) {
                Err(_) if start.elapsed() < START_TIME_MAX => sleep(Duration::from_millis(20)),
                control => break control.context("wireguard-go does not start")?,
            }
        };
        let secret = fs::read(self.folder.join((machine + 1).to_string()).join("key"))?;
        let secret: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
        let (key, address) = (self.nodes[other].ask("key")?, &self.machines[other].address);
        writeln!(
            &control,
            "set=1\nprivate_key={secret}\nlisten_port=7102\npublic_key={key}"
        )?;
        writeln!(&control, "endpoint={address}:7102\nallowed_ip=10.210.{other}.0/24\n")?;
        let mut answer = String::new();
        BufReader::new(&control).read_line(&mut answer)?;
        ensure!(answer.trim() == "errno=0", "wireguard-go answers {answer}");
        host.shell(&format!("ip link set wg0 up; ip route add 10.210.{other}.0/24 dev wg0"))?;
        Ok(daemon)
    }
}

fn child_of(parent: u32) -> Result<u32> {
    let is_child = |pid: &u32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        status.contains(&format!("\nPPid:\t{parent}\n"))
    };
    let pids = fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    { pids }.find(is_child).context("the switch does not run")
}
