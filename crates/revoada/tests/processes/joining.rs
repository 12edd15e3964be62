//! Machines that join a running cluster, leave it, and are replaced, by the commands that an operator types.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;
use std::time::Duration;

use revoada::core::TransitionKind;
use revoada::core::roles::MemberLiveness;
use revoada::node::config::NodeConfig;
use revoada::store::admin::{HistoryItem, NodeStatus};
use revoada_mesh::failpoints::Failpoint;
use revoada_mesh::identity;
use revoada_net::random::random_bytes;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::time::Instant;

use crate::support::{Chance, Machine, PATIENCE, Site, config_map, free_address, program_with_failpoints, until};

/// The steps of a join on the leader.
const STEPS: &[Failpoint] = &[
    Failpoint::BeforeTransition,
    Failpoint::BeforeAppend,
    Failpoint::AfterSync,
    Failpoint::BeforeApply,
    Failpoint::AfterApply,
    Failpoint::AfterTransition,
];

#[tokio::test]
async fn a_machine_chooses_its_name_unless_its_token_has_one_or_the_name_is_taken() {
    let site = Site::new();
    let first = site.machine("a");
    first.does(&["init", "lab", "--node-name", "attic"], "");
    let (second, third) = (site.machine("b"), site.machine("c"));
    let token = first.token(&[]);
    let refusal = second.refuses(&["join", "--node-name", "attic"], &token);
    assert!(refusal.contains("the name attic is taken"), "{refusal}");
    let refusal = second.refuses(&["join", "--node-name", "../up"], &token);
    assert!(refusal.contains("--node-name"), "{refusal}");
    second.does(&["join", "--node-name", "cellar"], &token);
    let joined = third.does(&["join", "--node-name", "mine"], &first.token(&["--name", "garage"]));
    assert_eq!(joined, "joined as garage\n");
    first.is_whole(&["attic", "cellar", "garage"]).await;
}

#[tokio::test]
async fn a_cluster_grows_by_one_command_on_each_machine_and_shrinks_again() {
    let site = Site::new();
    let first = site.first("lab");
    first.client().apply(&config_map("fact", "kept")).await.unwrap();
    let second = site.machine("b");
    let started = Instant::now();
    assert_eq!(second.does(&["join"], &first.token(&[])), "joined as node-2\n");
    println!("joined within {:?}", started.elapsed());
    let third = site.machine("c");
    third.does(&["join"], &first.token(&["--name", "third", "--zone", "z"]));
    let status = second.is_whole(&["node-1", "node-2", "third"]).await;
    assert_eq!(
        (status.cluster.redundancy.voters, status.cluster.redundancy.survives),
        (3, 1)
    );

    // The leader of the beginning is removed from elsewhere, and its process exits by itself.
    second.does(&["remove", "node-1"], "");
    second.sees(&["node-2", "third"]).await;
    until("the removed node exits", PATIENCE, async || {
        match first.client().status().await {
            Err(_) => Ok(()),
            Ok(_) => Err("it answers".to_owned()),
        }
    })
    .await;
    let reported = first.refuses(&["status"], "");
    assert!(reported.contains("was removed from its cluster"), "{reported}");
    let hinted = format!("`revoada join --dir {}`", first.folder.display());
    assert!(reported.contains(&hinted), "{reported}");
    // As the hint has it, without addresses: the machine keeps its own, also after an attempt that failed early.
    let busy = second.http.to_string();
    let refusal = first.refuses(&["-o", "table", "join", "--http", &busy], &second.token(&[]));
    assert!(refusal.contains(&busy), "{refusal}");
    assert_eq!(
        first.does(&["-o", "table", "join"], &second.token(&[])),
        "joined as node-1\n"
    );
    first.sees(&["node-1", "node-2", "third"]).await;
    let config = NodeConfig::load(&first.folder.join("node.yaml")).unwrap();
    assert_eq!((config.listen, config.http.unwrap().listen), (first.listen, first.http));
    let kept = first.does(&["get", "ConfigMap", "fact"], "");
    assert!(kept.contains("kept"), "{kept}");
}

#[tokio::test]
async fn a_machine_joins_twenty_times_under_one_name_and_leaves_nothing() {
    let site = Site::new();
    let (first, second) = (site.first("lab"), site.machine("b"));
    for _ in 0..20 {
        second.does(&["join"], &first.token(&["--name", "again"]));
        second.does(&["leave", "--yes"], "");
        assert_eq!(fs::read_dir(&second.folder).unwrap().count(), 0);
    }
    let status = first.sees(&["node-1"]).await;
    assert_eq!(status.cluster.redundancy.voters, 1);
    let members: Value = serde_json::from_str(&first.does(&["health", "-o", "json"], "")).unwrap();
    assert_eq!(members["healthy"], true, "{members}");
}

#[test]
fn a_new_node_does_not_silently_take_over_files_in_its_folder() {
    let site = Site::new();
    let machine = site.machine("project");
    let (log, token) = (machine.folder.join("log"), machine.folder.join("token"));
    fs::create_dir_all(&log).unwrap();
    for command in ["init", "join"] {
        let refusal = machine.refuses(&[command], "");
        assert!(refusal.contains(&format!("{}\n", log.display())), "{refusal}");
    }
    fs::remove_dir(&log).unwrap();

    fs::write(&token, "secret").unwrap();
    fs::set_permissions(&token, fs::Permissions::from_mode(0o644)).unwrap();
    let output = machine.run(&["init"], "");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && stderr.contains("becomes the token"),
        "{stderr}"
    );
    assert_eq!(fs::metadata(&token).unwrap().permissions().mode() & 0o777, 0o600);
}

#[tokio::test]
async fn a_machine_whose_disk_is_lost_returns_under_its_name() {
    let site = Site::new();
    let (first, second, third) = (site.first("lab"), site.machine("b"), site.machine("c"));
    second.does(&["join"], &first.token(&[]));
    third.does(&["join"], &first.token(&["--zone", "z"]));
    let before = first.is_whole(&["node-1", "node-2", "node-3"]).await;
    let refused = first.refuses(&["join-token", "create", "--replace", "node-3"], "");
    assert!(refused.contains("node-3 is alive"), "{refused}");

    third.kill();
    until("node-3 counts as dead", PATIENCE, async || {
        let output = first.run(&["join-token", "create", "--replace", "node-3"], "");
        match output.status.success() {
            true => fs::write(site.folder.path().join("token"), output.stdout).map_err(|error| error.to_string()),
            false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        }
    })
    .await;
    let token = fs::read_to_string(site.folder.path().join("token")).unwrap();
    let other = site.machine("d");
    assert_eq!(other.does(&["join"], &token), "joined as node-3\n");
    let after = first.is_whole(&["node-1", "node-2", "node-3"]).await;
    assert_ne!(after.nodes[2].id, before.nodes[2].id);
    assert_eq!(after.cluster.redundancy.voters, 3);
}

#[tokio::test]
async fn the_first_machine_never_starts_a_second_cluster_after_it_has_lost_its_data() {
    let site = Site::new();
    let (first, second, third) = (site.first("lab"), site.machine("b"), site.machine("c"));
    for machine in [&second, &third] {
        machine.does(&["join"], &first.token(&[]));
    }
    let names = ["node-1", "node-2", "node-3"];
    second.is_whole(&names).await;
    first.client().apply(&config_map("fact", "kept")).await.unwrap();

    first.kill();
    for entry in fs::read_dir(&first.folder).unwrap().map(Result::unwrap) {
        if revoada::node::is_node_entry(&entry.file_name()) && entry.file_name() != "node.key" {
            let removed = fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()));
            removed.unwrap();
        }
    }
    let refusal = first.refuses(&["join"], "");
    assert!(refusal.contains("--to ADDRESS"), "{refusal}");
    // As systemd starts it.
    let config = first.folder.join("node.yaml").display().to_string();
    let refusal = first.refuses(&["node", "--config", &config], "");
    assert!(refusal.contains("cannot find the node's data"), "{refusal}");

    until("node-1 counts as dead", PATIENCE, async || {
        let is_dead = |node: &NodeStatus| node.name == "node-1" && node.membership == MemberLiveness::Dead;
        let status = second.status().await?;
        status
            .nodes
            .iter()
            .any(is_dead)
            .then_some(())
            .ok_or("it is alive".to_owned())
    })
    .await;
    first.does(&["join", "--to", &second.listen.to_string()], "");
    until("node-1 has the data again", PATIENCE, async || {
        let output = first.run(&["get", "ConfigMap", "fact"], "");
        output.status.success().then_some(()).ok_or(format!("{output:?}"))
    })
    .await;
    assert_eq!(first.status().await.unwrap().nodes.len(), 3);
}

#[tokio::test]
async fn a_machine_joins_again_after_it_has_lost_some_of_its_files() {
    let site = Site::new();
    let (first, second) = (site.first("lab"), site.machine("b"));
    second.does(&["join"], &first.token(&[]));
    let second_file = |name: &str| second.folder.join(name);

    second.kill();
    fs::remove_file(second_file("directory.json")).unwrap();
    assert_eq!(second.does(&["join"], ""), "joined as node-2\n");
    first.sees(&["node-1", "node-2"]).await;
    let entries = || {
        fs::read_dir(&second.folder)
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
    };
    let former = || entries().find(|name| name.to_string_lossy().starts_with("former-"));
    assert_eq!(former(), None, "nothing else was lost");

    second.kill();
    fs::remove_dir_all(second_file("log")).unwrap();
    fs::remove_file(second_file("directory.json")).unwrap();
    fs::write(second_file("notes.txt"), "mine").unwrap();
    assert_eq!(second.does(&["join"], ""), "joined as node-2\n");
    first.sees(&["node-1", "node-2"]).await;
    let former = second_file(former().expect("the old data is kept").to_str().unwrap());
    assert!(former.join("checkpoints").exists());

    fs::write(second_file(".revoada-a1B2c3"), "a write that a kill interrupted").unwrap();
    second.does(&["leave", "--yes"], "");
    fs::remove_dir_all(former).unwrap();
    assert_eq!(entries().collect::<Vec<_>>(), ["notes.txt"], "files of others stay");
}

#[tokio::test]
async fn machines_return_with_a_damaged_member_list_or_cluster_file() {
    let site = Site::new();
    let (first, second) = (site.first("lab"), site.machine("b"));
    second.does(&["join"], &first.token(&[]));
    first.kill();
    fs::write(first.folder.join("directory.json"), "[1]").unwrap();
    assert_eq!(first.does(&["join"], ""), "joined as node-1\n");
    first.sees(&["node-1", "node-2"]).await;

    second.kill();
    let cluster_file = second.folder.join("genesis.json");
    fs::write(&cluster_file, "{").unwrap();
    let error = second.refuses(&["join"], "");
    assert!(error.contains("from another node"), "{error}");
    fs::copy(first.folder.join("genesis.json"), cluster_file).unwrap();
    assert_eq!(second.does(&["join"], ""), "joined as node-2\n");
    first.sees(&["node-1", "node-2"]).await;
}

#[test]
fn leave_init_and_join_finish_an_interrupted_leave() {
    let site = Site::new();
    let (first, second) = (site.first("lab"), site.machine("b"));
    let key = || fs::read(second.folder.join("node.key")).unwrap();
    let interrupt_leave = || {
        // A folder in the place of a file ends the deletion before it reaches the data.
        let obstacle = second.folder.join("genesis.json");
        fs::remove_file(&obstacle).unwrap();
        fs::create_dir(&obstacle).unwrap();
        let error = second.refuses(&["leave", "--yes", "--force"], "");
        assert!(error.contains("cannot delete"), "{error}");
        fs::remove_dir(&obstacle).unwrap();
        key()
    };
    second.does(&["init"], "");

    let old_key = interrupt_leave();
    second.does(&["init"], "");
    assert_ne!(key(), old_key);

    let old_key = interrupt_leave();
    assert_eq!(second.does(&["join"], &first.token(&[])), "joined as node-2\n");
    assert_ne!(key(), old_key);

    interrupt_leave();
    let left = second.does(&["leave", "--yes"], "");
    assert!(left.starts_with("node-2 is deleted here"), "{left}");
    let remains: Vec<_> = fs::read_dir(&second.folder).unwrap().collect();
    assert!(remains.is_empty(), "{remains:?}");
}

#[test]
fn leave_deletes_the_files_of_an_interrupted_first_join() {
    let site = Site::new();
    let (first, second) = (site.first("lab"), site.machine("b"));
    // A folder in the place of a file ends the join before it writes the configuration.
    let obstacle = second.folder.join("untrusted.json");
    fs::create_dir_all(&obstacle).unwrap();
    identity::load_or_create(&second.folder.join("node.key"), random_bytes).unwrap();
    let error = second.refuses(&["join"], &first.token(&[]));
    assert!(error.contains("cannot delete"), "{error}");
    fs::remove_dir(&obstacle).unwrap();

    second.does(&["leave", "--force", "--yes"], "");
    let remains: Vec<_> = fs::read_dir(&second.folder).unwrap().collect();
    assert!(remains.is_empty(), "{remains:?}");
}

#[tokio::test]
async fn join_waits_for_a_node_that_takes_long_to_become_ready() {
    let site = Site::new();
    let (first, second) = (site.first("lab"), site.machine("b"));
    let pid = first.status().await.unwrap().nodes[0].pid.unwrap();
    let leader = Pid::from_raw(pid.try_into().unwrap()).unwrap();
    let mut joining = second.spawn(&["join"], &first.token(&[]));
    let mut notes = BufReader::new(joining.stderr.take().unwrap())
        .lines()
        .map(Result::unwrap);
    assert!(notes.any(|note| note.contains("connected to")));
    kill_process(leader, Signal::STOP).unwrap();
    // A node that was faster than the signal ends the command without this note.
    notes.find(|note| note.starts_with("waiting: the node"));
    kill_process(leader, Signal::CONT).unwrap();
    let rest: Vec<String> = notes.collect();
    assert!(joining.wait().unwrap().success(), "{rest:?}");

    for machine in [&first, &second] {
        let config = fs::read_to_string(machine.folder.join("node.yaml")).unwrap();
        assert!(
            config.contains("\ncluster_file: ") && !config.contains("\ngenesis:"),
            "{config}"
        );
    }
    // Only the machine's own node knows that.
    let refusal = first.refuses(&["logs", "node-1", "kubelet"], "");
    assert!(refusal.contains("does not run Kubernetes"), "{refusal}");
}

#[tokio::test]
async fn a_token_may_arrive_while_the_machine_waits_to_be_admitted() {
    let site = Site::new();
    let (first, second) = (site.first("lab"), site.machine("b"));
    let token = first.token(&["--name", "late"]);
    let mut join = second.command(&["join", "--to", &first.listen.to_string()]);
    let mut joining = join.stdin(Stdio::piped()).spawn().unwrap();
    until("the machine has a key", PATIENCE, async || {
        identity::load(&second.folder.join("node.key")).map_err(|error| error.to_string())
    })
    .await;
    joining.stdin.take().unwrap().write_all(token.as_bytes()).unwrap();
    let output = joining.wait_with_output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "joined as late\n");
}

#[tokio::test]
async fn each_obstacle_has_a_message_with_its_remedy() {
    let site = Site::new();
    let (first, second) = (site.first("lab"), site.machine("b"));
    let joins_with = |token: &str| second.refuses(&["join"], token);
    let expect = |reported: String, parts: &[&str]| {
        for part in parts {
            assert!(reported.contains(part), "{part:?} is missing in: {reported}");
        }
    };
    let token = first.token(&[]);
    expect(joins_with(&token[..token.len() / 2]), &["incomplete", "copy it again"]);
    expect(joins_with("hello"), &["not a join token", "revoada-join-"]);
    expect(joins_with(""), &["no join token", "revoada join-token create"]);

    let listed: Value = serde_json::from_str(&first.does(&["join-token", "list", "-o", "json"], "")).unwrap();
    let id = listed["items"][0]["id"].as_str().unwrap().to_owned();
    first.does(&["join-token", "revoke", &id], "");
    expect(joins_with(&token), &["revoked", "revoada join-token create"]);

    let short = first.token(&["--ttl", "1ms"]);
    expect(joins_with(&short), &["expired", "revoada join-token create"]);
    expect(
        first.refuses(&["join-token", "create", "--name", "node-1"], ""),
        &["node-1 is taken", "--replace node-1"],
    );

    let token = first.token(&[]);
    let closed = free_address(site.host).unwrap().to_string();
    let reported = second.refuses(&["join", "--advertise", &closed], &token);
    expect(
        reported,
        &[
            "node-1 cannot reach this machine at",
            &closed,
            "firewall",
            "--advertise",
        ],
    );
    let reported = second.refuses(&["join", "--to", &closed], "");
    expect(reported, &["cannot reach any node", &closed]);
    // The obstacles have not used the token up.
    second.does(&["join"], &token);
    let third = site.machine("c");
    expect(
        third.refuses(&["join"], &token),
        &["another machine has joined", "revoada join-token create"],
    );

    let copy = site.machine("copy");
    fs::create_dir(&copy.folder).unwrap();
    fs::copy(second.folder.join("node.key"), copy.folder.join("node.key")).unwrap();
    expect(
        copy.refuses(&["join"], &first.token(&[])),
        &["node-2 runs at", "the same key", "revoada leave --force"],
    );
    copy.does(&["leave", "--force", "--yes"], "");
    assert!(!copy.folder.join("node.key").exists());

    // Another cluster has the address by now.
    let lone = site.first("lone");
    let token = lone.token(&[]);
    // A program before this one in a pipe is slow with the token of another cluster. The pause is that input: nothing
    // shows from outside that the command has begun to wait.
    let mut slow = second.command(&["join"]).spawn().unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    drop(slow.stdin.take().unwrap().write_all(token.as_bytes()));
    assert_eq!(slow.wait().unwrap().code(), Some(6));
    lone.kill();
    let stranger = Machine {
        listen: lone.listen,
        ..site.machine("stranger")
    };
    stranger.does(&["init", "other"], "");
    expect(
        site.machine("d").refuses(&["join"], &token),
        &["has changed since the token was created"],
    );
}

#[tokio::test]
async fn a_machine_without_a_token_waits_until_an_operator_admits_its_key() {
    let site = Site::new();
    let (first, second) = (site.first("lab"), site.machine("b"));
    let waiting = second.spawn(&["join", "--to", &first.listen.to_string()], "");
    let key = until("the machine has a key", PATIENCE, async || {
        let key = identity::load(&second.folder.join("node.key")).map_err(|error| error.to_string())?;
        Ok(key.id().to_string())
    })
    .await;
    first.does(&["admit", &key], "");
    let output = waiting.wait_with_output().unwrap();
    let reported = String::from_utf8(output.stderr).unwrap();
    assert!(
        output.status.success() && reported.contains(&format!("revoada admit {key}")),
        "{reported}"
    );
    first.sees(&["node-1", "node-2"]).await;
}

/// Joins a machine again and again while a command or the leader is killed, and counts its memberships.
#[tokio::test]
async fn a_join_that_is_killed_at_any_step_is_one_membership() {
    let site = Site::new();
    let mut machines = Vec::new();
    for name in ["a", "b", "c"] {
        let mut machine = site.machine(name);
        machine.program = program_with_failpoints();
        match machines.first() {
            None => drop(machine.does(&["init", "lab"], "")),
            Some(first) => drop(machine.does(&["join"], &Machine::token(first, &[]))),
        }
        machines.push(machine);
    }
    machines[0].is_whole(&["node-1", "node-2", "node-3"]).await;
    let newcomer = site.machine("new");
    let mut chance = Chance::new(24);
    for (round, step) in STEPS.iter().enumerate() {
        let token = machines[0].token(&["--name", "new"]);
        let leader = leader(&machines).await;
        let (file, action) = (machines[leader].failpoints(), format!("{}=return", step.name()));
        fs::write(&file, &action).unwrap();
        // Only the join reaches the points of a transition, and it may be over before the leader reads the file.
        until("the leader is armed, or has died", PATIENCE, async || {
            let armed = fs::read_to_string(file.with_extension("armed")).unwrap_or_default();
            let is_armed = armed == action || machines[leader].status().await.is_err();
            is_armed.then_some(()).ok_or(armed)
        })
        .await;
        let mut joining = newcomer.spawn(&["join"], &token);
        if round % 2 == 0 {
            tokio::time::sleep(Duration::from_millis(chance.below(200))).await;
            joining.kill().unwrap();
        }
        drop(joining.wait_with_output().unwrap());
        if machines[leader].status().await.is_ok() {
            // The command was killed before it had asked for anything.
            drop(newcomer.spawn(&["join"], &token).wait_with_output().unwrap());
        }
        until("the leader has died", PATIENCE, async || {
            match machines[leader].status().await {
                Err(_) => Ok(()),
                // The machine was a member already: any write reaches the point.
                Ok(_) => {
                    drop(machines[leader].client().apply(&config_map("more", "x")).await);
                    Err(format!("{} was not reached", step.name()))
                }
            }
        })
        .await;
        fs::remove_file(machines[leader].failpoints()).unwrap();
        machines[leader].does(&["join"], "");
        newcomer.does(&["join"], &token);
        let status = machines[0].sees(&["new", "node-1", "node-2", "node-3"]).await;
        let id = status.nodes.iter().find(|node| node.name == "new").unwrap().id;
        let history = machines[0].client().history().await.unwrap();
        let admits = |item: &&HistoryItem| item.id == id && item.transition == TransitionKind::Admit;
        let admissions = history.items.iter().filter(admits);
        assert_eq!(admissions.count(), 1, "{}", step.name());
        newcomer.does(&["leave", "--yes"], "");
    }
}

async fn leader(machines: &[Machine]) -> usize {
    until("there is a leader", PATIENCE, async || {
        let status = machines[0].status().await?;
        let leader = status.cluster.leader.ok_or("none")?;
        let names = ["node-1", "node-2", "node-3"];
        names.iter().position(|name| *name == leader).ok_or(leader)
    })
    .await
}

#[tokio::test]
async fn a_removed_machine_keeps_its_settings_when_it_joins_its_cluster_again() {
    let site = Site::new();
    let (first, second) = (site.first("lab"), site.machine("b"));
    second.does(&["join"], &first.token(&[]));
    let file = second.folder.join("node.yaml");
    let edited = fs::read_to_string(&file).unwrap() + "\nbackup: {every: 6h, to: backups}\n";
    fs::write(&file, edited).unwrap();
    first.does(&["remove", "node-2", "--yes"], "");
    until("the node has stopped", PATIENCE, async || {
        let is_removed = second.folder.join(revoada::node::REMOVED_FILE).exists();
        is_removed.then_some(()).ok_or("it runs".to_owned())
    })
    .await;
    second.refuses(&["join"], &first.token(&["--ttl", "1ms"]));
    let mut entries = fs::read_dir(&second.folder).unwrap();
    assert!(
        entries.any(|entry| entry.unwrap().path().join("log").exists()),
        "a failed join keeps the data"
    );
    // Without addresses.
    second.does(&["-o", "table", "join"], &first.token(&[]));
    let config = fs::read_to_string(&file).unwrap();
    assert!(config.contains("6h"), "{config}");
    assert_eq!(NodeConfig::load(&file).unwrap().listen, second.listen);
}
