//! A new Kubernetes on three namespaced machines.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use test_machines::{BackgroundProcess, KubeletMachines, MachineOutput, wait_until};

const MACHINES: usize = 3;
const START_LIMIT: Duration = Duration::from_secs(600);

/// Dropping it saves the nodes' logs, and removes the machines.
pub struct ConformanceCluster {
    _resolver: BackgroundProcess,
    machines: KubeletMachines,
    /// The machines' search path, followed by the host's.
    path: OsString,
    /// The folder that gets `kubeconfig` and the logs.
    results: PathBuf,
}

impl ConformanceCluster {
    /// Starts it with revoada, Kubernetes, CoreDNS and containerd from the folders `programs`, and an archive of images.
    pub fn start(programs: &[&Path], images: &Path, results: &Path) -> Result<Self> {
        let mut path = std::env::join_paths(programs)?;
        let mut machines = KubeletMachines::boot(&path, MACHINES)?;
        path.extend([OsStr::new(":"), &std::env::var_os("PATH").unwrap_or_default()]);
        (0..MACHINES).try_for_each(|machine| machines.start_runtime(machine))?;
        machines.import_images(images)?;
        let cluster = Self {
            _resolver: start_resolver(&machines, &path)?,
            machines,
            path,
            results: results.to_owned(),
        };
        cluster.start_nodes()?;
        cluster.wait_until_ready()?;
        Ok(cluster)
    }

    /// Returns a command that runs in the first machine's network, and in the folder of the results.
    pub fn command(&self, program: &str) -> Command {
        let mut command = self.machines.wire().network_of(0).command(program);
        command.env_clear().env("HOME", &self.results).env("PATH", &self.path);
        command.current_dir(&self.results);
        command
    }

    /// The file with an administrator's credentials.
    pub fn kubeconfig(&self) -> PathBuf {
        self.results.join("kubeconfig")
    }

    fn node_folder(&self, machine: usize) -> PathBuf {
        self.machines.folder().join(format!("n{machine}"))
    }

    fn revoada(&self, machine: usize, words: &[&str], input: &str) -> Result<String> {
        let mut command = self.machines.command(machine, &["revoada"]);
        command.args(words).arg("--dir").arg(self.node_folder(machine));
        MachineOutput::of(&mut command, input)?.of_success(&format!("revoada {}", words.join(" ")))
    }

    fn start_nodes(&self) -> Result<()> {
        self.revoada(0, &["init", "suite", "--api", "kubernetes"], "")?;
        for machine in 1..MACHINES {
            self.revoada(machine, &["join"], &self.revoada(0, &["join-token", "create"], "")?)?;
        }
        for machine in 0..MACHINES {
            let drop_ins = self.node_folder(machine).join("kubernetes/kubelet.conf.d");
            fs::create_dir_all(&drop_ins)
                .and_then(|()| fs::write(drop_ins.join("test.conf"), KubeletMachines::KUBELET_DROP_IN))
                .context("cannot write the settings of a kubelet")?;
        }
        Ok(())
    }

    fn wait_until_ready(&self) -> Result<()> {
        let kubeconfig = self.kubeconfig().display().to_string();
        wait_until("there is a kubeconfig", START_LIMIT, || {
            self.revoada(0, &["kubeconfig", "--out", &kubeconfig], "")
        })?;
        let wait = [
            "kubectl",
            "--kubeconfig",
            &kubeconfig,
            "wait",
            "--for=condition=Ready",
            "--timeout=1s",
        ];
        for node in (1..=MACHINES).map(|number| format!("node/node-{number}")) {
            let words = [&wait[..], &[&node]].concat();
            wait_until(&format!("{node} is ready"), START_LIMIT, || {
                self.machines.does(0, &words)
            })?;
        }
        wait_until("the cluster is healthy", START_LIMIT, || {
            self.revoada(0, &["health"], "")
        })
        .map(drop)
    }

    fn save_logs(&self, machine: usize) -> Result<()> {
        let (from, to) = (
            self.node_folder(machine),
            self.results.join(format!("node-{}", machine + 1)),
        );
        fs::create_dir_all(&to)?;
        let of_kubernetes = fs::read_dir(from.join("kubernetes")).into_iter().flatten().flatten();
        let files = of_kubernetes.map(|entry| entry.path());
        for file in files.chain([self.machines.runtime_log(machine), from.join("node.log")]) {
            if let Some(name) = file.file_name()
                && file.extension().is_some_and(|extension| extension == "log")
            {
                fs::copy(&file, to.join(name))?;
            }
        }
        Ok(())
    }
}

impl Drop for ConformanceCluster {
    fn drop(&mut self) {
        for machine in 0..MACHINES {
            if let Err(error) = self.save_logs(machine) {
                eprintln!("warning: cannot save the logs of node-{}: {error:#}", machine + 1);
            }
        }
    }
}

/// Starts the machines' DNS server, which knows no name. Without one, each query for an outside name would wait for its timeout.
fn start_resolver(machines: &KubeletMachines, path: &OsStr) -> Result<BackgroundProcess> {
    let (file, address) = (machines.folder().join("Corefile"), KubeletMachines::GATEWAY);
    let settings = format!(".:53 {{\nbind {address}\ntemplate ANY ANY {{\nrcode NXDOMAIN\n}}\n}}\n");
    fs::write(&file, settings).context("cannot write the settings of CoreDNS")?;
    let mut command = machines.wire().command("coredns");
    BackgroundProcess::start(command.arg("-conf").arg(file).env("PATH", path).stdout(Stdio::null()))
}
