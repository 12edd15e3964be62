//! The registry of real nodes, with OCI's conformance suite and the clients that people use.

pub mod clients;

use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use futures::future::join_all;
use http_body_util::BodyExt as _;
use hyper::Request;
use revoada_content::ImageDigest;
use revoada_net::http_client;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::images::{RegistryClient, TestImage};
use crate::support::{OwnDisk, PATIENCE, TestCluster, not_run, patient, peer, program, until};

/// Starts a cluster in which each node has a registry of its own.
async fn start(topology: &str, count: usize) -> (TestCluster, Vec<RegistryClient>) {
    let mut cluster = TestCluster::prepare_as(topology, count, |draft| {
        patient(draft);
        draft.strategy.standbys = 0;
    });
    let registries = RegistryClient::enable(&mut cluster);
    cluster.start_all();
    cluster.settled().await;
    join_all(registries.iter().map(RegistryClient::ready)).await;
    (cluster, registries)
}

/// Returns bytes that no client can compress.
fn noise(size_bytes: usize) -> Vec<u8> {
    let mut bytes = vec![0; size_bytes];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}

#[tokio::test]
async fn another_account_of_the_machine_pulls_only_with_a_login() {
    if !rustix::process::geteuid().is_root() {
        return crate::support::left_out("content::registry::another_account", "it needs root");
    }
    let (_cluster, registries) = start("solo", 1).await;
    let (registry, image) = (&registries[0], TestImage::of_file(b"shop"));
    until("the image is pushed", PATIENCE, async || {
        registry.push("shop", "1", &image).await
    })
    .await;
    let as_nobody = |options: &[&str]| {
        let mut curl = Command::new("setpriv");
        curl.args("--reuid 65534 --regid 65534 --clear-groups curl -q -s --noproxy *".split(' '));
        let url = format!("http://127.0.0.1:{}/v2/shop/manifests/1", registry.port);
        String::from_utf8(curl.args(options).arg(url).output().unwrap().stdout).unwrap()
    };
    let refusal = as_nobody(&[]);
    assert!(refusal.contains("only root and the node's user"), "{refusal}");
    let manifest = as_nobody(&["-H", &format!("authorization: {}", registry.authorization())]);
    assert_eq!(manifest.as_bytes(), &image.manifest[..]);
}

#[test]
fn install_registers_the_registry_with_podman_and_containerd() {
    let root = tempfile::tempdir().unwrap();
    let mut install = Command::new(program());
    install.args(["install", "--registry-only", "--root"]).arg(root.path());
    let output = install.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    for (file, setting) in [
        (
            "containers/registries.conf.d/revoada-5555.conf",
            "location = \"localhost:5555\"\ninsecure = true",
        ),
        (
            "containerd/certs.d/localhost:5555/hosts.toml",
            "server = \"http://localhost:5555\"",
        ),
    ] {
        let text = std::fs::read_to_string(root.path().join("etc").join(file)).unwrap();
        assert!(text.contains(setting), "{text}");
    }

    let config = "{name: a, folder: a, cluster_file: a, listen: '127.0.0.1:1', registry: {enabled: false}}";
    std::fs::create_dir(root.path().join("etc/revoada")).unwrap();
    std::fs::write(root.path().join("etc/revoada/node.yaml"), config).unwrap();
    assert!(install.output().unwrap().status.success());
    assert!(
        !root
            .path()
            .join("etc/containers/registries.conf.d/revoada-5555.conf")
            .exists()
    );
}

#[tokio::test]
#[ignore = "needs REVOADA_BIN, REVOADA_PEERS"]
async fn all_that_is_served_passes_ocis_conformance_suite() {
    let suite = match peer("oci-conformance", "oci-conformance") {
        Ok(suite) => suite,
        Err(reason) => return not_run("all_that_is_served_passes_ocis_conformance_suite", &reason),
    };
    let (cluster, registries) = start("solo", 1).await;
    let output = Command::new(suite)
        .current_dir(cluster.path())
        .env("OCI_REGISTRY", registries[0].host())
        .env("OCI_PASSWORD", &cluster.token)
        .envs([
            ("OCI_VERSION", "1.1"),
            ("OCI_TLS", "disabled"),
            ("OCI_USERNAME", "revoada"),
        ])
        // Optional in the suite, and served.
        .env("OCI_API_BLOBS_UPLOAD_CANCEL", "true")
        .env("OCI_API_BLOBS_DIGEST_HEADER", "true")
        .env("OCI_API_MANIFESTS_DIGEST_HEADER", "true")
        // Not served.
        .env("OCI_DATA_SHA512", "false")
        .env("OCI_API_BLOBS_MOUNT_ANONYMOUS", "false")
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    let (_, summary) = report.split_once("OCI Conformance Result: ").expect(&report);
    assert!(summary.starts_with("Pass") && output.status.success(), "{report}");
    println!("{summary}");
    let (counts, features) = summary.split_once("API conformance:").unwrap();
    let counts = counts.lines().filter_map(|line| line.split_once(": "));
    let counts: Vec<_> = counts
        .map(|(result, count)| format!("{} {}", result.trim_matches([' ', '.']), count.trim()))
        .collect();
    assert_eq!(
        counts.join(", "),
        "Disabled 1, Skip 0, Pass 724, FAIL 0, Error 0, Total 725",
        "the counts depend on the options above and on the version in peers/oci-conformance/go.mod"
    );
    let features = features.lines().filter_map(|line| line.split_once(": "));
    let left_out = features.filter(|(_, result)| result.trim() != "Pass");
    let left_out: Vec<_> = left_out.map(|(name, _)| name.trim_matches([' ', '.'])).collect();
    let not_served = [
        "Blob anonymous mount",
        "Manifest put with tag params",
        "Blobs sha512",
        "Digest Algorithm sha512",
        "Sparse Manifests",
        "Tag Param",
        "Tag Param sha512",
    ];
    assert!(left_out.iter().all(|name| not_served.contains(name)), "{left_out:?}");
}

#[tokio::test]
#[ignore = "needs REVOADA_BIN"]
async fn an_image_outlives_the_node_that_took_it_and_another_takes_over_the_listener() {
    let mut cluster = TestCluster::prepare_as("quorum-3m", 3, patient);
    let registries = RegistryClient::enable(&mut cluster);
    // The second node is on the same machine as the first, and comes too late for the port.
    cluster.nodes[1].config.registry = cluster.nodes[0].config.registry.clone();
    let shared = &registries[0];
    cluster.nodes[0].start();
    cluster.nodes[2].start();
    shared.ready().await;
    cluster.nodes[1].start();
    cluster.settled().await;
    let image = TestImage::of_file(&noise(3 << 20));
    until("the image is pushed", PATIENCE, async || {
        shared.push("shop", "1", &image).await
    })
    .await;

    cluster.nodes[0].kill();
    for registry in [shared, &registries[2]] {
        let pulled = until("the image is pulled", PATIENCE, async || {
            registry.pull("shop", "1").await
        })
        .await;
        assert!(pulled == image);
    }
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
        until("the node listens on ::1 too", PATIENCE, async || {
            let connected = TcpStream::connect((Ipv6Addr::LOCALHOST, shared.port)).await;
            connected.map_err(|error| error.to_string())
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "needs REVOADA_BIN"]
async fn an_upload_resumes_where_its_connection_broke() {
    const SENT_BYTES: usize = 700_001;
    let (_cluster, registries) = start("solo", 1).await;
    let (registry, blob) = (&registries[0], Bytes::from(noise(2 << 20)));
    let begun = registry
        .expect(202, "POST", "/v2/shop/blobs/uploads/", Bytes::new())
        .await;
    let upload = begun.unwrap().headers()["location"].to_str().unwrap().to_owned();
    let head = format!(
        "PATCH {upload} HTTP/1.1\r\nhost: localhost\r\nauthorization: {}\r\ncontent-length: {}\r\n\r\n",
        registry.authorization(),
        blob.len()
    );
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, registry.port)).await.unwrap();
    stream
        .write_all(&[head.as_bytes(), &blob[..SENT_BYTES]].concat())
        .await
        .unwrap();
    drop(stream);

    until("the upload has the bytes that were sent", PATIENCE, async || {
        let status = registry.expect(204, "GET", &upload, Bytes::new()).await?;
        let range = status.headers()["range"].to_str().unwrap().to_owned();
        (range == format!("0-{}", SENT_BYTES - 1)).then_some(()).ok_or(range)
    })
    .await;
    let digest = ImageDigest::of(&blob);
    let (end, path) = (format!("{upload}?digest={digest}"), format!("/v2/shop/blobs/{digest}"));
    registry
        .expect(201, "PUT", &end, blob.slice(SENT_BYTES..))
        .await
        .unwrap();
    assert!(
        registry
            .expect(200, "GET", &path, Bytes::new())
            .await
            .unwrap()
            .into_body()
            == blob
    );
}

#[tokio::test]
#[ignore = "needs REVOADA_BIN, unshare"]
async fn a_layer_that_does_not_fit_on_the_disk_is_refused_and_leaves_its_room() {
    if let Some(reason) = OwnDisk::missing() {
        return not_run("a push to a full disk", &reason);
    }
    let mut cluster = TestCluster::prepare_as("solo", 1, patient);
    let registry = RegistryClient::enable(&mut cluster).remove(0);
    // Only the blobs are on the small disk, so the log goes on.
    let folder = cluster.nodes[0].config.folder.join("content");
    let script = r#"mkdir "$0" && mount -t tmpfs -o size=4m tmpfs "$0" && exec "$@""#;
    let launcher = ["unshare", "-m", "sh", "-c", script, folder.to_str().unwrap()];
    cluster.nodes[0].launcher = launcher.map(str::to_owned).into();
    cluster.start_all();
    registry.ready().await;

    let refusal = registry.push("shop", "1", &TestImage::of_file(&noise(6 << 20))).await;
    assert!(
        refusal.as_ref().is_err_and(|why| why.contains("disk is full")),
        "{refusal:?}"
    );
    let catalog = registry.expect(200, "GET", "/v2/_catalog", Bytes::new()).await.unwrap();
    assert_eq!(catalog.body(), r#"{"repositories":[]}"#);
    let image = TestImage::of_file(&noise(2 << 20));
    until("a smaller image fits", PATIENCE, async || {
        registry.push("shop", "1", &image).await
    })
    .await;
    assert!(registry.pull("shop", "1").await.unwrap() == image);
}

/// Moves a tag through all nodes in turn, while two readers for each node ask for it.
async fn no_request_gets_an_older_manifest(requests: u64, pushes_min: u64) {
    let (cluster, registries) = start("cluster-3m-nw", 5).await;
    cluster
        .seen("a node does not replicate", PATIENCE, |status| {
            status.nodes.iter().any(|node| !node.voter && !node.learner)
        })
        .await;
    let image = TestImage::of_file(b"shop");
    // A busy machine causes elections, during which requests fail.
    until("the blobs are pushed", PATIENCE, async || {
        registries[0].push("shop", "first", &image).await
    })
    .await;
    let push = async |version: u64| {
        let mut manifest: Value = serde_json::from_slice(&image.manifest).unwrap();
        manifest["annotations"] = json!({"version": version.to_string()});
        let registry = &registries[version as usize % registries.len()];
        until("the tag moves", PATIENCE, async || {
            registry
                .expect(201, "PUT", "/v2/shop/manifests/1", manifest.to_string().into())
                .await
        })
        .await;
    };
    push(0).await;

    let (pushed, answered, older) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    let count = |counter: &AtomicU64| counter.load(Ordering::SeqCst);
    let goes_on = || count(&answered) < requests || count(&pushed) < pushes_min;
    let pusher = async {
        while goes_on() {
            push(count(&pushed) + 1).await;
            pushed.fetch_add(1, Ordering::SeqCst);
        }
    };
    let read = async |registry: &RegistryClient| {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, registry.port)).await.unwrap();
        let mut connection = http_client::open(stream, std::future::pending()).await.unwrap();
        let mut served = Instant::now();
        while goes_on() {
            connection.ready().await.unwrap();
            let newest = count(&pushed);
            let request = Request::get("/v2/shop/manifests/1").header("host", "localhost");
            let answer = connection
                .send_request(request.body(http_client::SentBody::empty()).unwrap())
                .await;
            let (head, body) = answer.unwrap().into_parts();
            let body = body.collect().await.unwrap().to_bytes();
            if head.status == 503 {
                assert!(served.elapsed() < PATIENCE, "{body:?}");
                continue;
            }
            served = Instant::now();
            let manifest: Value = serde_json::from_slice(&body).unwrap();
            let version = manifest["annotations"]["version"].as_str();
            let version: u64 = version.unwrap_or_else(|| panic!("{manifest}")).parse().unwrap();
            older.fetch_add(u64::from(version < newest), Ordering::SeqCst);
            answered.fetch_add(1, Ordering::SeqCst);
        }
    };
    futures::join!(pusher, join_all(registries.iter().chain(&registries).map(read)));
    let (older, answered, pushed) = (count(&older), count(&answered), count(&pushed));
    println!("{older} of {answered} requests got an older manifest, during {pushed} pushes");
    assert_eq!(older, 0);
}

#[tokio::test]
#[ignore = "needs REVOADA_BIN"]
async fn no_node_serves_an_older_manifest_after_a_push() {
    no_request_gets_an_older_manifest(300, 10).await;
}

#[tokio::test]
#[ignore = "long: needs REVOADA_BIN"]
async fn none_of_100_000_requests_gets_an_older_manifest() {
    no_request_gets_an_older_manifest(100_000, 100).await;
}
