//! Real etcd clusters that a test starts and may kill, and direct access to them.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use hyper::Uri;
use revoada_bridges::etcd::{EtcdAddress, EtcdBackend, EtcdChannel, EtcdClient, EtcdConfig};
use revoada_core::resource::{Resource, ResourceFormat, stored};
use revoada_etcd_proto::etcdserverpb as pb;
use revoada_etcd_proto::etcdserverpb::watch_client::WatchClient;
use revoada_store::{ApplyRequest, StoreBackend, StoreError};
use tempfile::TempDir;
use test_machines::{not_run, until};

use crate::ports::reserved_port;

/// Time limit for anything that a test waits for.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Returns the program of a real peer, from the folder in `REVOADA_PEERS` or from that of `cargo xtask peers`. Without
/// it the test is reported as not run, which is a failure if `CI` is set.
pub fn peer(name: &str, test: &str) -> Option<PathBuf> {
    test_machines::peer(name, "etcd")
        .inspect_err(|reason| not_run(test, reason))
        .ok()
}

/// A cluster of members.
pub struct Etcd {
    program: PathBuf,
    pub folder: TempDir,
    members: Vec<Member>,
    flags: Vec<String>,
    scheme: &'static str,
}

struct Member {
    client: u16,
    /// Second port for clients, see [`Etcd::move_client_port`].
    other: u16,
    peer: u16,
    process: Option<Child>,
}

impl Etcd {
    /// Starts members without TLS.
    pub fn start(program: &Path, count: usize) -> Self {
        Self::start_with(program, count, "http", |_| Vec::new())
    }

    /// Starts members with additional flags, which may name files in their folder.
    pub fn start_with(
        program: &Path,
        count: usize,
        scheme: &'static str,
        flags: impl FnOnce(&Path) -> Vec<String>,
    ) -> Self {
        let folder = tempfile::Builder::new().prefix("rv-etcd").tempdir().unwrap();
        let mut etcd = Self {
            program: program.to_owned(),
            flags: flags(folder.path()),
            folder,
            members: (0..count)
                .map(|_| Member {
                    client: reserved_port(),
                    peer: reserved_port(),
                    other: reserved_port(),
                    process: None,
                })
                .collect(),
            scheme,
        };
        (0..count).for_each(|index| etcd.run(index));
        etcd
    }

    /// Starts a member that is down.
    pub fn run(&mut self, index: usize) {
        let peers: Vec<String> = self
            .members
            .iter()
            .enumerate()
            .map(|(index, member)| format!("m{index}=http://127.0.0.1:{}", member.peer))
            .collect();
        let member = &self.members[index];
        let client = format!("{}://127.0.0.1:{}", self.scheme, member.client);
        let peer = format!("http://127.0.0.1:{}", member.peer);
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.folder.path().join(format!("m{index}.log")));
        let process = Command::new(&self.program)
            .env_clear()
            .args(["--name", &format!("m{index}")])
            .arg("--data-dir")
            .arg(self.data(index))
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &peers.join(","), "--log-level", "warn"])
            .args(&self.flags)
            .stdout(Stdio::null())
            .stderr(log.unwrap())
            .spawn()
            .unwrap();
        self.members[index].process = Some(process);
    }

    /// Kills a member.
    pub fn kill(&mut self, index: usize) {
        if let Some(mut process) = self.members[index].process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// Moves a member to its other port for clients, or back, so that clients of the old port find nothing there. The
    /// member must be down.
    pub fn move_client_port(&mut self, index: usize) {
        let member = &mut self.members[index];
        std::mem::swap(&mut member.client, &mut member.other);
    }

    /// Returns the data folder of a member.
    pub fn data(&self, index: usize) -> PathBuf {
        self.folder.path().join(format!("m{index}"))
    }

    /// Returns the URLs of all members.
    pub fn endpoints(&self) -> Vec<String> {
        let url = |member: &Member| format!("{}://127.0.0.1:{}", self.scheme, member.client);
        self.members.iter().map(url).collect()
    }

    /// Returns a configuration that waits for the cluster.
    pub fn config(&self) -> EtcdConfig {
        EtcdConfig {
            patient: false,
            patience: PATIENCE,
            ..EtcdConfig::at(self.endpoints())
        }
    }

    /// Opens a backend that has read everything.
    pub async fn backend(&self) -> Arc<EtcdBackend> {
        Arc::new(EtcdBackend::open(self.config()).await.unwrap())
    }

    /// Waits until a member answers reads that need a majority.
    pub async fn healthy(&self, index: usize) {
        let endpoint = &self.endpoints()[index];
        let counted = async || EtcdClient::new(connect(endpoint).await).count().await.ok();
        let within = async || {
            tokio::time::timeout(Duration::from_secs(5), counted())
                .await
                .ok()
                .flatten()
        };
        until("etcd serves", PATIENCE, within).await;
    }

    /// Runs etcdctl, which has to succeed; returns its output.
    pub fn ctl(&self, arguments: &[&str]) -> String {
        let output = Command::new(self.program.with_file_name("etcdctl"))
            .env_clear()
            .arg(format!("--endpoints={}", self.endpoints().join(",")))
            .args(arguments)
            .output()
            .unwrap();
        let said = String::from_utf8(output.stdout).unwrap();
        assert!(
            output.status.success(),
            "etcdctl {arguments:?}: {said}{}",
            String::from_utf8_lossy(&output.stderr)
        );
        said
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        (0..self.members.len()).for_each(|index| self.kill(index));
    }
}

/// Returns a small resource.
pub fn config(name: &str, value: &str) -> Resource {
    let document =
        format!("kind: ConfigMap\nmetadata: {{name: {name}, namespace: default}}\ndata: {{value: \"{value}\"}}\n");
    Resource::parse(Bytes::from(document), ResourceFormat::Yaml).unwrap()
}

/// Applies a resource, and returns its revision.
pub async fn apply(backend: &dyn StoreBackend, resource: Resource) -> Result<u64, StoreError> {
    let applied = backend.apply(ApplyRequest::one(resource)).await?;
    Ok(applied[0].revision)
}

async fn connect(url: &str) -> EtcdChannel {
    let addresses = EtcdAddress::several(url.trim_start_matches("http://"), None).unwrap();
    until("etcd accepts a connection", PATIENCE, async || {
        addresses[0].connect().await.ok()
    })
    .await
}

/// Reads all changes below the prefix from etcd itself, from its revision `from` to the first change of the resource
/// `last`: revision, name, and the value unless it was deleted.
pub async fn history(etcd: &Etcd, from: u64, last: &str) -> Vec<(u64, String, Option<String>)> {
    let url: Uri = etcd.endpoints()[0].parse().unwrap();
    let channel = connect(&etcd.endpoints()[0]).await;
    let create = pb::WatchCreateRequest {
        key: "/revoada/".into(),
        range_end: "/revoada0".into(),
        start_revision: from as i64,
        ..pb::WatchCreateRequest::default()
    };
    let request = pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    };
    let requests = futures::stream::iter([request]).chain(futures::stream::pending());
    let mut answers = WatchClient::with_origin(channel, url)
        .watch(requests)
        .await
        .unwrap()
        .into_inner();
    let mut history = Vec::new();
    loop {
        let answer = tokio::time::timeout(PATIENCE, answers.message())
            .await
            .unwrap()
            .unwrap()
            .unwrap();
        assert!(!answer.canceled, "{answer:?}");
        for kv in answer.events.into_iter().filter_map(|event| event.kv) {
            let name = std::str::from_utf8(&kv.key)
                .unwrap()
                .rsplit('/')
                .next()
                .unwrap()
                .to_owned();
            let value = (!kv.value.is_empty()).then(|| {
                let document = stored::document(&kv.value).unwrap().document;
                let resource = Resource::parse(document, ResourceFormat::Yaml).unwrap();
                value_of(&resource)
            });
            let is_last = name == last;
            history.push((kv.mod_revision as u64, name, value));
            if is_last {
                return history;
            }
        }
    }
}

/// Returns the value of a resource from [`config`].
pub fn value_of(resource: &Resource) -> String {
    resource.content["data"]["value"].as_str().unwrap().to_owned()
}

/// Copies a folder recursively.
pub fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &to),
            false => drop(fs::copy(entry.path(), to).unwrap()),
        }
    }
}
