//! A Pod that must never run twice, on machines that lose power or their network.
//!
//! The Pod appends a line to a file of the host every 50 ms: its node, and the time since the host's boot, which is the same clock on all
//! machines. It goes on while its machine is cut off, as a database would.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use revoada::core::roles::NodeState;
use revoada::store::admin::RoleRequest;
use serde_json::{Value, json};

use super::api::Api;
use super::machines::World;
use super::{PATIENCE, namespace};
use crate::support::{Machines, not_run, until};

/// The goal for the time until the Pod runs elsewhere.
const ELSEWHERE_MAX: Duration = Duration::from_secs(60);
const PODS: &str = "/api/v1/namespaces/load/pods";
/// The annotation of what must not run twice.
const ASKS: &str = "revoada.dev/fence";

/// One line of the Pod.
#[derive(Debug, Clone, PartialEq)]
struct Beat {
    node: String,
    /// Time since the host's boot, in seconds.
    at: f64,
}

/// The folder that all machines see.
struct Witness(PathBuf);

impl Witness {
    fn new() -> Self {
        let folder = std::env::temp_dir().join(format!("revoada-witness-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        Self(folder)
    }

    fn beats(&self) -> Vec<Beat> {
        let text = fs::read_to_string(self.0.join("beats")).unwrap_or_default();
        let beats = text.lines().filter_map(|line| {
            let (node, at) = line.split_once(' ')?;
            let (node, at) = (node.to_owned(), at.parse().ok()?);
            Some(Beat { node, at })
        });
        let mut beats: Vec<Beat> = beats.collect();
        beats.sort_by(|a, b| a.at.total_cmp(&b.at));
        beats
    }

    /// The pauses in which the Pod went from one node to another, in seconds. Two that run at once go to and fro.
    fn moves(&self) -> Vec<f64> {
        let beats = self.beats();
        let pairs = beats.windows(2).filter(|pair| pair[0].node != pair[1].node);
        pairs.map(|pair| pair[1].at - pair[0].at).collect()
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

/// Creates the database. Only the class of its volume marks it as something that must not run twice.
async fn create_database(api: &Api, witness: &Path) {
    api.create("/api/v1/namespaces", &namespace("load")).await;
    let class = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "kubernetes.io/no-provisioner",
        "metadata": {"name": "shared", "annotations": {ASKS: "true"}},
    });
    let volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "witness"},
        "spec": {
            "storageClassName": "shared", "capacity": {"storage": "1Mi"}, "accessModes": ["ReadWriteOnce"],
            "hostPath": {"path": witness, "type": "Directory"},
        },
    });
    api.create("/apis/storage.k8s.io/v1/storageclasses", &class).await;
    api.create("/api/v1/persistentvolumes", &volume).await;
    api.create("/apis/apps/v1/namespaces/load/statefulsets", &database())
        .await;
}

fn database() -> Value {
    let labels = json!({"app": "db"});
    let beat = r#"while read up _ </proc/uptime; do echo "$NODE $up" >>/w/beats; sleep 0.05; done"#;
    let container = json!({
        "name": "db", "image": "localhost/bb:1", "imagePullPolicy": "Never", "command": ["sh", "-c", beat],
        "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
        "volumeMounts": [{"name": "w", "mountPath": "/w"}],
    });
    let claim = json!({
        "metadata": {"name": "w"},
        "spec": {
            "storageClassName": "shared", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}},
        },
    });
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"},
        "spec": {"replicas": 1, "serviceName": "db", "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels},
            "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]},
        }, "volumeClaimTemplates": [claim]},
    })
}

/// Waits until the Pod runs on a node that is fenced. Returns the machine.
async fn fenced(world: &World, api: &Api) -> usize {
    until("the Pod runs on a fenced node", PATIENCE, async || {
        let pod = api.get(&format!("{PODS}/db-0")).await?;
        let name = pod["spec"]["nodeName"].as_str().unwrap_or_default();
        let (_, status) = world.cluster.look_from_leader().await?;
        let node = status.nodes.iter().find(|node| node.name == name);
        let programs = node.map(|node| &node.programs).ok_or("it has no node")?;
        let is_fenced = programs
            .iter()
            .any(|seen| seen.name == "fence" && seen.state.name() == "ready");
        let is_running = pod["status"]["phase"] == "Running";
        (is_fenced && is_running)
            .then(|| world.cluster.index_of(name))
            .ok_or(format!("{programs:?}"))
    })
    .await
}

/// Waits until a machine that came back may get Pods again. One that fails often is quarantined.
async fn whole_again(world: &World, name: &str) {
    until("the machine is a whole member again", PATIENCE, async || {
        let (leader, status) = world.cluster.look_from_leader().await?;
        let node = status
            .nodes
            .iter()
            .find(|node| node.name == name)
            .ok_or("it is missing")?;
        if node.state != NodeState::Active {
            let client = world.cluster.nodes[leader].client();
            let restored = client.request_role(name, RoleRequest::Restore, false).await;
            return Err(format!("{:?}, {restored:?}", node.state));
        }
        Ok(())
    })
    .await;
    world.cluster.settled().await;
}

/// Number of times that the machine with the Pod fails.
const FAILURES: usize = 30;

/// Cuts the power or the network of the machine on which the Pod runs, and prints the figures of the documentation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs REVOADA_PEERS"]
async fn a_pod_never_runs_twice_while_thirty_machines_are_lost() {
    let peers = match Machines::peers() {
        Ok(peers) => peers,
        Err(missing) => return not_run("a Pod that must not run twice", &missing),
    };
    let began = Instant::now();
    let reported = |what: &str| println!("{:6.1} s  {what}", began.elapsed().as_secs_f32());
    let mut world = World::boot(&peers).await;
    World::nodes(&world.api_at(0)).await;
    reported("five nodes are ready");
    let witness = Witness::new();
    let api = world.api_at(0);
    // The API servers call the webhook only once the leader has registered it.
    until("bindings are reviewed", PATIENCE, async || {
        let path = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/fencing.revoada.dev";
        api.get(path).await.map(drop)
    })
    .await;
    create_database(&api, &witness.0).await;
    let mut victim = fenced(&world, &api).await;
    let pod = api.get(&format!("{PODS}/db-0")).await.unwrap();
    assert_eq!(pod["metadata"]["annotations"][ASKS], "true", "{pod}");
    let (_, status) = world.cluster.look_from_leader().await.unwrap();
    let programs = status.nodes.iter().flat_map(|node| &node.programs);
    let fences = programs.filter(|seen| seen.name == "fence").count();
    assert_eq!(fences, 1, "a node is fenced that has no such Pod");
    let mut waits = Vec::new();
    for failure in 0..FAILURES {
        let name = world.cluster.nodes[victim].name().to_owned();
        let loses_power = failure % 2 == 0;
        let lost = Instant::now();
        let how = if loses_power { "lost power" } else { "was cut off" };
        reported(&format!("{name} {how}"));
        if loses_power {
            world.machines.power_off(victim, &mut world.cluster.nodes[victim]);
        } else {
            world.machines.cut(victim, true);
        }
        let api = world.api_at((victim + 1) % world.cluster.nodes.len());
        let moved = until("the Pod runs elsewhere", PATIENCE, async || {
            let last = witness.beats().pop().ok_or("it has never run")?;
            (last.node != name)
                .then_some(lost.elapsed())
                .ok_or(format!("it has last run on {}", last.node))
        })
        .await;
        let moves = witness.moves();
        reported(&format!("the Pod runs elsewhere after {moved:?}"));
        assert_eq!(moves.len(), failure + 1, "it ran twice: {moves:?}");
        waits.push(moved);

        if loses_power {
            world.machines.start(victim);
            world.cluster.nodes[victim].start();
        } else {
            world.machines.cut(victim, false);
        }
        until("the machine accepts Pods again", PATIENCE, async || {
            let node = api.get(&format!("/api/v1/nodes/{name}")).await?;
            let taints = node["spec"]["taints"].as_array().cloned().unwrap_or_default();
            let is_out = taints.iter().any(|taint| taint["effect"] == "NoExecute");
            (!is_out).then_some(()).ok_or(format!("{taints:?}"))
        })
        .await;
        reported(&format!("{name} accepts Pods again"));
        whole_again(&world, &name).await;
        victim = fenced(&world, &api).await;
        assert_eq!(
            witness.moves().len(),
            failure + 1,
            "it ran twice: {:?}",
            witness.moves()
        );
    }
    waits.sort();
    let (median, longest) = (waits[waits.len() / 2], waits[waits.len() - 1]);
    reported(&format!(
        "the Pod ran elsewhere after {median:?} (median), at most {longest:?}"
    ));
    assert!(
        waits.last().is_some_and(|longest| *longest <= ELSEWHERE_MAX),
        "{waits:?}"
    );
}
