//! Clusters that keep the units or the Pods of their machine, and the pages about them, command by command, on a machine that
//! each test boots for itself. The other pages are run by `cargo xtask docs`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use futures::StreamExt as _;
use revoada::core::declaration::{BackendConfig, BackendSpec, ContainerRuntime, FaceSpec};
use revoada::core::error::ErrorKind;
use revoada::core::resource::parse_documents;
use revoada::store::{KindFilter, WatchRequest};
use revoada::{Cluster, FabricFace, FabricStrategy, Solo};
use revoada_bridges::containers::SupervisedSystemdBackend;
use revoada_bridges::systemd::{SystemdBus, SystemdConfig, SystemdDbusBackend};
use serde_json::Value;

use crate::bridges::api_server::Kubernetes;
use crate::bridges::{SETTINGS, bridge_to, goes_through, put_kubeconfig, resources};
use crate::etcd::backup::RealEtcd;
use crate::pages::{ShownCommand, shown_commands};
use crate::support::{not_run, peer, program, until};

#[path = "../../../bridges/tests/containers/support.rs"]
#[allow(dead_code, reason = "the tests of the bridge need all of it")]
mod machine;

use machine::on_a_machine;

/// A Pod takes its time to come up, and more where other tests run besides.
const PATIENCE: Duration = Duration::from_secs(90);

/// A folder in which `revoada` is the program under test. What it started ends with it.
struct Shell {
    folder: PathBuf,
    path: String,
    variables: Vec<(&'static str, String)>,
}

impl Shell {
    fn new(folder: &Path) -> Self {
        let programs = folder.join("programs");
        fs::create_dir_all(&programs).unwrap();
        symlink(program(), programs.join("revoada")).unwrap();
        let path = std::env::var("PATH").unwrap();
        Self {
            folder: folder.to_owned(),
            path: format!("{}:{path}", programs.display()),
            variables: Vec::new(),
        }
    }

    fn put(&self, file: &str, text: &str) {
        fs::write(self.folder.join(file), text).unwrap();
    }

    fn output(&self, script: &str) -> Output {
        let mut command = Command::new("sh");
        command
            .args(["-c", script])
            .current_dir(&self.folder)
            .stdin(Stdio::null());
        command
            .env("PATH", &self.path)
            .env_remove("RUST_LOG")
            .env("XDG_CONFIG_HOME", self.folder.join("config"))
            .env_remove("REVOADA_ENDPOINT")
            .env_remove("REVOADA_CONTEXT")
            .env_remove("REVOADA_DIR");
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        command.output().unwrap()
    }

    /// Runs a script that must succeed, and returns its output.
    fn run(&self, script: &str) -> String {
        let output = self.output(script);
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = self.output("tail -n 15 .revoada/nodes/*/node.log");
            eprintln!("{}", String::from_utf8_lossy(&logs.stdout));
        }
        self.output("revoada down");
    }
}

/// Reads the name of the node that serves this machine from the lock file.
fn owner(shell: &Shell, backend: &str) -> String {
    shell.run(&format!("cut -d ' ' -f 1 /run/revoada/{backend}.lock"))
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn units_stay_when_the_node_that_serves_their_machine_is_killed() {
    on_a_machine(
        "machines::units_stay_when_the_node_that_serves_their_machine_is_killed",
        |world| async move {
            let shell = Shell::new(&world.folder);
            shell.run("revoada up --detach --api systemd --topology quorum-3m --nodes 3");
            shell.put(
                "hello.service",
                "[Service]\nExecStart=/bin/sleep 4000\n\n[Install]\nWantedBy=multi-user.target\n",
            );
            shell.run("revoada apply -f hello.service");
            let first = owner(&shell, "systemd-dbus");
            shell.run(&format!("revoada kill {first}"));
            // The next one takes over, and the command finds it by itself.
            let state = shell.run("revoada get Service hello -o json | jq -r .status.activeState");
            assert_eq!(state, "active");
            assert_ne!(owner(&shell, "systemd-dbus"), first);
            shell.run("revoada delete Service hello");
            let state = shell.output("systemctl is-active hello.service");
            assert_eq!(String::from_utf8_lossy(&state.stdout).trim(), "inactive");
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_pod_stays_when_the_node_that_serves_its_machine_is_killed_and_is_deleted_within_its_period() {
    on_a_machine(
        "machines::a_pod_stays_when_the_node_that_serves_its_machine_is_killed_and_is_deleted_within_its_period",
        |world| async move {
            world.import("podman", &[]).await;
            let shell = Shell::new(&world.folder);
            shell.run("revoada up --detach --api bare-metal-supervisor --topology quorum-3m --nodes 3");
            // It ignores the request to stop, so its whole grace period passes: the 30 s of Kubernetes.
            shell.put(
                "pod.yaml",
                "kind: Pod\nmetadata: {name: p}\nspec:\n  containers: [{name: a, image: 'localhost/bb:1', command: [sleep, '4000']}]\n",
            );
            shell.run("revoada apply -f pod.yaml");
            until("the Pod runs", PATIENCE, async || {
                let output = shell.output("revoada exec p -- true");
                output.status.success().then_some(()).ok_or(format!("{output:?}"))
            })
            .await;
            let first = owner(&shell, "supervised-systemd");
            shell.run(&format!("revoada kill {first}"));
            assert_eq!(shell.run("revoada exec p -- echo still here"), "still here");

            // A caller that disconnects ends the command.
            shell.run(
                "revoada exec p -- sh -c 'touch /tmp/up; exec sleep 4321' & \
                 until revoada exec p -- test -e /tmp/up; do sleep 0.1; done; kill $!",
            );
            until("the command has ended", PATIENCE, async || {
                let output = shell.output("grep -als 'sleep.[4]321' /proc/[0-9]*/cmdline");
                let left = String::from_utf8(output.stdout).unwrap();
                left.is_empty().then_some(()).ok_or(left)
            })
            .await;

            shell.run("revoada delete Pod p -n default");
            assert_eq!(shell.run("podman ps --all --quiet"), "");
        },
    );
}

/// A program with a cluster in itself applies something, sees it come up, takes it away, and has it back from a snapshot.
async fn a_program_has_it_run(face: FaceSpec, backend: BackendConfig, document: &str, is_up: impl Fn(&Value) -> bool) {
    let cluster = Cluster::builder()
        .strategy(FabricStrategy::prescribed_homelab().with_size(1))
        .face(FabricFace::new(face))
        .topology(Solo)
        .backend(BackendSpec::new(backend))
        .start()
        .await
        .unwrap();
    let resources = parse_documents(document.as_bytes(), None, "the test").unwrap();
    let applied = cluster.apply(resources).await.unwrap();
    let reference = &applied[0].reference;
    let all = WatchRequest::of(KindFilter::named(&*reference.kind));
    let mut watch = cluster.watch(all).await.unwrap();
    let comes_up = async {
        loop {
            let event = watch.next().await.unwrap().unwrap();
            let got = event.object().filter(|got| got.resource.reference == *reference);
            if got.is_some_and(|got| is_up(&got.resource.content["status"])) {
                return;
            }
        }
    };
    tokio::time::timeout(PATIENCE, comes_up).await.expect("it comes up");
    let listed = cluster.list(&reference.kind).await.unwrap();
    let is_listed = |got: &revoada::store::StoredResource| got.resource.reference == *reference;
    assert!(listed.items.iter().any(is_listed), "{listed:?}");
    let health = cluster.health().await.unwrap();
    assert!(health.healthy, "{health:?}");

    let mut snapshot = Vec::new();
    assert_eq!(cluster.snapshot(&mut snapshot).await.unwrap().entries, 1);
    cluster.delete(reference).await.unwrap();
    assert_eq!(cluster.get(reference).await.unwrap_err().kind(), ErrorKind::NotFound);
    cluster.restore(&mut &snapshot[..]).await.unwrap();
    cluster.get(reference).await.unwrap();
    cluster.delete(reference).await.unwrap();
    cluster.shutdown().await.unwrap();
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_program_serves_the_units_of_its_machine() {
    on_a_machine("machines::a_program_serves_the_units_of_its_machine", |_| async move {
        let backend = BackendConfig::SystemdDbus {
            user_units: None,
            auto_reload: true,
            address: None,
        };
        let unit = "apiVersion: systemd.revoada.dev/v1\nkind: Service\nmetadata: {name: web}\nspec: {active: true, Service: {ExecStart: /bin/sleep 4000}}\n";
        let face = FaceSpec::Systemd { user_units: false };
        a_program_has_it_run(face, backend, unit, |status| status["activeState"] == "active").await;
    });
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_program_serves_the_pods_of_its_machine() {
    on_a_machine(
        "machines::a_program_serves_the_pods_of_its_machine",
        |world| async move {
            world.import("podman", &[]).await;
            let backend = BackendConfig::SupervisedSystemd {
                hostname: None,
                runtime: None,
                user_units: None,
                address: None,
            };
            let pod = "kind: Pod\nmetadata: {name: p}\nspec:\n  terminationGracePeriodSeconds: 0\n  containers: [{name: a, image: 'localhost/bb:1', command: [sleep, '4000']}]\n";
            let face = FaceSpec::BareMetalSupervisor {
                runtime: ContainerRuntime::Podman,
            };
            a_program_has_it_run(face, backend, pod, machine::is_ready).await;
        },
    );
}

/// Types the commands of a page that name `test`, and repeats each one that shows output until it writes that.
async fn goes_as_shown(shell: &Shell, page: &str, test: &str) {
    for ShownCommand { command, output: shown } in shown_commands(page, test) {
        if shown.is_empty()
            || ["revoada up", "revoada apply", "revoada delete"]
                .iter()
                .any(|verb| command.starts_with(verb))
        {
            shell.run(&command);
            continue;
        }
        until(&command, PATIENCE, async || {
            let output = shell.output(&command);
            let message = String::from_utf8_lossy(&output.stdout);
            let message: Vec<&str> = message.lines().filter(|line| !line.is_empty()).collect();
            (message == shown).then_some(()).ok_or_else(|| format!("{output:?}"))
        })
        .await;
    }
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn the_first_five_minutes_with_units_go_as_the_page_says() {
    on_a_machine(
        "machines::the_first_five_minutes_with_units_go_as_the_page_says",
        |world| async move {
            let page = include_str!("../../../../docs/bridges/systemd.md");
            let shell = Shell::new(&world.folder);
            goes_as_shown(&shell, page, "the_first_five_minutes_with_units_go_as_the_page_says").await;
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn the_first_five_minutes_with_pods_go_as_the_page_says() {
    on_a_machine(
        "machines::the_first_five_minutes_with_pods_go_as_the_page_says",
        |world| async move {
            let page = include_str!("../../../../docs/bridges/containers.md");
            world.import("podman", &[]).await;
            let shell = Shell::new(&world.folder);
            // The page takes the image from a registry.
            shell.run("podman tag localhost/bb:1 docker.io/library/busybox:1");
            goes_as_shown(&shell, page, "the_first_five_minutes_with_pods_go_as_the_page_says").await;
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn one_snapshot_of_units_or_settings_goes_through_an_etcd_and_back() {
    on_a_machine(
        "machines::one_snapshot_of_units_or_settings_goes_through_an_etcd_and_back",
        |world| async move {
            let etcd = match RealEtcd::start() {
                Ok(etcd) => etcd,
                Err(missing) => return not_run("units through an etcd", &missing),
            };
            let etcd = bridge_to(&etcd).await;
            let config = SystemdConfig {
                patient: false,
                ..SystemdConfig::on(SystemdBus::System)
            };
            let systemd = SystemdDbusBackend::open(config).await.unwrap();
            let units = "apiVersion: systemd.revoada.dev/v1\nkind: Service\nmetadata: {name: hello}\n\
                         spec: {active: true, Service: {ExecStart: /bin/sleep 4000}}\n---\n\
                         apiVersion: systemd.revoada.dev/v1\nkind: Target\nmetadata: {name: all}\n\
                         spec:\n  unit: |\n    [Unit]\n    # Everything.\n    Wants=hello.service\n";
            goes_through(&[&systemd, &etcd], resources(units)).await;
            let containers = SupervisedSystemdBackend::open(world.config(ContainerRuntime::Podman));
            goes_through(&[&containers.await.unwrap(), &etcd], resources(SETTINGS)).await;
        },
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs REVOADA_PEERS"]
async fn the_first_five_minutes_with_a_kubernetes_go_as_the_page_says() {
    let Some(server) = Kubernetes::start("the first five minutes with a Kubernetes").await else {
        return;
    };
    let page = include_str!("../../../../docs/bridges/kubernetes.md");
    let folder = tempfile::Builder::new().prefix("rvp").tempdir().unwrap();
    let mut shell = Shell::new(folder.path());
    let kubectl = match peer("kubectl-1.36", "kubernetes-clients") {
        Ok(kubectl) => kubectl,
        Err(missing) => return not_run("the first five minutes with a Kubernetes", &missing),
    };
    symlink(kubectl, folder.path().join("programs/kubectl")).unwrap();
    // As somebody names it who has it at hand: the nodes run in other folders.
    put_kubeconfig(&server, folder.path());
    shell.variables.push(("KUBECONFIG", "kubeconfig".to_owned()));
    goes_as_shown(
        &shell,
        page,
        "the_first_five_minutes_with_a_kubernetes_go_as_the_page_says",
    )
    .await;
}
