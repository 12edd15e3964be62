//! Runs Kubernetes' own conformance tests of the API machinery that need no Pods, with revoada as control plane and
//! store.
//!
//! They run on two clusters at the same time, because they mostly wait. In one of them, nodes of the control plane are
//! killed meanwhile, one after the other. Rejected: to run the tests that cannot pass and expect them to fail. Each waits
//! five minutes for that.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::cli::CommandLineCluster;
use crate::ginkgo::GinkgoReport;
use crate::peers::PeerVersions;
use crate::{cargo, peers};

/// Matches tests that need Pods, or a cluster for themselves.
const SKIPPED: &str = r"[Ww]ebhook|Aggregator|\[Serial\]|\[Disruptive\]";
/// Matches tests that need Pods though their names do not show it, and fail without them on any store.
const NEEDS_PODS: &str = "OrderedNamespaceDeletion|CustomResourceFieldSelectors";
/// A test that waits for a compaction, which an API server requests five minutes after its start. While nodes are
/// killed, none becomes that old.
const NEEDS_AGE: &str = "if the original version has been compacted away, though the list is inconsistent";
/// A test that holds one watch for a minute and does not reconnect. That spans a kill, which ends the connections
/// through that node's proxy and to its API server.
const NEEDS_PEACE: &str = "watch on custom resource definition objects";
/// The number of tests that a whole run without kills passes. The other 36 need Pods, or run serially.
const PASSED_MIN: usize = 63;
/// Attempts for each test while nodes are killed: some tests hold a connection, which breaks with its server.
const ATTEMPTS: u32 = 3;
/// The times between the recovery of the control plane and the next kill, in turn. A retry begins right after a kill, and
/// some tests hold a connection for 40 s: with equal times of 30 s, each of their attempts can meet a kill.
const KILL_PAUSES: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(50)];
/// The longest time that the control plane may take to recover.
const WHOLE_MAX: Duration = Duration::from_secs(120);

/// Runs the tests whose names contain one of these texts, or all.
pub fn alone(texts: &[&str]) -> Result<bool> {
    run(&cargo::binary(&cargo::target()?, cargo::Profile::Release)?, texts)
}

/// Runs the tests against `binary`, with and without kills; returns true if all passed.
pub fn run(binary: &Path, texts: &[&str]) -> Result<bool> {
    let peers = peers::build_versions(&["kubernetes", "kubernetes-e2e"], PeerVersions::Pinned)?;
    let base = cargo::target()?.join("xtask");
    fs::create_dir_all(&base).with_context(|| format!("cannot create {}", base.display()))?;
    let declaration = base.join("kubernetes-suite.yaml");
    fs::write(&declaration, declared(&peers)).context("cannot write the declaration")?;
    let declaration = declaration.display().to_string();
    let up = |name: &str| {
        let folder = base.join(format!("{name}-{}", std::process::id()));
        CommandLineCluster::up_in(binary, folder, &["--declaration", &declaration, "--nodes", "5"])
    };
    let (calm, killed) = (up("k8s-calm")?.cluster, up("k8s-killed")?.cluster);
    thread::scope(|scope| {
        let with_kills = scope.spawn(|| once(&killed, &peers, &base, texts, true));
        let without_kills = once(&calm, &peers, &base, texts, false);
        let with_kills = with_kills
            .join()
            .unwrap_or_else(|_| bail!("the thread of a run panicked"));
        Ok(without_kills? & with_kills?)
    })
}

fn declared(programs: &Path) -> String {
    format!(
        "apiVersion: revoada.dev/v1\nkind: Cluster\nname: suite\nstrategy: homelab-3node\n\
         face: {{ kind: kubernetes, programs: {} }}\ntopology: {{ kind: cluster-3m-nw }}\nbackend: {{ kind: openraft }}\n",
        programs.display()
    )
}

fn once(cluster: &CommandLineCluster, peers: &Path, base: &Path, texts: &[&str], is_killed: bool) -> Result<bool> {
    let (name, title, skipped) = match is_killed {
        false => (
            "kubernetes-suite",
            "Kubernetes' tests",
            format!("{SKIPPED}|{NEEDS_PODS}"),
        ),
        true => (
            "kubernetes-suite-killed",
            "Kubernetes' tests, while nodes are killed",
            format!("{SKIPPED}|{NEEDS_PODS}|{NEEDS_AGE}|{NEEDS_PEACE}"),
        ),
    };
    let [kubeconfig, report, log] = ["kubeconfig", "json", "log"].map(|kind| base.join(format!("{name}.{kind}")));
    // A suite that dies must not pass with the report of an earlier run.
    if report.exists() {
        fs::remove_file(&report).with_context(|| format!("cannot remove {}", report.display()))?;
    }
    fs::write(&kubeconfig, cluster.text(&["kubeconfig"])?).context("cannot write a kubeconfig")?;
    let written = fs::File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
    // Of this group, and part of what a cluster has to pass to be called conformant.
    let focus = format!(r"\[sig-api-machinery\].*({}).*\[Conformance\]", texts.join("|"));
    println!("{title}");
    let mut suite = Command::new(peers.join(peers::KUBERNETES_SUITE));
    suite
        .args(["--provider=skeleton", "--num-nodes=0", "--allowed-not-ready-nodes=-1"])
        .arg(format!("--kubeconfig={}", kubeconfig.display()))
        .arg(format!("--ginkgo.focus={focus}"))
        .arg(format!("--ginkgo.skip={skipped}"))
        .arg(format!("--ginkgo.json-report={}", report.display()))
        .arg(format!(
            "--ginkgo.flake-attempts={}",
            if is_killed { ATTEMPTS } else { 1 }
        ))
        .arg("--ginkgo.no-color")
        .current_dir(base)
        .stdin(Stdio::null())
        .stderr(written.try_clone().context("cannot duplicate a file descriptor")?)
        .stdout(written);
    let (ended, kills) = (AtomicBool::new(false), AtomicUsize::new(0));
    let status = thread::scope(|scope| {
        let killing = is_killed.then(|| scope.spawn(|| kill(cluster, &ended, &kills)));
        let status = suite.status().context("cannot start Kubernetes' tests");
        ended.store(true, Ordering::Relaxed);
        killing.map_or(Ok(()), |killing| {
            killing
                .join()
                .unwrap_or_else(|_| bail!("the thread that kills nodes panicked"))
        })?;
        status
    })?;
    let GinkgoReport {
        passed,
        retried,
        failed,
        ..
    } = GinkgoReport::read(&report, &log)?;
    for name in &failed {
        println!("FAILED {name}");
    }
    println!(
        "{title}: {passed} passed, {retried} of them after a retry, {} failed; {} kills; {status}; log: {}",
        failed.len(),
        kills.load(Ordering::Relaxed),
        log.display()
    );
    let is_complete = match is_killed {
        true => kills.load(Ordering::Relaxed) > 0,
        false => passed >= PASSED_MIN,
    };
    if texts.is_empty() && !is_complete {
        println!("FAILED: a whole run must pass {PASSED_MIN} tests without kills, and kill a node in its other half");
        return Ok(false);
    }
    Ok(status.success() && passed > 0 && failed.is_empty())
}

/// Kills the leader, waits until a worker has replaced it, starts it again, and repeats that until the tests have
/// ended.
fn kill(cluster: &CommandLineCluster, ended: &AtomicBool, kills: &AtomicUsize) -> Result<()> {
    let has_ended = || ended.load(Ordering::Relaxed);
    let wait = |long: Duration| {
        let until = Instant::now() + long;
        while !has_ended() && Instant::now() < until {
            thread::sleep(Duration::from_millis(200));
        }
    };
    loop {
        wait(KILL_PAUSES[kills.load(Ordering::Relaxed) % KILL_PAUSES.len()]);
        if has_ended() {
            return Ok(());
        }
        let status = cluster.json(&["status"])?;
        let leader = status["cluster"]["leader"].as_str().unwrap_or_default().to_owned();
        cluster.run(&["kill", &leader])?;
        kills.fetch_add(1, Ordering::Relaxed);
        let killed = Instant::now();
        while !is_whole(&cluster.json(&["status"])?) && !has_ended() {
            if killed.elapsed() > WHOLE_MAX {
                bail!("the control plane has not recovered within {WHOLE_MAX:?} after {leader} was killed");
            }
            wait(Duration::from_secs(1));
        }
        cluster.run(&["start", &leader])?;
    }
}

/// True if three nodes run all components of the control plane, and all of those are ready.
fn is_whole(status: &Value) -> bool {
    let nodes = status["nodes"].as_array().into_iter().flatten();
    let is_ready = |node: &&Value| {
        let programs = node["programs"].as_array();
        programs.is_some_and(|programs| programs.len() == 3 && programs.iter().all(|seen| seen["state"] == "ready"))
    };
    nodes.filter(is_ready).count() == 3
}
