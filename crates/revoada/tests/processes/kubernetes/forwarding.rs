//! A node forwards the requests that it cannot answer itself, so that any node can be asked.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use revoada::core::payloads::{KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER};

use super::PATIENCE;
use super::broken::pretend;
use super::face::{operator, prepare_as};
use crate::support::{program, until};

/// More than a log holds before another one is begun.
const LINES: usize = 3_000_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_replica_forwards_requests_for_kubeconfigs_cas_and_logs() {
    let programs = tempfile::tempdir().unwrap();
    for name in [KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER] {
        pretend(programs.path(), name, "1.36.1", "exec sleep 1000");
    }
    let counts = format!(
        "echo begins; until [ -e {}/go ]; do sleep 0.1; done; seq {LINES}; exec sleep 1000",
        programs.path().display()
    );
    pretend(programs.path(), KUBE_APISERVER, "1.36.1", &counts);
    let mut cluster = prepare_as(programs.path(), |draft| draft.strategy.standbys = 0);
    cluster.start_all();
    let (leader, status) = cluster.settled().await;
    let has_nothing = status.nodes.iter().find(|node| !node.voter && !node.learner);
    let asked = &cluster.nodes[cluster.index_of(&has_nothing.unwrap().name)];

    until("a kubeconfig and the authorities are told", PATIENCE, async || {
        let client = asked.client();
        let given = client
            .kubeconfig(&operator())
            .await
            .map_err(|error| error.to_string())?;
        assert!(given.contains("client-key-data"), "{given}");
        let certs = client.certs().await.map_err(|error| error.to_string())?;
        assert_eq!(certs.authorities.len(), 2);
        Ok(())
    })
    .await;

    // The log of another node, also when a new file begins.
    let name = cluster.nodes[leader].name();
    let logs = |more: &[&str]| {
        let mut command = Command::new(program());
        command.arg("--endpoint").arg(asked.config.control_socket());
        command.args(["logs", name]).args(more).stdout(Stdio::piped());
        command
    };
    until("the program has begun", PATIENCE, async || {
        let message = logs(&[KUBE_APISERVER, "--tail", "1"]).output().unwrap();
        let message = String::from_utf8(message.stdout).unwrap();
        (message == "begins\n").then_some(()).ok_or(message)
    })
    .await;
    let mut follows = logs(&[KUBE_APISERVER, "-f"]).spawn().unwrap();
    let mut lines = BufReader::new(follows.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "begins");
    std::fs::write(programs.path().join("go"), "").unwrap();
    for number in 1..=LINES {
        assert_eq!(lines.next().unwrap(), number.to_string());
    }
    follows.kill().unwrap();
    follows.wait().unwrap();

    let none = logs(&["kubelet"]).stderr(Stdio::piped()).output().unwrap();
    let message = String::from_utf8(none.stderr).unwrap();
    assert!(
        none.status.code() == Some(1) && message.contains("it has run kube-apiserver"),
        "{message}"
    );
}
