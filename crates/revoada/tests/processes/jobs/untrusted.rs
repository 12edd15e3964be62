//! Machines that join with one token, run work, and are trusted or removed, by the commands that an operator types.

use std::fs;
use std::net::TcpStream;

use revoada::core::declaration::{ClusterDeclaration, DeclarationFormat, FabricFace, FaceSpec, prescribed_for};
use revoada::core::roles::MemberLiveness;

use super::rig::is_alive;
use crate::support::{Machine, PATIENCE, Site, patient, until};

/// Makes a cluster of one machine with the API nomad.
pub fn first(site: &Site) -> Machine {
    let mut draft = prescribed_for("cluster-3m-nw", 4).unwrap();
    let region = "global".to_owned();
    draft.face = FabricFace::new(FaceSpec::Nomad { region });
    patient(&mut draft);
    let (file, first) = (site.folder.path().join("cluster.yaml"), site.machine("a"));
    fs::write(
        &file,
        ClusterDeclaration::validate(draft)
            .unwrap()
            .render(DeclarationFormat::Yaml),
    )
    .unwrap();
    first.does(&["init", "--declaration", file.to_str().unwrap()], "");
    first
}

/// Runs a task on the node `rack4-1`, and returns its process. It ends by itself if the test fails.
pub async fn run_task(site: &Site, first: &Machine) -> String {
    run_task_where(site, first, "=").await
}

/// Does the same with another operator in the constraint on the node's name.
async fn run_task_where(site: &Site, first: &Machine, operator: &str) -> String {
    let (file, pid) = (
        site.folder.path().join("job.nomad.hcl"),
        site.folder.path().join("task"),
    );
    let job = r#"job "one" {
      constraint {
        attribute = "${node.unique.name}"
        operator  = "OPERATOR"
        value     = "rack4-1"
      }
      group "g" {
        ephemeral_disk { size = 10 }
        task "t" {
          driver = "raw_exec"
          logs {
            max_files     = 1
            max_file_size = 1
          }
          config {
            command = "/bin/sh"
            args    = ["-c", "echo $$ > PID; trap 'sleep 1; exit' INT TERM; sleep 120 & wait"]
          }
        }
      }
    }"#;
    let job = job.replace("OPERATOR", operator);
    fs::write(&file, job.replace("PID", pid.to_str().unwrap())).unwrap();
    first.does(&["apply", "-f", file.to_str().unwrap()], "");
    until("the task runs", PATIENCE, async || {
        let text = fs::read_to_string(&pid).map_err(|error| error.to_string())?;
        text.strip_suffix('\n').map(str::to_owned).ok_or(text)
    })
    .await
}

#[tokio::test]
async fn machines_of_one_token_only_run_work_until_they_are_trusted_and_are_removed_with_it() {
    let site = Site::new();
    let first = first(&site);
    let token = first.token(&["--uses", "3", "--from", "127.0.0.0/8", "--name", "rack4-{}"]);
    let rack = ["b", "c", "d"].map(|name| site.machine(name));
    for (machine, number) in rack.iter().zip(1..) {
        assert_eq!(machine.does(&["join"], &token), format!("joined as rack4-{number}\n"));
    }
    assert!(site.machine("e").refuses(&["join"], &token).contains("all 3 uses"));
    let status = until("three untrusted nodes are alive", PATIENCE, async || {
        let status = first.status().await?;
        let alive = status
            .untrusted
            .iter()
            .filter(|node| node.membership == MemberLiveness::Alive);
        (alive.count() == 3)
            .then(|| status.clone())
            .ok_or(format!("{:?}", status.untrusted))
    })
    .await;
    assert_eq!(status.nodes.len(), 1);

    assert!(
        rack[0]
            .does(&["status"], "")
            .starts_with("rack4-1 is an untrusted node")
    );
    let log = rack[0].does(&["logs", "node/rack4-1"], "");
    assert!(log.contains("rack4-1 starts as an untrusted node"), "{log}");
    for command in [&["members"][..], &["join-token", "create"], &["trust", "rack4-1"]] {
        assert!(rack[0].refuses(command, "").contains("revoada login"), "{command:?}");
    }
    assert!(
        rack[0]
            .does(&["upgrade", "--check"], "")
            .contains("the configuration of rack4-1")
    );
    assert!(first.refuses(&["ui", "--node", "rack4-1"], "").contains("is untrusted"));
    let replace = ["join-token", "create", "--replace", "rack4-1"];
    assert!(first.refuses(&replace, "").contains("revoada remove rack4-1"));
    let health = first.run(&["health"], "").stdout;
    assert!(String::from_utf8_lossy(&health).contains("3 of 3 untrusted"));
    assert!(TcpStream::connect(rack[0].http).is_err() && !rack[0].folder.join("log").exists());
    assert_eq!(rack[2].does(&["leave", "--yes"], ""), "rack4-3 has left the cluster\n");

    let task = run_task(&site, &first).await;
    first.does(&["trust", "rack4-1"], "");
    rack[0].sees(&["node-1", "rack4-1"]).await;
    assert!(is_alive(&task), "the task outlives the restart as a member");

    let revoked = first.does(&["join-token", "revoke", &status.untrusted[0].token, "--and-nodes"], "");
    assert!(
        revoked.contains("rack4-2 is removed") && revoked.contains("rack4-1 was trusted"),
        "{revoked}"
    );
    until("both nodes have stopped", PATIENCE, async || {
        let have_stopped = rack[..2].iter().all(|machine| machine.folder.join("removed").exists());
        (have_stopped && !is_alive(&task)).then_some(()).ok_or_else(String::new)
    })
    .await;
    assert!(first.sees(&["node-1"]).await.untrusted.is_empty());
}

#[tokio::test]
async fn a_job_that_does_not_ask_runs_on_an_untrusted_node_only_while_it_has_an_allowance() {
    let site = Site::new();
    let (first, other) = (first(&site), site.machine("b"));
    other.does(&["join"], &first.token(&["--uses", "2", "--name", "rack4-{}"]));
    first.does(&["job", "untrusted", "allow", "one"], "");
    let listed = first.does(&["job", "untrusted", "list"], "");
    assert_eq!(listed, "the job one of the namespace default\n");
    let task = run_task_where(&site, &first, "regexp").await;
    first.does(&["job", "untrusted", "revoke", "one", "--yes"], "");
    until("the task has ended, and the job says why", PATIENCE, async || {
        let status = String::from_utf8_lossy(&first.run(&["job", "status", "one"], "").stdout).into_owned();
        let is_explained = status.contains("does not ask for 1 untrusted node");
        (is_explained && !is_alive(&task)).then_some(()).ok_or(status)
    })
    .await;
}

#[tokio::test]
async fn a_drain_that_is_waited_for_returns_after_the_tasks_have_ended() {
    let site = Site::new();
    let (first, other) = (first(&site), site.machine("b"));
    other.does(&["join"], &first.token(&["--uses", "2", "--name", "rack4-{}"]));
    let task = run_task(&site, &first).await;
    // The task cannot move, so only the deadline ends it.
    let drain = ["drain", "rack4-1", "--wait", "--deadline", "1s"];
    assert_eq!(first.does(&drain, ""), "rack4-1 is drained\n");
    assert!(!is_alive(&task));
}

#[tokio::test]
async fn a_node_whose_join_a_recovery_has_lost_stops_its_tasks_and_joins_again() {
    let site = Site::new();
    let voters = [first(&site), site.machine("b"), site.machine("c")];
    for voter in &voters[1..] {
        voter.does(&["join"], &voters[0].token(&[]));
    }
    voters[0].is_whole(&["node-1", "node-2", "node-3"]).await;
    let options = ["--uses", "2", "--name", "rack4-{}"];
    let (token, lost) = (voters[0].token(&options), site.machine("d"));
    voters[2].kill();
    lost.does(&["join"], &token);
    let task = run_task(&site, &voters[0]).await;
    voters[..2].iter().for_each(Machine::kill);

    voters[2].does(&["join"], "");
    voters[2].does(&["recover", "--quorum-lost", "--from", "node-3", "--yes"], "");
    until("the node has stopped", PATIENCE, async || {
        let has_stopped = lost.folder.join("removed").exists();
        (has_stopped && !is_alive(&task)).then_some(()).ok_or_else(String::new)
    })
    .await;
    lost.does(&["join"], &voters[2].token(&options));
    assert_eq!(voters[2].status().await.unwrap().untrusted.len(), 1);
}
