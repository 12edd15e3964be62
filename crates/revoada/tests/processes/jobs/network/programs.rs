//! Real servers and both engines. The servers are the machine's programs, which the containers mount.

use std::fs::{self, File};
use std::process::{Child, Command};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::{SERVERS, STEADY_CLIENT, TestContainer, lacking, service};
use crate::jobs::JobsRig;
use crate::jobs::containers::with_podman;
use crate::jobs::rig::{declare_steady, printed, succeeds};
use crate::released::programs::newest_release;
use crate::support::{Hosts, PATIENCE, not_run, program, until};

/// The mounts with which a container of busybox runs the machine's programs.
fn machine_mounts() -> Vec<String> {
    let present = ["/usr", "/lib", "/lib64"]
        .into_iter()
        .filter(|path| fs::exists(path).unwrap());
    present.map(|path| format!("{path}:{path}:ro")).collect()
}

/// A Docker daemon with its default firewall, for the node on one host.
struct HostDocker(Child);

impl HostDocker {
    async fn start(rig: &mut JobsRig, hosts: &Hosts, host: usize) -> Self {
        let folder = rig.cluster.path().join("docker");
        fs::create_dir(&folder).unwrap();
        let (at, network) = (folder.display(), format!("--net=/run/netns/{}", hosts.name(host)));
        let socket = format!("unix://{at}/socket");
        let config = json!({
            "hosts": [socket],
            "data-root": folder.join("data"),
            "exec-root": folder.join("exec"),
            "pidfile": folder.join("pid"),
            "storage-driver": "vfs",
            "dns": [Hosts::address(host)],
        });
        fs::write(folder.join("daemon.json"), config.to_string()).unwrap();
        let script = format!("iptables -P FORWARD DROP && exec dockerd --config-file {at}/daemon.json");
        let mut daemon = Command::new("nsenter");
        daemon.args([&network, "sh", "-c", &script]);
        let docker = Self(
            daemon
                .stderr(File::create(folder.join("log")).unwrap())
                .spawn()
                .unwrap(),
        );
        until("Docker takes the image", 3 * PATIENCE, async || {
            let mut import = Command::new("docker");
            import.args(["--host", &socket, "import", "bb.tar", "localhost/bb:1"]);
            let output = import.current_dir(rig.cluster.path()).output().unwrap();
            let log = || fs::read_to_string(folder.join("log")).unwrap();
            output.status.success().then_some(()).ok_or_else(log)
        })
        .await;
        let node = &mut rig.cluster.nodes[host];
        node.environment.push(("DOCKER_HOST".to_owned(), socket));
        node.config.jobs.get_or_insert_default().engine = Some("docker".into());
        docker
    }
}

impl Drop for HostDocker {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        drop(self.0.wait());
    }
}

#[tokio::test]
#[ignore = "long: needs dockerd, nginx"]
async fn nginx_under_docker_finds_a_service_under_podman_also_where_udp_is_blocked() {
    if let Some(why) = lacking(&["dockerd", "iptables", "nginx"]) {
        return not_run("jobs::network::programs", &why);
    }
    let hosts = Hosts::new(3);
    // The daemon ends after the rig, which deletes its containers.
    let _docker;
    let mut rig = JobsRig::prepare_on_as(&hosts, "quorum-3m", declare_steady);
    with_podman(&mut rig);
    _docker = HostDocker::start(&mut rig, &hosts, 0).await;
    rig.start().await;
    let nginx = succeeds(Command::new("sh").args(["-c", "command -v nginx"]).output().unwrap());
    let volumes = [machine_mounts(), vec![format!("{}:/nginx:ro", nginx.trim())]].concat();
    let config = "user root; pid /tmp/pid; events {} http { access_log off; \
                  server { listen 80; resolver 127.0.0.11; set $$name db; location / { proxy_pass http://$$name; } } }";
    let script = format!(
        "echo root:x:0:0::/:/bin/sh >> /etc/passwd; echo root:x:0: >> /etc/group; mkdir -p /var/lib/nginx
         echo '{config}' > /tmp/nginx.conf; /nginx -e stderr -c /tmp/nginx.conf || exit\n{STEADY_CLIENT}"
    );
    let services = json!({
        "gate": service(0, &script, json!({"volumes": volumes, "ports": ["8080:80"]})),
        "db": service(1, SERVERS, json!({})),
    });
    rig.file(
        "compose.yaml",
        &json!({"name": "shop", "services": services}).to_string(),
    );
    rig.revoada(0, &["apply", "-f", "compose.yaml"]);
    let gate = TestContainer::find(&rig, 0, "gate").await;
    let db = TestContainer::find(&rig, 1, "db").await;
    db.serve_dns();
    let as_gate = format!("client={}", gate.address("rv0"));
    let all_work = async || {
        for host in ["gate".to_owned(), format!("{}:8080", Hosts::address(0))] {
            db.expect(&format!("timeout 5 wget -qO- http://{host}/cgi-bin/client"), &as_gate)
                .await;
        }
        gate.expect("timeout 5 nslookup -type=a by.udp db", "192.0.2.7").await;
        db.expect("ping -c 1 -W 2 gate", "1 packets received").await;
        gate.keeps_its_connection().await;
    };
    all_work().await;
    hosts.block("udp");
    all_work().await;
    until("the status names the blocked UDP", 3 * PATIENCE, async || {
        let status = printed(&rig.command(0, &["status"]).output().unwrap());
        status.contains("UDP").then_some(()).ok_or(status)
    })
    .await;
}

#[tokio::test]
#[ignore = "long: needs pg_ctlcluster"]
async fn a_postgresql_session_outlives_an_upgrade_of_both_nodes() {
    if let Some(why) = lacking(&["pg_ctlcluster", "setpriv"]) {
        return not_run("jobs::network::programs", &why);
    }
    let programs = fs::read_dir("/usr/lib/postgresql")
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path()
        .join("bin");
    let (hosts, bin) = (Hosts::new(3), programs.display());
    let mut rig = JobsRig::prepare_on_as(&hosts, "quorum-3m", declare_steady);
    with_podman(&mut rig);
    rig.start().await;
    let server = format!(
        "echo pg:x:70:70::/tmp:/bin/sh >> /etc/passwd; chmod 1777 /tmp
         exec /usr/bin/setpriv --reuid 70 --regid 70 --clear-groups sh -ec '{bin}/initdb --no-sync --locale=C -D /tmp/data
         echo host all all samenet trust >> /tmp/data/pg_hba.conf; exec {bin}/postgres -D /tmp/data -k /tmp -h 0.0.0.0'"
    );
    let client = format!(
        "until {bin}/pg_isready -h db -U pg; do sleep 1; done
         while sleep 0.1; do echo 'select pg_backend_pid(), inet_client_addr();'; done |
           {bin}/psql -At -v ON_ERROR_STOP=1 -h db -U pg postgres > /tmp/lines; exec sleep 600"
    );
    let services = json!({
        "app": service(0, &client, json!({"volumes": machine_mounts()})),
        "db": service(1, &server, json!({"volumes": machine_mounts()})),
    });
    rig.file(
        "compose.yaml",
        &json!({"name": "bank", "services": services}).to_string(),
    );
    rig.revoada(0, &["apply", "-f", "compose.yaml"]);
    let app = TestContainer::find(&rig, 0, "app").await;
    app.keeps_its_connection().await;
    let copy = rig.cluster.path().join("revoada-next");
    succeeds(Command::new("cp").arg(program()).arg(&copy).output().unwrap());
    for node in [1, 0] {
        rig.cluster.nodes[node].stop().await;
        rig.cluster.nodes[node].program = Some(copy.display().to_string());
        rig.cluster.nodes[node].start();
        rig.all_are_ready().await;
        app.keeps_its_connection().await;
    }
    let sessions = app.run("sort -u /tmp/lines");
    assert_eq!(sessions.split_once('|').unwrap().1, app.address("rv0"));
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn containers_of_the_newest_release_keep_running_and_reach_new_ones() {
    let test = "jobs::network::programs";
    if let Some(why) = lacking(&[]) {
        return not_run(test, &why);
    }
    let Some(released) = newest_release(test) else {
        return;
    };
    let hosts = Hosts::new(3);
    let mut rig = JobsRig::prepare_on_as(&hosts, "quorum-3m", declare_steady);
    with_podman(&mut rig);
    rig.run_release(&released);
    rig.start().await;
    let mut file = json!({"name": "shop", "services": {"db": service(1, SERVERS, json!({}))}});
    let apply_as_before = |rig: &JobsRig, file: &serde_json::Value| {
        rig.file("compose.yaml", &file.to_string());
        let (apply, mut command) = (
            rig.command(0, &["apply", "-f", "compose.yaml"]),
            Command::new(&released),
        );
        succeeds(
            command
                .args(apply.get_args())
                .current_dir(rig.cluster.path())
                .output()
                .unwrap(),
        );
    };
    apply_as_before(&rig, &file);
    let db = TestContainer::find(&rig, 1, "db").await;
    for node in 0..3 {
        rig.cluster.nodes[node].stop().await;
        rig.cluster.nodes[node].program = None;
        rig.cluster.nodes[node].start();
        rig.all_are_ready().await;
    }
    until("the upgrade is finished", PATIENCE, async || {
        let output = rig.command(0, &["upgrade", "finish", "--yes"]).output().unwrap();
        output.status.success().then_some(()).ok_or(printed(&output))
    })
    .await;
    assert_eq!(db.run("echo alive"), "alive");
    file["services"]["fresh"] = service(0, SERVERS, json!({}));
    apply_as_before(&rig, &file);
    let fresh = TestContainer::find(&rig, 0, "fresh").await;
    fresh
        .expect("timeout 5 wget -qO- http://db/cgi-bin/client", "client=")
        .await;
    let as_db = format!("client={}", db.address("rv0"));
    db.expect("timeout 5 wget -qO- http://fresh/cgi-bin/client", &as_db)
        .await;
    assert_eq!(TestContainer::find(&rig, 1, "db").await.pid, db.pid);
}
