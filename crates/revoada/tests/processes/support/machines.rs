//! Machines that run containers, each with its own network, files and power switch; `machine.sh` says how.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::{io, thread};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::tools::missing;
use super::{NodeProcess, TestCluster, peer};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/support/machine.sh");
const IMAGE_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/support/image.sh");
const CONTAINERD_CONFIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/support/containerd.toml");
/// The controllers of cgroup v1 that containers are confined by here.
const CONTROLLERS: [&str; 4] = ["cpu", "memory", "pids", "systemd"];

/// Five-letter folders in here, as the script wants them.
const HOME: &str = "/tmp";

/// Machines `m0` and on, at `10.99.0.10` and on. Gone when it is dropped.
pub struct Machines {
    folder: PathBuf,
    peers: PathBuf,
    runtimes: Vec<Option<Child>>,
}

impl Machines {
    /// Returns the folder of the programs that the machines run, or the missing requirement for such machines.
    pub fn peers() -> Result<PathBuf, String> {
        let programs = [
            "ip", "unshare", "nsenter", "setsid", "pgrep", "iptables", "runc", "busybox", "tar",
        ];
        if let Some(missing) = missing(&programs, &["unshare", "-mpiuCn", "true"]) {
            return Err(missing);
        }
        let groups = Path::new("/sys/fs/cgroup");
        if let Some(controller) = CONTROLLERS
            .iter()
            .find(|name| !groups.join(name).join("cgroup.procs").exists())
        {
            return Err(format!("it needs the controller {controller} of cgroup v1"));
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
        let mut machines = Self::boot_bare(peers, 0);
        for machine in 0..count {
            machines.runtimes.push(None);
            machines.start(machine);
        }
        machines.import_image("busybox");
        machines
    }

    /// Boots so many without a container runtime.
    pub fn boot_bare(peers: &Path, count: usize) -> Self {
        let folder = (0..).map(|turn| format!("{HOME}/k{:03}{turn}", std::process::id() % 1_000));
        let folder = folder.map(PathBuf::from).find(|folder| fs::create_dir(folder).is_ok());
        let mut machines = Self {
            folder: folder.unwrap(),
            peers: peers.to_owned(),
            runtimes: Vec::new(),
        };
        machines.script(&["net", machines.path()]);
        for machine in 0..count {
            machines.runtimes.push(None);
            machines.script(&["up", machines.path(), &name(machine), &machine.to_string()]);
        }
        machines
    }

    /// Gives every machine the image that `image.sh` makes under this name.
    pub fn import_image(&self, image: &str) {
        let archive = format!("{}/{image}.tar", self.path());
        let words = [IMAGE_SCRIPT, image, &archive];
        reported(&Command::new("bash").args(words).output().unwrap(), &words);
        for machine in 0..self.runtimes.len() {
            self.run(machine, &["ctr", "-n", "k8s.io", "images", "import", &archive]);
        }
    }

    pub fn address(machine: usize) -> IpAddr {
        Ipv4Addr::new(10, 99, 0, 10 + u8::try_from(machine).unwrap()).into()
    }

    /// Puts each node of a cluster that was prepared for it on its machine.
    pub fn house(&self, cluster: &mut TestCluster) {
        for (machine, node) in cluster.nodes.iter_mut().enumerate() {
            node.launcher = ["bash", SCRIPT, "in", self.path(), &name(machine)]
                .map(str::to_owned)
                .to_vec();
            node.environment
                .push(("PEERS".to_owned(), self.peers.display().to_string()));
        }
    }

    /// Switches a machine on. Its runtime answers then, as any service that its init has started.
    pub fn start(&mut self, machine: usize) {
        self.script(&["up", self.path(), &name(machine), &machine.to_string()]);
        let log = appended(&self.folder.join(format!("containerd-{machine}.log")));
        let mut runtime = self.command(machine, &["containerd", "--config", CONTAINERD_CONFIG]);
        let runtime = runtime.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        self.runtimes[machine] = Some(runtime);
        let answers = "for _ in $(seq 600); do ctr version >/dev/null 2>&1 && exit; sleep 0.05; done; exit 1";
        self.run(machine, &["sh", "-c", answers]);
    }

    /// Cuts the power of a machine and of the node that runs there.
    pub fn power_off(&mut self, machine: usize, node: &mut NodeProcess) {
        self.script(&["off", self.path(), &name(machine)]);
        node.kill();
        if let Some(runtime) = self.runtimes[machine].take() {
            end(runtime);
        }
    }

    /// Pulls the cable of a machine, or puts it in again.
    pub fn cut(&self, machine: usize, is_cut: bool) {
        let prefix = self.folder.file_name().unwrap().to_str().unwrap();
        let (switch, cable) = (format!("{prefix}-net"), format!("{prefix}{}", name(machine)));
        let state = if is_cut { "down" } else { "up" };
        let words = ["-n", &switch, "link", "set", &cable, state];
        reported(&Command::new("ip").args(words).output().unwrap(), &words);
    }

    /// Runs a command in a machine that must succeed, and returns its output.
    pub fn run(&self, machine: usize, words: &[&str]) -> String {
        reported(&self.command(machine, words).output().unwrap(), words)
    }

    /// Returns a command that runs on the switch, as a client beside the machines.
    pub fn beside(&self, program: &str) -> Command {
        let prefix = self.folder.file_name().unwrap().to_str().unwrap();
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &format!("{prefix}-net"), program]);
        command.stdin(Stdio::null());
        command
    }

    /// Lets the container runtime of a machine stand still, or go on.
    pub fn freeze_runtime(&self, machine: usize, is_frozen: bool) {
        let signal = if is_frozen { "-STOP" } else { "-CONT" };
        self.run(machine, &["pkill", signal, "-x", "containerd"]);
    }

    /// The network as a machine sees it.
    pub fn network(&self, machine: usize) -> Network {
        let prefix = self.folder.file_name().unwrap().to_str().unwrap();
        Network(format!("/run/netns/{prefix}-{}", name(machine)).into())
    }

    fn path(&self) -> &str {
        self.folder.to_str().unwrap()
    }

    fn command(&self, machine: usize, words: &[&str]) -> Command {
        let mut command = Command::new("bash");
        command.args([SCRIPT, "in", self.path(), &name(machine)]).args(words);
        command.env("PEERS", &self.peers).stdin(Stdio::null());
        command
    }

    fn script(&self, words: &[&str]) {
        // A machine goes on in the background, and must not hold a pipe.
        let log = self.folder.join("script.log");
        let mut command = Command::new("bash");
        command
            .arg(SCRIPT)
            .args(words)
            .stdin(Stdio::null())
            .stdout(appended(&log))
            .stderr(appended(&log));
        let done = command.status().unwrap();
        assert!(
            done.success(),
            "{words:?}: {}",
            fs::read_to_string(&log).unwrap_or_default()
        );
    }
}

/// See [`Machines::network`].
pub struct Network(PathBuf);

impl Network {
    /// A connection from the machine.
    pub fn connect(&self, address: SocketAddr) -> io::Result<TcpStream> {
        self.open(move || TcpStream::connect(address))
    }

    /// A listener on the machine.
    pub fn listen(&self, address: SocketAddr) -> io::Result<TcpListener> {
        self.open(move || TcpListener::bind(address))
    }

    fn open<T: Send + 'static>(&self, socket: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
        let namespace = fs::File::open(&self.0)?;
        // A socket belongs to the network in which its thread was when it was made.
        let connecting = thread::spawn(move || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            socket()
        });
        connecting.join().unwrap()
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        let script = |words: &[&str]| drop(Command::new("bash").arg(SCRIPT).args(words).output());
        for (machine, runtime) in self.runtimes.iter_mut().enumerate() {
            let (folder, name) = (self.folder.to_str().unwrap(), name(machine));
            // A machine that is off has no network.
            if Path::new(&format!("/run/netns/{}-{name}", &folder[HOME.len() + 1..])).exists() {
                script(&["off", folder, &name]);
            }
            if let Some(runtime) = runtime.take() {
                end(runtime);
            }
            script(&["rm", folder, &name]);
        }
        script(&["rmnet", self.path()]);
        drop(fs::remove_dir_all(&self.folder));
    }
}

/// Ends what has looked after a runtime from outside. It stands still for ever where the runtime once did.
fn end(mut outside: Child) {
    // It may have ended with the machine.
    drop(outside.kill());
    drop(outside.wait());
}

fn appended(path: &Path) -> fs::File {
    fs::File::options().create(true).append(true).open(path).unwrap()
}

fn name(machine: usize) -> String {
    format!("m{machine}")
}

fn reported(output: &Output, words: &[&str]) -> String {
    let message = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    let failed = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{words:?}: {}: {message}\n{failed}",
        output.status
    );
    message
}
