//! The ingress with real containers: the example of its page, and updates under load.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use serde_json::Value;

use super::JobsRig;
use super::containers::with_podman;
use super::rig::{declare_steady, printed, succeeds};
use crate::pages::{ShownCommand, shown_commands};
use crate::support::{Hosts, PATIENCE, missing, not_run, program, until};

const PAGE: &str = include_str!("../../../../../docs/ingress.md");

/// Gives the example of the page more routes, and a port on every node.
const LABELS: &str = r#"
name: shop
services:
  web:
    image: busybox:1.37
    command: sh -c 'echo hello > /tmp/index.html; exec httpd -f -p 8000 -h /tmp'
    x-ports: ["8000/https"]
    ports: ["9000:8000"]
    stop_grace_period: 1s
    restart: "no"
    deploy:
      replicas: 2
      labels:
        traefik.http.routers.open.rule: Host(`a.test`)
        traefik.http.routers.open.entrypoints: web
        traefik.http.routers.both.rule: Host(`b.test`) && !Method(`DELETE`)
        traefik.http.routers.admin.entrypoints: web
        traefik.http.routers.admin.rule: Host(`a.test`) && PathPrefix(`/admin`)
        traefik.http.routers.admin.middlewares: auth@file
"#;

fn lacks_tools() -> Option<String> {
    Hosts::missing().or_else(|| missing(&["podman", "runc", "busybox", "curl"], &["podman", "--version"]))
}

/// A machine with podman and the image of the page, on which `revoada up` runs.
struct TrialMachine {
    /// Its only node is never started. It lends its folder, its network and its podman.
    rig: JobsRig,
    _hosts: Hosts,
}

impl TrialMachine {
    fn new() -> Self {
        let hosts = Hosts::new(1);
        let mut rig = JobsRig::prepare_on(&hosts, "solo");
        with_podman(&mut rig);
        let machine = Self { rig, _hosts: hosts };
        succeeds(machine.run("mkdir home && podman import bb.tar docker.io/library/busybox:1.37"));
        machine
    }

    /// Runs a line of the shell.
    fn run(&self, line: &str) -> Output {
        let (node, folder) = (&self.rig.cluster.nodes[0], self.rig.cluster.path());
        let mut command = Command::new(&node.launcher[0]);
        command
            .args(&node.launcher[1..])
            .args(["sh", "-c", &format!("revoada() {{ \"$PROGRAM\" \"$@\"; }}\n{line}")]);
        command
            .envs(node.environment.clone())
            .env("PROGRAM", std::path::absolute(program()).unwrap());
        command
            .env("HOME", folder.join("home"))
            .env("REVOADA_DIR", folder.join("trial"));
        command
            .env("REVOADA_ENGINE", "podman")
            .env("no_proxy", "*")
            .env("NO_PROXY", "*");
        command.current_dir(folder).stdin(Stdio::null()).output().unwrap()
    }

    /// Waits until a line of the shell prints a text.
    async fn prints(&self, line: &str, text: &str) {
        until(&format!("{line} prints {text:?}"), 2 * PATIENCE, async || {
            let output = printed(&self.run(line));
            output.contains(text).then_some(()).ok_or(output)
        })
        .await;
    }
}

impl Drop for TrialMachine {
    fn drop(&mut self) {
        self.run("revoada down --purge");
    }
}

/// Types the commands of the page, and checks the output that it shows.
async fn type_ingress_page(machine: &TrialMachine) {
    for ShownCommand { command, output } in shown_commands(PAGE, "type_ingress_page") {
        // On a busy machine, the certificate may reach a node after the deploy has ended.
        let is_repeatable = command.starts_with("curl") || command.starts_with("revoada ingress c");
        let text = until(&command, 2 * PATIENCE, async || match machine.run(&command) {
            done if is_repeatable && !done.status.success() => Err(printed(&done)),
            done => Ok(succeeds(done)),
        })
        .await;
        for line in output {
            assert!(
                text.lines()
                    .any(|shown| shown.split_whitespace().eq(line.split_whitespace())),
                "{line}\n{text}"
            );
        }
    }
}

#[tokio::test]
async fn a_trial_cluster_serves_https_labels_and_ports_until_the_ingress_is_disabled() {
    if let Some(why) = lacks_tools() {
        return not_run("jobs::ingress", &why);
    }
    let machine = TrialMachine::new();
    type_ingress_page(&machine).await;

    machine.rig.file("compose.yaml", LABELS);
    let refuses = |line: &str, reason: &str| {
        let output = machine.run(line);
        let is_refused = output.status.code() == Some(2) && printed(&output).contains(reason);
        assert!(is_refused, "{line}: {}", printed(&output));
    };
    for line in ["revoada deploy", "revoada apply -f compose.yaml --dry-run"] {
        refuses(
            line,
            "router admin: the route would answer 503: the middleware auth@file",
        );
    }
    let office = "http: {middlewares: {auth: {ipAllowList: {sourceRange: [192.0.2.0/24]}}}}";
    machine.rig.file("dynamic.yml", office);
    succeeds(machine.run("revoada apply -f compose.yaml -f dynamic.yml --dry-run"));
    succeeds(machine.run("revoada apply -f compose.yaml -f dynamic.yml"));
    let get = |path: &str| format!("curl -sS -w 'status %{{http_code}}' -H 'Host: a.test' http://127.0.0.1:8080{path}");
    machine.prints(&get("/"), "hello\nstatus 200").await;
    let resolved = "--resolve b.test:8080:127.0.0.1 --resolve b.test:8443:127.0.0.1";
    let follow = format!("curl -sSL --cacert ca.pem {resolved} -w 'at %{{url_effective}}' http://b.test:8080/");
    machine.prints(&follow, "hello\nat https://b.test:8443/").await;
    succeeds(machine.run("revoada ingress enable --no-redirect-http --yes"));
    machine.prints(&follow, "hello\nat http://b.test:8080/").await;
    machine.prints(&get("/admin/users"), "status 403").await;
    refuses("revoada delete -f dynamic.yml", "routes of \"shop\" would answer 503");
    succeeds(machine.run("revoada delete -f dynamic.yml --close-routes"));
    machine.prints(&get("/admin/users"), "status 503").await;
    let applied = succeeds(machine.run("revoada apply -f compose.yaml"));
    assert!(applied.contains("router admin: the route answers 503"), "{applied}");
    machine.prints("curl -sS http://127.0.0.1:9000/", "hello").await;
    until("the requests are counted", PATIENCE, async || {
        let listed = machine.run("revoada ingress -o json");
        let status: Value = serde_json::from_slice(&listed.stdout).map_err(|_| printed(&listed))?;
        let mut routes = status["routes"].as_array().into_iter().flatten();
        let is_counted = routes.any(|route| route["url"] == "http://a.test:8080/admin" && route["errors"] != 0);
        is_counted.then_some(()).ok_or(status.to_string())
    })
    .await;

    let second = machine.run("revoada apply -f compose.yaml --project-name other");
    assert!(!second.status.success(), "{}", printed(&second));
    assert!(
        printed(&second).contains("9000/tcp is published by the job \"shop\""),
        "{}",
        printed(&second)
    );

    succeeds(machine.run("revoada ingress disable --yes"));
    machine
        .prints("curl -s http://127.0.0.1:8080/; echo exit $?", "exit 7")
        .await;
}

/// Every request takes half a second, and a replica dies at its signal. So a stop that comes too early fails requests.
///
/// The server's listen queue has nine places. With SYN cookies, its kernel would reset some POSTs of a burst by itself.
pub(super) fn slow_service(version: u32) -> String {
    let script = r#"printf '#!/bin/sh\nread -n 4 body; sleep 0.5; echo Content-Length: 4; echo; echo -n $$body'"#;
    format!(
        r#"
name: shop
services:
  web:
    image: localhost/bb:1
    command:
      - sh
      - -c
      - "mkdir /tmp/cgi-bin; {} > /tmp/cgi-bin/echo; chmod +x /tmp/cgi-bin/echo; sleep 2; exec httpd -f -p 8000 -h /tmp"
    environment: {{VERSION: '{version}'}}
    x-ports: ["shop.test:8000/http", "v{version}.test:8000/http"]
    x-revoada: {{image_volumes: discard}}
    sysctls: {{net.ipv4.tcp_syncookies: 0}}
    stop_signal: SIGKILL
    restart: always
    deploy: {{replicas: 2, update_config: {{monitor: 1s, order: {}}}}}
"#,
        script.replace('\\', "\\\\"),
        ["start-first", "stop-first"][version as usize % 2],
    )
}

/// Sends one POST. Returns true if the connection may be used again.
fn post(connection: &mut BufReader<TcpStream>) -> io::Result<bool> {
    let request = "POST /cgi-bin/echo HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 4\r\n\r\nping";
    connection.get_mut().write_all(request.as_bytes())?;
    let (mut head, mut body) = (String::new(), [0; 4]);
    while !head.ends_with("\r\n\r\n") && connection.read_line(&mut head)? > 0 {}
    if !head.starts_with("HTTP/1.1 200") || connection.read_exact(&mut body).is_err() || body != *b"ping" {
        return Err(io::Error::other(format!("the answer is {head:?}")));
    }
    Ok(!head.to_ascii_lowercase().contains("connection: close"))
}

/// Clients that send POSTs on connections which they keep open.
pub(super) struct PostingClients {
    should_stop: Arc<AtomicBool>,
    /// Each returns its number of successes, and its failures.
    threads: Vec<JoinHandle<(u64, Vec<String>)>>,
}

impl PostingClients {
    /// Starts them on the first host. They share themselves among the ingresses of `targets`.
    pub(super) fn start(hosts: &Hosts, count: usize, targets: &[usize]) -> Self {
        let should_stop = Arc::new(AtomicBool::new(false));
        let spawn = |target: &usize| {
            let network = hosts.network(0);
            let (address, should_stop) = (SocketAddr::new(Hosts::address(*target), 80), should_stop.clone());
            thread::spawn(move || {
                let _entered = network.enter().unwrap();
                let (mut successes, mut failures, mut open) = (0, Vec::new(), None);
                while !should_stop.load(Ordering::Relaxed) && failures.len() < 10 {
                    let connect = || {
                        let stream = TcpStream::connect(address)?;
                        stream
                            .set_read_timeout(Some(2 * PATIENCE))
                            .map(|()| BufReader::new(stream))
                    };
                    let connection = open.take().map_or_else(connect, Ok);
                    match connection.and_then(|mut connection| Ok(post(&mut connection)?.then_some(connection))) {
                        Ok(kept) => (successes, open) = (successes + 1, kept),
                        Err(error) => failures.push(format!("{address}: {error}")),
                    }
                }
                (successes, failures)
            })
        };
        let threads = targets.iter().cycle().take(count).map(spawn).collect();
        Self { should_stop, threads }
    }

    /// Stops them, and asserts that no request has failed.
    pub(super) fn finish(mut self, during: &str) {
        self.should_stop.store(true, Ordering::Relaxed);
        let results = self.threads.drain(..).map(|thread| thread.join().unwrap());
        let (successes, failures): (Vec<u64>, Vec<Vec<String>>) = results.unzip();
        eprintln!("{during}: {} requests", successes.iter().sum::<u64>());
        assert_eq!(failures.concat(), [""; 0], "{during}");
        assert!(!successes.contains(&0), "{during}: {successes:?}");
    }
}

impl Drop for PostingClients {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
    }
}

pub(super) async fn until_served(rig: &JobsRig) {
    until(
        "all nodes serve, and both replicas are ready",
        3 * PATIENCE,
        async || {
            let listed = rig.command(0, &["ingress", "-o", "json"]).output().unwrap();
            let status: Value = serde_json::from_slice(&listed.stdout).map_err(|_| printed(&listed))?;
            let serving = status["nodes"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(|node| node["serving"] == true);
            (serving.count() == 3 && status["routes"][0]["ready"] == 2)
                .then_some(())
                .ok_or(status.to_string())
        },
    )
    .await;
}

fn deploy(rig: &JobsRig, version: u32) {
    rig.file("compose.yaml", &slow_service(version));
    rig.revoada(0, &["deploy"]);
}

/// Starts three nodes whose ingresses serve the slow service.
async fn serving_cluster(hosts: &Hosts) -> JobsRig {
    let mut rig = JobsRig::prepare_on_as(hosts, "quorum-3m", declare_steady);
    with_podman(&mut rig);
    rig.start().await;
    rig.revoada(0, &["ingress", "enable", "--yes"]);
    deploy(&rig, 0);
    until_served(&rig).await;
    rig
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn twenty_deploys_fail_no_request() {
    if let Some(why) = lacks_tools() {
        return not_run("jobs::ingress", &why);
    }
    let hosts = Hosts::new(3);
    let rig = serving_cluster(&hosts).await;
    let clients = PostingClients::start(&hosts, 64, &[0, 1, 2]);
    (1..=20).for_each(|version| deploy(&rig, version));
    clients.finish("20 deploys");
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn upgrades_a_drain_and_a_lost_majority_fail_no_request() {
    if let Some(why) = lacks_tools() {
        return not_run("jobs::ingress", &why);
    }
    let hosts = Hosts::new(3);
    let mut rig = serving_cluster(&hosts).await;

    let clients = PostingClients::start(&hosts, 64, &[0, 1, 2]);
    for upgrade in 1..=3 {
        let next: PathBuf = rig.cluster.path().join(format!("revoada-{upgrade}"));
        fs::copy(program(), &next).unwrap();
        for node in 0..3 {
            rig.cluster.nodes[node].stop().await;
            rig.cluster.nodes[node].program = Some(next.display().to_string());
            rig.cluster.nodes[node].start();
            rig.all_are_ready().await;
            until_served(&rig).await;
        }
    }
    deploy(&rig, 1);
    clients.finish("three upgrades");

    let clients = PostingClients::start(&hosts, 64, &[0, 1, 2]);
    let busy = rig.runs(0, "shop", 2).await.remove(0);
    rig.revoada(0, &["drain", busy["NodeName"].as_str().unwrap()]);
    until_served(&rig).await;
    clients.finish("a drain");

    let clients = PostingClients::start(&hosts, 64, &[0, 1, 2]);
    rig.cluster.nodes[1].kill();
    rig.cluster.nodes[2].kill();
    until("the routes are listed without a leader", PATIENCE, async || {
        let listed = printed(&rig.command(0, &["ingress"]).output().unwrap());
        listed.contains("last known state").then_some(()).ok_or(listed)
    })
    .await;
    clients.finish("a lost majority");
}
