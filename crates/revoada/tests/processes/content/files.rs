//! `revoada content` on clusters of real processes: copies, repair, retention, limits and permissions.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use super::unhurried;
use crate::support::{OwnDisk, PATIENCE, TestCluster, not_run, program, slow_gossip, until};

/// Prepares a cluster that replaces a copy after 3 s, keeps garbage for 2 s, and has no standbys.
fn prepare(topology: &str, count: usize) -> TestCluster {
    TestCluster::prepare_as(topology, count, |draft| {
        unhurried(draft);
        draft.strategy.standbys = 0;
        draft.strategy.content.sync_cadence = Duration::from_millis(200);
        draft.strategy.content.retention = Duration::from_secs(2);
        draft.strategy.content.blob_mib_max = 8;
    })
}

pub(super) async fn start(mut cluster: TestCluster) -> TestCluster {
    cluster.start_all();
    cluster.settled().await;
    cluster
}

/// Returns a command on a node's control socket, or over HTTPS if the line names a token.
fn command(cluster: &TestCluster, node: usize, line: &str) -> Command {
    let (config, mut command) = (&cluster.nodes[node].config, Command::new(program()));
    command.current_dir(cluster.path()).stdin(Stdio::null());
    match line.contains("--token") {
        true => command
            .arg(format!("--endpoint=https://{}", config.http.as_ref().unwrap().listen))
            .arg("--ca")
            .arg(config.folder.join("http.crt")),
        false => command.arg("--endpoint").arg(&cluster.sockets()[node]),
    };
    command.args(line.split(' '));
    command
}

/// Checks the exit code, and returns stdout after a success and stderr otherwise.
#[track_caller]
fn finish(mut command: Command, code: i32) -> String {
    let output = command.output().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    assert_eq!(output.status.code(), Some(code), "{command:?}: {stderr}");
    if code == 0 { stdout } else { stderr }
}

#[track_caller]
pub(super) fn run(cluster: &TestCluster, node: usize, code: i32, line: &str) -> String {
    finish(command(cluster, node, line), code)
}

#[track_caller]
fn files(cluster: &TestCluster, node: usize) -> Vec<Value> {
    let listed: Value = serde_json::from_str(&run(cluster, node, 0, "content list -o json")).unwrap();
    listed["files"].as_array().unwrap().clone()
}

/// Writes a file whose bytes follow from its name, and returns its address.
pub(super) fn write(cluster: &TestCluster, name: &str, size_bytes: usize) -> String {
    let mut content = vec![0; size_bytes];
    blake3::Hasher::new()
        .update(name.as_bytes())
        .finalize_xof()
        .fill(&mut content);
    fs::write(cluster.path().join(name), &content).unwrap();
    blake3::hash(&content).to_string()
}

#[track_caller]
pub(super) fn assert_gets(cluster: &TestCluster, node: usize, file: &str, address: &str) {
    run(cluster, node, 0, &format!("content get {file} --to got"));
    let got = fs::read(cluster.path().join("got")).unwrap();
    assert_eq!(blake3::hash(&got).to_string(), address);
}

fn paths_of(folder: &Path, address: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let found = paths.flat_map(|path| match path.is_dir() {
        true => paths_of(&path, address),
        false => Vec::from_iter(path.to_str().unwrap().contains(address).then_some(path)),
    });
    found.collect()
}

/// Returns the running nodes that have a blob on their disks.
pub(super) fn stored_on(cluster: &TestCluster, address: &str) -> Vec<usize> {
    let has = |node: &usize| {
        let node = &cluster.nodes[*node];
        node.is_running() && !paths_of(&node.config.folder.join("content"), address).is_empty()
    };
    (0..cluster.nodes.len()).filter(has).collect()
}

async fn until_stored(cluster: &TestCluster, address: &str, copies: usize) -> Vec<usize> {
    until(&format!("{copies} nodes store the file"), PATIENCE, async || {
        let nodes = stored_on(cluster, address);
        (nodes.len() == copies)
            .then(|| nodes.clone())
            .ok_or(format!("{nodes:?}"))
    })
    .await
}

async fn until_copies(cluster: &TestCluster, node: usize, copies: u64) {
    until(&format!("the list shows {copies} copies"), PATIENCE, async || {
        let output = command(cluster, node, "content list -o json").output().unwrap();
        let listed: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        (listed["files"][0]["copies"] == copies)
            .then_some(())
            .ok_or(format!("{output:?}"))
    })
    .await;
}

#[tokio::test]
async fn a_file_reaches_every_node_outlasts_its_holders_and_leaves_all_disks_after_the_retention() {
    let mut cluster = start(prepare("cluster-3m-nw", 5)).await;
    let (followers, workers) = cluster.followers_and_workers().await;
    let (voter, worker, other) = (followers[0], workers[0], workers[1]);
    let address = write(&cluster, "backup.tar", 3_000_001);
    assert_eq!(
        run(&cluster, worker, 0, "content add backup.tar"),
        format!("{address}\n")
    );
    // A node that was too slow for the second copy may have a third.
    assert!(stored_on(&cluster, &address).len() >= 2);
    assert_gets(&cluster, voter, "backup.tar", &address);
    assert_gets(&cluster, other, &address[..6], &address);
    until_copies(&cluster, other, 2).await;
    // The readers' copies are deleted when nobody uses them.
    assert!(until_stored(&cluster, &address, 2).await.contains(&worker));

    cluster.nodes[worker].kill();
    let holders = until_stored(&cluster, &address, 2).await;
    until_copies(&cluster, voter, 2).await;
    cluster.kill_all();
    fs::remove_dir_all(cluster.nodes[holders[0]].config.folder.join("content")).unwrap();
    fs::remove_dir_all(cluster.nodes[worker].config.folder.join("content")).unwrap();
    let cluster = start(cluster).await;
    until_stored(&cluster, &address, 2).await;
    assert_gets(&cluster, worker, &address, &address);

    run(&cluster, other, 0, "content remove backup.tar");
    assert!(run(&cluster, voter, 1, "content get backup.tar").contains("there is no file"));
    until_stored(&cluster, &address, 0).await;
}

#[tokio::test]
async fn the_second_copy_is_in_another_zone_and_returns_there_after_an_outage() {
    let mut cluster = prepare("cluster-3m-nw", 4);
    cluster.declare_zones(&["a", "a", "a", "b"]);
    let mut cluster = start(cluster).await;
    // Chance alone would put one of three copies into the zone b.
    let add = |number: usize| {
        let address = write(&cluster, &format!("file-{number}"), 100);
        run(&cluster, 0, 0, &format!("content add file-{number}"));
        assert!(stored_on(&cluster, &address).contains(&3), "file-{number}");
        address
    };
    let addresses: Vec<String> = (0..6).map(add).collect();

    cluster.nodes[3].kill();
    for address in &addresses {
        until_stored(&cluster, address, 2).await;
    }
    fs::remove_dir_all(cluster.nodes[3].config.folder.join("content")).unwrap();
    cluster.nodes[3].start();
    until("each file is in both zones again", PATIENCE, async || {
        let places: Vec<_> = addresses.iter().map(|address| stored_on(&cluster, address)).collect();
        let is_spread = places.iter().all(|nodes| nodes.len() == 2 && nodes.contains(&3));
        is_spread.then_some(()).ok_or(format!("{places:?}"))
    })
    .await;
}

#[tokio::test]
async fn a_node_places_and_counts_copies_correctly_right_after_its_start() {
    let mut cluster = TestCluster::prepare_as("quorum-3m", 3, slow_gossip);
    cluster.declare_zones(&["a", "a", "b"]);
    let mut cluster = start(cluster).await;
    let follower = usize::from(cluster.leader().await == 0);
    let mut restart_and_run = async |line: &str| {
        let address = write(&cluster, "file", 100);
        cluster.nodes[follower].kill();
        cluster.nodes[follower].start();
        let answer: Value = until("the node serves", PATIENCE, async || {
            let output = command(&cluster, follower, line).output().unwrap();
            let answer = serde_json::from_slice(&output.stdout)
                .ok()
                .filter(|_| output.status.success());
            answer.ok_or(format!("{output:?}"))
        })
        .await;
        assert_eq!(stored_on(&cluster, &address), [follower, 2]);
        answer
    };
    assert_eq!(restart_and_run("content add file -o json").await["copies"], 2);
    assert_eq!(restart_and_run("content list -o json").await["files"][0]["copies"], 2);
}

#[tokio::test]
async fn health_warns_of_a_file_without_a_copy_until_it_is_added_again() {
    let mut cluster = start(prepare("solo", 1)).await;
    write(&cluster, "notes", 100);
    run(&cluster, 0, 0, "content add notes");
    cluster.kill_all();
    fs::remove_dir_all(cluster.nodes[0].config.folder.join("content")).unwrap();
    let cluster = start(cluster).await;
    until_health_succeeds_with(&cluster, "running, with 1 warning\n").await;
    assert!(run(&cluster, 0, 0, "health -o json").contains("1 file and 0 pushed images"));
    run(&cluster, 0, 0, "content add notes");
    until_health_succeeds_with(&cluster, "healthy\n").await;
}

async fn until_health_succeeds_with(cluster: &TestCluster, verdict: &str) {
    until(&format!("health reports {verdict:?}"), PATIENCE, async || {
        let output = command(cluster, 0, "health").output().unwrap();
        let is_reported = output.status.success() && output.stdout.starts_with(verdict.as_bytes());
        is_reported.then_some(()).ok_or(format!("{output:?}"))
    })
    .await;
}

/// Sends a request to the control socket and closes the sending half only if `is_cut`; returns the answer.
fn exchange(cluster: &TestCluster, request: &str, is_cut: bool) -> String {
    let mut stream = UnixStream::connect(&cluster.sockets()[0]).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    if is_cut {
        stream.shutdown(std::net::Shutdown::Write).unwrap();
    }
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[tokio::test]
async fn bad_files_and_callers_are_refused_and_a_pin_outlasts_the_retention_and_a_restore() {
    let cluster = start(prepare("solo", 1)).await;
    let root = |code, line: &str| run(&cluster, 0, code, line);
    let from_stdin = |code, line: &str, file: &str| {
        let mut command = command(&cluster, 0, line);
        command.stdin(File::open(cluster.path().join(file)).unwrap());
        finish(command, code)
    };
    assert!(!cluster.nodes[0].config.folder.join("content").exists());
    root(0, "snapshot save before.snap");
    fs::write(cluster.path().join("text"), "0123456789").unwrap();
    let (empty, brief) = (write(&cluster, "empty", 0), write(&cluster, "brief", 9));
    write(&cluster, "large", (8 << 20) + 1);
    assert!(root(1, "content add large").contains("maxBlobMiB"));
    assert!(from_stdin(1, "content add -", "large").contains("maxBlobMiB"));
    assert!(root(2, "content add text --name ../text").contains("not a valid file name"));
    assert!(root(2, "content add .").contains("folder"));
    let cut = "POST /v1/content/files HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n2\r\nab\r\n";
    exchange(&cluster, cut, true);
    assert_eq!(files(&cluster, 0), [Value::Null; 0]);

    from_stdin(0, "content add - --name a?b#%c", "text");
    assert_eq!(root(0, "content get a?b#%c"), "0123456789");
    let part =
        "GET /v1/content/files/a%3Fb%23%25c/data HTTP/1.1\r\nhost: a\r\nrange: bytes=7-\r\nconnection: close\r\n\r\n";
    let part = exchange(&cluster, part, false);
    assert!(part.contains("bytes 7-9/10") && part.ends_with("\r\n789"), "{part}");
    root(0, "content add empty");
    assert_gets(&cluster, 0, "empty", &empty);

    for role in ["view", "edit"] {
        let token = root(0, &format!("token create --as {role} --role {role}"));
        fs::write(cluster.path().join(role), token).unwrap();
    }
    assert!(root(0, "--token view content list").contains("a?b#%c"));
    for verb in ["add text", "get empty", "pin empty", "unpin empty", "remove empty"] {
        root(5, &format!("--token view content {verb}"));
    }
    assert_eq!(root(0, "--token edit content get a?b#%c"), "0123456789");
    root(0, "--token edit content add brief");
    root(0, "--token edit content unpin brief");
    let audit = root(0, "audit");
    assert!(
        audit.contains("create File brief: ok") && audit.contains("unpin File brief: ok"),
        "{audit}"
    );
    until_stored(&cluster, &brief, 0).await;

    // Exit 3 would report a broken transfer.
    root(1, "snapshot export-etcd etcd.db");
    root(0, "snapshot save after.snap");
    let snapshot = fs::read(cluster.path().join("after.snap")).unwrap();
    assert!(!snapshot.windows(9).any(|bytes| bytes == b"\0content/"));
    root(0, "snapshot restore before.snap --yes");
    assert_eq!(files(&cluster, 0).len(), 2);
    assert_eq!(root(0, "content get a?b#%c"), "0123456789");
}

#[tokio::test]
async fn a_full_node_adds_nothing_and_is_passed_over_for_the_second_copy() {
    if let Some(reason) = OwnDisk::missing() {
        return not_run("files on a full disk", &reason);
    }
    let mut cluster = prepare("cluster-3m-nw", 4);
    cluster.nodes[3].config.http = None;
    let disk = OwnDisk::of_memory(&mut cluster, 3, 256 << 20);
    let cluster = start(cluster).await;
    disk.fill();
    write(&cluster, "refused", 1 << 20);
    assert!(run(&cluster, 3, 1, "content add refused").contains("full"));
    assert_eq!(files(&cluster, 0), [Value::Null; 0]);
    for number in 0..8 {
        let address = write(&cluster, &number.to_string(), 300_000);
        run(&cluster, 0, 0, &format!("content add {number}"));
        assert!(stored_on(&cluster, &address).len() >= 2);
    }
    disk.free();
    run(&cluster, 3, 0, "content add refused");
}

/// Serves a socket that forwards to a node. It ends each connection after a MiB of answers, and flips one bit if told to.
fn unreliable_socket(cluster: &TestCluster, name: &str, flips: bool) -> PathBuf {
    let (path, node) = (cluster.path().join(name), cluster.sockets()[0].clone());
    let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let node = UnixStream::connect(&node).unwrap();
            let (mut requests, mut forwarded) = (client.try_clone().unwrap(), node.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut requests, &mut forwarded));
            std::thread::spawn(move || {
                drop(std::io::copy(&mut (&node).take(1 << 19), &mut &client));
                let mut byte = [0];
                if (&node).read_exact(&mut byte).is_ok() {
                    drop((&client).write_all(&[byte[0] ^ u8::from(flips)]));
                    drop(std::io::copy(&mut (&node).take(1 << 19), &mut &client));
                }
                drop(client.shutdown(std::net::Shutdown::Both));
            });
        }
    });
    path
}

#[tokio::test]
async fn a_download_resumes_after_broken_connections_and_a_damaged_one_replaces_nothing() {
    let cluster = start(prepare("solo", 1)).await;
    let address = write(&cluster, "file", 2_500_000);
    run(&cluster, 0, 0, "content add file");
    let get = |name: &str, flips: bool, code: i32| {
        let mut command = Command::new(program());
        command.arg("--endpoint").arg(unreliable_socket(&cluster, name, flips));
        command
            .args(["content", "get", "file", "--to"])
            .arg(cluster.path().join("got"));
        let output = finish(command, code);
        let got = fs::read(cluster.path().join("got")).unwrap();
        assert_eq!(blake3::hash(&got).to_string(), address);
        output
    };
    get("cuts.sock", false, 0);
    assert!(get("flips.sock", true, 1).contains("bytes do not match"));
}
