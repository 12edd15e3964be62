//! Compose files and Pods, on hosts that each have a podman of their own.

use std::fs;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::JobsRig;
use super::rig::{declare_steady, printed, succeeds};
use crate::support::{Hosts, PATIENCE, missing, not_run, program, until};

/// `db` and `web` both listen on port 80, and neither publishes it. `counter` writes to the volume of its image. `late`
/// fails once, and is not restarted.
const COMPOSE: &str = "\
name: shop
services:
  db:
    image: localhost/bb:1
    command: sh -c 'test -e /data/index.html || echo stock-$$RANDOM > /data/index.html; exec httpd -f -h /data'
    volumes: [stock:/data]
    stop_signal: SIGKILL
    deploy: {placement: {constraints: ['node.hostname == node-2']}}
  web:
    image: localhost/bb:1
    command: sh -c 'httpd -h /tmp; until wget -qO- http://db/; do sleep 0.2; done; exec sleep 600'
    depends_on: [db]
    stop_signal: SIGKILL
    deploy: {placement: {constraints: ['node.hostname == node-1']}}
  near:
    image: localhost/bb:1
    command: sh -c 'until wget -qO- http://db/; do sleep 0.2; done; exec sleep 600'
    stop_signal: SIGKILL
    deploy: {placement: {constraints: ['node.hostname == node-2']}}
  counter:
    image: localhost/bb:1
    command: sh -c 'echo -n x >> /state/runs; echo runs-$$(cat /state/runs)'
    restart: always
  late:
    image: localhost/bb:1
    command: sh -c 'test -e /state/tried || { touch /state/tried; exit 1; }; echo second-try'
    restart: 'no'
volumes: {stock: {}}
";

const DEPLOYMENT: &str = "\
apiVersion: v1
kind: Secret
metadata: {name: greeting}
stringData: {word: 'hello ${NOMAD_DC} {{ . }}'}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: greeter}
spec:
  replicas: 1
  selector: {matchLabels: {app: greeter}}
  template:
    metadata: {labels: {app: greeter}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: main
          image: localhost/bb:1
          command: [sh, -c, 'echo $WORD; exec sleep 600']
          env: [{name: WORD, valueFrom: {secretKeyRef: {name: greeting, key: word}}}]
";

/// Gives each node a podman whose store is in the cluster's folder, with an image of busybox.
pub fn with_podman(rig: &mut JobsRig) {
    let folder = rig.cluster.path().to_owned();
    let image = "mkdir -p bb/bin bb/tmp bb/etc && cp /bin/busybox bb/bin/ && bb/bin/busybox --install bb/bin && tar -C bb -cf bb.tar .";
    succeeds(
        Command::new("sh")
            .args(["-c", image])
            .current_dir(&folder)
            .output()
            .unwrap(),
    );
    for node in &mut rig.cluster.nodes {
        let own = folder.join(format!("podman-{}", node.name()));
        fs::create_dir(&own).unwrap();
        let (at, conf, storage) = (own.display(), own.join("containers.conf"), own.join("storage.conf"));
        let limits = "default_ulimits=['nofile=20000:20000','nproc=32768:32768']\npids_limit=0";
        let engine = format!(
            "cgroup_manager='cgroupfs'\nevents_logger='file'\nruntime='runc'\nlock_type='file'\ntmp_dir='{at}/tmp'"
        );
        fs::write(&conf, format!("[containers]\n{limits}\n[engine]\n{engine}\n")).unwrap();
        fs::write(
            &storage,
            format!("[storage]\ndriver='vfs'\ngraphroot='{at}/store'\nrunroot='{at}/run'\n"),
        )
        .unwrap();
        for (name, path) in [("CONTAINERS_CONF", conf), ("CONTAINERS_STORAGE_CONF", storage)] {
            node.environment.push((name.to_owned(), path.display().to_string()));
        }
        let mut import = Command::new("podman");
        import
            .args(["import", "--change=VOLUME=/state", "bb.tar", "localhost/bb:1"])
            .envs(node.environment.clone());
        succeeds(import.current_dir(&folder).output().unwrap());
        node.config.jobs.get_or_insert_default().engine = Some("podman".into());
    }
}

/// Waits until the logs of a job have so many lines with a text, and returns those.
pub async fn logged(rig: &JobsRig, job: &str, text: &str, count: usize) -> Vec<String> {
    until(&format!("{job} logs {text:?}"), 3 * PATIENCE, async || {
        let log = printed(&rig.command(0, &["logs", job]).output().unwrap());
        let found: Vec<String> = log
            .lines()
            .filter_map(|line| Some(line[line.find(text)?..].to_owned()))
            .collect();
        (found.len() >= count).then_some(found).ok_or(log)
    })
    .await
}

#[tokio::test]
async fn services_of_a_compose_file_find_each_other_across_nodes_and_a_deployment_runs() {
    if let Some(why) = Hosts::missing().or_else(|| missing(&["podman", "runc", "busybox"], &["podman", "--version"])) {
        return not_run("jobs::containers", &why);
    }
    let hosts = Hosts::new(3);
    let mut rig = JobsRig::prepare_on_as(&hosts, "quorum-3m", declare_steady);
    with_podman(&mut rig);
    rig.start().await;
    rig.file("compose.yaml", COMPOSE);
    rig.revoada(0, &["apply", "-f", "compose.yaml"]);
    let answers = logged(&rig, "job/shop", "stock-", 2).await;
    assert!(answers.iter().all(|answer| *answer == answers[0]), "{answers:?}");
    logged(&rig, "job/shop", "runs-xx", 1).await;
    until(
        "applying the file again starts the failed service",
        PATIENCE,
        async || {
            let message = printed(&rig.command(0, &["apply", "-f", "compose.yaml"]).output().unwrap());
            message.contains("late[0] had failed").then_some(()).ok_or(message)
        },
    )
    .await;
    logged(&rig, "job/shop", "second-try", 1).await;
    for (verb, needs_only_a_name) in [("apply", false), ("delete", true)] {
        let mistyped = [verb, "-f", "compose.yaml", "--env-file", "typo.env"];
        let message = printed(&rig.command(0, &mistyped).output().unwrap());
        assert!(message.contains("typo.env: does not exist"), "{message}");
        assert_eq!(message.contains("--project-name"), needs_only_a_name, "{message}");
    }
    rig.revoada(0, &["delete", "-f", "compose.yaml"]);

    let task =
        json!({"Name": "t", "Driver": "podman", "Config": {"image": "localhost/bb:1", "command": "no-such-program"}});
    rig.submit(
        0,
        &json!({"ID": "typo", "TaskGroups": [{"Name": "g", "Tasks": [task]}]}),
    )
    .await;
    rig.file("deployment.yaml", DEPLOYMENT);
    let applied = rig.revoada(1, &["apply", "-f", "deployment.yaml"]);
    assert!(!applied.contains("nothing here runs it"), "{applied}");
    assert_eq!(
        logged(&rig, "deployment/greeter", "hello", 1).await,
        ["hello ${NOMAD_DC} {{ . }}"]
    );
    let job = rig
        .call_patiently(0, "GET", "/v1/job/deployment-greeter", &Value::Null)
        .await;
    assert!(!job.to_string().contains("hello"), "the Secret is in the job: {job}");
    let status = rig.revoada(0, &["job", "status", "deployment/greeter"]);
    assert!(status.starts_with("deployment-greeter in default"), "{status}");
    until("the events have the engine's reason", 3 * PATIENCE, async || {
        let all = rig.call(0, "GET", "/v1/job/typo/allocations", &Value::Null)?;
        let events = all[0]["TaskStates"]["t"]["Events"].to_string();
        (events.contains("Failed to start container: ") && events.contains("no-such-program"))
            .then_some(())
            .ok_or(events)
    })
    .await;
    rig.revoada(1, &["delete", "Deployment", "greeter"]);
    until("the job is purged with its resource", PATIENCE, async || {
        let jobs = rig.call(0, "GET", "/v1/jobs?prefix=deployment", &Value::Null)?;
        (jobs == json!([])).then_some(()).ok_or(jobs.to_string())
    })
    .await;
}

/// `writer` mounts `./data`, and `reader` a folder in it. `guarded` needs a path that its node lacks.
const OVERLAPPING: &str = "\
name: files
services:
  writer:
    image: localhost/bb:1
    user: '1000'
    command: sh -c 'rm /d/in/theirs; echo theirs > /d/in/theirs; echo has-written; exec sleep 600'
    volumes: [./data:/d]
    stop_signal: SIGKILL
  reader:
    image: localhost/bb:1
    command: sh -c 'while sleep 0.5; do echo seen $$(cat /in/ours /in/theirs) $$(touch /in/ours 2>/dev/null || echo ro); done'
    volumes: ['./data/in:/in:ro']
    stop_signal: SIGKILL
  guarded:
    image: localhost/bb:1
    command: 'true'
    volumes: [{type: bind, source: MISSING, target: /nas, bind: {create_host_path: false}}]
";

#[tokio::test]
async fn overlapping_folders_are_one_volume_in_which_apply_keeps_changed_files() {
    if let Some(why) = Hosts::missing().or_else(|| missing(&["podman", "runc", "busybox"], &["podman", "--version"])) {
        return not_run("jobs::containers", &why);
    }
    let hosts = Hosts::new(1);
    let mut rig = JobsRig::prepare_on_as(&hosts, "solo", declare_steady);
    with_podman(&mut rig);
    rig.start().await;
    let nas = rig.cluster.path().join("nas");
    rig.file("compose.yaml", &OVERLAPPING.replace("MISSING", nas.to_str().unwrap()));
    fs::create_dir_all(rig.cluster.path().join("data/in")).unwrap();
    let shows = async |text: &str| {
        until(text, 3 * PATIENCE, async || {
            let status = rig.revoada(0, &["job", "status", "files"]);
            let words: Vec<&str> = status.split_whitespace().collect();
            words.join(" ").contains(text).then_some(()).ok_or(status)
        })
        .await;
    };
    for version in ["1", "2"] {
        rig.file("data/in/ours", &format!("{version}\n"));
        rig.file("data/in/theirs", &format!("{version}\n"));
        rig.revoada(0, &["apply", "-f", "compose.yaml"]);
        logged(&rig, "job/files", &format!("seen {version} theirs ro"), 1).await;
    }
    shows("group reader: Kept files that were changed in the volume files_data_").await;
    shows("\"in/theirs\"").await;
    shows("cannot mount the host path").await;
    assert!(!nas.exists());
    rig.revoada(0, &["delete", "-f", "compose.yaml"]);
    rig.runs(0, "files", 0).await;

    // The job is gone, and its volume is not.
    let alone = "{image: localhost/bb:1, command: 'sh -c \"echo still $$(cat /d/in/theirs)\"', volumes: [./data:/d]}";
    rig.file("compose.yaml", &format!("name: files\nservices: {{alone: {alone}}}\n"));
    rig.revoada(0, &["apply", "-f", "compose.yaml"]);
    assert_eq!(logged(&rig, "job/files", "still", 1).await, ["still theirs"]);
}

/// Each service relies on defaults of Docker that podman does not have.
const FOR_DOCKER: &str = "\
name: defaults
services:
  strict:
    image: localhost/bb:1
    user: '1000'
    read_only: true
    working_dir: /srv/app
    tmpfs: ['/data:mode=755,uid=1009,gid=1009']
    command: sh -c 'touch /dev/shm/x && httpd -p 80 && ! touch /tmp/x && echo strict $$PWD $$(stat -c %u /data)'
  ping:
    image: localhost/bb:1
    command: sh -c 'ping -c 1 127.0.0.1 && echo ping-works'
  greedy:
    image: localhost/bb:1
    mem_limit: 16m
    command: sh -c 'sleep 1; exec dd if=/dev/zero of=/dev/null bs=100M count=1'
";

#[tokio::test]
async fn a_file_for_docker_runs_under_podman_and_a_kill_for_memory_is_named() {
    if let Some(why) = Hosts::missing().or_else(|| missing(&["podman", "runc", "busybox"], &["podman", "--version"])) {
        return not_run("jobs::containers", &why);
    }
    let hosts = Hosts::new(1);
    let mut rig = JobsRig::prepare_on_as(&hosts, "solo", declare_steady);
    with_podman(&mut rig);
    rig.start().await;
    rig.file("compose.yaml", FOR_DOCKER);
    rig.revoada(0, &["apply", "-f", "compose.yaml"]);
    logged(&rig, "job/defaults", "strict /srv/app 1009", 1).await;
    logged(&rig, "job/defaults", "ping-works", 1).await;
    until(
        "the kill is named, if the machine limits memory",
        3 * PATIENCE,
        async || {
            let events = rig
                .call(0, "GET", "/v1/job/defaults/allocations", &Value::Null)?
                .to_string();
            let is_named = events.contains("OOM Killed") || events.contains("without its limits of");
            is_named.then_some(()).ok_or(events)
        },
    )
    .await;
}

/// `db` has no restart policy, and exits with 0 on SIGTERM, as databases do.
const WITHOUT_POLICY: &str = "\
name: shop
services:
  db:
    image: localhost/bb:1
    command: [sh, -c, \"trap 'exit 0' TERM; echo is-up; sleep 600 & wait\"]
";

#[tokio::test]
async fn a_killed_holder_restarts_a_service_without_a_policy_and_fails_a_one_off_command() {
    if let Some(why) = Hosts::missing().or_else(|| missing(&["podman", "runc", "busybox"], &["podman", "--version"])) {
        return not_run("jobs::containers", &why);
    }
    let hosts = Hosts::new(1);
    let mut rig = JobsRig::prepare_on_as(&hosts, "solo", declare_steady);
    with_podman(&mut rig);
    rig.start().await;
    rig.file("compose.yaml", WITHOUT_POLICY);
    rig.revoada(0, &["apply", "-f", "compose.yaml"]);
    logged(&rig, "job/shop", "is-up", 1).await;
    let mut run = rig.command(0, &["run", "job/shop"]);
    let mut one_off = run.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    std::io::Read::read_exact(one_off.stdout.as_mut().unwrap(), &mut [0; 5]).unwrap();

    // The holders of this cluster have its folder among their mounts.
    let (folder, mut killed) = (rig.cluster.path().file_name().unwrap().to_str().unwrap(), 0);
    for process in fs::read_dir("/proc").unwrap().flatten() {
        let has =
            |file: &str, text: &str| fs::read_to_string(process.path().join(file)).is_ok_and(|all| all.contains(text));
        if has("cmdline", "\0task\0network\0") && has("mountinfo", folder) && has("mountinfo", " /run/revoada ") {
            let pid = process.file_name().to_str().unwrap().parse().unwrap();
            kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
            killed += 1;
        }
    }
    assert_eq!(killed, 2);

    let ended = one_off.wait_with_output().unwrap();
    let message = printed(&ended);
    assert!(!ended.status.success() && message.contains("holder"), "{message}");
    logged(&rig, "job/shop", "is-up", 2).await;
    until("the events name the holder", PATIENCE, async || {
        let events = rig.revoada(0, &["events"]);
        assert!(!events.contains("crashed"), "{events}");
        let is_named = events.contains("interrupted") && events.contains("holder");
        is_named.then_some(()).ok_or(events)
    })
    .await;
}

/// As the first process of a container, the holder would ignore a signal that it leaves to the default action.
#[tokio::test]
async fn the_holder_of_a_network_takes_sigterm_and_exits() {
    let folder = tempfile::tempdir().unwrap();
    let (socket, mut command) = (folder.path().join("socket"), Command::new(program()));
    let mut holder = command.args(["task", "network"]).arg(&socket).spawn().unwrap();
    until("the holder listens", PATIENCE, async || {
        socket.exists().then_some(()).ok_or("no socket".to_owned())
    })
    .await;
    kill_process(Pid::from_child(&holder), Signal::TERM).unwrap();
    assert!(holder.wait().unwrap().success());
}
