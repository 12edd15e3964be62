//! The supervisor with real processes. The test program itself plays `revoada task ingress`.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use revoada_proxy::{Backend, HttpRoute, ListenAddress, PathMatch, PlainHttp, Replica, ReplicaAddress, RouteAction};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use super::*;

const PATIENCE: Duration = Duration::from_secs(120);
const FOLDER_VARIABLE: &str = "INGRESS_NETWORK_FOLDER";

#[test]
#[ignore = "on demand: the other tests start it as their ingress process"]
fn ingress_process() {
    if let Some(folder) = std::env::var_os(FOLDER_VARIABLE) {
        let _exit_code = revoada_proxy::process_main(folder.as_ref());
    }
}

/// Writes a program, whose stamp differs from that of any other.
fn program(folder: &Path, name: &str) -> PathBuf {
    let (path, tests) = (folder.join(name), std::env::current_exe().unwrap());
    let test = "--exact serving::tests::ingress_process --ignored";
    let script = format!(
        "#!/bin/sh\n{FOLDER_VARIABLE}=\"$6\" exec '{}' {test}\n",
        tests.display()
    );
    fs::write(&path, script).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    path
}

/// A node's process. Dropping it is that process's end.
struct TestNode {
    serving: IngressServing,
    supervisor: AbortOnDropHandle<!>,
}

impl TestNode {
    fn start(node_folder: PathBuf, program: PathBuf, shares_ports: bool) -> Self {
        let serving = IngressServing::new(ServingSettings {
            node_folder,
            program,
            shares_ports,
        });
        let state = serving.0.clone();
        let supervisor = AbortOnDropHandle::new(tokio::spawn(async move { Supervisor::new(&state).run().await }));
        Self { serving, supervisor }
    }

    async fn exit(self) {
        self.supervisor.abort();
        self.supervisor.await.unwrap_err();
    }

    async fn until(&self, is_met: impl Fn(&ServingStatus) -> bool) -> ServingStatus {
        let mut status = self.serving.status();
        let met = status.wait_for(|status| status.is_current && is_met(status));
        let met = tokio::time::timeout(PATIENCE, met)
            .await
            .map(|status| status.unwrap().clone());
        met.unwrap_or_else(|_| panic!("{:?}", *status.borrow()))
    }

    async fn disable(&self) {
        self.serving.set_table(None);
        self.until(|status| !status.is_running).await;
    }

    fn pids(&self) -> Vec<i32> {
        let note = |socket: PathBuf| fs::read_to_string(socket.with_extension("pid")).ok();
        let notes = self.serving.0.folder.control_sockets().into_iter().filter_map(note);
        notes
            .map(|note| note.split(' ').next().unwrap().parse().unwrap())
            .collect()
    }
}

/// Returns an address that no other test gets while the socket exists, and that a listener can still bind.
fn reserved_address() -> (SocketAddr, TcpSocket) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    (socket.local_addr().unwrap(), socket)
}

fn table(http: SocketAddr, replica: Option<(&str, SocketAddr)>) -> Option<ProxyTable> {
    let route = replica.map(|(id, address)| HttpRoute {
        id: "web".into(),
        host: None,
        path: PathMatch::Prefix("/".into()),
        priority: 0,
        matcher: None,
        rank: None,
        http: PlainHttp::Serve,
        https: false,
        action: RouteAction::Forward {
            middlewares: Vec::new(),
            backend: Backend {
                replicas: vec![Replica {
                    id: id.into(),
                    address: ReplicaAddress::Host(address),
                }],
                ..Backend::default()
            },
        },
    });
    Some(ProxyTable {
        http: Some(http),
        routes: route.into_iter().collect(),
        ..ProxyTable::default()
    })
}

/// Waits until a port refuses connections. The child of another test has its socket between fork and exec.
async fn until_closed(address: SocketAddr) {
    let is_closed = async || TcpStream::connect(address).await.is_err();
    test_machines::until("the port is closed", PATIENCE, is_closed).await;
}

/// Returns the status of a request.
async fn get(address: SocketAddr, path: &'static str) -> String {
    let (mut stream, mut response) = (TcpStream::connect(address).await.unwrap(), String::new());
    stream
        .write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())
        .await
        .unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    response[9..12].to_owned()
}

#[tokio::test]
async fn the_process_outlives_its_node_and_an_upgrade_lets_it_finish_its_requests() {
    let (folder, (http, _reserved)) = (tempfile::tempdir().unwrap(), reserved_address());
    let (data, first) = (folder.path().join("node"), program(folder.path(), "first"));
    let replica = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let node = TestNode::start(data.clone(), first.clone(), false);
    node.serving
        .set_table(table(http, Some(("old", replica.local_addr().unwrap()))));
    node.until(|status| status.health_address == Some(http)).await;
    let pids = node.pids();
    node.exit().await;
    let held = tokio::spawn(get(http, "/"));
    let (mut request, _) = replica.accept().await.unwrap();

    let node = TestNode::start(data.clone(), first, false);
    node.until(|status| status.is_running).await;
    assert_eq!(node.pids(), pids, "it is adopted");
    node.exit().await;

    let node = TestNode::start(data, program(folder.path(), "second"), false);
    node.serving.set_table(table(http, None));
    let status = node
        .until(|status| status.is_running && status.problems.is_empty())
        .await;
    assert_eq!(
        (node.pids().len(), status.replicas_in_use),
        (2, ["old".to_owned()].into())
    );
    assert_eq!(get(http, "/").await, "404");
    request.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
    assert_eq!(held.await.unwrap(), "204");
    node.until(|status| status.replicas_in_use.is_empty()).await;
    node.disable().await;
    assert!(node.pids().is_empty());
    until_closed(http).await;
    assert!(stored::load(&node.serving.0.folder).table.is_none());
}

#[tokio::test]
async fn a_taken_port_is_named_and_tried_again_and_a_crash_refuses_no_client() {
    let (folder, (http, _reserved)) = (tempfile::tempdir().unwrap(), reserved_address());
    let taken = TcpListener::bind(http).unwrap();
    let node = TestNode::start(folder.path().join("node"), program(folder.path(), "program"), false);
    node.serving.set_table(table(http, None));
    let status = node.until(|status| status.is_running).await;
    let sentence = format!("TCP port {} is taken by another program", http.port());
    assert_eq!(
        (status.health_address, &status.unbound[&ListenAddress::Tcp(http)]),
        (None, &sentence)
    );
    drop(taken);
    node.until(|status| status.health_address.is_some() && status.unbound.is_empty())
        .await;

    let challenges = [("token".to_owned(), "answer".to_owned())].into();
    let certificates = ProxyCertificates {
        challenges,
        ..ProxyCertificates::default()
    };
    node.serving.set_certificates(certificates).await.unwrap();
    let process = process::IngressProcess::find_all(&node.serving.0.folder).remove(0);
    kill_process(Pid::from_raw(node.pids()[0]).unwrap(), Signal::KILL).unwrap();
    assert!(process.ends_within(PATIENCE).await);
    assert_eq!(get(http, "/.well-known/acme-challenge/token").await, "200");
    node.exit().await;
    end_processes(&folder.path().join("node"), true).await;
    until_closed(http).await;
}

#[tokio::test]
async fn the_nodes_of_one_folder_share_a_port_with_each_other_and_with_no_other_cluster() {
    let (folder, (http, _reserved)) = (tempfile::tempdir().unwrap(), reserved_address());
    let (program, mut nodes) = (program(folder.path(), "program"), Vec::new());
    for (path, is_served) in [("one/a", true), ("one/b", true), ("two/a", false)] {
        let node = TestNode::start(folder.path().join(path), program.clone(), true);
        node.serving.set_table(table(http, None));
        node.until(|status| status.is_running && status.unbound.is_empty() == is_served)
            .await;
        nodes.push(node);
    }
    for node in nodes.iter().rev() {
        node.disable().await;
    }
}

#[tokio::test]
async fn a_program_that_cannot_start_is_reported() {
    let (folder, (http, _reserved)) = (tempfile::tempdir().unwrap(), reserved_address());
    let node = TestNode::start(folder.path().join("node"), "/bin/false".into(), false);
    node.serving.set_table(table(http, None));
    let status = node.until(|status| !status.problems.is_empty()).await;
    assert!(
        status.problems[0].starts_with("the ingress exits at its start; see "),
        "{status:?}"
    );
    assert_eq!(node.serving.applied().await, Err(NotServing));
}

#[test]
fn the_process_looks_for_the_sockets_that_the_agent_makes() {
    assert_eq!(revoada_proxy::LENDER_SOCKET, revoada_agent::INGRESS_LENDER_SOCKET);
    assert_eq!(revoada_proxy::RELAY_SOCKET, revoada_agent::INGRESS_RELAY_SOCKET);
}
