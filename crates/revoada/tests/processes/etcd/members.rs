//! The program called by the name `etcd`, started as scripts start etcd: initial members over http and over TLS,
//! members that come and go, restarts, and how it ends.

use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use revoada::attest::TransitionKind;
use revoada::client::{Client, ClientOptions, Endpoint};
use revoada_etcd_proto::etcdserverpb::kv_client::KvClient;
use revoada_etcd_proto::etcdserverpb::{PutRequest, RangeRequest};
use serde_json::Value;
use tonic::Code;

use super::gateway::asked;
use crate::support::{Channel, EtcdEndpoint, PATIENCE, not_run, peer, program, reserved_port, until};

const READY: &str = "ready to serve client requests";

/// A group of members, each a process.
pub struct Members {
    dir: tempfile::TempDir,
    ctl: PathBuf,
    /// Client port and peer port.
    ports: Vec<(u16, u16)>,
    processes: Vec<Option<Child>>,
    /// Additional flags of every member.
    flags: Vec<String>,
    peer_scheme: &'static str,
}

impl Members {
    pub fn new(count: usize, flags: &[&str], peer_scheme: &'static str) -> Result<Self, String> {
        let ctl = peer("etcdctl", "etcd")?;
        Ok(Self {
            dir: tempfile::Builder::new().prefix("rv").tempdir().unwrap(),
            ctl,
            ports: (0..count).map(|_| (reserved_port(), reserved_port())).collect(),
            processes: (0..count).map(|_| None).collect(),
            flags: flags.iter().map(ToString::to_string).collect(),
            peer_scheme,
        })
    }

    pub fn client(&self, member: usize) -> String {
        format!("http://127.0.0.1:{}", self.ports[member].0)
    }

    fn peer(&self, member: usize) -> String {
        format!("{}://127.0.0.1:{}", self.peer_scheme, self.ports[member].1)
    }

    fn log(&self, member: usize) -> PathBuf {
        self.dir.path().join(format!("log{member}"))
    }

    pub fn folder(&self, member: usize) -> PathBuf {
        self.dir.path().join(format!("m{member}"))
    }

    fn start(&mut self, member: usize, among: &[usize], state: &str) {
        let cluster: Vec<String> = among.iter().map(|one| format!("m{one}={}", self.peer(*one))).collect();
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.log(member))
            .unwrap();
        let mut command = as_etcd();
        command
            .args(["--name", &format!("m{member}")])
            .arg("--data-dir")
            .arg(self.folder(member))
            .args(["--listen-client-urls", &self.client(member)])
            .args(["--advertise-client-urls", &self.client(member)])
            .args(["--listen-peer-urls", &self.peer(member)])
            .args(["--initial-advertise-peer-urls", &self.peer(member)])
            .args(["--initial-cluster", &cluster.join(",")])
            .args(["--initial-cluster-state", state])
            .args(&self.flags)
            .stdout(Stdio::null())
            .stderr(log);
        self.processes[member] = Some(command.spawn().unwrap());
    }

    pub fn start_all(&mut self, members: &[usize]) {
        for member in members {
            self.start(*member, members, "new");
        }
    }

    /// Counts how many times a member has logged that it is ready.
    fn ready_lines(&self, member: usize) -> usize {
        let log = std::fs::read_to_string(self.log(member)).unwrap_or_default();
        log.lines().filter(|line| line.contains(READY)).count()
    }

    pub async fn ready(&self, member: usize, times: usize) {
        until(&format!("member {member} is ready"), PATIENCE, async || {
            match self.ready_lines(member) {
                message if message >= times => Ok(()),
                _ => Err(std::fs::read_to_string(self.log(member)).unwrap_or_default()),
            }
        })
        .await;
    }

    /// Waits until the chain of a member has this many transitions of a kind.
    async fn has_recorded(&self, member: usize, kind: TransitionKind, count: usize) {
        let socket = Endpoint::socket(self.folder(member).join("control.sock"));
        let client = Client::new(socket, ClientOptions::default()).unwrap();
        until(&format!("the chain has {count} of {kind:?}"), PATIENCE, async || {
            let items = client.history().await.map_err(|error| error.to_string())?.items;
            let found = items.iter().filter(|item| item.transition == kind).count();
            (found == count).then_some(()).ok_or(format!("{items:?}"))
        })
        .await;
    }

    /// Runs etcdctl against one member: whether it succeeded, and what it printed.
    fn try_ctl(&self, member: usize, words: &[&str]) -> (bool, String) {
        let output = Command::new(&self.ctl)
            .env_clear()
            .args(["--endpoints", &self.client(member), "--command-timeout=10s"])
            .args(words)
            .output()
            .unwrap();
        let message = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&message).into_owned())
    }

    pub fn ctl(&self, member: usize, words: &[&str]) -> String {
        let (succeeded, message) = self.try_ctl(member, words);
        assert!(succeeded, "etcdctl {words:?}: {message}");
        message
    }

    pub fn json(&self, member: usize, words: &[&str]) -> Value {
        let message = self.ctl(member, &[words, &["--write-out=json"]].concat());
        serde_json::from_str(&message).unwrap_or_else(|error| panic!("etcdctl {words:?}: {error}: {message}"))
    }

    /// The status that a member answers, if it answers.
    fn status(&self, member: usize) -> Result<Value, String> {
        let (succeeded, message) = self.try_ctl(member, &["endpoint", "status", "--write-out=json"]);
        let all: Value = serde_json::from_str(&message).map_err(|error| format!("{error}: {message}"))?;
        succeeded.then(|| all[0]["Status"].clone()).ok_or(message)
    }

    async fn leader(&self, among: &[usize]) -> usize {
        until("a member leads", PATIENCE, async || {
            for member in among {
                if let Ok(status) = self.status(*member)
                    && status["leader"] == status["header"]["member_id"]
                {
                    return Ok(*member);
                }
            }
            Err("nobody".to_owned())
        })
        .await
    }

    /// A client of one member that sends requests of any size, which etcdctl does not.
    async fn kv(&self, member: usize) -> KvClient<Channel> {
        let address = SocketAddr::from(([127, 0, 0, 1], self.ports[member].0));
        let endpoint = EtcdEndpoint {
            address,
            namespace: None,
        };
        endpoint.connect().await.unwrap().kv()
    }

    /// Adds a member, once the group is healthy enough for that.
    async fn add(&self, by: usize, member: usize, learner: &[&str]) {
        let (name, url) = (format!("m{member}"), format!("--peer-urls={}", self.peer(member)));
        let words = [&["member", "add", &name, &url], learner].concat();
        until("a member is added", PATIENCE, async || match self.try_ctl(by, &words) {
            (true, _) => Ok(()),
            (false, message) if message.contains("unhealthy cluster") => Err(message),
            (false, message) => panic!("etcdctl {words:?}: {message}"),
        })
        .await;
    }

    /// The number of the member with this name, as etcdctl takes it.
    fn number(&self, by: usize, name: &str) -> String {
        let list = self.ctl(by, &["member", "list"]);
        let line = list.lines().find(|line| line.split(", ").nth(2) == Some(name));
        let line = line.unwrap_or_else(|| panic!("{name} is no member: {list}"));
        line.split(", ").next().unwrap().to_owned()
    }

    fn kill(&mut self, member: usize) {
        let mut process = self.processes[member].take().unwrap();
        process.kill().unwrap();
        process.wait().unwrap();
    }

    /// Waits until a member has ended by itself.
    async fn ended(&mut self, member: usize) -> std::process::ExitStatus {
        let mut process = self.processes[member].take().unwrap();
        until("a member ends", PATIENCE, async || {
            process.try_wait().unwrap().ok_or_else(|| "it runs".to_owned())
        })
        .await
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        for process in self.processes.iter_mut().flatten() {
            // One that has ended is not there to be killed.
            drop(process.kill());
            drop(process.wait());
        }
    }
}

/// The program under the name `etcd`, without the settings in the tests' own environment.
fn as_etcd() -> Command {
    use std::os::unix::process::CommandExt as _;
    let mut command = Command::new(program());
    command.arg0("etcd").env_clear();
    command
}

fn put_and_get(members: &Members, by: usize, key: &str, from: usize) {
    members.ctl(by, &["put", key, "v"]);
    assert_eq!(members.ctl(from, &["get", key, "--print-value-only"]).trim(), "v");
}

#[tokio::test]
async fn a_script_that_starts_three_etcd_gets_a_group_that_survives_its_leader() {
    let mut members = match Members::new(3, &[], "http") {
        Ok(members) => members,
        Err(missing) => return not_run("members by etcd's flags", &missing),
    };
    members.start_all(&[0, 1, 2]);
    for member in 0..3 {
        members.ready(member, 1).await;
    }
    put_and_get(&members, 0, "a", 1);
    let list = members.json(2, &["member", "list"]);
    let mut listed: Vec<(&str, &str)> = list["members"]
        .as_array()
        .unwrap()
        .iter()
        .map(|member| {
            (
                member["name"].as_str().unwrap(),
                member["clientURLs"][0].as_str().unwrap(),
            )
        })
        .collect();
    listed.sort_unstable();
    let urls: Vec<String> = (0..3).map(|member| members.client(member)).collect();
    assert_eq!(listed, [("m0", urls[0].as_str()), ("m1", &urls[1]), ("m2", &urls[2])]);
    let leader = members.leader(&[0, 1, 2]).await;
    for member in 0..3 {
        // Scripts wait for this line, too.
        let log = std::fs::read_to_string(members.log(member)).unwrap();
        let number = members.number(0, &format!("m{member}"));
        assert!(log.contains(&format!(" {number} elected leader ")), "{number}: {log}");
    }
    members.kill(leader);
    let others: Vec<usize> = (0..3).filter(|member| *member != leader).collect();
    members.leader(&others).await;
    put_and_get(&members, others[0], "b", others[1]);
    // It comes back as the member that it was, whatever it is started with.
    members.start(leader, &[0, 1, 2], "existing");
    members.ready(leader, 2).await;
    assert_eq!(members.ctl(leader, &["get", "b", "--print-value-only"]).trim(), "v");
    assert_eq!(
        members.json(0, &["member", "list"])["members"]
            .as_array()
            .unwrap()
            .len(),
        3
    );
}

#[tokio::test]
async fn a_member_is_added_votes_and_is_removed_for_good() {
    let mut members = match Members::new(3, &[], "http") {
        Ok(members) => members,
        Err(missing) => return not_run("members that come and go", &missing),
    };
    members.start_all(&[0]);
    members.ready(0, 1).await;
    put_and_get(&members, 0, "a", 0);
    members.add(0, 1, &[]).await;
    // It is recorded, and the group goes on without it.
    assert!(members.ctl(0, &["member", "list"]).contains("unstarted"));
    put_and_get(&members, 0, "b", 0);
    members.start(1, &[0, 1], "existing");
    members.ready(1, 1).await;
    put_and_get(&members, 1, "c", 0);
    members.add(0, 2, &["--learner"]).await;
    members.start(2, &[0, 1, 2], "existing");
    members.ready(2, 1).await;
    let learner = members.number(0, "m2");
    assert_eq!(members.status(2).unwrap()["isLearner"], Value::Bool(true));
    until("the learner is promoted", PATIENCE, async || {
        match members.try_ctl(0, &["member", "promote", &learner]) {
            (true, _) => Ok(()),
            (false, message) if message.contains("in sync with leader") => Err(message),
            (false, message) => panic!("{message}"),
        }
    })
    .await;
    let (again, message) = members.try_ctl(0, &["member", "promote", &learner]);
    assert!(
        !again && message.contains("can only promote a learner member"),
        "{message}"
    );
    // All three vote: the group goes on without the first one.
    until("three vote", PATIENCE, async || {
        let statuses: Vec<Value> = (0..3).filter_map(|member| members.status(member).ok()).collect();
        let learners = statuses
            .iter()
            .filter(|status| status["isLearner"] == Value::Bool(true))
            .count();
        (statuses.len() == 3 && learners == 0)
            .then_some(())
            .ok_or_else(|| format!("{statuses:?}"))
    })
    .await;
    let removed = members.number(0, "m1");
    until("the member is removed", PATIENCE, async || {
        match members.try_ctl(0, &["member", "remove", &removed]) {
            (true, _) => Ok(()),
            (false, message) if message.contains("unhealthy cluster") => Err(message),
            (false, message) => panic!("{message}"),
        }
    })
    .await;
    let status = members.ended(1).await;
    assert!(status.success(), "{status}");
    let log = std::fs::read_to_string(members.log(1)).unwrap();
    assert!(
        log.contains("the member has been permanently removed from the cluster"),
        "{log}"
    );
    // Nor does it come back.
    members.start(1, &[0, 1], "existing");
    assert!(members.ended(1).await.success());
    put_and_get(&members, 0, "d", 2);
    let (found, message) = members.try_ctl(0, &["member", "remove", &removed]);
    assert!(!found && message.contains("member not found"), "{message}");
}

#[tokio::test]
async fn a_learner_can_force_a_new_cluster() {
    let mut members = match Members::new(2, &[], "http") {
        Ok(members) => members,
        Err(missing) => return not_run("--force-new-cluster on a learner", &missing),
    };
    members.start_all(&[0]);
    members.ready(0, 1).await;
    members.add(0, 1, &["--learner"]).await;
    members.start(1, &[0, 1], "existing");
    members.ready(1, 1).await;
    members.kill(0);
    members.kill(1);
    members.flags.push("--force-new-cluster".to_owned());
    members.start(1, &[0, 1], "existing");
    members.ready(1, 2).await;
    put_and_get(&members, 1, "a", 1);
    assert_eq!(members.ctl(1, &["member", "list"]).lines().count(), 1);
}

#[tokio::test]
async fn the_members_that_a_forced_new_cluster_left_out_stop_also_if_they_are_a_majority() {
    let mut members = match Members::new(3, &[], "http") {
        Ok(members) => members,
        Err(missing) => return not_run("--force-new-cluster", &missing),
    };
    let all = [0, 1, 2];
    members.start_all(&all);
    for member in all {
        members.ready(member, 1).await;
    }
    members.has_recorded(0, TransitionKind::Admit, 3).await;
    for member in all {
        members.kill(member);
    }
    members.flags.push("--force-new-cluster".to_owned());
    members.start(0, &all, "existing");
    members.flags.pop();
    members.ready(0, 2).await;
    members.has_recorded(0, TransitionKind::Evict, 2).await;
    // A commit is durable with the next write.
    put_and_get(&members, 0, "a", 0);
    // They do not learn of their removal at their start, and continue as a cluster of their own.
    members.kill(0);
    members.start(1, &all, "existing");
    members.start(2, &all, "existing");
    members.ready(1, 2).await;
    members.start(0, &all, "existing");
    for member in [1, 2] {
        assert!(members.ended(member).await.success());
    }
    // Now they learn of it before they vote.
    let served = members.ready_lines(1);
    members.start(1, &all, "existing");
    members.start(2, &all, "existing");
    for member in [1, 2] {
        assert!(members.ended(member).await.success());
    }
    assert_eq!(members.ready_lines(1), served);
    put_and_get(&members, 0, "b", 0);
}

#[tokio::test]
async fn one_member_accepts_the_largest_requests_and_all_keep_them() {
    // etcd's own defaults: a busy machine copies for longer than a short timeout.
    let timing = ["--heartbeat-interval=100", "--election-timeout=1000"];
    let mut members = match Members::new(3, &timing, "http") {
        Ok(members) => members,
        Err(missing) => return not_run("large requests", &missing),
    };
    members.flags.push("--max-request-bytes=33554432".to_owned());
    members.start(0, &[0, 1, 2], "new");
    members.flags.pop();
    members.start(1, &[0, 1, 2], "new");
    members.start(2, &[0, 1, 2], "new");
    for member in 0..3 {
        members.ready(member, 1).await;
    }
    let largest = vec![7; (32 << 20) - 64];
    let put = PutRequest {
        key: "largest".into(),
        value: largest.clone().into(),
        ..PutRequest::default()
    };
    let refused = members.kv(1).await.put(put.clone()).await.unwrap_err();
    assert_ne!(refused.code(), Code::Unavailable, "{refused}");
    // It is forwarded to the leader.
    if members.leader(&[0, 1, 2]).await == 0 {
        members.ctl(0, &["move-leader", &members.number(0, "m1")]);
        members.leader(&[1, 2]).await;
    }
    members.kv(0).await.put(put).await.unwrap();
    for member in 0..3 {
        members.kill(member);
    }
    for member in 0..3 {
        members.start(member, &[0, 1, 2], "existing");
    }
    for member in 0..3 {
        members.ready(member, 2).await;
        let get = RangeRequest {
            key: "largest".into(),
            ..RangeRequest::default()
        };
        let answer = members.kv(member).await.range(get).await.unwrap().into_inner();
        assert!(answer.kvs[0].value == largest, "member {member} has another value");
    }
}

#[tokio::test]
async fn revoadas_commands_read_the_declaration_of_a_member() {
    let mut members = match Members::new(1, &[], "http") {
        Ok(members) => members,
        Err(missing) => return not_run("the declaration of a member", &missing),
    };
    members.start_all(&[0]);
    members.ready(0, 1).await;
    for (arguments, expected) in [
        (["upgrade", "--check"], "this version can read it"),
        (["get", "Cluster"], "kind: as-asked"),
    ] {
        let mut command = Command::new(program());
        let output = command
            .args(arguments)
            .arg("--endpoint")
            .arg(members.folder(0))
            .output()
            .unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
    }
}

#[tokio::test]
async fn a_member_with_a_wal_dir_refuses_to_restart_without_the_flag() {
    let mut members = match Members::new(1, &[], "http") {
        Ok(members) => members,
        Err(missing) => return not_run("--wal-dir", &missing),
    };
    let wal = members.dir.path().join("fast/wal");
    let flag = format!("--wal-dir={}", wal.display());
    members.flags.push(flag.clone());
    members.start_all(&[0]);
    members.ready(0, 1).await;
    put_and_get(&members, 0, "a", 0);
    assert!(wal.join("0000000000000001.log").exists());
    members.kill(0);
    members.flags.clear();
    members.start_all(&[0]);
    assert_eq!(members.ended(0).await.code(), Some(1));
    let log = std::fs::read_to_string(members.log(0)).unwrap();
    assert!(log.contains(&format!("start it with {flag}")), "{log}");
    members.flags.push(flag);
    members.start_all(&[0]);
    members.ready(0, 2).await;
    assert_eq!(members.ctl(0, &["get", "a", "--print-value-only"]).trim(), "v");
}

#[tokio::test]
async fn members_bootstrap_and_replicate_with_peer_auto_tls() {
    let mut members = match Members::new(3, &["--peer-auto-tls"], "https") {
        Ok(members) => members,
        Err(missing) => return not_run("members by auto TLS", &missing),
    };
    members.start_all(&[0, 1, 2]);
    for member in 0..3 {
        members.ready(member, 1).await;
    }
    put_and_get(&members, 0, "a", 2);
}

#[tokio::test]
async fn a_member_shuts_down_on_sigterm_and_exits_by_that_signal() {
    let mut members = match Members::new(1, &["--log-format=console"], "http") {
        Ok(members) => members,
        Err(missing) => return not_run("how a member ends", &missing),
    };
    members.start_all(&[0]);
    members.ready(0, 1).await;
    let pid = members.processes[0].as_ref().unwrap().id();
    let pid = rustix::process::Pid::from_raw(i32::try_from(pid).unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    assert_eq!(members.ended(0).await.signal(), Some(15));
    let log = std::fs::read_to_string(members.log(0)).unwrap();
    assert!(log.contains("received signal; shutting down"), "{log}");
}

#[tokio::test]
async fn a_member_listens_on_unix_sockets_and_logs_refused_handshakes() {
    let mut members = match Members::new(1, &["--auto-tls"], "http") {
        Ok(members) => members,
        Err(missing) => return not_run("Unix sockets of a member", &missing),
    };
    let socket = |name: &str| members.dir.path().join(name).display().to_string();
    let (open, secure) = (socket("open"), socket("secure"));
    let listen = format!(
        "--listen-client-urls={},unix://{open},unixs://{secure}",
        members.client(0)
    );
    members.flags.push(listen);
    members.start_all(&[0]);
    members.ready(0, 3).await;
    let get = |endpoint: &str| {
        let command = &mut Command::new(&members.ctl);
        command
            .env_clear()
            .args(["--command-timeout=10s", "--endpoints", endpoint]);
        // With any option of TLS, etcdctl uses TLS for unix:// too.
        command.args(endpoint.starts_with("unixs:").then_some("--insecure-skip-tls-verify"));
        let output = command.args(["get", "key", "--print-value-only"]).output().unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    members.ctl(0, &["put", "key", "value"]);
    assert_eq!(get(&format!("unix://{open}")), "value\n");
    assert_eq!(get(&format!("unixs://{secure}")), "value\n");

    let mut client = UnixStream::connect(&secure).unwrap();
    client.write_all(b"GET /version HTTP/1.1\r\n\r\n").unwrap();
    until("the handshake is logged", PATIENCE, async || {
        let log = std::fs::read_to_string(members.log(0)).unwrap();
        let line = log.lines().find(|line| line.contains("rejected connection"));
        line.filter(|line| line.contains(&secure) && line.contains("\"error\":"))
            .map(drop)
            .ok_or(log.clone())
    })
    .await;

    let pid = members.processes[0].as_ref().unwrap().id();
    let pid = rustix::process::Pid::from_raw(i32::try_from(pid).unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    members.ended(0).await;
    assert!(!Path::new(&open).exists() && !Path::new(&secure).exists());
}

#[tokio::test]
async fn a_member_serves_the_pages_that_cors_names() {
    let page = "https://named.example";
    let mut members = match Members::new(1, &[&format!("--cors={page}")], "http") {
        Ok(members) => members,
        Err(missing) => return not_run("--cors of a member", &missing),
    };
    members.start_all(&[0]);
    members.ready(0, 1).await;
    for (origin, status) in [(page, "200"), ("https://other.example", "403")] {
        let stream = tokio::net::TcpStream::connect(("127.0.0.1", members.ports[0].0)).await;
        let head = asked(stream.unwrap(), "GET /version", origin).await;
        assert!(head.starts_with(&format!("http/1.1 {status}")), "{origin}: {head}");
        let may_read = head.contains(&format!("access-control-allow-origin: {origin}"));
        assert_eq!(may_read, origin == page, "{origin}: {head}");
    }
}

#[tokio::test]
async fn a_peer_port_with_tls_logs_the_address_of_a_client_without() {
    let mut members = match Members::new(1, &["--peer-auto-tls"], "https") {
        Ok(members) => members,
        Err(missing) => return not_run("the log of a peer port", &missing),
    };
    members.start_all(&[0]);
    members.ready(0, 1).await;
    let mut client = std::net::TcpStream::connect(("127.0.0.1", members.ports[0].1)).unwrap();
    let address = client.local_addr().unwrap().to_string();
    client.write_all(b"GET /version HTTP/1.1\r\n\r\n").unwrap();
    until("the connection is logged", PATIENCE, async || {
        let log = std::fs::read_to_string(members.log(0)).unwrap();
        let is_logged = log
            .lines()
            .any(|line| line.contains(&address) && line.contains("sent plaintext"));
        is_logged.then_some(()).ok_or(log)
    })
    .await;
}

#[tokio::test]
async fn a_joining_member_exits_if_no_peer_is_reachable() {
    let mut members = match Members::new(2, &[], "http") {
        Ok(members) => members,
        Err(missing) => return not_run("a member without others", &missing),
    };
    members.start(1, &[0, 1], "existing");
    assert_eq!(members.ended(1).await.code(), Some(1));
    let log = std::fs::read_to_string(members.log(1)).unwrap();
    assert!(log.contains("cannot fetch cluster info from peer urls"), "{log}");
}

#[test]
fn the_program_answers_as_etcd_does_before_it_starts() {
    let run = |arguments: &[&str]| {
        let output = as_etcd().args(arguments).output().unwrap();
        let message = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&message).into_owned())
    };
    let (code, message) = run(&["--version"]);
    assert!(
        code == Some(0) && message.starts_with("etcd Version: 3.6."),
        "{message}"
    );
    for (arguments, code, expected) in [
        (&["--nonsense"][..], 2, "flag provided but not defined: -nonsense"),
        (&["serve"], 1, "is not a valid flag"),
        (&["--discovery-srv=example.org"], 1, "--discovery-srv is not supported"),
        (
            &["--listen-client-urls=http://127.0.0.1:1"],
            1,
            "--advertise-client-urls is required",
        ),
        (&["--max-wals=abc"], 2, "for flag -max-wals"),
        (&["--log-level=trace"], 2, "unrecognized level"),
        (&["--auth-token=jwt"], 1, "sign-method"),
        (&["--max-request-bytes=33554433"], 1, "at most 33554432 bytes (32 MiB)"),
        (&["--help"], 0, "--initial-cluster-token"),
    ] {
        let (found, message) = run(arguments);
        assert!(
            found == Some(code) && message.contains(expected),
            "{arguments:?}: {found:?} {message}"
        );
    }
    // A folder of etcd's own is left alone.
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("member")).unwrap();
    let (code, message) = run(&["--data-dir", &Path::new(dir.path()).to_string_lossy()]);
    assert!(
        code == Some(1) && message.contains("belongs to etcd itself"),
        "{message}"
    );
    assert!(!dir.path().join("node.key").exists(), "something was written into it");
}
