//! A real API server with a real etcd, which a test starts and may kill.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use revoada_bridges::kube::{KubeApiServerBackend, KubeConfig};
use revoada_core::resource::{Resource, ResourceFormat};
use revoada_store::{ApplyRequest, ApplyResult, StoreBackend, StoreError, WatchEvent, WatchStream};
use serde_json::Value;
use tempfile::TempDir;
use test_machines::{not_run, peer, until};
use tokio::sync::{Mutex, MutexGuard};

use crate::ports::reserved_port;

/// Time limit for anything that a test waits for.
pub const PATIENCE: Duration = Duration::from_secs(120);
/// Number of log lines of a process that a failed test prints.
const TAIL_LINES: usize = 15;

/// Lock for starting an API server, which needs a core for itself; and other tests measure.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// An API server and its etcd, in a folder of their own. Dropping it kills them.
pub struct Kubernetes {
    pub folder: TempDir,
    server: PathBuf,
    /// Program of its etcd, and the arguments.
    store: (PathBuf, Vec<String>),
    etcd_port: u16,
    port: u16,
    etcd: Option<Child>,
    process: Option<Child>,
    _alone: MutexGuard<'static, ()>,
}

impl Kubernetes {
    /// Starts both, and waits until they serve. Without the programs the test is reported as not run, which is a
    /// failure if `CI` is set.
    pub async fn start(test: &str) -> Option<Self> {
        let (Ok(server), Ok(etcd)) = (peer("kube-apiserver", "kubernetes"), peer("etcd", "etcd")) else {
            not_run(
                test,
                "it needs kube-apiserver and etcd: cargo xtask peers kubernetes etcd",
            );
            return None;
        };
        let alone = ONE_AT_A_TIME.lock().await;
        let folder = tempfile::Builder::new().prefix("rv-kube").tempdir().unwrap();
        let mut started = Self {
            server,
            store: (etcd, Vec::new()),
            etcd_port: reserved_port(),
            port: reserved_port(),
            etcd: None,
            process: None,
            folder,
            _alone: alone,
        };
        started.write_keys();
        started.tokens(&[
            ("secret-token", "admin", "system:masters"),
            ("viewers-token", "viewer", "people"),
        ]);
        let client = format!("http://127.0.0.1:{}", started.etcd_port);
        let peers = format!("http://127.0.0.1:{}", reserved_port());
        let words = [
            format!("--data-dir={}", started.path("etcd")),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peers}"),
            format!("--initial-advertise-peer-urls={peers}"),
            format!("--initial-cluster=default={peers}"),
            // The speed of the test machine's disk does not matter here.
            "--unsafe-no-fsync".to_owned(),
        ];
        started.store.1 = words.into();
        started.run_etcd();
        started.run();
        started.serving().await;
        Some(started)
    }

    /// Sets the users that the server accepts from its next start: token, name, group.
    pub fn tokens(&self, users: &[(&str, &str, &str)]) {
        let lines = users.iter().enumerate();
        let lines: String = lines
            .map(|(number, (token, name, group))| format!("{token},{name},{number},\"{group}\"\n"))
            .collect();
        fs::write(self.path("tokens.csv"), lines).unwrap();
    }

    /// Starts the API server, which must be down.
    pub fn run(&mut self) {
        let words = [
            format!("--etcd-servers=http://127.0.0.1:{}", self.etcd_port),
            format!("--secure-port={}", self.port),
            "--bind-address=127.0.0.1".to_owned(),
            "--advertise-address=127.0.0.1".to_owned(),
            format!("--cert-dir={}", self.path("certs")),
            format!("--tls-cert-file={}", self.path("server.crt")),
            format!("--tls-private-key-file={}", self.path("server.key")),
            "--service-account-issuer=https://kubernetes.default.svc".to_owned(),
            format!("--service-account-key-file={}", self.path("accounts.pub")),
            format!("--service-account-signing-key-file={}", self.path("accounts.key")),
            "--authorization-mode=RBAC".to_owned(),
            format!("--token-auth-file={}", self.path("tokens.csv")),
            "--service-cluster-ip-range=10.0.0.0/24".to_owned(),
            "--disable-admission-plugins=ServiceAccount".to_owned(),
            "--endpoint-reconciler-type=none".to_owned(),
        ];
        self.process = Some(self.spawn("kube-apiserver", &self.server, &words));
    }

    /// Starts its etcd, which must be down.
    pub fn run_etcd(&mut self) {
        self.etcd = Some(self.spawn("etcd", &self.store.0, &self.store.1));
    }

    /// Kills its etcd without a shutdown, like a power failure.
    pub fn kill_etcd(&mut self) {
        if let Some(mut process) = self.etcd.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// Stops both, copies etcd's data between two folders of these names, and starts both again.
    pub async fn with_files_of_etcd(&mut self, from: &str, to: &str) {
        self.kill();
        self.kill_etcd();
        let (from, to) = (self.path(from), self.path(to));
        drop(fs::remove_dir_all(&to));
        let copied = Command::new("cp").args(["-r", &from, &to]).status().unwrap();
        assert!(copied.success());
        self.run_etcd();
        self.run();
        self.serving().await;
    }

    /// Kills the API server without a shutdown, like a power failure.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// Waits until the server is ready, and has created its own objects.
    pub async fn serving(&mut self) {
        until("kube-apiserver is ready", PATIENCE, async || {
            if let Some(process) = &mut self.process {
                let ended = process.try_wait().unwrap();
                assert!(
                    ended.is_none(),
                    "kube-apiserver ended: {ended:?}\n{}",
                    self.tail("kube-apiserver")
                );
            }
            self.kubectl(&["get", "--raw", "/readyz"]).ok()
        })
        .await;
        until("there is a default namespace", PATIENCE, async || {
            self.kubectl(&["get", "--raw", "/api/v1/namespaces/default"]).ok()
        })
        .await;
    }

    pub fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    pub fn url(&self) -> String {
        format!("https://127.0.0.1:{}", self.port)
    }

    /// Returns the backend's configuration for the user with this token, which is written to a file.
    pub fn config(&self, token: &str) -> KubeConfig {
        let file = self.folder.path().join(format!("token-{token}"));
        fs::write(&file, token).unwrap();
        KubeConfig {
            endpoint: Some(self.url()),
            bearer_token_file: Some(file),
            ca: Some(self.path("server.crt").into()),
            patient: false,
            patience: PATIENCE,
            ..KubeConfig::default()
        }
    }

    /// Opens a backend with all permissions.
    pub async fn backend(&self) -> KubeApiServerBackend {
        KubeApiServerBackend::open(self.config("secret-token")).await.unwrap()
    }

    /// Runs `kubectl` as the administrator; returns its output, or its error output if it fails.
    pub fn kubectl(&self, words: &[&str]) -> Result<String, String> {
        self.kubectl_with(words, "")
    }

    /// Does the same with text on the standard input.
    pub fn kubectl_with(&self, words: &[&str], input: &str) -> Result<String, String> {
        let mut process = Command::new("kubectl")
            .args(["--server", &self.url(), "--token", "secret-token"])
            .args(["--certificate-authority", &self.path("server.crt")])
            .args(["--cache-dir", &self.path("kubectl"), "--kubeconfig", "/dev/null"])
            .args(words)
            .env("HOME", self.folder.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| format!("kubectl: {error}"))?;
        process.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = process.wait_with_output().unwrap();
        match output.status.success() {
            true => Ok(String::from_utf8(output.stdout).unwrap()),
            false => Err(String::from_utf8(output.stderr).unwrap()),
        }
    }

    /// Runs `etcdctl` for the server's etcd; returns its output.
    pub fn etcdctl(&self, words: &[&str], input: &str) -> String {
        let mut process = Command::new(peer("etcdctl", "etcd").unwrap())
            .args(["--endpoints", &format!("http://127.0.0.1:{}", self.etcd_port)])
            .args(words)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        process.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = process.wait_with_output().unwrap();
        assert!(output.status.success(), "etcdctl {words:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn write_keys(&self) {
        let made = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
        fs::write(self.path("server.crt"), made.cert.pem()).unwrap();
        fs::write(self.path("server.key"), made.signing_key.serialize_pem()).unwrap();
        let accounts = rcgen::KeyPair::generate().unwrap();
        fs::write(self.path("accounts.key"), accounts.serialize_pem()).unwrap();
        fs::write(self.path("accounts.pub"), accounts.public_key_pem()).unwrap();
    }

    fn spawn(&self, name: &str, program: &Path, words: &[String]) -> Child {
        let log = self.folder.path().join(format!("{name}.log"));
        let log = OpenOptions::new().create(true).append(true).open(log).unwrap();
        Command::new(program)
            .args(words)
            .env_clear()
            .env("HOME", self.folder.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap()
    }

    fn tail(&self, name: &str) -> String {
        let text = fs::read_to_string(self.folder.path().join(format!("{name}.log"))).unwrap_or_default();
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }
}

impl Drop for Kubernetes {
    fn drop(&mut self) {
        for mut process in [self.process.take(), self.etcd.take()].into_iter().flatten() {
            // The test is over, so errors do not matter any more.
            drop(process.kill());
            drop(process.wait());
        }
        if std::thread::panicking() {
            eprintln!("--- kube-apiserver\n{}", self.tail("kube-apiserver"));
        }
    }
}

pub fn yaml(document: &str) -> Resource {
    Resource::parse(Bytes::copy_from_slice(document.as_bytes()), ResourceFormat::Yaml).unwrap()
}

/// Returns a small ConfigMap with one value.
pub fn config(name: &str, value: &str) -> Resource {
    yaml(&format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}, namespace: default}}\ndata: {{value: \"{value}\"}}\n"
    ))
}

pub async fn apply(backend: &dyn StoreBackend, resource: Resource) -> Result<ApplyResult, StoreError> {
    let applied = backend.apply(ApplyRequest::one(resource)).await?;
    Ok(applied.into_iter().next().unwrap())
}

/// Waits for the next event of a watch.
pub async fn next(watch: &mut WatchStream) -> WatchEvent {
    let event = tokio::time::timeout(PATIENCE, watch.next()).await;
    event.expect("an event comes").expect("a watch goes on").unwrap()
}

/// Returns the value at a path of fields.
pub fn at<'a>(content: &'a Value, path: &str) -> &'a Value {
    static NULL: Value = Value::Null;
    content.pointer(path).unwrap_or(&NULL)
}
