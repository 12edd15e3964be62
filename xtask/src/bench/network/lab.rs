//! Two machines with containers, as network namespaces, and the ways between those containers that are compared.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use test_machines::{BackgroundProcess, HelperProcess, child_of, isolated, output_of, wait_until};

/// The longest wait for a process to be ready.
const START_TIME_MAX: Duration = Duration::from_secs(30);

/// A network namespace, and its address on the way that is measured.
pub struct Host {
    pub process: HelperProcess,
    pub address: String,
}

/// Two machines on one cable: the bridge of a wire would add to the processor time. Each has a node with a switch.
pub struct NetworkLab {
    pub nodes: [HelperProcess; 2],
    pub machines: [Host; 2],
    driver: PathBuf,
    folder: PathBuf,
}

impl NetworkLab {
    pub fn start(driver: &Path, program: &Path, folder: &Path) -> Result<Self> {
        let [a, b] = [HelperProcess::hold_namespaces()?, HelperProcess::hold_namespaces()?];
        a.network().link("lan", &b.network(), "lan")?;
        let start = |process: HelperProcess, id: usize| -> Result<(HelperProcess, Host)> {
            let address = format!("192.0.2.{id}");
            process.network().bring_up("lan", &address)?;
            let mut node = process.network().command(driver);
            node.arg("node").arg(program).arg(folder.join(id.to_string()));
            node.args([id.to_string(), format!("{address}:7100")]);
            Ok((HelperProcess::start(&mut node)?, Host { process, address }))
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
        let process = HelperProcess::start_and_await_line(isolated(&self.driver).args(["hold", &address, &socket]))?;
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
        let (process, subnet) = (HelperProcess::hold_namespaces()?, format!("10.210.{machine}"));
        let (outside, inside) = (self.machines[machine].process.network(), process.network());
        if outside.ip("link show br0").is_err() {
            outside.ip("link add br0 type bridge")?;
            outside.bring_up("br0", &format!("{subnet}.1"))?;
            output_of(outside.command("sysctl").args(["-qw", "net.ipv4.ip_forward=1"]))?;
        }
        let (port, address) = (format!("veth{number}"), format!("{subnet}.{number}"));
        outside.link(&port, &inside, "eth0")?;
        outside.ip(&format!("link set {port} mtu 1420 master br0 up"))?;
        inside.ip("link set eth0 mtu 1420")?;
        inside.bring_up("eth0", &address)?;
        inside.ip(&format!("route add default via {subnet}.1"))?;
        Ok(Host { process, address })
    }

    /// Routes a machine's bridge to the other one's through wireguard-go, with its usual MTU and the keys of the switches.
    pub fn wireguard(&mut self, program: &Path, machine: usize) -> Result<BackgroundProcess> {
        let (other, host) = (1 - machine, &self.machines[machine].process);
        let mut command = Command::new("nsenter");
        command.args(["--net", "--mount", "--target", &host.pid().to_string()]);
        command.arg(program).args(["--foreground", "wg0"]);
        let daemon = BackgroundProcess::start(command.stdout(Stdio::null()).stderr(Stdio::null()))?;
        let socket = format!("/proc/{}/root/run/wireguard/wg0.sock", host.pid());
        let control = wait_until("wireguard-go listens", START_TIME_MAX, || {
            UnixStream::connect(&socket).context("cannot connect")
        })?;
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
        host.network().ip("link set wg0 up")?;
        host.network().ip(&format!("route add 10.210.{other}.0/24 dev wg0"))?;
        Ok(daemon)
    }
}
