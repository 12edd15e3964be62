//! Images for tests, and a client that pushes and pulls them.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response};
use revoada_content::ImageDigest;
use revoada_host::config::RegistryConfig;
use revoada_net::http_client;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::support::{PATIENCE, TestCluster, reserved_port, until};

const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

/// An image of one layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TestImage {
    pub manifest: Bytes,
    pub config: Bytes,
    pub layer: Bytes,
}

impl TestImage {
    /// Makes an image of one file, `/content`.
    pub fn of_file(content: &[u8]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("content"), content).unwrap();
        Self::of_folder(folder.path())
    }

    /// Makes an image of the files in a folder.
    pub fn of_folder(folder: &Path) -> Self {
        let mut tar = Command::new("tar");
        let output = tar
            .args(["-c", "--mtime=@0", "-C"])
            .arg(folder)
            .arg(".")
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let layer = Bytes::from(output.stdout);
        let architecture = if cfg!(target_arch = "aarch64") {
            "arm64"
        } else {
            "amd64"
        };
        let rootfs = json!({"type": "layers", "diff_ids": [ImageDigest::of(&layer)]});
        let config = json!({"architecture": architecture, "os": "linux", "config": {}, "rootfs": rootfs});
        let config = Bytes::from(config.to_string());
        let part = |kind: &str, bytes: &Bytes| {
            let media_type = format!("application/vnd.oci.image.{kind}");
            json!({"mediaType": media_type, "digest": ImageDigest::of(bytes), "size": bytes.len()})
        };
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_TYPE,
            "config": part("config.v1+json", &config),
            "layers": [part("layer.v1.tar", &layer)],
        });
        let manifest = Bytes::from(manifest.to_string());
        Self {
            manifest,
            config,
            layer,
        }
    }

    /// Returns the digest of its manifest.
    pub fn digest(&self) -> ImageDigest {
        ImageDigest::of(&self.manifest)
    }
}

/// A client of the registry on a port of loopback. It pushes with the cluster's own token, and pulls without a login.
#[derive(Clone)]
pub struct RegistryClient {
    pub port: u16,
    pub token: String,
}

impl RegistryClient {
    /// Gives each node a registry on a port of its own, from its next start on, and returns their clients.
    pub fn enable(cluster: &mut TestCluster) -> Vec<Self> {
        let mut clients = Vec::new();
        for node in &mut cluster.nodes {
            let port = reserved_port();
            node.config.registry = Some(RegistryConfig { enabled: true, port });
            let token = cluster.token.clone();
            clients.push(Self { port, token });
        }
        clients
    }

    /// Returns the registry's part of the name of an image.
    pub fn host(&self) -> String {
        format!("localhost:{}", self.port)
    }

    /// Waits until the registry reads the cluster's records.
    pub async fn ready(&self) {
        until("the registry serves", PATIENCE, async || {
            self.expect(200, "GET", "/v2/_catalog", Bytes::new()).await
        })
        .await;
    }

    /// Returns the header `Authorization` with its token.
    pub fn authorization(&self) -> String {
        format!("Basic {}", STANDARD.encode(format!("revoada:{}", self.token)))
    }

    /// Sends a request on a new connection, and returns an error unless the answer has this status.
    pub async fn expect(&self, status: u16, method: &str, path: &str, body: Bytes) -> Result<Response<Bytes>, String> {
        let mut request = Request::builder().method(method).uri(path).header("host", self.host());
        if !matches!(method, "GET" | "HEAD") || path.contains("/uploads/") {
            request = request.header("authorization", self.authorization());
        }
        let failed = |why: &dyn std::fmt::Debug| format!("{method} {path}: {:.500}", format!("{why:?}"));
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).await;
        let stream = stream.map_err(|error| failed(&error))?;
        let answer = http_client::exchange(stream, request.body(Full::new(body)).unwrap(), usize::MAX).await;
        match answer.map_err(|error| failed(&error))? {
            answer if answer.status() == status => Ok(answer),
            answer => Err(failed(&(answer.status(), answer.body()))),
        }
    }

    /// Pushes an image.
    pub async fn push(&self, repository: &str, tag: &str, image: &TestImage) -> Result<(), String> {
        for blob in [&image.config, &image.layer] {
            let path = format!("/v2/{repository}/blobs/uploads/?digest={}", ImageDigest::of(blob));
            self.expect(201, "POST", &path, blob.clone()).await?;
        }
        let path = format!("/v2/{repository}/manifests/{tag}");
        self.expect(201, "PUT", &path, image.manifest.clone()).await.map(drop)
    }

    /// Pulls an image of one layer, by its tag or its digest.
    pub async fn pull(&self, repository: &str, reference: &str) -> Result<TestImage, String> {
        let get = async |kind: &str, name: &str| {
            let path = format!("/v2/{repository}/{kind}/{name}");
            self.expect(200, "GET", &path, Bytes::new())
                .await
                .map(Response::into_body)
        };
        let manifest = get("manifests", reference).await?;
        let parts: Value = serde_json::from_slice(&manifest).unwrap();
        Ok(TestImage {
            config: get("blobs", parts["config"]["digest"].as_str().unwrap()).await?,
            layer: get("blobs", parts["layers"][0]["digest"].as_str().unwrap()).await?,
            manifest,
        })
    }
}
