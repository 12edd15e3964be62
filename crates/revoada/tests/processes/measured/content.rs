//! The traffic, the speed and the memory of transfers between nodes. `REVOADA_CONTENT_MIB` replaces the size of each file.

use std::fs::{self, File};
use std::io;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use revoada_net::tls::{self, ClientTls, ServerTls, ServerTrust, TlsRules};
use rustls::{ClientConnection, ServerConnection, StreamOwned};

use crate::support::{Hosts, NodeProcess, PATIENCE, TestCluster, missing, not_run, patient, program, until};

const MIB: usize = 1 << 20;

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

fn is_complete_on(node: &NodeProcess, address: &str, mib: usize) -> bool {
    let name = format!("content/{address}-{}.blob", mib * MIB);
    node.config.folder.join(name).exists()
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

/// Reads the file on these nodes at once, and returns the seconds until the last one has it durably. `get` verifies it.
async fn get(cluster: &TestCluster, file: &MeasuredFile, nodes: &[usize]) -> f64 {
    let nodes: Vec<&NodeProcess> = nodes.iter().map(|node| &cluster.nodes[*node]).collect();
    let started = Instant::now();
    let getting: Vec<Child> = nodes
        .iter()
        .map(|node| content(node, &["get", &file.address]))
        .collect();
    getting.into_iter().for_each(succeed);
    until("the readers have synced their copies", PATIENCE, async || {
        let is_complete = nodes.iter().all(|node| is_complete_on(node, &file.address, file.mib));
        is_complete.then_some(()).ok_or("one is incomplete".to_owned())
    })
    .await;
    started.elapsed().as_secs_f64()
}

/// Returns a number of the line with this label in one of the kernel's files about a node's process.
fn kernel_number(node: &NodeProcess, file: &str, label: &str, column: usize) -> f64 {
    let text = fs::read_to_string(format!("/proc/{}/{file}", node.pid())).unwrap();
    let line = text.lines().find_map(|line| line.trim_start().strip_prefix(label));
    line.unwrap().split_whitespace().nth(column).unwrap().parse().unwrap()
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
    let hosts = Hosts::new(10);
    hosts.shape(200);
    let mut cluster = TestCluster::prepare_as_at("cluster-3m-nw", &hosts.addresses(), patient);
    hosts.house(&mut cluster);
    let cluster = start(cluster).await;
    let file = add(&cluster, size_mib(256));
    let sent_by = |node: &usize| kernel_number(&cluster.nodes[*node], "net/dev", "e0:", 8);
    let sent_bytes = || file.holders.iter().map(sent_by).sum::<f64>();

    let before = sent_bytes();
    let seconds = get(&cluster, &file, &file.others).await;
    let size_bytes = (file.mib * MIB) as f64;
    let (copies, slowest) = (
        (sent_bytes() - before) / size_bytes,
        seconds / (8.0 * size_bytes / 200e6),
    );
    println!(
        "{} MiB to 8 nodes: both holders sent {copies:.2} copies; the slowest took {seconds:.1} s, {slowest:.2} times one copy",
        file.mib
    );
    assert!(copies <= 1.3 && slowest <= 1.5);
}

/// Copies a file to a synced file over TLS on loopback, with a thread for each side, and returns the seconds.
fn copy_over_tls(folder: &Path, mib: usize) -> f64 {
    let mut original = File::create(folder.join("original")).unwrap();
    generate(mib, &mut original);
    original.sync_all().unwrap();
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
        scope.spawn(|| pump(&mut File::open(folder.join("original")).unwrap(), &mut sender));
        let mut copy = File::create(folder.join("copy")).unwrap();
        pump(&mut receiver, &mut copy);
        copy.sync_all().unwrap();
    });
    started.elapsed().as_secs_f64()
}

/// The stream ends at `content get`, so it includes one more socket and two more hashes than the plain copy.
#[tokio::test]
#[ignore = "long: needs REVOADA_BIN"]
async fn one_stream_is_nearly_as_fast_as_a_plain_tls_copy() {
    let mut cluster = start(TestCluster::prepare_as("quorum-3m", 3, patient)).await;
    let file = add(&cluster, size_mib(1024));
    let plain = file.mib as f64 / copy_over_tls(cluster.path(), file.mib);
    // One holder remains, and so does the leader.
    let leader = cluster.leader().await;
    let spare = file.holders.iter().find(|holder| **holder != leader).unwrap();
    cluster.nodes[*spare].kill();
    let stream = file.mib as f64 / get(&cluster, &file, &file.others).await;
    let ratio = stream / plain;
    println!("one stream: {stream:.0} MiB/s; a plain TLS copy: {plain:.0} MiB/s; {ratio:.2} times as fast");
    assert!(ratio >= 0.8);
}

#[tokio::test]
#[ignore = "long: needs REVOADA_BIN"]
async fn ten_gib_pass_through_with_little_memory() {
    let cluster = start(TestCluster::prepare_as("quorum-3m", 3, patient)).await;
    let megabytes = |label: &str| -> Vec<f64> {
        let of_node = |node| kernel_number(node, "status", label, 0) * 1024.0 / 1e6;
        cluster.nodes.iter().map(of_node).collect()
    };
    let at_rest = megabytes("VmRSS:");
    let file = add(&cluster, size_mib(10 << 10));
    get(&cluster, &file, &file.others).await;
    let peaks = megabytes("VmHWM:");
    let more: Vec<f64> = peaks.iter().zip(at_rest).map(|(peak, rest)| peak - rest).collect();
    println!(
        "{} MiB through add and get: the nodes took {more:.0?} MB more than at rest",
        file.mib
    );
    assert!(more.iter().all(|more| *more <= 50.0));
}
