//! The mirror between real peers: skopeo and containerd as its clients, and Docker's registry as its upstream.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use revoada::core::declaration::UpstreamRegistry;
use revoada_content::ImageDigest;
use revoada_host::engine_files::keep_for_containerd;
use serde_json::json;

use super::images::{RegistryClient, TestImage};
use super::registry::clients::{ImageTool, PrivateContainerd};
use super::unhurried;
use crate::support::{PATIENCE, TestCluster, free_address, missing, not_run, own_loopback, until};

const RIGHT: &str = "ana:right-password";
const WRONG: &str = "ana:wrong-password";
/// The first of them, as `htpasswd -B` writes it.
const HTPASSWD: &str = "ana:$2b$04$ebu0UexwN84EeNvIFMFpfe65PDHM7acyeNhqOy1g1j2CD2PskJfZi\n";

/// A process of Docker's registry. Dropping it ends it.
struct RealUpstream {
    address: SocketAddr,
    process: Child,
}

impl RealUpstream {
    async fn start(folder: &Path, address: SocketAddr, is_private: bool) -> Self {
        let folder = folder.join(address.port().to_string());
        fs::create_dir(&folder).unwrap();
        let storage = json!({"filesystem": {"rootdirectory": folder.join("data")}});
        let mut config = json!({"version": "0.1", "storage": storage, "http": {"addr": address}});
        if is_private {
            fs::write(folder.join("htpasswd"), HTPASSWD).unwrap();
            config["auth"] = json!({"htpasswd": {"realm": "test", "path": folder.join("htpasswd")}});
        }
        fs::write(folder.join("config.yml"), config.to_string()).unwrap();
        let mut command = Command::new("docker-registry");
        // It reads this variable of podman as a setting of its own.
        command.env_remove("REGISTRY_AUTH_FILE");
        command.arg("serve").arg(folder.join("config.yml"));
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let upstream = Self { address, process };
        until("upstream listens", PATIENCE, async || {
            TcpStream::connect(address).map_err(|error| error.to_string())
        })
        .await;
        upstream
    }
}

impl Drop for RealUpstream {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

/// skopeo, with its configuration in a folder.
struct MirrorUser(PathBuf);

impl MirrorUser {
    fn copy(&self, options: &[&str], from: &str, to: &str) -> Result<(), String> {
        let output = Command::new("skopeo")
            .arg("--registries-conf")
            .arg(self.0.join("registries.conf"))
            .args(["--insecure-policy", "copy", "--preserve-digests"])
            .args(options)
            .args([from, to])
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("HOME", &self.0)
            .env("REGISTRY_AUTH_FILE", self.0.join("auth.json"))
            .output()
            .unwrap();
        let error = || String::from_utf8_lossy(&output.stderr).into_owned();
        output.status.success().then_some(()).ok_or_else(error)
    }

    fn push(&self, upstream: &RealUpstream, image: &TestImage) {
        let folder = tempfile::tempdir_in(&self.0).unwrap();
        fs::write(folder.path().join("manifest.json"), &image.manifest).unwrap();
        for blob in [&image.config, &image.layer] {
            let name = ImageDigest::of(blob).to_string().replace("sha256:", "");
            fs::write(folder.path().join(name), blob).unwrap();
        }
        let from = format!("dir:{}", folder.path().display());
        let to = format!("docker://{}/team/app:1", upstream.address);
        let options = ["--dest-tls-verify=false", "--dest-creds", RIGHT];
        self.copy(&options, &from, &to).unwrap();
    }

    /// Pulls an image by upstream's name, with a node as its mirror and with credentials for that. Returns its digest.
    fn pull(&self, upstream: SocketAddr, node: &RegistryClient, login: Option<&str>) -> Result<ImageDigest, String> {
        let mirror = format!("{}/{}_{}", node.host(), upstream.ip(), upstream.port());
        // skopeo falls back to upstream, which fails for lack of TLS: only the mirror can serve the image.
        let registries = format!(
            "[[registry]]\nlocation = \"{upstream}\"\n[[registry.mirror]]\nlocation = \"{mirror}\"\ninsecure = true\n"
        );
        fs::write(self.0.join("registries.conf"), registries).unwrap();
        // The login to the cluster stays beside it.
        let mut auths = json!({node.host(): {"auth": STANDARD.encode(format!("revoada:{}", node.token))}});
        if let Some(login) = login {
            auths[&mirror] = json!({"auth": STANDARD.encode(login)});
        }
        fs::write(self.0.join("auth.json"), json!({"auths": auths}).to_string()).unwrap();
        let folder = tempfile::tempdir_in(&self.0).unwrap();
        let to = format!("dir:{}", folder.path().display());
        self.copy(&[], &format!("docker://{upstream}/team/app:1"), &to)?;
        Ok(ImageDigest::of(&fs::read(folder.path().join("manifest.json")).unwrap()))
    }
}

#[tokio::test]
#[ignore = "needs docker-registry, skopeo"]
async fn nodes_mirror_public_and_private_images_and_serve_them_while_upstream_is_down() {
    let [open, closed] = [(); 2].map(|()| free_address(own_loopback()).unwrap());
    let mut cluster = TestCluster::prepare_as("quorum-3m", 3, |draft| {
        unhurried(draft);
        draft.strategy.content.upstreams = vec![format!("http://{open}"), format!("http://{closed}")];
    });
    let nodes = RegistryClient::enable(&mut cluster);
    cluster.start_all();
    let folder = tempfile::tempdir().unwrap();
    let user = MirrorUser(folder.path().to_owned());
    fs::write(folder.path().join("registries.conf"), "").unwrap();
    let public = RealUpstream::start(folder.path(), open, false).await;
    let private = RealUpstream::start(folder.path(), closed, true).await;
    let [old, new, secret] = [1, 2, 3].map(|byte| TestImage::of_file(&vec![byte; 1 << 20]));
    user.push(&public, &old);
    user.push(&private, &secret);
    cluster.settled().await;
    for node in &nodes {
        node.ready().await;
    }

    assert_eq!(user.pull(open, &nodes[0], None), Ok(old.digest()));
    user.push(&public, &new);
    assert_eq!(user.pull(open, &nodes[1], None), Ok(new.digest()));
    assert_eq!(user.pull(closed, &nodes[0], Some(RIGHT)), Ok(secret.digest()));
    for (login, expected) in [(Some(WRONG), "does not accept these"), (None, "is private or does not")] {
        let error = user.pull(closed, &nodes[1], login).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }

    drop((public, private));
    for (upstream, login, image) in [(open, None, &new), (closed, Some(RIGHT), &secret)] {
        // A slow cluster may store a layer after its pull has ended.
        let pulled = until("the cluster serves its copy", PATIENCE, async || {
            user.pull(upstream, &nodes[2], login)
        });
        assert_eq!(pulled.await, image.digest());
    }
    for login in [Some(WRONG), None] {
        let error = user.pull(closed, &nodes[2], login).unwrap_err();
        assert!(
            error.contains("needs credentials that it has accepted before"),
            "{error}"
        );
    }
    let message = format!("serving the newest known {open}/team/app:1, which is {}", new.digest());
    assert!(cluster.nodes[2].log_text().contains(&message));
    for log in cluster.nodes.iter().map(|node| node.log_text()) {
        assert!(!log.contains("-password") && !log.contains(&STANDARD.encode(RIGHT)));
    }
}

#[tokio::test]
#[ignore = "needs docker-registry, skopeo, containerd, ctr"]
async fn the_files_for_containerd_lead_its_pulls_and_credentials_to_the_mirror() {
    if let Some(reason) = missing(&["containerd", "ctr"], &["unshare", "--mount", "true"]) {
        return not_run("containerd as a client of the mirror", &reason);
    }
    let address = free_address(own_loopback()).unwrap();
    let declared = format!("http://{address}");
    let mut cluster = TestCluster::prepare_as("solo", 1, |draft| {
        unhurried(draft);
        draft.strategy.content.upstreams = vec![declared.clone()];
    });
    let node = RegistryClient::enable(&mut cluster).remove(0);
    cluster.start_all();
    let folder = cluster.path();
    keep_for_containerd(folder, node.port, &[UpstreamRegistry::parse(&declared).unwrap()]).unwrap();
    let _containerd = PrivateContainerd::start(folder);
    let ctr = ImageTool::new("ctr", "--address FOLDER/containerd.sock", folder, &node);
    let upstream = RealUpstream::start(folder, address, true).await;
    let image = TestImage::of_file(b"secret");
    MirrorUser(folder.to_owned()).push(&upstream, &image);
    node.ready().await;
    until("containerd serves", PATIENCE, async || ctr.run("version")).await;

    let pull = |namespace: &str, login: &str| {
        let options = format!("--hosts-dir etc/containerd/certs.d --snapshotter native --user {login}");
        format!("-n {namespace} images pull {options} {address}/team/app:1")
    };
    ctr.run(&pull("before", RIGHT)).unwrap();
    drop(upstream);
    ctr.fails(&pull("after", WRONG), "401");
    until("the cluster serves its copy", PATIENCE, async || {
        ctr.run(&pull("after", RIGHT))
    })
    .await;
    assert!(
        ctr.run("-n after images list")
            .unwrap()
            .contains(&image.digest().to_string())
    );
}
