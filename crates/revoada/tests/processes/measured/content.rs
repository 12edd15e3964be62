//! The traffic, the speed and the memory of transfers between nodes. `REVOADA_CONTENT_MIB` replaces the size of each file.

use std::fs::File;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use revoada_net::tls::{self, ClientTls, ServerTls, ServerTrust, TlsRules};
use rustls::{ClientConnection, ServerConnection, StreamOwned};

use super::{kernel_number, megabytes};
use crate::support::{Hosts, NodeProcess, PATIENCE, TestCluster, missing, not_run, patient, program, until};

const MIB: usize = 1 << 20;
/// The rounds of a measurement of speed, each with a new cluster.
const ROUNDS: usize = 3;

/// A file that two nodes have.
struct MeasuredFile {
    address: String,
    mib: usize,
    holders: Vec<usize>,
    others: Vec<usize>,
}

fn size_mib(usual: usize) -> usize {
    std::env::var("REVOADA_CONTENT_MIB").map_or(usual, |mib| mib.parse().unwrap())
}

/// Writes bytes that no file system can compress, and returns their address.
fn generate(mib: usize, mut out: impl io::Write) -> String {
    let (mut random, mut hasher) = (blake3::Hasher::new().finalize_xof(), blake3::Hasher::new());
    let mut block = vec![0; MIB];
    for _ in 0..mib {
        random.fill(&mut block);
        hasher.update(&block);
        out.write_all(&block).unwrap();
    }
    hasher.finalize().to_string()
}

fn content(node: &NodeProcess, words: &[&str]) -> Child {
    let mut command = Command::new(program());
    command.arg("--endpoint").arg(node.config.control_socket());
    command.arg("content").args(words);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap()
}

fn succeed(mut command: Child) {
    assert!(command.wait().unwrap().success());
}

fn blob_on(node: &NodeProcess, address: &str, mib: usize) -> PathBuf {
    let name = format!("content/{address}-{}.blob", mib * MIB);
    node.config.folder.join(name)
}

fn is_complete_on(node: &NodeProcess, address: &str, mib: usize) -> bool {
    blob_on(node, address, mib).exists()
}

fn add(cluster: &TestCluster, mib: usize) -> MeasuredFile {
    let mut adding = content(&cluster.nodes[0], &["add", "-"]);
    let address = generate(mib, adding.stdin.take().unwrap());
    succeed(adding);
    let nodes = 0..cluster.nodes.len();
    let (holders, others): (Vec<_>, _) = nodes.partition(|node| is_complete_on(&cluster.nodes[*node], &address, mib));
    assert_eq!(holders.len(), 2);
    MeasuredFile {
        address,
        mib,
        holders,
        others,
    }
}

/// Makes these nodes fetch the file at once, and returns the seconds until the last one has it durably.
///
/// A download runs ahead of its reader, and these readers take nothing: the figures are those between nodes.
async fn fetch(cluster: &TestCluster, file: &MeasuredFile, nodes: &[usize]) -> f64 {
    let nodes: Vec<&NodeProcess> = nodes.iter().map(|node| &cluster.nodes[*node]).collect();
    let clients: Vec<_> = nodes.iter().map(|node| node.client()).collect();
    let started = Instant::now();
    let opening = clients.iter().map(|client| client.download_file(&file.address, 0));
    let _readers = futures::future::try_join_all(opening).await.unwrap();
    until("the nodes have synced their copies", 4 * PATIENCE, async || {
        let is_complete = nodes.iter().all(|node| is_complete_on(node, &file.address, file.mib));
        is_complete.then_some(()).ok_or("one is incomplete".to_owned())
    })
    .await;
    started.elapsed().as_secs_f64()
}

/// Reads the file through a node with `content get`, which verifies it.
fn get(node: &NodeProcess, file: &MeasuredFile) {
    succeed(content(node, &["get", &file.address]));
}

fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

async fn start(mut cluster: TestCluster) -> TestCluster {
    cluster.start_all();
    cluster.settled().await;
    cluster
}

#[tokio::test]
#[ignore = "long: needs REVOADA_BIN"]
async fn eight_nodes_get_256_mib_for_little_more_than_one_copy() {
    let probe = [
        "unshare",
        "-n",
        "sh",
        "-c",
        "tc qdisc add dev lo root tbf rate 1mbit burst 4kb latency 1ms",
    ];
    if let Some(reason) = missing(&["ip", "tc", "unshare"], &probe) {
        return not_run("content on slow links", &reason);
    }
    let (mut copies, mut slowest) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let round = share_with_eight_nodes().await;
        copies.push(round.0);
        slowest.push(round.1);
    }
    let (copies, slowest) = (median(copies), median(slowest));
    println!("medians: {copies:.2} copies, {slowest:.2} times one copy");
    // If the nodes did not relay, the two holders would need four times as long.
    assert!(copies <= 1.3 && slowest <= 2.0);
}

/// Returns the copies that the holders sent, and the time of the slowest node divided by that of one copy on a link.
async fn share_with_eight_nodes() -> (f64, f64) {
    let hosts = Hosts::new(10);
    hosts.shape(200);
    let mut cluster = TestCluster::prepare_as_at("cluster-3m-nw", &hosts.addresses(), patient);
    hosts.house(&mut cluster);
    let cluster = start(cluster).await;
    let file = add(&cluster, size_mib(256));
    let sent_by = |node: &usize| kernel_number(cluster.nodes[*node].pid(), "net/dev", "e0:", 8);
    let sent_bytes = || file.holders.iter().map(sent_by).sum::<f64>();

    let before = sent_bytes();
    let seconds = fetch(&cluster, &file, &file.others).await;
    let size_bytes = (file.mib * MIB) as f64;
    let (copies, slowest) = (
        (sent_bytes() - before) / size_bytes,
        seconds / (8.0 * size_bytes / 200e6),
    );
    println!(
        "{} MiB to 8 nodes: both holders sent {copies:.2} copies; the slowest took {seconds:.1} s, {slowest:.2} times one copy",
        file.mib
    );
    get(&cluster.nodes[file.others[0]], &file);
    (copies, slowest)
}

/// Copies a file to a synced file over TLS on loopback, with a thread for each side, and returns the seconds.
fn copy_over_tls(original: &Path, folder: &Path, mib: usize) -> f64 {
    let shown = tls::self_signed(folder, vec!["localhost".to_owned()], 1).unwrap();
    let client = ClientTls {
        shown: None,
        trust: ServerTrust::Roots(shown.cert.clone()),
        rules: TlsRules::default(),
    };
    let server = ServerTls {
        shown,
        client_ca: None,
        revoked: None,
        rules: TlsRules::default(),
    };
    let client = ClientConnection::new(client.config(&[]).unwrap(), "localhost".try_into().unwrap()).unwrap();
    let server = ServerConnection::new(server.config(&[]).unwrap()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut receiver = StreamOwned::new(client, TcpStream::connect(listener.local_addr().unwrap()).unwrap());
    let mut sender = StreamOwned::new(server, listener.accept().unwrap().0);
    let pump = |from: &mut dyn io::Read, to: &mut dyn io::Write| {
        let mut block = vec![0; MIB / 4];
        for _ in 0..4 * mib {
            from.read_exact(&mut block).unwrap();
            to.write_all(&block).unwrap();
        }
        to.flush().unwrap();
    };
    let started = Instant::now();
    std::thread::scope(|scope| {
        scope.spawn(|| pump(&mut File::open(original).unwrap(), &mut sender));
        let mut copy = File::create(folder.join("copy")).unwrap();
        pump(&mut receiver, &mut copy);
        copy.sync_all().unwrap();
    });
    started.elapsed().as_secs_f64()
}

/// Both read the same file, from the page cache, and write a new one on the same disk. They take turns at being first.
#[tokio::test]
#[ignore = "long: needs REVOADA_BIN"]
async fn one_stream_is_at_least_half_as_fast_as_a_plain_tls_copy() {
    let mut ratios = Vec::new();
    for round in 0..2 * ROUNDS - 1 {
        let mut cluster = start(TestCluster::prepare_as("quorum-3m", 3, patient)).await;
        let file = add(&cluster, size_mib(512));
        // One holder remains, and so does the leader.
        let leader = cluster.leader().await;
        let spare = usize::from(file.holders[0] == leader);
        cluster.nodes[file.holders[spare]].kill();
        let original = blob_on(&cluster.nodes[file.holders[1 - spare]], &file.address, file.mib);
        let (mut plain, mut stream) = (0.0, 0.0);
        for turn in [round, round + 1] {
            io::copy(&mut File::open(&original).unwrap(), &mut io::sink()).unwrap();
            match turn % 2 {
                0 => plain = file.mib as f64 / copy_over_tls(&original, cluster.path(), file.mib),
                _ => stream = file.mib as f64 / fetch(&cluster, &file, &file.others).await,
            }
        }
        get(&cluster.nodes[file.others[0]], &file);
        println!("one stream: {stream:.0} MiB/s; a plain TLS copy: {plain:.0} MiB/s");
        ratios.push(stream / plain);
    }
    let ratio = median(ratios);
    println!("median: {ratio:.2} times as fast");
    assert!(ratio >= 0.5);
}

#[tokio::test]
#[ignore = "long: needs REVOADA_BIN"]
async fn ten_gib_pass_through_with_little_memory() {
    // Each node gets a copy, and they reserve 2 GiB for their logs.
    let needed_mib = 3 * size_mib(10 << 10) + (3 << 10);
    let disk = rustix::fs::statvfs(std::env::temp_dir()).unwrap();
    if disk.f_bavail * disk.f_frsize < (needed_mib * MIB) as u64 {
        let reason = format!("needs {needed_mib} MiB of free space in TMPDIR");
        return not_run("a file of 10 GiB", &reason);
    }
    let cluster = start(TestCluster::prepare_as("quorum-3m", 3, patient)).await;
    let pids: Vec<u32> = cluster.nodes.iter().map(NodeProcess::pid).collect();
    let megabytes = |label: &str| -> Vec<f64> { pids.iter().map(|pid| megabytes(*pid, label)).collect() };
    // The program's own pages do not count.
    let at_rest = megabytes("RssAnon:");
    let file = add(&cluster, size_mib(10 << 10));
    get(&cluster.nodes[file.others[0]], &file);
    let (peaks, mapped) = (megabytes("VmHWM:"), megabytes("RssFile:"));
    let growth = |node: usize| peaks[node] - mapped[node] - at_rest[node];
    let more: Vec<f64> = (0..cluster.nodes.len()).map(growth).collect();
    println!(
        "{} MiB through add and get: the nodes took {more:.0?} MB more than at rest",
        file.mib
    );
    assert!(more.iter().all(|more| *more <= 50.0));
}
