//! The machines of [`KubeletMachines`] as the tests of Kubernetes use them: a step that fails ends the test.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use test_machines::{KubeletMachines, NetworkNamespace, missing, output_of, peer};

use super::{NodeProcess, TestCluster};

const IMAGE_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/support/image.sh");

/// Machines `m0` and on, at `10.99.0.10` and on. Gone when it is dropped.
pub struct Machines(KubeletMachines);

impl Machines {
    /// Returns the folder of the programs that the machines run, or the missing requirement for such machines.
    pub fn peers() -> Result<PathBuf, String> {
        let programs = ["pkill", "iptables", "runc", "busybox", "tar"];
        if let Some(missing) = KubeletMachines::missing().or_else(|| missing(&programs, &["true"])) {
            return Err(missing);
        }
        if !Path::new("/usr/lib/cni/bridge").is_file() {
            return Err("it needs containernetworking-plugins".to_owned());
        }
        peer("ctr", "containerd")?;
        let containerd = peer("containerd", "containerd")?;
        peer("kubelet", "kubernetes")?;
        Ok(containerd.parent().unwrap().to_owned())
    }

    /// Boots so many, each with a container runtime that has the images `pause` and `localhost/bb:1`, a busybox.
    pub fn boot(peers: &Path, count: usize) -> Self {
        let mut machines = Self::boot_bare(peers, count);
        (0..count).for_each(|machine| machines.0.start_runtime(machine).unwrap());
        machines.import_image("busybox");
        machines
    }

    /// Boots so many without a container runtime.
    pub fn boot_bare(peers: &Path, count: usize) -> Self {
        Self(KubeletMachines::boot(peers, count).unwrap())
    }

    /// Gives every machine the image that `image.sh` makes under this name.
    pub fn import_image(&self, image: &str) {
        let archive = self.0.folder().join(format!("{image}.tar"));
        output_of(Command::new("bash").args([IMAGE_SCRIPT, image]).arg(&archive)).unwrap();
        self.0.import_images(&archive).unwrap();
    }

    pub fn address(machine: usize) -> IpAddr {
        KubeletMachines::address(machine)
    }

    /// Puts each node of a cluster that was prepared for it on its machine.
    pub fn house(&self, cluster: &mut TestCluster) {
        for (machine, node) in cluster.nodes.iter_mut().enumerate() {
            node.launcher = self.0.launcher(machine);
        }
    }

    /// Switches a machine on. Its runtime answers then, as any service that its init has started.
    pub fn start(&mut self, machine: usize) {
        self.0.power_on(machine).unwrap();
        self.0.start_runtime(machine).unwrap();
    }

    /// Cuts the power of a machine and of the node that runs there.
    pub fn power_off(&mut self, machine: usize, node: &mut NodeProcess) {
        self.0.power_off(machine).unwrap();
        node.kill();
    }

    /// Pulls the cable of a machine, or puts it in again.
    pub fn cut(&self, machine: usize, is_cut: bool) {
        self.0.wire().set_carrier(machine, !is_cut).unwrap();
    }

    /// Runs a command in a machine that must succeed, and returns its output.
    pub fn run(&self, machine: usize, words: &[&str]) -> String {
        self.0.does(machine, words).unwrap().trim().to_owned()
    }

    /// Returns a command that runs on the switch, as a client beside the machines.
    pub fn beside(&self, program: &str) -> Command {
        let mut command = self.0.wire().command(program);
        command.stdin(Stdio::null());
        command
    }

    /// Lets the container runtime of a machine stand still, or go on.
    pub fn freeze_runtime(&self, machine: usize, is_frozen: bool) {
        let signal = if is_frozen { "-STOP" } else { "-CONT" };
        self.run(machine, &["pkill", signal, "-x", "containerd"]);
    }

    /// The network as a machine sees it.
    pub fn network(&self, machine: usize) -> NetworkNamespace {
        self.0.wire().network_of(machine)
    }
}
