//! The differences with Docker, whose own daemon holds the containers.

use std::process::{Child, Command, Stdio};

use revoada_bridges::containers::SupervisedSystemdBackend;
use revoada_core::declaration::ContainerRuntime;
use serde_json::Value;

use crate::life::serves_on_a_port_of_the_machine;
use crate::support::{Backend, World, container, is_ready, on_a_machine, sh};

struct Docker(Child);

impl Drop for Docker {
    fn drop(&mut self) {
        let _ = Command::new("kill").arg(self.0.id().to_string()).status();
        let _ = self.0.wait();
    }
}

impl Docker {
    fn start(world: &World) -> Self {
        let folder = world.folder.join("docker");
        std::fs::create_dir_all(&folder).unwrap();
        let at = |name: &str| folder.join(name).display().to_string();
        let log = std::fs::File::create(folder.join("log")).unwrap();
        let docker = Command::new("dockerd")
            .args([
                "--data-root",
                &at("root"),
                "--exec-root",
                &at("exec"),
                "--pidfile",
                &at("pid"),
            ])
            .args(["-H", &format!("unix://{}", at("socket"))])
            .args(["--storage-driver=overlay2", "--iptables=false"])
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn();
        let docker = Self(docker.unwrap());
        let listens = || std::os::unix::net::UnixStream::connect(folder.join("socket")).is_ok();
        if let Err(error) = test_machines::wait_until("docker listens", crate::support::PATIENCE, listens) {
            panic!("{error}: {}", std::fs::read_to_string(folder.join("log")).unwrap());
        }
        docker
    }
}

/// Opens the backend with a Docker that runs, and has the test image.
async fn open(world: &World) -> Backend {
    world.import("docker", &["-H", &socket(world)]).await;
    open_again(world).await
}

/// Opens the backend again, as a new process would.
async fn open_again(world: &World) -> Backend {
    let mut config = world.config(ContainerRuntime::Docker);
    config.engine.arguments = vec!["-H".into(), socket(world)];
    Backend(SupervisedSystemdBackend::open(config).await.unwrap())
}

fn socket(world: &World) -> String {
    format!("unix://{}", world.folder.join("docker/socket").display())
}

#[test]
#[ignore = "needs docker, dockerd, busybox, dbus-daemon"]
fn docker_runs_pods_too() {
    on_a_machine("docker::docker_runs_pods_too", |world| async move {
        let _docker = Docker::start(&world);
        let backend = open(&world).await;
        backend
            .apply("kind: Pod\nmetadata: {name: p}\nspec:\n  terminationGracePeriodSeconds: 1\n  initContainers: [{name: i, image: 'localhost/bb:1', command: ['true']}]\n  containers:\n  - {name: a, image: 'localhost/bb:1', command: [httpd, -f, -p, '80']}\n  - {name: b, image: 'localhost/bb:1', command: [sleep, '1000'], env: [{name: X, value: \"y z\"}], workingDir: /srv/app, securityContext: {runAsGroup: 7}}\n")
            .await;
        let before = backend.ready("p").await;
        assert_eq!(
            backend
                .exec(
                    "p",
                    "b",
                    &[
                        "sh",
                        "-c",
                        "echo $X $(id -g) $PWD; wget -q -O- http://127.0.0.1/ 2>&1; hostname"
                    ]
                )
                .await
                .0,
            "y z 7 /srv/app\nwget: server returned error: HTTP/1.1 404 Not Found\np"
        );

        drop(backend);
        let docker = format!("docker -H {}", socket(&world));
        sh(&format!("{docker} kill revoada_default_p_a")).await;
        let backend = open_again(&world).await;
        let is_again = |status: &Value| is_ready(status) && container(status, "a")["restartCount"] == 1;
        let after = backend.until("p", "running again", is_again).await;
        assert_eq!(
            container(&after, "b")["containerID"],
            container(&before, "b")["containerID"]
        );
        backend.delete("p").await;
        assert_eq!(
            sh(&format!("{docker} ps --all --quiet; ls /run/systemd/system")).await,
            ""
        );
    });
}

#[test]
#[ignore = "needs docker, dockerd, busybox, dbus-daemon"]
fn a_pod_of_docker_tells_its_secrets_on_a_port_of_the_machine() {
    on_a_machine(
        "docker::a_pod_of_docker_tells_its_secrets_on_a_port_of_the_machine",
        |world| async move {
            let _docker = Docker::start(&world);
            serves_on_a_port_of_the_machine(&open(&world).await).await;
        },
    );
}

#[test]
#[ignore = "needs docker, dockerd, busybox, dbus-daemon"]
fn an_image_that_docker_cannot_fetch_is_told_as_that() {
    on_a_machine(
        "docker::an_image_that_docker_cannot_fetch_is_told_as_that",
        |world| async move {
            let _docker = Docker::start(&world);
            let backend = open(&world).await;
            // Without a tag the image is always pulled, and Docker reports only the network error.
            let pods = [
                ("latest", "image: '127.0.0.1:1/none'", "ErrImagePull"),
                ("tagged", "image: '127.0.0.1:1/none:1'", "ErrImagePull"),
                (
                    "never",
                    "image: 'localhost/none:1', imagePullPolicy: Never",
                    "ErrImageNeverPull",
                ),
            ];
            for (name, image, reason) in pods {
                backend
                    .apply(&format!(
                        "kind: Pod\nmetadata: {{name: {name}}}\nspec:\n  containers: [{{name: a, {image}}}]\n"
                    ))
                    .await;
                let is_told = |status: &Value| container(status, "a")["state"]["waiting"]["reason"] == reason;
                let status = backend.until(name, reason, is_told).await;
                let why = container(&status, "a")["state"]["waiting"]["message"].to_string();
                assert!(why.contains("127.0.0.1:1") || why.contains("localhost/none:1"), "{why}");
            }
        },
    );
}
