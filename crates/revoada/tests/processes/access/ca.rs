//! One CA for the HTTPS API of all nodes.

use std::fs;
use std::path::Path;

use revoada::node::tls::{CertificateFiles, ClientTls, ServerTrust, TlsRules};
use revoada_store::access::login::{CLUSTER_SERVER_NAME, LoginInfo};
use revoada_store::admin::RoleRequest;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::support::{NodeProcess, PATIENCE, TestCluster, patient, program, until};

/// A client of `/v1/login`.
struct LoginReader<'a> {
    token: &'a str,
    ca: &'a Path,
    server_name: &'a str,
    shown: Option<CertificateFiles>,
}

impl<'a> LoginReader<'a> {
    fn new(token: &'a str, ca: &'a Path) -> Self {
        Self {
            token,
            ca,
            server_name: "localhost",
            shown: None,
        }
    }

    /// Returns the response with its head, or the error of TLS.
    async fn response(&self, node: &NodeProcess) -> Result<String, String> {
        let client = ClientTls {
            shown: self.shown.clone(),
            trust: ServerTrust::Roots(self.ca.to_owned()),
            rules: TlsRules::default(),
        };
        let connector = tokio_rustls::TlsConnector::from(client.config(&[]).map_err(|error| error.to_string())?);
        let token = self.token;
        let request =
            format!("GET /v1/login HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\nConnection: close\r\n\r\n");
        let mut response = Vec::new();
        let exchange = async {
            let tcp = tokio::net::TcpStream::connect(node.config.http.as_ref().unwrap().listen).await?;
            let mut tls = connector
                .connect(self.server_name.to_owned().try_into().unwrap(), tcp)
                .await?;
            tls.write_all(request.as_bytes()).await?;
            tls.read_to_end(&mut response).await
        };
        match exchange.await {
            Err(error) if response.is_empty() => Err(format!("{}: {error}", node.name())),
            _ => Ok(String::from_utf8(response).unwrap()),
        }
    }

    /// Waits until the node answers.
    async fn info(&self, node: &NodeProcess) -> LoginInfo {
        until("a login", PATIENCE, async || {
            let response = self.response(node).await?;
            let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
            serde_json::from_str(body).map_err(|_| response.clone())
        })
        .await
    }
}

/// Runs `revoada certs` on a node, and returns the part about HTTPS.
fn certs(node: &NodeProcess, arguments: &[&str]) -> Value {
    let mut command = std::process::Command::new(program());
    command.arg("--endpoint").arg(node.config.control_socket());
    let output = command.args(["-o", "json", "certs"]).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice::<Value>(&output.stdout).unwrap()["https"].take()
}

fn self_signed(folder: &Path, name: &str) -> CertificateFiles {
    let files = CertificateFiles {
        cert: folder.join(format!("{name}.crt")),
        key: folder.join(format!("{name}.key")),
    };
    files.self_sign(vec!["localhost".to_owned()], None).unwrap();
    files
}

#[tokio::test]
async fn one_ca_verifies_all_nodes_through_a_rotation_a_removal_and_a_lost_majority() {
    let mut cluster = TestCluster::prepare_as("quorum-3m", 5, patient);
    let (folder, token) = (cluster.path().to_owned(), cluster.token.clone());
    let saved = |node: &NodeProcess, file: &str, name: &str| {
        fs::copy(node.config.folder.join(file), folder.join(name)).unwrap();
        folder.join(name)
    };
    self_signed(&cluster.nodes[0].config.folder, "http");
    let own = saved(&cluster.nodes[0], "http.crt", "own.crt");
    let (person, stranger) = (self_signed(&folder, "person"), self_signed(&folder, "stranger"));
    let http = cluster.nodes[1].config.http.as_mut().unwrap();
    (http.client_ca, http.names) = (Some(person.cert.clone()), vec!["api.example.org".to_owned()]);
    cluster.start_all();
    let (leader, status) = cluster.settled().await;
    assert!(status.nodes.iter().all(|node| node.https.is_some()), "{status:?}");

    let early = saved(&cluster.nodes[1], "http.crt", "early.crt");
    let info = LoginReader::new(&token, &early).info(&cluster.nodes[1]).await;
    assert_eq!(
        (info.user.as_str(), info.cluster, info.endpoints.len()),
        ("operator", cluster.cluster_file.digest(), 5)
    );
    let first = folder.join("first.crt");
    fs::write(&first, &info.ca).unwrap();
    let by_first = |server_name| LoginReader {
        server_name,
        ..LoginReader::new(&token, &first)
    };
    for node in &cluster.nodes {
        assert_eq!(by_first(CLUSTER_SERVER_NAME).info(node).await.ca_sha256, info.ca_sha256);
    }
    by_first("api.example.org").info(&cluster.nodes[1]).await;
    LoginReader::new(&token, &own).info(&cluster.nodes[0]).await;
    let seen = certs(&cluster.nodes[4], &[]);
    assert_eq!(
        (&seen["ca"]["sha256"], &seen["nodes"][0]["shows"]),
        (&Value::from(&*info.ca_sha256), &"own".into())
    );

    // The listener asks for a client certificate, and accepts no other than those of the named CA.
    for (shown, is_accepted) in [(person, true), (stranger, false)] {
        let reader = LoginReader {
            shown: Some(shown),
            ..by_first("localhost")
        };
        let response = reader.response(&cluster.nodes[1]).await;
        assert_eq!(response.is_ok(), is_accepted, "{response:?}");
    }

    let rotated = certs(&cluster.nodes[4], &["rotate", "--https"])["ca"]["sha256"].take();
    assert_ne!(rotated, info.ca_sha256);
    for node in &cluster.nodes {
        assert_eq!(rotated, by_first("localhost").info(node).await.ca_sha256);
    }

    let worker = *cluster
        .followers_and_workers()
        .await
        .1
        .iter()
        .find(|node| **node != 1)
        .unwrap();
    let (client, name) = (cluster.nodes[leader].client(), cluster.nodes[worker].name());
    // The removal withdraws the first token, of which every initial member may have a copy.
    let token = "renewed";
    let digest = revoada::attest::Digest::from_bytes(*blake3::hash(token.as_bytes()).as_bytes());
    client.renew_api_token(digest).await.unwrap();
    client.request_role(name, RoleRequest::Remove, false).await.unwrap();
    let last = until("another CA after the removal", PATIENCE, async || {
        let info = LoginReader::new(token, &early).info(&cluster.nodes[1]).await;
        let written = fs::read_to_string(cluster.nodes[1].config.folder.join("ca.crt")).unwrap();
        let stored = fs::read_to_string(cluster.nodes[1].config.folder.join("https.json")).unwrap();
        let is_replaced = rotated != info.ca_sha256 && written == info.ca && stored.contains(&info.ca_sha256);
        is_replaced.then_some(info.ca_sha256).ok_or_else(String::new)
    })
    .await;
    let ca = saved(&cluster.nodes[1], "ca.crt", "last.crt");

    cluster.kill_all();
    cluster.nodes[1].start();
    assert_eq!(
        LoginReader::new(token, &ca).info(&cluster.nodes[1]).await.ca_sha256,
        last
    );
}
