//! The folders of `tests/released`: for each released version what it stored, and `expected.json` with the content.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::etcd_client::StoredKey;
use super::local_cluster::{LocalCluster, tests_folder};
use crate::support::{EtcdEndpoint, free_address, program};

/// The kinds of the resources in an archive.
pub const KINDS: [&str; 2] = ["ConfigMap", "Release"];
/// The user whose password and role are in an archive.
pub const USER: (&str, &str, &str) = ("anna", "secret", "reader");
/// The name of the member whose data-dir is in an archive.
const MEMBER: &str = "a";

/// `expected.json`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExpectedContent {
    pub cluster: ExpectedCluster,
    /// The keys of the member that was started by etcd's flags.
    pub member: Vec<StoredKey>,
    /// The resources of the cluster whose backend is a folder.
    pub folder: Vec<Value>,
}

/// The content of the cluster of five nodes.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExpectedCluster {
    pub revision: u64,
    pub resources: Vec<Value>,
    pub keys: Vec<StoredKey>,
    /// A revision before the newest one, and all keys at it.
    pub old_revision: i64,
    pub old_keys: Vec<StoredKey>,
    /// The id of a lease, its granted TTL in seconds, and the keys on it.
    pub lease: i64,
    pub granted_ttl: i64,
    pub leased: Vec<String>,
    /// The changes of roles, as `TRANSITION NODE`.
    pub history: Vec<String>,
}

/// The folder of every released version.
pub fn archives() -> Vec<PathBuf> {
    let entries = fs::read_dir(tests_folder("released")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let archives: Vec<_> = paths.filter(|path| path.is_dir()).collect();
    assert!(!archives.is_empty());
    archives
}

/// Reads the `expected.json` of an archive.
pub fn expected(archive: &Path) -> ExpectedContent {
    let text = fs::read(archive.join("expected.json")).unwrap();
    serde_json::from_slice(&text).unwrap()
}

/// Unpacks one file of an archive into a folder.
pub fn unpack(file: &Path, folder: &Path) {
    let status = Command::new("tar").arg("-C").arg(folder).arg("-xzf").arg(file).status();
    assert!(status.unwrap().success(), "{} is not unpacked", file.display());
}

/// The resources of all [`KINDS`], reduced to what was applied: later versions may add fields to an answer.
pub async fn resources(cluster: &LocalCluster) -> Vec<Value> {
    let mut resources = Vec::new();
    for kind in KINDS {
        let listed = cluster.json(&["list", kind, "--all-namespaces"]).await;
        resources.extend(listed["items"].as_array().unwrap().iter().map(applied));
    }
    resources
}

fn applied(resource: &Value) -> Value {
    let metadata = &resource["metadata"];
    json!({
        "kind": resource["kind"],
        "metadata": {"name": metadata["name"], "namespace": metadata["namespace"], "labels": metadata["labels"]},
        "data": resource["data"],
        "spec": resource["spec"],
    })
}

/// The changes of roles that a cluster reports, as `TRANSITION NODE`.
pub async fn history(cluster: &LocalCluster) -> Vec<String> {
    let history = cluster.json(&["history"]).await;
    let items = history["items"].as_array().unwrap().iter();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    items
        .map(|item| format!("{} {}", text(&item["transition"]), text(&item["node"])))
        .collect()
}

/// The process of a member that is started by etcd's flags, alone in its cluster.
pub struct MemberProcess {
    pub endpoint: EtcdEndpoint,
    process: Child,
}

impl MemberProcess {
    /// Starts the program under test on a data-dir.
    pub fn start(data_dir: &Path) -> Self {
        let [client, peer] = [(); 2].map(|()| free_address([127, 0, 0, 1].into()).unwrap());
        let (client_url, peer_url) = (format!("http://{client}"), format!("http://{peer}"));
        let process = Command::new(program())
            .env_clear()
            .args(["etcd", "--name", MEMBER, "--data-dir"])
            .arg(data_dir)
            .args([
                "--listen-client-urls",
                &client_url,
                "--advertise-client-urls",
                &client_url,
            ])
            .args([
                "--listen-peer-urls",
                &peer_url,
                "--initial-advertise-peer-urls",
                &peer_url,
            ])
            .args(["--initial-cluster", &format!("{MEMBER}={peer_url}")])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let endpoint = EtcdEndpoint {
            address: client,
            namespace: None,
        };
        Self { endpoint, process }
    }

    /// Sends SIGTERM and waits for the end.
    pub fn stop(mut self) {
        let pid = i32::try_from(self.process.id()).unwrap();
        kill_process(Pid::from_raw(pid).unwrap(), Signal::TERM).unwrap();
        self.process.wait().unwrap();
    }
}

impl Drop for MemberProcess {
    fn drop(&mut self) {
        // One that was stopped has ended already.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
