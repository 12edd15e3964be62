//! The nodes are asked for a host path before the first start of its service.

use std::fs;

use serde_json::json;

use super::JobsRig;
use super::rig::printed;
use crate::support::{PATIENCE, missing, not_run, until};

/// Starts a program that has its own folder `$0`, with data in `db` and `both`.
const OWN_FOLDER: &str =
    r#"mount -t tmpfs tmpfs "$0" && mkdir "$0/db" "$0/both" && touch "$0/db/rows" "$0/both/rows" && exec "$@""#;

#[tokio::test]
async fn a_service_goes_to_the_machine_with_its_data_or_is_refused() {
    if let Some(why) = missing(
        &["unshare", "mount"],
        &["unshare", "-m", "mount", "-t", "tmpfs", "tmpfs", "/tmp"],
    ) {
        return not_run("jobs::host_paths", &why);
    }
    let mut rig = JobsRig::prepare("quorum-3m", 3);
    let srv = rig.cluster.path().join("srv");
    fs::create_dir_all(srv.join("both")).unwrap();
    fs::write(srv.join("both/rows"), "").unwrap();
    let srv = srv.to_str().unwrap();
    rig.cluster.nodes[2].launcher = ["unshare", "-m", "sh", "-c", OWN_FOLDER, srv]
        .map(str::to_owned)
        .to_vec();
    rig.start().await;
    for name in ["db", "both", "new"] {
        let service = json!({"image": "localhost/a", "volumes": [format!("{srv}/{name}:/d")]});
        let project = json!({"name": name, "services": {"main": service}});
        rig.file(&format!("{name}.yaml"), &project.to_string());
    }
    let container = json!({"name": "main", "image": "localhost/a", "volumeMounts": [{"name": "v", "mountPath": "/d"}]});
    let spec =
        json!({"containers": [container], "volumes": [{"name": "v", "hostPath": {"path": format!("{srv}/both")}}]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pod"}, "spec": spec});
    rig.file("pod.yaml", &pod.to_string());

    // No node has an engine, so the service waits where it will start.
    until("the service waits for its data", PATIENCE, async || {
        let applied = printed(&rig.command(0, &["apply", "-f", "db.yaml"]).output().unwrap());
        let status = printed(&rig.command(0, &["job", "status", "db"]).output().unwrap());
        let words: Vec<&str> = status.split_whitespace().collect();
        let waits = words.join(" ").contains("waits for node node-3, which has its data");
        waits.then_some(()).ok_or(format!("{applied}{status}"))
    })
    .await;
    let several = "several machines have data there (node-1 and node-3)";
    is_refused(&rig, "both.yaml", [several, "node.hostname == node-1"]).await;
    is_refused(&rig, "pod.yaml", [several, "kubernetes.io/hostname: node-1"]).await;
    rig.power_off(1);
    is_refused(&rig, "new.yaml", ["no answer from node-2,", "node.hostname != node-2"]).await;
}

/// Applies a file until it is refused with these texts: an election may come between.
async fn is_refused(rig: &JobsRig, file: &str, texts: [&str; 2]) {
    until(&format!("{file} is refused"), 3 * PATIENCE, async || {
        let output = rig.command(0, &["apply", "-f", file]).output().unwrap();
        let message = Vec::from_iter(printed(&output).split_whitespace()).join(" ");
        let is_right = output.status.code() == Some(2) && texts.iter().all(|text| message.contains(text));
        is_right.then_some(()).ok_or(message)
    })
    .await;
}
