//! A machine for each test: a systemd of its own, in which the test runs again, with a podman that has one image.

use std::future::Future;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use revoada_bridges::containers::{SupervisedSystemdBackend, SupervisedSystemdConfig};
use revoada_core::declaration::ContainerRuntime;
use revoada_core::resource::{Resource, ResourceRef, parse_documents};
use revoada_store::{ApplyRequest, ReadOptions, StoreBackend as _};
use serde_json::Value;
use test_machines::{BareSystemd, output_of};

/// Variable that is set inside the machine: its folder.
const INSIDE: &str = "REVOADA_TEST_MACHINE";
/// The test image: busybox with all its commands.
pub const IMAGE: &str = "localhost/bb:1";
/// Time limit for anything that a test waits for; it only detects failures, and promises nothing.
pub const PATIENCE: Duration = Duration::from_secs(90);

/// Runs `test` in a machine of its own, as the test of that name.
pub fn on_a_machine<F: Future<Output = ()>>(name: &str, test: impl FnOnce(World) -> F) {
    if let Some(folder) = std::env::var_os(INSIDE) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let world = World { folder: folder.into() };
        return runtime.unwrap().block_on(test(world));
    }
    let machine = BareSystemd::boot_with_podman().unwrap();
    let mut again = machine.command(std::env::current_exe().unwrap()).unwrap();
    again.args(["--exact", name, "--include-ignored", "--nocapture"]);
    let told = output_of(again.env(INSIDE, machine.folder()).current_dir("/")).unwrap();
    println!("{told}");
    assert!(
        told.contains("1 passed"),
        "{name} is not the name of the test that calls this"
    );
}

/// Environment of a test in its machine.
pub struct World {
    pub folder: PathBuf,
}

impl World {
    /// Returns the configuration of the backend for this machine.
    pub fn config(&self, runtime: ContainerRuntime) -> SupervisedSystemdConfig {
        let path = std::env::var_os("PATH");
        let mut config = SupervisedSystemdConfig::system(runtime, "test-machine", path.as_deref());
        config.folders.state = self.folder.join("state");
        config.patient = false;
        config.patience = PATIENCE;
        config
    }

    /// Opens the backend with podman, which has the test image.
    pub async fn open(&self) -> Backend {
        self.import("podman", &[]).await;
        self.open_again().await
    }

    /// Opens the backend again, as a new process would.
    pub async fn open_again(&self) -> Backend {
        Backend(
            SupervisedSystemdBackend::open(self.config(ContainerRuntime::Podman))
                .await
                .unwrap(),
        )
    }

    /// Imports the test image into an engine's store.
    pub async fn import(&self, engine: &str, arguments: &[&str]) {
        let script = format!(
            "cd {folder} && mkdir -p bb/bin bb/tmp bb/etc && cp /bin/busybox bb/bin/ && \
             bb/bin/busybox --install bb/bin && \
             tar -C bb -cf bb.tar . && {engine} {} import bb.tar {IMAGE}",
            arguments.join(" "),
            folder = self.folder.display(),
        );
        sh(&script).await;
    }
}

/// Runs a script that has to succeed; returns its output. The backend keeps running meanwhile.
pub async fn sh(script: &str) -> String {
    let output = tokio::process::Command::new("sh")
        .args(["-c", script])
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// The backend, with shorthands for tests.
pub struct Backend(pub SupervisedSystemdBackend);

pub fn pod(name: &str) -> ResourceRef {
    ResourceRef {
        group: String::new(),
        kind: "Pod".into(),
        namespace: "default".into(),
        name: name.into(),
    }
}

/// Parses documents; resources without a namespace are in `default`.
pub fn resources(documents: &str) -> Vec<Resource> {
    let resources = parse_documents(documents.as_bytes(), None, "the test").unwrap();
    resources
        .into_iter()
        .map(|resource| resource.with_default_namespace("default").unwrap())
        .collect()
}

impl Backend {
    pub async fn apply(&self, documents: &str) {
        self.0.apply(ApplyRequest::many(resources(documents))).await.unwrap();
    }

    pub async fn status(&self, name: &str) -> Value {
        let got = self.0.get(&pod(name), ReadOptions::LINEARIZABLE).await.unwrap();
        got.resource.content["status"].clone()
    }

    /// Waits until `is_so` accepts the status of a Pod.
    pub async fn until(&self, name: &str, what: &str, is_so: impl Fn(&Value) -> bool) -> Value {
        let until = Instant::now() + PATIENCE;
        loop {
            let revision = self.0.mirror().revision();
            let status = self.status(name).await;
            if is_so(&status) {
                return status;
            }
            assert!(Instant::now() < until, "{name} does not become {what}: {status:#}");
            // Wakes on a change, and every second to check the time limit.
            let changed = self.0.mirror().until(|view| (view.revision() > revision).then_some(()));
            let _ = tokio::time::timeout(Duration::from_secs(1), changed).await;
        }
    }

    pub async fn ready(&self, name: &str) -> Value {
        self.until(name, "ready", is_ready).await
    }

    pub async fn delete(&self, name: &str) {
        self.0.delete(&pod(name), None).await.unwrap();
    }

    /// Returns the log of a Pod's only container; with `follow`, up to its end.
    pub async fn logs(&self, name: &str, follow: bool) -> String {
        use revoada_bridges::containers::attach::{LogOptions, StandardStreams};
        use tokio::io::AsyncReadExt as _;
        let options = LogOptions {
            follow,
            ..LogOptions::default()
        };
        let session = self
            .0
            .containers()
            .logs(&pod(name), None, options, StandardStreams::Piped)
            .await;
        let mut session = session.unwrap();
        let mut told = String::new();
        session.stdout().unwrap().read_to_string(&mut told).await.unwrap();
        assert_eq!(session.ended().await.unwrap(), 0);
        told
    }

    /// Runs a command in a container; returns its output and its exit code.
    pub async fn exec(&self, name: &str, container: &str, command: &[&str]) -> (String, i32) {
        use revoada_bridges::containers::attach::{ExecOptions, StandardStreams};
        use tokio::io::AsyncReadExt as _;
        let command: Vec<String> = command.iter().map(|word| (*word).to_owned()).collect();
        let options = ExecOptions {
            streams: StandardStreams::Piped,
            stdin: false,
            tty: false,
        };
        let session = self
            .0
            .containers()
            .exec(&pod(name), Some(container), &command, options)
            .await;
        let mut session = session.unwrap();
        let mut told = String::new();
        session.stdout().unwrap().read_to_string(&mut told).await.unwrap();
        (told.trim().to_owned(), session.ended().await.unwrap())
    }
}

pub fn is_ready(status: &Value) -> bool {
    let conditions = status["conditions"].as_array();
    conditions
        .into_iter()
        .flatten()
        .any(|one| one["type"] == "Ready" && one["status"] == "True")
}

/// Returns the status of one container.
pub fn container<'a>(status: &'a Value, name: &str) -> &'a Value {
    let containers = ["containerStatuses", "initContainerStatuses"]
        .into_iter()
        .filter_map(|kind| status[kind].as_array());
    let found = containers.flatten().find(|container| container["name"] == name);
    found.unwrap_or(&Value::Null)
}
