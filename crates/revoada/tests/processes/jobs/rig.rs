//! A cluster with the Nomad API, and the ways in which its users reach it.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use revoada::core::FeatureLevel;
use revoada::core::declaration::{DraftDeclaration, FabricFace, FaceSpec};
use revoada::node::config::JobsConfig;
use serde_json::{Value, json};

use crate::support::{Hosts, PATIENCE, TestCluster, free_address, own_loopback, patient, program, steady, until};

/// A cluster that runs jobs. Dropping it kills its tasks too.
pub struct JobsRig {
    pub cluster: TestCluster,
}

/// Returns a service of one group `g` with one task `t`, which runs a script and is healthy at once.
pub fn raw_job(id: &str, script: &str) -> Value {
    let task = json!({
        "Name": "t",
        "Driver": "raw_exec",
        "Config": {"command": "/bin/sh", "args": ["-c", script]},
        "Resources": {"CPU": 1, "MemoryMB": 32},
    });
    let group = json!({"Name": "g", "Update": {"MaxParallel": 0}, "EphemeralDisk": {"SizeMB": 101}, "Tasks": [task]});
    json!({"ID": id, "Name": id, "TaskGroups": [group]})
}

/// Declares the Nomad API.
pub fn declare(draft: &mut DraftDeclaration) {
    let region = "global".to_owned();
    draft.face = FabricFace::new(FaceSpec::Nomad { region });
}

/// Declares the Nomad API in a cluster that is [`steady`].
pub fn declare_steady(draft: &mut DraftDeclaration) {
    declare(draft);
    steady(draft);
}

impl JobsRig {
    /// Prepares nodes on loopback, whose roles a busy machine does not change.
    pub fn prepare(topology: &str, count: usize) -> Self {
        Self::prepare_as(topology, count, declare)
    }

    /// As [`Self::prepare`], with the API that `declare` sets.
    pub fn prepare_as(topology: &str, count: usize, declare: fn(&mut DraftDeclaration)) -> Self {
        let host = own_loopback();
        let mut cluster = TestCluster::prepare_as_at(topology, &vec![host; count], |draft| {
            declare(draft);
            patient(draft);
        });
        for node in &mut cluster.nodes {
            node.config.jobs = Some(JobsConfig {
                listen: free_address(host),
                ..JobsConfig::default()
            });
        }
        Self { cluster }.without_engine()
    }

    /// Prepares a node on each host.
    pub fn prepare_on(hosts: &Hosts, topology: &str) -> Self {
        Self::prepare_on_as(hosts, topology, declare)
    }

    /// As [`Self::prepare_on`], with the API that `declare` sets.
    pub fn prepare_on_as(hosts: &Hosts, topology: &str, declare: fn(&mut DraftDeclaration)) -> Self {
        let addresses: Vec<IpAddr> = hosts.addresses();
        let mut cluster = TestCluster::prepare_as_at(topology, &addresses, declare);
        for (host, node) in cluster.nodes.iter_mut().enumerate() {
            node.launcher = hosts.network(host).launcher().into();
        }
        Self { cluster }.without_engine()
    }

    /// Keeps the nodes away from the machine's own containers.
    fn without_engine(mut self) -> Self {
        for node in &mut self.cluster.nodes {
            node.config.jobs.get_or_insert_default().engine = Some("/bin/false".into());
        }
        self
    }

    /// Makes it a cluster of the newest release, which is `program`. Nothing may run yet.
    pub fn run_release(&mut self, program: &Path) {
        let cluster = &mut self.cluster;
        cluster.cluster_file = cluster.cluster_file.clone().at_level(FeatureLevel::OLDEST_SERVED);
        fs::write(&cluster.nodes[0].config.genesis, cluster.cluster_file.render()).unwrap();
        for node in &mut cluster.nodes {
            node.program = Some(program.display().to_string());
        }
    }

    pub async fn start(&mut self) {
        self.cluster.start_all();
        self.all_are_ready().await;
        self.cluster.settled().await;
    }

    /// Waits until all nodes take work and the cluster tolerates a failure. A node may be quarantined for flapping.
    pub async fn all_are_ready(&self) {
        until("all nodes are ready for work", PATIENCE, async || {
            let nodes = self.call(0, "GET", "/v1/nodes", &Value::Null)?;
            let ready = nodes
                .as_array()
                .into_iter()
                .flatten()
                .filter(|node| node["Status"] == "ready");
            (ready.count() == self.cluster.nodes.len())
                .then_some(())
                .ok_or(nodes.to_string())
        })
        .await;
        until("the cluster tolerates a failure", PATIENCE, async || {
            let redundancy = self.cluster.look_from_leader().await?.1.cluster.redundancy;
            let is_whole =
                redundancy.voters == redundancy.voters_declared && redundancy.voters_caught_up == redundancy.voters;
            is_whole.then_some(()).ok_or(format!("{redundancy:?}"))
        })
        .await;
    }

    /// Calls Nomad's API on a node's control socket.
    pub fn call(&self, node: usize, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        call_nomad(&self.cluster.nodes[node].config.control_socket(), method, path, body)
    }

    /// As [`Self::call`], until it succeeds: an election may come between.
    pub async fn call_patiently(&self, node: usize, method: &str, path: &str, body: &Value) -> Value {
        until(&format!("{method} {path} succeeds"), PATIENCE, async || {
            self.call(node, method, path, body)
        })
        .await
    }

    /// As [`Self::call`], until it is refused with this text.
    pub async fn is_refused(&self, node: usize, method: &str, path: &str, body: &Value, text: &str) {
        until(&format!("{method} {path} is refused"), PATIENCE, async || {
            let answer = self.call(node, method, path, body).unwrap_err();
            answer.contains(text).then_some(()).ok_or(answer)
        })
        .await;
    }

    pub async fn submit(&self, node: usize, job: &Value) {
        let body = json!({"Job": job});
        until("the job is taken", PATIENCE, async || {
            self.call(node, "PUT", "/v1/jobs", &body)
        })
        .await;
    }

    /// Returns the allocations of a job that should run and do.
    pub fn running(&self, node: usize, job: &str) -> Result<Vec<Value>, String> {
        let all = self.call(node, "GET", &format!("/v1/job/{job}/allocations"), &Value::Null)?;
        let all = all.as_array().into_iter().flatten();
        Ok(all
            .filter(|one| one["ClientStatus"] == "running" && one["DesiredStatus"] == "run")
            .cloned()
            .collect())
    }

    /// Waits until so many allocations of a job run.
    pub async fn runs(&self, node: usize, job: &str, count: usize) -> Vec<Value> {
        until(&format!("{count} allocations of {job} run"), 3 * PATIENCE, async || {
            let running = self.running(node, job)?;
            let all = || self.call(node, "GET", &format!("/v1/job/{job}/allocations"), &Value::Null);
            (running.len() == count)
                .then_some(running)
                .ok_or_else(|| format!("{:?}", all().map(|all| all.to_string())))
        })
        .await
    }

    /// Returns the node of an allocation.
    pub fn node_of(&self, allocation: &Value) -> usize {
        self.cluster.index_of(allocation["NodeName"].as_str().unwrap())
    }

    /// Writes a file beside the nodes' folders.
    pub fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.cluster.path().join(name);
        fs::write(&path, text).unwrap();
        path
    }

    /// Returns the command `revoada`, as root on a node.
    pub fn command(&self, node: usize, arguments: &[&str]) -> Command {
        let mut command = Command::new(program());
        command
            .arg("--endpoint")
            .arg(self.cluster.nodes[node].config.control_socket());
        command
            .args(arguments)
            .current_dir(self.cluster.path())
            .env("NO_PROXY", "*")
            // Keeps `deploy` and `apply` away from the machine's own volumes.
            .env("REVOADA_ENGINE", "/bin/false")
            .stdin(Stdio::null());
        command
    }

    /// Runs `revoada`, which has to succeed, and returns both its outputs.
    pub fn revoada(&self, node: usize, arguments: &[&str]) -> String {
        succeeds(self.command(node, arguments).output().unwrap())
    }

    /// Ends a node's process and its tasks at once.
    pub fn power_off(&mut self, node: usize) {
        let node = &mut self.cluster.nodes[node];
        node.kill();
        revoada_agent::kill_tasks(&node.config.folder.join(JobsConfig::FOLDER), false).unwrap();
    }
}

/// Returns true if a process has not exited. In a container nothing may reap an orphan.
pub fn is_alive(pid: &str) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

/// Returns both outputs of a command.
pub fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Returns both outputs of a command that has to succeed.
pub fn succeeds(output: Output) -> String {
    assert!(output.status.success(), "{}: {}", output.status, printed(&output));
    printed(&output)
}

/// Kills the ingress process of a node. It needs a runtime of its own, because that of the test cannot be blocked on.
fn end_ingress(folder: &Path) {
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap()
    };
    std::thread::scope(|scope| {
        scope.spawn(|| runtime().block_on(revoada_ingress::serving::end_processes(folder, false)));
    });
}

impl Drop for JobsRig {
    fn drop(&mut self) {
        for node in &mut self.cluster.nodes {
            node.kill();
            end_ingress(&node.config.folder);
            if let Err(error) = revoada_agent::kill_tasks(&node.config.folder.join(JobsConfig::FOLDER), false) {
                eprintln!("tasks of {} are left behind: {error}", node.name());
            }
        }
    }
}

/// Calls Nomad's API on a control socket.
pub fn call_nomad(control: &Path, method: &str, path: &str, body: &Value) -> Result<Value, String> {
    let exchange = || {
        let mut socket = UnixStream::connect(control)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let request = format!(
            "{method} /v1/nomad{path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        socket.write_all(request.as_bytes())?;
        let mut answer = String::new();
        socket.read_to_string(&mut answer).map(|_| answer)
    };
    let answer = exchange().map_err(|error| error.to_string())?;
    match answer.split_once("\r\n\r\n") {
        Some((head, body)) if head.contains(" 200 ") => Ok(serde_json::from_str(body).unwrap_or(json!(body))),
        _ => Err(answer),
    }
}
