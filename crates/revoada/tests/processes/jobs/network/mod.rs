//! The network between containers, on hosts that each have an engine of their own.

mod holder;
mod machine;
mod programs;
mod services;

use std::fs;
use std::net::UdpSocket;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use test_machines::NetworkNamespace;

use super::JobsRig;
use super::containers::with_podman;
use super::rig::{declare_steady, printed};
use crate::support::{Hosts, PATIENCE, missing, not_run, until};

/// Returns the missing requirement for hosts with containers that have addresses.
fn lacking(more: &[&str]) -> Option<String> {
    let programs = [&["podman", "runc", "busybox", "nsenter"], more].concat();
    Hosts::missing().or_else(|| missing(&programs, &["test", "-c", "/dev/net/tun"]))
}

/// A running container, which a test enters without its node.
struct TestContainer {
    name: String,
    pid: String,
}

impl TestContainer {
    /// Waits until the container of a task runs on a node.
    async fn find(rig: &JobsRig, node: usize, task: &str) -> Self {
        let node = &rig.cluster.nodes[node];
        let engine = node.config.jobs.as_ref().and_then(|jobs| jobs.engine.clone()).unwrap();
        let script = r#"for id in $("$0" ps --quiet --filter "name=^/?$1-"); do "$0" inspect --format '{{.State.Pid}}' $id; done"#;
        let what = format!("{task} runs on {}", node.name());
        let pid = until(&what, 6 * PATIENCE, async || {
            let mut command = Command::new("sh");
            command.args(["-c", script]).arg(&engine).arg(task);
            let output = command.envs(node.environment.clone()).output().unwrap();
            let answer = String::from_utf8_lossy(&output.stdout);
            if answer.trim().parse::<u32>().is_ok_and(|pid| pid > 0) {
                return Ok(answer.trim().to_owned());
            }
            tokio::time::sleep(PATIENCE / 30).await;
            Err(format!("{}\n{}", printed(&output), node.log_text()))
        });
        Self {
            name: task.to_owned(),
            pid: pid.await,
        }
    }

    /// Runs a script in it, and returns both outputs.
    fn run(&self, script: &str) -> String {
        let mut command = Command::new("nsenter");
        command.args([
            "--target", &self.pid, "--mount", "--net", "--uts", "--pid", "--root", "--wd",
        ]);
        let output = command.args(["/bin/sh", "-c", script]).env("PATH", "/bin").output();
        printed(&output.unwrap()).trim().to_owned()
    }

    /// Runs a script until its output contains a text.
    async fn expect(&self, script: &str, text: &str) {
        until(
            &format!("`{script}` in {} prints {text:?}", self.name),
            3 * PATIENCE,
            async || {
                let output = self.run(script);
                if !output.contains(text) {
                    tokio::time::sleep(PATIENCE / 100).await;
                    return Err(output);
                }
                Ok(())
            },
        )
        .await;
    }

    /// Returns its address on an interface.
    fn address(&self, interface: &str) -> String {
        let listed = self.run(&format!("ip -o -4 addr show dev {interface}"));
        let address = listed.split_once("inet ").and_then(|(_, rest)| rest.split_once('/'));
        address
            .unwrap_or_else(|| panic!("{}: {listed}", self.name))
            .0
            .to_owned()
    }

    /// Answers every query on its UDP port 53. busybox has no server for UDP.
    fn serve_dns(&self) {
        serve_dns(NetworkNamespace::of_process(&self.pid), "0.0.0.0:53");
    }

    /// Asserts that it gets no page from a web server.
    fn cannot_fetch(&self, host: &str) {
        let output = self.run(&format!("timeout 2 wget -qO- http://{host}/cgi-bin/client"));
        assert!(!output.contains("client="), "{} reaches {host}: {output}", self.name);
    }

    /// Waits until its file `/tmp/lines` has grown, which its one connection to a server fills.
    async fn keeps_its_connection(&self) {
        let lines: u64 = self.run("cat /tmp/lines 2>/dev/null | wc -l").parse().unwrap();
        let has_grown = format!("test $(wc -l < /tmp/lines) -gt {} && echo grown", lines + 2);
        self.expect(&has_grown, "grown").await;
    }
}

/// Answers every query at an address of a network with 192.0.2.7, until none comes for a long time.
fn serve_dns(network: NetworkNamespace, address: &'static str) {
    std::thread::spawn(move || {
        let _entered = network.enter().unwrap();
        let (socket, mut query) = (UdpSocket::bind(address).unwrap(), [0; 512]);
        socket.set_read_timeout(Some(20 * PATIENCE)).unwrap();
        let (header, record) = (
            [0x81, 0x80, 0, 1, 0, 1],
            [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, 192, 0, 2, 7],
        );
        while let Ok((length, client)) = socket.recv_from(&mut query) {
            drop(socket.send_to(&[&query[..2], &header, &query[8..length], &record].concat(), client));
        }
    });
}

/// Kills the switch of a node, which is the process with the node's UDP port.
fn kill_switch(rig: &JobsRig, node: usize) {
    let node = &rig.cluster.nodes[node];
    let sockets = fs::read_to_string(format!("/proc/{}/net/udp", node.pid())).unwrap();
    let inodes = sockets
        .lines()
        .skip(1)
        .filter_map(|line| line.split_whitespace().nth(9));
    let links: Vec<String> = inodes.map(|inode| format!("socket:[{inode}]")).collect();
    let mut killed = 0;
    for process in fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path()) {
        let line = fs::read_to_string(process.join("cmdline")).unwrap_or_default();
        let mut files = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
        let has_port =
            |file: fs::DirEntry| fs::read_link(file.path()).is_ok_and(|to| links.contains(&to.display().to_string()));
        if line.contains("\0task\0switch\0") && files.any(has_port) {
            let pid = process.file_name().unwrap().to_str().unwrap().parse().unwrap();
            kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
            killed += 1;
        }
    }
    assert!(killed > 0, "{} has no switch", node.name());
}

/// A web server that prints its client's address, and an echo on TCP port 7.
const SERVERS: &str = r#"mkdir -p /tmp/cgi-bin; printf '#!/bin/sh\necho\necho client=$$REMOTE_ADDR\n' > /tmp/cgi-bin/client
chmod +x /tmp/cgi-bin/client; httpd -p 0.0.0.0:80 -h /tmp; httpd -p 0.0.0.0:81 -h /tmp
exec nc -ll -p 7 -e cat"#;

/// Opens one connection to the echo of `db`, and never another.
const STEADY_CLIENT: &str = "until echo up | nc -w 1 db 7 | grep -q up; do sleep 0.2; done
while sleep 0.1; do echo line; done | nc db 7 > /tmp/lines; exec sleep 600";

/// Returns a service of a Compose file that runs a script on a node, with further keys.
fn service(node: usize, script: &str, mut more: Value) -> Value {
    let constraint = format!("node.hostname == node-{}", node + 1);
    more["image"] = "localhost/bb:1".into();
    more["command"] = json!(["sh", "-c", script]);
    more["stop_signal"] = "SIGKILL".into();
    more["deploy"] = json!({"placement": {"constraints": [constraint]}});
    more
}

#[tokio::test]
async fn containers_reach_exactly_those_of_their_networks_also_while_nodes_are_down() {
    if let Some(why) = lacking(&[]) {
        return not_run("jobs::network", &why);
    }
    let hosts = Hosts::new(3);
    let mut rig = JobsRig::prepare_on_as(&hosts, "quorum-3m", declare_steady);
    with_podman(&mut rig);
    // The other mounts stay shared, so that the test's podman sees the namespaces of the containers.
    let hide_tun = r#"mount --make-rprivate /dev && mount --bind /dev/null /dev/net/tun && exec "$@""#;
    let without_tun = [
        "unshare",
        "--mount",
        "--propagation=unchanged",
        "sh",
        "-c",
        hide_tun,
        "sh",
    ];
    rig.cluster.nodes[2].launcher.extend(without_tun.map(str::to_owned));
    rig.start().await;
    let file = json!({
        "name": "shop",
        "services": {
            "web": service(0, STEADY_CLIENT, json!({"networks": ["back", "front"]})),
            "db": service(1, SERVERS, json!({"networks": {"back": {"aliases": ["sql"]}}})),
            "outer": service(1, SERVERS, json!({"networks": ["front"], "ports": ["8081:81"]})),
            "apart": service(1, "exec sleep 600", json!({})),
            "plain": service(2, SERVERS, json!({"networks": ["back"]})),
        },
        "networks": {"back": {"internal": true}, "front": {}},
    });
    rig.file("compose.yaml", &file.to_string());
    rig.revoada(0, &["apply", "-f", "compose.yaml"]);
    let web = TestContainer::find(&rig, 0, "web").await;
    let db = TestContainer::find(&rig, 1, "db").await;
    let outer = TestContainer::find(&rig, 1, "outer").await;
    let apart = TestContainer::find(&rig, 1, "apart").await;
    let plain = TestContainer::find(&rig, 2, "plain").await;

    db.serve_dns();
    let (as_web, of_db) = (format!("client={}", web.address("rv0")), db.address("rv0"));
    let reaches_db = async || {
        for name in ["db", "sql", "tasks.db", "db.default.svc.cluster.local"] {
            web.expect(&format!("timeout 5 wget -qO- http://{name}/cgi-bin/client"), &as_web)
                .await;
        }
        web.expect("timeout 5 nslookup -type=a by.udp db", "192.0.2.7").await;
        web.expect("ping -c 1 -W 2 db", "1 packets received").await;
        web.keeps_its_connection().await;
    };
    reaches_db().await;
    web.expect("nslookup -type=a tasks.db 127.0.0.11", &of_db).await;
    assert_eq!(db.run("hostname -i"), of_db);

    // The machine without TUN devices is reached through the proxy, in both directions.
    assert!(!plain.run("ip link").contains("rv0"));
    web.expect("timeout 5 wget -qO- http://plain/cgi-bin/client", "client=")
        .await;
    plain
        .expect("timeout 5 wget -qO- http://db/cgi-bin/client", "client=")
        .await;

    let on_bridge = outer.address("eth0");
    web.expect("timeout 5 wget -qO- http://outer/cgi-bin/client", &as_web)
        .await;
    apart
        .expect(
            &format!("timeout 5 wget -qO- http://{on_bridge}:81/cgi-bin/client"),
            "client=",
        )
        .await;
    for host in [&on_bridge, &outer.address("rv0"), &of_db] {
        apart.cannot_fetch(host);
    }
    outer.cannot_fetch(&of_db);
    let published = format!("{}:8081", Hosts::address(1));
    web.expect(
        &format!("timeout 5 wget -qO- http://{published}/cgi-bin/client"),
        "client=",
    )
    .await;
    db.cannot_fetch(&published);
    plain.cannot_fetch(&published);

    kill_switch(&rig, 1);
    web.keeps_its_connection().await;
    rig.cluster.nodes[1].kill();
    web.keeps_its_connection().await;
    rig.cluster.nodes[1].start();
    reaches_db().await;

    // The nodes of both containers are alone now: one has restarted, and each has lost its links to the others.
    hosts.block("tcp");
    rig.cluster.nodes[0].kill();
    rig.cluster.nodes[0].start();
    reaches_db().await;
    kill_switch(&rig, 0);
    reaches_db().await;
}
