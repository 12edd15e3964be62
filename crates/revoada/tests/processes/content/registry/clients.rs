//! skopeo, podman and containerd against the registry, each with folders and settings of its own.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use bytes::Bytes;

use super::{noise, start};
use crate::content::images::{RegistryClient, TestImage};
use crate::support::{PATIENCE, missing, not_run, until};

/// A client program.
pub struct ImageTool {
    program: &'static str,
    /// Its first arguments.
    options: Vec<String>,
    folder: PathBuf,
}

impl ImageTool {
    pub fn new(program: &'static str, options: &str, folder: &Path, registry: &RegistryClient) -> Self {
        let settings = format!("[[registry]]\nlocation = \"{}\"\ninsecure = true\n", registry.host());
        fs::write(folder.join("registries.conf"), settings).unwrap();
        let engine = "[engine]\ncgroup_manager = \"cgroupfs\"\nevents_logger = \"none\"\nlock_type = \"file\"\n";
        fs::write(folder.join("containers.conf"), engine).unwrap();
        fs::write(folder.join("auth.json"), r#"{"auths": {}}"#).unwrap();
        let in_folder = |word: &str| word.replace("FOLDER", folder.to_str().unwrap());
        Self {
            program,
            options: options.split(' ').map(in_folder).collect(),
            folder: folder.to_owned(),
        }
    }

    /// Runs it with arguments that spaces separate. Returns its output, or its error.
    pub fn run(&self, arguments: &str) -> Result<String, String> {
        let output = Command::new("timeout")
            .args(["120", self.program])
            .args(&self.options)
            .args(arguments.split(' '))
            .current_dir(&self.folder)
            .env("HOME", &self.folder)
            .env("REGISTRY_AUTH_FILE", self.folder.join("auth.json"))
            .env("CONTAINERS_CONF", self.folder.join("containers.conf"))
            .env("CONTAINERS_REGISTRIES_CONF", self.folder.join("registries.conf"))
            .stdin(Stdio::null())
            .output()
            .unwrap();
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        }
    }

    #[track_caller]
    pub fn fails(&self, arguments: &str, reason: &str) {
        let error = self.run(arguments).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[tokio::test]
#[ignore = "needs REVOADA_BIN, skopeo"]
async fn skopeo_pushes_pulls_and_deletes() {
    if let Some(reason) = missing(&["skopeo"], &["skopeo", "--version"]) {
        return not_run("skopeo_pushes_pulls_and_deletes", &reason);
    }
    let (cluster, registries) = start("solo", 1).await;
    let (registry, host) = (&registries[0], registries[0].host());
    let options = "--insecure-policy --registries-conf FOLDER/registries.conf";
    let skopeo = ImageTool::new("skopeo", options, cluster.path(), registry);
    let image = TestImage::of_file(&noise(1 << 20));
    registry.push("base", "1", &image).await.unwrap();

    skopeo.run(&format!("copy docker://{host}/base:1 dir:pulled")).unwrap();
    assert_eq!(
        fs::read(cluster.path().join("pulled/manifest.json")).unwrap(),
        image.manifest
    );
    let push = format!("copy --preserve-digests dir:pulled docker://{host}/team/shop:1");
    skopeo.fails(&push, "revoada login");
    skopeo.fails(
        &format!("login -u revoada -p wrong {host}"),
        "invalid username/password",
    );
    skopeo
        .run(&format!("login -u revoada -p {} {host}", cluster.token))
        .unwrap();
    skopeo.run(&push).unwrap();
    assert!(registry.pull("team/shop", "1").await.unwrap() == image);

    let as_docker = format!("copy --format v2s2 dir:pulled docker://{host}/team/shop:docker");
    skopeo.run(&as_docker).unwrap();
    let stale = format!("inspect --raw --creds revoada:stale docker://{host}/team/shop:docker");
    assert!(
        skopeo
            .run(&stale)
            .unwrap()
            .contains("vnd.docker.distribution.manifest.v2")
    );

    skopeo.run(&format!("delete docker://{host}/team/shop:1")).unwrap();
    let tags = skopeo.run(&format!("list-tags docker://{host}/team/shop")).unwrap();
    assert_eq!(
        serde_json::from_str::<serde_json::Value>(&tags).unwrap()["Tags"].to_string(),
        r#"["docker"]"#
    );
}

#[tokio::test]
#[ignore = "needs REVOADA_BIN, podman"]
async fn podman_logs_in_pushes_and_pulls() {
    if let Some(reason) = missing(&["podman"], &["unshare", "--mount", "true"]) {
        return not_run("podman_logs_in_pushes_and_pulls", &reason);
    }
    let (cluster, registries) = start("solo", 1).await;
    let (registry, host) = (&registries[0], registries[0].host());
    let options = "--root FOLDER/root --runroot FOLDER/run --tmpdir FOLDER/tmp --storage-driver vfs --runtime runc";
    let podman = ImageTool::new("podman", options, cluster.path(), registry);
    registry
        .push("base", "1", &TestImage::of_file(&noise(1 << 20)))
        .await
        .unwrap();

    let id = podman.run(&format!("pull -q {host}/base:1")).unwrap();
    let push = format!("push {host}/base:1 {host}/shop:1");
    podman.fails(&push, "revoada login");
    podman.fails(&format!("login -u anyone -p wrong {host}"), "invalid username/password");
    podman
        .run(&format!("login -u anyone -p {} {host}", cluster.token))
        .unwrap();
    podman.run(&push).unwrap();
    podman.run("rmi --all").unwrap();
    assert_eq!(podman.run(&format!("pull -q {host}/shop:1")).unwrap(), id);
}

/// A containerd, which is killed when this is dropped.
pub struct PrivateContainerd(Child);

impl PrivateContainerd {
    pub fn start(folder: &Path) -> Self {
        let at = folder.display();
        let settings = format!(
            "version = 2\nroot = \"{at}/root\"\nstate = \"{at}/state\"\n\
             disabled_plugins = [\"io.containerd.grpc.v1.cri\", \"io.containerd.internal.v1.opt\"]\n\
             [grpc]\naddress = \"{at}/containerd.sock\"\n"
        );
        let file = folder.join("containerd.toml");
        fs::write(&file, settings).unwrap();
        let log = File::create(folder.join("containerd.log")).unwrap();
        Self(
            Command::new("containerd")
                .arg("--config")
                .arg(file)
                .stderr(log)
                .spawn()
                .unwrap(),
        )
    }
}

impl Drop for PrivateContainerd {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[tokio::test]
#[ignore = "needs REVOADA_BIN, containerd, ctr"]
async fn containerd_pulls_and_pushes() {
    if let Some(reason) = missing(&["containerd", "ctr"], &["unshare", "--mount", "true"]) {
        return not_run("containerd_pulls_and_pushes", &reason);
    }
    let (cluster, registries) = start("solo", 1).await;
    let (registry, host) = (&registries[0], registries[0].host());
    let _containerd = PrivateContainerd::start(cluster.path());
    let ctr = ImageTool::new("ctr", "--address FOLDER/containerd.sock", cluster.path(), registry);
    let image = TestImage::of_file(&noise(1 << 20));
    registry.push("base", "1", &image).await.unwrap();
    until("containerd serves", PATIENCE, async || ctr.run("version")).await;

    ctr.run(&format!("images pull --plain-http --snapshotter native {host}/base:1"))
        .unwrap();
    ctr.fails(&format!("images push --plain-http {host}/shop:1 {host}/base:1"), "401");
    let push = |name: &str| {
        format!(
            "images push --plain-http --user revoada:{} {host}/{name} {host}/base:1",
            cluster.token
        )
    };
    // The blobs are mounted. For the second tag only the manifest is sent, so no upload meets the challenge before it.
    for tag in ["1", "2"] {
        ctr.run(&push(&format!("shop:{tag}"))).unwrap();
        assert!(registry.pull("shop", tag).await.unwrap() == image);
    }
    // Without a source for a mount, they are uploaded.
    for repository in ["base", "shop"] {
        let layer = format!(
            "/v2/{repository}/blobs/{}",
            revoada_content::ImageDigest::of(&image.layer)
        );
        registry.expect(202, "DELETE", &layer, Bytes::new()).await.unwrap();
    }
    ctr.run(&push("cart:1")).unwrap();
    assert!(registry.pull("cart", &image.digest().to_string()).await.unwrap() == image);
}
