//! A real Nomad, where `cargo xtask peers nomad` has put one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use futures::future::join_all;
use revoada_bridges::limits::HTTP_CONNECTIONS_MAX;
use revoada_bridges::nomad::{NomadConfig, NomadHttpBackend};
use revoada_store::Capability::{AnyKind, Verbatim};
use revoada_store::conformance::run_in;
use revoada_store::{ApplyAction, ApplyRequest, ReadOptions, StoreBackend};
use serde_json::json;
use tempfile::TempDir;
use test_machines::{not_run, peer, until};

use crate::operators::revisions;
use crate::ports::reserved_port;
use crate::support::{DIALECT, PATIENCE, WEB, apply, has, job, parsed};

/// A server without clients. `nomad agent -dev`, which has both, cannot restore its snapshots.
const SERVER: &str = r#"
data_dir  = "FOLDER/data"
bind_addr = "127.0.0.1"
advertise {
  http = "127.0.0.1"
  rpc  = "127.0.0.1"
  serf = "127.0.0.1"
}
server {
  enabled          = true
  bootstrap_expect = 1
  raft_multiplier  = 1
}
"#;

/// Returns the program, from the folder in `REVOADA_PEERS` or from that of `cargo xtask peers`. Without it the test is
/// reported as not run, which is a failure if `CI` is set.
fn program(test: &str) -> Option<PathBuf> {
    peer("nomad", "nomad").inspect_err(|reason| not_run(test, reason)).ok()
}

/// An agent in a folder of its own. Dropping it kills it.
struct Nomad {
    program: PathBuf,
    arguments: &'static [&'static str],
    folder: TempDir,
    url: String,
    process: Child,
}

impl Nomad {
    /// Starts an agent with these arguments and this configuration.
    fn start(test: &str, arguments: &'static [&'static str], config: &str) -> Option<Self> {
        let program = program(test)?;
        let folder = tempfile::tempdir().unwrap();
        let [http, rpc, serf] = [(); 3].map(|()| reserved_port());
        let common = format!(
            "disable_update_check = true\nports {{\n  http = {http}\n  rpc = {rpc}\n  serf = {serf}\n}}\n\
             telemetry {{\n  publish_allocation_metrics = false\n  publish_node_metrics = false\n}}\n"
        );
        fs::write(
            folder.path().join("agent.hcl"),
            common + &config.replace("FOLDER", &folder.path().display().to_string()),
        )
        .unwrap();
        Some(Self {
            process: run(&program, arguments, &folder),
            program,
            arguments,
            folder,
            url: format!("http://127.0.0.1:{http}"),
        })
    }

    /// Replaces the agent by one without any data, at the same address.
    fn begin_again(&mut self) {
        self.kill();
        fs::remove_dir_all(self.folder.path().join("data")).unwrap();
        self.process = run(&self.program, self.arguments, &self.folder);
    }

    fn kill(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    async fn backend(&self) -> Arc<NomadHttpBackend> {
        let config = NomadConfig {
            patient: false,
            patience: PATIENCE,
            ..NomadConfig::at(&*self.url)
        };
        Arc::new(NomadHttpBackend::open(config).await.unwrap())
    }

    /// Runs a command of Nomad's own, as an operator does.
    async fn operate(&self, arguments: &[&str]) {
        let mut command = Command::new(&self.program);
        command.env_clear().env("NOMAD_ADDR", &self.url).args(arguments);
        command.current_dir(self.folder.path());
        let output = tokio::task::spawn_blocking(move || command.output().unwrap())
            .await
            .unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
    }
}

impl Drop for Nomad {
    fn drop(&mut self) {
        self.kill();
    }
}

fn run(program: &Path, arguments: &[&str], folder: &TempDir) -> Child {
    Command::new(program)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .args(["agent", "-config", "agent.hcl"])
        .args(arguments)
        .current_dir(folder.path())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

#[tokio::test]
async fn a_real_nomad_does_all_that_a_backend_does_with_jobs() {
    let Some(nomad) = Nomad::start("jobs in a real Nomad", &["-dev", "-bind", "127.0.0.1"], "") else {
        return;
    };
    let nomad = Arc::new(nomad);
    let report = run_in(&DIALECT, || {
        let nomad = Arc::clone(&nomad);
        Box::pin(async move {
            // One agent for all cases: each starts without jobs.
            let backend = nomad.backend().await;
            let left = revisions(&*backend).await.unwrap();
            let deleted = join_all(left.keys().map(|reference| backend.delete(reference, None))).await;
            assert!(deleted.iter().all(Result::is_ok), "{deleted:?}");
            backend as Arc<dyn StoreBackend>
        })
    });
    report.await.assert_passed(&[Verbatim, AnyKind]);
}

#[tokio::test]
async fn a_change_that_the_plan_of_a_real_nomad_overlooks_is_applied() {
    let Some(nomad) = Nomad::start("a spread in a real Nomad", &[], SERVER) else {
        return;
    };
    let backend = nomad.backend().await;
    let spread = r#"spread { attribute = "${node.datacenter}" }"#;
    for (line, dry_run, expected) in [
        ("", false, ApplyAction::Created),
        ("# a comment", true, ApplyAction::Unchanged),
        (spread, true, ApplyAction::Updated),
        (spread, false, ApplyAction::Updated),
        (spread, false, ApplyAction::Unchanged),
        // Nomad's default, so only the registration finds that nothing changes.
        (&format!("{spread}\n    priority = 50"), false, ApplyAction::Unchanged),
        ("", false, ApplyAction::Updated),
    ] {
        let job = parsed(&WEB.replace("type = \"batch\"", &format!("type = \"batch\"\n    {line}")));
        let request = ApplyRequest {
            dry_run,
            ..ApplyRequest::one(job)
        };
        assert_eq!(backend.apply(request).await.unwrap()[0].action, expected, "{line}");
    }
}

#[tokio::test]
async fn a_real_nomad_is_asked_on_few_connections_and_its_changed_jobs_are_restored() {
    // Two nodes, and the command of the operator.
    let limit = 2 * HTTP_CONNECTIONS_MAX + 1;
    let config = format!("{SERVER}limits {{\n  http_max_conns_per_client = {limit}\n}}\n");
    let Some(nomad) = Nomad::start("changed jobs in a real Nomad", &[], &config) else {
        return;
    };
    let nodes = [nomad.backend().await, nomad.backend().await];
    let names: Vec<String> = (0..30).map(|number| format!("j{number}")).collect();
    let writes = names.iter().zip(nodes.iter().cycle());
    let applied = join_all(writes.map(|(name, node)| apply(&**node, job(name, "1")))).await;
    assert!(applied.iter().all(Result::is_ok), "{applied:?}");

    let [node, _] = &nodes;
    let web = parsed(WEB);
    apply(&**node, web.clone()).await.unwrap();
    let mut snapshot = Vec::new();
    node.snapshot(&mut snapshot).await.unwrap();
    let spec = async || {
        let got = node.get(&web.reference, ReadOptions::LINEARIZABLE).await.ok()?;
        Some(got.resource.content["spec"].clone())
    };
    let changes: [(&[&str], _, _); 2] = [
        (
            &["job", "scale", "-detach", "web", "3"],
            "/TaskGroups/0/Count",
            json!(3),
        ),
        (&["job", "stop", "-detach", "web"], "/Stop", json!(true)),
    ];
    for (command, field, value) in changes {
        nomad.operate(command).await;
        until("the change is seen", PATIENCE, async || {
            (spec().await?.pointer(field) == Some(&value)).then_some(())
        })
        .await;
        node.restore(&mut snapshot.as_slice()).await.unwrap();
        assert_eq!(spec().await.unwrap(), web.content["spec"], "after {command:?}");
    }
}

#[tokio::test]
async fn all_nodes_agree_after_a_real_nomad_was_restored_or_replaced() {
    let Some(mut nomad) = Nomad::start("a restored real Nomad", &[], SERVER) else {
        return;
    };
    let (one, other) = (nomad.backend().await, nomad.backend().await);
    apply(&*one, job("a", "1")).await.unwrap();
    apply(&*one, job("same", "1")).await.unwrap();
    nomad.operate(&["operator", "snapshot", "save", "all.snap"]).await;
    let newest = apply(&*one, job("a", "2")).await.unwrap();
    has(&*other, "a", "2").await;
    nomad.operate(&["operator", "snapshot", "restore", "all.snap"]).await;
    assert!(has(&*one, "a", "1").await > newest);
    has(&*other, "a", "1").await;
    let late = nomad.backend().await;
    until("all have the same revisions", PATIENCE, async || {
        let expected = revisions(&*late).await?;
        let are_equal = revisions(&*one).await? == expected && revisions(&*other).await? == expected;
        (are_equal && expected.len() == 2).then_some(())
    })
    .await;

    nomad.begin_again();
    until("no job is left", PATIENCE, async || {
        revisions(&*one).await?.is_empty().then_some(())
    })
    .await;
}
