//! A Kubernetes on machines of their own, with Pods in real containers, one of which loses power.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use revoada::attest::Role;
use revoada::core::declaration::{DraftDeclaration, FabricFace};
use revoada::core::payloads::{KUBE_APISERVER, ProgramState};
use revoada::node::KubeconfigWanted;
use revoada::store::admin::{ClusterStatus, NodeStatus};
use serde_json::{Value, json};

use super::api::Api;
use super::face::declared;
use super::{MAPS, PATIENCE, config_map, map_name, names_in_pages, namespace, traffic};
use crate::pages::shown_commands;
use crate::support::{Machines, TestCluster, not_run, peer, program, until};

const MACHINES: usize = 5;
pub const PODS: usize = 10;
/// The time between two writes of the client.
const BEAT: Duration = Duration::from_millis(100);
/// The kubelet, kube-proxy and the DNS.
pub const PROGRAMS_OF_MACHINES: usize = 3;
/// For how long a client in a Pod may be without an answer while a machine is gone and nobody knows it yet. Each fifth attempt goes to a
/// Pod that was there, and costs a second: so many in a row are as good as impossible.
const UNANSWERED_MAX: Duration = Duration::from_secs(10);
pub const DROP_IN: &str = test_machines::KubeletMachines::KUBELET_DROP_IN;

/// The machines go first: what runs there writes into the folder of the cluster.
pub struct World {
    pub machines: Machines,
    pub cluster: TestCluster,
    pub kubeconfig: String,
}

impl World {
    /// Five machines whose cluster runs a Kubernetes.
    pub async fn boot(peers: &Path) -> Self {
        Self::boot_with(peers, peers, 2).await
    }

    /// The same with the programs of Kubernetes in a folder of their own, and so many standbys.
    pub async fn boot_with(peers: &Path, programs: &Path, standbys: u32) -> Self {
        let change = |draft: &mut DraftDeclaration| {
            draft.face = FabricFace::new(declared(programs));
            draft.strategy.standbys = standbys;
        };
        Self::boot_as(peers, "cluster-3m-nw", MACHINES, change).await
    }

    /// So many machines in a topology. `change` declares the Kubernetes.
    pub async fn boot_as(
        peers: &Path,
        topology: &str,
        count: usize,
        change: impl FnOnce(&mut DraftDeclaration),
    ) -> Self {
        let machines = Machines::boot(peers, count);
        let mut world = Self {
            cluster: prepare(&machines, topology, count, change),
            machines,
            kubeconfig: String::new(),
        };
        world.cluster.start_all();
        world.cluster.settled().await;
        world.with_new_kubeconfig().await
    }

    /// Replaces the credentials by those of the current CAs.
    pub async fn with_new_kubeconfig(self) -> Self {
        let wanted = KubeconfigWanted {
            user: "operator".to_owned(),
            group: "system:masters".to_owned(),
            valid_s: 3_600,
            outside: false,
        };
        let kubeconfig = until("a kubeconfig is given", PATIENCE, async || {
            let given = self.cluster.nodes[0].client().kubeconfig(&wanted).await;
            given.map_err(|error| error.to_string())
        })
        .await;
        Self { kubeconfig, ..self }
    }

    /// A client on a machine. Each has the same address for the API.
    pub fn api_at(&self, machine: usize) -> Api {
        let namespace = self.machines.network(machine);
        Api::of_kubeconfig(&self.kubeconfig).from(Arc::new(move |address| namespace.connect(address)))
    }

    /// Waits until Kubernetes has all machines: whether each is control plane.
    pub async fn nodes(api: &Api) -> BTreeMap<String, bool> {
        let what = "five nodes are ready, and three are control plane";
        until(what, PATIENCE, async || {
            let nodes = ready_nodes(api).await?;
            let is_whole = nodes.len() == MACHINES && nodes.values().filter(|is| **is).count() == 3;
            is_whole.then_some(nodes.clone()).ok_or(format!("{nodes:?}"))
        })
        .await
    }
}

fn prepare(
    machines: &Machines,
    topology: &str,
    count: usize,
    change: impl FnOnce(&mut DraftDeclaration),
) -> TestCluster {
    let addresses: Vec<_> = (0..count).map(Machines::address).collect();
    let mut cluster = TestCluster::prepare_as_at(topology, &addresses, change);
    machines.house(&mut cluster);
    for node in &cluster.nodes {
        let drop_ins = node.config.folder.join("kubernetes/kubelet.conf.d");
        fs::create_dir_all(&drop_ins).unwrap();
        fs::write(drop_ins.join("test.conf"), DROP_IN).unwrap();
    }
    cluster
}

pub fn deployment() -> Value {
    let labels = json!({"app": "web"});
    let container = json!({
        "name": "web", "image": "localhost/bb:1", "imagePullPolicy": "Never",
        "command": ["sh", "-c", "mkdir -p /tmp/w && echo $HOSTNAME >/tmp/w/index.html && exec httpd -f -p 8080 -h /tmp/w"],
        "readinessProbe": {"httpGet": {"path": "/index.html", "port": 8080}, "periodSeconds": 1},
    });
    let spread = json!({
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
        "nodeTaintsPolicy": "Honor",
        "labelSelector": {"matchLabels": labels},
    });
    let leaves = |taint: &str| {
        json!({
            "key": format!("node.kubernetes.io/{taint}"), "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1,
        })
    };
    let tolerations = ["not-ready", "unreachable"].map(leaves);
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"replicas": PODS, "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels},
            "spec": {
                "terminationGracePeriodSeconds": 0, "containers": [container], "topologySpreadConstraints": [spread],
                "tolerations": tolerations,
            },
        }},
    })
}

/// Returns the nodes that Kubernetes reports as ready, and for each whether it is marked as control plane.
pub async fn ready_nodes(api: &Api) -> Result<BTreeMap<String, bool>, String> {
    let nodes = api.get("/api/v1/nodes").await?;
    let is_ready = |node: &&Value| {
        let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|one| one["type"] == "Ready" && one["status"] == "True")
    };
    let ready = nodes["items"].as_array().unwrap().iter().filter(is_ready);
    let reported = ready.map(|node| {
        let labels = &node["metadata"]["labels"];
        let name = node["metadata"]["name"].as_str().unwrap().to_owned();
        (name, labels["node-role.kubernetes.io/control-plane"].is_string())
    });
    Ok(reported.collect())
}

/// The containers of a node: their ids, and how often they were started again.
pub async fn containers(api: &Api, node: &str) -> Result<BTreeSet<(String, u64)>, String> {
    let pods = api
        .get(&format!(
            "/api/v1/namespaces/load/pods?fieldSelector=spec.nodeName={node}"
        ))
        .await?;
    let pods = pods["items"].as_array().unwrap().iter();
    let reported = pods.map(|pod| {
        let container = &pod["status"]["containerStatuses"][0];
        let id = container["containerID"].as_str().unwrap_or_default().to_owned();
        (id, container["restartCount"].as_u64().unwrap_or_default())
    });
    Ok(reported.collect())
}

/// The nodes whose API server is ready.
pub fn servers(status: &ClusterStatus) -> BTreeSet<String> {
    let serves = |node: &&NodeStatus| {
        let mut programs = node.programs.iter();
        node.role == Role::ControlPlane
            && programs.any(|seen| seen.name == KUBE_APISERVER && seen.state == ProgramState::Ready)
    };
    status
        .nodes
        .iter()
        .filter(serves)
        .map(|node| node.name.clone())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs REVOADA_PEERS"]
async fn a_machine_of_the_control_plane_loses_power_and_pods_do_not_notice() {
    let peers = match Machines::peers() {
        Ok(peers) => peers,
        Err(missing) => return not_run("a Kubernetes on machines of their own", &missing),
    };
    let began = Instant::now();
    let reported = |what: &str| println!("{:6.1} s  {what}", began.elapsed().as_secs_f32());
    let mut world = World::boot_with(&peers, &peers, 1).await;
    reported("the machines have booted, and their cluster has its shape");
    let (leader, _) = world.cluster.look_from_leader().await.unwrap();
    let (_, workers) = world.cluster.followers_and_workers().await;
    let (api, client) = (world.api_at(workers[0]), world.api_at(workers[0]));
    let nodes = World::nodes(&api).await;
    let World { machines, cluster, .. } = &mut world;
    reported("five nodes are ready");
    api.create("/api/v1/namespaces", &namespace("load")).await;
    api.create("/apis/apps/v1/namespaces/load/deployments", &deployment())
        .await;
    let path = "/apis/apps/v1/namespaces/load/deployments/web";
    until("the Deployment runs", PATIENCE, async || {
        let status = api.get(path).await?["status"].take();
        (status["readyReplicas"] == PODS)
            .then_some(())
            .ok_or(status.to_string())
    })
    .await;
    reported("the Deployment runs");
    traffic::start(&api, MACHINES).await;
    reported("a Pod on each machine is answered by a Service that it knows by name");
    let mut before = BTreeMap::new();
    for name in nodes.keys() {
        let found = containers(&api, name).await.unwrap();
        assert!(!found.is_empty(), "no Pod is on {name}");
        before.insert(name.clone(), found);
    }

    // The process of a node is killed and started again: its kubelet and its containers are still the same.
    let restarted = &mut cluster.nodes[workers[1]];
    let (name, folder) = (restarted.name().to_owned(), restarted.config.folder.clone());
    let kubelet = || fs::read_to_string(folder.join("kubernetes/kubelet.pid")).unwrap();
    let its_kubelet = kubelet();
    machines.run(
        workers[1],
        &["sh", "-c", &format!("kill -9 $(cat {}/node.pid)", folder.display())],
    );
    restarted.kill();
    restarted.start();
    cluster.settled().await;
    until("the node has its kubelet again", PATIENCE, async || {
        let (_, status) = cluster.look_from_leader().await?;
        let node = status.nodes.iter().find(|node| node.name == name).unwrap();
        let is_back = node.programs.len() == PROGRAMS_OF_MACHINES
            && node.programs.iter().all(|seen| seen.state == ProgramState::Ready);
        is_back.then_some(()).ok_or(format!("{node:?}"))
    })
    .await;
    assert_eq!(kubelet(), its_kubelet, "another kubelet runs");
    assert_eq!(containers(&api, &name).await.unwrap(), before[&name], "Pods of {name}");
    reported("a node was killed and started again");

    // A client on a worker writes by the one address while the leader's machine loses power.
    let (written, enough) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let writing = tokio::spawn({
        let (written, enough, api) = (written.clone(), enough.clone(), client);
        async move {
            let mut longest = Duration::ZERO;
            while !enough.load(Ordering::Relaxed) {
                let asked = Instant::now();
                api.create(MAPS, &config_map(written.load(Ordering::Relaxed))).await;
                longest = longest.max(asked.elapsed());
                written.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(BEAT.saturating_sub(asked.elapsed())).await;
            }
            longest
        }
    });
    let more = async |what: &str| {
        let there = written.load(Ordering::Relaxed);
        until(what, PATIENCE, async || match written.load(Ordering::Relaxed) {
            now if now >= there + 20 => Ok(()),
            now => Err(format!("{} more were", now - there)),
        })
        .await;
    };
    more("twenty are written before").await;
    let victim = cluster.nodes[leader].name().to_owned();
    let off = Instant::now();
    machines.power_off(leader, &mut cluster.nodes[leader]);
    let servers = until("three API servers are ready again", PATIENCE, async || {
        let (_, status) = cluster.look_from_leader().await?;
        let servers = servers(&status);
        let is_whole = servers.len() == 3 && !servers.contains(&victim);
        is_whole.then_some(servers).ok_or(format!("{:?}", status.nodes))
    })
    .await;
    let again = off.elapsed();
    more("twenty are written behind").await;
    enough.store(true, Ordering::Relaxed);
    let longest = writing.await.unwrap();
    reported(&format!(
        "{victim} lost power: three API servers after {again:?}, the longest wait for an answer was {longest:?}"
    ));
    let expected: BTreeSet<String> = (0..written.load(Ordering::Relaxed)).map(map_name).collect();
    let listed: BTreeSet<String> = names_in_pages(&api, MAPS, 500).await.into_iter().collect();
    let lost: Vec<_> = expected.difference(&listed).collect();
    assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");

    // The promoted worker is marked as control plane, and keeps its containers.
    let successor = servers.iter().find(|name| !nodes[*name]).unwrap();
    until("Kubernetes knows of the promotion", PATIENCE, async || {
        let now = ready_nodes(&api).await?;
        (now.get(successor) == Some(&true))
            .then_some(())
            .ok_or(format!("{now:?}"))
    })
    .await;
    assert_eq!(
        containers(&api, successor).await.unwrap(),
        before[successor],
        "Pods of {successor}"
    );
    for machine in nodes.keys().filter(|name| **name != victim) {
        let gap = traffic::longest_gap(&api, machine).await;
        assert!(gap < UNANSWERED_MAX, "a Pod on {machine} had no answer for {gap:?}");
    }

    // The machine stays away, and what ran there runs elsewhere.
    let pods_of = async |node: &str| {
        let path = format!("/api/v1/namespaces/load/pods?fieldSelector=spec.nodeName={node}");
        let pods = api.get(&path).await?["items"].take();
        let is_ready = |pod: &&Value| {
            let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
            conditions.any(|one| one["type"] == "Ready" && one["status"] == "True")
        };
        Ok::<_, String>(pods.as_array().unwrap().iter().filter(is_ready).count())
    };
    until("its Pods run elsewhere", PATIENCE, async || {
        let mut ready = 0;
        for machine in nodes.keys().filter(|name| **name != victim) {
            ready += pods_of(machine).await?;
        }
        (ready == PODS).then_some(()).ok_or(format!("{ready} Pods are ready"))
    })
    .await;
    reported(&format!(
        "the Pods of {victim} run elsewhere, {:?} after it lost power",
        off.elapsed()
    ));

    machines.start(leader);
    cluster.nodes[leader].start();
    cluster.settled().await;
    until("the machine is back as a worker", PATIENCE, async || {
        let (_, status) = cluster.look_from_leader().await?;
        let now = ready_nodes(&api).await?;
        let node = status.nodes.iter().find(|node| node.name == victim).unwrap();
        let runs_pods = node
            .programs
            .iter()
            .filter(|seen| seen.state == ProgramState::Ready)
            .count()
            == PROGRAMS_OF_MACHINES;
        let is_back = now.get(&victim) == Some(&false) && node.role == Role::Worker && runs_pods;
        is_back.then_some(()).ok_or(format!("{node:?} {now:?}"))
    })
    .await;
    reported("the machine is back as a worker");

    // A container runtime that hangs takes connections still.
    let complains = async |complains: bool| {
        until("the kubelet's node tells of its runtime", PATIENCE, async || {
            let (_, status) = cluster.look_from_leader().await?;
            let node = status.nodes.iter().find(|node| node.name == victim).unwrap();
            let reported = node
                .programs
                .iter()
                .map(|seen| seen.detail.as_str())
                .collect::<String>();
            (reported.contains("no container runtime responds") == complains)
                .then_some(())
                .ok_or(reported)
        })
        .await;
    };
    machines.freeze_runtime(leader, true);
    complains(true).await;
    machines.freeze_runtime(leader, false);
    complains(false).await;
    reported("a container runtime that hung was named");

    // A node of the control plane is emptied before it is drained, one Pod after the other as the budget wants it, and filled again
    // when it is restored.
    let budget = json!({
        "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "web"},
        "spec": {"maxUnavailable": 1, "selector": {"matchLabels": {"app": "web"}}},
    });
    api.create("/apis/policy/v1/namespaces/load/poddisruptionbudgets", &budget)
        .await;
    until("all Pods are ready again", PATIENCE, async || {
        let status = api.get(path).await?["status"].take();
        (status["readyReplicas"] == PODS)
            .then_some(())
            .ok_or(status.to_string())
    })
    .await;
    let is_open = async || {
        let node = api.get(&format!("/api/v1/nodes/{successor}")).await?;
        Ok::<_, String>(node["spec"]["unschedulable"] != true)
    };
    // A node without the cluster's data can be asked as well.
    let (_, status) = cluster.look_from_leader().await.unwrap();
    let has_nothing = status.nodes.iter().find(|node| !node.voter && !node.learner);
    let asked = cluster.index_of(&has_nothing.unwrap().name);
    let socket = cluster.sockets()[asked].display().to_string();
    // Nobody would start this one elsewhere, so nothing is drained as long as it is there.
    let alone = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "alone"},
        "spec": {"nodeName": successor, "containers": [{"name": "alone", "image": "localhost/bb:1", "command": ["true"]}]},
    });
    api.create("/api/v1/namespaces/load/pods", &alone).await;
    let mut command = tokio::process::Command::new(program());
    let refused = command.args(["--endpoint", &socket, "drain", successor]).output();
    let refused = refused.await.unwrap();
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(
        refused.status.code() == Some(6) && message.contains("load/alone"),
        "{refused:?}"
    );
    assert_eq!(is_open().await, Ok(true), "after a refusal");
    api.delete("/api/v1/namespaces/load/pods/alone").await.unwrap();
    for (action, is_open_then) in [("drain", false), ("restore", true)] {
        let mut command = tokio::process::Command::new(program());
        let done = command.args(["--endpoint", &socket, action, successor]).output();
        let done = tokio::time::timeout(PATIENCE, done).await.expect(action).unwrap();
        assert!(done.status.success(), "{action}: {done:?}");
        assert_eq!(is_open().await, Ok(is_open_then), "after {action}");
        if action == "drain" {
            // Kubernetes deletes the object of a Pod a moment after the Pod has ended.
            until("a drained node has no Pods", PATIENCE, async || {
                let left = containers(&api, successor).await?;
                left.is_empty().then_some(()).ok_or(format!("{left:?}"))
            })
            .await;
            hands_over(cluster, successor).await;
        }
    }
    reported("it was drained and restored");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs REVOADA_PEERS"]
async fn the_commands_for_servers_work() {
    let found = Machines::peers().and_then(|peers| Ok((peers, peer("kubectl-1.36", "kubernetes-clients")?)));
    let (peers, kubectl) = match found {
        Ok(found) => found,
        Err(missing) => return not_run("the manual's commands for servers", &missing),
    };
    let world = World::boot(&peers).await;
    let api = world.api_at(0);
    World::nodes(&api).await;
    // The reader has this class, and a registry.
    let class = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "kubernetes.io/no-provisioner",
        "metadata": {"name": "fast"},
    });
    api.create("/apis/storage.k8s.io/v1/storageclasses", &class).await;
    for machine in 0..MACHINES {
        let tag = "ctr -n k8s.io images tag localhost/bb:1 docker.io/library/nginx:1";
        world.machines.run(machine, &["sh", "-c", tag]);
    }
    let folder = world.cluster.path().join("reader");
    fs::create_dir(&folder).unwrap();
    symlink(program(), folder.join("revoada")).unwrap();
    symlink(kubectl, folder.join("kubectl")).unwrap();

    let page = include_str!("../../../../../docs/kubernetes.md");
    let shown = shown_commands(page, "the_commands_for_servers_work");
    let commands: Vec<String> = shown.into_iter().map(|shown| shown.command).collect();
    // The nodes of a test have their folders where the test can read them.
    let (voters, _) = world.cluster.followers_and_workers().await;
    let data = world.cluster.nodes[voters[0]].config.folder.to_str().unwrap();
    let commands = commands
        .join("\n")
        .replace("revoada ", &format!("revoada --endpoint {data} "));
    let script = format!("cd '{}'\nPATH=$PWD:$PATH\n{commands}", folder.display());
    world
        .machines
        .run(voters[0], &["timeout", "300", "sh", "-exc", &script]);
}

/// Waits until a node that is drained has given its vote and its programs away. There are three API servers all the time.
async fn hands_over(cluster: &TestCluster, drained: &str) {
    let fewest = std::cell::RefCell::new((MACHINES, String::new()));
    until("a drained node runs nothing for its role", PATIENCE, async || {
        let (_, status) = cluster.look_from_leader().await?;
        let servers = || {
            let programs = status
                .nodes
                .iter()
                .flat_map(|node| node.programs.iter().map(move |seen| (node, seen)));
            programs.filter(|(_, seen)| seen.name == KUBE_APISERVER)
        };
        let ready = servers().filter(|(_, seen)| seen.state == ProgramState::Ready);
        let count = ready.count();
        if count < fewest.borrow().0 {
            *fewest.borrow_mut() = (count, format!("{:?}", status.nodes));
        }
        let node = status.nodes.iter().find(|node| node.name == drained).unwrap();
        let is_out = !node.voter && servers().all(|(node, _)| node.name != drained);
        is_out.then_some(()).ok_or(format!("{node:?}"))
    })
    .await;
    let (fewest, seen) = fewest.into_inner();
    assert_eq!(fewest, 3, "API servers that were ready at the least: {seen}");
}
