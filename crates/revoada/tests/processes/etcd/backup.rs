//! Backups and the way back, and what an etcd holds brought here, with real clients and a real etcd.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use revoada::node::config::BackupConfig;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::support::{PATIENCE, TestCluster, missing, not_run, patient, peer, program, reserved_port, until};

#[path = "../../../../bridges/tests/etcd/certificates.rs"]
mod certificates;

use certificates::certificates;

/// etcdctl against some endpoints.
#[derive(Clone)]
pub struct Ctl {
    program: PathBuf,
    endpoints: String,
}

impl Ctl {
    pub fn of(endpoints: String) -> Result<Self, String> {
        let program = peer("etcdctl", "etcd")?;
        Ok(Self { program, endpoints })
    }

    pub fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(["--endpoints", &self.endpoints, "--command-timeout=30s"]);
        command.args(words).stdin(Stdio::null());
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ETCDCTL_") {
                command.env_remove(name);
            }
        }
        command
    }

    pub fn run(&self, words: &[&str]) -> String {
        let output = self.command(words).output().unwrap();
        assert!(output.status.success(), "etcdctl {words:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a command with this on its standard input.
    pub fn with(&self, words: &[&str], input: &str) {
        let mut command = self.command(words);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        process.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        assert!(process.wait().unwrap().success(), "etcdctl {words:?}");
    }

    pub fn json(&self, words: &[&str]) -> Value {
        let message = self.run(&[words, &["--write-out=json"]].concat());
        serde_json::from_str(&message).unwrap_or_else(|error| panic!("etcdctl {words:?}: {error}: {message}"))
    }

    pub fn revision(&self) -> u64 {
        self.json(&["get", "no such key"])["header"]["revision"]
            .as_u64()
            .unwrap()
    }

    /// All keys as they are answered: with revisions, versions and leases.
    fn keys(&self) -> Vec<Value> {
        let answer = self.json(&["get", "", "--prefix"]);
        answer["kvs"].as_array().cloned().unwrap_or_default()
    }

    /// Keys with their values and leases.
    fn contents(&self) -> BTreeMap<String, (Value, Value)> {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let keys = self.keys();
        let content = |kv: &Value| (text(&kv["key"]), (kv["value"].clone(), kv["lease"].clone()));
        keys.iter().map(content).collect()
    }
}

/// An etcd of its own.
pub struct RealEtcd {
    process: Option<Child>,
    program: PathBuf,
    folder: tempfile::TempDir,
    ports: [u16; 2],
    /// Clients have to show a certificate.
    asks: bool,
    /// It serves clients with a certificate that it makes itself.
    auto_tls: bool,
}

impl RealEtcd {
    pub fn start() -> Result<Self, String> {
        let mut etcd = Self::prepared()?;
        etcd.run();
        Ok(etcd)
    }

    /// Starts Debian's etcd, which is 3.4 in Debian 12.
    pub fn start_old() -> Result<Self, String> {
        let mut etcd = Self::prepared()?;
        etcd.program = peer("etcd-3.4", "etcd-3.4")?;
        etcd.run();
        Ok(etcd)
    }

    /// One that has not started, and has no data yet.
    pub fn prepared() -> Result<Self, String> {
        Ok(Self {
            process: None,
            program: peer("etcd", "etcd")?,
            folder: tempfile::Builder::new().prefix("rve").tempdir().unwrap(),
            ports: [reserved_port(), reserved_port()],
            asks: false,
            auto_tls: false,
        })
    }

    /// Restores a snapshot with etcd's own tool, and starts with it.
    pub fn run_from(&mut self, snapshot: &Path) {
        let peer = format!("http://127.0.0.1:{}", self.ports[1]);
        let restored = Command::new(self.program.with_file_name("etcdutl"))
            .args(["snapshot", "restore", "--initial-cluster", &format!("default={peer}")])
            .args(["--initial-advertise-peer-urls", &peer, "--data-dir"])
            .arg(self.folder.path().join("data"))
            .arg(snapshot)
            .output()
            .unwrap();
        assert!(restored.status.success(), "{restored:?}");
        self.run();
    }

    pub fn run(&mut self) {
        let [mut client, peer] = self.ports.map(|port| format!("http://127.0.0.1:{port}"));
        let mut command = Command::new(&self.program);
        if self.auto_tls {
            client = client.replace("http://", "https://");
            command.arg("--auto-tls");
        }
        if self.asks {
            client = client.replace("http://", "https://");
            for (flag, name) in [
                ("--cert-file", "server.pem"),
                ("--key-file", "server.key"),
                ("--trusted-ca-file", "ca.pem"),
            ] {
                command.arg(flag).arg(self.folder.path().join(name));
            }
            command.arg("--client-cert-auth");
        }
        command
            .arg("--data-dir")
            .arg(self.folder.path().join("data"))
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &format!("default={peer}"), "--log-level=error"]);
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        self.process = Some(process.spawn().unwrap());
    }

    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.ports[0])
    }

    pub async fn ctl(&self) -> Result<Ctl, String> {
        let ctl = Ctl::of(format!("http://{}", self.address()))?;
        until("etcd answers", PATIENCE, async || {
            let output = ctl.command(&["endpoint", "health"]).output().unwrap();
            output.status.success().then_some(()).ok_or(format!("{output:?}"))
        })
        .await;
        Ok(ctl)
    }
}

impl Drop for RealEtcd {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The program, speaking with the first node.
pub fn revoada(cluster: &TestCluster, words: &[&str]) -> Command {
    let mut command = Command::new(program());
    command
        .arg("--endpoint")
        .arg(cluster.nodes[0].config.control_socket())
        .args(words)
        .stdin(Stdio::null())
        .env_remove("RUST_LOG");
    command
}

pub async fn ran(mut command: Command) -> Output {
    tokio::task::spawn_blocking(move || command.output().unwrap())
        .await
        .unwrap()
}

/// Runs a command that must succeed, and returns the JSON that it prints.
pub async fn json_of(cluster: &TestCluster, words: &[&str]) -> Value {
    let output = ran(revoada(cluster, &[words, &["-o", "json"]].concat())).await;
    assert!(output.status.success(), "revoada {words:?}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn interrupt(process: &Child) {
    let pid = i32::try_from(process.id()).ok().and_then(Pid::from_raw).unwrap();
    kill_process(pid, Signal::INT).unwrap();
}

fn files(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).unwrap();
    let mut names: Vec<_> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn no_client_of_etcd_sees_a_revision_go_back_when_a_backup_is_restored() {
    let cluster = TestCluster::start_steady_with_etcd("quorum-3m", 3).await;
    let ctl = match Ctl::of(cluster.etcd_endpoint_list()) {
        Ok(ctl) => ctl,
        Err(missing) => return not_run("a backup restored under etcd's clients", &missing),
    };
    let backups = tempfile::tempdir().unwrap();
    let to = backups.path().to_str().unwrap();
    let granted = ctl.run(&["lease", "grant", "3600"]);
    let lease = granted.split(' ').nth(1).unwrap().to_owned();
    ctl.run(&["put", "kept", "as it was"]);
    ctl.run(&["put", "leased", "x", "--lease", &lease]);
    let backup = json_of(&cluster, &["backup", "--to", to, "--writer", "drill"]).await;
    let file = backup["file"].as_str().unwrap().to_owned();
    assert_eq!(files(backups.path()).len(), 1, "{backup}");
    assert!(
        file.contains(".drill.") && file.contains(&format!(".r{}.snap", backup["revision"])),
        "{file}"
    );

    ctl.run(&["put", "kept", "changed since"]);
    ctl.run(&["del", "leased"]);
    for number in 0..20 {
        ctl.run(&["put", &format!("later/{number}"), "x"]);
    }
    let before = ctl.revision();
    let watching = ctl.command(&["watch", "--prefix", "", &format!("--rev={before}")]);
    let mut watching = { watching }
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();

    // Everybody reads all the time, from each node as it is, and compares with what they saw last.
    let stop = Arc::new(AtomicBool::new(false));
    let readers: Vec<_> = ctl
        .endpoints
        .split(',')
        .map(|endpoint| {
            let ctl = Ctl {
                endpoints: endpoint.to_owned(),
                ..ctl.clone()
            };
            let stop = stop.clone();
            std::thread::spawn(move || {
                let (mut last, mut reads) = (0, 0);
                while !stop.load(Ordering::Relaxed) {
                    let answer = ctl.json(&["get", "kept", "--consistency=s"]);
                    let revision = answer["header"]["revision"].as_u64().unwrap();
                    let written = answer["kvs"][0]["mod_revision"].as_u64().unwrap();
                    assert!(revision >= last, "{} went from {last} to {revision}", ctl.endpoints);
                    assert!(written <= revision);
                    last = revision;
                    reads += 1;
                }
                (reads, last)
            })
        })
        .collect();
    let restored = json_of(&cluster, &["snapshot", "restore", &file, "--yes"]).await;
    let after = restored["revision"].as_u64().unwrap();
    assert!(after > before, "{after} is not above {before}");
    let kept = until("every node has it", PATIENCE, async || {
        let answer = ctl.json(&["get", "kept"]);
        let value = answer["kvs"][0]["value"].as_str().unwrap_or_default().to_owned();
        (value == "YXMgaXQgd2Fz").then_some(answer.clone()).ok_or(value)
    })
    .await;
    assert_eq!(kept["kvs"][0]["mod_revision"], after);
    stop.store(true, Ordering::Relaxed);
    for reader in readers {
        let (reads, last) = reader.join().unwrap();
        assert!(reads > 0 && last >= before, "{reads} reads, the last at {last}");
    }
    let keys: Vec<_> = ctl.contents().into_keys().collect();
    assert_eq!(
        keys,
        ["a2VwdA==", "bGVhc2Vk"],
        "kept and leased, and nothing that came later"
    );
    let left = ctl.run(&["lease", "timetolive", &lease, "--keys"]);
    assert!(left.contains("attached keys([leased])"), "{left}");

    // The watch ends with the message that it cannot resume, and then starts again from the current state.
    let ended = tokio::task::spawn_blocking(move || {
        let ended = watching.wait().unwrap();
        let mut message = String::new();
        drop(watching.stderr.take().unwrap().read_to_string(&mut message));
        (ended, message)
    });
    let (_, message) = tokio::time::timeout(PATIENCE, ended).await.unwrap().unwrap();
    assert!(message.contains("compacted"), "{message}");
    ctl.run(&["put", "next", "x"]);
    assert_eq!(ctl.revision(), after + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_from_etcd_is_migrated_into_a_new_cluster_with_the_same_revisions() {
    let etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("a snapshot of etcd's brought here", &missing),
    };
    let source = etcd.ctl().await.unwrap();
    for round in 0..3 {
        for key in 0..50 {
            source.run(&[
                "put",
                &format!("key/{key:03}"),
                &format!("{round} {}", "v".repeat(key * 40)),
            ]);
        }
    }
    source.run(&["del", "key/010"]);
    source.run(&["del", "key/020"]);
    let granted = source.run(&["lease", "grant", "3600"]);
    let lease = granted.split(' ').nth(1).unwrap().to_owned();
    source.run(&["put", "leased", "x", "--lease", &lease]);
    let middle = source.revision() - 20;
    source.run(&["compaction", &middle.to_string()]);
    source.run(&["put", "key/011", "after the compaction"]);
    source.run(&["del", "key/012"]);
    let folder = tempfile::tempdir().unwrap();
    let saved = folder.path().join("etcd.db");
    let saved = saved.to_str().unwrap();
    source.run(&["snapshot", "save", saved]);

    let mut cluster = TestCluster::start_steady_with_etcd("quorum-3m", 3).await;
    let plan = json_of(&cluster, &["migrate", "--from", saved, "--plan"]).await;
    assert_eq!((&plan["keys"], &plan["leases"]), (&48.into(), &1.into()), "{plan}");
    let migrated = json_of(&cluster, &["migrate", "--from", saved, "--yes"]).await;
    assert_eq!(migrated["revision"], source.revision(), "{migrated}");
    let here = Ctl::of(cluster.etcd_endpoint_list()).unwrap();
    assert_eq!(here.keys(), source.keys(), "keys, values, leases and every number");
    assert_eq!(here.revision(), source.revision());
    assert!(
        here.run(&["lease", "timetolive", &lease, "--keys"])
            .contains("granted with TTL(3600s)")
    );
    // Both go on alike.
    for ctl in [&source, &here] {
        ctl.run(&["put", "key/001", "next"]);
        ctl.run(&["del", "--prefix", "key/00"]);
    }
    assert_eq!((here.keys(), here.revision()), (source.keys(), source.revision()));

    let again = ran(revoada(&cluster, &["migrate", "--from", saved, "--yes"])).await;
    assert_eq!(again.status.code(), Some(6), "{again:?}");
    // A file that is not whole changes nothing.
    let bytes = std::fs::read(saved).unwrap();
    let cut = folder.path().join("cut.db");
    std::fs::write(&cut, &bytes[..bytes.len() - 600]).unwrap();
    let refused = ran(revoada(
        &cluster,
        &["migrate", "--from", cut.to_str().unwrap(), "--yes"],
    ))
    .await;
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");

    let before = (here.keys(), here.revision());
    cluster.kill_all();
    cluster.start_all();
    cluster.settled().await;
    assert_eq!(
        (here.keys(), here.revision()),
        before,
        "it is as durable as everything else"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_resumes_after_its_source_etcd_was_killed() {
    const KEYS: usize = 6_400;
    let mut etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("a migration that is interrupted", &missing),
    };
    let source = etcd.ctl().await.unwrap();
    for first in (0..KEYS).step_by(128) {
        let puts = (first..first + 128).map(|key| format!("put key/{key:05} {}\n", "v".repeat(2_000)));
        source.with(&["txn"], &format!("\n{}\n\n", puts.collect::<String>()));
    }
    let granted = source.run(&["lease", "grant", "3600"]);
    let lease = granted.split(' ').nth(1).unwrap().to_owned();
    source.run(&["put", "leased", "x", "--lease", &lease]);
    source.run(&["put", "shared", "the same"]);

    let cluster = TestCluster::start_steady_with_etcd("quorum-3m", 3).await;
    let here = Ctl::of(cluster.etcd_endpoint_list()).unwrap();
    here.run(&["put", "others", "stays"]);
    here.run(&["put", "shared", "the same"]);
    let from = format!("etcd://{}", etcd.address());
    // Keys that the cluster has with another value are reported before anything is done.
    here.run(&["put", "leased", "of others"]);
    let refused = ran(revoada(&cluster, &["migrate", "--from", &from, "--yes"])).await;
    assert_eq!(refused.status.code(), Some(6), "{refused:?}");
    here.run(&["del", "leased"]);
    assert_eq!(here.keys().len(), 2, "nothing was changed");

    let mut migrating = revoada(&cluster, &["migrate", "--from", &from, "--yes"]);
    let mut migrating = migrating.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let count = |ctl: &Ctl| -> usize {
        let message = ctl.run(&["get", "", "--prefix", "--count-only", "--write-out=fields"]);
        let count = message.lines().find_map(|line| line.strip_prefix("\"Count\" : "));
        count.unwrap_or_else(|| panic!("{message}")).parse().unwrap()
    };
    until("it is in the middle", PATIENCE, async || {
        let copied = count(&here);
        (copied > 200).then_some(()).ok_or(format!("{copied} keys"))
    })
    .await;
    etcd.kill();
    interrupt(&migrating);
    let ended = tokio::task::spawn_blocking(move || migrating.wait().unwrap())
        .await
        .unwrap();
    assert_eq!(ended.code(), Some(3));
    let copied = count(&here);
    assert!(
        copied < KEYS,
        "{copied} of {KEYS} were copied: it was not in the middle"
    );

    // Etcd goes on: what was copied already is changed and deleted there.
    etcd.run();
    let source = etcd.ctl().await.unwrap();
    source.run(&["put", "new", "since"]);
    source.run(&["put", "leased", "y", "--lease", &lease]);
    source.run(&["put", "key/00120", "changed since"]);
    assert_eq!(source.run(&["del", "key/00000", "key/00100"]), "100\n");
    let went_on = json_of(&cluster, &["migrate", "--from", &from, "--plan"]).await;
    assert_eq!(went_on["resumes"], true, "{went_on}");
    json_of(&cluster, &["migrate", "--from", &from, "--yes"]).await;

    let (mut here_now, there) = (here.contents(), source.contents());
    assert!(here_now.remove("b3RoZXJz").is_some(), "what others have here stays");
    assert_eq!(here_now.len(), there.len());
    assert!(here_now == there, "every key, value and lease is as in etcd");
    assert!(here.run(&["lease", "timetolive", &lease, "--keys"]).contains("leased"));
    let records = here.run(&["get", "--prefix", "revoada.migrate/", "--keys-only"]);
    assert_eq!(records.trim(), "", "the record of how far it was is gone");

    // Without the record, a key that etcd has deleted since looks like that of another client.
    source.run(&["del", "new"]);
    let again = ran(revoada(&cluster, &["migrate", "--from", &from, "--yes"])).await;
    let warning = String::from_utf8_lossy(&again.stderr);
    assert!(
        again.status.success() && warning.contains("keeps 2 keys that etcd lacks"),
        "{again:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_shows_a_certificate_to_an_etcd_that_asks_for_one() {
    let mut etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("a migration over TLS", &missing),
    };
    let source = etcd.ctl().await.unwrap();
    for key in 0..20 {
        source.run(&["put", &format!("key/{key:02}"), "x"]);
    }
    let there = source.contents();
    etcd.kill();
    certificates(etcd.folder.path());
    etcd.asks = true;
    etcd.run();

    let cluster = TestCluster::start_with_etcd("solo", 1).await;
    let from = format!("etcd://{}", etcd.address());
    let file = |name: &str| etcd.folder.path().join(name).display().to_string();
    let [ca, certificate, key] = ["ca.pem", "client.pem", "client.key"].map(file);
    let migrate = ["migrate", "--yes", "--from", &from];
    let shown = [&migrate[..], &["--cacert", &ca, "--cert", &certificate, "--key", &key]].concat();
    until("what is there is here", PATIENCE, async || {
        let output = ran(revoada(&cluster, &shown)).await;
        output.status.success().then_some(()).ok_or(format!("{output:?}"))
    })
    .await;
    assert!(Ctl::of(cluster.etcd_endpoint_list()).unwrap().contents() == there);

    let refused = async |flags: &[&str]| {
        let output = ran(revoada(&cluster, &[&migrate[..], flags].concat())).await;
        assert!(!output.status.success(), "{flags:?}: {output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let in_the_clear = refused(&[]).await;
    assert!(in_the_clear.contains("--cacert FILE, or --tls"), "{in_the_clear}");
    let by_the_machines_authorities = refused(&["--tls", "--cert", &certificate, "--key", &key]).await;
    assert!(
        by_the_machines_authorities.contains("certificate"),
        "{by_the_machines_authorities}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_trusts_the_certificate_of_an_etcd_with_auto_tls() {
    let mut etcd = match RealEtcd::prepared() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("a migration from an etcd with --auto-tls", &missing),
    };
    etcd.auto_tls = true;
    etcd.run();
    let cluster = TestCluster::start_with_etcd("solo", 1).await;
    // It is self-signed, with a key of P-521.
    let certificate = etcd.folder.path().join("data/fixtures/client/cert.pem");
    let certificate = certificate.to_str().unwrap();
    let source = Ctl::of(format!("https://{}", etcd.address())).unwrap();
    until("etcd stores a key", PATIENCE, async || {
        let output = ran(source.command(&["--cacert", certificate, "put", "key", "value"])).await;
        output.status.success().then_some(()).ok_or(format!("{output:?}"))
    })
    .await;

    let from = format!("etcd://{}", etcd.address());
    json_of(
        &cluster,
        &["migrate", "--yes", "--from", &from, "--cacert", certificate],
    )
    .await;
    let here = Ctl::of(cluster.etcd_endpoint_list()).unwrap();
    assert_eq!(here.run(&["get", "key", "--print-value-only"]), "value\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn other_nodes_report_a_missing_disk_until_it_is_mounted() {
    let mut cluster = TestCluster::prepare("quorum-3m", 3);
    let disk = cluster.path().join("disk");
    cluster.nodes[2].config.backup = Some(BackupConfig {
        every: Duration::from_secs(1),
        keep: 2,
        to: disk.join("backups"),
    });
    cluster.start_all();
    cluster.settled().await;
    let is_reported = async |wanted: bool| {
        until(&format!("a failure is reported: {wanted}"), PATIENCE, async || {
            let report = cluster.nodes[0].client().health().await;
            let checks = report.map_err(|error| error.to_string())?.checks;
            let mut failed = checks.iter().filter(|check| check.name == "backup" && !check.ok);
            let is_named = failed.any(|check| check.detail.starts_with("node-3: "));
            (is_named == wanted).then_some(()).ok_or(format!("{checks:?}"))
        })
        .await;
    };
    is_reported(true).await;
    std::fs::create_dir(&disk).unwrap();
    is_reported(false).await;
    assert!(disk.join("backups").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_data_is_at_fault_only_while_no_other_makes_backups() {
    let mut cluster = TestCluster::prepare_as("cluster-3m-nw", 4, |draft| {
        patient(draft);
        draft.strategy.standbys = 0;
    });
    let backup = Some(BackupConfig {
        every: Duration::from_secs(1),
        keep: 2,
        to: cluster.path().join("backups"),
    });
    cluster.nodes[3].config.backup.clone_from(&backup);
    cluster.start_all();
    cluster.settled().await;
    let is_blamed = async |cluster: &TestCluster, wanted: bool| {
        until(&format!("node-4 is blamed: {wanted}"), PATIENCE, async || {
            let report = cluster.nodes[0].client().health().await;
            let report = report.map_err(|error| error.to_string())?;
            let is_blamed = format!("{:?}", report.checks).contains("node-4: it holds no data");
            let holds = if wanted { is_blamed } else { report.healthy };
            holds.then_some(()).ok_or(format!("{report:?}"))
        })
        .await;
    };
    is_blamed(&cluster, true).await;
    cluster.nodes[1].stop().await;
    cluster.nodes[1].config.backup.clone_from(&backup);
    cluster.nodes[1].start();
    is_blamed(&cluster, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_makes_periodic_backups_and_its_health_reports_a_failed_one() {
    let mut cluster = TestCluster::prepare("quorum-3m", 3);
    let backups = tempfile::tempdir().unwrap();
    let to = backups.path().join("backups");
    for node in &mut cluster.nodes {
        node.config.backup = Some(BackupConfig {
            every: Duration::from_secs(1),
            keep: 2,
            to: to.clone(),
        });
    }
    cluster.start_all();
    cluster.settled().await;
    until("every node has two, and no more", PATIENCE, async || {
        let names = if to.exists() { files(&to) } else { Vec::new() };
        let of = |node: &str| {
            let mark = format!(".{node}.");
            let own = |name: &&String| name.contains(&mark) && name.ends_with(".snap");
            names.iter().filter(own).count()
        };
        let counts = ["node-1", "node-2", "node-3"].map(of);
        (counts.iter().all(|count| (2..=3).contains(count)))
            .then_some(())
            .ok_or(format!("{names:?}"))
    })
    .await;
    let health = async |ok: bool| {
        until("health tells of the backups", PATIENCE, async || {
            let report = cluster.nodes[0]
                .client()
                .health()
                .await
                .map_err(|error| error.to_string())?;
            let check = report.checks.iter().find(|check| check.name == "backup").cloned();
            let check = check.ok_or("there is no such check")?;
            (check.ok == ok)
                .then_some(check.detail.clone())
                .ok_or(format!("{check:?}"))
        })
        .await
    };
    assert!(health(true).await.contains("old"));
    let away = backups.path().join("away");
    std::fs::rename(&to, &away).unwrap();
    let failure = health(false).await;
    assert!(
        failure.contains("backups") && failure.contains("No such file"),
        "{failure}"
    );
    assert!(
        !to.exists(),
        "a folder that is away is not made: it may be a disk that is not mounted"
    );
    std::fs::rename(&away, &to).unwrap();
    health(true).await;
    for name in files(&to).iter().filter(|name| name.ends_with(".snap")) {
        let file = to.join(name);
        let inspected = ran(revoada(&cluster, &["snapshot", "inspect", file.to_str().unwrap()])).await;
        // One that was deleted meanwhile is none that is not whole.
        assert!(inspected.status.success() || !file.exists(), "{inspected:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_without_a_quorum_or_a_folder_fails_and_keeps_the_last_backup() {
    let mut cluster = TestCluster::start("quorum-3m", 3).await;
    let backups = tempfile::tempdir().unwrap();
    let to = backups.path().to_str().unwrap();
    for _ in 0..3 {
        json_of(&cluster, &["backup", "--to", to, "--keep", "1"]).await;
    }
    let kept = files(backups.path());
    assert_eq!(kept.len(), 1, "{kept:?}");
    let nowhere = backups.path().join("nowhere/backups");
    for again in [&["--every", "1h"][..], &[]] {
        let words = [&["backup", "--to", nowhere.to_str().unwrap()], again].concat();
        let refused = ran(revoada(&cluster, &words)).await;
        let message = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert_eq!(refused.status.code(), Some(3), "{message}");
        assert!(message.contains("nowhere") && message.contains("hint:"), "{message}");
    }
    for node in &mut cluster.nodes[1..] {
        node.kill();
    }
    until("it has no quorum", PATIENCE, async || {
        let refused = ran(revoada(&cluster, &["backup", "--to", to, "--keep", "1"])).await;
        let message = String::from_utf8_lossy(&refused.stderr).into_owned();
        (refused.status.code() == Some(3)).then_some(()).ok_or(message)
    })
    .await;
    let left = files(backups.path());
    assert_eq!(
        left.len(),
        1,
        "nothing half is left, and the last good one stays: {left:?}"
    );

    // It keeps waiting for the quorum, and stops on a signal.
    let mut going = revoada(
        &cluster,
        &["backup", "--to", to, "--every", "1s", "--keep", "2", "-o", "json"],
    );
    let mut going = going.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    for node in &mut cluster.nodes[1..] {
        node.start();
    }
    let mut json_of = BufReader::new(going.stdout.take().unwrap());
    let first = tokio::task::spawn_blocking(move || {
        let mut line = String::new();
        json_of.read_line(&mut line).unwrap();
        (line, json_of)
    });
    let (line, _told) = tokio::time::timeout(PATIENCE, first)
        .await
        .expect("one is made")
        .unwrap();
    // The next backup may be under way by now.
    until("two backups are kept", PATIENCE, async || {
        let kept = files(backups.path());
        (kept.len() == 2).then_some(()).ok_or(format!("{kept:?}"))
    })
    .await;
    interrupt(&going);
    let ended = tokio::task::spawn_blocking(move || going.wait().unwrap())
        .await
        .unwrap();
    assert!(ended.success(), "{ended:?}");
    let first: Value = serde_json::from_str(&line).unwrap();
    assert!(
        first["revision"].as_u64().is_some() && first["taken_ms"].as_u64().is_some(),
        "{first}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_on_a_full_disk_reports_the_error_and_keeps_the_last_backup() {
    let probe = ["unshare", "-m", "mount", "-t", "tmpfs", "tmpfs", "/tmp"];
    if let Some(missing) = missing(&["unshare", "mount", "head"], &probe) {
        return not_run("a backup on a full disk", &missing);
    }
    let cluster = TestCluster::start("solo", 1).await;
    let backups = tempfile::tempdir().unwrap();
    // One while there is room; then the disk is full; then what is there is listed.
    let script = r#"mount -t tmpfs -o size=1m tmpfs "$TO" || exit 9
"$@" >/dev/null || exit 8
head -c 2M /dev/zero >"$TO/filled" 2>/dev/null
"$@" >/dev/null; code=$?
rm "$TO/filled"; ls -A "$TO"; exit $code"#;
    let mut command = Command::new("unshare");
    command
        .args(["-m", "sh", "-c", script, "sh"])
        .arg(program())
        .arg("--endpoint")
        .arg(cluster.nodes[0].config.control_socket())
        .args(["backup", "--keep", "1", "--to"])
        .arg(backups.path())
        .env("TO", backups.path())
        .stdin(Stdio::null());
    let output = ran(command).await;
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(
        message.contains("No space left") && message.contains("hint:"),
        "{message}"
    );
    let left = String::from_utf8(output.stdout).unwrap();
    let left: Vec<_> = left.lines().collect();
    assert!(left.len() == 1 && left[0].ends_with(".snap"), "{left:?}");
}
