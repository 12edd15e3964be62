//! `upgrade --to`: signed programs reach all nodes, and broken ones none.
//!
//! Most new programs are scripts that note their process and become the program under test, which is too large to send often.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use revoada::core::declaration::{
    ClusterDeclaration, DeclarationFormat, DraftDeclaration, FabricFace, FaceSpec, prescribed_for,
};
use revoada::store::admin::ClusterStatus;
use serde_json::{Value, json};

use super::unhurried;
use crate::released::local_cluster::LocalCluster;
use crate::released::programs::{V0_7_0, newest_release, released_program};
use crate::support::{Load, PATIENCE, Site, TestCluster, program, until};

/// A key of minisign, and the programs that it has signed.
struct ReleaseDesk(tempfile::TempDir);

impl ReleaseDesk {
    fn new() -> Self {
        let desk = Self(tempfile::tempdir().unwrap());
        desk.minisign(&["-G", "-W", "-p", "public", "-s", "secret"]);
        desk
    }

    fn minisign(&self, arguments: &[&str]) {
        let output = Command::new("minisign").args(arguments).current_dir(&self.0).output();
        assert!(output.as_ref().unwrap().status.success(), "{output:?}");
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }

    fn declare(&self, draft: &mut DraftDeclaration) {
        unhurried(draft);
        let public = fs::read_to_string(self.path("public")).unwrap();
        draft.strategy.content.release_keys = vec![public.lines().nth(1).unwrap().to_owned()];
    }

    /// Writes the declaration of a cluster that trusts this key.
    fn declaration(&self, mut draft: DraftDeclaration) -> String {
        self.declare(&mut draft);
        let text = ClusterDeclaration::validate(draft)
            .unwrap()
            .render(DeclarationFormat::Yaml);
        fs::write(self.path("cluster.yaml"), text).unwrap();
        self.path("cluster.yaml")
    }

    async fn cluster(&self, topology: &str, count: usize) -> TestCluster {
        let mut cluster = TestCluster::prepare_as(topology, count, |draft| self.declare(draft));
        cluster.start_all();
        cluster.settled().await;
        cluster
    }

    fn sign(&self, name: &str) -> String {
        self.minisign(&["-S", "-s", "secret", "-m", name]);
        self.path(name)
    }

    fn script(&self, name: &str, text: &str) -> String {
        let runs = self.path(&format!("{name}.runs"));
        fs::write(self.path(name), format!("#!/bin/sh\necho $$ >> '{runs}'\n{text}\n")).unwrap();
        self.sign(name)
    }

    /// Returns a program that passes the checks, and runs the commands `before` when it starts as a node.
    fn release(&self, name: &str, before: &str) -> String {
        let text = format!(
            "case \"$*\" in *--check*) ;; *) {before} ;; esac\nexec '{}' \"$@\"",
            program()
        );
        self.script(name, &text)
    }
}

fn pid_in(folder: &Path) -> String {
    fs::read_to_string(folder.join("node.pid")).unwrap().trim().to_owned()
}

/// Returns true if the node in a folder was started by this script.
fn runs(folder: &Path, script: &str) -> bool {
    let pids = fs::read_to_string(format!("{script}.runs")).unwrap_or_default();
    pids.lines().any(|pid| pid == pid_in(folder))
}

fn running(cluster: &TestCluster, script: &str) -> Vec<bool> {
    let folders = cluster.nodes.iter().map(|node| &node.config.folder);
    folders.map(|folder| runs(folder, script)).collect()
}

/// Runs `revoada upgrade` at the first node. Returns its exit code and both outputs.
async fn upgrade(cluster: &TestCluster, arguments: &[&str]) -> (i32, String) {
    let mut command = tokio::process::Command::new(program());
    command.arg("--endpoint").arg(cluster.nodes[0].config.control_socket());
    let output = command.arg("upgrade").args(arguments).kill_on_drop(true).output();
    let Output { status, stdout, stderr } = tokio::time::timeout(20 * PATIENCE, output).await.unwrap().unwrap();
    (
        status.code().unwrap(),
        String::from_utf8([stdout, stderr].concat()).unwrap(),
    )
}

async fn ends_with(cluster: &TestCluster, arguments: &[&str], code: i32, part: &str) {
    let (ended, text) = upgrade(cluster, arguments).await;
    assert!(ended == code && text.contains(part), "{arguments:?}: {ended}: {text}");
}

async fn rollout_when(cluster: &TestCluster, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    until(what, 20 * PATIENCE, async || {
        let status = cluster.nodes[0].client().rollout().await;
        let status = status.map_err(|error| error.to_string())?;
        holds(&status).then(|| status.clone()).ok_or(status.to_string())
    })
    .await
}

#[tokio::test]
#[ignore = "needs minisign"]
async fn a_signed_program_reaches_all_nodes_under_load_and_is_rolled_back() {
    let desk = ReleaseDesk::new();
    let mut cluster = desk.cluster("cluster-3m-nw", 5).await;
    let (new, load) = (desk.release("new", ":"), Load::start(&cluster.sockets(), 1, "w"));
    let (_, workers) = cluster.followers_and_workers().await;
    let late = *workers.iter().max().unwrap();
    cluster.nodes[late].kill();
    ends_with(
        &cluster,
        &["--to", &new, "--trial", "1s", "--detach"],
        0,
        "upgrade status",
    )
    .await;
    rollout_when(&cluster, "three nodes have switched", |status| {
        status.to_string().matches("upgraded").count() >= 3
    })
    .await;
    cluster.nodes[late].start();
    rollout_when(&cluster, "all nodes have switched", |status| {
        status["phase"] == "done" && status.to_string().matches("upgraded").count() == 5
    })
    .await;
    assert_eq!(running(&cluster, &new), [true; 5]);
    // A new leader has to collect the reports first.
    until("the status counts all nodes", PATIENCE, async || {
        let (code, text) = upgrade(&cluster, &["status"]).await;
        let is_complete = code == 0 && text.contains("runs on 5 of 5 nodes");
        is_complete.then_some(()).ok_or(text)
    })
    .await;

    cluster.nodes[late].stop().await;
    let name = cluster.nodes[late].name();
    let outage = |status: &ClusterStatus| status.nodes.iter().find(|node| node.name == name)?.down.clone();
    let (_, status) = cluster
        .seen("the node is down", PATIENCE, |status| outage(status).is_some())
        .await;
    let remedy = outage(&status).unwrap().remedy;
    assert!(!remedy.contains("revoada start"), "`up` has not started it: {remedy}");
    cluster.nodes[late].start();
    cluster.settled().await;
    assert_eq!(running(&cluster, &new), [true; 5], "a restart keeps the program");

    ends_with(&cluster, &["rollback"], 2, "--yes").await;
    ends_with(&cluster, &["rollback", "--yes"], 0, "run their previous program").await;
    // A node that seemed to be down goes back after the end.
    rollout_when(&cluster, "all nodes have gone back", |status| {
        let mut nodes = status["nodes"].as_array().unwrap().iter();
        nodes.all(|node| node["state"] == "reverted")
    })
    .await;
    let (leader, status) = cluster.settled().await;
    assert_eq!(running(&cluster, &new), [false; 5]);
    assert!(status.nodes.iter().all(|node| node.quarantine.is_none()), "{status:?}");
    load.more(5).await;
    load.stop().await.assert_kept(&cluster, leader).await;
}

#[tokio::test]
#[ignore = "needs minisign"]
async fn a_program_that_no_trusted_key_has_signed_never_runs() {
    let (desk, stranger) = (ReleaseDesk::new(), ReleaseDesk::new());
    let cluster = desk.cluster("solo", 1).await;
    let (unsigned, altered) = (desk.release("unsigned", ":"), desk.release("altered", ":"));
    let foreign = stranger.release("foreign", ":");
    fs::remove_file(format!("{unsigned}.minisig")).unwrap();
    fs::write(&altered, fs::read_to_string(&altered).unwrap() + "\n").unwrap();
    ends_with(&cluster, &["--to", &unsigned], 2, "minisign -S").await;
    ends_with(&cluster, &["--to", &foreign], 5, "strategy.content.releaseKeys").await;
    ends_with(&cluster, &["--to", &altered], 1, "does not match").await;

    // The node does not rely on the command.
    for (file, why) in [(&foreign, "releaseKeys"), (&altered, "does not match")] {
        let mut add = Command::new(program());
        add.arg("--endpoint").arg(cluster.nodes[0].config.control_socket());
        assert!(add.args(["content", "add", file]).output().unwrap().status.success());
        let request = json!({
            "address": blake3::hash(&fs::read(file).unwrap()).to_string(),
            "signature": fs::read_to_string(format!("{file}.minisig")).unwrap(),
            "trial_ms": 1000,
        });
        cluster.nodes[0].client().start_rollout(&request).await.unwrap();
        let status = rollout_when(&cluster, "it is refused", |status| status["phase"] == "reverted").await;
        assert!(status["failure"]["why"].as_str().unwrap().contains(why), "{status}");
        assert!(!Path::new(&format!("{file}.runs")).exists());
    }

    let pid = pid_in(&cluster.nodes[0].config.folder);
    let older = desk.script("older", r#"echo '{"version":"0.6.9","feature_level":99}'"#);
    ends_with(&cluster, &["--to", &older], 1, "--allow-older").await;
    let broken = desk.script("broken", "echo no such library >&2; exit 127");
    ends_with(&cluster, &["--to", &broken], 1, "no such library").await;
    // The header of a program for s390.
    let header = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\x02\0\x16\0";
    fs::write(desk.path("s390"), header).unwrap();
    let refusal =
        "before any node restarted\nnode-1 failed: cannot accept the program: it is built for another processor";
    ends_with(&cluster, &["--to", &desk.sign("s390")], 1, refusal).await;
    assert_eq!(pid_in(&cluster.nodes[0].config.folder), pid);
}

#[tokio::test]
#[ignore = "needs minisign"]
async fn a_single_node_goes_back_after_an_exit_a_crash_and_a_power_loss() {
    let desk = ReleaseDesk::new();
    let mut cluster = desk.cluster("solo", 1).await;
    let folder = cluster.nodes[0].config.folder.clone();
    cluster.apply_patiently(0, "kept", "x").await;
    let quitter = desk.release("quitter", "exit 0");
    ends_with(&cluster, &["--to", &quitter], 1, "exited with code 0 during its trial").await;

    // The way back now leads to a program of a rollout.
    let (good, bad) = (desk.release("good", ":"), desk.release("bad", ":"));
    ends_with(
        &cluster,
        &["--to", &good, "--trial", "1s"],
        0,
        "installed command stays",
    )
    .await;
    for why in ["signal 9", "lost power"] {
        ends_with(
            &cluster,
            &["--to", &bad, "--detach", "-o", "json"],
            0,
            "\"trial_ms\":60000",
        )
        .await;
        rollout_when(&cluster, "it serves", |status| {
            status["nodes"][0]["served_ms"].as_u64() > Some(0)
        })
        .await;
        assert!(runs(&folder, &bad));
        ends_with(&cluster, &["finish", "--yes"], 6, "a rollout is running").await;
        let refused = cluster.nodes[0].client().finish_upgrade().await.unwrap_err();
        assert!(refused.to_string().contains("a rollout is running"), "{refused}");
        if why == "lost power" {
            cluster.nodes[0].kill();
            let is_free = || fs::File::open(folder.join("node.pid")).unwrap().try_lock();
            until("it is off", PATIENCE, async || {
                is_free().map_err(|error| error.to_string())
            })
            .await;
            cluster.nodes[0].start();
        } else {
            let pid = rustix::process::Pid::from_raw(pid_in(&folder).parse().unwrap()).unwrap();
            rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
        }
        let status = rollout_when(&cluster, "it is back", |status| status["phase"] == "reverted").await;
        assert!(status["failure"]["why"].as_str().unwrap().contains(why), "{status}");
        assert!(runs(&folder, &good));
    }
    assert_eq!(cluster.content(0, "kept", false).await.unwrap(), "x");
}

#[tokio::test]
#[ignore = "needs minisign"]
async fn a_program_fails_its_trial_in_a_cluster_below_the_oldest_served_level_and_leaves_that_level() {
    let test = "a rollout into an old cluster";
    let (Some(oldest), Some(newest)) = (released_program(test, V0_7_0), newest_release(test)) else {
        return;
    };
    let desk = ReleaseDesk::new();
    let public = fs::read_to_string(desk.path("public")).unwrap();
    let declaration = json!({
        "apiVersion": "revoada.dev/v1", "kind": "Cluster", "name": "old", "topology": {"kind": "solo"},
        "strategy": {"name": "one", "consensus": {"size": 1}, "content": {"releaseKeys": [public.lines().nth(1)]}},
        "face": {"name": "native", "kind": "pure-raft"},
    });
    let (mut cluster, new) = (LocalCluster::new(&oldest), desk.release("new", ":"));
    fs::write(cluster.path("cluster.json"), declaration.to_string()).unwrap();
    // The newest release keeps the level of 0.7.0 until `upgrade finish`.
    for released in [oldest, newest] {
        cluster.program = released;
        cluster
            .run(&["up", "--detach", "--declaration", "cluster.json", "--nodes", "1"])
            .await;
        let tried = cluster.output(&["upgrade", "--to", &new, "--trial", "1s"], "").await;
        let text = tried.stdout + &tried.stderr;
        assert!(
            tried.code == Some(1) && text.contains("rolled out only from 0.8.0"),
            "{text}"
        );
        let status = cluster.fully_redundant().await;
        assert_eq!(status["cluster"]["feature_level"], 6, "{status}");
        cluster.run(&["down"]).await;
    }
}

#[tokio::test]
#[ignore = "needs minisign"]
async fn a_program_outlasts_an_older_installed_one_and_is_rolled_back_after_two_rollouts() {
    let desk = ReleaseDesk::new();
    let mut cluster = desk.cluster("solo", 1).await;
    let folder = cluster.nodes[0].config.folder.clone();
    let describe = r#"case "$*" in *--check*) echo '{"version":"99.0.0","feature_level":99}'; exit ;; esac"#;
    let new = desk.script("new", &format!("{describe}\nexec '{}' \"$@\"", program()));
    for _ in 0..2 {
        ends_with(&cluster, &["--to", &new, "--trial", "1s"], 0, "99.0.0 runs on 1 of 1").await;
    }

    // To the launcher, another hash means that the program under test was installed afterwards.
    cluster.nodes[0].stop().await;
    let file = folder.join("programs/choice.json");
    let mut choice: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    choice["installed"] = "00".repeat(32).into();
    fs::write(&file, choice.to_string()).unwrap();
    cluster.nodes[0].start();
    cluster.apply_patiently(0, "kept", "x").await;
    assert!(runs(&folder, &new) && cluster.nodes[0].log_text().contains("too old for this node's data"));

    ends_with(&cluster, &["rollback", "--yes"], 0, "run their previous program").await;
    assert!(!runs(&folder, &new));
}

#[tokio::test]
#[ignore = "needs minisign"]
async fn a_rollout_that_is_repeated_after_a_refused_one_is_rolled_back() {
    let desk = ReleaseDesk::new();
    let cluster = desk.cluster("solo", 1).await;
    let folder = cluster.nodes[0].config.folder.clone();
    let new = desk.release("new", ":");
    let broken = desk.script("broken", "echo no such library >&2; exit 127");
    ends_with(&cluster, &["--to", &new, "--trial", "1s"], 0, "runs on 1 of 1").await;
    for _ in 0..2 {
        ends_with(&cluster, &["--to", &broken], 1, "no such library").await;
    }
    ends_with(&cluster, &["rollback", "--yes"], 0, "stays in force").await;
    assert!(runs(&folder, &new), "the rollback was meant for the refused program");
    ends_with(&cluster, &["--to", &new, "--trial", "1s"], 0, "runs on 1 of 1").await;
    ends_with(&cluster, &["rollback", "--yes"], 0, "run their previous program").await;
    assert!(!runs(&folder, &new));
}

#[tokio::test]
#[ignore = "needs minisign"]
async fn a_rollback_leaves_a_node_running_whose_previous_program_cannot_start() {
    let desk = ReleaseDesk::new();
    let cluster = desk.cluster("solo", 1).await;
    let folder = cluster.nodes[0].config.folder.clone();
    let broken = folder.join("broken");
    let run = format!("exec '{}' \"$@\"", program());
    let former = desk.script("former", &format!("test ! -e '{}' || exit 2\n{run}", broken.display()));
    let new = desk.script("new", &run);
    for program in [&former, &new] {
        ends_with(&cluster, &["--to", program, "--trial", "1s"], 0, "runs on 1 of 1").await;
    }
    fs::write(broken, "").unwrap();
    ends_with(&cluster, &["rollback", "--yes"], 1, "its previous program cannot start").await;
    assert!(runs(&folder, &new));
}

#[tokio::test]
#[ignore = "needs minisign"]
async fn the_commands_of_up_control_a_node_that_has_switched() {
    let (desk, cluster) = (ReleaseDesk::new(), LocalCluster::new(program()));
    let declaration = desk.declaration(prescribed_for("solo", 1).unwrap());
    let up = ["up", "--detach", "--nodes", "1", "--declaration", &declaration];
    cluster
        .run(&[&up[..], &["--node-arg", "registry.enabled=false"]].concat())
        .await;
    let (new, folder) = (desk.release("new", ":"), cluster.folder().join("nodes/node-1"));
    let done = cluster.json(&["upgrade", "--to", &new, "--trial", "1s"]).await;
    assert_eq!(done["phase"], "done");
    let status = cluster.fully_redundant().await;
    assert_eq!(status["nodes"][0]["pid"].to_string(), pid_in(&folder));
    for command in ["pause", "resume", "kill", "start"] {
        cluster.run(&[command, "node-1"]).await;
    }
    cluster.fully_redundant().await;
    assert!(runs(&folder, &new));

    // A node that is stopped on trial stays down.
    let newer = desk.release("newer", ":");
    cluster.run(&["upgrade", "--to", &newer, "--detach"]).await;
    until("it is on trial", 4 * PATIENCE, async || {
        runs(&folder, &newer).then_some(()).ok_or_else(String::new)
    })
    .await;
    cluster.run(&["down"]).await;
    for file in ["node.pid", "programs/launcher.pid"] {
        fs::File::open(folder.join(file)).unwrap().try_lock().unwrap();
    }
}

#[tokio::test]
#[ignore = "needs minisign"]
async fn an_untrusted_node_accepts_a_new_release_key_follows_and_its_task_runs_on() {
    let (desk, site) = (ReleaseDesk::new(), Site::new());
    let mut draft = prescribed_for("cluster-3m-nw", 4).unwrap();
    let region = "global".to_owned();
    draft.face = FabricFace::new(FaceSpec::Nomad { region });
    let (first, other) = (site.machine("a"), site.machine("b"));
    let mut without_key = draft.clone();
    unhurried(&mut without_key);
    let without_key = ClusterDeclaration::validate(without_key).unwrap();
    fs::write(desk.path("first.yaml"), without_key.render(DeclarationFormat::Yaml)).unwrap();
    first.does(&["init", "--declaration", &desk.path("first.yaml")], "");
    // While one member restarts with the key, the untrusted node waits at another.
    for name in ["c", "d"] {
        site.machine(name).does(&["join"], &first.token(&[]));
    }
    first.is_whole(&["node-1", "node-2", "node-3"]).await;
    other.does(
        &["join"],
        &first.token(&["--uses", "2", "--from", "127.0.0.0/8", "--name", "rack4-{}"]),
    );
    let task = crate::jobs::untrusted::run_task(&site, &first).await;

    let new = desk.release("new", ":");
    first.does(&["apply", "-f", &desk.declaration(draft), "--yes"], "");
    let public = fs::read_to_string(desk.path("public")).unwrap();
    let before_its_timeout = revoada::core::limits::STANDING_WAIT / 2;
    until("the untrusted node has the key", before_its_timeout, async || {
        let stored = fs::read_to_string(other.folder.join("untrusted.json")).unwrap();
        stored
            .contains(public.lines().nth(1).unwrap())
            .then_some(())
            .ok_or(stored)
    })
    .await;
    let reported = first.does(&["upgrade", "--to", &new, "--trial", "1s"], "");
    assert!(reported.contains("runs on 4 of 4 nodes"), "{reported}");
    assert!(runs(&first.folder, &new) && runs(&other.folder, &new));
    assert!(crate::jobs::rig::is_alive(&task));
    other.does(&["leave", "--yes"], "");
}

#[tokio::test]
#[ignore = "long: needs minisign"]
async fn the_old_program_returns_with_allow_older_after_a_failed_trial() {
    let desk = ReleaseDesk::new();
    let cluster = desk.cluster("cluster-3m-nw", 4).await;
    // A node that seemed to be down follows after the end.
    let all_run = async |script: &str| {
        rollout_when(&cluster, "all nodes have switched", |status| {
            let mut nodes = status["nodes"].as_array().unwrap().iter();
            nodes.all(|node| node["state"] == "upgraded")
        })
        .await;
        cluster.settled().await;
        assert_eq!(running(&cluster, script), [true; 4], "{script}");
    };
    let (good, quitter) = (desk.release("good", ":"), desk.release("quitter", "exit 0"));
    ends_with(&cluster, &["--to", &good, "--trial", "1s"], 0, "runs on").await;
    all_run(&good).await;
    ends_with(&cluster, &["--to", &quitter], 1, "exited with code 0 during its trial").await;
    cluster.settled().await;

    let way_back = "a rollback changes nothing: the last rollout has failed, or was rolled back before\n\
                    to return to an earlier program, sign it, and run `revoada upgrade --to FILE --allow-older`";
    ends_with(&cluster, &["rollback"], 0, way_back).await;
    assert_eq!(running(&cluster, &good), [true; 4]);

    let describe = r#"case "$*" in *--check*) echo '{"version":"0.6.9","feature_level":99}'; exit ;; esac"#;
    let old = desk.script("old", &format!("{describe}\nexec '{}' \"$@\"", program()));
    let arguments = ["--to", &old, "--allow-older", "--trial", "1s"];
    ends_with(&cluster, &arguments, 0, "0.6.9 runs on").await;
    all_run(&old).await;
}

#[tokio::test]
#[ignore = "long: needs minisign"]
async fn a_program_that_hangs_on_a_later_node_sends_all_back() {
    let desk = ReleaseDesk::new();
    let cluster = desk.cluster("cluster-3m-nw", 4).await;
    let second_hangs = format!("mkdir '{}' || exec sleep 600", desk.path("first"));
    let new = desk.release("new", &second_hangs);
    ends_with(&cluster, &["--to", &new, "--trial", "1s"], 1, "did not serve for 60 s").await;
    cluster.settled().await;
    assert_eq!(running(&cluster, &new), [false; 4]);
}

#[tokio::test]
#[ignore = "long: needs minisign"]
async fn the_real_program_serves_for_a_minute_first_and_yields_to_one_that_is_installed_later() {
    let desk = ReleaseDesk::new();
    let mut cluster = desk.cluster("cluster-3m-nw", 4).await;
    fs::copy(program(), desk.path("new")).unwrap();
    let new = desk.sign("new");
    let folders: Vec<PathBuf> = cluster.nodes.iter().map(|node| node.config.folder.clone()).collect();
    let has_switched = |folder: &&PathBuf| {
        fs::read_link(format!("/proc/{}/exe", pid_in(folder))).is_ok_and(|file| file.starts_with(folder))
    };
    let switched = || folders.iter().filter(has_switched).count();
    let reaches = async |count: usize| {
        let look = async || (switched() >= count).then_some(()).ok_or_else(String::new);
        until("more nodes have switched", 20 * PATIENCE, look).await;
        std::time::Instant::now()
    };
    let measure = async { (reaches(1).await, reaches(2).await) };
    let arguments = ["--to", &new];
    let ((), (first, second)) = tokio::join!(ends_with(&cluster, &arguments, 0, "4 of 4"), measure);
    assert!((second - first).as_secs() >= 59, "{:?}", second - first);
    assert_eq!(switched(), 4);

    cluster.nodes[1].stop().await;
    let mut installed = fs::OpenOptions::new().append(true).open(&new).unwrap();
    std::io::Write::write_all(&mut installed, b"another build").unwrap();
    drop(installed);
    cluster.nodes[1].program = Some(new);
    cluster.nodes[1].start();
    rollout_when(&cluster, "it is replaced", |status| {
        let mut nodes = status["nodes"].as_array().unwrap().iter();
        nodes.any(|node| node["name"] == "node-2" && node["state"] == "replaced")
    })
    .await;
    assert_eq!(switched(), 3);
}
