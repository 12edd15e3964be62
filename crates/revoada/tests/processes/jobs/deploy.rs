//! `deploy` and `image`, by a user who reaches the cluster only through HTTPS, and builds with another podman.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};

use super::JobsRig;
use super::containers::with_podman;
use super::rig::{declare_steady, printed, succeeds};
use crate::content::images::RegistryClient;
use crate::pages::{ShownCommand, shown_commands};
use crate::support::{Hosts, PATIENCE, missing, not_run, program, steady, until};

fn lacks_podman() -> Option<String> {
    Hosts::missing().or_else(|| missing(&["podman", "runc", "busybox"], &["podman", "--version"]))
}

/// Returns a program on the first node's host, with a home folder and a store of images that are not the node's.
fn on_laptop(rig: &JobsRig, program: &str, arguments: &[&str]) -> Command {
    let (node, home) = (&rig.cluster.nodes[0], rig.cluster.path().join("laptop"));
    fs::create_dir_all(&home).unwrap();
    let at = home.display();
    let storage = format!("[storage]\ndriver='vfs'\ngraphroot='{at}/store'\nrunroot='{at}/run'\n");
    let engine = format!("[engine]\nevents_logger='file'\nruntime='runc'\nlock_type='file'\ntmp_dir='{at}/tmp'\n");
    let mut command = Command::new(&node.launcher[0]);
    command.args(&node.launcher[1..]).arg(program).args(arguments);
    command.env("CONTAINERS_STORAGE_CONF", rig.file("laptop/storage.conf", &storage));
    command.env("CONTAINERS_CONF", rig.file("laptop/containers.conf", &engine));
    command
        .env("HOME", &home)
        .env("XDG_CONFIG_HOME", &home)
        .env("REVOADA_ENGINE", "podman");
    command
        .current_dir(rig.cluster.path().join("shop"))
        .stdin(Stdio::null());
    command
}

/// Runs a line of the shell there, with the token of the user who has this role.
fn as_user(rig: &JobsRig, role: &str, line: &str) -> Output {
    let url = format!("https://{}", rig.cluster.nodes[0].config.http.as_ref().unwrap().listen);
    let script = format!("revoada() {{ \"$PROGRAM\" \"$@\"; }}\n{line}");
    let mut command = on_laptop(rig, "sh", &["-c", &script]);
    command.env("PROGRAM", std::path::absolute(program()).unwrap());
    command.env("REVOADA_ENDPOINT", url).env("REVOADA_CA_FILE", "../ca.crt");
    command
        .env("REVOADA_TOKEN_FILE", format!("../{role}.token"))
        .output()
        .unwrap()
}

/// Types the commands of a page, checks the output that it shows, and returns all output.
fn type_page(rig: &JobsRig, page: &str) -> String {
    let mut all = String::new();
    for ShownCommand { command, output } in shown_commands(page, "type_page") {
        let done = as_user(rig, "edit", &command);
        let (text, code) = (printed(&done), i32::from(command.ends_with("# fails")));
        assert_eq!(done.status.code(), Some(code), "{command}\n{text}");
        for line in output {
            assert!(text.lines().any(|printed| printed == line), "{line}\n{text}");
        }
        all += &text;
    }
    all
}

#[track_caller]
fn report(output: &Output, code: i32) -> Value {
    assert_eq!(output.status.code(), Some(code), "{}", printed(output));
    serde_json::from_slice(&output.stdout).unwrap()
}

#[tokio::test]
async fn deploy_builds_pushes_only_new_layers_and_returns_from_a_version_that_crashes() {
    if let Some(why) = lacks_podman() {
        return not_run("jobs::deploy", &why);
    }
    let hosts = Hosts::new(1);
    let mut rig = JobsRig::prepare_on_as(&hosts, "solo", declare_steady);
    with_podman(&mut rig);
    RegistryClient::enable(&mut rig.cluster);
    rig.start().await;
    for role in ["edit", "view"] {
        let token = rig
            .command(0, &["token", "create", "--as", role, "--role", role])
            .output();
        rig.file(
            &format!("{role}.token"),
            &String::from_utf8(token.unwrap().stdout).unwrap(),
        );
    }
    fs::create_dir(rig.cluster.path().join("shop")).unwrap();
    until("HTTPS has the cluster's CA", PATIENCE, async || {
        let info = rig.cluster.nodes[0].client().login_info().await;
        rig.file("ca.crt", &info.map_err(|error| error.to_string())?.ca);
        let listed = as_user(&rig, "view", "revoada image list");
        listed.status.success().then_some(()).ok_or(printed(&listed))
    })
    .await;
    let import = ["import", "../bb.tar", "docker.io/library/busybox:latest"];
    succeeds(on_laptop(&rig, "podman", &import).output().unwrap());
    let refused = as_user(&rig, "view", "revoada image push busybox");
    assert_eq!(refused.status.code(), Some(5), "{}", printed(&refused));
    let pushed = type_page(&rig, include_str!("../../../../../docs/content.md"));
    assert!(
        pushed.contains("localhost:5555/busybox:latest: sent 1 of 1 layer"),
        "{pushed}"
    );

    let deployed = type_page(&rig, include_str!("../../../../../docs/deploy.md"));
    assert_eq!(
        deployed.matches("shop-web:latest: sent 1 of 2 layers").count(),
        2,
        "{deployed}"
    );
    let all = rig.call(0, "GET", "/v1/job/shop/allocations", &Value::Null).unwrap();
    let second = all
        .as_array()
        .unwrap()
        .iter()
        .filter(|one| one["Name"] == "shop.web[1]");
    assert_eq!(second.count(), 1, "the second replica was replaced: {deployed}");
    let job = rig.call(0, "GET", "/v1/job/shop", &Value::Null).unwrap();
    let constraints = job["TaskGroups"][0]["Constraints"].to_string();
    assert!(constraints.contains("${attr.cpu.arch}"), "{constraints}");
    let again = report(
        &as_user(&rig, "edit", "revoada image push localhost:5555/shop-web -ojson"),
        0,
    );
    assert_eq!((&again["layers"], &again["layers_sent"]), (&json!(2), &json!(0)));
}

/// A podman that reports the exit of a container late, as on a busy machine.
const SLOW_PODMAN: &str =
    "#!/bin/sh\n[ \"$1\" = start ] || exec podman \"$@\"\npodman \"$@\"; code=$?; sleep 4; exit $code\n";

#[tokio::test]
async fn deploy_switches_jobs_on_and_a_container_whose_exit_is_reported_late_is_not_healthy() {
    if let Some(why) = lacks_podman() {
        return not_run("jobs::deploy", &why);
    }
    let hosts = Hosts::new(1);
    let mut rig = JobsRig::prepare_on_as(&hosts, "solo", steady);
    with_podman(&mut rig);
    let engine = rig.file("slow-podman", SLOW_PODMAN);
    fs::set_permissions(&engine, fs::Permissions::from_mode(0o755)).unwrap();
    rig.cluster.nodes[0].config.jobs.get_or_insert_default().engine = Some(engine);
    rig.cluster.start_all();
    rig.cluster.settled().await;
    let service = "{image: localhost/bb:1, command: 'false', deploy: {restart_policy: {condition: none}, update_config: {monitor: 2s}}}";
    rig.file("compose.yaml", &format!("name: shop\nservices: {{db: {service}}}\n"));
    let unasked = rig.command(0, &["deploy"]).output().unwrap();
    assert!(printed(&unasked).contains("pass --yes"), "{}", printed(&unasked));
    let failed = report(&rig.command(0, &["deploy", "--yes", "-ojson"]).output().unwrap(), 1);
    assert_eq!(failed["reason"], "db[0] on node-1: exited with code 1");
    let job = rig.call(0, "GET", "/v1/job/shop", &Value::Null).unwrap();
    assert_eq!(job["Stable"], false);

    // The image has a volume, on which the next version runs too.
    rig.file(
        "compose.override.yaml",
        "services: {db: {environment: {MIGRATE: 'yes'}}}\n",
    );
    let failed = report(&rig.command(0, &["deploy", "-ojson"]).output().unwrap(), 1);
    let rollback = &failed["rollback"];
    assert_eq!(
        (&rollback["kept"], &rollback["returned_to"]),
        (&json!(["db"]), &Value::Null),
        "{failed}"
    );
}

#[tokio::test]
async fn a_failing_health_check_fails_the_rollout_after_its_retries() {
    if let Some(why) = lacks_podman() {
        return not_run("jobs::deploy", &why);
    }
    let hosts = Hosts::new(1);
    let mut rig = JobsRig::prepare_on_as(&hosts, "solo", declare_steady);
    with_podman(&mut rig);
    rig.start().await;
    let check = "{test: 'echo port is closed; false', interval: 1s, retries: 1}";
    let service = format!("{{image: localhost/bb:1, command: sleep 600, stop_signal: SIGKILL, healthcheck: {check}}}");
    rig.file("compose.yaml", &format!("name: shop\nservices: {{web: {service}}}\n"));
    let failed = rig
        .command(0, &["apply", "-f", "compose.yaml", "--wait"])
        .output()
        .unwrap();
    let text = printed(&failed);
    assert_eq!(failed.status.code(), Some(1), "{text}");
    assert!(
        text.contains("The health check has failed for 6s: port is closed"),
        "{text}"
    );
}
