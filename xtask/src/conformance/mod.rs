//! Runs Kubernetes' whole conformance suite, or its tests of storage drivers, on three namespaced machines with real Pods.
//!
//! No registry is needed: `images.py` assembles stand-ins for upstream's images.

mod cluster;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use self::cluster::ConformanceCluster;
use crate::ginkgo::GinkgoReport;
use crate::test::tools::{self, SystemTool};
use crate::{cargo, peers};

/// The cluster's programs. They must have the version of the tests in `peers/kubernetes-conformance`.
const KUBERNETES: [&str; 4] = [
    "kubernetes-server=1.34.3",
    "kubernetes-node=1.34.3",
    "kubernetes-client=1.34.3",
    "coredns=1.8.4",
];
/// The number of conformance tests in that version.
const CONFORMANCE_TESTS: usize = 424;

const TOOLS: [SystemTool; 11] = [
    SystemTool::new("ip", "iproute2"),
    SystemTool::new("iptables", "iptables"),
    SystemTool::new("runc", "runc"),
    SystemTool::new("host-local", "containernetworking-plugins"),
    SystemTool::new("mkfs.ext4", "e2fsprogs"),
    SystemTool::new("python3", "python3"),
    SystemTool::new("gcc", "gcc"),
    SystemTool::new("busybox", "busybox-static"),
    SystemTool::new("curl", "curl"),
    SystemTool::new("dig", "bind9-dnsutils"),
    SystemTool::new("nc.openbsd", "netcat-openbsd"),
];

/// A part of Kubernetes' end-to-end tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpstreamSuite {
    /// The tests that a conformant cluster has to pass.
    Conformance,
    /// The tests of external storage drivers, for the classes `local` and `mirrored`.
    Storage,
}

impl UpstreamSuite {
    const fn name(self) -> &'static str {
        match self {
            Self::Conformance => "conformance",
            Self::Storage => "storage",
        }
    }

    /// Returns ginkgo's options for the tests whose names contain one of `texts`, or for all.
    fn selection(self, texts: &[&str]) -> Vec<String> {
        let (options, part): (&[&str], _) = match self {
            // The tests mostly wait. Ginkgo runs the serial ones alone, at the end.
            Self::Conformance => (&["--procs=12", "--timeout=3h", "--label-filter=Conformance"], ""),
            // Disruptive tests log in to the nodes with SSH. The driver refuses classes with immediate binding,
            // and claims with a data source.
            Self::Storage => (
                &[
                    "--procs=4",
                    "--timeout=1h",
                    r"--skip=\[Disruptive\]|immediate.binding|any volume data source",
                ],
                "External Storage.*",
            ),
        };
        let texts: Vec<String> = texts.iter().map(|text| format!(r"\Q{text}\E")).collect();
        let focus = format!("--focus={part}({})", texts.join("|"));
        options.iter().map(ToString::to_string).chain([focus]).collect()
    }
}

/// Runs the tests whose names contain one of these texts, or all; returns true if none failed.
pub fn run(suite: UpstreamSuite, texts: &[&str]) -> Result<bool> {
    ensure!(tools::is_root(), "these tests need root, to make their machines");
    ensure!(
        Path::new("/sys/fs/cgroup/pids/cgroup.procs").exists(),
        "the machines of these tests need cgroup v1"
    );
    tools::install_missing(&TOOLS);
    let target = cargo::target()?;
    let binary = cargo::binary(&target, cargo::Profile::Release)?;
    let peers = peers::build(&[peers::KUBERNETES_CONFORMANCE, "containerd", "etcd"])?;
    let kubernetes = peers::conda_programs("kubernetes-conformance", &KUBERNETES)?;
    // A suite that dies must not pass with the report of an earlier run.
    let folder = emptied(target.join("xtask").join(format!("kubernetes-{}", suite.name())))?;
    let binary = fs::canonicalize(&binary).with_context(|| format!("cannot find {}", binary.display()))?;
    symlink(binary, folder.join("revoada")).context("cannot link the program")?;
    let images = assemble_images(&peers, &folder)?;

    let log_file = folder.join("tests.log");
    let log = fs::File::create(&log_file).with_context(|| format!("cannot write {}", log_file.display()))?;
    println!("Kubernetes' {} tests; log: {}", suite.name(), log_file.display());
    let began = Instant::now();
    let cluster = ConformanceCluster::start(&[&folder, &kubernetes, &peers], &images, &folder)?;
    let mut command = cluster.command("ginkgo");
    command
        .args(["--no-color", "--silence-skips", "--json-report=report.json"])
        .args(suite.selection(texts))
        .arg(peers.join(peers::KUBERNETES_CONFORMANCE_SUITE))
        .args(["--", "--provider=skeleton", "--disable-log-dump"])
        .arg(format!("--kubeconfig={}", cluster.kubeconfig().display()))
        .stdin(Stdio::null())
        .stderr(log.try_clone().context("cannot duplicate a file descriptor")?)
        .stdout(log);
    if suite == UpstreamSuite::Storage {
        for class in ["local", "mirrored"] {
            command.arg(format!(
                "--storage.testdriver={}",
                describe_driver(class, &folder)?.display()
            ));
        }
    }
    let status = command.status().context("cannot start ginkgo")?;
    drop(cluster);
    let report = GinkgoReport::read(&folder.join("report.json"), &log_file)?;
    for name in &report.failed {
        println!("FAILED {name}");
    }
    println!(
        "{} passed, {} failed, {} skipped themselves; {} s; {status}",
        report.passed,
        report.failed.len(),
        report.inapplicable,
        began.elapsed().as_secs()
    );
    let is_whole_run = suite == UpstreamSuite::Conformance && texts.is_empty();
    let passed_min = if is_whole_run { CONFORMANCE_TESTS } else { 1 };
    if report.passed < passed_min {
        println!("FAILED: this run must pass at least {passed_min}");
    }
    Ok(status.success() && report.passed >= passed_min && report.failed.is_empty())
}

fn emptied(folder: PathBuf) -> Result<PathBuf> {
    if folder.exists() {
        fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    Ok(folder)
}

/// Writes the archive of the stand-in images into `folder`, and returns its path.
fn assemble_images(peers: &Path, folder: &Path) -> Result<PathBuf> {
    let source = peers::go_source(peers::KUBERNETES_CONFORMANCE, "k8s.io/kubernetes")?;
    let archive = folder.join("images.tar");
    let mut python = Command::new("python3");
    let status = python
        .arg(cargo::root().join("xtask/src/conformance/images.py"))
        .args([peers, &source, &archive])
        .status();
    ensure!(
        status.context("cannot start python3")?.success(),
        "cannot assemble the images"
    );
    Ok(archive)
}

/// Writes the file that tells the tests what a StorageClass can do, and returns its path.
fn describe_driver(class: &str, folder: &Path) -> Result<PathBuf> {
    let driver = json!({
        "StorageClass": {"FromExistingClassName": class},
        "DriverInfo": {
            // It appears in the names of the tests.
            "Name": class,
            "SupportedSizeRange": {"Min": "64Mi"},
            "Capabilities": {
                "persistence": true, "exec": true, "fsGroup": true, "multipods": true, "singleNodeVolume": true,
                "readWriteOncePod": true,
            },
        },
    });
    let file = folder.join(format!("{class}.json"));
    fs::write(&file, driver.to_string()).with_context(|| format!("cannot write {}", file.display()))?;
    Ok(file)
}
