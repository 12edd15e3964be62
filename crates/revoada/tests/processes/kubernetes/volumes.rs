//! Claims of the classes `local` and `mirrored`, on three machines with real kubelets.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Instant;

use revoada::core::declaration::FabricFace;
use serde_json::{Value, json};

use super::api::Api;
use super::face::declared;
use super::machines::{World, ready_nodes};
use super::{PATIENCE, controllers_serve};
use crate::pages::shown_commands;
use crate::support::{Machines, not_run, peer, program, steady, until};

const MACHINES: usize = 3;
pub const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
pub const PODS: &str = "/api/v1/namespaces/default/pods";
const VOLUMES: &str = "/api/v1/persistentvolumes";
/// Adds a line to the volume at each start, and prints all lines, the group of the file, and `end`.
const COUNTS_STARTS: &str = "echo start >>/v/starts && sync /v/starts /v && echo $(cat /v/starts) $(stat -c %g /v/starts) end && exec sleep 9999";

pub async fn boot(peers: &Path) -> World {
    let world = World::boot_as(peers, "quorum-3m", MACHINES, |draft| {
        steady(draft);
        let mut spec = declared(peers);
        spec.kubernetes_options_mut().unwrap().services.volumes = Some(true);
        draft.face = FabricFace::new(spec);
    })
    .await;
    let api = world.api_at(0);
    until("the nodes are ready, and the classes exist", PATIENCE, async || {
        api.get("/apis/storage.k8s.io/v1/storageclasses/local").await?;
        let nodes = ready_nodes(&api).await?;
        (nodes.len() == MACHINES).then_some(()).ok_or(format!("{nodes:?}"))
    })
    .await;
    controllers_serve(&api, "default").await;
    world
}

pub fn claim(name: &str, class: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "64Mi"}}},
    })
}

/// Creates a StatefulSet whose one Pod `NAME-0` mounts the claim `NAME`.
pub async fn create_user(api: &Api, name: &str) {
    let labels = json!({"app": name});
    let container = json!({
        "name": "c", "image": "localhost/bb:1", "command": ["sh", "-c", COUNTS_STARTS],
        "volumeMounts": [{"name": "v", "mountPath": "/v"}],
    });
    let pod = json!({
        "terminationGracePeriodSeconds": 1, "containers": [container],
        "securityContext": {"runAsUser": 1000, "fsGroup": 2000},
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}],
    });
    let set = json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    });
    api.create("/apis/apps/v1/namespaces/default/statefulsets", &set).await;
}

async fn delete_user_and_claim(api: &Api, name: &str) {
    let set = format!("/apis/apps/v1/namespaces/default/statefulsets/{name}");
    api.delete(&set).await.unwrap();
    api.delete(&format!("{CLAIMS}/{name}")).await.unwrap();
}

/// Waits until the Pod of a StatefulSet has found so many starts in its volume, and returns the Pod.
pub async fn started(api: &Api, name: &str, starts: usize) -> Value {
    let expected = format!("{}2000 end\n", "start ".repeat(starts));
    until(&format!("{name} prints {expected}"), PATIENCE, async || {
        match api.get_text(&format!("{PODS}/{name}-0/log")).await {
            Ok(log) if log == expected => api.get(&format!("{PODS}/{name}-0")).await,
            log => Err(format!("{log:?} {:?} {:?}", warnings(api).await, marks(api).await)),
        }
    })
    .await
}

/// Returns the labels and the taints of all nodes.
async fn marks(api: &Api) -> Result<Vec<String>, String> {
    let nodes = api.get("/api/v1/nodes").await?;
    let line = |node: &Value| format!("{} {}", node["metadata"]["labels"], node["spec"]["taints"]);
    Ok(nodes["items"].as_array().unwrap().iter().map(line).collect())
}

async fn warnings(api: &Api) -> Result<Vec<String>, String> {
    let events = api.get("/api/v1/events?fieldSelector=type=Warning").await?;
    let line = |event: &Value| format!("{}: {}", event["involvedObject"]["name"], event["message"]);
    Ok(events["items"].as_array().unwrap().iter().map(line).collect())
}

async fn warned(api: &Api, object: &str, words: &str) {
    until(&format!("{object} has an event with {words:?}"), PATIENCE, async || {
        let all = warnings(api).await?;
        let is_it = |line: &String| line.starts_with(&format!("{object:?}")) && line.contains(words);
        all.iter().any(is_it).then_some(()).ok_or(format!("{all:?}"))
    })
    .await;
}

pub async fn volume_of(api: &Api, claim: &str) -> String {
    let claim = api.get(&format!("{CLAIMS}/{claim}")).await.unwrap();
    claim["spec"]["volumeName"].as_str().unwrap().to_owned()
}

/// Waits until so many nodes have the label of a volume.
pub async fn labelled(api: &Api, volume: &str, count: usize) -> BTreeSet<String> {
    until(&format!("{count} nodes have {volume}"), PATIENCE, async || {
        let path = format!("/api/v1/nodes?labelSelector=volumes.revoada.dev/{volume}");
        let nodes = super::names_of(&api.get(&path).await?);
        let seen = format!("{nodes:?}");
        (nodes.len() == count).then(|| nodes.into_iter().collect()).ok_or(seen)
    })
    .await
}

/// Waits until `revoada volume list` has a volume, or does not have it.
async fn listed(world: &World, machine: usize, volume: &str, is_listed: bool) {
    until(&format!("{volume} is listed: {is_listed}"), PATIENCE, async || {
        let mut command = tokio::process::Command::new(program());
        command.arg("--endpoint").arg(&world.cluster.sockets()[machine]);
        let output = command.args(["volume", "list"]).output().await.unwrap();
        let has_it = String::from_utf8_lossy(&output.stdout).contains(volume);
        let is_done = output.status.success() && has_it == is_listed;
        is_done.then_some(()).ok_or(format!("{output:?}"))
    })
    .await;
}

fn run_the_manual(world: &World, kubectl: &Path) {
    for machine in 0..MACHINES {
        let tag = "ctr -n k8s.io images tag localhost/bb:1 docker.io/library/nginx:1";
        world.machines.run(machine, &["sh", "-c", tag]);
    }
    let folder = world.cluster.path().join("reader");
    fs::create_dir(&folder).unwrap();
    symlink(program(), folder.join("revoada")).unwrap();
    symlink(kubectl, folder.join("kubectl")).unwrap();
    fs::write(folder.join("kubeconfig"), &world.kubeconfig).unwrap();
    let page = include_str!("../../../../../docs/kubernetes-volumes.md");
    let shown = shown_commands(page, "claims_get_volumes_that_follow_their_pods");
    let commands: Vec<String> = shown.into_iter().map(|shown| shown.command).collect();
    let data = world.cluster.nodes[0].config.folder.to_str().unwrap();
    let commands = commands
        .join("\n")
        .replace("revoada ", &format!("revoada --endpoint {data} "));
    let script = format!(
        "cd '{}'\nexport PATH=$PWD:$PATH KUBECONFIG=$PWD/kubeconfig\n{commands}",
        folder.display()
    );
    world.machines.run(0, &["timeout", "300", "sh", "-exc", &script]);
}

async fn bad_claims_get_events(api: &Api) {
    for (name, field, value, words) in [
        ("shared", "accessModes", json!(["ReadWriteMany"]), "ReadWriteMany"),
        ("block", "volumeMode", json!("Block"), "Block is not supported"),
    ] {
        let mut bad = claim(name, "local");
        bad["spec"][field] = value;
        api.create(CLAIMS, &bad).await;
        warned(api, name, words).await;
    }
}

/// A local volume outlasts its Pod, and with the policy `Retain` its claim and its PersistentVolume too.
async fn a_local_volume_keeps_its_data(world: &World, api: &Api) {
    api.create(CLAIMS, &claim("notes", "local")).await;
    create_user(api, "notes").await;
    let pod = started(api, "notes", 1).await;
    assert!(pod["metadata"]["annotations"]["revoada.dev/fence"].is_null(), "{pod}");
    api.delete(&format!("{PODS}/notes-0")).await.unwrap();
    started(api, "notes", 2).await;

    let volume = volume_of(api, "notes").await;
    let retain = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    api.change(&format!("{VOLUMES}/{volume}"), &retain).await.unwrap();
    delete_user_and_claim(api, "notes").await;
    api.delete(&format!("{VOLUMES}/{volume}")).await.unwrap();
    labelled(api, &volume, 0).await;
    listed(world, 0, &volume, true).await;

    let by_hand = json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "kept"},
        "spec": {
            "csi": {"driver": "volumes.revoada.dev", "volumeHandle": format!("default/{volume}")},
            "storageClassName": "local", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
        },
    });
    api.create(VOLUMES, &by_hand).await;
    labelled(api, "kept", 1).await;
    let mut again = claim("again", "local");
    again["spec"]["volumeName"] = "kept".into();
    api.create(CLAIMS, &again).await;
    create_user(api, "again").await;
    started(api, "again", 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs REVOADA_PEERS, mkfs.ext4"]
async fn claims_get_volumes_that_follow_their_pods() {
    let kubectl = || peer("kubectl-1.36", "kubernetes-clients").or_else(|_| peer("kubectl-1.34", "kubernetes-clients"));
    let found = Machines::peers().and_then(|peers| Ok((peers, kubectl()?)));
    let (peers, kubectl) = match found {
        Ok(found) => found,
        Err(missing) => return not_run("volumes in Kubernetes", &missing),
    };
    let began = Instant::now();
    let reported = |what: &str| println!("{:6.1} s  {what}", began.elapsed().as_secs_f32());
    let mut world = boot(&peers).await;
    let api = world.api_at(0);
    reported("three nodes are ready");
    bad_claims_get_events(&api).await;
    a_local_volume_keeps_its_data(&world, &api).await;
    reported("a local volume has kept its data");
    run_the_manual(&world, &kubectl);
    reported("the manual's commands work");

    api.create(CLAIMS, &claim("db", "mirrored")).await;
    create_user(&api, "db").await;
    let node_of = |pod: &Value| pod["spec"]["nodeName"].as_str().unwrap().to_owned();
    let pod = started(&api, "db", 1).await;
    assert!(pod["metadata"]["annotations"]["revoada.dev/fence"].is_null(), "{pod}");
    let (first, volume) = (node_of(&pod), volume_of(&api, "db").await);
    let copies = labelled(&api, &volume, 2).await;
    reported("a mirrored volume has two copies");

    let cordon = async |is_cordoned: bool| {
        let change = json!({"spec": {"unschedulable": is_cordoned}});
        api.change(&format!("/api/v1/nodes/{first}"), &change).await.unwrap();
    };
    cordon(true).await;
    api.delete(&format!("{PODS}/db-0")).await.unwrap();
    let second = node_of(&started(&api, "db", 2).await);
    assert_eq!(copies, BTreeSet::from([first.clone(), second.clone()]));
    cordon(false).await;
    // The controller that removes the cordon's taint may run on the machine that loses power.
    until("no node has the taint of a cordon", PATIENCE, async || {
        let marks = marks(&api).await?.concat();
        (!marks.contains("unschedulable")).then_some(()).ok_or(marks)
    })
    .await;
    labelled(&api, &volume, 2).await;
    reported("its Pod has moved to the other copy");

    let (victim, survivor) = (world.cluster.index_of(&second), world.cluster.index_of(&first));
    world.machines.power_off(victim, &mut world.cluster.nodes[victim]);
    let api = world.api_at(survivor);
    assert_eq!(node_of(&started(&api, "db", 3).await), first);
    assert_eq!(labelled(&api, &volume, 1).await, BTreeSet::from([first]));
    reported("its Pod has survived a power loss");
    world.machines.start(victim);
    world.cluster.nodes[victim].start();
    labelled(&api, &volume, 2).await;
    reported("the copy is in sync again");

    listed(&world, survivor, &volume, true).await;
    delete_user_and_claim(&api, "db").await;
    listed(&world, survivor, &volume, false).await;
    labelled(&api, &volume, 0).await;
    until(
        "only the PersistentVolume that was written by hand is left",
        PATIENCE,
        async || {
            let left = super::names_of(&api.get(VOLUMES).await?);
            (left == ["kept"]).then_some(()).ok_or(format!("{left:?}"))
        },
    )
    .await;
    reported("deleting the claim has deleted the volume");
}
